//! Keeps aggregates erased in a restored cluster.
//!
//! The records of the cut are copied as they are, so pending commands are still delivered. An aggregate whose
//! tombstone is not among them gets a new one, and the restored cluster hides and purges it like any other. Its
//! `erase` hook cannot run, so its claims are released here.

use std::collections::{BTreeMap, HashMap, HashSet};

use phalanx_actors::Aggregate as _;
use phalanx_actors::effects::claims::{Claim, ClaimEvent};
use phalanx_actors::evolution::schema_of;
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::effects::{self, BOOKKEEPING_TYPE, Change, EffectId, Update};
use phalanx_actors::format::erasure;
use phalanx_actors::format::record::{
    Draft, FLAG_GENERATED_KEY, Record, RecordHead, RecordTrailer, RecordView,
};
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::fold;
use serde::Serialize;

use super::notes::{Erasures, Purges, is_visible};
use crate::error::BackupError;
use crate::manifest::Manifest;
use crate::objects::ShardFolder;
use crate::store::Store;

/// What a restore did about erased aggregates.
#[derive(Debug, Default, Serialize)]
pub struct ErasureReport {
    /// Aggregates that are erased in the restored cluster.
    pub erased: u64,
    /// Those of them that were erased after the cut, or in another timeline.
    pub erased_later: u64,
    /// Those of the latter that have events in the cut, so the restored state lacks what they held.
    pub withheld: Vec<Withheld>,
    pub undone: u64,
    pub released_claims: u64,
    /// Commands and calls that were pending at the cut, and whose bodies are purged.
    pub lost_effects: u64,
    /// The notes of tombstones that could not be read.
    pub damaged_notes: Vec<String>,
}

/// An aggregate that exists at the cut, and that a later erasure hides.
#[derive(Debug, Serialize)]
pub struct Withheld {
    pub aggregate: String,
    /// Where it was erased, unless that is the restored timeline.
    pub other_timeline: Option<u64>,
}

/// An erased stream, as far as the cut has been read.
#[derive(Debug)]
struct Erased {
    /// When it was erased, or the time of its last record if that is later.
    time_us: i64,
    sequence: u64,
    has_tombstone: bool,
    /// The effects of its `erase` hook are pending or settled, so its claims are as that hook meant them.
    has_hook_effects: bool,
}

impl Erased {
    fn at(time_us: i64) -> Self {
        Self {
            time_us,
            sequence: 0,
            has_tombstone: false,
            has_hook_effects: false,
        }
    }
}

/// A claim that an erased aggregate holds.
#[derive(Debug)]
struct Held {
    owner: StreamName,
    sequence: u64,
    time_us: i64,
}

/// Follows the erased aggregates through a cut, and makes the records that must follow it.
#[derive(Debug)]
pub(crate) struct ErasedAggregates {
    streams: BTreeMap<StreamName, Erased>,
    other_timelines: HashMap<StreamName, u64>,
    undone: HashSet<StreamName>,
    undone_until_us: Option<i64>,
    claims: BTreeMap<StreamName, Held>,
    /// The claims and releases of erased aggregates that are not settled.
    pending_claims: HashSet<EffectId>,
    lost_effects: HashSet<EffectId>,
    damaged_notes: Vec<String>,
}

impl ErasedAggregates {
    pub(crate) fn new(erasures: Erasures) -> Self {
        let streams = erasures.times_us.into_iter();
        let streams = streams.map(|(stream, time_us)| (stream, Erased::at(time_us)));
        Self {
            streams: streams.collect(),
            other_timelines: erasures.other_timelines,
            undone: HashSet::new(),
            undone_until_us: erasures.undone_until_us,
            claims: BTreeMap::new(),
            pending_claims: HashSet::new(),
            lost_effects: HashSet::new(),
            damaged_notes: erasures.damaged.iter().map(ToString::to_string).collect(),
        }
    }

