//! Readiness, by leadership and connectivity.

use super::*;

/// Why the one shard is not ready at a node.
fn fault(cell: &Cell, node: NodeId) -> Option<String> {
    let checks = cell.router(node).readiness();
    let found = checks.into_iter().find(|(name, _)| name == "shard 0");
    found.unwrap().1.err()
}

/// Advances time while each node samples its readiness.
async fn pass(cell: &Cell, time: Duration) {
    let until = Instant::now() + time;
    while Instant::now() < until {
        for node in 1..=3 {
            fault(cell, node);
        }
        tokio::time::advance(Duration::from_millis(50)).await;
    }
}

const MOMENT: Duration = Duration::from_millis(900);
const LONG: Duration = Duration::from_millis(1_500);

#[tokio::test(start_paused = true)]
async fn a_leader_that_was_known_is_none_for_a_node_that_is_cut_off() {
    let cell = Cell::new().await;
    assert_eq!(fault(&cell, 2), None);
    cell.net(2).cut.lock().extend([1, 3]);
    pass(&cell, MOMENT).await;
    assert_eq!(fault(&cell, 2), None, "it may pass");
    pass(&cell, LONG).await;
    let told = fault(&cell, 2).unwrap();
    assert!(
        told.contains("reaches only 1 of the shard's 3 voters"),
        "{told}"
    );
    assert_eq!((fault(&cell, 1), fault(&cell, 3)), (None, None));
    // Reaching one of the two peers is enough.
    cell.net(2).cut.lock().retain(|node| *node == 1);
    assert_eq!(fault(&cell, 2), None);
    pass(&cell, LONG * 10).await;
    assert_eq!(fault(&cell, 2), None, "requests go by way of the other");
}

#[tokio::test(start_paused = true)]
async fn a_node_is_isolated_for_as_long_as_it_reaches_no_majority() {
    let cell = Cell::new().await;
    let isolated_for = |node| cell.router(node).isolated_for();
    cell.net(2).cut.lock().push(1);
    pass(&cell, LONG).await;
    assert_eq!(isolated_for(2), Duration::ZERO, "the other one tells it");
    cell.net(2).cut.lock().push(3);
    pass(&cell, LONG * 4).await;
    assert!((LONG * 4..LONG * 5).contains(&isolated_for(2)));
    assert_eq!(isolated_for(1), Duration::ZERO);
    // Voters unknown, as on a newly started node without a replica.
    cell.boards[1].set_voters(0, &[]);
    pass(&cell, MOMENT).await;
    assert!(isolated_for(2) > LONG * 4);
    cell.net(2).cut.lock().clear();
    pass(&cell, MOMENT).await;
    assert_eq!(isolated_for(2), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_is_lost_cuts_nobody_off_who_reaches_most_members() {
    let cell = Cell::new().await;
    cell.boards[1].set_voters(0, &[[2, 3].into()]);
    for (cut, is_cut_off) in [(3, false), (1, true)] {
        cell.net(2).cut.lock().push(cut);
        pass(&cell, LONG).await;
        assert!(fault(&cell, 2).is_some());
        assert_eq!(cell.router(2).is_cut_off(), is_cut_off);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_no_majority_answers_is_not_ready() {
    let cell = Cell::new().await;
    assert_eq!(fault(&cell, 1), None);
    cell.boards[0].set_cut_off(0, true);
    pass(&cell, MOMENT).await;
    assert_eq!(fault(&cell, 1), None, "it may pass");
    pass(&cell, LONG).await;
    let told = fault(&cell, 1).unwrap();
    assert!(told.contains("no quorum is responding"), "{told}");
    cell.boards[0].set_cut_off(0, false);
    assert_eq!(fault(&cell, 1), None);
}

#[tokio::test(start_paused = true)]
async fn a_node_is_not_ready_before_it_has_caught_up() {
    let cell = Cell::new().await;
    let caught_up = |node| cell.router(node).caught_up();
    cell.boards[1].set_behind(0, true);
    let told = caught_up(2).unwrap_err();
    assert!(
        told.starts_with("the replicas of shards 0 are still catching up"),
        "{told}"
    );
    assert_eq!((caught_up(1), caught_up(3)), (Ok(()), Ok(())));
    assert_eq!(fault(&cell, 2), None, "it has started");
    cell.boards[1].set_behind(0, false);
    assert_eq!(caught_up(2), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn an_election_makes_no_node_unready_and_a_lasting_lack_of_a_leader_does() {
    let cell = Cell::leaderless().await;
    assert!(fault(&cell, 2).is_some(), "nobody has ever led");
    cell.elect(1, 1).await;
    assert_eq!(fault(&cell, 2), None);
    cell.announce(None, 2);
    pass(&cell, MOMENT).await;
    assert_eq!(fault(&cell, 2), None);
    cell.elect(3, 2).await;
    pass(&cell, LONG).await;
    assert_eq!(fault(&cell, 2), None);
    cell.announce(None, 3);
    pass(&cell, LONG).await;
    assert_eq!(fault(&cell, 2).as_deref(), Some("no leader known yet"));
}

#[tokio::test(start_paused = true)]
async fn the_election_in_a_shard_whose_quorum_returns_makes_no_node_unready() {
    let cell = Cell::new().await;
    let world = &cell.worlds[1];
    // This node leads neither shard, so one handle stands for both.
    let shards = vec![world.shard.clone(); 2];
    let types = phalanx_actors::runtime::model::TypeRegistry::default();
    let model = CommandModel::new(2, types, shards, Arc::clone(&world.services), 2);
    let leaders = Arc::new(LeaderCache::new(2, vec![vec![1, 2, 3], vec![2, 3]]));
    let router = Router::new(
        model,
        Arc::clone(cell.net(2)) as _,
        Arc::clone(&leaders),
        LIMITS,
    );
    let report = |shard, term, leader| leaders.report(shard, LeaderInfo { term, leader });
    let is_ready_after = async |time| {
        tokio::time::advance(time).await;
        router.readiness().iter().all(|(_, state)| state.is_ok())
    };
    report(0, 1, Some(1));
    report(1, 1, Some(3));
    assert!(is_ready_after(MOMENT).await);

    cell.net(2).cut.lock().push(3);
    report(1, 2, None);
    assert!(is_ready_after(LONG * 4).await, "shard 0 works");
    cell.net(2).cut.lock().clear();
    assert!(is_ready_after(MOMENT).await, "shard 1 holds an election");
    assert!(!is_ready_after(LONG).await, "it has found no leader");

    cell.net(2).cut.lock().push(3);
    assert!(is_ready_after(MOMENT).await);
    report(0, 2, None);
    assert!(is_ready_after(MOMENT).await);
    assert!(!is_ready_after(MOMENT).await, "no shard works");
}
