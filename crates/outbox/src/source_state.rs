//! What the [store](super::store) of shard 0 holds about each source.
//!
//! The outcomes of messages are stored in other shards, so a restore may keep an offset but lose the outcomes of
//! messages before it. Each checkpoint therefore records the log positions of those outcomes. Some older checkpoints
//! are kept, so that a restore can fall back to one whose outcomes all survived.
//!
//! Values are JSON. A later release may add fields that have defaults, and must rename none.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use jiff::Timestamp;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_answers::sources::{ParkedMessage, ParkedMessageDetails};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::store::{Changes, Content, StoreError, encode};

/// `source/<name>` is a [`Header`].
const HEADER: &str = "source/";
/// `source-checkpoint/<name>/<slot>` is a [`Checkpoint`].
const CHECKPOINT: &str = "source-checkpoint/";
/// `source-parked/<name>/<id>` is a [`ParkedEntry`].
const PARKED: &str = "source-parked/";
/// `source-waiting/<name>/<partition>` is a pair: the partition's number, and the offsets of its messages
/// that were read but could not be applied yet.
const WAITING: &str = "source-waiting/";

/// The maximum number of parked messages per source. It is limited because the whole outbox store must fit into one
/// log record.
pub(crate) const MAX_PARKED: usize = 1000;
/// The most offsets of waiting messages that are stored for one source. It is limited because the whole
/// outbox store must fit into one log record.
const MAX_STORED_WAITING: usize = 16_000;
/// A message for more aggregates holds back its whole partition, so that its entry stays small.
const MAX_LANES: usize = 32;
/// How many of the ranges that seeks have skipped are remembered, and how many of those that were handled before them.
const MAX_SKIPPED_RANGES: usize = 1000;
/// The slot of the checkpoint at which reading started. No later checkpoint replaces it.
const START_SLOT: &str = "start";
const LAST_SLOT: u32 = 15;

/// Log positions by shard. Not every shard needs an entry.
pub type ShardPositions = BTreeMap<ShardId, u64>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The topic that the offsets belong to, as `kind:name`. It is `None` until the broker has answered once.
    pub(crate) topic: Option<String>,
    /// The broker's id for the topic.
    pub(crate) identity: Option<String>,
    /// Whether the topic was created again. This is stored because the broker may stop reporting an identity.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) recreated: bool,
    /// The reason, if the source is paused.
    pub(crate) paused: Option<String>,
    /// Set if a partition was found to end before its stored offset. This is persisted because new messages could
    /// extend the partition past that offset and hide the truncation.
    pub(crate) truncated: Option<String>,
    /// The timeline that the stored log positions belong to. It is `None` after a restore or a promotion.
    pub(crate) timeline: Option<u64>,
    /// The last message read from each partition, for detecting that the broker has lost or replaced messages.
    /// It may be ahead of the partition's offset, so that the check also covers messages that were handled or
    /// parked while an earlier one awaited a retry.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) last_read: BTreeMap<u32, Fingerprint>,
    /// The partitions and offsets that seeks have skipped, oldest first. They stay skipped if a restore
    /// falls back to an earlier checkpoint.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) skipped: Vec<(u32, Range<u64>)>,
    /// The partitions and offsets that had been read before a seek, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) handled: Vec<(u32, Range<u64>)>,
}

/// Distinguishes a message from another one that gets the same offset after the broker has lost the end of its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint {
    pub(crate) offset: u64,
    pub(crate) time_ms: i64,
    /// A hash of the body. An erasure does not remove it, so it is deliberately too short to reveal the content.
    pub(crate) checksum: u16,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    number: u64,
    /// The next offset to handle in each partition.
    pub(crate) offsets: BTreeMap<u32, u64>,
    /// The outcomes of all earlier messages are stored at or before these positions.
    pub(crate) positions: ShardPositions,
}

impl Checkpoint {
    fn depend_on(&mut self, positions: &ShardPositions) {
        for (&shard, &position) in positions {
            let highest = self.positions.entry(shard).or_default();
            *highest = position.max(*highest);
        }
    }
}

/// Messages that must keep their order: those for one aggregate, or those with one key. It is a short hash, which
/// must never change, because an erasure does not remove it. A collision only makes a message wait needlessly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Lane([u8; 4]);

impl Lane {
    /// All messages of a partition.
    pub(crate) const ALL: Self = Self([0; 4]);

    /// The messages without a key share one lane.
    pub fn of_key(key: Option<&[u8]>) -> Self {
        Self::hashed(key.unwrap_or_default(), 0)
    }