    /// Undoes the erasures that no purge record of the timeline lists. The cut must drop the tombstones of the
    /// streams that this returns.
    pub(crate) async fn undo(
        &mut self,
        store: &Store,
        manifest: &Manifest,
    ) -> Result<HashSet<StreamName>, BackupError> {
        let mut purges = Vec::new();
        for shard in 0..manifest.shards {
            let folder = ShardFolder {
                store: store.clone(),
                timeline: manifest.timeline,
                shard,
            };
            purges.push(Purges::read(&folder, u64::MAX).await?);
        }
        for (stream, erased) in std::mem::take(&mut self.streams) {
            let of_shard = purges.get(stream.shard(manifest.shards) as usize);
            if of_shard.is_some_and(|purges| purges.lists(&stream)) {
                self.streams.insert(stream, erased);
            } else {
                self.undone_until_us = self.undone_until_us.max(Some(erased.time_us));
                self.undone.insert(stream);
            }
        }
        Ok(self.undone.clone())
    }

    /// See [`phalanx_base::timeline::undone_until_us`].
    pub(crate) fn undone_until_us(&self) -> Option<i64> {
        self.undone_until_us
    }

    /// Takes every record that is restored, in each shard's order.
    pub(crate) fn observe(&mut self, record: &Record) -> Result<(), CodecError> {
        let stream = &record.stream;
        // A stub alone means erased: the purge may have overtaken its note, or this restore.
        if erasure::is_erased(record) && is_visible(stream) && !self.streams.contains_key(stream) {
            self.undone.remove(stream);
            let erased = Erased::at(record.time_us);
            self.streams.insert(stream.clone(), erased);
        }
        if self.streams.is_empty() {
            return Ok(());
        }
        match stream.aggregate_type() {
            BOOKKEEPING_TYPE => self.observe_bookkeeping(record),
            Claim::TYPE => self.observe_claim(record),
            _ => self.observe_aggregate(record),
        }
    }

    fn observe_aggregate(&mut self, record: &Record) -> Result<(), CodecError> {
        let Some(erased) = self.streams.get_mut(&record.stream) else {
            return Ok(());
        };
        erased.sequence = last_sequence(record);
        erased.time_us = erased.time_us.max(record.time_us);
        if erasure::is_tombstone(record) {
            erased.has_tombstone = true;
            erased.has_hook_effects = !erasure::is_stub(record);
        }
        // The command of an erased schedule is for an erased target.
        if is_visible(&record.stream) {
            self.lost_effects.extend(erasure::lost_effects(record)?);
        }
        for change in effects::changes(record)? {
            if let Change::Add(effect) = change
                && effect.delivery.target.aggregate_type() == Claim::TYPE
            {
                self.pending_claims.insert(effect.id);
            }
        }
        Ok(())
    }

    fn observe_bookkeeping(&mut self, record: &Record) -> Result<(), CodecError> {
        if let Some(purge) = erasure::purge(record) {
            // A stream is listed only when its effects have settled.
            for stream in &purge.streams {
                if let Some(erased) = self.streams.get_mut(stream) {
                    erased.has_hook_effects = erased.has_tombstone;
                }
            }
        } else if !self.pending_claims.is_empty() || !self.lost_effects.is_empty() {
            for update in effects::section(record)?.updates {
                if let Update::Settle(id) = update {
                    self.pending_claims.remove(&id);
                    self.lost_effects.remove(&id);
                }
            }
        }
        Ok(())
    }

    fn observe_claim(&mut self, record: &Record) -> Result<(), CodecError> {
        let events = fold::decode_events::<Claim>(&RecordView::open(&record.bytes)?)?;
        let owner = match events.last().and_then(|upcast| upcast.events().last()) {
            Some(ClaimEvent::Claimed { owner }) => owner.split_once('/'),
            _ => None,
        };
        let owner = owner.and_then(|(kind, id)| StreamName::new(kind, id).ok());
        match owner.filter(|owner| self.streams.contains_key(owner)) {
            Some(owner) => {
                let held = Held {
                    owner,
                    sequence: last_sequence(record),
                    time_us: record.time_us,
                };
                self.claims.insert(record.stream.clone(), held);
            }
            None => {
                self.claims.remove(&record.stream);
            }
        }
        Ok(())
    }

