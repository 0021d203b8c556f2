//! Given/when/then tests for aggregates, sagas and transactions over several of them (see [`world()`]),
//! projections (see [`projecting`]), inboxes (see [`receiving`]) and hypothetical histories (see [`what_if()`]).
//!
//! The kit runs the same pure functions as the runtime. Besides the test's own assertion, each `when` checks
//! what the runtime relies on: a node would start with the type, events and state round-trip through their stored form,
//! several folds of the stored events give the same state, and `reconsider` returns an event unchanged in its original
//! state.
//!
//! The examples about effects use a `Booking`. `Book` reserves a `Seat`, claims the guest's name and
//! sets the timer `expiry`; `Pay` cancels the timer, and `Expire` releases the name, as an erasure does.

mod command;
mod effects;
mod erasure;
mod inbox;
mod projection;
mod publication;
mod shapes;
mod what_if;
mod world;

use std::fmt::Debug;
use std::time::Duration;

use jiff::Timestamp;
use serde::Serialize;

use crate::api::aggregate::{Aggregate, Context};
use crate::api::constraints::Constraints;
use crate::api::effects::{Effects, Reactor};
use crate::api::evolution::schema_of;
use crate::api::metadata::MetadataBuf;
use crate::api::per_type;
use crate::api::presentation::Viewer;
use crate::format::effects::Action;
use crate::format::finite;
use crate::format::payload::{self, Encoding, states};
use crate::hidden;
use crate::replay::determinism::{FOLDS, NOT_DETERMINISTIC};
use crate::runtime::types::TypeRegistry;

pub use self::command::command;
pub use self::erasure::Erasure;
pub use self::inbox::{Received, Receiving, receiving, receiving_json};
pub use self::projection::{Projecting, projecting};
pub use self::publication::{Publishing, publishing};
pub use self::shapes::shapes;
pub use self::what_if::{WhatIf, what_if};
pub use self::world::{CommandError, RejectedEffect, TransactionError, World, world};
pub use crate::api::presentation::Identity;
#[doc(inline)]
pub use crate::api::request::{Failure, FailureKind};
#[doc(inline)]
pub use crate::format::json_patch::Operation;

/// Starts a test with the aggregate's past events.
///
/// # Panics
/// When a node would not start with the type, or could not store or replay the events.
#[must_use]
pub fn given<A: Aggregate>(history: impl IntoIterator<Item = A::Event>) -> Given<A> {
    registered::<A>();
    let mut given = Given {
        state: A::State::default(),
        replicas: (1..FOLDS).map(|_| A::State::default()).collect(),
        sequence_number: 0,
        aggregate_id: "test-1".to_owned(),
        now: Timestamp::UNIX_EPOCH,
        principal: None,
        occurred_at: None,
        metadata: MetadataBuf::default(),
    };
    for event in history {
        given.fold(&event);
    }
    given
}

/// A registry that has only `A`. Panics if a node would not start with that type.
#[expect(clippy::panic, reason = "a test kit reports by panicking")]
fn registered<A: Aggregate>() -> &'static TypeRegistry {
    per_type::cached::<A, _>(|| {
        let mut types = TypeRegistry::default();
        let added = match hidden::is_hidden(A::TYPE) {
            true => types.register_hidden::<A>(),
            false => types.register::<A>(),
        };
        added.unwrap_or_else(|error| panic!("{error}"));
        (types.validate_commands()).unwrap_or_else(|error| panic!("{error}"));
        types
    })
}

/// A command's events with their effects, or its rejection.
type Decided<A> = Result<(Vec<<A as Aggregate>::Event>, Vec<Action>), <A as Aggregate>::Rejection>;

/// The aggregate before the command under test.
#[derive(Debug, Clone)]
pub struct Given<A: Aggregate> {
    state: A::State,
    /// Further folds of the same events, as other nodes make them.
    replicas: Vec<A::State>,
    sequence_number: u64,
    aggregate_id: String,
    now: Timestamp,
    principal: Option<String>,
    occurred_at: Option<Timestamp>,
    metadata: MetadataBuf,
}

