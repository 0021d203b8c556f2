//! The built-in erase command, and what an aggregate answers after it.

mod kit;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use phalanx_actors::format::effects::{self, Change};
use phalanx_actors::format::erasure::{self, ERASE_COMMAND};
use phalanx_actors::format::lasting::{Cause, Outcome};
use phalanx_actors::format::record::{Draft, Record, RecordHead, RecordView};
use phalanx_actors::names::Position;
use phalanx_actors::prelude::*;
use phalanx_actors::replay::erasure::last_record;
use phalanx_actors::replay::history::{At, Comparison};
use phalanx_actors::request::{Answer, CommandRequest, Failure, FailureKind, Origin, Precondition};
use phalanx_actors::runtime::transaction::{TransactionAnswer, TransactionEnvelope};
use serde_json::json;
use tokio::task::JoinHandle;

use crate::support::tally::{Command, Event, Rejection, State};
use crate::support::{
    Options, Tally, World, accepted, add, command, dry_run, failed, settle, soon, stream, take,
    with_key,
};

const OWES: &str = "it is below zero";

/// A tally whose total decides what its erasure does.
#[derive(Debug)]
struct Erasable;

impl Aggregate for Erasable {
    const TYPE: &'static str = "tally";
    const DESCRIPTION: &'static str = "A counter that can be erased.";
    type State = State;
    type Command = Command;
    type Event = Event;
    type Rejection = Rejection;

    fn decide(
        state: &State,
        command: Command,
        context: &Context<'_>,
    ) -> Result<Vec<Event>, Rejection> {
        Tally::decide(state, command, context)
    }

    fn evolve(state: &mut State, event: &Event) {
        Tally::evolve(state, event);
    }

    fn effects(_: &State, event: &Event, effects: &mut Effects<'_, Self>) {
        match event {
            Event::Counted { total } => effects.erase_at(Timestamp::from_second(*total).unwrap()),
            Event::Taken { .. } => effects.cancel_erasure(),
            _ => {}
        }
    }

