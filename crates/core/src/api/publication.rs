//! Publications map internal events to the public events that other systems receive.
//!
//! A mapping is a pure function, so an event that is delivered again has the same content.

use std::any::Any;
use std::fmt::{self, Debug};
use std::sync::Arc;

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::Serialize;

use super::aggregate::Aggregate;
use super::metadata::Metadata;
use super::names::{Position, ShardId};
use super::projection::EventMeta;
use crate::format::record::{Record, RecordView};
use crate::replay::fold::{self, LoadError, Replayed, guarded};
use crate::replay::ports::{BoxFuture, Journal};
use crate::replay::rules::{DynState, Native};
use crate::replay::states;

/// A versioned set of public events, with the mappings from internal events.
///
/// ```
/// use phalanx_actors::prelude::*;
/// # #[derive(Debug)] struct Counter;
/// # #[derive(Debug, Deserialize, JsonSchema)] enum CounterCommand { Count { by: i64 } }
/// # #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)] enum CounterEvent { Counted { by: i64 } }
/// # #[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)] #[error("no")] enum Never { Never }
/// # impl Aggregate for Counter {
/// #     const TYPE: &'static str = "counter"; const DESCRIPTION: &'static str = "Counts.";
/// #     type State = i64; type Command = CounterCommand; type Event = CounterEvent; type Rejection = Never;
/// #     fn decide(_: &i64, _: CounterCommand, _: &Context<'_>) -> Result<Vec<CounterEvent>, Never> { Ok(vec![]) }
/// #     fn evolve(total: &mut i64, CounterEvent::Counted { by }: &CounterEvent) { *total += by }
/// # }
///
/// #[derive(Debug, PartialEq, Serialize, JsonSchema)]
/// enum TotalEvent {
///     /// A counter went up.
///     #[serde(rename = "total.raised")]
///     Raised { total: i64 },
/// }
///
/// #[derive(Debug)]
/// struct Totals;
///
/// impl Publication for Totals {
///     const NAME: &'static str = "totals";
///     const VERSION: u16 = 1;
///     const DESCRIPTION: &'static str = "Counters that went up.";
///
///     type Event = TotalEvent;
///
///     fn mappings() -> Mappings<TotalEvent> {
///         Mappings::default().on_with_state::<Counter>(|event, total, _meta| {
///             let CounterEvent::Counted { by } = event;
///             (*by > 0).then_some(TotalEvent::Raised { total: *total })
///         })
///     }
/// }
///
/// testkit::publishing::<Totals>()
///     .given::<Counter>("c-1", [CounterEvent::Counted { by: 2 }])
///     .when::<Counter>("c-1", CounterEvent::Counted { by: 3 })
///     .then([TotalEvent::Raised { total: 5 }])
///     .when::<Counter>("c-1", CounterEvent::Counted { by: -1 })
///     .then([]);
/// ```
pub trait Publication: Debug + Send + Sync + 'static {
    /// The name that subscriptions refer to, in `snake_case`.
    const NAME: &'static str;

    /// The version of the public events, from 1. It is the last part of their `dataschema`.
    const VERSION: u16;

    /// A one-sentence description for subscribers.
    const DESCRIPTION: &'static str;

    /// Whether messages have the attribute `previoussequence`, with which receivers can detect gaps. It holds the
    /// `sequence` of the aggregate's previous public event. To find that, the node may map up to 1,000 earlier events
    /// again.
    const PREVIOUS_SEQUENCE: bool = false;

    /// The public events: an enum with named fields. A variant's serde name is the CloudEvents
    /// `type`, and its fields are the `data`.
    type Event: Debug + JsonSchema + Send + Serialize + 'static;

    /// The aggregate types whose events it maps. Events of other types are never published.
    fn mappings() -> Mappings<Self::Event>;
}

