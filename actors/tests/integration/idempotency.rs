//! An idempotency key stores its events only once, even across passivation and restarts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::*;
use phalanx_actors::request::{Accepted, Answer, CommandRequest, FailureKind, Precondition};

/// Formats every part of a reply that a client sees.
fn bytes(accepted: &Accepted) -> String {
    let events: Vec<_> = accepted
        .events
        .iter()
        .map(|e| {
            (
                e.event_type.clone(),
                e.sequence_number,
                e.data.as_ref().map(|d| d.get()),
            )
        })
        .collect();
    let Accepted {
        stream,
        sequence_number,
        position,
        created,
        ..
    } = accepted;
    format!("{stream} {sequence_number} {position} {created} {events:?}")
}

fn verbose(key: &str, amount: i64) -> CommandRequest {
    CommandRequest {
        representation: true,
        ..with_key(key, add(amount))
    }
}

#[tokio::test]
async fn a_retry_in_flight_joins_and_another_body_is_refused() {
    let world = World::new(Options::default()).await;
    world.replicator.hold();
    let first = world.send("a", with_key("k", add(1)));
    let joined = world.send("a", with_key("k", add(1)));
    let other = world.send("a", with_key("k", add(2)));
    let named = world.send("a", with_key("k", take(1)));
    let elsewhere = world.send("b", with_key("k", add(2)));
    settle().await;
    for waiting in [&first, &joined, &other, &named, &elsewhere] {
        assert!(!waiting.is_finished());
    }
    world.replicator.let_go();
    let (first, joined) = (accepted(soon(first).await), accepted(soon(joined).await));
    assert!(!first.replayed && joined.replayed);
    assert_eq!(bytes(&first), bytes(&joined));
    assert!(matches!(soon(other).await, Answer::KeyReused));
    assert!(matches!(soon(named).await, Answer::KeyReused));
    assert!(!accepted(soon(elsewhere).await).replayed);
    assert_eq!(world.journal.log().len(), 2);
}

#[tokio::test]
async fn the_stored_reply_is_the_same_from_memory_from_the_index_and_after_a_restart() {
    let world = World::new(Options::default()).await;
    world.journal.hold_index.store(true, Ordering::Release);
    let first = accepted(world.ask("a", verbose("k", 3)).await);
    assert!(first.created && !first.replayed);
    accepted(world.ask("a", add(4)).await);
    let from_memory = accepted(world.ask("a", verbose("k", 3)).await);
    // The retry may use different reply preferences.
    let plain = accepted(world.ask("a", with_key("k", add(3))).await);
    world.journal.index_all();
    let from_index = accepted(world.ask("a", verbose("k", 3)).await);
    world.lead(2).await;
    let next_term = accepted(world.ask("a", verbose("k", 3)).await);
    let again = World::on(Arc::clone(&world.journal), Options::default()).await;
    let restarted = accepted(again.ask("a", verbose("k", 3)).await);
    for replay in [from_memory, plain, from_index, next_term, restarted] {
        assert!(replay.replayed);
        assert_eq!(bytes(&replay), bytes(&first));
    }
    let reused = again.ask("a", verbose("k", 4)).await;
    assert!(matches!(reused, Answer::KeyReused));
    assert_eq!(again.total("a").await, 7);
}

#[tokio::test]
async fn many_retries_at_once_store_one_batch() {
    let world = World::new(Options::default()).await;
    let tasks: Vec<_> = (0..100)
        .map(|n| world.send("a", with_key("k", add(n % 2))))
        .collect();
    let mut fresh = 0;
    for task in tasks {
        match soon(task).await {
            Answer::Accepted(accepted) => fresh += u32::from(!accepted.replayed),
            Answer::KeyReused => {}
            other => panic!("{other:?}"),
        }
    }
    assert_eq!((fresh, world.journal.log().len()), (1, 1));
}