impl<A: Aggregate> Given<A> {
    /// Sets the id that `decide` sees.
    #[must_use]
    pub fn id(mut self, aggregate_id: &str) -> Self {
        aggregate_id.clone_into(&mut self.aggregate_id);
        self
    }

    /// Sets the time that `decide` sees.
    #[must_use]
    pub fn at(mut self, now: Timestamp) -> Self {
        self.now = now;
        self
    }

    /// Advances the time that `decide` sees. Unlike [`World::advance`], this does not fire timers.
    ///
    /// ```
    /// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
    /// # use {booking::*, phalanx_actors::prelude::*, std::time::Duration};
    /// testkit::given::<Booking>([])
    ///     .advance(Duration::from_secs(60))
    ///     .when(book("12a", "ada"))
    ///     .then_sets_timer("expiry", Timestamp::from_second(960)?, BookingCommand::Expire {});
    /// # Ok::<(), jiff::Error>(())
    /// ```
    ///
    /// # Panics
    /// When the time would pass the year 9999.
    #[must_use]
    #[track_caller]
    pub fn advance(mut self, duration: Duration) -> Self {
        self.now = later(self.now, duration);
        self
    }

    /// Sets the principal that `decide` sees for the next commands.
    #[must_use]
    pub fn by(mut self, principal: &str) -> Self {
        self.principal = Some(principal.to_owned());
        self
    }

    /// Sets the `occurred_at` that `decide` sees for the next commands.
    #[must_use]
    pub fn occurred_at(mut self, time: Timestamp) -> Self {
        self.occurred_at = Some(time);
        self
    }

    /// Sets the metadata that `decide` sees for the next commands.
    ///
    /// # Panics
    /// When a node would refuse it.
    #[must_use]
    #[track_caller]
    pub fn metadata(
        mut self,
        pairs: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) -> Self {
        self.metadata = publication::or_panic(MetadataBuf::new(pairs));
        self
    }

    /// The state after the history.
    pub fn state(&self) -> &A::State {
        &self.state
    }

    /// The state as this caller reads it over HTTP: see [`Aggregate::present`].
    ///
    /// # Panics
    /// When it cannot be written as JSON.
    #[must_use]
    pub fn presented(&self, caller: &Identity) -> serde_json::Value {
        presented::<A>(&self.state, &self.aggregate_id, caller)
    }

    /// Decides one command, applies its events, and collects its effects.
    ///
    /// # Panics
    /// When an event or an effect could not be stored, or the new state violates its schema.
    #[must_use]
    #[track_caller]
    pub fn when(mut self, command: A::Command) -> Outcome<A> {
        let (result, effects) = match self.decide(command, &[]) {
            Ok((events, effects)) => (Ok(events), effects),
            Err(rejection) => (Err(rejection), Vec::new()),
        };
        Outcome {
            after: self,
            result,
            effects,
        }
    }