    pub fn of_aggregates(targets: &[StreamName]) -> Vec<Self> {
        let names = targets.iter().map(ToString::to_string);
        let lanes: BTreeSet<Self> = names.map(|it| Self::hashed(it.as_bytes(), 1)).collect();
        match lanes.len() > MAX_LANES {
            true => vec![Self::ALL],
            false => lanes.into_iter().collect(),
        }
    }

    fn hashed(bytes: &[u8], seed: u64) -> Self {
        let [a, b, c, d, ..] = xxh3_64_with_seed(bytes, seed).to_le_bytes();
        Self([a, b, c, d])
    }
}

/// What a parked message waits for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Awaits {
    #[default]
    Operator,
    /// An operator, or a new event of an aggregate that it concerns.
    Event,
    /// The entry at this offset. Such a message is *blocked*, and is not listed as parked.
    Offset(u64),
}

/// Why a message is parked, and what it holds back.
#[derive(Debug, Default)]
pub(crate) struct Parking {
    pub(crate) reason: String,
    pub(crate) awaits: Awaits,
    pub(crate) lanes: Vec<Lane>,
}

/// A release that lacks `awaits` and `lanes` takes each entry for a message that waits for an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ParkedEntry {
    pub(crate) message: ParkedMessage,
    #[serde(default)]
    pub(crate) awaits: Awaits,
    /// The later messages that it holds back until it is retried or skipped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) lanes: Vec<Lane>,
    /// `None` while the message is parked. After a successful retry, the positions of its outcomes: the entry
    /// is kept in case a restore loses them. After a skip, an empty map: the entry then keeps the message from
    /// being applied if its offset is read again.
    pub(crate) retried: Option<ShardPositions>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StoredSource {
    pub(crate) header: Header,
    pub(crate) current: Checkpoint,
    /// The stored checkpoints by slot.
    history: BTreeMap<String, Checkpoint>,
    /// The parked messages, including those since retried or skipped, keyed by partition and offset.
    pub(crate) entries: BTreeMap<(u32, u64), ParkedEntry>,
    /// The partitions and offsets of the messages that were read but could not be applied yet. If the broker
    /// deletes such a message, this set reveals the loss, which would otherwise look like a normal gap in the
    /// offsets.
    pub(crate) waiting: BTreeSet<(u32, u64)>,
}

impl StoredSource {
    pub(crate) fn load(content: &Content, name: &str) -> Result<Option<Self>, StoreError> {
        let Some(header) = content.get::<Header>(&format!("{HEADER}{name}"))? else {
            return Ok(None);
        };
        let history = content.all::<Checkpoint>(&format!("{CHECKPOINT}{name}/"))?;
        let current = history.values().max_by_key(|it| it.number).cloned();
        let entries = content.all::<ParkedEntry>(&format!("{PARKED}{name}/"))?;
        let with_key = |it: ParkedEntry| {
            (
                (it.message.details.partition, it.message.details.offset),
                it,
            )
        };
        let lists = content.all::<(u32, Vec<u64>)>(&format!("{WAITING}{name}/"))?;
        let mut waiting = BTreeSet::new();
        for (partition, offsets) in lists.into_values() {
            waiting.extend(offsets.into_iter().map(|offset| (partition, offset)));
        }
        Ok(Some(Self {
            header,
            current: current.unwrap_or_default(),
            history,
            entries: entries.into_values().map(with_key).collect(),
            waiting,
        }))
    }

    /// The changes that make `content` hold this state.
    pub(crate) fn changes(&self, name: &str, content: &Content) -> Changes {
        let (checkpoints, parked) = (format!("{CHECKPOINT}{name}/"), format!("{PARKED}{name}/"));
        let waiting = format!("{WAITING}{name}/");
        let mut changes = Changes::from([(format!("{HEADER}{name}"), encode(&self.header))]);
        for key in content.keys() {
            if key.starts_with(&checkpoints)
                || key.starts_with(&parked)
                || key.starts_with(&waiting)
            {
                changes.insert(key.to_owned(), None);
            }
        }
        for (slot, checkpoint) in &self.history {
            changes.insert(format!("{checkpoints}{slot}"), encode(checkpoint));
        }
        for entry in self.entries.values() {
            changes.insert(format!("{parked}{}", entry.message.id), encode(entry));
        }
        for list in self.waiting_to_store() {
            changes.insert(format!("{waiting}{}", list.0), encode(&list));
        }
        changes
    }

    /// The waiting offsets by partition. Each partition gets an equal share of [`MAX_STORED_WAITING`].
    fn waiting_to_store(&self) -> BTreeMap<u32, Vec<u64>> {
        let mut lists: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
        for &(partition, offset) in &self.waiting {
            lists.entry(partition).or_default().push(offset);
        }
        let share = MAX_STORED_WAITING / lists.len().max(1);
        for offsets in lists.values_mut() {
            offsets.truncate(share);
        }
        lists
    }

