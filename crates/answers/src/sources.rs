//! `/v1/sources` and `/v1/inboxes`: where the events of other systems come from, and which are taken.
//!
//! Members also exchange these types as JSON, and a source's store holds [`ParkedMessage`]. Never rename a field.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::parked::Parked;
use crate::subscriptions::EventType;

/// The sources of the cluster.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SourceList {
    pub sources: Vec<SourceStatus>,
}

/// A Kafka topic or a JetStream stream that feeds an inbox.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SourceStatus {
    pub name: String,
    /// `kafka` or `nats`.
    pub kind: String,
    /// The topic or the stream.
    pub topic: String,
    pub inbox: String,
    pub state: SourceState,
    /// Why the source is not running.
    pub reason: Option<String>,
    /// The member that reads the source.
    pub node: Option<u64>,
    /// How many offsets the source is behind the broker, or null if that is unknown.
    pub lag: Option<u64>,
    /// The number of parked messages.
    pub parked: u64,
    /// How many later messages wait for the parked ones. They follow once those are retried or skipped.
    #[serde(default)]
    pub blocked: u64,
    /// The ids of the parked and blocked messages that the last resume has dropped, because it accepted a replaced
    /// topic. Omitted if there are none, or once another member reads the source.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped: Vec<String>,
    pub partitions: Vec<SourcePartition>,
}

impl SourceStatus {
    /// Sets the state and its reason, but only if `state` comes later in `SourceState` than the current one.
    pub fn report(&mut self, state: SourceState, reason: String) {
        if state > self.state {
            (self.state, self.reason) = (state, Some(reason));
        }
    }
}

/// One partition of a source. A JetStream stream has only partition 0.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SourcePartition {
    pub partition: u32,
    /// The next offset to handle.
    pub offset: u64,
    /// The offset after the broker's last message, or null if it is unknown.
    pub end: Option<u64>,
    pub lag: Option<u64>,
    pub state: SourceState,
    pub reason: Option<String>,
    /// Whether the partition is stopped until an operator resumes the source with `accept_gap`.
    pub has_gap: bool,
}

/// The state of a source. `waiting`: a message will be tried again after a retryable rejection, or an open Kafka
/// transaction holds back messages. `failing`: an error occurred, and the source retries by itself. `stopped`: an
/// operator must act. `held`: the cluster is a standby or is sealed. If several states apply, the last one in the list
/// of values is shown.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum SourceState {
    Running,
    Waiting,
    Failing,
    Stopped,
    Paused,
    Held,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct SeekBody {
    /// `start`, `end`, an offset, offsets by partition such as `0:17,3:908`, or an RFC 3339 time.
    pub to: String,
}

/// The partitions that a seek covered.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SourceMoves {
    pub partitions: Vec<SourceMove>,
}

/// What a seek did to one partition. The counts are differences of offsets, like the lag.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SourceMove {
    pub partition: u32,
    /// The next offset to handle when the source was paused.
    pub from: u64,
    /// The next offset to handle now.
    pub to: u64,
    /// How many offsets will not be read.
    pub skipped: u64,
    /// How many offsets before `from` will be read.
    pub repeated: u64,
}

impl SourceMove {
    pub fn new(partition: u32, from: u64, to: u64) -> Self {
        Self {
            partition,
            from,
            to,
            skipped: to.saturating_sub(from),
            repeated: from.saturating_sub(to),
        }
    }
}

pub type ParkedMessage = Parked<ParkedMessageDetails>;

/// A message that could not be applied, and waits for an operator. Its `id` is `PARTITION-OFFSET`. Its `reason` is the
/// kind of error, and never quotes the message; a retry returns the full error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ParkedMessage")]
pub struct ParkedMessageDetails {
    pub partition: u32,
    pub offset: u64,
}

/// The parked messages of a source.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ParkedMessageList {
    pub parked: Vec<ParkedMessage>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ResolvedMessage {
    pub id: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct InboxList {
    pub inboxes: Vec<Inbox>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Inbox {
    pub name: String,
    pub description: String,
    pub events: Vec<EventType>,
    /// Whether the inbox takes a provider's own JSON instead of CloudEvents.
    pub plain: bool,
}
