//! Carries subscriptions, and Kafka and NATS sources, into a standby.
//!
//! Each standby shard copies one shard of the source cluster, and mirrors that shard's subscription store. The mirror
//! holds the source cluster's positions, which are translated at promotion. Copying keeps the order of records, so a
//! single translated checkpoint per shard still separates delivered from undelivered events exactly.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_actors::format::record::Draft;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{self, Journal};
use serde::{Deserialize, Serialize};

use super::cursors::Cursor;
use super::{CarryoverError, OldShard, replacement, stores};
use crate::model::{Ahead, DEFINITION, Definition, PARKED, Parked, REGISTRY_SHARD, key};
use crate::source_state;
use crate::store::{Changes, Content, READ_RECORDS, StoreError, encode, generation_of, stream_of};

/// A position in the source cluster, translated to a standby shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// The matching position in the standby shard. Events up to here were at or before the source position,
    /// and later ones were after it.
    pub position: u64,
    /// Whether the event at the source position was itself copied to this shard, where it is at `position`.
    pub is_exact: bool,
}

/// A standby shard's copy of its source shard's subscription store.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Mirror {
    /// The generation number of the stream that holds the subscription store, or 0 if nothing is stored.
    generation: u64,
    content: Content,
}

impl Mirror {
    /// Given a stream of the source cluster's subscription store, returns its generation number and its name
    /// in the standby's `shard`.
    pub fn stream(old: &StreamName, shard: ShardId, shards: u32) -> Option<(u64, StreamName)> {
        let generation = generation_of(old)?;
        Some((generation, stream_of(generation, shard, shards)))
    }

    /// Reads one generation of the store. Blocking.
    pub fn read(
        journal: &dyn Journal,
        shard: ShardId,
        shards: u32,
        generation: u64,
    ) -> Result<Self, CarryoverError> {
        let stream = stream_of(generation, shard, shards);
        let (mut content, mut next) = (Content::default(), 1);
        loop {
            let records = journal.read_stream(shard, &stream, next, READ_RECORDS);
            let records = records.map_err(StoreError::Journal)?;
            for record in &records {
                content.fold(record)?;
                next += u64::from(record.event_count);
            }
            if ports::reached_end(&records, READ_RECORDS) {
                return Ok(Self {
                    generation,
                    content,
                });
            }
        }
    }

    /// Clears the failure reasons in the dead letters of erased aggregates. Otherwise the promotion would copy those
    /// reasons into a new record, which a purge that is already running would miss.
    pub fn redact(
        &mut self,
        is_erased: &dyn Fn(&StreamName) -> bool,
    ) -> Result<(), CarryoverError> {
        let mut changes = Changes::new();
        for (name, mut letters) in self.content.all::<Vec<Parked>>(PARKED)? {
            for letter in &mut letters {
                if letter.stream().is_some_and(|stream| is_erased(&stream)) {
                    letter.reason.clear();
                }
            }
            changes.insert(key(PARKED, &name), encode(&letters));
        }
        self.content.apply(changes);
        Ok(())
    }
}

/// When a standby is promoted, converts each shard's copy of the source's subscription state into a working
/// subscription store.
#[derive(Debug)]
pub struct Handover {
    definitions: BTreeMap<String, Definition>,
    /// The delivery progress, indexed by subscription and then by standby shard. Its positions are still those of the
    /// source cluster.
    cursors: Vec<Vec<Cursor>>,
    /// For each standby shard, the generation number of its copy of the subscription store.
    generations: Vec<u64>,
    /// The mirror of shard 0, which holds the offsets of Kafka and NATS sources.
    registry: Content,
    /// The position up to which each old shard is known to be copied without omissions.
    complete: Vec<u64>,
    pause_reason: Option<String>,
}

impl Handover {
    /// `mirrors` is indexed by standby shard.
    pub fn new(mirrors: Vec<Mirror>, old_shards: u32) -> Result<Self, CarryoverError> {
        let registry = mirrors.get(REGISTRY_SHARD as usize);
        let registry = registry.map(|it| it.content.clone()).unwrap_or_default();
        let definitions: BTreeMap<String, Definition> = registry.all(DEFINITION)?;
        let generations = mirrors.iter().map(|it| it.generation).collect();
        let mut cursors: Vec<Vec<Cursor>> = vec![Vec::new(); definitions.len()];
        for (shard, mirror) in (0_u32..).zip(mirrors) {
            // Assume for now that the standby has copied every event. `translate` later drops references to missing
            // ones.
            let old = OldShard {
                head: u64::MAX,
                content: mirror.content,
                ..OldShard::default()
            };
            for ((name, definition), by_shard) in definitions.iter().zip(&mut cursors) {
                by_shard.push(old.cursor(name, &definition.assignment(shard % old_shards))?);
            }
        }
        Ok(Self {
            definitions,
            cursors,
            generations,
            registry,
            complete: vec![u64::MAX; old_shards as usize],
            pause_reason: None,
        })
    }

    /// The source cluster's positions that the caller must translate for `shard`, and pass to `finish`.
    pub fn positions(&self, shard: ShardId) -> BTreeSet<u64> {
        let mut positions = BTreeSet::new();
        for cursor in self.cursors.iter().filter_map(|it| it.get(shard as usize)) {
            positions.insert(cursor.checkpoint);
            positions.extend(cursor.delivered.until.values().copied());
            positions.extend(cursor.parked.keys().chain(cursor.ahead.keys()).copied());
        }
        positions
    }

