//! Seals, and the batches that a standby copies.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use phalanx_actors::format::group::test_header;
use phalanx_actors::format::phase::{Origin, Phase, PhaseChange, Promotion, change_record};
use phalanx_actors::format::record::{Draft, Record, RecordView};
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::ports::Proposed;
use phalanx_actors::request::{Answer, Failure, FailureKind};
use phalanx_actors::runtime::leadership::{Leadership, PhaseLog};
use phalanx_actors::runtime::types::TypeRegistry;
use tokio::task::JoinHandle;

use crate::support::{
    Options, World, accepted, add, dry_run, eventually, failed, settle, soon, stream, take,
    with_key,
};

const ORIGIN: Origin = Origin {
    source: 0,
    source_shards: 1,
    instance: 7,
};
const FOUND: PhaseChange = PhaseChange::Found {
    timeline: 1,
    origin: ORIGIN,
};

async fn world(is_standby: bool) -> World {
    let options = Options {
        is_standby,
        ..Options::default()
    };
    let world = World::new(options).await;
    world.resume_abandoned_terms();
    world
}

async fn leadership(world: &World) -> Leadership {
    eventually(|| world.model.leadership(0).is_some()).await;
    world.model.leadership(0).unwrap()
}

fn send_change(world: &World, change: PhaseChange) -> JoinHandle<Result<(), Failure>> {
    let term = world.model.leadership(0).unwrap();
    tokio::spawn(async move { term.change_phase(&change, Vec::new()).await })
}

/// Applies `change`, and returns the resulting leadership.
async fn change(world: &World, change: PhaseChange) -> Leadership {
    soon(send_change(world, change)).await.unwrap();
    leadership(world).await
}

fn promote() -> PhaseChange {
    PhaseChange::Promote(Promotion {
        origin: ORIGIN,
        time_us: 0,
        predecessors: Vec::new(),
        ends: Vec::new(),
        left_out: Vec::new(),
    })
}

#[track_caller]
fn failure(answer: Answer) -> Failure {
    match answer {
        Answer::Failed(failure) => failure,
        other => panic!("{other:?}"),
    }
}

/// Another cluster's records, each of which adds 1 to `a` under the key `k0`, `k1` and so on.
async fn source_records(count: usize) -> Vec<Record> {
    let source = world(false).await;
    for number in 0..count {
        accepted(
            source
                .ask("a", with_key(&format!("k{number}"), add(1)))
                .await,
        );
    }
    source.journal.log()
}

/// Copies `record` to the stream `name`, with a dummy event.
fn renamed(record: &Record, name: &'static str) -> Record {
    let mut head = RecordView::open(&record.bytes).unwrap().head;
    (head.stream, head.flags) = (name, 0);
    Record::from_stored(Draft::new(&head, 1, &[9_u8]).unwrap().finish(1)).unwrap()
}

#[test]
fn the_type_of_the_records_can_be_registered() {
    let mut types = TypeRegistry::default();
    let registered = types.register_hidden::<PhaseLog>();
    registered.unwrap();
}

#[tokio::test]
async fn a_seal_answers_earlier_commands_and_hides_the_state_of_later_ones() {
    let world = world(false).await;
    world.replicator.has_lease.store(true, Ordering::Relaxed);
    accepted(world.ask("b", add(1)).await);
    world.replicator.hold();
    let earlier = world.send("a", add(1));
    eventually(|| world.replicator.pending().len() == 1).await;
    let sealing = send_change(&world, PhaseChange::Seal(1));
    eventually(|| world.replicator.pending().len() == 2).await;
    for later in [add(5), take(100), dry_run(add(1))] {
        assert_eq!(failed(world.ask("b", later).await), FailureKind::NoLeader);
        assert_eq!(
            failed(soon(world.send_read("b")).await),
            FailureKind::NoLeader
        );
    }
    // The term must end even if nobody waits for the seal.
    sealing.abort();
    world.replicator.let_go();
    accepted(soon(earlier).await);
    leadership(&world).await;
    assert_eq!(
        failure(world.ask("b", add(1)).await).kind,
        FailureKind::Sealed
    );
    assert_eq!(world.journal.last_position(), 3);
    change(&world, PhaseChange::Unseal(1)).await;
    assert_eq!(world.total("b").await, 1);
}

