//! The [`Rules`] of an [`Aggregate`], which is compiled into the binary.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde_json::Value;
use serde_json::value::RawValue;

use super::{DynEvent, DynState, RuleError, Rules, decode_each};
use crate::api::aggregate::Aggregate;
use crate::api::constraints::Constraints;
use crate::api::effects::Reactor;
use crate::api::evolution::{self, EventSchema, Upcast};
use crate::api::presentation::Presenter;
use crate::api::request::Failure;
use crate::format::codec::CodecError;
use crate::format::payload::{self, Encoding, states};
use crate::format::record::{EncodedEvents, Record, RecordView, StoredEvent};
use crate::format::variant::{self, skipped};
use crate::format::{finite, state_hash};
use crate::replay::compare;
use crate::replay::fold::{self, LoadError, Replayed};

/// Implements `Rules` for the Rust aggregate type `A`.
pub struct Native<A: Aggregate> {
    /// The event schema of `A`. It is cached here, because looking it up takes a lock.
    schema: &'static EventSchema<A::Event>,
    /// The reactors, which declare the effects of new events. Set only for actors that decide commands.
    pub reactors: Option<Arc<Vec<Reactor<A>>>>,
    pub presenter: Option<Presenter<A::State>>,
    pub event_constraints: &'static Constraints,
    pub state_constraints: &'static Constraints,
}

impl<A: Aggregate> Default for Native<A> {
    fn default() -> Self {
        Self {
            schema: evolution::schema_of::<A>(),
            reactors: None,
            presenter: A::present(),
            event_constraints: Constraints::of::<A::Event>(),
            state_constraints: Constraints::of::<A::State>(),
        }
    }
}

impl<A: Aggregate> Native<A> {
    /// Like [`Rules::decode_all`], without boxing the events.
    pub(crate) fn decode_typed(
        &self,
        view: &RecordView<'_>,
    ) -> Result<Vec<Upcast<A::Event>>, CodecError> {
        decode_each(view, |event| self.schema.decode(event))
    }

    /// Folds a recorded event into a hypothetical state.
    pub fn evolve_reconsidered(state: &mut A::State, event: &A::Event) {
        let event = A::reconsider(state, event);
        A::evolve(state, &event);
    }

    fn fold_record(
        &self,
        state: &mut A::State,
        record: &Record,
        until: u64,
    ) -> Result<(), CodecError> {
        let events = self.decode_typed(&RecordView::open(&record.bytes)?)?;
        for (_, upcast) in (record.first_sequence..=until).zip(&events) {
            for event in upcast.events() {
                A::evolve(state, event);
            }
        }
        Ok(())
    }
}

impl<A: Aggregate> fmt::Debug for Native<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Native").field(&A::TYPE).finish()
    }
}

