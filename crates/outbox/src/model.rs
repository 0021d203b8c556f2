//! Subscriptions' stored values, and their keys in a shard's [store](super::store).
//!
//! Values are JSON. A later release may add fields that have defaults, and must rename none.

use std::collections::BTreeMap;

use jiff::Timestamp;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_answers::parked::FailedEvent;
use phalanx_answers::subscriptions::{ParkedAggregate, ParkedAggregateDetails, ParkedState};
use serde::{Deserialize, Serialize};

/// The shard whose store holds the definitions. Every shard stores its own assignments.
pub(super) const REGISTRY_SHARD: ShardId = 0;

/// In the registry shard: `definition/<name>` is a [`Definition`].
pub(super) const DEFINITION: &str = "definition/";
/// In the registry shard: the number of changes to definitions so far.
pub(super) const REVISION: &str = "revision";
/// `assignment/<name>` is an [`Assignment`].
pub(super) const ASSIGNMENT: &str = "assignment/";
/// The key whose value is the registry's `REVISION` as of this shard's last copy of the definitions.
pub(super) const ASSIGNED_REVISION: &str = "assigned-revision";
/// The key `checkpoint/<name>` holds a subscription's checkpoint position. If the key is missing, delivery begins at
/// `Assignment::start`.
pub(super) const CHECKPOINT: &str = "checkpoint/";
/// The key `parked/<name>` holds a list of [`Parked`]. A purge redacts the `reason` of those whose
/// aggregate is erased; see `phalanx_actors::format::erasure`.
pub(super) const PARKED: &str = "parked/";
/// `ahead/<name>/<type>/<id>` is an [`Ahead`].
pub(super) const AHEAD: &str = "ahead/";
/// Once a shard's subscription state reaches this size, it gets no new [`Ahead`] entries (per-aggregate delivery
/// progress). The limit exists because the whole state must fit in one log record.
pub(super) const MAX_AHEAD_STORE_BYTES: usize = 1 << 20;
/// The key `delivered/<name>` holds a [`Delivered`], until the checkpoint has passed all of its positions.
pub(super) const DELIVERED: &str = "delivered/";
/// `destination/<name>` is a [`Destination`].
pub(super) const DESTINATION: &str = "destination/";

/// A subscription as the operator defined it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Definition {
    /// Random, to distinguish subscriptions that reuse a name.
    pub(super) id: u64,
    pub(super) publication: String,
    /// The name of the sink, or `None` if consumers pull the messages.
    pub(super) sink: Option<String>,
    /// The reason, if paused.
    pub(super) paused: Option<String>,
    /// Where delivery begins in each shard, indexed by shard.
    pub(super) starts: Vec<Start>,
}

impl Definition {
    pub(super) fn assignment(&self, shard: ShardId) -> Assignment {
        Assignment {
            id: self.id,
            publication: self.publication.clone(),
            sink: self.sink.clone(),
            is_paused: self.paused.is_some(),
            start: self.starts.get(shard as usize).copied().unwrap_or_default(),
        }
    }
}

/// Where delivery begins in one shard, as set by the creation or the last seek.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Start {
    /// A random id, so that a second seek to the same position is recognized as a new seek.
    pub(super) id: u64,
    /// Delivery starts after this position.
    pub(super) after: u64,
}

/// The high half of a seek's [`Start::id`]. A field of its own would not survive a leader of release 0.6.0.
const SEEK_MARK: u64 = u32::from_be_bytes(*b"seek") as u64;

impl Start {
    /// The id for a seek, from a random number.
    pub(super) fn seek_id(random: u32) -> u64 {
        (SEEK_MARK << u32::BITS) | u64::from(random)
    }

    /// Identifies the seek that set this start. `None` if a creation or a restore set it.
    pub(super) fn seek(self) -> Option<u32> {
        (self.id >> u32::BITS == SEEK_MARK).then_some(self.id as u32)
    }

    /// The starting point of a restored subscription.
    pub(super) fn restored(after: u64) -> Self {
        Self { id: 0, after }
    }
}

/// Records which events after a subscription's checkpoint were already delivered before resharding, so
/// that they are not delivered again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Delivered {
    /// The number of groups into which aggregates are divided. An aggregate's group is its shard hash modulo
    /// this number, and is usually the number of the shard that held it before resharding.
    pub(super) groups: u64,
    /// The last delivered position of each group of aggregates; see `groups`.
    pub(super) until: BTreeMap<u64, u64>,
}

impl Delivered {
    /// Returns `stored`, unless a seek has moved the subscription since resharding. In that case `stored` is stale,
    /// and an empty value is returned. Release 0.2.0 leaves such stale values behind.
    pub(super) fn of(assignment: &Assignment, stored: Option<Self>) -> Self {
        let start = assignment.start;
        let applies = start == Start::restored(start.after);
        stored.filter(|_| applies).unwrap_or_default()
    }

