//! Snapshots that a replica computes by replay, and reads of past states that use them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::support::tally::{Command, Event, Rejection};
use crate::support::*;
use phalanx_actors::replay::history::Comparison;
use phalanx_actors::replay::ports::Journal as _;
use phalanx_actors::replay::refresh::RefreshError;
use phalanx_actors::request::StateView;
use phalanx_actors::runtime::model::{At, TypeRegistry};
use phalanx_actors::{Aggregate, Context};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const INTERVAL: u64 = 10;
/// The records in one replay batch, plus the one read to validate a snapshot.
const ONE_READ: usize = 256 + 1;

/// Another build of the tally. It counts each amount `FACTOR` times, and panics for a factor of 0.
#[derive(Debug)]
struct Build<const VERSION: u16, const FACTOR: i64>;

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Listed {
    total: i64,
    /// Makes the state grow with every event.
    notes: String,
}

impl<const VERSION: u16, const FACTOR: i64> Aggregate for Build<VERSION, FACTOR> {
    const TYPE: &'static str = "tally";
    const DESCRIPTION: &'static str = "Another build.";
    const STATE_SCHEMA_VERSION: u16 = VERSION;
    type State = Listed;
    type Command = Command;
    type Event = Event;
    type Rejection = Rejection;

    fn decide(_: &Listed, _: Command, _: &Context<'_>) -> Result<Vec<Event>, Rejection> {
        Ok(Vec::new())
    }

    fn evolve(state: &mut Listed, event: &Event) {
        assert!(FACTOR != 0, "this build cannot fold");
        if let Event::Added { amount } = event {
            state.total += FACTOR * amount;
            state.notes.push_str("twenty bytes of text");
        }
    }
}

/// A follower's journal: `count` commands that add 1, the n-th at n microseconds, and no snapshot.
async fn replicated(count: i64) -> Arc<MemoryJournal> {
    let leader = World::new(Options::default()).await;
    for n in 1..=count {
        leader.clock.set_wall_us(n);
        accepted(leader.ask("a", add(1)).await);
    }
    let follower = Arc::new(MemoryJournal::default());
    follower.commit(&leader.journal.log());
    follower
}

fn refresh<A: Aggregate>(journal: &MemoryJournal, sequence: u64) -> Result<(), RefreshError> {
    let mut types = TypeRegistry::default();
    types.register::<A>().unwrap();
    let refresh = types.refresh_snapshots(0, &stream("a"), sequence, INTERVAL);
    let mut refresh = refresh.unwrap();
    while refresh.step(journal)? {}
    Ok(())
}

/// The records read since the last call.
fn records_read(journal: &MemoryJournal) -> usize {
    journal.records_read.swap(0, Ordering::Relaxed)
}

fn past_sequences(journal: &MemoryJournal) -> Vec<u64> {
    journal.past_snapshots().iter().map(|(at, _)| *at).collect()
}

fn total(view: &StateView) -> i64 {
    let state: Value = serde_json::from_str(view.state.get()).unwrap();
    state["total"].as_i64().unwrap()
}

async fn total_at(world: &World, at: At) -> i64 {
    let view = world.model.state_at(&stream("a"), at).await.unwrap();
    view.as_ref().map_or(0, total)
}

#[tokio::test]
async fn a_new_leader_and_every_past_state_read_few_records() {
    let journal = replicated(3_005).await;
    refresh::<Tally>(&journal, 3_000).unwrap();
    assert_eq!(records_read(&journal), 3_000);
    let world = World::on(Arc::clone(&journal), Options::default()).await;
    assert_eq!(world.total("a").await, 3_005);
    assert_eq!(records_read(&journal), 1 + 5);

    for n in [0, 1, 39, 40, 41, 1_234, 2_959, 2_960, 2_999, 3_000, 3_005] {
        let time = At::Time(jiff::Timestamp::from_microsecond(n).unwrap());
        for at in [At::Sequence(n.unsigned_abs()), time] {
            journal.past_snapshot_reads.store(0, Ordering::Relaxed);
            assert_eq!(total_at(&world, at).await, n, "{at:?}");
            assert!(records_read(&journal) <= ONE_READ, "{at:?}");
            assert!(journal.past_snapshot_reads.load(Ordering::Relaxed) <= 14);
        }
    }

    let compare = async |comparison| {
        let compared = world.model.compare(&stream("a"), &comparison).await;
        let compared = compared.unwrap().unwrap();
        let totals = (total(&compared.before), total(&compared.after));
        (totals, compared.events.len())
    };
    let diff = compare(Comparison::Between { from: 5, to: 2_990 }).await;
    assert_eq!(diff, ((5, 2_990), 1_000));
    assert!(records_read(&journal) <= 6 * ONE_READ);
    let insert = json!({"after_sequence": 2_990, "type": "Added", "data": {"amount": 7}});
    let question = json!({"insert": [insert]}).to_string();
    let what_if = compare(Comparison::WhatIf(question.into())).await;
    assert_eq!(what_if, ((3_005, 3_012), 0));
    assert!(records_read(&journal) < 100);
}

