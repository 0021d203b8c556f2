//! Holds the states and events of one type's aggregates in a [`World`](super::World), and decides their commands.

use std::any::Any;
use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::value::RawValue;

use super::transaction::{AnyCopy, WorkingCopy};
use super::unique::{CommandError, NamedValue};
use crate::api::aggregate::Aggregate;
use crate::api::effects::guard::{Guard, GuardError};
use crate::api::effects::{self, Reactor};
use crate::api::metadata::MetadataBuf;
use crate::api::unique::VALUE_TAKEN;
use crate::format::effects::{Action, JsonCommand};
use crate::format::variant;
use crate::runtime::types::TypeRegistry;
use crate::testkit::{Given, given, registered};

/// The aggregates of one type.
pub(super) struct Instances<A: Aggregate> {
    pub(super) by_id: BTreeMap<String, Instance<A>>,
    pub(super) reactors: Vec<Reactor<A>>,
}

pub(super) struct Instance<A: Aggregate> {
    pub(super) given: Given<A>,
    pub(super) events: Vec<A::Event>,
}

/// A command's events and their effects.
type Applied<A> = (Vec<<A as Aggregate>::Event>, Vec<Action>);

impl<A: Aggregate> Instances<A> {
    #[track_caller]
    pub(super) fn decide(
        &mut self,
        id: &str,
        command: A::Command,
        now: Timestamp,
        occurred_at: Option<Timestamp>,
        metadata: MetadataBuf,
    ) -> Result<Applied<A>, CommandError<A::Rejection>> {
        let mut next = self.copy_of(id, now, metadata);
        let before = next.unique_values();
        next.occurred_at = occurred_at;
        let decided = next.decide(command, &self.reactors);
        next.occurred_at = None;
        let is_taken = |it: &NamedValue| !before.contains(it) && self.holder_of(it).is_some();
        if let Some((name, _)) = next.unique_values().into_iter().find(is_taken) {
            return Err(CommandError::ValueTaken(name.into_owned()));
        }
        let events = decided.as_ref().map(|(events, _)| events.clone());
        self.commit(next, events.unwrap_or_default());
        decided.map_err(CommandError::Rejected)
    }

    pub(super) fn copy_of(&self, id: &str, now: Timestamp, metadata: MetadataBuf) -> Given<A> {
        let mut copy = given::<A>([]).id(id).at(now);
        copy.metadata = metadata;
        if let Some(original) = self.by_id.get(id) {
            copy.state = original.given.state.clone();
            copy.replicas.clone_from(&original.given.replicas);
            copy.sequence_number = original.given.sequence_number;
        }
        copy
    }

    /// Replaces an aggregate's state and appends its new events.
    pub(super) fn commit(&mut self, given: Given<A>, new_events: Vec<A::Event>) {
        let original = self.by_id.remove(&given.aggregate_id);
        let mut events = original.map_or_else(Vec::new, |original| original.events);
        events.extend(new_events);
        self.by_id
            .insert(given.aggregate_id.clone(), Instance { given, events });
    }
}

pub(super) enum Delivered {
    Accepted(Vec<Action>),
    Rejected { code: String },
}

/// Type-erased [`Instances`].
pub(super) trait AnyInstances: Any {
    fn deliver(
        &mut self,
        id: &str,
        command: &JsonCommand,
        now: Timestamp,
        occurred_at: Option<Timestamp>,
        metadata: MetadataBuf,
    ) -> Delivered;

    /// Erases an aggregate. Returns the resulting effects or its refusal; `None` if it has no events.
    fn erase(
        &mut self,
        id: &str,
        now: Timestamp,
        metadata: MetadataBuf,
    ) -> Option<Result<Vec<Action>, &'static str>>;

    fn guard(&self, guard: &Guard<'_>) -> Result<(), GuardError>;

    /// A registry that has this type.
    fn registry(&self) -> &'static TypeRegistry;

    fn state_json(&self, id: &str) -> Option<Box<RawValue>>;

    fn holder(&self, value: &NamedValue) -> Option<&str>;

    fn copy(&self, id: &str, now: Timestamp, metadata: MetadataBuf) -> Box<dyn AnyCopy>;
}

impl<A: Aggregate> AnyInstances for Instances<A> {
    fn erase(
        &mut self,
        id: &str,
        now: Timestamp,
        metadata: MetadataBuf,
    ) -> Option<Result<Vec<Action>, &'static str>> {
        let instance = self.by_id.get_mut(id).filter(|it| !it.events.is_empty())?;
        (instance.given.now, instance.given.metadata) = (now, metadata);
        let erased = instance.given.erase();
        if erased.is_ok() {
            self.by_id.remove(id);
        }
        Some(erased)
    }

    fn guard(&self, guard: &Guard<'_>) -> Result<(), GuardError> {
        A::guard(guard)
    }

    fn registry(&self) -> &'static TypeRegistry {
        registered::<A>()
    }

    fn state_json(&self, id: &str) -> Option<Box<RawValue>> {
        serde_json::value::to_raw_value(&self.by_id.get(id)?.given.state).ok()
    }

    fn holder(&self, value: &NamedValue) -> Option<&str> {
        self.holder_of(value)
    }

    fn copy(&self, id: &str, now: Timestamp, metadata: MetadataBuf) -> Box<dyn AnyCopy> {
        Box::new(WorkingCopy::of(self, id, now, metadata))
    }

    fn deliver(
        &mut self,
        id: &str,
        command: &JsonCommand,
        now: Timestamp,
        occurred_at: Option<Timestamp>,
        metadata: MetadataBuf,
    ) -> Delivered {
        let command = effects::parse::<A>(command).unwrap_or_else(|error| panic!("{error}"));
        match self.decide(id, command, now, occurred_at, metadata) {
            Ok((_, actions)) => Delivered::Accepted(actions),
            Err(CommandError::ValueTaken(_)) => Delivered::Rejected {
                code: VALUE_TAKEN.to_owned(),
            },
            Err(CommandError::Rejected(rejection)) => match variant::code_and_fields(&rejection) {
                Ok((code, _)) => Delivered::Rejected { code },
                Err(error) => panic!("a rejection must be serializable as JSON: {error}"),
            },
        }
    }
}
