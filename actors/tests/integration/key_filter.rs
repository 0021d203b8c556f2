//! An actor's idempotency key filter skips lookups of new keys, and never reports a used key as new.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use phalanx_actors::format::effects::home_stream;
use phalanx_actors::format::lasting::Cause;
use phalanx_actors::format::record::{FLAG_GENERATED_KEY, RecordView};
use phalanx_actors::names::Position;
use phalanx_actors::replay::ports::Proposed;
use phalanx_actors::request::{Answer, CommandRequest};
use phalanx_actors::runtime::transaction::TransactionEnvelope;
use proptest::prelude::*;
use serde_json::json;
use tokio::task::JoinHandle;

use crate::support::*;

/// The ways in which a key gets an index row.
#[derive(Debug, Clone, Copy)]
enum Use {
    Command,
    Quoted,
    /// The first attempt says that the key is new.
    Forwarded,
    /// A key that never expires, as inboxes and schedules use.
    Lasting,
    Receipt,
    Effect,
    Transaction,
}

const USES: [Use; 7] = [
    Use::Command,
    Use::Quoted,
    Use::Forwarded,
    Use::Lasting,
    Use::Receipt,
    Use::Effect,
    Use::Transaction,
];

fn lasting(key: &str, cause: Option<Cause>, request: CommandRequest) -> CommandRequest {
    with_key(key, request).lasting(cause, None)
}

fn cause() -> Cause {
    Cause {
        event_id: "tally/source/1".to_owned(),
        correlation_id: "c".to_owned(),
        depth: 1,
        timer_due_us: None,
        position: Position {
            shard: 0,
            number: 1,
        },
    }
}

/// Sends a request to `a`. For `Command` and `Quoted`, the retry toggles the key's quotes.
fn send(world: &World, how: Use, number: usize, is_retry: bool) -> JoinHandle<()> {
    let key = format!("{how:?}-{number}");
    let item = |id: &str| json!({"aggregate_type": "tally", "aggregate_id": id, "command": "Count", "body": {}});
    let request = match (how, is_retry) {
        (Use::Command, false) | (Use::Quoted | Use::Forwarded, true) => with_key(&key, add(1)),
        (Use::Command, true) | (Use::Quoted, false) => with_key(&format!("\"{key}\""), add(1)),
        (Use::Forwarded, false) => CommandRequest {
            key_is_new: true,
            ..with_key(&key, add(1))
        },
        (Use::Lasting, _) => lasting(&key, None, add(1)),
        (Use::Receipt, _) => lasting(&key, None, take(i64::MAX)),
        (Use::Effect, _) => lasting(&key, Some(cause()), add(1)),
        (Use::Transaction, _) => {
            let body = json!({"commands": [item("a"), item("b")]});
            with_key(&key, command("", &body.to_string()))
        }
    };
    let model = world.model.clone();
    tokio::spawn(async move {
        match how {
            Use::Transaction => drop(
                model
                    .transact(None, TransactionEnvelope::new(request))
                    .await,
            ),
            _ => drop(model.command(stream("a"), request).await),
        }
    })
}

/// Fails if a key is stored twice.
fn count_stored_keys(world: &World) -> usize {
    let mut seen = HashSet::new();
    for record in world.journal.log() {
        if record.flags & FLAG_GENERATED_KEY == 0 {
            let view = RecordView::open(&record.bytes).unwrap();
            let key = view.head.key.trim_matches('"');
            let is_first = seen.insert((home_stream(&record).unwrap(), key.to_owned()));
            assert!(is_first, "{key} is stored twice");
        }
    }
    seen.len()
}

async fn add_under(world: &World, number: usize) -> Answer {
    world.ask("a", with_key(&number.to_string(), add(1))).await
}

/// Counts the key lookups and key pages read since the last call.
fn take_reads(world: &World) -> (usize, usize) {
    let journal = &world.journal;
    let lookups = journal.key_lookups.swap(0, Ordering::Relaxed);
    (lookups, journal.key_pages.swap(0, Ordering::Relaxed))
}

/// Whether an aggregate with few keys gets a filter.
pub(crate) async fn gets_filter(world: &World, id: &str) -> bool {
    for _ in 0..5 {
        take_reads(world);
        let _any = world.ask(id, dry_run(with_key("unused", add(1)))).await;
    }
    take_reads(world).0 == 0
}

#[tokio::test]
async fn a_key_is_known_whether_it_was_indexed_pending_or_unused_at_the_scan() {
    for how in USES {
        let world = World::new(Options::default()).await;
        // Every participant of a transaction checks its key.
        assert!(gets_filter(&world, "b").await);
        soon(send(&world, how, 0, false)).await;
        world.journal.hold_index.store(true, Ordering::Release);
        soon(send(&world, how, 1, false)).await;
        assert!(gets_filter(&world, "a").await);
        soon(send(&world, how, 2, false)).await;
        assert_eq!(take_reads(&world), (0, 0), "{how:?}");
        assert_eq!(count_stored_keys(&world), 3, "{how:?}");
        world.journal.index_all();
        for number in 0..3 {
            soon(send(&world, how, number, true)).await;
        }
        assert_eq!(count_stored_keys(&world), 3, "{how:?}");
    }
}

