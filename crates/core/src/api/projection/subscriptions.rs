//! The subscriptions of a Rust projection, and adapters from its typed handlers to the type-erased `Handler` and `Body`
//! traits.

use std::fmt::{self, Debug};
use std::sync::Arc;

use super::row::Row;
use super::rows::Rows;
use super::{EventMeta, Handled, HandlerError};
use crate::api::aggregate::Aggregate;
use crate::api::evolution::{Upcast, schema_of};
use crate::api::names::ShardId;
use crate::format::record::{Record, RecordView};
use crate::format::variant::skipped::{self, SkippedField};
use crate::format::{erasure, variant};
use crate::replay::fold::guarded_rules;
use crate::replay::rules::{DynState, Native, RuleError, Rules};
use crate::views::event::{Body, DecodedEvent, Handler, Origin};
use crate::views::state_rows::{RowOfState, StateHandler, state_identity};

/// Handles one event of an aggregate type.
type HandlerFn<A> = fn(&<A as Aggregate>::Event, &EventMeta<'_>, &mut Rows<'_>) -> Handled;

/// Handles the erasure of an aggregate.
pub(crate) type ErasedFn = fn(&EventMeta<'_>, &mut Rows<'_>) -> Handled;

/// Builds a row from an aggregate's state.
type RowFn<A> = fn(&<A as Aggregate>::State, &EventMeta<'_>) -> Option<Row>;

/// The events that a projection subscribes to, with their handlers.
#[derive(Debug, Default)]
pub struct Subscriptions {
    pub(crate) handlers: Vec<(&'static str, Arc<dyn Handler>)>,
    pub(crate) on_erased: Vec<(&'static str, ErasedFn)>,
    pub(crate) rules: Vec<Arc<dyn Rules>>,
    pub(crate) in_time_order: bool,
    pub(crate) is_scoped: bool,
    pub(crate) is_on_demand: bool,
    pub(crate) store: Option<&'static str>,
    pub(crate) state: Option<StateSource>,
}

/// The state type from which a state view derives its rows.
#[derive(Debug)]
pub(crate) struct StateSource {
    pub(crate) identity: String,
    /// The state's JSON Schema and its default as JSON, if its fields are copied to columns.
    pub(crate) fields: Option<(serde_json::Value, serde_json::Value)>,
    /// Whether the view can store the state and read it back.
    pub(crate) storable: Result<(), SkippedField>,
}

impl Subscriptions {
    /// Shows each aggregate's state as a row, without a handler. The key column holds the aggregate's id, and other
    /// columns the state's fields of the same names. It implies [`per_aggregate`](Self::per_aggregate).
    #[must_use]
    pub fn of_state<A: Aggregate>(self) -> Self {
        self.add_state::<A>(None)
    }

    /// Like [`of_state`](Self::of_state), but the function `row` builds the row from the state and the metadata of the
    /// last event, or returns `None` for no row. The key is set automatically.
    #[must_use]
    pub fn of_state_as<A: Aggregate>(self, row: RowFn<A>) -> Self {
        self.add_state::<A>(Some(Arc::new(TypedRow::<A>(row))))
    }

    /// Declares that every row belongs to one aggregate of one type. In every table, a handler may then use only the
    /// keys `ID` and `ID/...`, where `ID` is the id of the event's aggregate. The rows do not depend on how different
    /// aggregates' events interleave, so each shard is projected independently. They are deleted when their aggregate
    /// is erased.
    #[must_use]
    pub fn per_aggregate(mut self) -> Self {
        self.is_scoped = true;
        self
    }

    /// Makes the view store no rows. Each read computes its row from the aggregate's events, and the view cannot be
    /// listed. It implies [`per_aggregate`](Self::per_aggregate).
    #[must_use]
    pub fn on_demand(mut self) -> Self {
        self.is_on_demand = true;
        self.per_aggregate()
    }

    /// Keeps the view in the store of this name: the file `views-NAME.sqlite`, unless `[stores.NAME]` says otherwise.
    /// A name is a letter, then up to 47 of `a-z`, `0-9` and `_`. Links and SQL queries cannot span stores.
    #[must_use]
    pub fn in_store(mut self, name: &'static str) -> Self {
        self.store = Some(name);
        self
    }

    /// Subscribes to all events of an aggregate type.
    #[must_use]
    pub fn on<A: Aggregate>(self, handler: HandlerFn<A>) -> Self {
        self.add::<A>(None, handler)
    }

    /// Subscribes to the named events of an aggregate type.
    #[must_use]
    pub fn on_only<A: Aggregate, const N: usize>(
        self,
        events: [&'static str; N],
        handler: HandlerFn<A>,
    ) -> Self {
        self.add::<A>(Some(events.into()), handler)
    }

    /// Calls `handler` when an aggregate of this type is erased, so that it can delete the aggregate's rows at once.
    /// A projection with shared rows needs this or [`keeps_erased`](Self::keeps_erased) for each erasable type.
    ///
    /// The projection may have seen all, some or none of the aggregate's events, because erased events are hidden even
    /// from a rebuild. So the handler must not expect a row to exist. Its `EventMeta` describes the erasure, and has no
    /// principal.
    #[must_use]
    pub fn on_erased<A: Aggregate>(mut self, handler: ErasedFn) -> Self {
        self.on_erased.push((A::TYPE, handler));
        self
    }

    /// Lets the rows keep the data of an erased aggregate of this type, until the purge rebuilds the view.
    #[must_use]
    pub fn keeps_erased<A: Aggregate>(self) -> Self {
        self.on_erased::<A>(|_, _| Ok(()))
    }

    /// Makes a projection of one aggregate type handle events in time order, as projections of several types do. It
    /// then waits for briefly lagging replicas. It also stops before an event that only a newer binary can read,
    /// instead of making that event a dead letter.
    #[must_use]
    pub fn in_time_order(mut self) -> Self {
        self.in_time_order = true;
        self
    }

    fn add<A: Aggregate>(mut self, only: Option<Vec<&'static str>>, handler: HandlerFn<A>) -> Self {
        let typed = Typed::<A> { only, handler };
        self.handlers.push((A::TYPE, Arc::new(typed)));
        self.rules.push(Arc::new(Native::<A>::default()));
        self
    }

    fn add_state<A: Aggregate>(mut self, row: Option<Arc<dyn RowOfState>>) -> Self {
        let schema = schemars::schema_for!(A::State).to_value();
        self.state = Some(StateSource {
            identity: state_identity(A::STATE_SCHEMA_VERSION, &schema),
            fields: row.is_none().then(|| {
                let initial = serde_json::to_value(A::State::default());
                (schema, initial.unwrap_or_default())
            }),
            storable: skipped::check_state::<A::State>(),
        });
        let handler = StateHandler::new(Arc::new(Native::<A>::default()), row);
        self.handlers.push((A::TYPE, Arc::new(handler)));
        self.rules.push(Arc::new(Native::<A>::default()));
        self.per_aggregate()
    }
}

struct TypedRow<A: Aggregate>(RowFn<A>);

impl<A: Aggregate> Debug for TypedRow<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "row of {}", A::TYPE)
    }
}

impl<A: Aggregate> RowOfState for TypedRow<A> {
    fn row(&self, state: &DynState, meta: &EventMeta<'_>) -> Result<Option<Row>, HandlerError> {
        Ok(self.0(state.get(), meta))
    }
}

/// One stored event after upcasting. If an upcaster has split it, its parts are handled atomically.
struct TypedBody<A: Aggregate> {
    upcast: Upcast<A::Event>,
    handler: HandlerFn<A>,
}

impl<A: Aggregate> Debug for TypedBody<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.upcast.fmt(f)
    }
}

