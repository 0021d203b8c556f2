//! Snapshots across deployments: a faulty binary's are discarded, and a correct binary's are kept.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use phalanx_actors::replay::refresh::RefreshError;
use phalanx_actors::runtime::model::{At, TypeRegistry};
use phalanx_actors::{Aggregate, Context};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::support::tally::{Command, Event, Rejection};
use crate::support::*;

const INTERVAL: u64 = 10;
const STABLE: u64 = 1;
const CANARY: u64 = 2;
const NEXT: u64 = 3;
/// Makes the state so large that, by default, only the first record gets a state hash.
const LINE_BYTES: usize = 2_000;

type Sorted = BTreeMap<i64, String>;
type Unordered = HashMap<i64, String>;

trait Lines:
    Extend<(i64, String)>
    + Debug
    + Clone
    + Default
    + Serialize
    + DeserializeOwned
    + JsonSchema
    + Send
    + Sync
    + 'static
{
}

impl Lines for Sorted {}
impl Lines for Unordered {}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Basket<L> {
    total: i64,
    lines: L,
}

/// A tally with a large state. With `IS_FAULTY`, `Taken` adds instead of subtracting.
#[derive(Debug)]
struct Build<L, const IS_FAULTY: bool>(PhantomData<L>);

impl<L: Lines, const IS_FAULTY: bool> Aggregate for Build<L, IS_FAULTY> {
    const TYPE: &'static str = "tally";
    const DESCRIPTION: &'static str = "A tally with a large state.";
    type State = Basket<L>;
    type Command = Command;
    type Event = Event;
    type Rejection = Rejection;

    fn decide(_: &Basket<L>, command: Command, _: &Context<'_>) -> Result<Vec<Event>, Rejection> {
        Ok(match command {
            Command::Add { amount } => vec![Event::Added { amount }],
            Command::Take { amount } => vec![Event::Taken { amount }],
            _ => Vec::new(),
        })
    }

    fn evolve(state: &mut Basket<L>, event: &Event) {
        if state.total == 0 {
            let lines = (0..40).map(|line| (line, "x".repeat(LINE_BYTES)));
            state.lines.extend(lines);
        }
        match event {
            Event::Taken { amount } if !IS_FAULTY => state.total -= amount,
            Event::Added { amount } | Event::Taken { amount } => state.total += amount,
            _ => {}
        }
    }
}

async fn leader<A: Aggregate>(journal: &Arc<MemoryJournal>) -> World {
    let mut options = Options::default();
    options.residency.snapshot_every_events = INTERVAL;
    let world = World::build_of::<A>(1, Arc::clone(journal), options).await;
    world.lead(1).await;
    world
}

/// Stores `events` events as the leader. Each adds 1, but the last subtracts 1.
async fn write<A: Aggregate>(journal: &Arc<MemoryJournal>, events: u64) {
    let world = leader::<A>(journal).await;
    for _ in 1..events {
        accepted(world.ask("a", add(1)).await);
    }
    accepted(world.ask("a", take(1)).await);
    settle().await;
}

fn stable_journal() -> Arc<MemoryJournal> {
    MemoryJournal::default().opened_by(STABLE)
}

/// A follower's journal with the events of a sound leader, and no snapshot.
async fn replicated<L: Lines>(events: u64) -> Arc<MemoryJournal> {
    let (leader, follower) = (stable_journal(), stable_journal());
    write::<Build<L, false>>(&leader, events).await;
    follower.commit(&leader.log());
    follower
}

fn refresh<A: Aggregate>(journal: &MemoryJournal) -> Result<(), RefreshError> {
    let mut types = TypeRegistry::default();
    types.register::<A>().unwrap();
    let refresh = types.refresh_snapshots(0, &stream("a"), journal.last_position(), INTERVAL);
    let mut refresh = refresh.unwrap();
    while refresh.step(journal)? {}
    Ok(())
}

/// Loads `a` with the correct code. Returns its total and the number of records read.
async fn load<L: Lines>(journal: &Arc<MemoryJournal>) -> (i64, usize) {
    let world = leader::<Build<L, false>>(journal).await;
    journal.records_read.store(0, Ordering::Relaxed);
    let total = world.total("a").await;
    (total, journal.records_read.load(Ordering::Relaxed))
}

