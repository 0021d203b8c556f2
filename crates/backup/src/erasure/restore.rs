//! Keeps aggregates erased in a restored cluster.
//!
//! Restored records are copied unchanged. If an erased aggregate's tombstone is not among them, the aggregate gets a
//! new tombstone, and is hidden and purged as usual. Its `erase` hook cannot run, so this module releases its claims
//! and copies the original tombstone's other effects.
//!
//! Invariant: effects from or to such an aggregate are parked for an operator, unless they are erasures. The
//! aggregate accepts no commands or replies, so running them would leave a saga half done.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use phalanx_actors::Aggregate as _;
use phalanx_actors::effects::claims::{Claim, ClaimEvent};
use phalanx_actors::evolution::schema_of;
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::effects::{
    self, Action, Change, Delivery, EffectId, StoredEffect, Update,
};
use phalanx_actors::format::erasure::{self, ERASE_COMMAND};
use phalanx_actors::format::record::{
    Draft, FLAG_GENERATED_KEY, Record, RecordHead, RecordTrailer, RecordView,
};
use phalanx_actors::hidden::BOOKKEEPING_TYPE;
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::replay::fold;

use super::hooks;
use super::notes::{Erasures, Purges, is_visible};
use super::report::{ErasureReport, HeldEffect, Remains, Withheld};
use crate::error::BackupError;
use crate::manifest::Manifest;
use crate::objects::ShardFolder;
use crate::store::Store;

const HELD_REASON: &str =
    "a restore holds it, because its source or target was erased after the restored state";

/// An erased stream's state, from the records read so far.
#[derive(Debug)]
struct Erased {
    /// The later of the erasure time and the time of the stream's last record.
    time_us: i64,
    sequence: u64,
    has_tombstone: bool,
    is_final: bool,
    /// Whether the effects of the `erase` hook were restored, either as pending or as completed. If so, those effects
    /// release the aggregate's reserved values, and the restore need not.
    has_hook_effects: bool,
    /// Effects copied from the original tombstone to the new one.
    carried: Vec<StoredEffect>,
}

impl Erased {
    fn at(time_us: i64) -> Self {
        Self {
            time_us,
            sequence: 0,
            has_tombstone: false,
            is_final: false,
            has_hook_effects: false,
            carried: Vec::new(),
        }
    }
}

/// A value that an erased aggregate has reserved.
#[derive(Debug)]
struct Held {
    owner: StreamName,
    sequence: u64,
    time_us: i64,
}

/// Tracks erased aggregates during a restore, and builds the records to append afterwards.
#[derive(Debug)]
pub(crate) struct ErasedAggregates {
    streams: BTreeMap<StreamName, Erased>,
    timeline: u64,
    places: HashMap<StreamName, (u64, Position)>,
    undone: HashSet<StreamName>,
    undone_until_us: Option<i64>,
    claims: BTreeMap<StreamName, Held>,
    /// The pending effects by which erased aggregates would reserve or release a value.
    pending_claims: HashSet<EffectId>,
    /// Pending commands and calls from or to erased aggregates, except claims and erasures.
    pending: HashMap<EffectId, Delivery>,
    lost_effects: HashSet<EffectId>,
    cascades: BTreeSet<StreamName>,
    unknown_cascades: Vec<String>,
    damaged_notes: Vec<String>,
}

impl ErasedAggregates {
    pub(crate) fn new(erasures: Erasures) -> Self {
        let streams = erasures.times_us.into_iter();
        let streams = streams.map(|(stream, time_us)| (stream, Erased::at(time_us)));
        Self {
            streams: streams.collect(),
            timeline: erasures.timeline,
            places: erasures.places,
            undone: HashSet::new(),
            undone_until_us: erasures.undone_until_us,
            claims: BTreeMap::new(),
            pending_claims: HashSet::new(),
            pending: HashMap::new(),
            lost_effects: HashSet::new(),
            cascades: BTreeSet::new(),
            unknown_cascades: Vec::new(),
            damaged_notes: erasures.damaged.iter().map(ToString::to_string).collect(),
        }
    }

    /// Sets `is_final` on erasures listed in the timeline's purge records.
    pub(crate) async fn find_final(
        &mut self,
        store: &Store,
        manifest: &Manifest,
    ) -> Result<(), BackupError> {
        if self.streams.is_empty() {
            return Ok(());
        }
        let mut purges = Vec::new();
        for shard in 0..manifest.shards {
            let folder = ShardFolder {
                store: store.clone(),
                timeline: manifest.timeline,
                shard,
            };
            purges.push(Purges::read(&folder, u64::MAX).await?);
        }
        for (stream, erased) in &mut self.streams {
            erased.is_final = purges.iter().any(|of_shard| of_shard.lists(stream));
        }
        Ok(())
    }