    /// The records to append, each to the shard of its stream. Their positions are yet to be set.
    pub(crate) fn records(&self, now_us: i64) -> impl Iterator<Item = Result<Record, CodecError>> {
        let releases = self.released();
        let releases = releases.map(move |(claim, held)| release(claim, held, now_us));
        let tombstones = self.without_tombstone();
        releases.chain(tombstones.map(|(stream, erased)| tombstone(stream, erased)))
    }

    /// The updates that discard the pending claims, which nothing would release.
    pub(crate) fn discarded(&self) -> Vec<Update> {
        let pending = self.pending_claims.iter();
        let discarded = pending.filter(|id| self.loses_claims(&id.source));
        discarded.cloned().map(Update::Settle).collect()
    }

    pub(crate) fn report(&self) -> ErasureReport {
        let later = self.without_tombstone().map(|(stream, _)| stream);
        let withheld = (self.without_tombstone())
            .filter(|(stream, erased)| erased.sequence > 0 && is_visible(stream))
            .map(|(stream, _)| Withheld {
                aggregate: stream.to_string(),
                other_timeline: self.other_timelines.get(stream).copied(),
            });
        ErasureReport {
            erased: count_visible(self.streams.keys()),
            erased_later: count_visible(later),
            withheld: withheld.collect(),
            undone: count_visible(self.undone.iter()),
            released_claims: self.released().count() as u64,
            lost_effects: self.lost_effects.len() as u64,
            damaged_notes: self.damaged_notes.clone(),
        }
    }

    fn loses_claims(&self, owner: &StreamName) -> bool {
        let erased = self.streams.get(owner);
        erased.is_some_and(|erased| !erased.has_hook_effects)
    }

    fn released(&self) -> impl Iterator<Item = (&StreamName, &Held)> {
        let claims = self.claims.iter();
        claims.filter(move |(_, held)| self.loses_claims(&held.owner))
    }

    /// Also an aggregate that has no record in the cut: a pending command could create it again.
    fn without_tombstone(&self) -> impl Iterator<Item = (&StreamName, &Erased)> {
        self.streams.iter().filter(|(stream, erased)| {
            !erased.has_tombstone && (erased.sequence > 0 || is_visible(stream))
        })
    }
}

fn last_sequence(record: &Record) -> u64 {
    (record.first_sequence + u64::from(record.event_count)).saturating_sub(1)
}

fn count_visible<'a>(streams: impl Iterator<Item = &'a StreamName>) -> u64 {
    streams.filter(|stream| is_visible(stream)).count() as u64
}

/// It keeps the time of the erasure, so that a restore does not put the purge off. It is a stub, so that no
/// later restore undoes it and brings the aggregate back without its claims.
fn tombstone(stream: &StreamName, erased: &Erased) -> Result<Record, CodecError> {
    let draft = erasure::tombstone(stream, erased.sequence + 1, erased.time_us, Vec::new())?;
    erasure::stub(&Record::from_stored(draft.finish(1))?)
}

fn release(claim: &StreamName, held: &Held, now_us: i64) -> Result<Record, CodecError> {
    let head = RecordHead {
        stream: claim.as_str(),
        first_sequence: held.sequence + 1,
        event_count: 1,
        time_us: held.time_us.max(now_us),
        command: "Release",
        key: "~restore",
        fingerprint: [0; 16],
        flags: FLAG_GENERATED_KEY,
        traceparent: "",
    };
    let (schema, trailer) = (schema_of::<Claim>(), RecordTrailer::default());
    let draft = Draft::of::<Claim>(&head, schema, &[ClaimEvent::Released {}], trailer)?;
    Record::from_stored(draft.finish(1))
}