    /// Adds the current offsets to the history if they have moved. Each slot is overwritten half as often as the one
    /// before it, so a few slots cover a long time.
    pub(crate) fn take_checkpoint(&mut self) {
        let newest = self.history.values().max_by_key(|it| it.number);
        if newest.is_some_and(|it| it.offsets != self.current.offsets) {
            self.current.number += 1;
            let slot = self.current.number.trailing_zeros().min(LAST_SLOT);
            self.history.insert(slot.to_string(), self.current.clone());
        }
    }

    /// Replaces all checkpoints with one that has these offsets.
    pub(crate) fn start_at(&mut self, offsets: BTreeMap<u32, u64>) {
        self.current = Checkpoint {
            offsets,
            ..Checkpoint::default()
        };
        self.history = BTreeMap::from([(START_SLOT.to_owned(), self.current.clone())]);
    }

    /// The next offset to handle. A partition that was added after the source started begins at 0, so that the
    /// source notices if the broker has already dropped its first messages.
    pub(crate) fn offset(&self, partition: u32) -> u64 {
        self.current.offsets.get(&partition).copied().unwrap_or(0)
    }

    /// The end of the skipped range that holds `offset`.
    pub(crate) fn skipped_until(&self, partition: u32, offset: u64) -> Option<u64> {
        let mut ranges = self.header.skipped.iter();
        let found = ranges.find(|it| it.0 == partition && it.1.contains(&offset));
        found.map(|it| it.1.end)
    }

    pub(crate) fn was_handled(&self, partition: u32, offset: u64) -> bool {
        let mut ranges = self.header.handled.iter();
        ranges.any(|it| it.0 == partition && it.1.contains(&offset))
    }

    /// Remembers the offsets that were read in a row up to the current one.
    fn remember_handled(&mut self, partition: u32) {
        let end = self.offset(partition);
        let started = self
            .history
            .get(START_SLOT)
            .and_then(|it| it.offsets.get(&partition));
        let skipped = self.header.skipped.iter().filter(|it| it.0 == partition);
        let start = skipped.map(|it| it.1.end).chain(started.copied()).max();
        let handled = &mut self.header.handled;
        handled.push((partition, start.unwrap_or(0)..end));
        handled.retain(|it| !it.1.is_empty());
        handled.drain(..handled.len().saturating_sub(MAX_SKIPPED_RANGES));
    }

    /// Moves a partition's offset either way. Parked messages and `last_read` stay, since the log is the same.
    pub(crate) fn seek(&mut self, partition: u32, offset: u64) {
        self.remember_handled(partition);
        let (from, skipped) = (self.offset(partition), &mut self.header.skipped);
        for (_, range) in skipped.iter_mut().filter(|it| it.0 == partition) {
            range.end = range.end.min(offset);
        }
        skipped.push((partition, from..offset));
        skipped.retain(|it| !it.1.is_empty());
        skipped.drain(..skipped.len().saturating_sub(MAX_SKIPPED_RANGES));
        // No checkpoint may stay ahead, or falling back to it would pass messages that are to be read again.
        for checkpoint in self.history.values_mut().chain([&mut self.current]) {
            if let Some(stored) = checkpoint.offsets.get_mut(&partition) {
                *stored = offset.min(*stored);
            }
        }
        self.advance(partition, offset);
    }

    pub(crate) fn advance(&mut self, partition: u32, mut offset: u64) {
        while let Some(end) = self.skipped_until(partition, offset) {
            offset = end;
        }
        if offset > self.offset(partition) {
            self.current.offsets.insert(partition, offset);
            self.waiting
                .retain(|it| it.0 != partition || it.1 >= offset);
        }
    }

    pub(crate) fn depend_on(&mut self, positions: &ShardPositions) {
        self.current.depend_on(positions);
    }

    /// The highest position in a shard that the offsets or a retried message depend on.
    pub(crate) fn highest_position(&self, shard: ShardId) -> u64 {
        let retried = self.entries.values().filter_map(|it| it.retried.as_ref());
        let all = retried.chain([&self.current.positions]);
        all.filter_map(|it| it.get(&shard).copied())
            .max()
            .unwrap_or(0)
    }

    /// The entries that are neither retried nor skipped.
    pub(crate) fn unresolved(&self) -> impl Iterator<Item = &ParkedEntry> {
        self.entries.values().filter(|it| it.retried.is_none())
    }

    /// The parked messages, without the blocked ones.
    pub(crate) fn parked(&self) -> impl Iterator<Item = &ParkedMessage> {
        let listed = self
            .unresolved()
            .filter(|it| !matches!(it.awaits, Awaits::Offset(_)));
        listed.map(|it| &it.message)
    }

