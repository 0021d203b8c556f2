//! Refused replica moves.

use super::*;
use crate::manager::rebalancer::Round;

/// A step that is always refused starves no other.
#[tokio::test(start_paused = true)]
async fn a_refused_step_lets_others_go_first() {
    let world = World::new(Options::default()).await;
    let leaders = Arc::new(LeaderCache::new(2, vec![vec![2]]));
    let router = Router::new(world.model.clone(), Arc::new(NoPeers), leaders, LIMITS);
    let house = house(ALL_THERE, &[(2, 0), (3, 0)], None);
    let mut heard = with_fourth(9, MembershipStatus::Member);
    heard.members.nodes.get_mut(&3).unwrap().standing = MembershipStatus::Leaving;
    heard.members.nodes.remove(&4);
    house.manager.members.apply_membership(heard);
    let mut steps = Vec::new();
    for _ in 0..4 {
        assert_eq!(
            house.manager.rebalancer.rebalance(&router).await,
            Round::Stuck
        );
        steps.push(std::mem::take(&mut *house.groups.steps.lock()));
    }
    // Four shards must drop node 3's replica, three at a time.
    assert_eq!(steps, [[0, 1, 2], [3, 0, 1], [2, 3, 0], [1, 2, 3]]);
    // A successful step leaves the back of the queue.
    *house.groups.reshaped.lock() = Some(MembershipChangeOutcome::Done);
    assert_eq!(
        house.manager.rebalancer.rebalance(&router).await,
        Round::Progress
    );
    assert_eq!(*house.groups.steps.lock(), [0, 1, 2]);
    house.groups.steps.lock().clear();
    house.manager.rebalancer.rebalance(&router).await;
    assert_eq!(*house.groups.steps.lock(), [0, 3, 1]);
}
