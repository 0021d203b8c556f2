//! Carries subscriptions and sources into a restored cluster. They start paused, because the original cluster may
//! still be running. Their checkpoints are adjusted to the restored shards.
//!
//! Invariant: a restored subscription delivers exactly the restored events that come after its old checkpoints or are
//! held back by its dead letters, except those that an [`Ahead`] records as already acknowledged. Duplicates are
//! possible if an `Ahead` is omitted, or if a backup with boundaries is resharded.

mod cursors;
mod moves;
mod standby;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use phalanx_actors::evolution::schema_of;
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::record::{
    Draft, FLAG_CREATED, FLAG_GENERATED_KEY, Record, RecordHead, RecordTrailer,
};
use phalanx_actors::hidden::OUTBOX_TYPE;
use phalanx_actors::layout::Layout;
use phalanx_actors::names::{ShardId, StreamName};

use self::cursors::{Cursor, Resharding};
use self::moves::{Move, Moves};
pub use self::standby::{Handover, Location, Mirror};
use super::model::{
    ASSIGNED_REVISION, ASSIGNMENT, Ahead, Assignment, CHECKPOINT, DEFINITION, DELIVERED,
    Definition, Delivered, MAX_AHEAD_STORE_BYTES, PARKED, Parked, REGISTRY_SHARD, REVISION, Start,
    ahead_prefix, key,
};
use super::source_state;
use super::store::{
    Changes, Content, LogEvent, OutboxLog, StoreError, encode, generation_of, stream_of,
};

const PAUSE_REASON: &str = "restored from a backup";

/// Why subscriptions cannot be carried over.
#[derive(Debug, thiserror::Error)]
pub enum CarryoverError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("failed to use a temporary file in the data directory: {0}")]
    Io(#[from] io::Error),
}

/// Collects the subscriptions in a backup, and builds the records that recreate them in the restored cluster.
#[derive(Debug)]
pub struct Carryover {
    old: BTreeMap<ShardId, OldShard>,
    directory: PathBuf,
    /// Created on first use, when resharding.
    moves: Option<Moves>,
}

#[derive(Debug, Default)]
struct OldShard {
    head: u64,
    /// Positions below `head` that the restore omitted, ascending.
    left_out: Vec<Range<u64>>,
    generation: u64,
    /// The earlier generations (streams) of the subscription store whose records the restore omitted.
    missing_generations: Vec<u64>,
    content: Content,
}

impl OldShard {
    /// The position up to which the restore has kept every record.
    fn complete_until(&self) -> u64 {
        self.left_out.first().map_or(self.head, |it| it.start - 1)
    }

    fn has(&self, position: u64) -> bool {
        let index = self.left_out.partition_point(|range| range.end <= position);
        let range = self.left_out.get(index);
        position <= self.head && !range.is_some_and(|range| range.contains(&position))
    }

    /// Reads a subscription's delivery progress in this shard. After a restore, the shard's copy of the subscription
    /// may disagree with the registry's definition, `wanted`. In that case `wanted` applies.
    fn cursor(&self, name: &str, wanted: &Assignment) -> Result<Cursor, StoreError> {
        let content = &self.content;
        let mut cursor = Cursor {
            checkpoint: wanted.start.after,
            ..Cursor::default()
        };
        let copy: Option<Assignment> = content.get(&key(ASSIGNMENT, name))?;
        if copy.is_some_and(|copy| wanted.continues(&copy)) {
            let checkpoint = content.get(&key(CHECKPOINT, name))?;
            cursor.checkpoint = checkpoint.unwrap_or(cursor.checkpoint);
            cursor.delivered = Delivered::of(wanted, content.get(&key(DELIVERED, name))?);
            let parked: Option<Vec<Parked>> = content.get(&key(PARKED, name))?;
            // Drop the dead letters of events that the restore lost. They would block new events that reuse those
            // sequence numbers.
            let parked = parked.into_iter().flatten();
            let parked = parked.filter(|letter| self.has(letter.position));
            cursor.parked = parked.map(|letter| (letter.position, letter)).collect();
            for (rest, ahead) in content.all::<Ahead>(&ahead_prefix(name))? {
                // Drop the acknowledgements of events that the restore lost. New events that reuse those sequence
                // numbers would otherwise never be delivered.
                let applies = ahead.start_id == wanted.start_id() && self.has(ahead.position);
                if let Some(stream) = Ahead::stream(&rest).filter(|_| applies) {
                    cursor.ahead.insert(ahead.position, (stream, ahead));
                }
            }
        }
        cursor.checkpoint = cursor.checkpoint.min(self.head);
        Ok(cursor)
    }
}

