//! How an actor handles invalid effects, mistimed timers and receipts, and the bytes that it stores.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use phalanx_actors::format::effects::{self, Change, PendingEffect, Update};
use phalanx_actors::format::lasting::{Cause, Outcome};
use phalanx_actors::format::record::RecordView;
use phalanx_actors::names::Position;
use phalanx_actors::prelude::*;
use phalanx_actors::request::{Answer, CommandRequest, FailureKind};
use phalanx_actors::runtime::transaction::{TransactionAnswer, TransactionEnvelope};
use serde_json::json;

use crate::booking::{Seat, SeatCommand};
use crate::support::{
    Options, World, accepted, add, command, dry_run, eventually, failed, settle, soon, take,
    with_key,
};

/// When the probe's timer is due.
const DUE_US: i64 = 5_000_000;

/// Counts its events. Each command names the effect that its event triggers.
#[derive(Debug)]
struct Probe;

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Count {
    total: i64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
enum Command {
    Run { effect: String },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Event {
    Ran { effect: String },
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
enum Rejection {
    #[error("no effect is named")]
    Empty,
}

impl Aggregate for Probe {
    const TYPE: &'static str = "tally";
    const DESCRIPTION: &'static str = "Has any effect on request.";
    type State = Count;
    type Command = Command;
    type Event = Event;
    type Rejection = Rejection;

    fn decide(_: &Count, command: Command, _: &Context<'_>) -> Result<Vec<Event>, Rejection> {
        match command {
            Command::Run { effect } if effect.is_empty() => Err(Rejection::Empty),
            Command::Run { effect } => Ok(vec![Event::Ran { effect }]),
        }
    }

    fn evolve(state: &mut Count, _: &Event) {
        state.total += 1;
    }

    fn effects(_: &Count, Event::Ran { effect }: &Event, effects: &mut Effects<'_, Self>) {
        let plain = || Command::Run {
            effect: "none".to_owned(),
        };
        let due = Timestamp::from_microsecond(DUE_US).unwrap();
        match effect.as_str() {
            "timer" => effects.timer("t", due, plain()),
            "cancel" => effects.cancel("t"),
            "unnamed timer" => effects.timer("", due, plain()),
            "too many" => (0..3).for_each(|_| effects.cancel("t")),
            "send" => {
                let replies = effects.send::<Self>("other", plain());
                replies
                    .public_replies()
                    .done(plain())
                    .rejected_with(plain(), "effect");
            }
            "invalid id" => {
                effects.send::<Self>("no id", plain());
            }
            "unknown type" => {
                effects.send::<Seat>("12a", SeatCommand::Reserve {});
            }
            "unknown field" => {
                let replies = effects.send::<Self>("other", plain());
                replies.public_replies().rejected_with(plain(), "reason");
            }
            _ => {}
        }
    }
}

fn run(effect: &str) -> CommandRequest {
    command("Run", &format!(r#"{{"effect":"{effect}"}}"#))
}

/// A transaction that runs each effect on its aggregate.
fn list(items: [(&str, &str); 2]) -> TransactionEnvelope {
    let items = items.map(|(id, effect)| {
        let body = json!({"effect": effect});
        json!({"aggregate_type": "tally", "aggregate_id": id, "command": "Run", "body": body})
    });
    TransactionEnvelope::new(command("", &json!({"commands": items}).to_string()))
}

/// The first effect of the newest record.
fn newest_effect(world: &World) -> PendingEffect {
    let record = world.journal.log().pop().unwrap();
    match effects::changes(&record).unwrap().remove(0) {
        Change::Add(effect) => *effect,
        other => panic!("{other:?}"),
    }
}

/// Adds the effect's idempotency key to `request`, as a shard's leader does.
fn delivery(effect: &PendingEffect, request: CommandRequest) -> CommandRequest {
    let timer = effect.delivery.timer.as_ref();
    let key = effects::delivery_key(&effect.id, effect.time_us);
    let cause = Cause {
        event_id: format!("{}/{}", effect.id.source, effect.id.sequence),
        correlation_id: effect.correlation_id.clone(),
        depth: effect.depth,
        timer_due_us: timer.map(|timer| timer.due_us),
        position: Position {
            shard: 0,
            number: effect.position,
        },
    };
    let timer = timer.map(|timer| (timer.name.clone(), effect.id.clone()));
    with_key(&key, request).lasting(Some(cause), timer)
}

#[tokio::test]
async fn an_invalid_effect_stores_nothing_and_leaves_the_state_as_it_was() {
    let world = World::of::<Probe>(Arc::default()).await;
    world.model.limit_effects(2);
    let mistakes = [
        ("invalid id", "the id of the target `tally` is invalid"),
        ("unknown type", "the target type `seat` is not registered"),
        ("unknown field", "has no field"),
        ("unnamed timer", "the name of a timer"),
        ("too many", "3 effects; effects.max_per_command allows 2"),
    ];
    for (stored, (effect, reason)) in (1..).zip(mistakes) {
        // `before` stays uncommitted, so the journal alone cannot restore the state after `invalid`.
        world.replicator.hold();
        let before = world.send("a", run("none"));
        let invalid = world.send("a", with_key("k", run(effect)));
        let read = world.send_read("a");
        settle().await;
        world.replicator.let_go();
        assert_eq!(accepted(soon(before).await).sequence_number, stored);
        let Answer::Failed(failure) = soon(invalid).await else {
            panic!("`{effect}` was not refused");
        };
        assert_eq!(failure.kind, FailureKind::Internal);
        assert!(failure.detail.contains(reason), "{}", failure.detail);
        let Answer::State(view) = soon(read).await else {
            panic!("no state after `{effect}`");
        };
        assert_eq!(view.state.get(), format!(r#"{{"total":{stored}}}"#));
        assert_eq!(world.journal.last_position(), stored);
    }
    let next = accepted(world.ask("a", with_key("k", run("none"))).await);
    assert_eq!((next.sequence_number, next.replayed), (6, false));
}

#[tokio::test]
async fn a_dry_run_stores_no_effect() {
    let world = World::of::<Probe>(Arc::default()).await;
    accepted(world.ask("a", dry_run(run("timer"))).await);
    assert_eq!(world.journal.log(), []);
}

#[tokio::test]
async fn a_timer_that_arrives_early_waits_for_its_time_and_fires_once() {
    let world = World::of::<Probe>(Arc::default()).await;
    accepted(world.ask("a", run("timer")).await);
    let fire = delivery(&newest_effect(&world), run("none"));
    world.clock.set_wall_us(DUE_US - 1);
    let early = world.ask("a", fire.clone()).await;
    assert_eq!(failed(early), FailureKind::NotReady);
    assert_eq!(world.total("a").await, 1);
    world.clock.set_wall_us(DUE_US);
    for is_replay in [false, true] {
        let fired = accepted(world.ask("a", fire.clone()).await);
        assert_eq!((fired.sequence_number, fired.replayed), (2, is_replay));
    }
}

#[tokio::test]
async fn a_timer_that_is_replaced_or_cancelled_on_its_way_is_dropped() {
    for change in ["timer", "cancel"] {
        let world = World::of::<Probe>(Arc::default()).await;
        world.clock.set_wall_us(DUE_US);
        accepted(world.ask("a", run("timer")).await);
        let fire = delivery(&newest_effect(&world), run("none"));
        world.journal.hold_index.store(true, Ordering::Release);
        accepted(world.ask("a", run(change)).await);
        let (fired, ()) = tokio::join!(world.ask("a", fire), async {
            settle().await;
            world.journal.index_all();
        });
        assert!(accepted(fired).events.is_empty());
        assert_eq!(world.total("a").await, 2);
    }
}

#[tokio::test]
async fn only_a_stored_transaction_sets_and_cancels_timers() {
    let world = World::of::<Probe>(Arc::default()).await;
    world.clock.set_wall_us(DUE_US);
    let set = list([("a", "none"), ("b", "timer")]);
    let set = world.model.transact(None, set).await;
    assert!(matches!(set, TransactionAnswer::Accepted { .. }), "{set:?}");
    let fire = delivery(&newest_effect(&world), run("none"));
    let cancel = list([("b", "cancel"), ("b", "invalid id")]);
    let cancel = world.model.transact(None, cancel).await;
    assert!(matches!(cancel, TransactionAnswer::Aborted { .. }));
    let fired = accepted(world.ask("b", fire).await);
    assert_eq!((fired.sequence_number, fired.events.len()), (2, 1));
}

#[tokio::test]
async fn a_cached_participant_waits_until_its_timer_is_indexed() {
    let mut options = Options::default();
    options.residency.idle_ns = 1;
    options.state_cache_bytes = 1 << 20;
    let world = World::build_of::<Probe>(1, Arc::default(), options).await;
    world.lead(1).await;
    world.journal.hold_index.store(true, Ordering::Release);
    let set = list([("a", "none"), ("b", "timer")]);
    let set = world.model.transact(None, set).await;
    assert!(matches!(set, TransactionAnswer::Accepted { .. }), "{set:?}");
    world.passivate_idle().await;
    settle().await;
    let reads = world.journal.reads.load(Ordering::Relaxed);
    let read = world.send_read("b");
    settle().await;
    // Before the timer is indexed, the actor would mistake it for cancelled.
    assert!(!read.is_finished());
    world.journal.index_all();
    assert!(matches!(soon(read).await, Answer::State(view) if view.sequence_number == 1));
    assert_eq!(world.journal.reads.load(Ordering::Relaxed), reads);
}

#[tokio::test]
async fn a_rejection_under_a_lasting_key_stands_when_the_state_has_changed() {
    let world = World::new(Default::default()).await;
    // The actor must remember a receipt until it is indexed.
    accepted(world.ask("a", add(1)).await);
    let hold_index = &world.journal.hold_index;
    hold_index.store(true, std::sync::atomic::Ordering::Release);
    let request = with_key("k", take(5)).lasting(None, None);
    let first = Outcome::of(&accepted(world.ask("a", request.clone()).await)).unwrap();
    assert!(first.refusal.is_some());
    assert_eq!(accepted(world.ask("a", add(9)).await).sequence_number, 2);
    let again = Outcome::of(&accepted(world.ask("a", request).await)).unwrap();
    assert_eq!(again, first);
    let ordinary = world.ask("a", with_key("k", take(5))).await;
    assert!(matches!(ordinary, Answer::Rejected { .. }), "{ordinary:?}");
    assert_eq!(world.total("a").await, 10);
}

#[tokio::test]
async fn an_update_whose_caller_has_left_is_still_waited_for() {
    let world = World::of::<Probe>(Arc::default()).await;
    accepted(world.ask("a", run("send")).await);
    let updates = vec![Update::Unpark(newest_effect(&world).id)];
    let leadership = world.model.leadership(0).unwrap();
    world.replicator.hold();
    let caller = leadership.clone();
    let call = tokio::spawn(async move { caller.update_effects(updates, Vec::new()).await });
    settle().await;
    call.abort();
    eventually(|| call.is_finished()).await;
    let waiting = tokio::spawn(async move { leadership.updates_indexed().await });
    settle().await;
    assert!(!waiting.is_finished());
    world.replicator.let_go();
    soon(waiting).await.unwrap();
    assert_eq!(world.journal.last_position(), 2);
}

/// Pins the storage format, including delivery keys and receipt names.
#[tokio::test]
async fn the_stored_bytes_of_effects_causes_and_receipts_are_unchanged() {
    let world = World::of::<Probe>(Arc::default()).await;
    world.clock.set_wall_us(1_000_000);
    accepted(world.ask("a", with_key("k-1", run("timer"))).await);
    accepted(world.ask("a", with_key("k-2", run("send"))).await);
    let effect = newest_effect(&world);
    accepted(world.ask("b", delivery(&effect, run("cancel"))).await);
    accepted(world.ask("c", delivery(&effect, run(""))).await);
    let names = ["timer", "send", "caused_with_step_id", "receipt"];
    let recorded = include_str!("../golden/effects.txt");
    let log = world.journal.log();
    assert_eq!(log.len(), names.len());
    for (name, record) in names.iter().zip(log) {
        let hex: String = record.bytes.iter().map(|b| format!("{b:02x}")).collect();
        let line = format!("{name} {hex}");
        assert!(recorded.lines().any(|it| it == line), "not pinned: {line}");
    }

    // Records before format 3 have a cause, but no step id.
    let hex = recorded.lines().find_map(|it| it.strip_prefix("caused "));
    let digits = hex.unwrap().as_bytes().chunks(2);
    let byte = |pair| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap();
    let old: Vec<u8> = digits.map(byte).collect();
    assert_eq!(RecordView::open(&old).unwrap().step_id().unwrap(), None);
}
