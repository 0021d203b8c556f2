//! Leader transfers, and removal of the leader's own replica.

use super::*;
use crate::manager::leader_zones::Ranks;

#[tokio::test]
async fn a_shard_goes_where_it_is_sent() {
    let house = house(ALL_THERE, &[(2, 0), (3, 256)], None);
    let moved = house.manager.transfer(2, 3).await.unwrap();
    let expected = Moved {
        shard: 2,
        from: 1,
        to: 3,
        term: 6,
    };
    assert_eq!(moved, expected);
    // A transfer to the current leader does nothing.
    assert_eq!(house.manager.transfer(0, 1).await.unwrap().term, 5);
    assert_eq!(*house.groups.handed.lock(), [(2, 3)]);
}

#[tokio::test]
async fn nobody_gets_a_shard_that_could_not_lead_it_now() {
    let others = Others {
        draining: vec![3],
        away: vec![2],
        ..ALL_THERE
    };
    let absent = house(others, &[(2, 0), (3, 0)], None);
    absent
        .manager
        .members
        .apply_membership(with_fourth(8, MembershipStatus::Member));
    let nobody = absent.manager.transfer(0, 9).await.unwrap_err();
    assert_eq!(nobody, MoveError::NoMember { node: 9 });
    for (to, reason) in [
        (2, "node 2 is unreachable"),
        (3, "node 3 is draining"),
        (4, "node 4 is not one of its voters, which are [1, 2, 3]"),
    ] {
        let refused = absent.manager.transfer(0, to).await.unwrap_err();
        let text = format!("leadership of shard 0 stays with node 1: {reason}");
        assert_eq!(refused.to_string(), text);
    }
    let behind = house(ALL_THERE, &[(2, 257), (3, 0)], None);
    let refused = behind.manager.transfer(0, 2).await.unwrap_err();
    assert!(refused.to_string().ends_with("still lacks 257 log entries"));
    let refused = behind.manager.transfer(4, 2).await.unwrap_err();
    assert!(matches!(refused, MoveError::NoShard { shards: 4, .. }));
    assert!(absent.groups.handed.lock().is_empty() && behind.groups.handed.lock().is_empty());
    let quicker = house(ALL_THERE, &[(2, 0), (3, 0)], Some(3));
    let refused = quicker.manager.transfer(0, 2).await.unwrap_err();
    assert!(matches!(refused, MoveError::Elsewhere { leader: 3, .. }));
}

#[tokio::test]
async fn a_leader_that_is_elected_again_has_not_moved() {
    let house = house(ALL_THERE, &[(2, 0), (3, 0)], Some(1));
    let refused = house.manager.transfer(0, 2).await.unwrap_err();
    assert_eq!(refused, MoveError::TooSlow { shard: 0, to: 2 });
}

/// Removing the leader's replica transfers leadership, if necessary to a drained node. Otherwise that replica could
/// never be removed.
#[tokio::test(start_paused = true)]
async fn a_copy_leaves_its_leader_also_while_others_are_drained() {
    for (draining, leaving, expected) in [
        (vec![2], None, Some(3)),
        (vec![2, 3], None, Some(2)),
        (vec![2, 3], Some(2), Some(3)),
        (vec![3], Some(3), Some(2)),
    ] {
        let others = Others {
            draining,
            ..ALL_THERE
        };
        let house = house(others, &[(2, 0), (3, 0)], None);
        let mut heard = with_fourth(9, MembershipStatus::Member);
        if let Some(id) = leaving {
            heard.members.nodes.get_mut(&id).unwrap().standing = MembershipStatus::Leaving;
        }
        house.manager.members.apply_membership(heard);
        *house.groups.reshaped.lock() = Some(MembershipChangeOutcome::HandOver { to: vec![2, 3] });
        let voters = BTreeSet::from([2, 3]);
        house
            .manager
            .rebalancer
            .change_membership_here(0, voters)
            .await
            .unwrap();
        assert_eq!(house.groups.leaders.known(0).leader, expected);
    }
}

#[tokio::test]
async fn it_is_told_whether_a_leader_elsewhere_was_asked_at_all() {
    for (away, told) in [(vec![2], true), (Vec::new(), false)] {
        // No peer can relay the request.
        let mute = vec![3];
        let others = Others {
            away,
            mute,
            ..ALL_THERE
        };
        let house = house(others, &[], None);
        let leader = Some(2);
        house
            .groups
            .leaders
            .report(1, LeaderInfo { term: 6, leader });
        let error = house.manager.transfer(1, 3).await.unwrap_err();
        let certain = matches!(error, MoveError::Unreachable { unasked: true, .. });
        assert_eq!(certain, told, "{error}");
        assert_eq!(error.to_string().contains("nothing was done"), told);
        // Draining an unreachable node reports the same.
        let error = house.manager.drain(2).await.unwrap_err();
        assert_eq!(error.to_string().contains("nothing was done"), told);
    }
}

