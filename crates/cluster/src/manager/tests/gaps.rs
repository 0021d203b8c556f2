//! Leader discovery for shards that may have no local replica.

use super::*;
use crate::manager::leader_discovery::REFRESH_INTERVAL;

#[tokio::test]
async fn a_member_that_leaves_learns_that_its_copy_is_back() {
    let house = house(ALL_THERE, &[(2, 0), (3, 0)], None);
    let _drained = house.manager.drain_to_stop().await;
    house.manager.sync.discovery.retired.lock().insert(2);
    house.manager.sync.discovery.fill_gaps().await;
    assert_eq!(*house.groups.retired.lock(), [(2, None)]);
    assert!(house.manager.sync.discovery.retired.lock().is_empty());
}

/// A replica removed while this node was down still considers itself a voter, and gets no updates.
#[tokio::test]
async fn a_leader_of_whom_the_own_copy_has_not_heard_is_asked_whether_it_counts_the_copy() {
    let house = house(ALL_THERE, &[(2, 0), (3, 0)], None);
    house.manager.sync.discovery.fill_gaps().await;
    assert!(house.groups.retired.lock().is_empty());
    house.groups.leaders.hear(
        1,
        phalanx_net::leader_cache::LeaderHint { node: 2, term: 6 },
    );
    house.manager.sync.discovery.fill_gaps().await;
    assert_eq!(*house.groups.retired.lock(), [(1, None)]);
    let leader = Some(2);
    house
        .groups
        .leaders
        .report(1, LeaderInfo { term: 6, leader });
    house.manager.sync.discovery.fill_gaps().await;
    assert_eq!(house.groups.retired.lock().len(), 1, "it has heard");
}

#[tokio::test]
async fn a_copy_that_came_back_while_others_were_asked_is_believed() {
    let house = house(ALL_THERE, &[(2, 0), (3, 0)], None);
    let leaders = &house.groups.leaders;
    let leader = Some(2);
    leaders.report(1, LeaderInfo { term: 6, leader });
    leaders.set_voters(1, &[[2, 3].into()]);
    // The local replica reports just after node 2 has answered.
    *house.there.meanwhile.lock() = Some((1, vec![1, 2, 3]));
    house.manager.sync.discovery.fill_gaps().await;
    assert_eq!(*leaders.voters(1), [1, 2, 3]);
    assert!(house.groups.retired.lock().is_empty());
    // A replica that does not come back is retired.
    leaders.set_voters(1, &[[2, 3].into()]);
    house.manager.sync.discovery.fill_gaps().await;
    assert_eq!(house.groups.retired.lock().len(), 1);
}

/// The discarded group's last report may name this node as leader; the replica may be rebuilt elsewhere.
#[tokio::test]
async fn whose_copy_was_thrown_away_asks_who_leads_though_its_group_said_so() {
    let house = house(ALL_THERE, &[(2, 0), (3, 0)], None);
    let asked = || house.there.asked.load(Ordering::Acquire);
    house.manager.sync.discovery.fill_gaps().await;
    assert_eq!(asked(), 0, "it has copies of all shards and leads them");
    house.groups.blank.store(true, Ordering::Release);
    house.manager.sync.discovery.fill_gaps().await;
    assert_eq!(asked(), 2);
}

/// The voters have elected a new leader, and no peer tells the old one.
#[tokio::test]
async fn a_leader_that_is_cut_off_asks_whoever_it_reaches_who_leads_now() {
    let house = house(ALL_THERE, &[(2, 0), (3, 0)], None);
    house.groups.leaders.set_cut_off(1, true);
    house.manager.sync.discovery.fill_gaps().await;
    assert_eq!(house.there.asked.load(Ordering::Acquire), 2);
}

/// A removed replica keeps naming its last leader, and receives no messages.
#[tokio::test(start_paused = true)]
async fn whether_a_leader_elsewhere_counts_the_copy_is_asked_now_and_then() {
    let house = house(ALL_THERE, &[(2, 0), (3, 0)], None);
    let asked = || house.there.asked.load(Ordering::Acquire);
    // What the group reports at startup, from its own log.
    let leader = Some(2);
    house
        .groups
        .leaders
        .report(1, LeaderInfo { term: 6, leader });
    for (after_s, expected) in [(0, 1), (5, 1), (60, 2)] {
        tokio::time::advance(Duration::from_secs(after_s)).await;
        house.manager.sync.discovery.fill_gaps().await;
        assert_eq!(asked(), expected, "{after_s}");
    }
    assert!(house.groups.retired.lock().is_empty(), "it counts");
}

#[tokio::test]
async fn a_leader_out_of_reach_is_learned_of_from_its_followers() {
    let away = vec![3];
    let house = house(Others { away, ..ALL_THERE }, &[], None);
    let leaders = &house.groups.leaders;
    let (term, leader) = (6, Some(3));
    leaders.report(1, LeaderInfo { term, leader: None });
    *house.there.followed.lock() = Some(ShardView {
        leader,
        ..view(leaders, 1, 2)
    });
    house.manager.sync.discovery.fill_gaps().await;
    assert_eq!(leaders.known(1), LeaderInfo { term, leader });
    assert_eq!(house.manager.replicas()[1], ReplicaState::Stranded);
}