    /// Undoes the erasures not yet listed in the timeline's purge records. Returns the streams whose tombstones the
    /// caller must drop.
    pub(crate) async fn undo(
        &mut self,
        store: &Store,
        manifest: &Manifest,
    ) -> Result<HashSet<StreamName>, BackupError> {
        self.find_final(store, manifest).await?;
        for (stream, erased) in std::mem::take(&mut self.streams) {
            if erased.is_final {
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

    /// Updates the tracked state from a restored record. Call it for every restored record, in each shard's log
    /// order.
    pub(crate) fn observe(&mut self, record: &Record) -> Result<(), CodecError> {
        let stream = &record.stream;
        // A stub proves that the aggregate was erased, even if the tombstone index does not list it. The purge may have
        // raced with the write of that index, or with this restore.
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
        self.observe_effects(record)?;
        let Some(erased) = self.streams.get_mut(&record.stream) else {
            return Ok(());
        };
        erased.sequence = record.last_sequence();
        erased.time_us = erased.time_us.max(record.time_us);
        if erasure::is_tombstone(record) {
            erased.has_tombstone = true;
            erased.has_hook_effects = !erasure::is_stub(record);
        }
        // Skip internal streams. An erased schedule's command is not worth reporting as lost, because its target is
        // erased too.
        if is_visible(&record.stream) {
            self.lost_effects.extend(erasure::lost_effects(record)?);
        }
        Ok(())
    }

    /// Tracks pending effects from or to erased aggregates. Skips timers and schedules, which end with their aggregate.
    fn observe_effects(&mut self, record: &Record) -> Result<(), CodecError> {
        for change in effects::changes(record)? {
            let Change::Add(effect) = change else {
                continue;
            };
            let (id, delivery) = (effect.id, effect.delivery);
            if !self.streams.contains_key(&id.source)
                && !self.streams.contains_key(&delivery.target)
            {
                continue;
            }
            if delivery.target.aggregate_type() == Claim::TYPE {
                self.pending_claims.insert(id);
            } else if is_visible(&id.source)
                && delivery.timer.is_none()
                && delivery.command.name != ERASE_COMMAND
            {
                self.pending.insert(id, delivery);
            }
        }
        Ok(())
    }

    fn observe_bookkeeping(&mut self, record: &Record) -> Result<(), CodecError> {
        if let Some(purge) = erasure::purge(record) {
            // A purge lists a stream only after the stream's effects have finished, so those of its `erase`
            // hook count as restored even if the tombstone is a stub.
            for stream in &purge.streams {
                if let Some(erased) = self.streams.get_mut(stream) {
                    erased.has_hook_effects = erased.has_tombstone;
                }
            }
        } else if self.pending_claims.len() + self.pending.len() + self.lost_effects.len() > 0 {
            for update in effects::section(record)?.updates {
                if let Update::Settle(id) = update {
                    self.pending_claims.remove(&id);
                    self.pending.remove(&id);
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
                    sequence: record.last_sequence(),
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

    /// Fetches the effects of tombstones that were not restored. Call after the last `observe`.
    pub(crate) async fn carry_hooks(&mut self, store: &Store) -> Result<(), BackupError> {
        let later = self.without_tombstone().map(|(stream, _)| stream);
        let later: Vec<StreamName> = later.filter(|it| is_visible(it)).cloned().collect();
        let places = later.iter().filter_map(|stream| self.places.get(stream));
        let mut hooks = hooks::read(store, places.copied().collect()).await?;
        for stream in later {
            match hooks.remove(&stream) {
                Some(effects) => self.carry(&stream, effects)?,
                None => self.unknown_cascades.push(stream.to_string()),
            }
        }
        Ok(())
    }

    fn carry(&mut self, stream: &StreamName, effects: Vec<StoredEffect>) -> Result<(), CodecError> {
        let exists = self.streams.get(stream).is_some_and(|it| it.sequence > 0);
        let mut carried = Vec::new();
        for effect in effects {
            let Action::Deliver(delivery) = &effect.action else {
                continue;
            };
            let target = &delivery.target;
            let is_wanted = if delivery.command.name == ERASE_COMMAND {
                !self.streams.contains_key(target)
                    && !self.undone.contains(target)
                    && self.cascades.insert(target.clone())
            } else {
                exists && target.aggregate_type() != Claim::TYPE
            };
            carried.extend(is_wanted.then_some(effect));
        }
        let Some(erased) = self.streams.get_mut(stream) else {
            return Ok(());
        };
        erased.carried = carried;
        let tombstone = tombstone(stream, erased)?;
        self.observe_effects(&tombstone)
    }

    /// Builds the claim releases and new tombstones that the restore must append. The caller appends each record
    /// to its stream's shard, and sets its position.
    pub(crate) fn records(&self, now_us: i64) -> impl Iterator<Item = Result<Record, CodecError>> {
        let releases = self.released();
        let releases = releases.map(move |(claim, held)| release(claim, held, now_us));
        let tombstones = self.without_tombstone();
        releases.chain(tombstones.map(|(stream, erased)| tombstone(stream, erased)))
    }

    /// Returns the updates that park the effects listed by `held`, and that discard erased aggregates' pending
    /// attempts to reserve a value. If such an attempt succeeded, nothing would ever release the value.
    pub(crate) fn updates(&self) -> Vec<Update> {
        let pending = self.pending_claims.iter();
        let discarded = pending.filter(|id| self.loses_claims(&id.source));
        let parked = self
            .held()
            .map(|(id, _)| Update::Park(id.clone(), HELD_REASON.to_owned()));
        discarded
            .cloned()
            .map(Update::Settle)
            .chain(parked)
            .collect()
    }

    pub(crate) fn report(&self) -> ErasureReport {
        let later = self.without_tombstone().map(|(stream, _)| stream);
        let withheld = (self.without_tombstone())
            .filter(|(stream, erased)| erased.sequence > 0 && is_visible(stream))
            .map(|(stream, erased)| Withheld {
                is_final: erased.is_final,
                aggregate: stream.to_string(),
                other_timeline: (self.places.get(stream).map(|place| place.0))
                    .filter(|timeline| *timeline != self.timeline),
            });
        let held = self.held().map(|(id, delivery)| HeldEffect {
            id: id.to_string(),
            command: delivery.command.name.clone(),
            target: is_visible(&delivery.target).then(|| delivery.target.to_string()),
        });
        ErasureReport {
            erased: count_visible(self.streams.keys()),
            erased_later: count_visible(later),
            withheld: withheld.collect(),
            undone: count_visible(self.undone.iter()),
            remains: Remains::default(),
            released_claims: self.released().count() as u64,
            lost_effects: self.lost_effects.len() as u64,
            lost_effect_ids: sorted(self.lost_effects.iter().map(ToString::to_string)),
            held_effects: sorted(held),
            cascades: self.cascades.iter().map(ToString::to_string).collect(),
            unknown_cascades: self.unknown_cascades.clone(),
            damaged_notes: self.damaged_notes.clone(),
        }
    }

    fn held(&self) -> impl Iterator<Item = (&EffectId, &Delivery)> {
        let is_later =
            move |stream: &StreamName| self.streams.get(stream).is_some_and(|it| !it.has_tombstone);
        let pending = self.pending.iter();
        pending.filter(move |(id, delivery)| is_later(&id.source) || is_later(&delivery.target))
    }

    fn loses_claims(&self, owner: &StreamName) -> bool {
        let erased = self.streams.get(owner);
        erased.is_some_and(|erased| !erased.has_hook_effects)
    }

    fn released(&self) -> impl Iterator<Item = (&StreamName, &Held)> {
        let claims = self.claims.iter();
        claims.filter(move |(_, held)| self.loses_claims(&held.owner))
    }

    /// The erased streams that need a new tombstone. This includes aggregates with no restored records, because a
    /// pending command could otherwise recreate them.
    fn without_tombstone(&self) -> impl Iterator<Item = (&StreamName, &Erased)> {
        self.streams.iter().filter(|(stream, erased)| {
            !erased.has_tombstone && (erased.sequence > 0 || is_visible(stream))
        })
    }
}

fn count_visible<'a>(streams: impl Iterator<Item = &'a StreamName>) -> u64 {
    streams.filter(|stream| is_visible(stream)).count() as u64
}

fn sorted<T: Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut items: Vec<T> = items.collect();
    items.sort_unstable();
    items
}

/// Builds a tombstone with the original erasure time, so that a restore does not postpone the purge. A tombstone
/// without effects is written as a stub (its purged form), so that even release 0.3.0 will not undo the erasure.
fn tombstone(stream: &StreamName, erased: &Erased) -> Result<Record, CodecError> {
    let effects = erased.carried.clone();
    let draft = erasure::tombstone(stream, erased.sequence + 1, erased.time_us, effects)?;
    let record = Record::from_stored(draft.finish(1))?;
    if erased.carried.is_empty() {
        return erasure::stub(&record);
    }
    Ok(record)
}

/// Whether the record is an original, unpurged tombstone. A tombstone written by a restore, recognizable by its empty
/// idempotency key, cannot be undone: that would revive the aggregate without its claims.
pub(crate) fn is_undoable(record: &Record) -> bool {
    erasure::is_tombstone(record)
        && !erasure::is_stub(record)
        && RecordView::open(&record.bytes).is_ok_and(|view| !view.head.key.is_empty())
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
