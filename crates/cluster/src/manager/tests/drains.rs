//! Draining, leading despite a drain, and undraining.

use phalanx_net::status::{StaysDrained, Undrained};

use super::*;
use crate::manager::UndrainError;
use crate::manager::drain::Leaderless;

const NOW: Duration = Duration::ZERO;
const LATER: Duration = Duration::from_secs(3_600);

/// A node that drains while node 3, which led shard 0, cannot be reached any more.
async fn needed() -> House {
    let others = Others {
        away: vec![3],
        ..ALL_THERE
    };
    let house = house(others, &[(2, 0), (3, 0)], None);
    let leader = Some(3);
    house
        .groups
        .leaders
        .report(0, LeaderInfo { term: 6, leader });
    house
}

fn aside(house: &House) -> Vec<ShardId> {
    house.groups.aside.lock().iter().copied().collect()
}

#[tokio::test(start_paused = true)]
async fn whoever_goes_hands_over_to_the_drained_if_nobody_else_is_left() {
    let others = |draining: &[NodeId]| Others {
        draining: draining.to_vec(),
        ..ALL_THERE
    };
    let lags = [(2, 0), (3, 0)];
    // A drained node gets nothing while there is another candidate.
    let house_of_three = house(others(&[2]), &lags, None);
    let drained = house_of_three.manager.drain_to_stop().await;
    assert!(drained.kept.is_empty() && drained.moved.iter().all(|moved| moved.to == 3));
    let all_drained = house(others(&[2, 3]), &lags, None);
    let drained = all_drained.manager.drain_this().await;
    assert_eq!((drained.moved.len(), drained.kept.len()), (0, 4));
    let drained = all_drained.manager.drain_to_stop().await;
    assert_eq!((drained.moved.len(), drained.kept.len()), (4, 0));
    let leaving = house(others(&[2, 3]), &lags, None);
    leaving.manager.drain.leave().await;
    assert!(leaving.manager.node.leaders.led_by(1).is_empty());
    // A leaving node would have to return the shard.
    let both = house(others(&[2, 3]), &lags, None);
    let mut heard = with_fourth(9, MembershipStatus::Member);
    heard.members.nodes.get_mut(&2).unwrap().standing = MembershipStatus::Leaving;
    both.manager.members.apply_membership(heard);
    let drained = both.manager.drain_to_stop().await;
    assert!(drained.kept.is_empty() && drained.moved.iter().all(|moved| moved.to == 3));
}

#[tokio::test]
async fn a_drained_node_stands_for_election_where_nobody_has_led_for_long() {
    let house = needed().await;
    house.manager.drain_this().await;
    assert_eq!(house.groups.leaders.led_by(2), [1, 2, 3]);
    assert_eq!(aside(&house), [0, 1, 2, 3]);
    let mut leaderless = Leaderless::default();
    // The other voters get time to elect a leader.
    house
        .manager
        .drain
        .campaign_if_leaderless(&mut leaderless, LATER)
        .await;
    assert_eq!(aside(&house), [0, 1, 2, 3]);
    house
        .manager
        .drain
        .campaign_if_leaderless(&mut leaderless, NOW)
        .await;
    assert_eq!(aside(&house), [1, 2, 3]);
    // A repeated drain does not stop the campaign for shard 0.
    house.manager.drain_this().await;
    assert_eq!(aside(&house), [1, 2, 3]);
    // Another voter has been elected.
    let leader = Some(2);
    house
        .groups
        .leaders
        .report(0, LeaderInfo { term: 7, leader });
    house
        .manager
        .drain
        .campaign_if_leaderless(&mut leaderless, NOW)
        .await;
    assert_eq!(aside(&house), [0, 1, 2, 3]);
}

