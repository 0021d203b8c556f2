//! The rows of the index table that hold pending effects. Like all index rows, they are derived from records.
//!
//! ```text
//! key (numbers BE)                                              value
//! shard, type 0 id 0, 3, sequence u64, number u32               the effect, and its metadata if any (format 7)
//! shard, type 0 id 0, 4, timer name                             its id
//! shard, 1, position u64, number u32                            id: to deliver at once, in log order
//! shard, 2, due time u64, position u64, number u32              id: timers, by time
//! shard, 3, type 0 id 0, target hash u64, sequence u64, number  id: parked, by source and target
//! shard, 4                                                      the counts of these three queues
//! shard, 7, type 0 id 0, sequence u64, number u32               id and rejection: listed as rejected (format 7)
//! shard, 8                                                      the count of those, unless it is 0
//! ```
//!
//! Invariant: every effect is in exactly one queue. A rejected one has finished, and is in none.

use phalanx_actors::Metadata;
use phalanx_actors::format::codec::{self, CodecError, ValueType};
use phalanx_actors::format::effects::{EffectId, PendingEffect};
use phalanx_actors::names::{ShardId, StreamName};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::rows::{self, index_prefix};

/// The schema number of effect rows. It distinguishes them from the rows that `rows::seal_note` encodes, which
/// also use `ValueType::Entry`.
const SCHEMA: u16 = 0x100;

const KIND_EFFECT: u8 = 3;
const KIND_TIMER_NAME: u8 = 4;

const READY: u8 = 1;
const TIMERS: u8 = 2;
const PARKED: u8 = 3;
const COUNTS: u8 = 4;
const REJECTED: u8 = 7;
const REJECTED_COUNT: u8 = 8;

/// How many effects a shard has in each queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EffectCounts {
    /// The number of effects that are ready for immediate delivery.
    pub ready: u64,
    pub timers: u64,
    pub parked: u64,
    /// Whether an operator has paused delivery.
    pub paused: bool,
    /// The number of effects that are listed as rejected. It is stored and sent separately.
    #[serde(skip)]
    pub rejected: u64,
}

impl EffectCounts {
    /// Returns the counter for the queue that `effect` belongs in.
    pub(crate) fn of(&mut self, effect: &PendingEffect) -> &mut u64 {
        match (&effect.parked, &effect.delivery.timer) {
            (Some(_), _) => &mut self.parked,
            (None, Some(_)) => &mut self.timers,
            (None, None) => &mut self.ready,
        }
    }
}

/// The rows `from <= key < to` of one shard that hold effects, or point to them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EffectRange {
    pub shard: ShardId,
    pub from: Vec<u8>,
    pub to: Vec<u8>,
    /// Whether the range covers one stream's rows, which hold the effects themselves. Queue rows hold only ids.
    pub is_of_stream: bool,
}

impl EffectRange {
    fn queues(shard: ShardId, first: u8, last: u8) -> Self {
        Self {
            shard,
            from: queue_start(shard, first),
            to: queue_start(shard, last + 1),
            is_of_stream: false,
        }
    }

    /// Effects to deliver at once, in log order.
    pub fn ready(shard: ShardId) -> Self {
        Self::queues(shard, READY, READY)
    }

    /// Timers that are due in `from_us..to_us`, ordered by due time.
    pub fn timers(shard: ShardId, from_us: i64, to_us: i64) -> Self {
        Self {
            from: timer_start(shard, from_us),
            to: timer_start(shard, to_us),
            ..Self::queues(shard, TIMERS, TIMERS)
        }
    }

    /// All effects that are not parked.
    pub fn pending(shard: ShardId) -> Self {
        Self::queues(shard, READY, TIMERS)
    }

    pub fn parked(shard: ShardId) -> Self {
        Self::queues(shard, PARKED, PARKED)
    }

    /// The entries of rejected effects, by source.
    pub(crate) fn rejected(shard: ShardId) -> Self {
        Self::queues(shard, REJECTED, REJECTED)
    }

    /// The parked effects of one source for one target, in order.
    pub fn parked_between(shard: ShardId, source: &StreamName, target: &StreamName) -> Self {
        let from = parked_prefix(shard, source, target);
        Self {
            to: [&from[..], &[u8::MAX]].concat(),
            from,
            ..Self::parked(shard)
        }
    }

    /// The parked effects that were caused by aggregates whose stream names begin with `prefix`.
    pub fn parked_under(shard: ShardId, prefix: &str) -> Self {
        let mut from = queue_start(shard, PARKED);
        from.extend_from_slice(prefix.as_bytes());
        Self {
            to: [&from[..], &[u8::MAX]].concat(),
            from,
            ..Self::parked(shard)
        }
    }

    /// All effects of one aggregate, in order.
    pub fn of_stream(shard: ShardId, source: &StreamName) -> Self {
        let (mut from, mut to) = (Vec::new(), Vec::new());
        index_prefix(&mut from, shard, KIND_EFFECT, source);
        index_prefix(&mut to, shard, KIND_EFFECT + 1, source);
        Self {
            shard,
            from,
            to,
            is_of_stream: true,
        }
    }

