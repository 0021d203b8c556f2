//! The audit trail of operator actions, kept in the hidden aggregate type `_audit`.
//!
//! The trail is split into streams `_audit/0`, `_audit/1`, ... of [`SEGMENT_ENTRIES`] each, to bound
//! a new leader's replay. Segments are filled in order, so an entry's number determines its stream.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use phalanx_actors::hidden::AUDIT_TYPE;
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Answer, Failure};
use phalanx_actors::{Aggregate, Context};
use phalanx_cluster::routing::calls::internal;
use phalanx_cluster::routing::{Router, command_request};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The number of entries per segment. It is part of the stored format, so it must never change.
const SEGMENT_ENTRIES: u64 = 10_000;
const MAX_PAGE_BYTES: usize = 4 * 1024 * 1024;

/// One operator action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Entry {
    /// When the request arrived, in RFC 3339.
    pub time: String,
    pub principal: String,
    /// The node that received it.
    pub node: u64,
    pub method: String,
    /// The request's path. It includes the query string unless the request was refused.
    pub path: String,
    /// The request's JSON, if it had a small one and was not refused.
    pub body: Option<String>,
    /// `None` when the client left before the answer.
    pub status: Option<u16>,
}

/// One segment of the trail.
#[derive(Debug)]
pub struct Audit;

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct AuditState {}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub enum AuditCommand {
    RecordAction { entry: Entry },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AuditEvent {
    ActionRecorded { entry: Entry },
}

#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum AuditRejection {
    #[error("this segment of the audit trail is full")]
    SegmentFull,
}

impl Aggregate for Audit {
    const TYPE: &'static str = AUDIT_TYPE;
    const DESCRIPTION: &'static str = "A segment of the audit trail.";

    type State = AuditState;
    type Command = AuditCommand;
    type Event = AuditEvent;
    type Rejection = AuditRejection;

    fn decide(
        _: &AuditState,
        command: AuditCommand,
        context: &Context<'_>,
    ) -> Result<Vec<AuditEvent>, AuditRejection> {
        if context.sequence_number >= SEGMENT_ENTRIES {
            return Err(AuditRejection::SegmentFull);
        }
        let AuditCommand::RecordAction { entry } = command;
        Ok(vec![AuditEvent::ActionRecorded { entry }])
    }

    fn evolve(_: &mut AuditState, _: &AuditEvent) {}
}

/// Appends to the trail.
#[derive(Debug, Default)]
pub struct AuditWriter {
    /// All segments before this one are known to be full.
    segment: AtomicU64,
}

impl AuditWriter {
    /// Stores an entry at most once per `key`.
    pub async fn append(
        &self,
        router: &Router,
        entry: &Entry,
        key: &str,
        within: Duration,
    ) -> Result<(), Failure> {
        let entry = entry.clone();
        let mut request = command_request(&AuditCommand::RecordAction { entry })?;
        request.idempotency_key = Some(key.to_owned());
        // Start one segment back: an earlier attempt with this key may have been stored there before it filled
        // up, and keys are deduplicated only within a segment.
        let mut segment = self.segment.load(Ordering::Relaxed).saturating_sub(1);
        loop {
            match router.submit(&stream(segment)?, &request, within).await? {
                Answer::Accepted(_) => return Ok(()),
                Answer::Rejected { .. } => segment += 1,
                other => return Err(internal(format!("unexpected answer: {other:?}"))),
            }
            self.segment.fetch_max(segment, Ordering::Relaxed);
        }
    }
}

/// Returns up to `limit` entries whose numbers are above `after`, each with its number, and whether more may follow.
pub async fn read(
    router: &Router,
    after: u64,
    limit: usize,
    within: Duration,
) -> Result<(Vec<(u64, Entry)>, bool), Failure> {
    #[derive(Deserialize)]
    struct Data {
        entry: Entry,
    }
    let (segment, from) = (after / SEGMENT_ENTRIES, after % SEGMENT_ENTRIES + 1);
    let stream = stream(segment)?;
    let page = router.history(&stream, from, limit, MAX_PAGE_BYTES, within);
    let page = page.await?;
    let mut entries = Vec::new();
    for event in &page.events {
        let data: Data = serde_json::from_str(event.data.get()).map_err(internal)?;
        let number = segment * SEGMENT_ENTRIES + event.sequence_number;
        entries.push((number, data.entry));
    }
    let last = page.events.last();
    let ends_segment = last.is_some_and(|event| event.sequence_number == SEGMENT_ENTRIES);
    Ok((entries, page.next_sequence.is_some() || ends_segment))
}

fn stream(segment: u64) -> Result<StreamName, Failure> {
    StreamName::new(Audit::TYPE, &segment.to_string()).map_err(internal)
}
