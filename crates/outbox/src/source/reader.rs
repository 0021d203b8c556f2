//! Reads a Kafka topic or a JetStream stream by offset. The caller stores the offsets, not the broker.
//!
//! Invariant: a fetch returns every committed message that the broker holds from the requested offset up to `next`.

#![cfg_attr(
    not(any(feature = "kafka", feature = "nats")),
    allow(dead_code, reason = "only the brokers' readers construct these types")
)]

#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "nats")]
mod nats;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use parking_lot::Mutex;
use phalanx_actors::replay::ports::BoxFuture;
#[cfg(any(feature = "kafka", feature = "nats"))]
use phalanx_base::settings::SourceKind;
use phalanx_base::settings::SourceSettings;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::sink::{DeliveryError, SetupError, SinkError};
use crate::source_state::Fingerprint;

/// How long a fetch waits for a new message.
const LONG_POLL: Duration = Duration::from_millis(500);
/// How much a fetch asks the broker for. A larger message or batch is still returned.
const FETCH_BYTES: usize = 1 << 20;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A call that took longer than this to fail is not repeated.
const RETRY_WITHIN: Duration = Duration::from_secs(3);

/// A topic's id, which changes when the topic is deleted and created again. `None` means that the id is unknown, not
/// that it has changed. After reporting `None`, a NATS stream may report a new id although it was not recreated.
type Identity = Option<String>;

/// A Kafka topic or a JetStream stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Topic {
    pub(crate) identity: Identity,
    /// The partitions that can be read, in ascending order. A stream has only partition 0.
    pub(crate) partitions: Vec<Bounds>,
    /// The other partitions, each with the reason.
    pub(crate) unavailable: BTreeMap<u32, String>,
    /// Why the topic can be read only slowly, by a fallback.
    pub(crate) degraded: Option<String>,
}

/// The range of offsets that can be read in a partition. In a JetStream stream, offsets are sequence
/// numbers and start at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(crate) partition: u32,
    pub(crate) first: u64,
    /// The offset after the last message that can be read.
    pub(crate) end: u64,
    /// The offset after the last message that was written. It exceeds `end` while a Kafka transaction is open.
    pub(crate) high_watermark: u64,
}

impl Bounds {
    /// Checks that a reader can continue at `offset`.
    fn check(self, offset: u64) -> Result<(), ReadError> {
        if offset < self.first {
            Err(ReadError::Dropped { first: self.first })
        } else if offset > self.end {
            Err(ReadError::BeyondEnd { end: self.end })
        } else {
            Ok(())
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fetched {
    /// Committed messages in ascending order. This may be empty even though `next` has advanced.
    pub(crate) messages: Vec<Message>,
    /// The last message that was read, even if a subject filter has removed it from `messages`.
    pub(crate) last: Option<Fingerprint>,
    /// The offset to fetch next.
    pub(crate) next: u64,
    /// The end of the partition, which is never less than `next`.
    pub(crate) end: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) offset: u64,
    /// Unix time. It is -1 for a Kafka record without a timestamp.
    pub(crate) time_ms: i64,
    /// The Kafka record's key, or the NATS subject.
    pub(crate) key: Option<Bytes>,
    /// Names keep their case and may repeat. Only Kafka has null values.
    pub(crate) headers: Vec<(String, Option<Bytes>)>,
    /// `None` for a Kafka tombstone: a record whose value is null.
    pub(crate) body: Option<Bytes>,
}

impl Message {
    /// Fingerprints are stored, so their computation must never change.
    pub(super) fn fingerprint(&self) -> Fingerprint {
        Fingerprint {
            offset: self.offset,
            time_ms: self.time_ms,
            checksum: xxh3_64(self.body.as_deref().unwrap_or_default()) as u16,
        }
    }

    /// Whether this message has the same offset as `read`, which was read earlier, but another fingerprint.
    fn replaces(&self, read: Fingerprint) -> bool {
        self.offset == read.offset && self.fingerprint() != read
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("the broker has dropped the messages before offset {first}")]
    Dropped { first: u64 },
    #[error("the partition ends at offset {end}, before the requested offset")]
    BeyondEnd { end: u64 },
    #[error(
        "the message that was read at offset {offset} has been lost or replaced, so the topic was truncated, restored or created again"
    )]
    Diverged { offset: u64 },
    /// The next attempt should wait for so long.
    #[error("the broker is throttling this client for exceeding a quota")]
    Throttled(Duration),
    /// A later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
}

