//! What a shard's phase does to routed requests and to the leader's background work.

use phalanx_actors::format::phase::{Origin, Phase, PhaseChange};
use phalanx_base::timeline::STANDBY_GAP;

use super::*;
use crate::phase;

/// Calls the leader directly: the scripted network carries no calls to services.
async fn change(leader: &World, change: PhaseChange) -> phase::ShardPhase {
    let router = Router::alone(leader.model.clone());
    let _service = phase::serve(&router);
    phase::change(&router, 0, change, WITHIN).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn every_node_reports_a_seal_after_one_attempt_unless_an_earlier_one_is_unresolved() {
    let cell = Cell::new().await;
    cell.worlds[0].resume_abandoned_terms();
    accepted(cell.send(1, support::add(1)).await);
    for _ in 0..2 {
        let sealed = change(&cell.worlds[0], PhaseChange::Seal(1)).await;
        assert!(matches!(sealed.phase, Phase::Sealed { seal: 1, .. }));
        assert_eq!(sealed.head, 2);
    }
    for node in [1, 2] {
        assert_eq!(
            failure(cell.send(node, support::add(1)).await).kind,
            FailureKind::Sealed
        );
        let (read, _) = cell.router(node).read(&tally(), WITHIN).await;
        assert_eq!(failure(read).kind, FailureKind::Sealed);
    }
    assert_eq!(cell.net(2).calls.lock().len(), 2);

    cell.expect(3, &[Fate::Lost]);
    let told = failure(cell.send(3, support::add(1)).await);
    assert_eq!(told.kind, FailureKind::OutcomeUnknown);
    assert_eq!(cell.net(3).calls.lock().len(), 2);

    change(&cell.worlds[0], PhaseChange::Unseal(1)).await;
    accepted(cell.send(2, support::add(1)).await);
    assert_eq!(cell.total().await, 2);
}

#[tokio::test(start_paused = true)]
async fn background_work_skips_a_sealed_term() {
    let world = World::new(Options::default()).await;
    world.resume_abandoned_terms();
    let seen = Arc::new(Mutex::new(Vec::new()));
    let (leader, phases) = (Router::alone(world.model.clone()), Arc::clone(&seen));
    tokio::spawn(async move {
        let work = leader.while_leading(0, |term| {
            phases.lock().push(term.phase().is_serving());
            std::future::ready(())
        });
        work.await;
    });
    support::eventually(|| seen.lock().len() == 1).await;
    change(&world, PhaseChange::Seal(1)).await;
    tokio::time::sleep(WITHIN).await;
    change(&world, PhaseChange::Unseal(1)).await;
    support::eventually(|| seen.lock().len() > 1).await;
    assert_eq!(*seen.lock(), [true, true]);
}

#[tokio::test(start_paused = true)]
async fn a_standbys_log_begins_at_its_timeline_and_keeps_its_first_origin() {
    let options = Options {
        is_standby: true,
        ..Options::default()
    };
    let world = World::new(options).await;
    world.resume_abandoned_terms();
    let origin = |instance| Origin {
        source: 0,
        source_shards: 1,
        instance,
    };
    for instance in [1, 2] {
        let found = PhaseChange::Found {
            timeline: STANDBY_GAP,
            origin: origin(instance),
        };
        let founded = change(&world, found).await;
        assert_eq!(founded.phase, Phase::Standby(origin(1)));
        assert_eq!(founded.head, STANDBY_GAP);
    }
}