/// Shard 3 has its replicas on nodes 2 and 3, and node 2 leads it. This node leads the rest alone.
fn without_replica_of_shard_3() -> House {
    let house = house(ALL_THERE, &[], None);
    let leaders = &house.groups.leaders;
    house.groups.blank.store(true, Ordering::Release);
    for shard in 0..3 {
        leaders.set_voters(shard, &[[1].into()]);
    }
    leaders.set_voters(3, &[[2, 3].into()]);
    leaders.hear(3, LeaderHint { node: 2, term: 6 });
    house
}

/// The status calls of one round of the discovery.
async fn calls_of_a_round(house: &House) -> usize {
    house.manager.sync.discovery.fill_gaps().await;
    house.there.asked.swap(0, Ordering::AcqRel)
}

#[tokio::test(start_paused = true)]
async fn only_the_leader_of_a_shard_elsewhere_is_asked_and_rarely_until_something_changes() {
    let house = without_replica_of_shard_3();
    let leaders = &house.groups.leaders;
    assert_eq!(calls_of_a_round(&house).await, 1);
    assert_eq!(house.groups.retired.lock().len(), 1);
    assert_eq!(calls_of_a_round(&house).await, 0);
    tokio::time::advance(REFRESH_INTERVAL).await;
    assert_eq!(calls_of_a_round(&house).await, 1);

    let joined = with_fourth(8, MembershipStatus::Member);
    house.manager.members.apply_membership(joined);
    assert_eq!(calls_of_a_round(&house).await, 1, "the members changed");
    leaders.hear(3, LeaderHint { node: 3, term: 7 });
    assert_eq!(calls_of_a_round(&house).await, 1, "the leader changed");
    assert_eq!(calls_of_a_round(&house).await, 0);

    leaders.set_silent([3].into());
    for _ in 0..2 {
        assert_eq!(calls_of_a_round(&house).await, 1, "node 2 may lead by now");
    }
    assert!(leaders.is_in_doubt(3));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_finds_no_leader_starts_a_poll_at_once() {
    let house = without_replica_of_shard_3();
    let leaders = &house.groups.leaders;
    assert_eq!(calls_of_a_round(&house).await, 1);
    for (shard, expected) in [(0, 0), (3, 2)] {
        leaders.note_miss(shard);
        let misses = house.manager.sync.discovery.poll_on_cache_misses();
        let _endless = tokio::time::timeout(Duration::from_millis(1), misses).await;
        assert_eq!(house.there.asked.load(Ordering::Acquire), expected);
    }
    assert!(!leaders.is_in_doubt(3), "its leader has confirmed");
}

#[tokio::test(start_paused = true)]
async fn a_waiting_request_learns_of_an_election_soon_unless_the_outage_has_lasted() {
    for (unserved_polls, expected) in [(0, 3), (2, 2)] {
        let house = without_replica_of_shard_3();
        let leaders = &house.groups.leaders;
        leaders.set_silent([2].into());
        for _ in 0..unserved_polls {
            leaders.note_served(3, false);
        }
        leaders.note_miss(3);
        let mut misses = Box::pin(house.manager.sync.discovery.poll_on_cache_misses());
        let _endless = tokio::time::timeout(Duration::from_millis(60), &mut misses).await;
        *house.there.followed.lock() = Some(ShardView {
            leader: Some(3),
            term: 7,
            ..view(leaders, 3, 3)
        });
        let _endless = tokio::time::timeout(Duration::from_millis(30), &mut misses).await;
        assert_eq!(leaders.known(3).leader, Some(expected));
    }
}

#[tokio::test]
async fn the_space_check_asks_about_a_shard_elsewhere_only_while_its_leader_is_in_doubt() {
    let house = without_replica_of_shard_3();
    house.manager.step_down.check_voter_space().await;
    assert_eq!(house.there.asked.load(Ordering::Acquire), 0);
    house.groups.leaders.note_miss(3);
    house.manager.step_down.check_voter_space().await;
    assert_eq!(house.there.asked.load(Ordering::Acquire), 2);
}

#[tokio::test]
async fn a_status_request_that_names_shards_is_answered_with_those_only() {
    let house = house(ALL_THERE, &[], None);
    let named = protocol::about_shards(&[1, 3, 258]);
    assert_eq!(&named[..], b"shards\x01\0\0\0\x03\0\0\0\x02\x01\0\0");
    for (request, expected) in [(named, vec![1, 3]), (Bytes::new(), vec![0, 1, 2, 3])] {
        let answer = house.manager.receive(2, CallKind::Status, &request).await;
        let view = protocol::read_node_view(&answer.unwrap()).unwrap();
        let shards: Vec<ShardId> = view.shards.iter().map(|at| at.shard).collect();
        assert_eq!(shards, expected);
    }
}
