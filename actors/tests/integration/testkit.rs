//! The test kit's support for effects: what passes, and what a failure says.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::Timestamp;
use phalanx_actors::testkit::{Outcome, World, given, world};

use crate::booking::{Booking, BookingCommand, BookingEvent, Seat, SeatCommand, book, booked};

const MINUTE: Duration = Duration::from_mins(1);

fn minute(number: i64) -> Timestamp {
    Timestamp::from_second(number * 60).unwrap()
}

fn bookings() -> World {
    world().aggregate::<Booking>().aggregate::<Seat>()
}

fn booking() -> Outcome<Booking> {
    given::<Booking>([]).when(book("12a", "ada"))
}

#[track_caller]
pub(crate) fn panics<T>(words: &str, test: impl FnOnce() -> T) {
    let panic = catch_unwind(AssertUnwindSafe(test)).err().expect("a panic");
    let message = panic.downcast::<String>().unwrap();
    assert!(message.contains(words), "{message}");
}

#[test]
fn assertions_about_effects_chain() {
    booking()
        .then_sends::<Seat>("12a", SeatCommand::Reserve {})
        .then_claims("guest", "ada")
        .then_sets_timer("expiry", minute(15), BookingCommand::Expire {})
        .then([booked("12a", "ada")])
        .advance(MINUTE)
        .when(BookingCommand::Pay {})
        .then_cancels("expiry")
        .then_sends_nothing()
        .then([BookingEvent::Paid {}]);
}

#[test]
fn an_assertion_that_does_not_hold_lists_the_effects() {
    let (sent, expire) = ("send Reserve {} to seat/12a", || BookingCommand::Expire {});
    panics(sent, || {
        booking().then_sends::<Seat>("12b", SeatCommand::Reserve {})
    });
    panics(sent, || booking().then_sends_nothing());
    panics(sent, || booking().then_sends::<Booking>("test-1", expire()));
    panics(sent, || {
        booking().then_sets_timer("expiry", minute(14), expire())
    });
    panics(sent, || {
        booking().then_sets_timer("other", minute(15), expire())
    });
    panics(sent, || {
        booking().then_sets_timer("expiry", minute(15), BookingCommand::Pay {})
    });
    panics(sent, || booking().then_cancels("expiry"));
    panics(sent, || booking().then_claims("guest", "grace"));
    panics(sent, || booking().then_claims("other", "ada"));
    panics(sent, || booking().then_releases("guest", "ada"));
    panics("it was rejected: the booking has expired", || {
        let expired = given::<Booking>([BookingEvent::Expired {}]);
        expired.when(BookingCommand::Pay {}).then_cancels("expiry")
    });
}

#[test]
fn mistakes_panic_with_their_reason() {
    let invalid = "the id of the target `seat` is invalid";
    panics(invalid, || given::<Booking>([]).when(book("12 a", "ada")));
    panics(invalid, || {
        bookings().send::<Booking>("b", book("12 a", "ada"))
    });
    panics("\"b 1\" is not a valid id", || {
        bookings().send::<Booking>("b 1", book("12a", "ada"))
    });
    panics("no aggregate type `seat`", || {
        let mut world = world().aggregate::<Booking>();
        world.send::<Booking>("b", book("12a", "ada"))
    });
}

#[test]
fn a_claim_is_held_until_it_is_released() {
    let mut world = bookings();
    world.send::<Booking>("b-1", book("1", "ada")).unwrap();
    world.send::<Booking>("b-2", book("2", "ada")).unwrap();
    world.advance(15 * MINUTE);
    world.send::<Booking>("b-3", book("3", "ada")).unwrap();
    let problems = ["b-1", "b-2", "b-3"].map(|id| world.state::<Booking>(id).problem);
    assert_eq!(problems, [None, Some("value-taken".to_owned()), None]);
}

#[test]
fn timers_fire_in_order_at_their_times_unless_replaced_or_cancelled() {
    let fired = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&fired);
    let mut world = bookings().reactor::<Booking>("log", move |_, event, effects| {
        if *event == (BookingEvent::Expired {}) {
            let entry = (effects.aggregate_id().to_owned(), effects.now());
            log.lock().unwrap().push(entry);
        }
    });
    for id in ["a-replaced", "b-cancelled", "c-kept", "a-replaced"] {
        world.send::<Booking>(id, book(id, id)).unwrap();
        world.advance(MINUTE);
    }
    let pay = BookingCommand::Pay {};
    world.send::<Booking>("b-cancelled", pay).unwrap();
    world.advance(60 * MINUTE);
    let expected = [("c-kept", 17), ("a-replaced", 18)];
    let expected = expected.map(|(id, at)| (id.to_owned(), minute(at)));
    assert_eq!(*fired.lock().unwrap(), expected);
    assert_eq!(world.now(), minute(64));
}

#[test]
fn a_loop_ends_in_a_panic_and_a_periodic_timer_does_not() {
    let pay = || BookingCommand::Pay {};
    panics(
        "`Pay` from booking/b to booking/b is effect 101 in a row",
        || {
            let mut world = world().reactor::<Booking>("echo", move |_, _, effects| {
                effects.send::<Booking>("b", pay());
            });
            world.send::<Booking>("b", pay())
        },
    );
    panics("effect 1 in a row, and 100149 more", || {
        let mut world = world().reactor::<Booking>("branch", move |_, _, effects| {
            for _ in 0..400 {
                effects.send::<Booking>("b", pay());
            }
        });
        world.send::<Booking>("b", pay())
    });
    let periodic = |pause: Duration| {
        let mut world = world().reactor::<Booking>("tick", move |_, _, effects| {
            effects.timer("next", effects.now() + pause, pay());
        });
        world.send::<Booking>("b", pay()).unwrap();
        world.advance(200 * MINUTE);
        world.events::<Booking>("b").len()
    };
    assert_eq!(periodic(MINUTE), 201);
    panics("looks like a loop", || periodic(Duration::ZERO));
}