#[tokio::test]
async fn a_seal_needs_no_index_and_leaves_no_queued_command_in_doubt() {
    let world = world(false).await;
    world.journal.hold_index.store(true, Ordering::Release);
    accepted(world.ask("a", add(1)).await);
    // The actor of `b` cannot load yet, so these commands stay in its mailbox.
    let queued = [1, 2, 3].map(|amount| world.send("b", add(amount)));
    eventually(|| world.model.in_flight() == 3).await;
    settle().await;
    assert!(
        !change(&world, PhaseChange::Seal(1))
            .await
            .phase()
            .is_serving()
    );
    world.journal.index_all();
    for command in queued {
        assert_eq!(failed(soon(command).await), FailureKind::NoLeader);
    }
}

#[tokio::test]
async fn a_seal_fits_on_a_full_disk_and_binds_the_next_leader() {
    let first = world(false).await;
    accepted(first.ask("a", with_key("k", add(1))).await);
    first.journal.full.store(true, Ordering::Release);
    change(&first, PhaseChange::Seal(1)).await;

    let next = World::on(Arc::clone(&first.journal), Options::default()).await;
    for request in [add(1), with_key("k", add(1)), dry_run(add(1))] {
        assert_eq!(
            failure(next.ask("a", request).await).kind,
            FailureKind::Sealed
        );
    }
    assert_eq!(
        failure(soon(next.send_read("a")).await).kind,
        FailureKind::Sealed
    );
    let term = leadership(&next).await;
    let updated = term.update_effects(Vec::new(), Vec::new()).await;
    assert_eq!(updated.unwrap_err().kind, FailureKind::Sealed);
    let history = next.model.history(&stream("a"), 1, 10, 1 << 20).await;
    assert_eq!(history.unwrap().events.len(), 1);
}

#[tokio::test]
async fn each_phase_admits_its_own_types() {
    let world = world(true).await;
    // These types are unregistered, so `UnknownAggregateType` shows that a request was admitted.
    let kinds = ["_members", "_shapes", "_outbox", "other"];
    let is_admitted = |answer| failed(answer) == FailureKind::UnknownAggregateType;
    for (writable, readable, next) in [
        (0, 0, FOUND),
        (1, 2, promote()),
        (4, 4, PhaseChange::Seal(1)),
        (1, 3, PhaseChange::Unseal(1)),
    ] {
        for (index, kind) in kinds.into_iter().enumerate() {
            let name = StreamName::new(kind, "a").unwrap();
            let written = world.model.command(name.clone(), add(1)).await;
            assert_eq!(
                is_admitted(written),
                index < writable,
                "{kind} before {next:?}"
            );
            let read = world.model.read(name).await;
            assert_eq!(
                is_admitted(read),
                index < readable,
                "{kind} before {next:?}"
            );
        }
        change(&world, next).await;
    }
}

#[tokio::test]
async fn an_unreadable_phase_refuses_the_shard() {
    let world = World::as_node(1, Arc::default(), Options::default()).await;
    let record = change_record(0, 1, 1, 0, &Phase::default()).unwrap();
    world.journal.commit(&[renamed(&record, "_phase\0phase.0")]);
    world.shard.lead(1, 1);
    eventually(|| world.shard.refusal().is_some()).await;
    assert_eq!(failed(world.ask("a", add(1)).await), FailureKind::NotReady);
}

