//! The interface through which a source hands messages to its inbox. The HTTP layer implements it.

use std::fmt::Debug;

use bytes::Bytes;
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::ports::BoxFuture;
use xxhash_rust::xxh3::xxh3_64;

use super::parking::Holds;
use super::reader::Message;
use crate::source_state::{Lane, ShardPositions};

pub trait SourceInbox: Debug + Send + Sync {
    /// Applies messages of one partition. A command is sent to an aggregate only once all earlier commands
    /// for that aggregate have an outcome. A message that `holds` holds back is [`MessageOutcome::Blocked`].
    /// `early` is `None` if no message is parked as too early.
    ///
    /// Returns an outcome for at least the first message, which only `early` can make [`MessageOutcome::Postponed`].
    /// Also returns, for each shard, the highest log position at which an outcome is stored.
    fn apply<'a>(
        &'a self,
        inbox: &'a str,
        messages: &'a [SourceMessage],
        holds: Holds,
        early: Option<&'a dyn EarlyMessages>,
    ) -> BoxFuture<'a, (Vec<MessageOutcome>, ShardPositions)>;
}

/// The messages of a batch's partition that are parked as too early.
pub trait EarlyMessages: Sync {
    /// Whether one must be tried again before the message at `offset` is applied to `targets`, which is then
    /// [`MessageOutcome::Postponed`]. Ask once the batch's earlier commands for them have an outcome.
    fn come_before(&self, offset: u64, targets: Vec<StreamName>) -> BoxFuture<'_, bool>;
}

#[derive(Debug)]
#[non_exhaustive]
pub struct SourceMessage {
    pub topic: String,
    pub partition: u32,
    pub offset: u64,
    /// Unix time. It is -1 for a Kafka record without a timestamp.
    pub time_ms: i64,
    /// The Kafka record's key, or the NATS subject.
    pub key: Option<Bytes>,
    pub headers: Vec<(String, Option<Bytes>)>,
    /// `None` for a Kafka tombstone: a record whose value is null.
    pub body: Option<Bytes>,
    /// Whether the source had handled this offset before a seek.
    pub is_handled: bool,
}

impl SourceMessage {
    pub(super) fn new(topic: &str, partition: u32, message: &Message, is_handled: bool) -> Self {
        Self {
            topic: topic.to_owned(),
            partition,
            offset: message.offset,
            time_ms: message.time_ms,
            key: message.key.clone(),
            headers: message.headers.clone(),
            body: message.body.clone(),
            is_handled,
        }
    }

    /// The id of a message that has none of its own. It includes the time and a hash of the body, because a recreated
    /// topic uses the same offsets again. Stored idempotency keys derive from it, so its form must never change.
    pub fn default_id(&self) -> String {
        let hash = xxh3_64(self.body.as_deref().unwrap_or_default());
        let (topic, partition, offset) = (&self.topic, self.partition, self.offset);
        format!("{topic}/{partition}/{offset}/{}/{hash:016x}", self.time_ms)
    }
}

/// The outcome of a message. If its commands have different outcomes, the variant declared last takes precedence.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessageOutcome {
    Ignored,
    Handled,
    /// No command ran, because the message must follow the one at the offset `behind`. It holds back `lanes` itself.
    Blocked {
        behind: u64,
        lanes: Vec<Lane>,
    },
    /// The message or the application's code is at fault. `reason` may be stored, so it must not quote the message.
    /// Later messages in `lanes` must wait for it.
    Invalid {
        reason: String,
        detail: String,
        lanes: Vec<Lane>,
    },
    /// One of `targets` gave a retryable rejection. `reason` may be stored, so it must not quote the message.
    Retryable {
        reason: String,
        detail: String,
        targets: Vec<StreamName>,
    },
    /// Some commands did not run, because an earlier message holds them up or the batch ran out of time.
    Postponed,
    /// The cluster is at fault, so the message must not be parked.
    Unavailable(String),
}
