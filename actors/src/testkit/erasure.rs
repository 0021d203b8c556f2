//! Tests of [`Aggregate::erase`].

#![expect(clippy::panic, reason = "a test kit reports by panicking")]

use super::{Given, Outcome};
use crate::api::aggregate::Aggregate;
use crate::api::effects::Effects;
use crate::format::effects::Action;

impl<A: Aggregate> Given<A> {
    /// Asks for the aggregate's erasure.
    ///
    /// ```
    /// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
    /// # use {booking::*, phalanx_actors::prelude::*};
    /// testkit::given::<Booking>([booked("12a", "ada")])
    ///     .when_erased()
    ///     .then_erased()
    ///     .then_releases("guest", "ada");
    /// ```
    ///
    /// # Panics
    /// When the aggregate has no events, or an effect could not be stored.
    #[must_use]
    #[track_caller]
    pub fn when_erased(self) -> Erasure<A> {
        Erasure {
            result: self.erase(),
            before: self,
        }
    }

    /// Runs the aggregate's `erase` hook. Returns the erasure's effects, or the reason why the aggregate refuses.
    #[track_caller]
    pub(super) fn erase(&self) -> Result<Vec<Action>, &'static str> {
        assert!(
            self.sequence_number > 0,
            "{}/{} has no events, so there is nothing to erase",
            A::TYPE,
            self.aggregate_id
        );
        let effects = Effects::<A>::of_erasure(&self.state, &self.context())?;
        Ok(self.actions(effects))
    }
}

/// The result of [`Given::when_erased`].
#[derive(Debug)]
pub struct Erasure<A: Aggregate> {
    before: Given<A>,
    result: Result<Vec<Action>, &'static str>,
}

impl<A: Aggregate> Erasure<A> {
    /// Asserts that the aggregate is erased. The outcome has the erasure's effects, and no events.
    ///
    /// # Panics
    /// When it refuses.
    #[track_caller]
    pub fn then_erased(self) -> Outcome<A> {
        match self.result {
            Ok(effects) => Outcome {
                after: self.before,
                result: Ok(Vec::new()),
                effects,
            },
            Err(reason) => panic!("expected an erasure, but it was refused: {reason}"),
        }
    }

    /// Asserts that the aggregate refuses to be erased, and gives this reason.
    ///
    /// # Panics
    /// When it is erased, or gives another reason.
    #[track_caller]
    pub fn then_refused(self, reason: &str) -> Given<A> {
        match self.result {
            Ok(_) => panic!("expected the refusal {reason:?}, but the aggregate was erased"),
            Err(given) => assert_eq!(given, reason),
        }
        self.before
    }
}
