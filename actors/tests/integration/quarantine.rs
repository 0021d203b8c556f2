//! Panicking domain code and invalid events affect only their own aggregate.

use std::sync::atomic::Ordering;

use crate::support::*;
use phalanx_actors::request::{Answer, FailureKind};
use phalanx_actors::runtime::model::At;

/// Options under which aggregates become idle as soon as the clock advances.
fn forgetful() -> Options {
    let mut options = Options::default();
    options.residency.idle_ns = 1;
    options
}

async fn passivate_all(world: &World) {
    world.passivate_idle().await;
    assert_eq!(world.services.resident(), 0);
}

#[tokio::test]
async fn a_panic_anywhere_in_domain_code_quarantines_one_aggregate() {
    for name in [
        "PanicInDecide",
        "PanicInEvolve",
        "PanicInEvent",
        "PanicInRejection",
    ] {
        let world = World::new(forgetful()).await;
        accepted(world.ask("good", add(1)).await);
        accepted(world.ask("bad", add(1)).await);
        let stored = world.journal.log().len();
        let serving = world.shard.serving().unwrap();
        let mut broken = command(name, "{}");
        broken.representation = true;
        let answer = failed(world.ask("bad", broken).await);
        assert_eq!(answer, FailureKind::Quarantined, "{name}");
        for request in [add(1), take(1)] {
            let answer = failed(world.ask("bad", request).await);
            assert_eq!(answer, FailureKind::Quarantined, "{name}");
        }
        let read = failed(soon(world.send_read("bad")).await);
        assert_eq!(read, FailureKind::Quarantined, "{name}");
        assert_eq!(world.total("good").await, 1);
        assert_eq!(world.journal.log().len(), stored, "{name} stored something");
        let now = world.shard.serving().unwrap();
        assert!(std::sync::Arc::ptr_eq(&serving, &now), "{name}");
        // A later activation tries again.
        passivate_all(&world).await;
        assert_eq!(world.total("bad").await, 1);
        assert_eq!(world.model.in_flight(), 0);
    }
}

#[tokio::test]
async fn commands_before_a_panic_are_still_answered() {
    let world = World::new(Options::default()).await;
    world.replicator.hold();
    let before = world.send("a", add(1));
    let broken = world.send("a", command("PanicInEvolve", "{}"));
    let after = world.send("a", add(1));
    settle().await;
    // Answers that depend on an uncommitted state wait for the commit.
    assert!(!before.is_finished() && !broken.is_finished() && !after.is_finished());
    world.replicator.let_go();
    assert_eq!(accepted(soon(before).await).sequence_number, 1);
    assert_eq!(failed(soon(broken).await), FailureKind::Quarantined);
    assert_eq!(failed(soon(after).await), FailureKind::Quarantined);
}

/// The new leader may have stored the command, or may load the state without error.
#[tokio::test]
async fn a_leader_that_was_deposed_unnoticed_does_not_speak_of_a_quarantine() {
    let world = World::new(Options::default()).await;
    accepted(world.ask("a", add(1)).await);
    world.replicator.close_gate(true);
    for request in [command("PanicInDecide", "{}"), add(1)] {
        let kind = failed(soon(world.send("a", request)).await);
        assert_eq!(kind, FailureKind::NoLeader);
    }
    let read = failed(soon(world.send_read("a")).await);
    assert_eq!(read, FailureKind::NoLeader);
    world.replicator.close_gate(false);
    assert_eq!(
        failed(world.ask("a", add(1)).await),
        FailureKind::Quarantined
    );
}