#[tokio::test]
async fn a_short_stream_never_looks_for_past_snapshots() {
    let journal = replicated(5).await;
    let world = World::on(Arc::clone(&journal), Options::default()).await;
    assert_eq!(world.total("a").await, 5);
    assert_eq!(total_at(&world, At::Sequence(2)).await, 2);
    assert_eq!(journal.past_snapshot_reads.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn a_follower_folds_each_event_once_and_a_leader_none() {
    let mut options = Options::default();
    options.residency.snapshot_every_events = INTERVAL;
    let leader = World::new(options).await;
    let follower = MemoryJournal::default();
    let mut copied = 0;
    for sequence in (10..=200).step_by(10) {
        for _ in 0..INTERVAL {
            accepted(leader.ask("a", add(1)).await);
        }
        settle().await;
        follower.commit(&leader.journal.log()[copied..]);
        copied += 10;
        records_read(&leader.journal);
        refresh::<Tally>(&leader.journal, sequence).unwrap();
        refresh::<Tally>(&follower, sequence).unwrap();
        // Validating two snapshots reads one record each.
        assert!(records_read(&leader.journal) <= 2);
        assert!(records_read(&follower) <= 2 + 10);
    }
    assert_eq!(past_sequences(&follower), [40, 80, 120, 160, 200]);
    assert_eq!(follower.past_snapshots(), leader.journal.past_snapshots());
    let newest = |journal: &MemoryJournal| journal.snapshot(&stream("a")).unwrap();
    assert_eq!(newest(&follower), newest(&leader.journal));
}

#[tokio::test]
async fn a_stream_of_an_older_release_gets_past_snapshots_and_keeps_its_newest() {
    let journal = replicated(205).await;
    refresh::<Tally>(&journal, 205).unwrap();
    let newest = journal.snapshot(&stream("a"));
    for at in past_sequences(&journal) {
        journal.remove_past_snapshot(0, &stream("a"), at);
    }
    refresh::<Tally>(&journal, 200).unwrap();
    assert_eq!(past_sequences(&journal), [40, 80, 120, 160, 200]);
    assert_eq!(journal.snapshot(&stream("a")), newest);
}

#[tokio::test]
async fn damaged_and_misplaced_past_snapshots_change_no_answer() {
    let journal = replicated(200).await;
    refresh::<Tally>(&journal, 200).unwrap();
    let intact = journal.past_snapshots();
    let mut flipped = intact[3].1.clone();
    *flipped.last_mut().unwrap() ^= 1;
    for (at, bytes) in [(160, flipped), (200, Vec::new())] {
        journal.save_past_snapshot(0, &stream("a"), at, bytes);
    }
    let world = World::on(Arc::clone(&journal), Options::default()).await;
    records_read(&journal);
    total_at(&world, At::Sequence(170)).await;
    assert_eq!(records_read(&journal), 1 + 80, "it starts at event 120");
    journal.save_past_snapshot(0, &stream("a"), 80, intact[4].1.clone());
    for n in 0..=200_i64 {
        assert_eq!(total_at(&world, At::Sequence(n.unsigned_abs())).await, n);
    }
    refresh::<Tally>(&journal, 200).unwrap();
    assert_eq!(journal.past_snapshots()[2..], intact[2..]);
}

#[tokio::test]
async fn another_state_version_replaces_all_snapshots_and_large_ones_are_fewer() {
    let journal = replicated(2_000).await;
    refresh::<Tally>(&journal, 2_000).unwrap();
    assert_eq!(past_sequences(&journal).len(), 50);
    let world = World::of::<Build<2, 3>>(Arc::clone(&journal)).await;
    assert_eq!(total_at(&world, At::Sequence(1_990)).await, 3 * 1_990);

    refresh::<Build<2, 3>>(&journal, 2_000).unwrap();
    records_read(&journal);
    assert_eq!(world.total("a").await, 3 * 2_000);
    assert_eq!(records_read(&journal), 1);
    let mut past = journal.past_snapshots();
    assert!(
        (5..15).contains(&past.len()),
        "{:?}",
        past_sequences(&journal)
    );
    let (last, _) = past.pop().unwrap();
    let bytes: usize = past.iter().map(|(_, bytes)| bytes.len()).sum();
    assert!(
        bytes as u64 <= 32 * last,
        "{bytes} bytes up to event {last}"
    );
    let at = At::Sequence(last + 1);
    assert_eq!(total_at(&world, at).await.unsigned_abs(), 3 * (last + 1));
    assert!(records_read(&journal) <= ONE_READ);
}

#[tokio::test]
async fn a_faulty_build_on_a_follower_is_noticed() {
    let journal = replicated(100).await;
    let changed = refresh::<Build<1, 2>>(&*replicated(100).await, 100);
    assert!(
        matches!(changed, Err(RefreshError::Diverged { sequence: 1 })),
        "{changed:?}"
    );
    let panicked = refresh::<Build<2, 0>>(&journal, 100).unwrap_err();
    assert!(panicked.to_string().contains("panicked"), "{panicked}");
    assert_eq!(journal.snapshot(&stream("a")), None);
    assert!(journal.past_snapshots().is_empty());
    let without_the_type = TypeRegistry::default();
    let refresh = without_the_type.refresh_snapshots(0, &stream("a"), 100, INTERVAL);
    assert!(refresh.is_none());
}