#[tokio::test]
async fn a_member_that_leaves_stands_for_election_where_nobody_leads() {
    let house = needed().await;
    house.manager.drain.leave().await;
    assert_eq!(house.groups.leaders.led_by(2), [1, 2, 3]);
    let mut leaderless = Leaderless::default();
    house
        .manager
        .drain
        .campaign_if_leaderless(&mut leaderless, NOW)
        .await;
    assert_eq!(aside(&house), [1, 2, 3]);
}

#[tokio::test]
async fn what_a_drained_node_came_to_lead_it_hands_over_once_somebody_can() {
    let house = needed().await;
    house.manager.drain_this().await;
    let leader = Some(1);
    house
        .groups
        .leaders
        .report(0, LeaderInfo { term: 7, leader });
    let manager = Arc::new(house.manager);
    let standing_by = tokio::spawn(Arc::clone(&manager).stand_by(LATER));
    let mut news = house.groups.leaders.watch(0).unwrap();
    let moved = news.wait_for(|known| known.leader == Some(2));
    let moved = tokio::time::timeout(Duration::from_secs(30), moved).await;
    assert_eq!(moved.unwrap().unwrap().term, 8);
    standing_by.abort();
}

#[tokio::test]
async fn a_drain_can_be_taken_back_as_often_as_one_likes() {
    let house = house(ALL_THERE, &[(2, 0), (3, 0)], None);
    house.manager.drain(1).await.unwrap();
    assert_eq!(aside(&house).len(), 4);
    for was_draining in [true, false] {
        let back = house.manager.undrain(1).await.unwrap();
        let expected = Undrained {
            node: 1,
            draining: false,
            was_draining,
        };
        assert_eq!(back, expected);
        assert!(aside(&house).is_empty());
        assert!(!house.manager.node_view().draining);
    }
    // After an undrain, the check has no effect.
    let mut leaderless = Leaderless::default();
    house
        .manager
        .drain
        .campaign_if_leaderless(&mut leaderless, LATER)
        .await;
    assert!(aside(&house).is_empty());
    let unknown = house.manager.undrain(7).await.unwrap_err();
    assert!(matches!(
        unknown,
        UndrainError::Move(MoveError::NoMember { node: 7 })
    ));
}

#[tokio::test]
async fn who_leaves_or_stops_is_not_brought_back() {
    let leaving = house(ALL_THERE, &[(2, 0), (3, 0)], None);
    leaving.manager.drain_this().await;
    leaving.manager.drain.leave().await;
    let refused = leaving.manager.drain.undrain_this();
    assert_eq!(refused, Err(StaysDrained::Leaving { node: 1 }));
    let stopping = house(ALL_THERE, &[(2, 0), (3, 0)], None);
    stopping.manager.drain_to_stop().await;
    let refused = stopping.manager.drain.undrain_this();
    assert_eq!(refused, Err(StaysDrained::Stopping { node: 1 }));
    assert_eq!(aside(&stopping).len(), 4);
}

