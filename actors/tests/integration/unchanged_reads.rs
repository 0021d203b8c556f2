//! Reads of an unchanged state, which bypass the actor and the task that confirms leadership.

use std::sync::atomic::Ordering;

use phalanx_actors::request::{Answer, FailureKind};

use crate::support::{Options, World, accepted, add, eventually, failed, settle, soon};

/// A leader with a lease, whose aggregate `a` holds 1 and has been read.
async fn read_once() -> World {
    let world = World::new(Options::default()).await;
    world.replicator.has_lease.store(true, Ordering::Relaxed);
    accepted(world.ask("a", add(1)).await);
    assert_eq!(world.total("a").await, 1);
    world
}

#[tokio::test]
async fn only_the_first_read_after_a_change_waits_at_the_gate() {
    let world = read_once().await;
    let checks = || world.replicator.gate_checks.load(Ordering::Relaxed);
    let before = checks();
    assert_eq!((world.total("a").await, checks()), (1, before));
    accepted(world.ask("a", add(2)).await);
    assert_eq!((world.total("a").await, checks()), (3, before + 1));
    assert_eq!((world.total("a").await, checks()), (3, before + 1));
}

#[tokio::test]
async fn without_a_lease_the_gate_decides() {
    let world = read_once().await;
    world.replicator.has_lease.store(false, Ordering::Relaxed);
    world.replicator.close_gate(true);
    let answer = soon(world.send_read("a")).await;
    assert_eq!(failed(answer), FailureKind::NoLeader);
}

#[tokio::test]
async fn no_read_overtakes_a_command_or_sees_it_before_its_commit() {
    let world = read_once().await;
    world.replicator.hold();
    let command = world.send("a", add(2));
    eventually(|| !world.replicator.pending().is_empty()).await;
    let first = world.send_read("a");
    settle().await;
    let second = world.send_read("a");
    settle().await;
    assert!(!first.is_finished() && !second.is_finished());
    assert!(world.replicator.commit_next());
    accepted(soon(command).await);
    for read in [first, second] {
        let answer = soon(read).await;
        assert!(matches!(answer, Answer::State(view) if view.sequence_number == 2));
    }
}
