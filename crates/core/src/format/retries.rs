//! Records that replicate the retry or skip of a dead letter to the whole cluster. Requires format version 4.
//!
//! Each is an event in a hidden `_retries` stream. That stream's id is the sharding key (shard hash or
//! boundary number) of the aggregate with the dead letter, so the two share a shard at any shard count.
//! Every build of the view that has the dead letter performs the retry or skip when it reads the event.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::record::{Record, RecordView};
use crate::api::aggregate::{Aggregate, Context};
use crate::api::layout::Layout;
use crate::api::names::StreamName;
use crate::hidden::RETRIES_TYPE;
use crate::replay::fold;

/// The command and the event of [`RetryLog`]. Stored: never reorder its variants or fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub enum RetryEvent {
    /// A dead letter was retried or skipped.
    Retried(Retry),
}

/// A retry or skip of a dead letter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Retry {
    /// The view that has the dead letter.
    pub view: String,
    /// The aggregate that has the dead letter.
    #[schemars(with = "String")]
    pub stream: StreamName,
    /// The sequence number of the event that failed.
    pub sequence: u64,
    /// Whether the event is skipped.
    pub is_skip: bool,
}

impl Retry {
    /// Creates a retry or skip.
    #[must_use]
    pub fn new(view: String, stream: StreamName, sequence: u64, is_skip: bool) -> Self {
        Self {
            view,
            stream,
            sequence,
            is_skip,
        }
    }

    /// Decodes a retry record; `None` for other types.
    #[must_use]
    pub fn of(record: &Record) -> Option<Self> {
        if record.stream.aggregate_type() != RETRIES_TYPE {
            return None;
        }
        let events =
            fold::decode_events::<RetryLog>(&RecordView::open(&record.bytes).ok()?).ok()?;
        let RetryEvent::Retried(retry) = events.into_iter().next()?.into_events().pop()?;
        Some(retry)
    }

    /// The stream that records this retry.
    #[must_use]
    pub fn log_stream(&self, layout: &Layout) -> StreamName {
        let id = format!("{:016x}", layout.key_of(&self.stream));
        StreamName::new(RETRIES_TYPE, &id).expect("a valid id")
    }
}

/// The shard hash in a `_retries` stream's name; `None` for other names.
pub(crate) fn target_hash(name: &[u8]) -> Option<u64> {
    let id = name.strip_prefix(RETRIES_TYPE.as_bytes())?;
    u64::from_str_radix(str::from_utf8(id.strip_prefix(b"\0")?).ok()?, 16).ok()
}

/// Why a retry is not recorded.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema, thiserror::Error)]
#[non_exhaustive]
pub enum RetryRejection {
    /// The retry does not name a view.
    #[error("a dead-letter retry must specify a view")]
    NoView {},
}

/// The hidden aggregate type `_retries`.
#[derive(Debug)]
#[non_exhaustive]
pub struct RetryLog;

impl Aggregate for RetryLog {
    const TYPE: &'static str = RETRIES_TYPE;
    const DESCRIPTION: &'static str = "The dead letters of views that were retried or skipped.";

    type State = ();
    type Command = RetryEvent;
    type Event = RetryEvent;
    type Rejection = RetryRejection;

    fn decide(
        (): &(),
        event: RetryEvent,
        _: &Context<'_>,
    ) -> Result<Vec<RetryEvent>, RetryRejection> {
        let RetryEvent::Retried(retry) = &event;
        if retry.view.is_empty() {
            return Err(RetryRejection::NoView {});
        }
        Ok(vec![event])
    }

    fn evolve((): &mut (), _: &RetryEvent) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::codec;

    fn skip_in(id: &str) -> Retry {
        Retry::new("v".to_owned(), StreamName::new("t", id).unwrap(), 7, true)
    }

    #[test]
    fn a_retry_is_in_its_aggregates_shard_at_every_count() {
        for retry in ["a", "b", "acme!a-1"].map(skip_in) {
            let bounded =
                |n| Layout::with_boundaries(n, [("b".to_owned(), ["t".to_owned()].into())].into());
            for layout in (1..100).flat_map(|n| [Layout::new(n), bounded(n)]) {
                let log = retry.log_stream(&layout);
                assert_eq!(layout.shard_of(&log), layout.shard_of(&retry.stream));
            }
        }
    }

    #[test]
    fn the_event_keeps_its_bytes() {
        let bytes = codec::to_bytes(&RetryEvent::Retried(skip_in("a"))).unwrap();
        assert_eq!(bytes, b"\x00\x01v\x03t\0a\x07\x01");
    }
}