impl Carryover {
    /// `directory` is where a temporary file is kept if the restore reshards.
    pub fn new(directory: &Path) -> Self {
        Self {
            old: BTreeMap::new(),
            directory: directory.to_owned(),
            moves: None,
        }
    }

    /// Tracks the positions and the subscription store of a shard in the backup. Call this for every
    /// restored record, in log order within each shard.
    pub fn observe(&mut self, shard: ShardId, record: &Record) -> Result<(), CarryoverError> {
        let old = self.old.entry(shard).or_default();
        if record.first_position > old.head + 1 {
            old.left_out.push(old.head + 1..record.first_position);
        }
        old.head = record.last_position();
        if record.stream.aggregate_type() != OUTBOX_TYPE {
            return Ok(());
        }
        let generation = generation_of(&record.stream).unwrap_or(0);
        if generation >= old.generation {
            (old.missing_generations).extend(old.generation + 1..generation);
            old.generation = generation;
            old.content.fold(record)?;
        } else {
            (old.missing_generations).retain(|missing| *missing != generation);
        }
        Ok(())
    }

    /// When resharding, tracks a record's new location. The caller must omit [`OUTBOX_TYPE`] records from the new
    /// shards.
    pub fn moved(
        &mut self,
        old_shard: ShardId,
        record: &Record,
        new_shard: ShardId,
        new_position: u64,
    ) -> Result<(), CarryoverError> {
        if record.stream.is_hidden() {
            return Ok(());
        }
        let moves = match &mut self.moves {
            Some(moves) => moves,
            none => none.insert(Moves::create(&self.directory)?),
        };
        Ok(moves.push(Move {
            old_shard,
            old_position: record.first_position,
            new_shard,
            new_position,
            events: record.event_count,
            hash: record.stream.shard_hash(),
        })?)
    }

    /// Returns the records that recreate the subscriptions and sources, each with the shard to append it to.
    /// Returns none if there never was a subscription or a source.
    pub fn finish(
        mut self,
        old_layout: &Layout,
        new_layout: &Layout,
        time_us: i64,
    ) -> Result<Vec<(ShardId, Draft)>, CarryoverError> {
        let (old_shards, new_shards) = (old_layout.shards(), new_layout.shards());
        if self.old.values().all(|old| old.generation == 0) {
            return Ok(Vec::new());
        }
        let mut definitions: BTreeMap<String, Definition> = match self.old.get(&REGISTRY_SHARD) {
            Some(registry) => registry.content.all(DEFINITION)?,
            None => BTreeMap::new(),
        };
        let complete =
            (0..old_shards).map(|it| self.old.get(&it).map_or(0, OldShard::complete_until));
        let complete: Vec<u64> = complete.collect();
        let registry = &self.old.entry(REGISTRY_SHARD).or_default().content;
        let sources = source_state::carry_over(registry, &complete, Some(PAUSE_REASON))?;
        let mut cursors = Vec::new();
        for (name, definition) in &mut definitions {
            definition.paused = Some(PAUSE_REASON.to_owned());
            let of_shard = |shard| {
                let old = self.old.entry(shard).or_default();
                old.cursor(name, &definition.assignment(shard))
            };
            cursors.push((0..old_shards).map(of_shard).collect::<Result<_, _>>()?);
        }
        if old_layout != new_layout {
            cursors = reshard(cursors, self.moves, new_shards)?;
            self.old.clear();
        }
        let mut records = Vec::new();
        for (shard, changes) in (0..).zip(stores(definitions, cursors, sources, new_shards)) {
            let old = self.old.remove(&shard).unwrap_or_default();
            // Also write the subscription store's earlier generations (streams) that the restore omitted. A leader
            // finds the newest generation by binary search, so there must be no gaps.
            let generations = old.missing_generations.into_iter();
            for generation in generations.chain([old.generation + 1]) {
                let stream = stream_of(generation, shard, new_shards);
                records.push((shard, replacement(&stream, changes.clone(), time_us)?));
            }
        }
        Ok(records)
    }
}

