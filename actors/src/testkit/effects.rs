//! Assertions about the effects of one command. Each returns the outcome, so they chain before
//! [`Outcome::then`].

use std::fmt::Write as _;

use jiff::Timestamp;
use serde::Serialize;

use super::Outcome;
use crate::api::aggregate::Aggregate;
use crate::api::effects::claims::Claim;
use crate::api::effects::{Call, Effects};
use crate::api::transaction::Transaction;
use crate::format::effects::{Action, JsonCommand};

impl<A: Aggregate> Outcome<A> {
    /// Asserts that this command is sent to the aggregate of type `T` with this id. Others may be sent too.
    ///
    /// ```
    /// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
    /// # use {booking::*, phalanx_actors::prelude::*};
    /// testkit::given::<Booking>([])
    ///     .when(book("12a", "ada"))
    ///     .then_sends::<Seat>("12a", SeatCommand::Reserve {})
    ///     .then([BookingEvent::Booked { seat: "12a".into(), guest: "ada".into() }]);
    /// ```
    ///
    /// # Panics
    /// When it is not sent.
    #[track_caller]
    pub fn then_sends<T: Aggregate>(self, id: &str, command: T::Command) -> Self
    where
        T::Command: Serialize,
    {
        let wanted = format!("send {command:?} to {}/{id}", T::TYPE);
        self.then_has(&wanted, |effects| {
            effects.send::<T>(id, command);
        })
    }

    /// Asserts that this transaction is sent at once. Others may be sent too.
    ///
    /// # Panics
    /// When it is not.
    #[track_caller]
    pub fn then_transacts<T: Transaction + Serialize>(self, transaction: T) -> Self {
        let wanted = format!("send {transaction:?}");
        self.then_has(&wanted, |effects| {
            effects.transact(transaction);
        })
    }

    /// Asserts that this call is made. Others may be made too.
    ///
    /// # Panics
    /// When it is not.
    #[track_caller]
    pub fn then_calls<C: Call>(self, call: C) -> Self {
        let input = serde_json::to_string(&call).unwrap_or_default();
        self.then_has(&format!("call `{}` with {input}", C::NAME), |effects| {
            effects.call(call);
        })
    }

    /// Asserts that no command is sent, no call is made, and no value is claimed or released. Timers do not count.
    ///
    /// ```
    /// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
    /// # use {booking::*, phalanx_actors::prelude::*};
    /// testkit::given::<Booking>([booked("12a", "ada")])
    ///     .when(BookingCommand::Pay {})
    ///     .then_sends_nothing();
    /// ```
    ///
    /// # Panics
    /// When something is sent.
    #[track_caller]
    pub fn then_sends_nothing(self) -> Self {
        let is_sent = |action: &Action| matches!(action, Action::Deliver(d) if d.timer.is_none());
        assert!(
            !self.effects.iter().any(is_sent),
            "expected nothing to be sent, but {}",
            self.summary()
        );
        self
    }

    /// Asserts that the timer of this name is set to this time and command.
    ///
    /// ```
    /// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
    /// # use {booking::*, phalanx_actors::prelude::*};
    /// testkit::given::<Booking>([])
    ///     .at("2027-03-01T12:00:00Z".parse()?)
    ///     .when(book("12a", "ada"))
    ///     .then_sets_timer("expiry", "2027-03-01T12:15:00Z".parse()?, BookingCommand::Expire {});
    /// # Ok::<(), jiff::Error>(())
    /// ```
    ///
    /// # Panics
    /// When it is not.
    #[track_caller]
    pub fn then_sets_timer(self, name: &str, at: Timestamp, command: A::Command) -> Self
    where
        A::Command: Serialize,
    {
        let wanted = format!("set the timer `{name}` to {at} with {command:?}");
        self.then_has(&wanted, |effects| effects.timer(name, at, command))
    }

    /// Asserts that the timer of this name is set to [repeat](Effects::cron) this command.
    ///
    /// # Panics
    /// When it is not.
    #[track_caller]
    pub fn then_sets_cron(
        self,
        name: &str,
        expression: &str,
        zone: &str,
        command: A::Command,
    ) -> Self
    where
        A::Command: Serialize,
    {
        let wanted = format!("set the timer `{name}` to `{expression}` in {zone} with {command:?}");
        self.then_has(&wanted, |effects| {
            effects.cron(name, expression, zone, command)
        })
    }

    /// Asserts that the timer of this name is cancelled.
    ///
    /// ```
    /// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
    /// # use {booking::*, phalanx_actors::prelude::*};
    /// testkit::given::<Booking>([booked("12a", "ada")])
    ///     .when(BookingCommand::Pay {})
    ///     .then_cancels("expiry");
    /// ```
    ///
    /// # Panics
    /// When it is not.
    #[track_caller]
    pub fn then_cancels(self, name: &str) -> Self {
        let wanted = format!("cancel the timer `{name}`");
        self.then_has(&wanted, |effects| effects.cancel(name))
    }