    fn context(&self) -> Context<'_> {
        Context::new(&self.aggregate_id, self.sequence_number, self.now).sent(
            self.principal.as_deref(),
            self.occurred_at,
            self.metadata.borrowed(),
        )
    }

    #[track_caller]
    fn decide(&mut self, command: A::Command, reactors: &[Reactor<A>]) -> Decided<A> {
        let (aggregate_id, principal) = (self.aggregate_id.clone(), self.principal.clone());
        let metadata = self.metadata.clone();
        let context = Context::new(&aggregate_id, self.sequence_number, self.now).sent(
            principal.as_deref(),
            self.occurred_at,
            metadata.borrowed(),
        );
        let events = A::decide(&self.state, command, &context)?;
        let mut effects = Effects::<A>::new(&context);
        let before = self.state.clone();
        for event in &events {
            let violation = Constraints::of::<A::Event>().check(event).err();
            let error = violation.map(|it| it.to_string());
            assert_eq!(error, None, "an event cannot be stored: {event:?}");
            let error = finite::check(event).err().map(|it| it.to_string());
            assert_eq!(error, None, "an event cannot be stored: {event:?}");
            assert_eq!(
                &A::reconsider(&self.state, event),
                event,
                "`reconsider` must not change an event when given the state in which the event was decided"
            );
            self.fold(event);
            effects.collect(reactors, &self.state, event);
        }
        let checked = Constraints::of::<A::State>().check_change(&before, &self.state);
        let error = checked.err().map(|it| it.to_string());
        assert_eq!(error, None, "the new state is invalid: {:?}", self.state);
        if !events.is_empty() {
            // Called only as a check: it panics if a `UNIQUE` function fails, where a node would fail the command.
            self.unique_values();
        }
        Ok((events, self.actions(effects)))
    }

    #[expect(clippy::panic, reason = "a test kit reports by panicking")]
    #[track_caller]
    fn actions(&self, effects: Effects<'_, A>) -> Vec<Action> {
        match effects.finish() {
            Ok(list) => list.into_iter().map(|e| e.action).collect(),
            Err((_, error)) => panic!(
                "an effect of {}/{} is invalid: {error}",
                A::TYPE,
                self.aggregate_id
            ),
        }
    }

    #[expect(
        clippy::panic,
        reason = "a test kit reports a broken domain by panicking"
    )]
    fn fold(&mut self, event: &A::Event) {
        let read = schema_of::<A>().append(&mut Vec::new(), event);
        let read = read.unwrap_or_else(|e| {
            panic!("an event must round-trip through its stored form: {event:?}: {e}")
        });
        as_json(event);
        A::evolve(&mut self.state, &read);
        self.sequence_number += 1;
        let state = &self.state;
        for replica in &mut self.replicas {
            A::evolve(replica, &read);
            assert!(
                states::is_same(state, replica),
                "{NOT_DETERMINISTIC}. After {read:?}, one fold has {state:?}, and another {replica:?}"
            );
        }
        let json = as_json(state);
        let write = |encoding: Encoding, out: &mut Vec<u8>| encoding.append(out, state);
        // Accept a decoded state whose JSON is equal, even if it lost a field that serde skips. A node would take no
        // snapshots of such a state, but its answers would still be correct.
        let is_same = |a: &A::State, b: &A::State| as_json(b) == json || payload::debug_eq(a, b);
        payload::append_checked(&mut Vec::new(), state, write, payload::decode, is_same)
            .unwrap_or_else(|e| panic!("a state must round-trip through its stored form: {e}"));
    }
}

#[expect(clippy::panic, reason = "a test kit reports by panicking")]
#[track_caller]
fn later(time: Timestamp, duration: Duration) -> Timestamp {
    match time.checked_add(duration) {
        Ok(time) => time,
        Err(error) => panic!("the time cannot advance by {duration:?}: {error}"),
    }
}

fn presented<A: Aggregate>(state: &A::State, id: &str, identity: &Identity) -> serde_json::Value {
    let Some(presenter) = A::present() else {
        return as_json(state);
    };
    let json = (presenter.render)(state, &Viewer { id, identity });
    as_json(&json.expect("a presented state must be serializable as JSON"))
}

#[expect(clippy::panic, reason = "a test kit reports by panicking")]
fn as_json(value: &impl Serialize) -> serde_json::Value {
    serde_json::to_value(value)
        .unwrap_or_else(|e| panic!("events and states must be serializable as JSON: {e}"))
}

/// The result of the command under test.
#[derive(Debug)]
pub struct Outcome<A: Aggregate> {
    after: Given<A>,
    result: Result<Vec<A::Event>, A::Rejection>,
    effects: Vec<Action>,
}

impl<A: Aggregate> Outcome<A> {
    /// Asserts that the command produced exactly these events.
    ///
    /// # Panics
    /// When it produced other events or was rejected.
    #[track_caller]
    pub fn then(self, events: impl AsRef<[A::Event]> + Debug) -> Given<A> {
        assert_eq!(self.result.as_deref(), Ok(events.as_ref()));
        self.after
    }

    /// Asserts that the command got this rejection.
    ///
    /// # Panics
    /// When it was accepted or got another rejection.
    #[track_caller]
    pub fn then_rejected(self, rejection: A::Rejection) -> Given<A> {
        assert_eq!(self.result.as_deref(), Err(&rejection));
        self.after
    }
}