    /// Parks a message. Returns `false` if too many are parked already.
    pub(crate) fn park(
        &mut self,
        partition: u32,
        offset: u64,
        parking: Parking,
        now: Timestamp,
    ) -> bool {
        if self.entries.len() >= MAX_PARKED {
            let retried = self.entries.iter().filter(|(_, it)| it.retried.is_some());
            let is_ahead = |key: (u32, u64)| key.1 >= self.offset(key.0);
            let oldest = retried.min_by_key(|(key, it)| (is_ahead(**key), it.message.parked_at));
            let Some((&oldest, _)) = oldest else {
                return false;
            };
            if is_ahead(oldest) {
                phalanx_base::warn!(
                    partition = oldest.0,
                    offset = oldest.1,
                    "a source's list of parked messages is full; a skipped or retried message was removed from \
                     it and may be read again"
                );
            }
            self.evict(oldest.0, oldest.1);
        }
        let entry = ParkedEntry {
            message: ParkedMessage {
                id: format!("{partition}-{offset}"),
                details: ParkedMessageDetails { partition, offset },
                reason: parking.reason,
                parked_at: Some(now),
            },
            awaits: parking.awaits,
            lanes: parking.lanes,
            retried: None,
        };
        self.entries.insert((partition, offset), entry);
        true
    }

    /// Removes the entry of a message that was retried or skipped. If it was retried, the checkpoints past the
    /// message now depend on its outcomes' log positions, so it is read again if a restore loses the outcomes.
    fn evict(&mut self, partition: u32, offset: u64) {
        let entry = self.entries.remove(&(partition, offset));
        let Some(positions) = entry.and_then(|it| it.retried).filter(|it| !it.is_empty()) else {
            return;
        };
        self.depend_on(&positions);
        for (slot, checkpoint) in &mut self.history {
            if checkpoint.offsets.get(&partition) <= Some(&offset) {
                continue;
            }
            if slot == START_SLOT {
                // Every restore must be able to fall back to the start checkpoint, so it must not depend
                // on any log position. Move its offset back to this message instead. It is past the
                // message only if an earlier restore moved it there.
                checkpoint.offsets.insert(partition, offset);
            } else {
                checkpoint.depend_on(&positions);
            }
        }
    }

    /// Resolves a parked message without applying it.
    pub(crate) fn skip(&mut self, partition: u32, offset: u64) {
        if let Some(entry) = self.entries.get_mut(&(partition, offset)) {
            entry.retried.get_or_insert_default();
        }
    }

    /// Moves the offsets back to the newest checkpoint whose outcomes all survived, and clears all stored log
    /// positions. `complete` holds, for each shard, the position up to which the log is intact.
    pub(crate) fn rewind(&mut self, complete: &[u64]) {
        let has_survived = |positions: &ShardPositions| {
            let mut positions = positions.iter();
            positions.all(|(shard, position)| complete.get(*shard as usize) >= Some(position))
        };
        let intact = self
            .history
            .values()
            .filter(|it| has_survived(&it.positions));
        let newest = intact.max_by_key(|it| it.number).cloned();
        let offsets = newest.unwrap_or_default().offsets;
        self.entries.retain(|(partition, offset), entry| {
            let is_passed = offsets.get(partition) > Some(offset);
            // A skipped message has no outcome to lose, so it stays skipped, also for a later seek.
            if entry.retried.as_ref().is_some_and(ShardPositions::is_empty) {
                return true;
            }
            let is_applied = entry.retried.take().is_some_and(|it| has_survived(&it));
            // A message at or after the rewound offset is read again, so mark it as waiting. It is parked
            // again if it still fails, or if the broker has deleted it.
            if !is_applied && !is_passed {
                self.waiting.insert((*partition, *offset));
            }
            !is_applied && is_passed
        });
        // The outcomes of handled messages may be among the lost ones.
        self.header.handled.clear();
        self.start_at(offsets);
        for (partition, _) in self.header.skipped.clone() {
            self.advance(partition, self.offset(partition));
        }
    }
}

/// The store's entries for all sources in a restored or promoted cluster. See [`StoredSource::rewind`] for `complete`.
pub(crate) fn carry_over(
    content: &Content,
    complete: &[u64],
    pause_reason: Option<&str>,
) -> Result<Changes, StoreError> {
    let mut changes = Changes::new();
    for name in content.keys().filter_map(|key| key.strip_prefix(HEADER)) {
        let mut source = StoredSource::load(content, name)?.unwrap_or_default();
        source.rewind(complete);
        source.header.timeline = None;
        if let Some(reason) = pause_reason {
            source.header.paused = Some(reason.to_owned());
        }
        changes.extend(source.changes(name, &Content::default()));
    }
    Ok(changes)
}