#[tokio::test]
async fn only_replies_with_events_are_kept() {
    let world = World::new(Options::default()).await;
    let refused = world.ask("a", with_key("k", take(1))).await;
    assert!(matches!(refused, Answer::Rejected { .. }));
    accepted(world.ask("a", add(1)).await);
    assert!(!accepted(world.ask("a", with_key("k", take(1))).await).replayed);
    let nothing = with_key("n", command("Nothing", "{}"));
    assert!(!accepted(world.ask("a", nothing).await).replayed);
    let nothing = with_key("n", command("Nothing", "{}"));
    assert!(!accepted(world.ask("a", nothing).await).replayed);
    // A retry's precondition is not checked again.
    let mut once = with_key("c", add(1));
    once.precondition = Precondition::AtSequence(2);
    accepted(world.ask("a", once).await);
    let mut once = with_key("c", add(1));
    once.precondition = Precondition::AtSequence(2);
    assert!(accepted(world.ask("a", once).await).replayed);
}

#[tokio::test]
async fn a_key_is_forgotten_when_its_time_is_up() {
    let world = World::new(Options::default()).await;
    accepted(world.ask("a", with_key("k", add(1))).await);
    world.clock.set_wall_us(999_999);
    assert!(accepted(world.ask("a", with_key("k", add(1))).await).replayed);
    world.clock.set_wall_us(1_000_000);
    let answer = accepted(world.ask("a", with_key("k", add(5))).await);
    assert!(!answer.replayed);
    assert!(accepted(world.ask("a", with_key("k", add(5))).await).replayed);
    assert_eq!(world.total("a").await, 6);
}

#[tokio::test]
async fn a_dry_run_stores_nothing_and_leaves_its_key_alone() {
    let world = World::new(Options::default()).await;
    let mut dry = dry_run(with_key("k", add(7)));
    dry.representation = true;
    let answer = accepted(world.ask("a", dry).await);
    assert_eq!((answer.sequence_number, answer.created), (1, false));
    assert_eq!(answer.events.len(), 1);
    assert!(world.journal.log().is_empty());
    assert!(matches!(soon(world.send_read("a")).await, Answer::NotFound));
    assert!(!accepted(world.ask("a", with_key("k", add(1))).await).replayed);
    let refused = world.ask("a", dry_run(take(2))).await;
    assert!(matches!(refused, Answer::Rejected { .. }));
    // A dry run with a used key gets the same answer as a real command.
    let other = world.ask("a", dry_run(with_key("k", add(9)))).await;
    assert!(matches!(other, Answer::KeyReused));
    assert!(accepted(world.ask("a", dry_run(with_key("k", add(1)))).await).replayed);
    assert_eq!((world.total("a").await, world.journal.log().len()), (1, 1));
}

#[tokio::test]
async fn preconditions_hold_against_what_came_before() {
    let world = World::new(Options::default()).await;
    let with = |precondition| CommandRequest {
        precondition,
        ..add(1)
    };
    let mismatch = |answer| match answer {
        Answer::SequenceMismatch {
            current_sequence_number,
        } => current_sequence_number,
        other => panic!("{other:?}"),
    };
    assert_eq!(
        mismatch(world.ask("a", with(Precondition::Exists)).await),
        0
    );
    assert_eq!(
        mismatch(world.ask("a", with(Precondition::AtSequence(1))).await),
        0
    );
    world.replicator.hold();
    let first = world.send("a", with(Precondition::Absent));
    let second = world.send("a", with(Precondition::Absent));
    let third = world.send("a", with(Precondition::AtSequence(1)));
    settle().await;
    assert!(
        !second.is_finished(),
        "it would tell of an uncommitted event"
    );
    world.replicator.let_go();
    accepted(soon(first).await);
    assert_eq!(mismatch(soon(second).await), 1);
    assert_eq!(accepted(soon(third).await).sequence_number, 2);
    accepted(world.ask("a", with(Precondition::Exists)).await);
    assert_eq!(mismatch(world.ask("a", with(Precondition::Never)).await), 3);
}

#[tokio::test]
async fn a_full_disk_refuses_what_would_be_stored_and_nothing_else() {
    refuses_what_would_be_stored_and_nothing_else(
        |journal| &journal.full,
        FailureKind::StorageFull,
    )
    .await;
}

#[tokio::test]
async fn a_disk_that_is_behind_refuses_what_would_be_stored_and_nothing_else() {
    refuses_what_would_be_stored_and_nothing_else(
        |journal| &journal.behind,
        FailureKind::Overloaded,
    )
    .await;
}