impl<A: Aggregate> Body for TypedBody<A> {
    fn apply(&self, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
        let mut events = self.upcast.events().iter();
        events.try_for_each(|event| (self.handler)(event, meta, rows))
    }

    fn name(&self) -> Option<&'static str> {
        variant::variant_name(self.upcast.events().first()?)
    }
}

/// The erasure of an aggregate, with its handler if there is one.
#[derive(Debug)]
pub(crate) struct Erased(pub(crate) Option<ErasedFn>);

impl Body for Erased {
    fn apply(&self, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
        self.0.map_or(Ok(()), |handler| handler(meta, rows))
    }

    fn name(&self) -> Option<&'static str> {
        Some(erasure::ERASED_EVENT)
    }

    fn is_erasure(&self) -> bool {
        true
    }
}

struct Typed<A: Aggregate> {
    only: Option<Vec<&'static str>>,
    handler: HandlerFn<A>,
}

impl<A: Aggregate> Debug for Typed<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "handler of {}", A::TYPE)
    }
}

impl<A: Aggregate> Typed<A> {
    /// Calls `each`, with the sequence number, for every stored event that upcasts to at least one subscribed event.
    fn bodies(
        &self,
        record: &Record,
        mut each: impl FnMut(u64, Box<dyn Body>, Origin),
    ) -> Result<(), RuleError> {
        let view = RecordView::open(&record.bytes)?;
        let metadata = view.metadata()?;
        let origin = Origin::new(metadata.principal, metadata.occurred_at(), metadata.pairs);
        let schema = schema_of::<A>();
        let wanted = |event: &A::Event| match &self.only {
            None => true,
            Some(only) => variant::variant_name(event).is_some_and(|n| only.contains(&n)),
        };
        for (sequence, stored) in (record.first_sequence..).zip(view.events()) {
            let upcast = match schema.read(&stored?)? {
                Upcast::One(event) if wanted(&event) => Upcast::One(event),
                Upcast::Parts(parts) => Upcast::Parts(parts.into_iter().filter(wanted).collect()),
                Upcast::One(_) | Upcast::Dropped(_) => continue,
            };
            if !upcast.events().is_empty() {
                let handler = self.handler;
                let body: Box<dyn Body> = Box::new(TypedBody::<A> { upcast, handler });
                each(sequence, body, origin.clone());
            }
        }
        Ok(())
    }
}

impl<A: Aggregate> Handler for Typed<A> {
    fn decode(&self, shard: ShardId, record: &Record, from: u64, out: &mut Vec<DecodedEvent>) {
        let event =
            |sequence, body, origin| DecodedEvent::new(shard, record, sequence, origin, body);
        let before = out.len();
        let decoded = guarded_rules(|| {
            self.bodies(record, |sequence, body, origin| {
                if sequence >= from {
                    out.push(event(sequence, Ok(body), origin));
                }
            })
        });
        if let Err(reason) = decoded {
            // Fail only the first event: its dead letter holds back the later ones.
            out.truncate(before);
            let sequence = record.first_sequence.max(from);
            out.push(event(sequence, Err(reason), Origin::default()));
        }
    }

    fn only(&self) -> Option<&[&'static str]> {
        self.only.as_deref()
    }
}

/// A handler that ignores all events. It is used for an aggregate type for which the projection has only `on_erased`.
#[derive(Debug)]
pub(crate) struct NoEvents;

impl Handler for NoEvents {
    fn decode(&self, _: ShardId, _: &Record, _: u64, _: &mut Vec<DecodedEvent>) {}

    fn only(&self) -> Option<&[&'static str]> {
        None
    }
}