#[tokio::test]
async fn a_question_that_a_third_node_hands_on_is_not_called_unasked_unless_it_was() {
    let house = house(
        Others {
            away: vec![2],
            ..ALL_THERE
        },
        &[],
        None,
    );
    let lost = house.manager.drain(2).await.unwrap_err().to_string();
    assert!(
        lost.ends_with("no answer from node 3: as the test says"),
        "{lost}"
    );
    for (to, kind, unasked) in [
        (2, CallKind::Drain, true),
        (3, CallKind::Drain, false),
        (3, CallKind::Relay, true),
    ] {
        let relayed = protocol::Relayed {
            to,
            kind: kind as u8,
            within_ms: 100,
            request: Vec::new(),
        };
        let request = protocol::housekeeping(&relayed).unwrap();
        let answer = house
            .manager
            .receive(4, CallKind::Relay, &request)
            .await
            .unwrap();
        let answer: Result<Vec<u8>, protocol::Unanswered> =
            protocol::read_housekeeping(&answer).unwrap();
        assert_eq!(answer.unwrap_err().unasked, unasked, "{kind:?} to {to}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_is_waited_for_while_a_new_leader_finds_out_how_far_it_is() {
    let house = house(ALL_THERE, &[(2, 500)], None);
    let finds_out = async {
        for lag in [400, 300, 2] {
            tokio::time::sleep(Duration::from_millis(80)).await;
            *house.groups.lags.lock() = vec![(2, lag)];
        }
    };
    let (moved, ()) = tokio::join!(house.manager.transfer(0, 2), finds_out);
    assert_eq!(moved.unwrap().to, 2);
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_lacks_little_for_long_is_the_last_to_get_a_shard() {
    let lags = [(2, 13), (3, 0)];
    let balanced = house(ALL_THERE, &lags, None);
    balanced
        .manager
        .balancer
        .move_some([2, 3].into(), &Ranks::default(), &mut Backoffs::default())
        .await;
    assert_eq!(*balanced.groups.handed.lock(), [(0, 3), (1, 3)]);
    for (away, heir) in [(vec![], 3), (vec![3], 2)] {
        let house = house(Others { away, ..ALL_THERE }, &lags, None);
        house.manager.drain_this().await;
        assert_eq!(house.groups.leaders.led_by(heir).len(), 4);
    }
}

#[tokio::test]
async fn a_shard_that_was_just_moved_here_stays_when_leaders_are_spread() {
    let house = house(ALL_THERE, &[(2, 0), (3, 0)], None);
    let leader = Some(1);
    house
        .groups
        .leaders
        .report(0, LeaderInfo { term: 7, leader });
    house
        .manager
        .balancer
        .move_some([2, 3].into(), &Ranks::default(), &mut Backoffs::default())
        .await;
    assert_eq!(*house.groups.handed.lock(), [(1, 2), (2, 3)]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_could_not_be_elected_gets_no_shard() {
    let mute = vec![2];
    let house = house(Others { mute, ..ALL_THERE }, &[(2, 0), (3, 0)], None);
    let refused = house.manager.transfer(0, 2).await.unwrap_err().to_string();
    assert!(
        refused.ends_with("node 2 is connected to too few of the shard's voters to be elected")
    );
    house
        .manager
        .balancer
        .move_some([2, 3].into(), &Ranks::default(), &mut Backoffs::default())
        .await;
    house.manager.drain_this().await;
    let handed = house.groups.handed.lock().clone();
    assert_eq!(handed, [(0, 3), (1, 3), (2, 3), (3, 3)]);
    let reason = house.manager.cluster().await.members.remove(1).reason;
    assert!(
        reason
            .unwrap()
            .starts_with("it cannot reach node 1, node 3;")
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_never_elected_is_tried_less_and_less() {
    let house = house(ALL_THERE, &[(2, 0), (3, 0)], Some(1));
    let (mut backoffs, mut tried) = (Backoffs::default(), Vec::new());
    for round in 0..40 {
        house
            .manager
            .balancer
            .move_some([2].into(), &Ranks::default(), &mut backoffs)
            .await;
        tried.extend(house.groups.handed.lock().pop().map(|_| round));
    }
    assert_eq!(tried, [0, 3, 8, 17, 34]);
}