    /// Asserts that this value is claimed.
    ///
    /// ```
    /// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
    /// # use {booking::*, phalanx_actors::prelude::*};
    /// testkit::given::<Booking>([])
    ///     .when(book("12a", "ada"))
    ///     .then_claims("guest", "ada");
    /// ```
    ///
    /// # Panics
    /// When it is not.
    #[track_caller]
    pub fn then_claims(self, namespace: &str, value: &str) -> Self {
        self.then_has(&format!("claim {value:?} in `{namespace}`"), |effects| {
            effects.claim(namespace, value);
        })
    }

    /// Asserts that this value is released.
    ///
    /// ```
    /// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
    /// # use {booking::*, phalanx_actors::prelude::*};
    /// testkit::given::<Booking>([booked("12a", "ada")])
    ///     .when(BookingCommand::Expire {})
    ///     .then_releases("guest", "ada");
    /// ```
    ///
    /// # Panics
    /// When it is not.
    #[track_caller]
    pub fn then_releases(self, namespace: &str, value: &str) -> Self {
        let wanted = format!("release {value:?} in `{namespace}`");
        self.then_has(&wanted, |effects| effects.release(namespace, value))
    }

    /// Asserts that the aggregate of type `T` with this id is to be erased.
    ///
    /// # Panics
    /// When it is not.
    #[track_caller]
    pub fn then_erases<T: Aggregate>(self, id: &str) -> Self {
        self.then_has(&format!("erase {}/{id}", T::TYPE), |effects| {
            effects.erase::<T>(id);
        })
    }

    /// Asserts that this aggregate is to be erased at this time.
    ///
    /// # Panics
    /// When it is not.
    #[track_caller]
    pub fn then_erases_at(self, at: Timestamp) -> Self {
        let wanted = format!("erase the aggregate at {at}");
        self.then_has(&wanted, |effects| effects.erase_at(at))
    }

    /// Asserts that the command produced the effect that `make` adds.
    #[expect(clippy::panic, reason = "a test kit reports by panicking")]
    #[track_caller]
    fn then_has(self, wanted: &str, make: impl FnOnce(&mut Effects<'_, A>)) -> Self {
        let mut expected = Effects::new(&self.after.context());
        make(&mut expected);
        let expected = match expected.finish() {
            Ok(expected) => expected,
            Err((_, error)) => panic!("invalid expectation ({wanted}): {error}"),
        };
        let is_there = |expected: &Action| self.effects.iter().any(|a| is_same(a, expected));
        assert!(
            expected.iter().all(|effect| is_there(&effect.action)),
            "expected the command to {wanted}, but {}",
            self.summary()
        );
        self
    }

    /// Describes the actual outcome, for failure messages.
    fn summary(&self) -> String {
        if let Err(rejection) = &self.result {
            return format!("it was rejected: {rejection}");
        }
        if self.effects.is_empty() {
            return "it has no effects".to_owned();
        }
        let mut text = "its effects are:".to_owned();
        for action in &self.effects {
            let _infallible = write!(text, "\n  {}", describe(action));
        }
        text
    }
}

/// Whether two actions are equal, ignoring the commands that report their outcome back to the sender.
fn is_same(a: &Action, b: &Action) -> bool {
    // Also compare the bodies as parsed JSON, because a map may serialize its entries in any order.
    let fields = |command: &JsonCommand| serde_json::from_str(&command.body).ok();
    let is_same_body = |a: &JsonCommand, b: &JsonCommand| {
        a.body == b.body || fields(a).is_some_and(|a: serde_json::Value| Some(a) == fields(b))
    };
    match (a, b) {
        (Action::Deliver(a), Action::Deliver(b)) => {
            (&a.target, &a.timer, &a.command.name) == (&b.target, &b.timer, &b.command.name)
                && a.cron() == b.cron()
                && is_same_body(&a.command, &b.command)
        }
        _ => a == b,
    }
}

fn describe(action: &Action) -> String {
    let delivery = match action {
        Action::Cancel(name) => return format!("cancel the timer `{name}`"),
        Action::Deliver(delivery) => delivery,
    };
    let (JsonCommand { name, body }, target) = (&delivery.command, &delivery.target);
    match &delivery.timer {
        Some(timer) => {
            let due = Timestamp::from_microsecond(timer.due_us).unwrap_or(Timestamp::MAX);
            let due = delivery.cron().map_or(due.to_string(), |it| {
                format!("`{}` in {}", it.expression, it.zone)
            });
            format!("set the timer `{}` to {due} with {name} {body}", timer.name)
        }
        None if target.aggregate_type() == Claim::TYPE => {
            let verb = name.to_lowercase();
            format!("{verb} a value with the hash {}", target.id())
        }
        None if delivery.call_name().is_some() => format!("call `{name}` with {body}"),
        None if delivery.command.transaction().is_some() => format!("send {name} {body}"),
        None => format!("send {name} {body} to {target}"),
    }
}
