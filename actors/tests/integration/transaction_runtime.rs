//! Transactions in the runtime: record groups, borrowed states, idempotency keys and limits.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Waker};

use phalanx_actors::format::{effects, group};
use phalanx_actors::replay::fold::Folded;
use phalanx_actors::replay::history::At;
use phalanx_actors::replay::ports::Proposed;
use phalanx_actors::request::{Accepted, Answer, CommandRequest, FailureKind, Origin};
use phalanx_actors::runtime::transaction::{TransactionAnswer, TransactionEnvelope};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::support::*;

fn item(id: &str, name: &str, body: Value) -> Value {
    json!({"aggregate_type": "tally", "aggregate_id": id, "command": name, "body": body})
}

fn adding(id: &str, amount: i64) -> Value {
    item(id, "Add", json!({"amount": amount}))
}

fn taking(id: &str, amount: i64) -> Value {
    item(id, "Take", json!({"amount": amount}))
}

fn condition(id: &str, sequence_number: u64) -> Value {
    json!({"aggregate_type": "tally", "aggregate_id": id, "if_match": sequence_number})
}

fn list(items: &[Value]) -> CommandRequest {
    command("", &json!({"commands": items}).to_string())
}

fn transfer(from: &str, to: &str, amount: i64) -> CommandRequest {
    list(&[taking(from, amount), adding(to, amount)])
}

fn start(world: &World, request: CommandRequest) -> JoinHandle<TransactionAnswer> {
    let (model, transaction) = (world.model.clone(), TransactionEnvelope::new(request));
    tokio::spawn(async move { model.transact(None, transaction).await })
}

async fn transact(world: &World, request: CommandRequest) -> TransactionAnswer {
    soon(start(world, request)).await
}

#[track_caller]
fn results(answer: TransactionAnswer) -> Vec<Accepted> {
    match answer {
        TransactionAnswer::Accepted { results, .. } => results,
        other => panic!("{other:?}"),
    }
}