    fn erase(state: &State, effects: &mut Effects<'_, Self>) -> Result<(), &'static str> {
        match state.total {
            ..0 => return Err(OWES),
            7 => {
                effects
                    .erase::<Self>("child")
                    .public_replies()
                    .rejected(Command::Nothing {});
            }
            13 => effects.timer("late", effects.now(), Command::Nothing {}),
            _ => {}
        }
        Ok(())
    }
}

/// `a` holds `total` after one event.
async fn holding(total: i64) -> World {
    let mut options = Options {
        state_cache_bytes: 1 << 20,
        ..Options::default()
    };
    options.residency.idle_ns = 1;
    options.residency.snapshot_every_events = 2;
    let world = World::build_of::<Erasable>(1, Arc::default(), options).await;
    world.lead(1).await;
    accepted(world.ask("a", with_key("first", add(total))).await);
    world
}

fn plain() -> CommandRequest {
    command("", "")
}

fn start(world: &World, id: &str, request: CommandRequest) -> JoinHandle<Answer> {
    let (model, stream) = (world.model.clone(), stream(id));
    tokio::spawn(async move { model.command(stream, request).await })
}

async fn erase(world: &World, id: &str, request: CommandRequest) -> Answer {
    soon(start(world, id, request.into_erasure())).await
}

fn caused(key: &str, request: CommandRequest) -> CommandRequest {
    let cause = Cause {
        event_id: "tally/source/1".to_owned(),
        correlation_id: "c".to_owned(),
        depth: 1,
        timer_due_us: None,
        position: Position {
            shard: 0,
            number: 1,
        },
    };
    with_key(key, request).lasting(Some(cause), None)
}

/// Delivers an effect, and returns the code of its rejection and the position of its outcome.
async fn deliver(world: &World, id: &str, key: &str, request: CommandRequest) -> (String, u64) {
    let reply = accepted(soon(start(world, id, caused(key, request))).await);
    let outcome = Outcome::of(&reply).unwrap();
    let code = outcome.refusal.as_ref().map_or("", |it| it.code());
    (code.to_owned(), outcome.position.number)
}

async fn transact(world: &World, request: CommandRequest) -> TransactionAnswer {
    let transaction = TransactionEnvelope::new(request);
    world.model.transact(None, transaction).await
}

#[track_caller]
fn assert_erased(answer: Answer) {
    assert!(
        matches!(&answer, Answer::Failed(it) if it.is_erased()),
        "{answer:?}"
    );
}

#[track_caller]
fn assert_gone<T: std::fmt::Debug>(read: Result<T, Failure>) {
    assert!(read.as_ref().is_err_and(Failure::is_erased), "{read:?}");
}

#[tokio::test]
async fn nothing_of_an_erased_aggregate_is_served_by_any_later_actor() {
    let world = holding(1).await;
    world.replicator.has_lease.store(true, Ordering::Relaxed);
    accepted(world.ask("a", add(1)).await);
    // Put the state into a snapshot, the state cache and the cached JSON.
    world.passivate_idle().await;
    assert_eq!(world.total("a").await, 2);
    assert!(world.journal.snapshot(&stream("a")).is_some());
    let first = accepted(erase(&world, "a", plain()).await);
    assert_eq!(
        (first.sequence_number, first.position.number, first.replayed),
        (3, 3, false)
    );
    for round in 0..3 {
        assert_erased(soon(world.send_read("a")).await);
        for request in [add(1), dry_run(add(1)), with_key("first", add(1))] {
            assert_erased(world.ask("a", request).await);
        }
        let lasting = with_key("inbox", add(1)).lasting(None, None);
        assert_erased(soon(start(&world, "a", lasting)).await);
        let again = accepted(erase(&world, "a", with_key("other", plain())).await);
        assert_eq!(
            (again.sequence_number, again.position, again.replayed),
            (3, first.position, true)
        );
        match round {
            0 => world.passivate_idle().await,
            _ => world.lead(round + 1).await,
        }
    }
    assert_eq!(world.journal.last_position(), 3);
}

#[tokio::test]
async fn its_past_is_gone_and_no_fault() {
    let world = holding(1).await;
    accepted(world.ask("a", add(1)).await);
    accepted(erase(&world, "a", plain()).await);
    let (model, a) = (&world.model, stream("a"));
    for from in [1, 3, 4] {
        assert_gone(model.history(&a, from, 1, 1024).await);
    }
    for at in [
        At::Sequence(0),
        At::Sequence(1),
        At::Sequence(2),
        At::Time(Timestamp::MIN),
    ] {
        assert_gone(model.state_at(&a, at).await);
    }
    let insert = json!({"insert": [{"after_sequence": 0, "type": "Added", "data": {"amount": 1}}]});
    assert_gone(
        model
            .compare(&a, &Comparison::WhatIf(insert.to_string().into()))
            .await,
    );
    assert_gone(
        model
            .compare(&a, &Comparison::Between { from: 1, to: 2 })
            .await,
    );
    let (types, journal) = (model.current_types(), &*world.journal);
    let checked = types.verify(journal, 0, &a).unwrap().unwrap();
    assert_eq!((checked.events, checked.failure), (0, None));
    let saved = journal.snapshots_saved.load(Ordering::Relaxed);
    let mut refresh = types.refresh_snapshots(0, &a, 3, 1).unwrap();
    assert!(!refresh.step(journal).unwrap());
    assert_eq!(journal.snapshots_saved.load(Ordering::Relaxed), saved);
    let tombstone = journal.log().pop().unwrap();
    assert!(types.events(0, &tombstone).unwrap().is_empty());
}

#[tokio::test]
async fn no_answer_tells_of_a_tombstone_before_its_commit() {
    let world = holding(1).await;
    world.replicator.hold();
    let erasing = start(&world, "a", plain().into_erasure());
    settle().await;
    let (read, repeat) = (
        world.send_read("a"),
        start(&world, "a", plain().into_erasure()),
    );
    settle().await;
    assert!(!erasing.is_finished() && !read.is_finished() && !repeat.is_finished());
    world.replicator.let_go();
    assert_erased(soon(read).await);
    assert_eq!(
        accepted(soon(erasing).await).position,
        accepted(soon(repeat).await).position
    );
}

#[tokio::test]
async fn an_erasure_that_does_not_pass_stores_nothing() {
    let world = holding(1).await;
    accepted(world.ask("owing", add(-1)).await);
    accepted(world.ask("timer", add(13)).await);
    let refused = erase(&world, "owing", plain()).await;
    assert!(
        matches!(&refused, Answer::Rejected { code, detail, .. } if code == "erasure-refused" && detail == OWES)
    );
    let mistake = erase(&world, "timer", plain()).await;
    assert!(matches!(&mistake, Answer::Failed(it) if it.detail.contains("sets a timer")));
    assert!(matches!(
        erase(&world, "unknown", plain()).await,
        Answer::NotFound
    ));
    let outdated = CommandRequest {
        precondition: Precondition::AtSequence(2),
        ..plain()
    };
    assert!(matches!(
        erase(&world, "a", outdated).await,
        Answer::SequenceMismatch { .. }
    ));
    assert!(matches!(
        erase(&world, "a", with_key("first", plain())).await,
        Answer::KeyReused
    ));
    assert_eq!(
        accepted(erase(&world, "a", dry_run(plain())).await).sequence_number,
        2
    );
    let journal = &world.journal;
    journal.full.store(true, Ordering::Release);
    assert_eq!(
        failed(erase(&world, "a", plain()).await),
        FailureKind::StorageFull
    );
    journal.full.store(false, Ordering::Release);
    assert_eq!((journal.last_position(), world.total("a").await), (3, 1));
}

#[tokio::test]
async fn a_type_without_the_hook_refuses() {
    let world = World::new(Options::default()).await;
    accepted(world.ask("a", add(1)).await);
    let refused = erase(&world, "a", plain()).await;
    assert!(matches!(&refused, Answer::Rejected { code, .. } if code == "erasure-refused"));
}

#[tokio::test]
async fn a_client_cannot_erase_by_a_command_or_a_transaction() {
    let world = holding(1).await;
    let answer = world.ask("a", command(ERASE_COMMAND, "{}")).await;
    assert_eq!(failed(answer), FailureKind::UnknownCommand);
    let item = json!({"aggregate_type": "tally", "aggregate_id": "a", "command": ERASE_COMMAND, "body": {}});
    let answer = transact(
        &world,
        command("", &json!({"commands": [item]}).to_string()),
    )
    .await;
    assert!(
        matches!(answer, TransactionAnswer::Invalid(_)),
        "{answer:?}"
    );
    assert_eq!(world.total("a").await, 1);
}

#[tokio::test]
async fn an_effect_keeps_the_outcome_that_it_had_before_the_tombstone() {
    let world = holding(1).await;
    let late = || CommandRequest {
        origin: Origin::said(Some("grace".to_owned()), None),
        ..add(5)
    };
    let (done, rejected) = ((String::new(), 2), ("not-enough".to_owned(), 3));
    assert_eq!(deliver(&world, "a", "done", add(5)).await, done);
    assert_eq!(deliver(&world, "a", "rejected", take(99)).await, rejected);
    accepted(erase(&world, "a", plain()).await);
    deliver(&world, "a", "late", late()).await;
    // The late receipt must hold nothing of its request, because the purge may have finished already.
    let receipt = world.journal.log().pop().unwrap();
    let head = RecordView::open(&receipt.bytes).unwrap().head;
    assert_eq!((head.command, head.fingerprint), ("", [0; 16]));
    assert!(!receipt.bytes.windows(5).any(|bytes| bytes == b"grace"));
    for term in [2, 3] {
        assert_eq!(deliver(&world, "a", "done", add(5)).await, done);
        assert_eq!(deliver(&world, "a", "rejected", take(99)).await, rejected);
        assert_eq!(
            deliver(&world, "a", "late", late()).await,
            ("aggregate-erased".to_owned(), 5)
        );
        world.lead(term).await;
        world.journal.purge();
    }
}

#[tokio::test]
async fn a_cascade_is_stored_with_the_tombstone_and_always_has_an_outcome() {
    let world = holding(7).await;
    accepted(erase(&world, "a", plain()).await);
    let changes = effects::changes(&world.journal.log()[1]).unwrap();
    let [Change::Add(effect)] = &changes[..] else {
        panic!("{changes:?}");
    };
    assert_eq!(
        (effect.id.to_string(), &effect.delivery.target),
        ("tally:a:2:0".to_owned(), &stream("child"))
    );
    let sent = &effect.delivery.command;
    let cascade = || command(&sent.name, &sent.body);
    assert_eq!(
        deliver(&world, "child", "1", cascade()).await.0,
        "aggregate-not-found"
    );
    accepted(world.ask("child", add(-1)).await);
    assert_eq!(
        deliver(&world, "child", "2", cascade()).await.0,
        "erasure-refused"
    );
    accepted(world.ask("child", add(1)).await);
    for (key, position) in [("3", 7), ("4", 8), ("3", 7)] {
        assert_eq!(
            deliver(&world, "child", key, cascade()).await,
            (String::new(), position)
        );
    }
    assert_erased(soon(world.send_read("child")).await);
}

#[tokio::test]
async fn a_retention_timer_erases_once() {
    let world = holding(60).await;
    accepted(world.ask("a", command("Count", "{}")).await);
    let changes = effects::changes(&world.journal.log()[1]).unwrap();
    let [Change::Add(effect)] = &changes[..] else {
        panic!("{changes:?}");
    };
    let timer = Some((erasure::ERASE_TIMER.to_owned(), effect.id.clone()));
    let cause = Cause {
        event_id: "tally/a/2".to_owned(),
        correlation_id: "c".to_owned(),
        depth: 1,
        timer_due_us: effect.delivery.timer.as_ref().map(|timer| timer.due_us),
        position: Position {
            shard: 0,
            number: 2,
        },
    };
    let fire = |key: &str| {
        let request = with_key(key, command(ERASE_COMMAND, "{}"));
        start(
            &world,
            "a",
            request.lasting(Some(cause.clone()), timer.clone()),
        )
    };
    world.clock.set_wall_us(60_000_000);
    assert_eq!(accepted(soon(fire("due")).await).position.number, 3);
    assert!(accepted(soon(fire("stale")).await).events.is_empty());
    assert_eq!(world.journal.last_position(), 3);
    assert_erased(soon(world.send_read("a")).await);
}

#[tokio::test]
async fn a_quarantined_aggregate_is_loaded_again_for_its_erasure() {
    let world = holding(1).await;
    let broken = world.ask("a", command("PanicInEvolve", "{}")).await;
    assert_eq!(failed(broken), FailureKind::Quarantined);
    assert_eq!(
        accepted(erase(&world, "a", plain()).await).sequence_number,
        2
    );
    assert_erased(soon(world.send_read("a")).await);
}

#[tokio::test]
async fn an_aggregate_whose_events_do_not_fold_is_not_erased_without_its_hook() {
    let original = holding(1).await.journal.log().remove(0);
    let head = RecordHead {
        flags: 0,
        ..RecordView::open(&original.bytes).unwrap().head
    };
    let poison = Draft::new(&head, 1, &[Event::Poison {}]).unwrap().finish(1);
    let world = World::build_of::<Erasable>(1, Arc::default(), Options::default()).await;
    (world.journal).commit(&[Record::from_stored(poison).unwrap()]);
    world.lead(1).await;
    let cascade = caused("cascade", command(ERASE_COMMAND, "{}"));
    for request in [plain().into_erasure(), cascade] {
        let answer = soon(start(&world, "a", request)).await;
        assert_eq!(failed(answer), FailureKind::Quarantined);
    }
    assert_eq!(world.journal.last_position(), 1);
}

#[tokio::test]
async fn a_transaction_with_an_erased_participant_is_gone_even_as_a_retry() {
    let item = |id: &str| json!({"aggregate_type": "tally", "aggregate_id": id, "command": "Add", "body": {"amount": 1}});
    let list = command("", &json!({"commands": [item("a"), item("b")]}).to_string());
    for (erased, other) in [("a", "b"), ("b", "a")] {
        let world = holding(1).await;
        let first = transact(&world, with_key("k", list.clone())).await;
        assert!(
            matches!(first, TransactionAnswer::Accepted { .. }),
            "{first:?}"
        );
        accepted(erase(&world, erased, plain()).await);
        let total = world.total(other).await;
        for (is_purged, next_term) in [(false, 2), (false, 3), (true, 4)] {
            if is_purged {
                world.journal.purge();
            }
            for key in ["k", "new"] {
                let answer = transact(&world, with_key(key, list.clone())).await;
                let is_key_used = is_purged || key == "k";
                assert!(
                    matches!(&answer, TransactionAnswer::Failed(it)
                        if it.kind == FailureKind::Erased { is_key_used }),
                    "{answer:?}"
                );
            }
            world.lead(next_term).await;
        }
        assert_eq!(world.total(other).await, total);
    }
}

#[tokio::test]
async fn a_stub_without_a_tombstone_means_erased() {
    let original = holding(1).await.journal.log().remove(0);
    let world = World::build_of::<Erasable>(1, Arc::default(), Options::default()).await;
    world.journal.commit(&[erasure::stub(&original).unwrap()]);
    world.lead(1).await;
    assert_erased(world.ask("a", add(1)).await);
    assert_gone(world.model.history(&stream("a"), 1, 10, 1024).await);
}

#[tokio::test]
async fn the_last_record_is_found_in_few_reads_at_every_length() {
    let world = holding(1).await;
    let (journal, a) = (&*world.journal, stream("a"));
    assert_eq!(last_record(journal, 0, &stream("b")).await.unwrap(), None);
    for times in (1..=3).cycle().take(100) {
        let body = json!({"amount": 1, "times": times}).to_string();
        accepted(world.ask("a", command("AddMany", &body)).await);
        let reads = journal.reads.load(Ordering::Relaxed);
        assert_eq!(
            last_record(journal, 0, &a).await.unwrap(),
            journal.log().pop()
        );
        assert!(journal.reads.load(Ordering::Relaxed) - reads <= 17);
    }
}

#[tokio::test]
async fn a_purge_record_names_its_streams() {
    let world = holding(1).await;
    let (leadership, journal) = (world.model.leadership(0).unwrap(), &world.journal);
    leadership
        .purge(vec![stream("a")].into(), Vec::new())
        .await
        .unwrap();
    assert_eq!(
        erasure::purge(&journal.log()[1]).unwrap().streams,
        [stream("a")]
    );
}

#[tokio::test]
async fn a_filter_of_keys_knows_the_outcomes_from_before_and_after_the_tombstone() {
    let world = holding(1).await;
    assert!(crate::key_filter::gets_filter(&world, "a").await);
    let deliver = |key: &str| soon(start(&world, "a", caused(key, add(1))));
    accepted(deliver("before").await);
    accepted(erase(&world, "a", plain()).await);
    accepted(deliver("after").await);
    world.journal.purge();
    for key in ["before", "after"] {
        assert!(accepted(deliver(key).await).replayed, "{key}");
    }
}
