//! Transactions in the test kit's world.

use std::time::Duration;

use phalanx_actors::prelude::*;
use phalanx_actors::testkit::{TransactionError, World};

use crate::booking::{Booking, Seat, SeatCommand, book, booked};

/// Books a seat as `booking`, and reserves a second one directly.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct BookTwo {
    booking: String,
    second: String,
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
enum BookTwoRejection {
    #[error("the box office has closed")]
    Closed,
}

impl Transaction for BookTwo {
    const NAME: &'static str = "BookTwo";
    type Rejection = BookTwoRejection;

    fn participants(&self, all: &mut Participants) {
        all.add::<Booking>(&self.booking);
        if self.second != "hall!unnamed" {
            all.add::<Seat>(&self.second);
        }
    }

    fn decide(self, tx: &mut Tx<'_>) -> Result<(), Abort<BookTwoRejection>> {
        tx.send::<Booking>(&self.booking, book("hall!1", "ada"))?;
        tx.send::<Seat>(&self.second, SeatCommand::Reserve {})?;
        if tx.now().as_second() >= 60 {
            return Err(BookTwoRejection::Closed.into());
        }
        Ok(())
    }
}

fn book_two(booking: &str, second: &str) -> BookTwo {
    let (booking, second) = (booking.to_owned(), second.to_owned());
    BookTwo { booking, second }
}

fn hall() -> World {
    testkit::world().aggregate::<Booking>().aggregate::<Seat>()
}

#[test]
fn effects_timers_and_reactors_follow_a_transaction() {
    let mut world = hall().reactor::<Seat>("distance", |_, _, effects| {
        if effects.aggregate_id() == "hall!2" {
            effects.send::<Seat>("hall!3", SeatCommand::Reserve {});
        }
    });
    assert_eq!(world.transact(book_two("hall!b", "hall!2")), Ok(()));
    assert_eq!(world.events::<Booking>("hall!b"), [booked("hall!1", "ada")]);
    for seat in ["hall!1", "hall!2", "hall!3"] {
        assert!(world.state::<Seat>(seat).is_reserved, "{seat}");
    }
    world.advance(Duration::from_secs(900));
    assert!(world.state::<Booking>("hall!b").is_expired);
}

#[test]
fn a_rejected_transaction_stores_nothing_and_sets_nothing_off() {
    let mut world = hall();
    let reserved = world.send::<Seat>("hall!2", SeatCommand::Reserve {});
    assert!(reserved.is_ok());
    let code = "taken".to_owned();
    assert_eq!(
        world.transact(book_two("hall!b", "hall!2")),
        Err(TransactionError::CommandRejected { index: 1, code })
    );
    world.advance(Duration::from_secs(60));
    assert_eq!(
        world.transact(book_two("hall!b", "hall!3")),
        Err(TransactionError::Rejected(BookTwoRejection::Closed))
    );
    world.advance(Duration::from_secs(900));
    assert_eq!(world.events::<Booking>("hall!b"), []);
    assert_eq!(world.events::<Seat>("hall!1"), []);
    assert_eq!(world.events::<Seat>("hall!3"), []);
}

#[test]
#[should_panic(expected = "booking/b and seat/2 share no partition")]
fn participants_need_a_partition() {
    hall().transact(book_two("b", "2")).unwrap();
}

#[test]
fn one_shard_is_one_partition() {
    let mut world = hall().one_shard();
    assert_eq!(world.transact(book_two("b", "2")), Ok(()));
    assert!(world.state::<Seat>("2").is_reserved);
}

#[test]
#[should_panic(expected = "uses seat/hall!unnamed, which its `participants` does not name")]
fn an_aggregate_that_was_not_named_is_out_of_reach() {
    hall().transact(book_two("hall!b", "hall!unnamed")).unwrap();
}

/// Reserves the seat `trigger`, whose reactor sends `BookTwo` as the id says: `now`, by `timer` or by `cron`.
fn sending(trigger: &str) -> World {
    let mut world = hall()
        .transaction::<BookTwo>()
        .reactor::<Seat>("send", |_, _, effects| {
            let (sent, at) = (
                book_two("hall!b", "hall!2"),
                effects.now() + Duration::from_secs(30),
            );
            match effects.aggregate_id() {
                "hall!now" => _ = effects.transact(sent),
                "hall!timer" => effects.timer_transaction("t", at, sent),
                "hall!cron" | "other!cron" => {
                    effects.cron_transaction("t", "30 * * * * *", "UTC", sent)
                }
                _ => {}
            }
        });
    assert!(world.send::<Seat>(trigger, SeatCommand::Reserve {}).is_ok());
    world
}

#[test]
fn effects_and_timers_send_transactions() {
    for trigger in ["hall!now", "hall!timer", "hall!cron"] {
        let mut world = sending(trigger);
        assert_eq!(
            world.state::<Seat>("hall!2").is_reserved,
            trigger == "hall!now"
        );
        world.advance(Duration::from_secs(30));
        assert_eq!(world.events::<Booking>("hall!b"), [booked("hall!1", "ada")]);
    }
}

#[test]
#[should_panic(expected = "seat/other!cron share no partition")]
fn a_timers_transaction_stays_in_the_partition_of_its_owner() {
    sending("other!cron").advance(Duration::from_secs(30));
}