    /// Pauses the subscriptions and the sources after the old cluster was lost. `complete` has the position up to which
    /// each of its shards was copied without omissions.
    pub fn pause(&mut self, reason: &str, complete: &[u64]) {
        self.pause_reason = Some(reason.to_owned());
        self.complete = complete.to_vec();
        for definition in self.definitions.values_mut() {
            definition.paused.get_or_insert_with(|| reason.to_owned());
        }
    }

    /// Returns the record that sets up each new shard's subscription store, or no records if the stores were never
    /// used. For each shard, `locations` maps the source [positions](Self::positions) to the standby's log.
    pub fn finish(
        mut self,
        locations: &[BTreeMap<u64, Location>],
        time_us: i64,
    ) -> Result<Vec<Draft>, CarryoverError> {
        if self.generations.iter().all(|generation| *generation == 0) {
            return Ok(Vec::new());
        }
        for by_shard in &mut self.cursors {
            for ((shard, cursor), locations) in (0..).zip(by_shard).zip(locations) {
                translate(cursor, shard, locations);
            }
        }
        let shards = u32::try_from(self.generations.len()).unwrap_or(u32::MAX);
        let pause_reason = self.pause_reason.as_deref();
        let sources = source_state::carry_over(&self.registry, &self.complete, pause_reason)?;
        let contents = stores(self.definitions, self.cursors, sources, shards);
        let mut records = Vec::new();
        for ((shard, generation), changes) in (0..).zip(self.generations).zip(contents) {
            let stream = stream_of(generation + 1, shard, shards);
            records.push(replacement(&stream, changes, time_us)?);
        }
        Ok(records)
    }
}

/// Translates the cursor's positions. Drops dead letters and acknowledgements whose events are lost or in another
/// shard.
fn translate(cursor: &mut Cursor, shard: ShardId, locations: &BTreeMap<u64, Location>) {
    let locate = |old: u64| locations.get(&old).copied().unwrap_or_default();
    cursor.checkpoint = locate(cursor.checkpoint).position;
    for until in cursor.delivered.until.values_mut() {
        *until = locate(*until).position;
    }
    for (old, letter) in std::mem::take(&mut cursor.parked) {
        let Location { position, is_exact } = locate(old);
        if is_exact {
            cursor
                .parked
                .insert(position, letter.moved_to(shard, position));
        }
    }
    for (old, (stream, ahead)) in std::mem::take(&mut cursor.ahead) {
        let Location { position, is_exact } = locate(old);
        if is_exact {
            let ahead = Ahead { position, ..ahead };
            cursor.ahead.insert(position, (stream, ahead));
        }
    }
}

#[cfg(test)]
mod tests {
    use phalanx_actors::format::record::Record;

    use super::*;
    use crate::model::{ASSIGNMENT, Assignment, CHECKPOINT, Start};

    /// Subscription `s` of a single shard, with its checkpoint at 9 and a dead letter at 7.
    fn mirror() -> Mirror {
        let definition = Definition {
            id: 1,
            publication: "accounts".to_owned(),
            sink: None,
            paused: None,
            starts: vec![Start { id: 5, after: 2 }],
        };
        let letters = vec![Parked {
            id: "0-7-0".to_owned(),
            aggregate_type: "account".to_owned(),
            aggregate_id: "a".to_owned(),
            sequence_number: 2,
            event_type: None,
            attempts: 3,
            reason: "refused".to_owned(),
            parked_at: jiff::Timestamp::UNIX_EPOCH,
            is_retrying: false,
            is_provisional: false,
            position: 7,
            resume_at: (2, 0),
            skip_to: (2, 1),
        }];
        let (generation, mut content) = (3, Content::default());
        content.apply(Changes::from([
            (key(DEFINITION, "s"), encode(&definition)),
            (key(ASSIGNMENT, "s"), encode(&definition.assignment(0))),
            (key(CHECKPOINT, "s"), encode(&9_u64)),
            (key(PARKED, "s"), encode(&letters)),
        ]));
        Mirror {
            generation,
            content,
        }
    }

    fn letters(content: &Content) -> Vec<String> {
        let letters: Vec<Parked> = content.get("parked/s").unwrap().unwrap();
        let describe = |it: &Parked| format!("{}:{}", it.id, it.reason);
        letters.iter().map(describe).collect()
    }

    #[test]
    fn each_new_shard_gets_its_own_checkpoint_and_dead_letters() {
        let handover = Handover::new(vec![mirror(), mirror()], 1).unwrap();
        assert_eq!(handover.positions(1), BTreeSet::from([7, 9]));
        let at = |position, is_exact| Location { position, is_exact };
        let locations = [
            BTreeMap::from([(7, at(102, false)), (9, at(104, true))]),
            BTreeMap::from([(7, at(105, true)), (9, at(105, false))]),
        ];
        let mut found = Vec::new();
        for (shard, draft) in (0..).zip(handover.finish(&locations, 0).unwrap()) {
            let record = Record::from_stored(draft.finish(1)).unwrap();
            assert_eq!(record.stream, stream_of(4, shard, 2));
            let mut content = Content::default();
            content.fold(&record).unwrap();
            let assignment: Assignment = content.get("assignment/s").unwrap().unwrap();
            assert!(!assignment.is_paused);
            found.push((assignment.start.after, letters(&content)));
        }
        let moved = vec!["1-105-0:refused".to_owned()];
        assert_eq!(found, [(104, Vec::new()), (105, moved)]);
    }

    #[test]
    fn the_reason_of_an_erased_aggregate_is_not_handed_over() {
        let mut mirror = mirror();
        mirror.redact(&|stream| stream.id() == "b").unwrap();
        assert_eq!(letters(&mirror.content), ["0-7-0:refused"]);
        mirror.redact(&|stream| stream.id() == "a").unwrap();
        assert_eq!(letters(&mirror.content), ["0-7-0:"]);
    }
}