type StatelessFn<A, E> = fn(&<A as Aggregate>::Event, &EventMeta<'_>) -> Option<E>;
type StatefulFn<A, E> =
    fn(&<A as Aggregate>::Event, &<A as Aggregate>::State, &EventMeta<'_>) -> Option<E>;
pub(crate) type ErasedFn<E> = fn(&EventMeta<'_>) -> Option<E>;

/// One function per aggregate type, from an internal event to a public one or to `None`.
pub struct Mappings<E> {
    #[doc(hidden)]
    pub by_type: Vec<(&'static str, Arc<dyn Mapping<E>>)>,
    #[doc(hidden)]
    pub erased: Vec<(&'static str, ErasedFn<E>)>,
}

impl<E> Default for Mappings<E> {
    fn default() -> Self {
        Self {
            by_type: Vec::new(),
            erased: Vec::new(),
        }
    }
}

impl<E> Debug for Mappings<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let types = self.by_type.iter().map(|(name, _)| name);
        f.debug_list().entries(types).finish()
    }
}

impl<E: 'static> Mappings<E> {
    /// Maps the events of an aggregate type.
    #[must_use]
    pub fn on<A: Aggregate>(mut self, map: StatelessFn<A, E>) -> Self {
        let mapping = Typed::<A, E>::Stateless(map);
        self.by_type.push((A::TYPE, Arc::new(mapping)));
        self
    }

    /// Maps the events of an aggregate type. `map` also gets the state as it was right after the event, even if the
    /// aggregate has changed by the time of delivery.
    #[must_use]
    pub fn on_with_state<A: Aggregate>(mut self, map: StatefulFn<A, E>) -> Self {
        let mapping = Typed::<A, E>::Stateful(map);
        self.by_type.push((A::TYPE, Arc::new(mapping)));
        self
    }

    /// Maps the erasure of an aggregate of this type to the aggregate's last message. Earlier messages that are still
    /// undelivered at the time of the erasure are dropped.
    ///
    /// `map` gets only what a purge leaves, so `principal` and `occurred_at` are `None`, and `metadata` is empty.
    #[must_use]
    pub fn on_erased<A: Aggregate>(mut self, map: ErasedFn<E>) -> Self {
        self.erased.push((A::TYPE, map));
        self
    }
}

/// The metadata that an erasure's mapping receives.
#[doc(hidden)]
pub fn tombstone_meta(shard: ShardId, tombstone: &Record) -> EventMeta<'_> {
    let number = tombstone.first_position;
    EventMeta {
        aggregate_type: tombstone.stream.aggregate_type(),
        aggregate_id: tombstone.stream.id(),
        sequence_number: tombstone.first_sequence,
        position: Position { shard, number },
        time: Timestamp::from_microsecond(tombstone.time_us).unwrap_or_default(),
        principal: None,
        occurred_at: None,
        metadata: Metadata::NONE,
    }
}

/// The public event of a tombstone, if it has one.
#[doc(hidden)]
pub fn map_tombstone<E>(map: ErasedFn<E>, shard: ShardId, tombstone: &Record) -> Option<Mapped<E>> {
    let meta = tombstone_meta(shard, tombstone);
    let event = guarded(|| Ok(map(&meta))).transpose()?;
    Some(Mapped {
        sequence_number: meta.sequence_number,
        part: 0,
        event,
    })
}

/// The folded state that a mapping keeps between the records of a stream.
#[doc(hidden)]
pub type AnyState = Box<dyn Any + Send + Sync>;

/// A public event and its place in the stream.
#[doc(hidden)]
pub struct Mapped<E> {
    pub sequence_number: u64,
    /// If an upcaster split the stored event, the index of the part that was mapped; otherwise 0.
    pub part: usize,
    /// The event, or the mapping's panic message.
    pub event: Result<E, String>,
}

/// The mapping of one aggregate type.
#[doc(hidden)]
pub trait Mapping<E>: Send + Sync {
    /// Returns the state before `record`, if the mapping needs one. Uses `cached` if it is that state, and otherwise
    /// loads it from the journal.
    fn state_before<'a>(
        &'a self,
        journal: &'a dyn Journal,
        shard: ShardId,
        record: &'a Record,
        cached: Option<AnyState>,
    ) -> BoxFuture<'a, Result<Option<AnyState>, LoadError>>;

    /// Maps the events of a record, and applies them to `state`. A `state` of `None` stands for the initial state.
    fn map(
        &self,
        shard: ShardId,
        record: &Record,
        state: &mut Option<AnyState>,
    ) -> Result<Vec<Mapped<E>>, LoadError>;
}

