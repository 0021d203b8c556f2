//! Leaders on nodes whose disk has no space.

use super::*;

#[tokio::test]
async fn a_node_without_space_hands_over_to_those_with_space_only() {
    let others = Others {
        full: vec![2],
        ..ALL_THERE
    };
    let house = house(others, &[(2, 0), (3, 0)], None);
    house.manager.step_down.hand_over_if_unfit().await;
    assert!(house.groups.handed.lock().is_empty(), "there is space");
    let refused = house.manager.transfer(0, 2).await.unwrap_err();
    assert!(
        refused
            .to_string()
            .ends_with("has too little disk space to store commands")
    );
    house.groups.full.store(true, Ordering::Release);
    house.manager.step_down.hand_over_if_unfit().await;
    assert_eq!(house.groups.leaders.led_by(3), [0, 1, 2, 3]);
    let view = house.manager.cluster().await;
    let full: Vec<bool> = view.members.iter().map(|m| m.disk_full).collect();
    assert_eq!(full, [true, true, false]);
    // A full node still campaigns, and is not shown as draining.
    assert!(house.groups.aside.lock().is_empty());
    assert!(view.members.iter().all(|m| m.role == MemberRole::Serving));
}

#[tokio::test]
async fn without_any_space_shards_stay_until_their_leader_has_to_go() {
    let others = Others {
        full: vec![2, 3],
        ..ALL_THERE
    };
    let house = house(others, &[(2, 0), (3, 0)], None);
    house.groups.full.store(true, Ordering::Release);
    house.manager.step_down.hand_over_if_unfit().await;
    assert!(house.groups.handed.lock().is_empty());
    let drained = house.manager.drain_this().await;
    assert_eq!((drained.moved.len(), drained.kept.len()), (4, 0));
}

/// A follower stores whatever its leader sends, until its disk is completely full.
#[tokio::test]
async fn a_shard_takes_commands_only_where_most_voters_have_space() {
    let short = async |full: &[NodeId], away: &[NodeId], away_for| {
        let others = Others {
            full: full.to_vec(),
            away: away.to_vec(),
            away_for,
            ..ALL_THERE
        };
        let house = house(others, &[(2, 0), (3, 0)], None);
        // A stale flag must be overwritten.
        house.groups.short.lock().insert(3);
        house.manager.step_down.check_voter_space().await;
        house.groups.short.lock().len()
    };
    let (just_now, long) = (Duration::from_secs(5), Duration::from_secs(100));
    assert_eq!(short(&[], &[], Duration::ZERO).await, 0);
    assert_eq!(short(&[2], &[], Duration::ZERO).await, 0);
    assert_eq!(short(&[2, 3], &[], Duration::ZERO).await, 4);
    // Losing a voter makes the full one necessary; a restart does not.
    assert_eq!(short(&[2], &[3], long).await, 4);
    assert_eq!(short(&[2], &[3], just_now).await, 0);
    assert_eq!(short(&[], &[3], long).await, 0);
}