/// An oversized record could never be replicated, and would block all later ones.
#[tokio::test]
async fn events_that_could_not_travel_to_other_nodes_are_not_stored() {
    let mut options = Options::default();
    options.residency.max_record_bytes = 1000;
    let world = World::new(options).await;
    accepted(world.ask("a", add(1)).await);
    let many = command("AddMany", r#"{"amount":1,"times":1000}"#);
    assert_eq!(failed(world.ask("a", many).await), FailureKind::Quarantined);
    assert_eq!(world.journal.log().len(), 1);
    accepted(world.ask("b", add(1)).await);
}

/// A retry of a stored command must never be answered with "not applied".
#[tokio::test]
async fn a_retry_of_what_was_stored_gets_its_reply_in_quarantine() {
    let world = World::new(Options::default()).await;
    world.replicator.hold();
    let first = world.send("a", with_key("k", add(1)));
    let broken = world.send("a", command("PanicInDecide", "{}"));
    let again = world.send("a", with_key("k", add(1)));
    settle().await;
    assert!(!again.is_finished(), "nothing is committed yet");
    world.replicator.let_go();
    assert!(!accepted(soon(first).await).replayed);
    assert_eq!(failed(soon(broken).await), FailureKind::Quarantined);
    let again = accepted(soon(again).await);
    assert_eq!((again.replayed, again.sequence_number), (true, 1));
    // The same holds once the key is indexed.
    world.journal.index_all();
    assert!(accepted(world.ask("a", with_key("k", add(1))).await).replayed);
    let other = world.ask("a", with_key("k", add(2))).await;
    assert!(matches!(other, Answer::KeyReused), "{other:?}");
    let new = world.ask("a", with_key("new", add(1))).await;
    assert_eq!(failed(new), FailureKind::Quarantined);
}

#[tokio::test]
async fn a_retry_gets_its_reply_though_the_stream_cannot_be_loaded() {
    let world = World::new(forgetful()).await;
    accepted(world.ask("a", with_key("k", add(1))).await);
    for _ in 0..2 {
        accepted(world.ask("a", add(1)).await);
    }
    passivate_all(&world).await;
    world.journal.remove(1);
    let new = world.ask("a", add(1)).await;
    assert_eq!(failed(new), FailureKind::Quarantined);
    assert!(accepted(world.ask("a", with_key("k", add(1))).await).replayed);
}

#[tokio::test]
async fn a_state_that_cannot_be_written_is_not_read_and_not_snapshotted() {
    let mut options = forgetful();
    options.residency.snapshot_on_passivation_events = 1;
    let world = World::new(options).await;
    accepted(world.ask("a", command("MakeStateExplosive", "{}")).await);
    passivate_all(&world).await;
    assert!(world.journal.snapshot(&stream("a")).is_none());
    // Commands need no JSON of the state.
    accepted(world.ask("a", add(1)).await);
    let read = failed(soon(world.send_read("a")).await);
    assert_eq!(read, FailureKind::Quarantined);
    assert!(world.shard.serving().is_some());
}

#[tokio::test]
async fn a_gap_in_a_stream_is_reported_and_not_stepped_over() {
    let world = World::new(forgetful()).await;
    for _ in 0..3 {
        accepted(world.ask("a", add(1)).await);
    }
    accepted(world.ask("b", add(1)).await);
    passivate_all(&world).await;
    world.journal.remove(1);
    match world.ask("a", add(1)).await {
        Answer::Failed(failure) => {
            assert_eq!(failure.kind, FailureKind::Quarantined);
            assert!(failure.detail.contains("event 2 is missing"), "{failure}");
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(world.total("b").await, 1);
    let past = world.model.state_at(&stream("a"), At::Sequence(3)).await;
    assert_eq!(past.unwrap_err().kind, FailureKind::Quarantined);
}

#[tokio::test]
async fn activation_happens_once_however_many_ask() {
    let mut options = forgetful();
    options.residency.max_concurrent_activations = 2;
    let world = World::new(options).await;
    for id in 0..20 {
        accepted(world.ask(&id.to_string(), add(1)).await);
    }
    passivate_all(&world).await;
    // No aggregate can load while the index lags behind acknowledged commands.
    world.journal.hold_index.store(true, Ordering::Release);
    accepted(world.ask("new", add(1)).await);
    let before = world.journal.reads.load(Ordering::Relaxed);
    let tasks: Vec<_> = (0..200)
        .map(|n| world.send(&(n % 20).to_string(), add(1)))
        .collect();
    eventually(|| world.model.in_flight() == 200).await;
    settle().await;
    // Waiting for the index holds no activation permit, so other shards can still load.
    assert_eq!(world.services.activations.free(), 2);
    assert!(tasks.iter().all(|task| !task.is_finished()));
    assert_eq!(world.journal.reads.load(Ordering::Relaxed), before);
    world.journal.hold_index.store(false, Ordering::Release);
    world.journal.index_all();
    for task in tasks {
        accepted(soon(task).await);
    }
    assert_eq!(world.journal.reads.load(Ordering::Relaxed) - before, 20);
    assert_eq!(world.services.activations.free(), 2);
    assert!((1..=2).contains(&world.services.activations.most()));
    for id in 0..20 {
        assert_eq!(world.total(&id.to_string()).await, 11);
    }
}

/// Otherwise, polling a quarantined aggregate would keep it quarantined for ever.
#[tokio::test]
async fn an_aggregate_in_quarantine_is_loaded_anew_though_it_is_asked_for_all_the_time() {
    let mut options = Options::default();
    options.residency.idle_ns = 1_000;
    let world = World::new(options).await;
    accepted(world.ask("a", add(1)).await);
    let broken = world.ask("a", command("PanicInDecide", "{}")).await;
    assert_eq!(failed(broken), FailureKind::Quarantined);
    world.clock.set_monotonic_ns(900);
    assert_eq!(
        failed(world.ask("a", add(1)).await),
        FailureKind::Quarantined
    );
    passivate_all(&world).await;
    assert_eq!(accepted(world.ask("a", add(1)).await).sequence_number, 2);
}

/// A busy aggregate may never be passivated, so the quarantine must end without passivation.
#[tokio::test]
async fn an_aggregate_in_quarantine_is_loaded_anew_by_a_message_once_its_time_is_over() {
    let mut options = Options::default();
    options.residency.idle_ns = 1_000;
    let world = World::new(options).await;
    accepted(world.ask("a", add(1)).await);
    let broken = world.ask("a", command("PanicInDecide", "{}")).await;
    assert_eq!(failed(broken), FailureKind::Quarantined);
    world.clock.set_monotonic_ns(900);
    let early = world.ask("a", add(1)).await;
    assert_eq!(failed(early), FailureKind::Quarantined);
    world.clock.set_monotonic_ns(1_900);
    assert_eq!(accepted(world.ask("a", add(1)).await).sequence_number, 2);
    assert_eq!(world.total("a").await, 2);
}