enum Typed<A: Aggregate, E> {
    Stateless(StatelessFn<A, E>),
    Stateful(StatefulFn<A, E>),
}

impl<A: Aggregate, E> Mapping<E> for Typed<A, E> {
    fn state_before<'a>(
        &'a self,
        journal: &'a dyn Journal,
        shard: ShardId,
        record: &'a Record,
        cached: Option<AnyState>,
    ) -> BoxFuture<'a, Result<Option<AnyState>, LoadError>> {
        let sequence = record.first_sequence.saturating_sub(1);
        let is_needed = matches!(self, Self::Stateful(_)) && sequence > 0;
        Box::pin(async move {
            if !is_needed {
                return Ok(None);
            }
            let folded = cached.as_deref().and_then(|state| state.downcast_ref());
            if folded.is_some_and(|folded: &Replayed<A::State>| folded.sequence == sequence) {
                return Ok(cached);
            }
            let folded = states::before(&Native::<A>::default(), journal, shard, record).await?;
            // From here on the mapping folds a copy in place, which is cheaper than a shared copy for each event.
            let folded: Replayed<A::State> = Replayed::clone(&folded).map(DynState::into_inner);
            Ok(Some(Box::new(folded) as AnyState))
        })
    }

    fn map(
        &self,
        shard: ShardId,
        record: &Record,
        state: &mut Option<AnyState>,
    ) -> Result<Vec<Mapped<E>>, LoadError> {
        let before = state.take().and_then(|state| state.downcast().ok());
        let mapped = guarded(|| {
            let mut folded: Box<Replayed<A::State>> =
                before.unwrap_or_else(|| Box::new(Replayed::new(A::State::default())));
            let view = RecordView::open(&record.bytes).map_err(|e| e.to_string())?;
            let metadata = view.metadata().map_err(|e| e.to_string())?;
            let events = fold::decode_events::<A>(&view).map_err(|e| e.to_string())?;
            let numbers = (record.first_sequence..).zip(record.first_position..);
            let mut mapped = Vec::new();
            for ((sequence_number, number), upcast) in numbers.zip(&events) {
                let meta = EventMeta {
                    aggregate_type: A::TYPE,
                    aggregate_id: record.stream.id(),
                    sequence_number,
                    position: Position { shard, number },
                    time: Timestamp::from_microsecond(record.time_us).unwrap_or_default(),
                    principal: Some(metadata.principal).filter(|name| !name.is_empty()),
                    occurred_at: metadata.occurred_at(),
                    metadata: metadata.pairs,
                };
                for (part, event) in upcast.events().iter().enumerate() {
                    let public = match self {
                        Self::Stateless(map) => guarded(|| Ok(map(event, &meta))),
                        Self::Stateful(map) => {
                            A::evolve(&mut folded.state, event);
                            guarded(|| Ok(map(event, &folded.state, &meta)))
                        }
                    };
                    mapped.extend(public.transpose().map(|event| Mapped {
                        sequence_number,
                        part,
                        event,
                    }));
                }
                folded.sequence = sequence_number;
            }
            if matches!(self, Self::Stateful(_)) {
                *state = Some(folded as AnyState);
            }
            Ok(mapped)
        });
        mapped.map_err(|reason| LoadError::Fold {
            sequence: record.first_sequence,
            reason,
        })
    }
}