#[tokio::test]
async fn a_drain_that_is_taken_back_meanwhile_ends() {
    let others = Others {
        away: vec![2, 3],
        ..ALL_THERE
    };
    let house = house(others, &[(2, 0), (3, 0)], None);
    let began = Instant::now();
    let (drained, back) = tokio::join!(house.manager.drain_this(), async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        house.manager.drain.undrain_this()
    });
    assert!(back.unwrap().was_draining);
    // With no peer reachable, the drain would have lasted for seconds.
    assert!(began.elapsed() < Duration::from_secs(3));
    assert!(!drained.draining && drained.kept.len() == 4);
    assert!(aside(&house).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_drain_waits_only_where_that_may_help() {
    let others = |away: &[NodeId], away_for, draining: &[NodeId]| Others {
        away: away.to_vec(),
        away_for,
        draining: draining.to_vec(),
        ..ALL_THERE
    };
    let (blip, gone) = (Duration::ZERO, Duration::from_secs(60));
    let (even, behind) = ([(2, 0), (3, 0)], [(2, 1_000), (3, 0)]);
    for (others, lags, waits) in [
        (others(&[], blip, &[2, 3]), even, false),
        (others(&[3], gone, &[2]), even, false),
        (others(&[2, 3], gone, &[]), even, false),
        // A connection that was just lost may return soon.
        (others(&[3], blip, &[2]), even, true),
        // Node 2 may catch up.
        (others(&[3], gone, &[]), behind, true),
    ] {
        let case = format!("{others:?}");
        let house = house(others, &lags, None);
        let began = Instant::now();
        let drained = house.manager.drain_this().await;
        assert_eq!((drained.moved.len(), drained.kept.len()), (0, 4), "{case}");
        let waited = began.elapsed() >= Duration::from_secs(5);
        assert_eq!(waited, waits, "{case}");
        assert!(drained.draining);
    }
    // The drain waits for a learner's promotion.
    let house = house(others(&[], blip, &[2, 3]), &even, None);
    house.groups.learns.store(true, Ordering::Release);
    let began = Instant::now();
    house.manager.drain_this().await;
    assert!(began.elapsed() >= Duration::from_secs(5));
}

#[tokio::test]
async fn a_drain_spreads_what_it_hands_over_and_stands_aside() {
    let house = house(ALL_THERE, &[(2, 3), (3, 0)], None);
    let drained = house.manager.drain(1).await.unwrap();
    assert!(drained.draining && drained.kept.is_empty());
    let to = |node| {
        drained
            .moved
            .iter()
            .filter(|moved| moved.to == node)
            .count()
    };
    assert_eq!((to(2), to(3)), (2, 2));
    assert_eq!(house.groups.aside.lock().len(), 4);
    let view = house.manager.cluster().await;
    let roles: Vec<_> = view.members.iter().map(|m| (m.role, m.leads)).collect();
    assert_eq!(
        roles,
        [
            (MemberRole::Draining, 0),
            (MemberRole::Serving, 2),
            (MemberRole::Serving, 2)
        ]
    );
    let unknown = house.manager.drain(7).await.unwrap_err();
    assert_eq!(unknown, MoveError::NoMember { node: 7 });
}

#[tokio::test]
async fn a_drain_passes_by_whoever_is_away_or_far_behind() {
    let others = Others {
        away: vec![3],
        ..ALL_THERE
    };
    let house = house(others, &[(2, 0), (3, 0)], None);
    let drained = house.manager.drain_this().await;
    assert_eq!(drained.moved.len(), 4);
    assert!(drained.moved.iter().all(|moved| moved.to == 2));
    let state = house.manager.cluster().await.members.remove(2);
    assert_eq!(state.state, MemberState::Unreachable);
    assert_eq!((state.role, state.incarnation), (MemberRole::Unknown, None));
}

#[tokio::test(start_paused = true)]
async fn nodes_that_all_stop_do_not_pass_shards_round() {
    let draining = vec![2, 3];
    let house = house(
        Others {
            draining,
            ..ALL_THERE
        },
        &[(2, 0), (3, 0)],
        None,
    );
    assert_eq!(house.manager.drain_to_stop().await.moved.len(), 4);
    let leader = Some(1);
    house
        .groups
        .leaders
        .report(0, LeaderInfo { term: 7, leader });
    let began = Instant::now();
    let again = house.manager.drain_to_stop().await;
    assert_eq!(
        (again.moved.len(), again.kept.len(), began.elapsed()),
        (0, 1, NOW)
    );
}

#[tokio::test(start_paused = true)]
async fn a_drain_waits_for_a_voter_that_may_be_making_its_connections_again() {
    let others = Others {
        mute: vec![2],
        draining: vec![3],
        ..ALL_THERE
    };
    let house = house(others, &[(2, 0), (3, 0)], None);
    let began = Instant::now();
    assert_eq!(house.manager.drain_this().await.kept.len(), 4);
    assert!(began.elapsed() >= Duration::from_secs(1));
}