#[tokio::test]
async fn many_keys_are_scanned_rarely_and_in_pages_with_commands_in_between() {
    const KEYS: usize = 1600;
    let world = World::new(Options::default()).await;
    for number in 0..KEYS {
        accepted(add_under(&world, number).await);
    }
    let (lookups, pages) = take_reads(&world);
    assert!(lookups < KEYS / 20 && pages <= 4, "{lookups}, {pages}");
    world.lead(2).await;
    let mut paged = Vec::new();
    for number in 0..KEYS {
        assert!(accepted(add_under(&world, number).await).replayed);
        paged.extend(std::iter::repeat_n(number, take_reads(&world).1));
    }
    assert_eq!(paged, [4, 9, 14, 19]);
    assert!(gets_filter(&world, "a").await);
}

#[tokio::test]
async fn commands_without_keys_do_not_fill_the_filter() {
    let world = World::new(Options::default()).await;
    assert!(gets_filter(&world, "a").await);
    for _ in 0..400 {
        accepted(world.ask("a", add(1)).await);
    }
    accepted(add_under(&world, 0).await);
    assert_eq!(take_reads(&world), (0, 0));
}

#[tokio::test]
async fn a_journal_that_lists_no_keys_is_asked_for_each() {
    let world = World::new(Options::default()).await;
    world.journal.lists_keys.store(false, Ordering::Release);
    for number in 0..40 {
        let reply = accepted(add_under(&world, number % 20).await);
        assert_eq!(reply.replayed, number >= 20);
    }
    assert_eq!(take_reads(&world), (80, 1));
}

#[tokio::test]
async fn filters_take_half_of_the_resident_bytes_and_leave_with_their_actors() {
    let mut options = Options {
        max_resident_bytes: 2048,
        ..Options::default()
    };
    options.residency.idle_ns = 1;
    let world = World::new(options).await;
    for ids in [["a", "b", "c"], ["c", "b", "a"]] {
        for (id, fits) in ids.into_iter().zip([true, true, false]) {
            assert_eq!(gets_filter(&world, id).await, fits, "{id}");
        }
        world.passivate_idle().await;
        settle().await;
    }
}

#[derive(Debug, Clone)]
enum Step {
    Send(Use),
    Retry(prop::sample::Index),
    Commit,
    Index,
    Passivate,
    /// Ends the term with unknown outcomes. This many of the proposals still commit.
    Fail(usize),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => prop::sample::select(USES.to_vec()).prop_map(Step::Send),
        10 => any::<prop::sample::Index>().prop_map(Step::Retry),
        10 => Just(Step::Commit),
        5 => Just(Step::Index),
        2 => Just(Step::Passivate),
        1 => (0..3_usize).prop_map(Step::Fail),
    ]
}

async fn fail_over(world: &World, surviving: usize) {
    let replicator = &world.replicator;
    if !replicator.pending().is_empty() {
        let first = replicator.fail_next(Proposed::Unknown);
        let batches = std::iter::once(first).chain(replicator.abandon());
        for batch in batches.take(surviving) {
            world.journal.commit(&batch.records);
        }
    }
    world.step_down().await;
    world.journal.index_all();
    world.lead(replicator.term() + 1).await;
}

async fn run(steps: Vec<Step>, state_cache_bytes: usize) {
    let mut options = Options {
        state_cache_bytes,
        ..Options::default()
    };
    options.residency.idle_ns = 1;
    let world = World::new(options).await;
    world.start_passivation();
    world.replicator.hold();
    world.journal.hold_index.store(true, Ordering::Release);
    let mut sent: Vec<Use> = Vec::new();
    for step in steps {
        match step {
            Step::Send(how) => {
                send(&world, how, sent.len(), false);
                sent.push(how);
            }
            Step::Retry(_) if sent.is_empty() => {}
            Step::Retry(index) => {
                let number = index.index(sent.len());
                send(&world, sent[number], number, true);
            }
            Step::Commit => _ = world.replicator.commit_next(),
            Step::Index => world.journal.index_all(),
            Step::Passivate => {
                world.clock.advance_monotonic();
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
            Step::Fail(surviving) => fail_over(&world, surviving).await,
        }
        // Paused time moves on only once every task waits.
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    world.journal.hold_index.store(false, Ordering::Release);
    world.replicator.let_go();
    world.journal.index_all();
    for (number, how) in sent.iter().enumerate() {
        soon(send(&world, *how, number, true)).await;
    }
    assert_eq!(count_stored_keys(&world), sent.len());
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        max_shrink_iters: 64,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn each_key_is_stored_exactly_once(
        steps in prop::collection::vec(step(), 20..150),
        state_cache_bytes in prop::sample::select(vec![0_usize, 1 << 20]),
    ) {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().start_paused(true).build().unwrap();
        runtime.block_on(run(steps, state_cache_bytes));
    }
}
