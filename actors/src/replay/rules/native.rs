//! The [`Rules`] of an [`Aggregate`], which is compiled into the program.

use std::fmt;
use std::sync::Arc;

use serde_json::Value;
use serde_json::value::RawValue;

use super::{RuleError, Rules};
use crate::api::aggregate::Aggregate;
use crate::api::effects::Reactor;
use crate::api::evolution::{self, EventSchema, Upcast};
use crate::api::request::Failure;
use crate::format::codec::CodecError;
use crate::format::payload::{self, Encoding};
use crate::format::record::{EncodedEvents, Record, RecordView, StoredEvent};
use crate::format::{state_hash, variant};
use crate::replay::compare;
use crate::replay::fold::{self, LoadError, Replayed};

/// Adapts the aggregate type `A`.
pub(crate) struct Native<A: Aggregate> {
    /// Finding it takes a lock, so that is done once.
    schema: &'static EventSchema<A::Event>,
    /// Only an actor that decides commands has them.
    pub(crate) reactors: Option<Arc<Vec<Reactor<A>>>>,
}

impl<A: Aggregate> Native<A> {
    pub(crate) fn new() -> Self {
        Self {
            schema: evolution::schema_of::<A>(),
            reactors: None,
        }
    }

    fn fold_record(
        &self,
        state: &mut A::State,
        record: &Record,
        until: u64,
    ) -> Result<(), CodecError> {
        let events = self.decode_all(&RecordView::open(&record.bytes)?)?;
        for (_, upcast) in (record.first_sequence..=until).zip(&events) {
            for event in upcast.events() {
                A::evolve(state, event);
            }
        }
        Ok(())
    }
}

impl<A: Aggregate> Clone for Native<A> {
    fn clone(&self) -> Self {
        Self {
            schema: self.schema,
            reactors: self.reactors.clone(),
        }
    }
}

impl<A: Aggregate> fmt::Debug for Native<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Native").field(&A::TYPE).finish()
    }
}

impl<A: Aggregate> Rules for Native<A> {
    type State = A::State;
    type Event = A::Event;

    fn name(&self) -> &'static str {
        A::TYPE
    }

    /// `STATE_SCHEMA_VERSION`, unless the state has had another shape under that.
    fn state_version(&self) -> u16 {
        let translated = self.schema.translation().state_version();
        translated.unwrap_or(A::STATE_SCHEMA_VERSION)
    }

    fn initial(&self) -> A::State {
        A::State::default()
    }

    fn fold(&self, state: &mut A::State, records: &[Record], until: u64) -> Result<(), LoadError> {
        records.iter().try_for_each(|record| {
            let fold = || {
                self.fold_record(state, record, until)
                    .map_err(|error| error.to_string())
            };
            fold::guarded(fold).map_err(|reason| LoadError::Fold {
                sequence: record.first_sequence,
                reason,
            })
        })
    }

    fn evolve(&self, state: &mut A::State, events: &[A::Event]) -> Result<(), RuleError> {
        for event in events {
            A::evolve(state, event);
        }
        Ok(())
    }

    fn evolve_reconsidered(
        &self,
        state: &mut A::State,
        events: &[A::Event],
    ) -> Result<(), RuleError> {
        for event in events {
            let event = A::reconsider(state, event);
            A::evolve(state, &event);
        }
        Ok(())
    }

    fn state_json(&self, state: &A::State) -> Result<Box<RawValue>, RuleError> {
        fold::to_json(state).map_err(RuleError)
    }

    fn state_value(&self, state: &A::State) -> Result<Value, RuleError> {
        serde_json::to_value(state).map_err(RuleError::new)
    }

    fn state_bytes(&self, state: &A::State, capacity: usize) -> Result<Vec<u8>, CodecError> {
        state_hash::encode(state, capacity)
    }

    fn has_same_entries(&self, one: &A::State, other: &A::State) -> bool {
        payload::debug_eq(one, other)
    }

    fn append_snapshot(
        &self,
        out: &mut Vec<u8>,
        snapshot: &Replayed<&A::State>,
    ) -> Result<(), CodecError> {
        let write = |encoding: Encoding, out: &mut Vec<u8>| encoding.append(out, snapshot);
        let read = |bytes: &[u8]| Ok(self.read_snapshot(bytes)?.state);
        payload::append_checked(out, snapshot.state, write, read, payload::debug_eq)?;
        Ok(())
    }

    fn read_snapshot(&self, content: &[u8]) -> Result<Replayed<A::State>, CodecError> {
        payload::decode(content)
    }

    fn event_names(&self) -> &[&'static str] {
        variant::variant_names::<A::Event>().unwrap_or_default()
    }

    fn event_version(&self, name: &str) -> u16 {
        self.schema.version(name)
    }

    fn event_name(&self, event: &A::Event) -> Option<&'static str> {
        variant::variant_name(event)
    }

    fn event_data(&self, event: &A::Event, name: &str) -> Result<Box<RawValue>, RuleError> {
        variant::variant_fields(event, name).map_err(RuleError::new)
    }

    fn parse_event(&self, name: &str, data: &RawValue, pointer: &str) -> Result<A::Event, Failure> {
        compare::parse_variant::<A>(name, data, pointer)
    }

    fn encode(&self, events: &mut [A::Event]) -> Result<EncodedEvents, (usize, CodecError)> {
        EncodedEvents::new::<A>(self.schema, events)
    }

    fn decode(&self, stored: &StoredEvent<'_>) -> Result<Upcast<A::Event>, CodecError> {
        self.schema.decode(stored)
    }

    fn identify(&self, stored: &StoredEvent<'_>) -> Option<(&'static str, u16)> {
        self.schema.identify(stored)
    }

    fn as_stored(
        &self,
        stored: &StoredEvent<'_>,
    ) -> Result<(&'static str, Box<RawValue>), RuleError> {
        self.schema.as_stored(stored).map_err(RuleError)
    }
}