/// `cursors` is indexed by subscription, then shard.
fn reshard(
    cursors: Vec<Vec<Cursor>>,
    moves: Option<Moves>,
    shards: u32,
) -> io::Result<Vec<Vec<Cursor>>> {
    let all = cursors.into_iter().map(|old| Resharding::new(old, shards));
    let mut all: Vec<Resharding> = all.collect();
    if let Some(moves) = moves {
        moves.read(|moved| all.iter_mut().for_each(|one| one.follow(moved)))?;
    }
    Ok(all.into_iter().map(Resharding::finish).collect())
}

/// Builds the content of each shard's subscription store. Every store is replaced entirely, so the
/// revision of the definitions can safely restart at 1.
fn stores(
    definitions: BTreeMap<String, Definition>,
    cursors: Vec<Vec<Cursor>>,
    sources: Changes,
    shards: u32,
) -> Vec<Changes> {
    let revision = encode(&1_u64);
    let empty = Changes::from([(ASSIGNED_REVISION.to_owned(), revision.clone())]);
    let mut stores = vec![empty; shards as usize];
    let mut ahead_bytes = vec![0_usize; shards as usize];
    let mut registry = Changes::from([(REVISION.to_owned(), revision)]);
    for ((name, mut definition), cursors) in definitions.into_iter().zip(cursors) {
        let starts = cursors.iter().map(|it| Start::restored(it.checkpoint));
        definition.starts = starts.collect();
        let targets = stores.iter_mut().zip(&mut ahead_bytes);
        for ((shard, (store, bytes)), cursor) in (0..).zip(targets).zip(cursors) {
            let assignment = definition.assignment(shard);
            store.insert(key(ASSIGNMENT, &name), encode(&assignment));
            let parked: Vec<Parked> = cursor.parked.into_values().collect();
            store.insert(key(PARKED, &name), encode(&parked));
            if cursor.delivered.end() > cursor.checkpoint {
                store.insert(key(DELIVERED, &name), encode(&cursor.delivered));
            }
            for (stream, mut ahead) in cursor.ahead.into_values() {
                ahead.start_id = assignment.start_id();
                let (key, value) = (format!("{}{stream}", ahead_prefix(&name)), encode(&ahead));
                *bytes += key.len() + value.as_ref().map_or(0, String::len);
                if *bytes <= MAX_AHEAD_STORE_BYTES {
                    store.insert(key, value);
                }
            }
        }
        registry.insert(key(DEFINITION, &name), encode(&definition));
    }
    if let Some(store) = stores.get_mut(REGISTRY_SHARD as usize) {
        store.extend(registry);
        store.extend(sources);
    }
    stores
}

/// A record that replaces a store's entire content.
fn replacement(stream: &StreamName, changes: Changes, time_us: i64) -> Result<Draft, CodecError> {
    let head = RecordHead {
        stream: stream.as_str(),
        first_sequence: 1,
        event_count: 1,
        time_us,
        command: "Write",
        key: "~restore",
        fingerprint: [0; 16],
        flags: FLAG_CREATED | FLAG_GENERATED_KEY,
        traceparent: "",
    };
    let replaces = true;
    let events = [LogEvent::Written { replaces, changes }];
    let (schema, trailer) = (schema_of::<OutboxLog>(), RecordTrailer::default());
    Draft::of::<OutboxLog>(&head, schema, &events, trailer)
}
