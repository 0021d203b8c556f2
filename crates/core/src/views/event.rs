//! A decoded event for a projection, with its type-erased handler.

use std::any::Any;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;

use jiff::Timestamp;
use tokio::sync::watch;

use super::ProjectionDefinition;
use super::scope::DeleteOwned;
use super::state_rows::StateEvent;
use super::workspace::{Slice, Workspace};
use crate::api::metadata::Metadata;
use crate::api::names::{Position, ShardId, StreamName};
use crate::api::projection::rows::Rows;
use crate::api::projection::{EventMeta, Handled, HandlerError};
use crate::format::record::Record;
use crate::replay::rules::RuleError;

/// Decodes the records of one aggregate type for a projection.
pub trait Handler: Debug + Send + Sync {
    fn decode(&self, shard: ShardId, record: &Record, from: u64, out: &mut Vec<DecodedEvent>);

    fn only(&self) -> Option<&[&'static str]>;

    /// The erasure handler of a module's view. Rust views use [`on_erased`](crate::api::projection::Subscriptions::on_erased) instead.
    fn erasure(&self, _aggregate_type: &str) -> Option<Box<dyn Body>> {
        None
    }

    /// Whether the view declares that it keeps rows of erased aggregates.
    fn keeps_erased(&self) -> bool {
        false
    }

    /// See [`ProjectionDefinition::revision`].
    fn revision(&self) -> Option<u64> {
        None
    }

    /// See [`ProjectionDefinition::former`].
    fn former(&self, _version: u32) -> Option<Arc<ProjectionDefinition>> {
        None
    }
}

/// Requests a view rebuild when the previous and current code disagree on an event.
#[derive(Debug, Clone)]
pub struct DifferenceReporter {
    pub view: &'static str,
    pub differing: watch::Sender<BTreeSet<String>>,
}

impl DifferenceReporter {
    /// Requests the rebuild, and returns an error that keeps the event from being applied.
    pub fn report(&self) -> RuleError {
        self.differing
            .send_if_modified(|views| views.insert(self.view.to_owned()));
        RuleError::Unavailable(
            "the deployed code produces different rows, so the view will be rebuilt".to_owned(),
        )
    }
}

/// A decoded event with its handler.
pub trait Body: Any + Debug + Send + Sync {
    fn apply(&self, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled;

    fn name(&self) -> Option<&'static str>;

    fn is_erasure(&self) -> bool {
        false
    }

    /// The batch handler to call instead of [`Self::apply`], if there is one.
    fn batcher(&self) -> Option<&dyn Batcher> {
        None
    }
}

/// Code that handles many events in one call.
pub trait Batcher {
    /// Applies as many of `events` as possible, in order. It may return with no event applied and no `Halt`, but only
    /// if the next call will make progress. If it makes several calls to a module, it stops once `is_late` is true.
    fn apply_many(
        &self,
        events: &[&DecodedEvent],
        workspace: &mut Workspace,
        is_late: &dyn Fn() -> bool,
    ) -> Slice;
}

/// Where a command came from, shared by all of its events.
#[derive(Debug, Clone, Default)]
pub struct Origin {
    principal: Option<Arc<str>>,
    occurred_at: Option<Timestamp>,
    /// In its stored form.
    metadata: Option<Arc<str>>,
}

impl Origin {
    /// An empty `principal` means unknown.
    pub fn new(principal: &str, occurred_at: Option<Timestamp>, metadata: Metadata<'_>) -> Self {
        Self {
            principal: (!principal.is_empty()).then(|| principal.into()),
            occurred_at,
            metadata: (!metadata.is_empty()).then(|| metadata.stored().into()),
        }
    }
}

/// A decoded event, ready for its projection's handler.
#[derive(Debug)]
pub struct DecodedEvent {
    /// The event's stream.
    pub stream: StreamName,
    /// Its sequence number in the stream.
    pub sequence_number: u64,
    /// Its position in the shard.
    pub position: Position,
    /// When it was decided, in microseconds since the Unix epoch.
    pub time_us: i64,
    origin: Origin,
    body: Result<Box<dyn Body>, RuleError>,
}

impl DecodedEvent {
    /// Creates the event that has this sequence number in `record`.
    pub fn new(
        shard: ShardId,
        record: &Record,
        sequence_number: u64,
        origin: Origin,
        body: Result<Box<dyn Body>, RuleError>,
    ) -> Self {
        let number = record.first_position + (sequence_number - record.first_sequence);
        Self {
            stream: record.stream.clone(),
            sequence_number,
            position: Position { shard, number },
            time_us: record.time_us,
            origin,
            body,
        }
    }

    /// Creates an event that deletes an erased aggregate's rows from a scoped view, which has not reached the erasure
    /// in the log yet. It runs none of the view's code.
    #[must_use]
    pub fn erasure(stream: StreamName, position: Position) -> Self {
        Self {
            stream,
            sequence_number: 0,
            position,
            time_us: 0,
            origin: Origin::default(),
            body: Ok(Box::new(DeleteOwned)),
        }
    }

    pub(crate) fn apply(&self, rows: &mut Rows<'_>) -> Handled {
        match &self.body {
            Ok(body) => body.apply(&self.meta(), rows),
            Err(error) => Err(HandlerError::from(error.clone())),
        }
    }

    pub(crate) fn batcher(&self) -> Option<&dyn Batcher> {
        self.body.as_ref().ok()?.batcher()
    }

    pub fn body<T: Body>(&self) -> Option<&T> {
        (&**self.body.as_ref().ok()? as &dyn Any).downcast_ref()
    }

    pub(crate) fn body_mut<T: Body>(&mut self) -> Option<&mut T> {
        (&mut **self.body.as_mut().ok()? as &mut dyn Any).downcast_mut()
    }

    pub fn meta(&self) -> EventMeta<'_> {
        EventMeta {
            aggregate_type: self.stream.aggregate_type(),
            aggregate_id: self.stream.id(),
            sequence_number: self.sequence_number,
            position: self.position,
            time: Timestamp::from_microsecond(self.time_us).unwrap_or_default(),
            principal: self.origin.principal.as_deref(),
            occurred_at: self.origin.occurred_at,
            metadata: Metadata::from_stored(self.origin.metadata.as_deref().unwrap_or_default()),
        }
    }

    /// The event's name, or that of its first part if it was split; `None` if it could not be decoded.
    #[must_use]
    pub fn event_type(&self) -> Option<&'static str> {
        self.body.as_ref().ok().and_then(|body| body.name())
    }

    /// Whether this event erases its aggregate.
    #[must_use]
    pub fn is_erasure(&self) -> bool {
        self.body.as_ref().is_ok_and(|body| body.is_erasure())
    }

    /// Whether the event is handled even if its aggregate has a dead letter, which it then replaces or resolves. True
    /// for erasures, and for all events of views whose rows are derived from states.
    #[must_use]
    pub fn supersedes_letter(&self) -> bool {
        self.is_erasure() || self.body::<StateEvent>().is_some()
    }

    /// The error, if decoding failed.
    #[must_use]
    pub fn decode_error(&self) -> Option<&str> {
        let (RuleError::Failed(reason)
        | RuleError::TooNew(reason)
        | RuleError::Unavailable(reason)) = self.body.as_ref().err()?;
        Some(reason)
    }

    /// Whether decoding the event needs a newer binary.
    #[must_use]
    pub fn is_too_new(&self) -> bool {
        matches!(self.body, Err(RuleError::TooNew(_)))
    }
}
