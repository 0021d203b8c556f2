//! Projections turn committed events into rows that can be queried.
//!
//! This is the contract between a domain and the read side: a projection's name, tables and
//! subscriptions, and the pure function from an event to row changes. It does no I/O and is
//! independent of the store.
//!
//! Invariants: rows depend only on the events and their order, so a read model can be dropped and
//! rebuilt; the changes of one event are applied atomically.

pub(crate) mod encoding;
pub(crate) mod error;
pub(crate) mod extras;
pub(crate) mod row;
pub(crate) mod rows;
pub(crate) mod subscriptions;
pub(crate) mod table;

use std::fmt::Debug;

use jiff::Timestamp;

use super::evolution::mask_newer_build;
use super::metadata::Metadata;
use super::names::Position;
use crate::replay::rules::RuleError;

#[doc(hidden)]
pub use self::encoding::{float_from_stored, float_to_stored};
#[doc(hidden)]
pub use self::error::ProjectionError;
#[doc(hidden)]
pub use self::extras::{
    ColumnKind, Link, ROW_COLUMN, TERM_COLUMN, float_text_column, same_for_handlers, terms_table,
};
#[doc(hidden)]
pub use self::row::moment;
pub use self::row::{Key, Row, Value};
pub use self::rows::Rows;
pub use self::subscriptions::Subscriptions;
pub use self::table::Table;
#[doc(hidden)]
pub use self::table::{Column, ColumnType};

/// A read model's definition: one view, the tables behind it, and how events change them.
///
/// ```
/// use phalanx_actors::projection::{EventMeta, HandlerError, Projection, Row, Rows, Subscriptions, Table};
/// # use phalanx_actors::{Aggregate, Context};
/// # use schemars::JsonSchema;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug)] struct Counter;
/// # #[derive(Debug, Deserialize, JsonSchema)] enum CounterCommand { Count { by: i64 } }
/// # #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)] enum CounterEvent { Counted { by: i64 } }
/// # #[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)] #[error("no")] enum Never { Never }
/// # impl Aggregate for Counter {
/// #     const TYPE: &'static str = "counter"; const DESCRIPTION: &'static str = "Counts.";
/// #     type State = (); type Command = CounterCommand; type Event = CounterEvent; type Rejection = Never;
/// #     fn decide(_: &(), _: CounterCommand, _: &Context<'_>) -> Result<Vec<CounterEvent>, Never> { Ok(vec![]) }
/// #     fn evolve(_: &mut (), _: &CounterEvent) {}
/// # }
/// #[derive(Debug)]
/// struct Counters;
///
/// impl Projection for Counters {
///     const NAME: &'static str = "counters";
///     const VERSION: u32 = 1;
///     const DESCRIPTION: &'static str = "How far each counter is.";
///
///     fn tables() -> Vec<Table> {
///         vec![Table::new("counters", "id").text("id").integer("count")]
///     }
///
///     fn subscriptions() -> Subscriptions {
///         Subscriptions::default().on::<Counter>(|event, meta, rows| {
///             let CounterEvent::Counted { by } = event;
///             let count = match rows.get("counters", meta.aggregate_id)? {
///                 Some(row) => row.integer("count")?,
///                 None => 0,
///             };
///             rows.put(
///                 "counters",
///                 Row::default().with("id", meta.aggregate_id).with("count", count + by),
///             )
///         })
///     }
/// }
/// ```
pub trait Projection: Debug + Send + Sync + 'static {
    /// The name of the projection and of its view in URLs, in `snake_case`.
    const NAME: &'static str;

    /// The version of the tables and handlers. Raise it when either changes: the read model is then rebuilt
    /// from the journal in the background, and replaces the old one once it has caught up.
    const VERSION: u32;

    /// One sentence for the description of the view.
    const DESCRIPTION: &'static str;

    /// The projection's tables. The first is the view; the others are internal.
    fn tables() -> Vec<Table>;

    /// The events that it subscribes to, with their handlers.
    fn subscriptions() -> Subscriptions;
}

/// The metadata of an event, as handlers see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventMeta<'a> {
    /// The aggregate's type.
    pub aggregate_type: &'a str,
    /// The aggregate's id.
    pub aggregate_id: &'a str,
    /// The event's sequence number in its stream, from 1.
    pub sequence_number: u64,
    /// The event's position in its shard.
    pub position: Position,
    /// The time at which the event was decided.
    pub time: Timestamp,
    /// The sender of the command, if known.
    pub principal: Option<&'a str>,
    /// When the event happened in the real world, if the client sent that time with the command.
    pub occurred_at: Option<Timestamp>,
    /// The metadata of the event's command.
    pub metadata: Metadata<'a>,
}

/// The result of a handler.
pub type Handled = Result<(), HandlerError>;

/// Why a handler did not finish an event.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(transparent)]
pub struct HandlerError(#[from] pub(crate) Stop);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Stop {
    /// A row is not cached. Handlers propagate this with `?`, and run again once it is loaded.
    #[error("the handler needs a row that has not been read yet")]
    Missing,
    /// The event cannot be handled, and becomes a dead letter.
    #[error("{0}")]
    Refused(String),
    /// The handler's code is temporarily unavailable. The event is not at fault.
    #[error("{0}")]
    Unavailable(String),
}

impl HandlerError {
    /// Refuses the event for this reason. It becomes a dead letter and holds back its aggregate's later
    /// events; the projection continues with other aggregates.
    #[must_use]
    pub fn refused(reason: impl Into<String>) -> Self {
        Self(Stop::Refused(mask_newer_build(&reason.into())))
    }

    #[doc(hidden)]
    pub fn unavailable(reason: impl Into<String>) -> Self {
        Self(Stop::Unavailable(reason.into()))
    }

    pub(crate) fn missing() -> Self {
        Self(Stop::Missing)
    }
}

#[doc(hidden)]
impl From<RuleError> for HandlerError {
    fn from(error: RuleError) -> Self {
        Self(match error {
            RuleError::Failed(reason) | RuleError::TooNew(reason) => Stop::Refused(reason),
            RuleError::Unavailable(reason) => Stop::Unavailable(reason),
        })
    }
}