impl From<DeliveryError> for ReadError {
    fn from(error: DeliveryError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

/// The part of a [`Reader`] that depends on the kind of broker.
trait Backend: Debug + Send + Sync {
    fn describe(&self) -> BoxFuture<'_, Result<Topic, ReadError>>;

    /// Reads messages from `offset` on, and returns them with the identity of the topic that they came from.
    fn fetch(
        &self,
        partition: u32,
        offset: u64,
    ) -> BoxFuture<'_, Result<(Fetched, Identity), ReadError>>;

    fn verify(&self, partition: u32, read: Fingerprint) -> BoxFuture<'_, Result<(), ReadError>>;

    fn offset_at(&self, bounds: Bounds, time_ms: i64) -> BoxFuture<'_, Result<u64, ReadError>>;
}

/// The client of one source. It connects on first use, and again after a failure. Its calls may run concurrently, are
/// bounded in time, and are safe to cancel.
#[derive(Debug)]
pub(crate) struct Reader {
    backend: Box<dyn Backend>,
    /// The identity that `describe` returned last.
    described: Mutex<Identity>,
}

impl Reader {
    /// Reads the files that the settings name, but does not contact the broker.
    pub(crate) fn new(name: &str, settings: &SourceSettings) -> Result<Self, SinkError> {
        let backend =
            build(name, settings).map_err(|error| SinkError::new("sources", name, error))?;
        Ok(Self {
            backend,
            described: Mutex::new(None),
        })
    }

    /// Asks the broker for the current partitions and their offsets. This never creates the topic.
    pub(crate) async fn describe(&self) -> Result<Topic, ReadError> {
        let topic = retry_once(self.backend.describe(), self.backend.describe()).await?;
        self.described.lock().clone_from(&topic.identity);
        Ok(topic)
    }

    /// Reads from `offset` on. If there is nothing to read, it waits for up to [`LONG_POLL`].
    ///
    /// If the topic has been replaced, this fails until the caller has seen the new identity through `describe`.
    pub(crate) async fn fetch(&self, partition: u32, offset: u64) -> Result<Fetched, ReadError> {
        let expected = self.described.lock().clone();
        let first = self.backend.fetch(partition, offset);
        let (fetched, identity) = retry_once(first, self.backend.fetch(partition, offset)).await?;
        if expected.is_some() && identity.is_some() && identity != expected {
            let reason = "the topic or stream seems to have been deleted and created again";
            return Err(ReadError::Unavailable(reason.to_owned()));
        }
        Ok(fetched)
    }

    /// Checks `read`, a message that was read earlier. Fails with [`ReadError::Diverged`] if the partition now
    /// ends before it, or has something else at its offset. Succeeds if retention or compaction has deleted it.
    pub(crate) async fn verify(&self, partition: u32, read: Fingerprint) -> Result<(), ReadError> {
        let first = self.backend.verify(partition, read);
        retry_once(first, self.backend.verify(partition, read)).await
    }

    /// The offset from which to read the first message at or after `time`, or the end if there is none.
    pub(crate) async fn offset_at(
        &self,
        bounds: Bounds,
        time: Timestamp,
    ) -> Result<u64, ReadError> {
        // Kafka gives negative times other meanings.
        let find = || self.backend.offset_at(bounds, time.as_millisecond().max(0));
        retry_once(find(), find()).await
    }
}

/// Runs `second` if `first` fails quickly. This hides routine failures, such as a closed idle connection or a new
/// leader, and confirms that an offset really is beyond the end.
async fn retry_once<T>(
    first: BoxFuture<'_, Result<T, ReadError>>,
    second: BoxFuture<'_, Result<T, ReadError>>,
) -> Result<T, ReadError> {
    let started = Instant::now();
    let result = first.await;
    let is_final = matches!(
        result,
        Ok(_) | Err(ReadError::Dropped { .. } | ReadError::Throttled(_))
    );
    if is_final || started.elapsed() > RETRY_WITHIN {
        return result;
    }
    tokio::time::sleep(RETRY_PAUSE).await;
    second.await
}

#[cfg_attr(
    not(feature = "nats"),
    expect(unused_variables, reason = "only NATS needs `name`")
)]
fn build(name: &str, settings: &SourceSettings) -> Result<Box<dyn Backend>, SetupError> {
    match settings.kind {
        #[cfg(feature = "kafka")]
        Some(SourceKind::Kafka) => Ok(Box::new(kafka::Kafka::new(settings)?)),
        #[cfg(feature = "nats")]
        Some(SourceKind::Nats) => Ok(Box::new(nats::Nats::new(name, settings)?)),
        Some(_) | None => Err(SetupError::Kind),
    }
}