    /// Narrows the range to the keys from `key` onwards.
    pub fn starting_at(mut self, key: &[u8]) -> Self {
        if key > &self.from[..] {
            self.from = key.min(&self.to[..]).to_vec();
        }
        self
    }

    /// Narrows the range to the keys before `key`.
    pub fn ending_at(mut self, key: &[u8]) -> Self {
        if key < &self.to[..] {
            self.to = key.to_vec();
        }
        self
    }
}

fn queue_start(shard: ShardId, queue: u8) -> Vec<u8> {
    let mut key = shard.to_be_bytes().to_vec();
    key.push(queue);
    key
}

fn timer_start(shard: ShardId, time_us: i64) -> Vec<u8> {
    let mut key = queue_start(shard, TIMERS);
    key.extend_from_slice(&u64::try_from(time_us).unwrap_or(0).to_be_bytes());
    key
}

fn parked_prefix(shard: ShardId, source: &StreamName, target: &StreamName) -> Vec<u8> {
    let mut key = queue_start(shard, PARKED);
    key.extend_from_slice(source.as_str().as_bytes());
    key.push(0);
    key.extend_from_slice(&xxhash_rust::xxh3::xxh3_64(target.as_str().as_bytes()).to_be_bytes());
    key
}

/// The time under which a timer is queued: the later of its due time and its creation time. `None` if `effect`
/// is not a timer. Thus no timer is queued earlier than the record that created it, and a reader of the queue
/// only has to look back to the time of the oldest record that it has not seen.
pub fn queued_at_us(effect: &PendingEffect) -> Option<i64> {
    let timer = effect.delivery.timer.as_ref()?;
    Some(timer.due_us.max(effect.time_us))
}

pub fn queue_key(shard: ShardId, effect: &PendingEffect) -> Vec<u8> {
    let id = &effect.id;
    let (mut key, order) = match (&effect.parked, queued_at_us(effect)) {
        (Some(_), _) => {
            let lane = parked_prefix(shard, &id.source, &effect.delivery.target);
            (lane, id.sequence)
        }
        (None, Some(time_us)) => (timer_start(shard, time_us), effect.position),
        (None, None) => (queue_start(shard, READY), effect.position),
    };
    key.extend_from_slice(&order.to_be_bytes());
    key.extend_from_slice(&id.number.to_be_bytes());
    key
}

pub(crate) fn effect_key(shard: ShardId, id: &EffectId) -> Vec<u8> {
    let mut key = Vec::new();
    index_prefix(&mut key, shard, KIND_EFFECT, &id.source);
    key.extend_from_slice(&id.sequence.to_be_bytes());
    key.extend_from_slice(&id.number.to_be_bytes());
    key
}

pub(crate) fn timer_name_key(shard: ShardId, source: &StreamName, name: &str) -> Vec<u8> {
    let mut key = Vec::new();
    index_prefix(&mut key, shard, KIND_TIMER_NAME, source);
    key.extend_from_slice(name.as_bytes());
    key
}

pub(crate) fn counts_key(shard: ShardId) -> Vec<u8> {
    queue_start(shard, COUNTS)
}

pub(crate) fn rejected_key(shard: ShardId, id: &EffectId) -> Vec<u8> {
    let mut key = queue_start(shard, REJECTED);
    key.extend_from_slice(id.source.as_str().as_bytes());
    key.push(0);
    key.extend_from_slice(&id.sequence.to_be_bytes());
    key.extend_from_slice(&id.number.to_be_bytes());
    key
}

pub(crate) fn rejected_count_key(shard: ShardId) -> Vec<u8> {
    queue_start(shard, REJECTED_COUNT)
}

/// Whether an index key is that of an effect row: an effect, a timer name, a queue entry, a rejection or a count.
pub(crate) fn is_effect_key(key: &[u8]) -> bool {
    if rows::is_of_stream(key) {
        let kind = key.get(rows::stream_prefix(key).len());
        return matches!(kind, Some(&(KIND_EFFECT | KIND_TIMER_NAME)));
    }
    matches!(
        key.get(size_of::<ShardId>()),
        Some(READY..=COUNTS | REJECTED..=REJECTED_COUNT)
    )
}

pub(crate) fn seal<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    codec::seal(ValueType::Entry, SCHEMA, value)
}

/// An effect's row. Its metadata, if it has any, follows the other fields (format 7).
pub(crate) fn seal_effect(effect: &PendingEffect) -> Result<Vec<u8>, CodecError> {
    match effect.metadata.is_empty() {
        true => seal(effect),
        false => seal(&(effect, effect.metadata.borrowed().stored())),
    }
}

pub(crate) fn open_effect(bytes: &[u8]) -> Result<PendingEffect, CodecError> {
    let payload = codec::open(ValueType::Entry, bytes)?.1;
    let (mut effect, rest) = codec::take_borrowed::<PendingEffect>(payload)?;
    if !rest.is_empty() {
        effect.metadata = Metadata::from_stored(&codec::from_bytes::<String>(rest)?).into();
    }
    Ok(effect)
}

pub(crate) fn open<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    codec::from_bytes(codec::open(ValueType::Entry, bytes)?.1)
}