#[tokio::test]
async fn a_batch_is_one_entry_and_is_stored_once_even_if_its_caller_gives_up() {
    let (records, world) = (source_records(9).await, world(true).await);
    let term = change(&world, FOUND).await;
    let copy = |content: u8| {
        let (term, records) = (term.clone(), records.clone());
        tokio::spawn(async move { term.copy(0, records, vec![content]).await })
    };
    world.replicator.hold();
    let first = copy(1);
    eventually(|| !world.replicator.pending().is_empty()).await;
    first.abort();
    let second = copy(2);
    settle().await;
    assert_eq!(world.replicator.pending(), [10_usize]);
    world.replicator.let_go();
    let mark = soon(second).await.unwrap().unwrap();
    assert_eq!((mark.number, mark.position, mark.content), (1, 11, vec![1]));
    assert_eq!(
        failure(world.ask("a", add(1)).await).kind,
        FailureKind::Standby
    );

    let promoted = change(&world, promote()).await;
    assert_eq!(world.total("a").await, 9);
    let retried = accepted(world.ask("a", with_key("k0", add(1))).await);
    assert_eq!((retried.replayed, retried.position.number), (true, 2));
    for late in [term, promoted] {
        assert!(late.copy(1, Vec::new(), Vec::new()).await.is_err());
    }
}

#[tokio::test]
async fn a_new_leader_finds_the_newest_mark() {
    let world = world(true).await;
    let mut term = change(&world, FOUND).await;
    assert_eq!(term.mark(None).await.unwrap(), None);
    for number in 1..20 {
        let stored = term.copy(number - 1, Vec::new(), Vec::new()).await.unwrap();
        assert_eq!(stored.as_ref().unwrap().number, number);
        world.lead(number + 1).await;
        term = leadership(&world).await;
        assert_eq!(term.mark(None).await.unwrap(), stored);
        assert_eq!(term.mark(Some(number)).await.unwrap(), stored);
        assert_eq!(term.mark(Some(number + 1)).await.unwrap(), None);
    }
}

#[tokio::test]
async fn a_batch_ends_the_term_only_if_an_actor_may_hold_one_of_its_streams() {
    let (records, world) = (source_records(1).await, world(true).await);
    let term = change(&world, FOUND).await;
    let shapes = renamed(&records[0], "_shapes\0cluster");
    term.copy(0, records, Vec::new()).await.unwrap();
    term.barrier().await.unwrap();
    term.copy(1, vec![shapes], Vec::new()).await.unwrap();
    assert!(term.barrier().await.is_err());
    assert_eq!(*leadership(&world).await.phase(), Phase::Standby(ORIGIN));
}

#[tokio::test]
async fn a_batch_that_cannot_be_stored_whole_stores_nothing() {
    let mut options = Options::default();
    (options.is_standby, options.residency.max_record_bytes) = (true, 1000);
    let (records, world) = (source_records(1).await, World::new(options).await);
    world.resume_abandoned_terms();
    let term = change(&world, FOUND).await;
    let header = Record::from_stored(test_header(&stream("a"), 2, 0).finish(1)).unwrap();
    for (record, content) in [
        (header, Vec::new()),
        (renamed(&records[0], "_members\0cluster"), Vec::new()),
        (records[0].clone(), vec![0; 1000]),
    ] {
        let refused = term.copy(0, vec![record], content).await.unwrap_err();
        assert_eq!(refused.kind, FailureKind::Internal);
    }
    world.journal.full.store(true, Ordering::Release);
    let refused = term.copy(0, records, Vec::new()).await.unwrap_err();
    assert_eq!(refused.kind, FailureKind::StorageFull);
    assert_eq!(world.journal.last_position(), 1);
}

#[tokio::test]
async fn a_seal_that_is_lost_leaves_the_shard_serving_and_asks_for_a_repeat() {
    let world = world(false).await;
    world.replicator.hold();
    let sealing = send_change(&world, PhaseChange::Seal(1));
    eventually(|| !world.replicator.pending().is_empty()).await;
    world.replicator.fail_next(Proposed::Unknown);
    assert_eq!(soon(sealing).await.unwrap_err().kind, FailureKind::NoLeader);
    assert!(leadership(&world).await.phase().is_serving());
}