async fn refuses_what_would_be_stored_and_nothing_else(
    state: impl Fn(&MemoryJournal) -> &AtomicBool,
    kind: FailureKind,
) {
    let world = World::new(Options::default()).await;
    accepted(world.ask("a", with_key("k", add(1))).await);
    state(&world.journal).store(true, Ordering::Release);
    let answer = failed(world.ask("a", with_key("l", add(1))).await);
    assert_eq!(answer, kind);
    assert!(matches!(
        world.ask("a", take(9)).await,
        Answer::Rejected { .. }
    ));
    assert!(accepted(world.ask("a", with_key("k", add(1))).await).replayed);
    accepted(world.ask("a", dry_run(add(1))).await);
    accepted(world.ask("a", command("Nothing", "{}")).await);
    assert_eq!(world.total("a").await, 1);
    state(&world.journal).store(false, Ordering::Release);
    let answer = accepted(world.ask("a", with_key("l", add(1))).await);
    assert_eq!((answer.sequence_number, answer.replayed), (2, false));
    assert_eq!(world.model.in_flight(), 0);
}

#[tokio::test]
async fn time_never_runs_backwards_within_an_aggregate() {
    let world = World::new(Options::default()).await;
    world.clock.set_wall_us(5_000);
    accepted(world.ask("a", add(1)).await);
    world.clock.set_wall_us(1_000);
    accepted(world.ask("a", add(1)).await);
    world.lead(2).await;
    accepted(world.ask("a", add(1)).await);
    let times: Vec<i64> = world.journal.log().iter().map(|r| r.time_us).collect();
    assert_eq!(times, [5_000; 3]);
}

#[tokio::test]
async fn a_reply_is_a_replay_to_all_but_the_request_that_stored_it() {
    let world = World::new(Options::default()).await;
    let by = |request_id| {
        let request = CommandRequest {
            request_id,
            ..with_key("k", add(1))
        };
        world.send("a", request)
    };
    world.replicator.hold();
    let in_flight = [Some(7), Some(7), Some(8), None].map(by);
    settle().await;
    world.replicator.let_go();
    for (answer, is_replay) in in_flight.into_iter().zip([false, false, true, true]) {
        assert_eq!(accepted(soon(answer).await).replayed, is_replay);
    }
    world.step_down().await;
    world.lead(9).await;
    for (request_id, is_replay) in [(Some(7), false), (Some(8), true), (None, true)] {
        assert_eq!(accepted(soon(by(request_id)).await).replayed, is_replay);
    }
}

/// Sends `retry` three times: before `first` is indexed, afterwards, and after a restart.
async fn retried(first: CommandRequest, retry: CommandRequest) -> [Answer; 3] {
    let world = World::new(Options::default()).await;
    world.journal.hold_index.store(true, Ordering::Release);
    accepted(world.ask("a", first).await);
    let from_memory = world.ask("a", retry.clone()).await;
    world.journal.index_all();
    let from_index = world.ask("a", retry.clone()).await;
    let again = World::on(Arc::clone(&world.journal), Options::default()).await;
    let restarted = again.ask("a", retry).await;
    assert_eq!(world.journal.log().len(), 1);
    [from_memory, from_index, restarted]
}

#[tokio::test]
async fn every_spelling_of_a_body_and_of_a_key_is_a_retry() {
    let spellings = [
        ("pay-1", r#"{"amount":5,"times":1}"#),
        ("pay-1", r#"{"times":1,"amount":5}"#),
        (
            "pay-1",
            "\u{feff}{ \"\\u0061mount\": 5.0,\r\n \"times\": 1e0 }\n",
        ),
        ("\"pay-1\"", r#"{"amount": 5, "times": 1}"#),
    ];
    let request = |(key, body)| with_key(key, command("AddMany", body));
    for first in spellings {
        for retry in spellings {
            for answer in retried(request(first), request(retry)).await {
                assert!(accepted(answer).replayed, "{first:?} {retry:?}");
            }
        }
        for key in ["pay-1", "\"pay-1\""] {
            let other = (key, r#"{"times":5,"amount":1}"#);
            for answer in retried(request(first), request(other)).await {
                assert!(matches!(answer, Answer::KeyReused), "{first:?}");
            }
        }
    }
}