impl<A: Aggregate> Rules for Native<A> {
    fn name(&self) -> &'static str {
        A::TYPE
    }

    /// Returns `STATE_SCHEMA_VERSION`. If that number was already used for a state with a different structure, returns
    /// the replacement that the schema catalog assigned.
    fn state_version(&self) -> u16 {
        let translated = self.schema.translation().state_version();
        translated.unwrap_or(A::STATE_SCHEMA_VERSION)
    }

    fn initial(&self) -> DynState {
        DynState::new(A::State::default())
    }

    fn fold(&self, state: &mut DynState, records: &[Record], until: u64) -> Result<(), LoadError> {
        records.iter().try_for_each(|record| {
            let fold = || {
                self.fold_record(state.get_mut(), record, until)
                    .map_err(|error| error.to_string())
            };
            fold::guarded(fold).map_err(|reason| LoadError::Fold {
                sequence: record.first_sequence,
                reason,
            })
        })
    }

    fn evolve(&self, state: &mut DynState, events: &[DynEvent]) -> Result<(), RuleError> {
        for event in events {
            A::evolve(state.get_mut(), event.get());
        }
        Ok(())
    }

    fn fold_range(
        &self,
        state: &mut DynState,
        records: &[Record],
        range: RangeInclusive<u64>,
        reconsiders: bool,
    ) -> Result<(), LoadError> {
        let state = state.get_mut();
        let decode = |view: &RecordView<'_>| decode_each(view, |it| self.schema.read(it));
        compare::each_event(decode, records, &range, |_, event| match reconsiders {
            true => Self::evolve_reconsidered(state, event),
            false => A::evolve(state, event),
        })
    }

    fn state_json(&self, state: &DynState) -> Result<Box<RawValue>, RuleError> {
        fold::to_json(state.get::<A::State>()).map_err(RuleError::new)
    }

    /// A state takes about twice its encoded size.
    fn state_weight(&self, state: &DynState) -> usize {
        2 * state_hash::encoded_len(self, state)
    }

    fn state_value(&self, state: &DynState) -> Result<Value, RuleError> {
        serde_json::to_value(state.get::<A::State>()).map_err(RuleError::new)
    }

    fn state_bytes(&self, state: &DynState, capacity: usize) -> Result<Vec<u8>, CodecError> {
        state_hash::encode(state.get::<A::State>(), capacity)
    }

    fn has_same_entries(&self, one: &DynState, other: &DynState) -> bool {
        states::is_same::<A::State>(one.get(), other.get())
    }

    fn has_stable_order(&self, state: &DynState) -> bool {
        states::has_stable_order::<A::State>(state.get())
    }

    fn append_snapshot(&self, out: &mut Vec<u8>, snapshot: &Replayed) -> Result<(), CodecError> {
        skipped::check_state::<A::State>().map_err(CodecError::encoding)?;
        let snapshot = &snapshot.with_state(snapshot.state.get::<A::State>());
        let write = |encoding: Encoding, out: &mut Vec<u8>| encoding.append(out, snapshot);
        let read = |bytes: &[u8]| Ok(payload::decode::<Replayed<A::State>>(bytes)?.state);
        payload::append_checked(out, snapshot.state, write, read, payload::debug_eq)?;
        Ok(())
    }

    fn read_snapshot(&self, content: &[u8]) -> Result<Replayed, CodecError> {
        skipped::check_state::<A::State>().map_err(CodecError::decoding)?;
        Ok(payload::decode::<Replayed<A::State>>(content)?.map(DynState::new))
    }

    fn event_names(&self) -> &[&'static str] {
        variant::variant_names::<A::Event>().unwrap_or_default()
    }

    fn event_version(&self, name: &str) -> u16 {
        self.schema.version(name)
    }

    fn event_name(&self, event: &DynEvent) -> Option<&'static str> {
        variant::variant_name(event.get::<A::Event>())
    }

    fn event_data(&self, event: &DynEvent, name: &str) -> Result<Box<RawValue>, RuleError> {
        variant::variant_fields(event.get::<A::Event>(), name).map_err(RuleError::new)
    }

    fn parse_event(&self, name: &str, data: &RawValue, pointer: &str) -> Result<DynEvent, Failure> {
        compare::parse_variant::<A>(name, data, pointer).map(DynEvent::new)
    }

    fn encode(&self, events: &mut [DynEvent]) -> Result<EncodedEvents, (usize, CodecError)> {
        let append = |event: &mut DynEvent, out: &mut Vec<u8>| {
            finite::check(event.get::<A::Event>()).map_err(CodecError::encoding)?;
            *event.get_mut() = self.schema.append(out, event.get())?;
            Ok(())
        };
        EncodedEvents::of(events, |event| self.schema.version_of(event.get()), append)
    }

    fn decode_all(&self, view: &RecordView<'_>) -> Result<Vec<Upcast<DynEvent>>, RuleError> {
        decode_each(view, |event| {
            Ok(self.schema.read(event)?.map(DynEvent::new))
        })
    }

    fn identify(&self, stored: &StoredEvent<'_>) -> Option<(&'static str, u16)> {
        self.schema.identify(stored)
    }

    fn as_stored(
        &self,
        stored: &StoredEvent<'_>,
    ) -> Result<(&'static str, Box<RawValue>), RuleError> {
        self.schema.as_stored(stored).map_err(RuleError::Failed)
    }
}