async fn assert_canary_leaves_nothing<L: Lines>(events: u64) {
    let canary = replicated::<L>(events).await.opened_by(CANARY);
    refresh::<Build<L, true>>(&canary).unwrap();
    let right = i64::try_from(events).unwrap() - 2;
    let (total, _) = load::<L>(&canary.opened_by(CANARY)).await;
    assert_eq!(total, right + 2, "the canary has saved a wrong snapshot");

    let rolled_back = canary.opened_by(STABLE);
    for journal in [
        rolled_back.opened_by(STABLE),
        rolled_back.opened_by(NEXT),
        canary.opened_by(NEXT),
    ] {
        let world = leader::<Build<L, false>>(&journal).await;
        let at = At::Sequence(events);
        let past = world.model.state_at(&stream("a"), at).await.unwrap();
        let past: Value = serde_json::from_str(past.unwrap().state.get()).unwrap();
        assert_eq!(past["total"], right);
        assert_eq!(world.total("a").await, right);
    }
    refresh::<Build<L, false>>(&rolled_back).unwrap();
    assert_eq!(load::<L>(&rolled_back).await, (right, 1));
}

#[tokio::test]
async fn a_followers_snapshot_of_a_large_state_goes_with_its_build() {
    assert_canary_leaves_nothing::<Sorted>(45).await;
}

#[tokio::test]
async fn a_followers_snapshots_of_a_hash_map_go_with_their_build() {
    for events in [40, 45] {
        assert_canary_leaves_nothing::<Unordered>(events).await;
    }
}

#[tokio::test]
async fn a_follower_notices_its_fault_at_a_multiple_of_the_interval() {
    let canary = replicated::<Sorted>(30).await.opened_by(CANARY);
    let refreshed = refresh::<Build<Sorted, true>>(&canary);
    assert!(
        matches!(refreshed, Err(RefreshError::Diverged { sequence: 30 })),
        "{refreshed:?}"
    );
    assert_eq!(load::<Sorted>(&canary.opened_by(NEXT)).await.0, 28);
}

#[tokio::test]
async fn a_rollback_drops_a_leaders_snapshots_although_they_have_the_recorded_hash() {
    let canary = stable_journal().opened_by(CANARY);
    write::<Build<Sorted, true>>(&canary, 30).await;
    assert_eq!(load::<Sorted>(&canary).await, (30, 1));
    let rolled_back = canary.opened_by(STABLE);
    assert_eq!(load::<Sorted>(&rolled_back.opened_by(NEXT)).await.0, 28);
    assert_eq!(load::<Sorted>(&rolled_back).await.0, 28);
}

#[tokio::test]
async fn an_upgrade_keeps_the_snapshots_of_a_long_stream() {
    // The first journal mimics a release that stores no build id in snapshots.
    for leader in [Arc::default(), stable_journal()] {
        write::<Build<Sorted, false>>(&leader, 1043).await;
        assert_eq!(load::<Sorted>(&leader.opened_by(NEXT)).await, (1041, 2 + 3));
    }
}

#[tokio::test]
async fn a_new_build_replays_a_short_stream() {
    let faulty = stable_journal();
    write::<Build<Sorted, true>>(&faulty, 30).await;
    assert_eq!(load::<Sorted>(&faulty.opened_by(NEXT)).await, (28, 30));
}

#[tokio::test]
async fn a_long_stream_is_unverified_until_its_replay() {
    let faulty = stable_journal();
    write::<Build<Sorted, true>>(&faulty, 1030).await;
    let journal = faulty.opened_by(NEXT);
    let world = leader::<Build<Sorted, false>>(&journal).await;
    // Snapshots become due here, but must not count as verified by this binary.
    for _ in 0..25 {
        accepted(world.ask("a", add(1)).await);
    }
    settle().await;
    assert_eq!(world.total("a").await, 1055);
    assert_eq!(world.model.unverified().list(), [(stream("a"), 1030)]);

    let refreshed = refresh::<Build<Sorted, false>>(&journal);
    assert!(
        matches!(refreshed, Err(RefreshError::Diverged { sequence: 1030 })),
        "{refreshed:?}"
    );
    world.model.unverified().remove(&stream("a"));
    assert_eq!(world.total("a").await, 1053);
    assert!(world.model.unverified().is_empty());
}
