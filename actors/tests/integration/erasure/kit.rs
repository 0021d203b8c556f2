//! Erasure in the test kit.

use std::time::Duration;

use phalanx_actors::prelude::*;

use super::{Erasable, OWES};
use crate::booking::{Booking, Seat, SeatCommand, book};
use crate::support::tally::{Command, Event};

fn add(amount: i64) -> Command {
    Command::Add { amount }
}

#[test]
fn the_hook_is_tested_with_its_effects() {
    testkit::given::<Erasable>([Event::Added { amount: -1 }])
        .when_erased()
        .then_refused(OWES)
        .when(add(8))
        .then([Event::Added { amount: 8 }])
        .when_erased()
        .then_erased()
        .then_erases::<Erasable>("child");
    testkit::given::<Erasable>([Event::Added { amount: 60 }])
        .when(Command::Count {})
        .then_erases_at(Timestamp::from_second(60).unwrap());
}

#[test]
#[should_panic(expected = "sets a timer")]
fn a_timer_in_the_hook_is_reported() {
    let given = testkit::given::<Erasable>([Event::Added { amount: 13 }]);
    given.when_erased().then_erased();
}

#[test]
fn an_erasure_cascades_to_what_allows_it() {
    for (total, cascades) in [(1, true), (-1, false)] {
        let mut world = testkit::world().aggregate::<Erasable>();
        world.send::<Erasable>("a", add(7)).unwrap();
        world.send::<Erasable>("child", add(total)).unwrap();
        assert_eq!(world.erase::<Erasable>("a"), Ok(()));
        assert_eq!(world.events::<Erasable>("a"), []);
        assert_eq!(world.is_erased::<Erasable>("child"), cascades);
        let expected = if cascades { Ok(()) } else { Err(OWES) };
        assert_eq!(world.erase::<Erasable>("child"), expected);
    }
}

#[test]
fn retention_erases_on_time_unless_it_is_cancelled() {
    let mut world = testkit::world().aggregate::<Erasable>();
    for id in ["a", "b"] {
        world.send::<Erasable>(id, add(60)).unwrap();
        world.send::<Erasable>(id, Command::Count {}).unwrap();
    }
    world
        .send::<Erasable>("b", Command::Take { amount: 1 })
        .unwrap();
    world.advance(Duration::from_secs(59));
    assert!(!world.is_erased::<Erasable>("a"));
    world.advance(Duration::from_secs(1));
    assert!(world.is_erased::<Erasable>("a") && !world.is_erased::<Erasable>("b"));
}

#[test]
fn a_released_claim_is_free_again() {
    let mut world = testkit::world().aggregate::<Booking>().aggregate::<Seat>();
    world.send::<Booking>("b-1", book("12a", "ada")).unwrap();
    assert_eq!(world.erase::<Booking>("b-1"), Ok(()));
    world.send::<Booking>("b-2", book("12b", "ada")).unwrap();
    assert_eq!(world.state::<Booking>("b-2").problem, None);
}

#[test]
fn an_effect_for_an_erased_aggregate_is_rejected() {
    let forward = |_: &_, _: &_, effects: &mut Effects<'_, Seat>| {
        effects.send::<Erasable>("a", add(1));
    };
    let mut world = testkit::world()
        .aggregate::<Erasable>()
        .reactor::<Seat>("forward", forward);
    world.send::<Erasable>("a", add(1)).unwrap();
    world.erase::<Erasable>("a").unwrap();
    world.send::<Seat>("12a", SeatCommand::Reserve {}).unwrap();
    assert_eq!(world.events::<Erasable>("a"), []);
}

#[test]
#[should_panic(expected = "tally/a is erased")]
fn a_command_for_an_erased_aggregate_is_reported() {
    let mut world = testkit::world().aggregate::<Erasable>();
    world.send::<Erasable>("a", add(1)).unwrap();
    world.erase::<Erasable>("a").unwrap();
    world.send::<Erasable>("a", add(1)).unwrap();
}