    /// Returns the position up to which aggregates with this shard hash were delivered before resharding, or 0.
    pub(super) fn until(&self, hash: u64) -> u64 {
        let until = self.until.get(&(hash % self.groups.max(1)));
        until.copied().unwrap_or(0)
    }

    pub(super) fn raise(&mut self, hash: u64, position: u64) {
        self.until.insert(hash % self.groups.max(1), position);
    }

    /// The position of the last event that was delivered before resharding.
    pub(super) fn end(&self) -> u64 {
        self.until.values().copied().max().unwrap_or(0)
    }
}

/// One shard's copy of a subscription's definition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Assignment {
    pub(super) id: u64,
    pub(super) publication: String,
    pub(super) sink: Option<String>,
    pub(super) is_paused: bool,
    pub(super) start: Start,
}

impl Assignment {
    /// Whether the checkpoint and dead letters stored for the `earlier` assignment still apply to this one.
    pub(super) fn continues(&self, earlier: &Self) -> bool {
        self.id == earlier.id && self.start == earlier.start
    }

    /// Returns an id that changes whenever the subscription is created again or moved by a seek.
    pub(super) fn start_id(&self) -> u64 {
        self.id ^ self.start.id
    }
}

/// The Kafka cluster that a subscription has delivered to. It is stored so that a restarted node or a new leader also
/// refuses another cluster at the same addresses.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Destination {
    /// The sink's `brokers`. Other addresses in the settings mean that the operator chose another cluster.
    pub(super) brokers: Vec<String>,
    pub(super) cluster_id: String,
}

/// Identifies a message within its aggregate, by sequence number and part index. An event has several parts only if an
/// upcaster splits it.
pub(super) type Place = (u64, usize);

/// An aggregate's acknowledged progress beyond the checkpoint.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Ahead {
    /// The [`Assignment::start_id`] when this entry was written. If that has changed since, the entry is
    /// stale: earlier releases do not delete entries after a seek.
    pub(super) start_id: u64,
    /// The entry is obsolete once the checkpoint reaches this position.
    pub(super) position: u64,
    /// The first undelivered message.
    pub(super) next: Place,
}

impl Ahead {
    /// Parses the aggregate from a key without its [prefix](ahead_prefix).
    pub(super) fn stream(rest: &str) -> Option<StreamName> {
        let (aggregate_type, id) = rest.split_once('/')?;
        StreamName::new(aggregate_type, id).ok()
    }
}

/// The key prefix of a subscription's [`Ahead`] values.
pub(super) fn ahead_prefix(name: &str) -> String {
    format!("{AHEAD}{name}/")
}

/// A dead letter. It holds back an aggregate's messages from a failed one onwards. It stores that
/// message's position, not its content, so a retry maps the event again with the current code.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Parked {
    /// `<shard>-<position>-<part>` of the message that failed.
    pub(super) id: String,
    pub(super) aggregate_type: String,
    pub(super) aggregate_id: String,
    pub(super) sequence_number: u64,
    /// `None` when the mapping failed.
    pub(super) event_type: Option<String>,
    pub(super) attempts: u32,
    pub(super) reason: String,
    pub(super) parked_at: Timestamp,
    /// Whether a retry or skip is in progress.
    pub(super) is_retrying: bool,
    /// Whether the failure may be the sink's fault rather than the message's. If so, the message is retried
    /// automatically.
    #[serde(default)]
    pub(super) is_provisional: bool,
    pub(super) position: u64,
    /// The first undelivered message.
    pub(super) resume_at: Place,
    /// Where delivery resumes if an operator skips the failed message.
    pub(super) skip_to: Place,
}

impl Parked {
    pub(super) fn stream(&self) -> Option<StreamName> {
        StreamName::new(&self.aggregate_type, &self.aggregate_id).ok()
    }

    /// A copy of this dead letter for a message that has moved to `position` in `shard`.
    pub(super) fn moved_to(&self, shard: ShardId, position: u64) -> Self {
        let part = self.id.rsplit('-').next().unwrap_or_default();
        Self {
            id: format!("{shard}-{position}-{part}"),
            position,
            ..self.clone()
        }
    }
}

impl From<Parked> for ParkedAggregate {
    fn from(parked: Parked) -> Self {
        Self {
            id: parked.id,
            details: ParkedAggregateDetails {
                state: match parked.is_retrying {
                    true => ParkedState::Retrying,
                    false => ParkedState::Parked,
                },
                provisional: parked.is_provisional,
                event: FailedEvent {
                    aggregate_type: parked.aggregate_type,
                    aggregate_id: parked.aggregate_id,
                    sequence_number: parked.sequence_number,
                    event_type: parked.event_type,
                    attempts: parked.attempts,
                },
            },
            reason: parked.reason,
            parked_at: Some(parked.parked_at),
        }
    }
}

/// The key of a subscription's value.
pub(super) fn key(prefix: &str, name: &str) -> String {
    format!("{prefix}{name}")
}
