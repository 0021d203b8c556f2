//! The state cache: when an activation may skip the journal, and the memory limits.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use phalanx_actors::prelude::*;
use phalanx_actors::request::{Answer, CommandRequest, FailureKind};

use crate::support::{
    Options, Tally, World, accepted, add, command, eventually, failed, settle, soon, stream,
    with_key,
};

/// An aggregate with a growing text, and a field that is not serialized.
#[derive(Debug)]
struct Notes;

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Text {
    total: i64,
    text: String,
    #[serde(skip)]
    unstored: i64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
enum Command {
    Write { text: String },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Event {
    Written { text: String },
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
enum Rejection {
    #[error("there is no text")]
    Empty,
}

impl Aggregate for Notes {
    const TYPE: &'static str = "tally";
    const DESCRIPTION: &'static str = "Collects text.";
    type State = Text;
    type Command = Command;
    type Event = Event;
    type Rejection = Rejection;

    fn decide(_: &Text, command: Command, _: &Context<'_>) -> Result<Vec<Event>, Rejection> {
        match command {
            Command::Write { text } if text.is_empty() => Err(Rejection::Empty),
            Command::Write { text } => Ok(vec![Event::Written { text }]),
        }
    }

    fn evolve(state: &mut Text, Event::Written { text }: &Event) {
        state.text += text;
        state.unstored += i64::from(text == "unstored");
        state.total += 1 + state.unstored;
    }

    fn effects(_: &Text, Event::Written { text }: &Event, effects: &mut Effects<'_, Self>) {
        if text == "invalid effect" {
            effects.send::<Self>("no id", Command::Write { text: text.clone() });
        }
    }
}

fn write(text: &str) -> CommandRequest {
    command("Write", &format!(r#"{{"text":"{text}"}}"#))
}

fn cached(bytes: usize) -> Options {
    let mut options = Options::default();
    options.residency.idle_ns = 1;
    options.state_cache_bytes = bytes;
    options
}

async fn world_of<A: Aggregate>(options: Options) -> World {
    let world = World::build_of::<A>(1, Arc::default(), options).await;
    world.lead(1).await;
    world
}

async fn passivate(world: &World) {
    world.clock.set_monotonic_ns(u64::MAX / 2);
    world.passivate_idle().await;
    settle().await;
    world.clock.set_monotonic_ns(0);
}

/// The total, and whether getting it read the journal.
async fn read(world: &World, id: &str) -> (i64, bool) {
    let before = world.journal.reads.load(Ordering::Relaxed);
    let total = world.total(id).await;
    (total, world.journal.reads.load(Ordering::Relaxed) > before)
}

#[tokio::test]
async fn a_passivated_aggregate_goes_on_without_the_journal() {
    let mut options = cached(1 << 20);
    options.residency.snapshot_on_passivation_events = 2;
    let world = world_of::<Tally>(options).await;
    world.clock.set_wall_us(900);
    accepted(world.ask("other", add(7)).await);
    let first = accepted(world.ask("a", add(1)).await);
    passivate(&world).await;
    let reads = world.journal.reads.load(Ordering::Relaxed);
    let Answer::State(view) = soon(world.send_read("a")).await else {
        panic!("there is a state");
    };
    assert_eq!((view.sequence_number, view.position), (1, first.position));
    world.clock.set_wall_us(100);
    assert_eq!(accepted(world.ask("a", add(2)).await).sequence_number, 2);
    assert_eq!(world.journal.log().pop().unwrap().time_us, 900);
    passivate(&world).await;
    assert_eq!((world.total("a").await, world.total("other").await), (3, 7));
    assert_eq!(world.journal.reads.load(Ordering::Relaxed), reads);
    // Events count towards a snapshot across activations.
    assert!(world.journal.snapshot(&stream("a")).is_some());
    assert!(world.journal.snapshot(&stream("other")).is_none());
}

#[tokio::test]
async fn a_key_that_is_not_indexed_yet_outlives_passivation() {
    let world = world_of::<Tally>(cached(1 << 20)).await;
    world.journal.hold_index.store(true, Ordering::Release);
    accepted(world.ask("a", with_key("k", add(1))).await);
    passivate(&world).await;
    assert!(world.services.cached_bytes() > 0);
    let retry = world.send("a", with_key("k", add(1)));
    settle().await;
    world.journal.index_all();
    assert!(accepted(soon(retry).await).replayed);
    assert_eq!(read(&world, "a").await, (1, false));
}

#[tokio::test]
async fn no_state_outlives_its_term() {
    let world = world_of::<Tally>(cached(1 << 20)).await;
    accepted(world.ask("a", add(1)).await);
    passivate(&world).await;
    assert!(world.services.cached_bytes() > 0);
    world.step_down().await;
    assert_eq!(world.services.cached_bytes(), 0);
    let other = World::as_node(2, Arc::clone(&world.journal), Options::default()).await;
    other.lead(2).await;
    accepted(other.ask("a", add(10)).await);
    other.step_down().await;
    world.lead(3).await;
    assert_eq!(read(&world, "a").await, (11, true));
}

#[tokio::test]
async fn a_quarantined_or_missing_aggregate_is_not_cached() {
    let world = world_of::<Tally>(cached(1 << 20)).await;
    accepted(world.ask("a", add(1)).await);
    passivate(&world).await;
    accepted(world.ask("a", add(1)).await);
    let panicked = world.ask("a", command("PanicInEvolve", "{}")).await;
    assert_eq!(failed(panicked), FailureKind::Quarantined);
    let missing = soon(world.send_read("missing")).await;
    assert!(matches!(missing, Answer::NotFound));
    passivate(&world).await;
    assert_eq!(world.services.cached_bytes(), 0);
    assert_eq!(read(&world, "a").await, (2, true));
}

#[tokio::test]
async fn a_state_that_encoding_changes_or_that_has_refused_events_is_replayed() {
    let world = world_of::<Notes>(cached(1 << 20)).await;
    accepted(world.ask("lossy", write("unstored")).await);
    accepted(world.ask("refused", write("x")).await);
    failed(world.ask("refused", write("invalid effect")).await);
    passivate(&world).await;
    assert_eq!(world.services.cached_bytes(), 0);
    accepted(world.ask("lossy", write("x")).await);
    assert_eq!(world.total("lossy").await, 4);
    assert_eq!(read(&world, "refused").await, (1, true));
}

#[tokio::test]
async fn the_cache_keeps_the_most_recently_used_states_that_fit() {
    const BYTES: usize = 2_000;
    let world = world_of::<Tally>(cached(BYTES)).await;
    for id in 0..50 {
        world.clock.set_monotonic_ns(id);
        accepted(world.ask(&id.to_string(), add(1)).await);
    }
    passivate(&world).await;
    assert!((BYTES * 3 / 4..=BYTES).contains(&world.services.cached_bytes()));
    assert_eq!(read(&world, "49").await, (1, false));
    assert_eq!(read(&world, "0").await, (1, true));
}

#[tokio::test]
async fn large_resident_states_are_passivated_by_their_bytes() {
    let options = Options {
        max_resident_bytes: 35_000,
        ..Options::default()
    };
    let world = world_of::<Notes>(options).await;
    accepted(world.ask("small", write("x")).await);
    for id in 1..=10 {
        world.clock.set_monotonic_ns(id);
        accepted(world.ask(&id.to_string(), write(&"x".repeat(10_000))).await);
    }
    let task = world.start_passivation();
    eventually(|| world.services.resident() == 4).await;
    for id in ["small", "8", "9", "10"] {
        assert_eq!(read(&world, id).await, (1, false), "{id}");
    }
    // A state larger than the whole limit stays resident while it is the most recently used.
    world.clock.set_monotonic_ns(11);
    accepted(world.ask("1", write(&"x".repeat(50_000))).await);
    eventually(|| world.services.resident() == 2).await;
    assert_eq!(read(&world, "1").await, (2, false));
    task.abort();
}

#[tokio::test]
async fn a_filter_of_keys_does_not_displace_the_only_large_state() {
    let options = Options {
        max_resident_bytes: 35_000,
        ..Options::default()
    };
    let world = world_of::<Notes>(options).await;
    for key in 0..5 {
        accepted(
            world
                .ask("small", with_key(&key.to_string(), write("x")))
                .await,
        );
    }
    accepted(world.ask("large", write(&"x".repeat(50_000))).await);
    world.clock.set_monotonic_ns(1);
    accepted(world.ask("small", write("x")).await);
    let task = world.start_passivation();
    eventually(|| world.services.resident() == 1).await;
    assert_eq!(read(&world, "large").await, (1, false));
    task.abort();
}

/// Passivation races with the next activation here, and actors are reused.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_command_is_lost_or_repeated_under_constant_passivation() {
    let mut options = Options::default();
    options.residency.max_resident = 4;
    options.state_cache_bytes = 1_500;
    let world = Arc::new(world_of::<Tally>(options).await);
    let task = world.start_passivation();
    let client = |id: u32| {
        let world = Arc::clone(&world);
        tokio::spawn(async move {
            for round in 1..=100_u64 {
                for id in [id, id + 100, id + 200].map(|id| id.to_string()) {
                    for is_retry in [false, true] {
                        let request = with_key(&round.to_string(), add(1));
                        let reply = accepted(world.ask(&id, request).await);
                        assert_eq!((reply.sequence_number, reply.replayed), (round, is_retry));
                    }
                }
            }
        })
    };
    for client in [0, 1, 2, 3].map(client) {
        soon(client).await;
    }
    task.abort();
    assert!(world.services.cached_bytes() > 0);
}