/// The index and answer of the item that aborted the transaction.
#[track_caller]
fn aborted(answer: TransactionAnswer) -> (usize, Answer) {
    match answer {
        TransactionAnswer::Aborted {
            item: Some((index, _)),
            answer,
        } => (index, answer),
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn failure(answer: TransactionAnswer) -> FailureKind {
    match answer {
        TransactionAnswer::Failed(failure) => failure.kind,
        other => panic!("{other:?}"),
    }
}

/// `a` and `b` hold 100 each, at positions 1 and 2.
async fn funded(options: Options) -> World {
    let world = World::new(options).await;
    for id in ["a", "b"] {
        accepted(world.ask(id, add(100)).await);
    }
    world
}

async fn totals(world: &World) -> (i64, i64) {
    (world.total("a").await, world.total("b").await)
}

#[tokio::test]
async fn a_group_is_a_header_and_a_record_for_each_command_with_events() {
    let world = funded(Options::default()).await;
    world.clock.set_wall_us(9);
    accepted(world.ask("b", add(0)).await);
    // Set the clock back to before one participant's last event.
    world.clock.set_wall_us(5);
    let items = [
        condition("absent", 0),
        adding("new", 7),
        item("b", "Nothing", json!({})),
        taking("new", 7),
        item("a", "AddMany", json!({"amount": 1, "times": 2})),
    ];
    let results = results(transact(&world, list(&items)).await);
    let shown: Vec<_> = results
        .iter()
        .map(|it| {
            (
                it.stream.id(),
                it.sequence_number,
                it.events.len(),
                it.created,
            )
        })
        .collect();
    let expected = [
        ("absent", 0, 0, false),
        ("new", 1, 1, true),
        ("b", 2, 0, false),
        ("new", 2, 1, false),
        ("a", 3, 2, false),
    ];
    assert_eq!(shown, expected);
    assert!(results.iter().all(|it| it.position.number == 8));
    let log = world.journal.log();
    let stored = &log[3..];
    assert_eq!((stored.len(), group::members(&stored[0])), (4, 3));
    assert_eq!(effects::home_stream(&stored[0]).unwrap(), stream("absent"));
    let participants = ["absent", "new", "b", "a"].map(stream);
    assert_eq!(group::participants(&stored[0]).unwrap(), participants);
    assert!(stored.iter().all(|record| record.time_us == 9));
    let read = soon(world.send_read("new")).await;
    assert!(matches!(read, Answer::State(view) if view.position.number == 6));
}

#[tokio::test]
async fn an_item_that_does_not_pass_undoes_the_earlier_ones() {
    let world = funded(Options::default()).await;
    let overdrawn = list(&[adding("b", 101), taking("a", 101)]);
    let answer = aborted(transact(&world, overdrawn).await);
    assert!(matches!(answer, (1, Answer::Rejected { .. })), "{answer:?}");
    let outdated = list(&[adding("a", 1), condition("a", 1)]);
    let answer = aborted(transact(&world, outdated).await);
    assert!(matches!(answer, (1, Answer::SequenceMismatch { .. })));
    for name in ["PanicInDecide", "PanicInEvolve", "PanicInEvent"] {
        let items = [adding("a", 1), adding("b", 1), item("b", name, json!({}))];
        let (index, answer) = aborted(transact(&world, list(&items)).await);
        assert_eq!(
            (index, failed(answer)),
            (2, FailureKind::Internal),
            "{name}"
        );
    }
    assert_eq!(world.journal.log().len(), 2);
    assert_eq!(totals(&world).await, (100, 100));
    assert_eq!(accepted(world.ask("b", add(1)).await).sequence_number, 2);
}

#[tokio::test]
async fn a_dry_run_and_a_list_without_events_store_nothing() {
    let world = funded(Options::default()).await;
    world.journal.full.store(true, Ordering::Release);
    let request = with_key("k", list(&[adding("new", 5), taking("new", 5)]));
    let tried = results(transact(&world, dry_run(request.clone())).await);
    assert_eq!((tried[0].created, tried[1].sequence_number), (false, 2));
    let checked = results(transact(&world, list(&[condition("a", 1), condition("b", 1)])).await);
    assert_eq!(checked[0].position.number, 2);
    let refused = transact(&world, request.clone()).await;
    assert_eq!(failure(refused), FailureKind::StorageFull);
    assert_eq!(world.journal.log().len(), 2);
    world.journal.full.store(false, Ordering::Release);
    let stored = results(transact(&world, request).await);
    assert!(stored[0].created && !stored[0].replayed);
}

#[tokio::test]
async fn later_requests_are_decided_before_the_commit_and_no_entry_ends_inside_a_group() {
    let world = funded(Options::default()).await;
    world.replicator.hold();
    let first = start(&world, transfer("a", "b", 100));
    settle().await;
    // Each transaction depends on the previous one's uncommitted balances.
    let second = start(&world, transfer("b", "a", 200));
    let third = start(&world, list(&[0; 5].map(|_| taking("a", 40))));
    let rejected = start(&world, transfer("a", "b", 1));
    settle().await;
    // An entry holds 4 records, and two are proposed at a time.
    assert_eq!(world.replicator.pending(), [3, 3]);
    assert!(!first.is_finished());
    assert!(world.replicator.commit_next() && world.replicator.commit_next());
    results(soon(first).await);
    results(soon(second).await);
    settle().await;
    assert_eq!(world.replicator.pending(), [6]);
    assert!(!third.is_finished() && !rejected.is_finished());
    world.replicator.let_go();
    results(soon(third).await);
    assert_eq!(aborted(soon(rejected).await).0, 0);
    assert_eq!(totals(&world).await, (0, 0));
}

#[tokio::test]
async fn a_deposed_leader_tells_of_no_rejection() {
    let world = funded(Options::default()).await;
    world.replicator.close_gate(true);
    let answer = transact(&world, transfer("a", "b", 101)).await;
    assert_eq!(failure(answer), FailureKind::NoLeader);
}

#[tokio::test]
async fn no_read_shows_half_of_a_transaction() {
    let world = funded(Options::default()).await;
    world.replicator.has_lease.store(true, Ordering::Relaxed);
    // Caches the JSON of both states.
    assert_eq!(totals(&world).await, (100, 100));
    world.replicator.hold();
    let sent = start(&world, transfer("a", "b", 30));
    settle().await;
    let reads = ["a", "b"].map(|id| world.send_read(id));
    settle().await;
    assert!(reads.iter().all(|read| !read.is_finished()));
    world.replicator.let_go();
    results(soon(sent).await);
    for read in reads {
        assert!(matches!(soon(read).await, Answer::State(view) if view.sequence_number == 2));
    }
    assert_eq!(totals(&world).await, (70, 130));
}

#[tokio::test]
async fn what_was_at_a_time_includes_a_transaction_that_was_being_decided() {
    let world = funded(Options::default()).await;
    world.replicator.hold();
    world.clock.set_wall_us(2_000_000);
    let (sender, receiver) = std::sync::mpsc::channel();
    let model = world.model.clone();
    world.journal.meanwhile(move || {
        let now = At::Time(jiff::Timestamp::from_microsecond(2_000_000).unwrap());
        let mut asked = Box::pin(async move { model.state_at(&stream("a"), now).await });
        let mut context = Context::from_waker(Waker::noop());
        assert!(asked.as_mut().poll(&mut context).is_pending());
        sender.send(asked).unwrap();
    });
    let sent = start(&world, transfer("a", "b", 1));
    settle().await;
    let asked = tokio::spawn(receiver.try_recv().unwrap());
    settle().await;
    assert!(!asked.is_finished());
    world.replicator.let_go();
    results(soon(sent).await);
    assert_eq!(soon(asked).await.unwrap().unwrap().sequence_number, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn opposed_transactions_among_commands_and_passivation_all_succeed() {
    let mut options = Options::default();
    options.residency.idle_ns = 1;
    options.residency.max_resident = 3;
    options.state_cache_bytes = 1 << 20;
    let world = Arc::new(World::new(options).await);
    let ids = ["a", "b", "c", "d"];
    for id in ids {
        accepted(world.ask(id, add(1_000)).await);
    }
    let passivation = world.start_passivation();
    let clients = [(0, 1), (1, 0), (1, 2), (2, 3), (3, 1), (2, 0), (0, 2)].map(|(from, to)| {
        let (world, from, to) = (Arc::clone(&world), ids[from], ids[to]);
        tokio::spawn(async move {
            for _ in 0..50 {
                results(transact(&world, transfer(from, to, 3)).await);
                accepted(world.ask(to, add(1)).await);
                world.clock.advance_monotonic();
            }
        })
    });
    for client in clients {
        soon(client).await;
    }
    passivation.abort();
    // The transfers cancel out. A new term replays the totals from the log.
    world.lead(2).await;
    for (id, expected) in ids.into_iter().zip([1_100, 1_100, 1_100, 1_050]) {
        assert_eq!(world.total(id).await, expected, "{id}");
    }
}

#[tokio::test]
async fn the_reply_is_the_same_in_flight_from_the_index_and_after_a_restart() {
    let world = funded(Options::default()).await;
    let request = CommandRequest {
        representation: true,
        ..with_key(
            "k",
            list(&[condition("a", 1), taking("b", 5), adding("new", 5)]),
        )
    };
    world.journal.hold_index.store(true, Ordering::Release);
    world.replicator.hold();
    let (first, joined) = (
        start(&world, request.clone()),
        start(&world, request.clone()),
    );
    settle().await;
    assert!(!first.is_finished() && !joined.is_finished());
    world.replicator.let_go();
    let first = results(soon(first).await);
    assert!(!first[0].replayed && first[1].events[0].data.is_some());
    let mut replays = vec![results(soon(joined).await)];
    replays.push(results(transact(&world, request.clone()).await));
    world.journal.index_all();
    replays.push(results(transact(&world, request.clone()).await));
    let restarted = World::on(Arc::clone(&world.journal), Options::default()).await;
    let quoted = with_key("\"k\"", request.clone());
    replays.push(results(transact(&restarted, quoted).await));
    // A retry gets its stored reply even if a participant is quarantined.
    let panicked = restarted.ask("b", command("PanicInDecide", "{}")).await;
    assert_eq!(failed(panicked), FailureKind::Quarantined);
    replays.push(results(transact(&restarted, request).await));
    for mut replay in replays {
        for result in &mut replay {
            assert!(std::mem::take(&mut result.replayed));
        }
        assert_eq!(format!("{replay:?}"), format!("{first:?}"));
    }
    assert_eq!(world.journal.log().len(), 5);
}

#[tokio::test]
async fn the_key_belongs_to_the_first_participant_until_it_expires() {
    for is_indexed in [false, true] {
        let world = funded(Options::default()).await;
        world
            .journal
            .hold_index
            .store(!is_indexed, Ordering::Release);
        let sent = |from, to, amount| with_key("k", transfer(from, to, amount));
        results(transact(&world, sent("a", "b", 1)).await);
        let other = transact(&world, sent("a", "b", 2)).await;
        assert!(matches!(other, TransactionAnswer::KeyReused));
        let single = world.ask("a", with_key("k", take(1))).await;
        assert!(matches!(single, Answer::KeyReused));
        assert!(!accepted(world.ask("b", with_key("k", add(1))).await).replayed);
        let reverse = transact(&world, sent("b", "a", 1)).await;
        assert!(matches!(reverse, TransactionAnswer::KeyReused));
        world.journal.index_all();
        world.clock.set_wall_us(60_000_000);
        assert!(!results(transact(&world, sent("a", "b", 1)).await)[0].replayed);
        let log = world.journal.log();
        let headers: Vec<_> = log.iter().filter(|it| group::members(it) > 0).collect();
        assert_ne!(headers[0].stream, headers[1].stream);
    }
}

#[tokio::test]
async fn a_reordered_list_is_refused_before_its_key_is_indexed() {
    let world = funded(Options::default()).await;
    world.journal.hold_index.store(true, Ordering::Release);
    let mut items = [taking("a", 1), adding("b", 1)];
    results(transact(&world, with_key("k", list(&items))).await);
    items.reverse();
    let again = transact(&world, with_key("k", list(&items))).await;
    assert!(matches!(again, TransactionAnswer::KeyReused), "{again:?}");
}

#[tokio::test]
async fn a_restricted_reply_is_replayed_to_its_sender_alone() {
    let by = |name: &str| CommandRequest {
        origin: Origin::said(Some(name.to_owned()), None),
        ..with_key("k", transfer("a", "b", 1))
    };
    for is_indexed in [false, true] {
        let world = funded(Options::default()).await;
        world.model.restrict_replays();
        let hold_index = &world.journal.hold_index;
        hold_index.store(!is_indexed, Ordering::Release);
        assert!(!results(transact(&world, by("ada")).await)[0].replayed);
        let other = transact(&world, by("bob")).await;
        assert!(matches!(other, TransactionAnswer::KeyReused), "{other:?}");
        assert!(results(transact(&world, by("ada")).await)[0].replayed);
        assert_eq!(totals(&world).await, (99, 101));
    }
}

#[tokio::test]
async fn a_digest_stands_for_the_body_of_a_retry() {
    let sent = |digest: u8, amount: i64| {
        let mut transaction = TransactionEnvelope::new(with_key("k", transfer("a", "b", amount)));
        transaction.request.request_digest = Some([digest; 16]);
        transaction
    };
    for is_indexed in [false, true] {
        let world = funded(Options::default()).await;
        let hold_index = &world.journal.hold_index;
        hold_index.store(!is_indexed, Ordering::Release);
        assert!(!results(world.model.transact(None, sent(1, 10)).await)[0].replayed);
        assert!(results(world.model.transact(None, sent(1, 20)).await)[0].replayed);
        let other = world.model.transact(None, sent(2, 10)).await;
        assert!(matches!(other, TransactionAnswer::KeyReused), "{other:?}");
        assert_eq!(totals(&world).await, (90, 110));
    }
}

#[tokio::test]
async fn a_snapshot_that_is_due_inside_a_group_has_all_of_it_and_waits_for_the_commit() {
    let mut options = Options::default();
    options.residency.snapshot_every_events = 3;
    let world = funded(options).await;
    let ending_with = |last| list(&[adding("a", 1), adding("a", 1), adding("a", 1), last]);
    aborted(transact(&world, ending_with(taking("b", 101))).await);
    world.replicator.hold();
    let sent = start(&world, ending_with(taking("b", 3)));
    settle().await;
    assert!(world.journal.snapshot(&stream("a")).is_none());
    world.replicator.let_go();
    results(soon(sent).await);
    let saved = world.journal.snapshot(&stream("a")).unwrap();
    let folded = Folded::<Tally>::from_snapshot(&saved).unwrap();
    // The header is at position 3.
    assert_eq!((folded.sequence, folded.position), (4, 6));
    world.lead(2).await;
    assert_eq!(totals(&world).await, (103, 97));
}

#[tokio::test]
async fn a_participant_that_cannot_lend_releases_the_others() {
    let world = funded(Options::default()).await;
    let panicked = world.ask("b", command("PanicInDecide", "{}")).await;
    assert_eq!(failed(panicked), FailureKind::Quarantined);
    let answer = transact(&world, transfer("a", "b", 1)).await;
    assert_eq!(failure(answer), FailureKind::Quarantined);
    world.journal.damage();
    let answer = transact(&world, transfer("a", "cold", 1)).await;
    assert_eq!(failure(answer), FailureKind::NotReady);
    world.journal.mend();
    assert_eq!(world.total("a").await, 100);
    assert_eq!(world.model.in_flight(), 0);
}

#[tokio::test]
async fn attempts_keep_their_order_while_they_wait_for_room() {
    let mut options = Options::default();
    options.residency.max_resident = 1;
    let world = funded(options).await;
    let request = with_key("k", list(&[adding("d", 1), adding("c", 1)]));
    let (first, second) = (start(&world, request.clone()), start(&world, request));
    settle().await;
    assert_eq!(world.services.resident(), 2);
    let passivation = world.start_passivation();
    assert!(!results(soon(first).await)[0].replayed);
    assert!(results(soon(second).await)[0].replayed);
    passivation.abort();
}

/// Starts a transaction that has borrowed `a`'s state and waits for `cold`, which needs the index to load.
async fn half_lent(options: Options) -> (World, JoinHandle<TransactionAnswer>) {
    let world = funded(options).await;
    world.journal.hold_index.store(true, Ordering::Release);
    accepted(world.ask("a", add(0)).await);
    let sent = start(&world, transfer("a", "cold", 30));
    settle().await;
    assert!(!sent.is_finished());
    (world, sent)
}

#[tokio::test]
async fn a_caller_that_leaves_holds_nobody_up_and_participants_stay_in_memory() {
    let mut options = Options::default();
    options.residency.idle_ns = 1;
    options.residency.max_resident = 2;
    let (world, sent) = half_lent(options).await;
    sent.abort();
    world.clock.advance_monotonic();
    let passivation = world.start_passivation();
    eventually(|| world.services.resident() == 2).await;
    settle().await;
    assert_eq!(world.services.resident(), 2);
    passivation.abort();
    world.journal.hold_index.store(false, Ordering::Release);
    world.journal.index_all();
    assert_eq!(
        (world.total("a").await, world.total("cold").await),
        (70, 30)
    );
    eventually(|| world.model.in_flight() == 0).await;
}

#[tokio::test]
async fn the_end_of_a_term_answers_those_that_wait_for_participants() {
    let (world, sent) = half_lent(Options::default()).await;
    // This transaction is still queued in the mailboxes when the leader steps down.
    let behind = start(&world, transfer("cold", "a", 1));
    settle().await;
    world.step_down().await;
    world.journal.index_all();
    for task in [sent, behind] {
        assert_eq!(failure(soon(task).await), FailureKind::NoLeader);
    }
    assert_eq!((world.journal.log().len(), world.model.in_flight()), (3, 0));
}

#[tokio::test]
async fn a_retry_after_an_unknown_outcome_applies_it_once() {
    for survives in [false, true] {
        let world = funded(Options::default()).await;
        let request = with_key("k", transfer("a", "b", 30));
        world.replicator.hold();
        let sent = start(&world, request.clone());
        eventually(|| !world.replicator.pending().is_empty()).await;
        let batch = world.replicator.fail_next(Proposed::Unknown);
        assert_eq!(failure(soon(sent).await), FailureKind::OutcomeUnknown);
        if survives {
            world.journal.commit(&batch.records);
        }
        world.replicator.let_go();
        world.lead(2).await;
        let retried = results(transact(&world, request).await);
        assert_eq!(retried[0].replayed, survives);
        assert_eq!(totals(&world).await, (70, 130));
    }
}

#[tokio::test]
async fn the_size_limit_is_for_the_whole_group() {
    let mut options = Options::default();
    options.residency.max_record_bytes = 1_000;
    let world = funded(options).await;
    let many = |times: u32| item("a", "AddMany", json!({"amount": 1, "times": times}));
    for items in [vec![many(1); 30], vec![many(1_000)]] {
        let answer = transact(&world, list(&items)).await;
        assert!(
            matches!(answer, TransactionAnswer::TooLarge { limit: 1_000, .. }),
            "{answer:?}"
        );
    }
    results(transact(&world, list(&[many(1)])).await);
    assert_eq!(world.total("a").await, 101);
}
