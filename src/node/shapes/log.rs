//! The cluster's catalog of event shapes, stored as a hidden aggregate. Each of its events holds the whole catalog.
//!
//! Each node checks and extends the catalog locally, and writes it back with compare-and-set. The leader therefore
//! does not need to know that node's aggregate types.

use std::time::Duration;

use phalanx_actors::format::catalog::Catalog;
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::record::{Record, RecordView};
use phalanx_actors::hidden::SHAPES_TYPE;
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::fold;
use phalanx_actors::request::{Answer, Failure, FailureKind, Precondition};
use phalanx_actors::{Aggregate, Context};
use phalanx_cluster::routing::Router;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct ShapeLog;

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ShapeState {
    /// As JSON text.
    catalog: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) enum ShapeCommand {
    Record { catalog: String },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) enum ShapeEvent {
    Recorded { catalog: String },
}

#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ShapeRejection {
    #[error("the catalog is empty")]
    Empty {},
}

impl Aggregate for ShapeLog {
    const TYPE: &'static str = SHAPES_TYPE;
    const DESCRIPTION: &'static str = "The shapes in which events are stored.";

    type State = ShapeState;
    type Command = ShapeCommand;
    type Event = ShapeEvent;
    type Rejection = ShapeRejection;

    fn decide(
        _: &ShapeState,
        ShapeCommand::Record { catalog }: ShapeCommand,
        _: &Context<'_>,
    ) -> Result<Vec<ShapeEvent>, ShapeRejection> {
        if catalog.is_empty() {
            return Err(ShapeRejection::Empty {});
        }
        Ok(vec![ShapeEvent::Recorded { catalog }])
    }

    fn evolve(state: &mut ShapeState, ShapeEvent::Recorded { catalog }: &ShapeEvent) {
        state.catalog.clone_from(catalog);
    }
}

/// Why an attempt to read or write the catalog failed. The attempt can be retried.
#[derive(Debug, thiserror::Error)]
pub(super) enum LogError {
    #[error(transparent)]
    Request(#[from] Failure),
    #[error("the catalog of event shapes cannot be read: {0}")]
    Json(#[from] serde_json::Error),
    #[error("another node has changed the catalog of event shapes")]
    Outdated,
    #[error(
        "this standby has not copied the event shapes (field names and types) that this binary uses; a standby \
         cannot record them itself, so its source cluster must record them first"
    )]
    NotCopied,
}

/// The one stream of [`ShapeLog`].
pub(crate) fn stream() -> StreamName {
    StreamName::new(SHAPES_TYPE, "cluster").expect("a valid id")
}

/// Decodes the catalog in a `ShapeLog` record.
pub(crate) fn catalog_of(record: &Record) -> Result<Catalog, CodecError> {
    let events = fold::decode_events::<ShapeLog>(&RecordView::open(&record.bytes)?)?;
    let last = events.iter().flat_map(|upcast| upcast.events()).next_back();
    let json = last.map_or("", |ShapeEvent::Recorded { catalog }| catalog);
    let unreadable =
        |error: serde_json::Error| bincode::error::DecodeError::OtherString(error.to_string());
    Ok(serde_json::from_str(json).map_err(unreadable)?)
}

/// Reads the catalog and its stream's sequence number. Returns 0 and an empty catalog if none has been recorded yet.
pub(super) async fn read(router: &Router) -> Result<(u64, Catalog), LogError> {
    let (answer, _) = Box::pin(router.read_fresh(&stream(), REQUEST_TIMEOUT)).await;
    let Answer::State(view) = answer? else {
        return Ok((0, Catalog::default()));
    };
    let state: ShapeState = serde_json::from_str(view.state.get())?;
    Ok((view.sequence_number, serde_json::from_str(&state.catalog)?))
}

/// Replaces the catalog. Fails with `LogError::Outdated` if its stream is no longer at the sequence number `sequence`.
pub(super) async fn write(
    router: &Router,
    sequence: u64,
    catalog: &Catalog,
) -> Result<(), LogError> {
    let catalog = serde_json::to_string(catalog)?;
    let (stream, command) = (stream(), ShapeCommand::Record { catalog });
    let unchanged = Precondition::AtSequence(sequence);
    let answer = router.send(&stream, &command, unchanged, REQUEST_TIMEOUT);
    match answer.await {
        Ok(Answer::Accepted(_)) => Ok(()),
        Ok(_) => Err(LogError::Outdated),
        Err(failure) if failure.kind == FailureKind::Standby => Err(LogError::NotCopied),
        Err(error) => Err(error.into()),
    }
}
