//! Reading and changing the membership.

use super::*;

/// Accepts membership commands, but fails every read.
#[derive(Debug)]
struct Taker;

impl_peers!(Taker);

impl Answering for Taker {
    fn members(&self) -> Vec<NodeId> {
        vec![2]
    }

    fn answer(
        &self,
        to: NodeId,
        _lane: Lane,
        kind: CallKind,
        request: Bytes,
        _timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        let (heading, _) = protocol::decode_operation(&request).unwrap();
        let said = if kind == CallKind::Command {
            Ok(Reply::Answer(Answer::Accepted(Accepted {
                stream: heading.stream,
                sequence_number: 2,
                position: Position {
                    shard: 0,
                    number: 2,
                },
                created: false,
                replayed: false,
                events: Arc::new([]),
            })))
        } else {
            Err(Failure::new(FailureKind::NoLeader, "an election"))
        };
        let answer = protocol::encode_result(to, &said).unwrap();
        Box::pin(std::future::ready(Ok(answer)))
    }
}

#[test]
fn the_transport_goes_by_the_newest_members_also_when_two_hear_at_once() {
    let house = house(ALL_THERE, &[(2, 0), (3, 0)], None);
    let mut without = with_fourth(9, MembershipStatus::Leaving);
    without.members.nodes.remove(&4);
    house.there.slow.store(true, Ordering::Release);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            house
                .manager
                .members
                .apply_membership(with_fourth(8, MembershipStatus::Leaving))
        });
        while house.manager.node.membership.roster.heard().is_none() {
            std::thread::yield_now();
        }
        house.manager.members.apply_membership(without);
    });
    assert_eq!(*house.there.told.lock(), [vec![2, 3, 4], vec![2, 3]]);
}

#[tokio::test]
async fn nobody_is_removed_by_a_look_from_before_it_was_told_to_leave() {
    let house = house(ALL_THERE, &[(2, 0), (3, 0)], None);
    house
        .manager
        .members
        .apply_membership(with_fourth(8, MembershipStatus::Joining));
    let views = house.manager.node.views().await;
    let survey = house.manager.rebalancer.survey(&views);
    // The survey misses any replica that node 4 receives now.
    house
        .manager
        .members
        .apply_membership(with_fourth(9, MembershipStatus::Leaving));
    assert_eq!(survey.confirmations(true), (Vec::new(), true));
    let survey = house
        .manager
        .rebalancer
        .survey(&house.manager.node.views().await);
    let removed = MembersCommand::ConfirmRemoved { id: 4 };
    assert_eq!(survey.confirmations(false), (vec![removed], false));
}

#[tokio::test(start_paused = true)]
async fn a_change_that_is_noted_is_never_said_to_have_come_to_nothing() {
    let world = World::new(Options::default()).await;
    world.step_down().await;
    let leaders = Arc::new(LeaderCache::new(2, vec![vec![2]]));
    let leader = Some(2);
    leaders.report(0, LeaderInfo { term: 1, leader });
    let router = Router::new(world.model.clone(), Arc::new(Taker), leaders, LIMITS);
    let house = house(ALL_THERE, &[], None);
    let address = "host-4:1".to_owned();
    let changed = house.manager.add_node(&router, 4, address).await;
    assert!(
        matches!(changed, Err(ChangeError::Unseen(_))),
        "{changed:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_read_of_its_removal_tells_of_it_without_asking_anybody() {
    let world = World::new(Options::default()).await;
    let leaders = Arc::new(LeaderCache::new(2, vec![vec![2]]));
    let router = Router::new(world.model.clone(), Arc::new(NoPeers), leaders, LIMITS);
    let house = house(ALL_THERE, &[], None);
    let mut heard = with_fourth(9, MembershipStatus::Member);
    heard.members.nodes.remove(&1);
    heard.members.removed.insert(1);
    house.manager.members.apply_membership(heard);
    let told = house.manager.remove_node(&router, 1).await.unwrap();
    assert_eq!(told.standing, MembershipStatus::Removed);
}

#[tokio::test]
async fn a_member_that_is_away_is_shown_with_the_incarnation_that_it_announced() {
    let away = vec![3];
    let house = house(Others { away, ..ALL_THERE }, &[], None);
    house
        .manager
        .members
        .apply_membership(with_fourth(9, MembershipStatus::Member));
    let third = house.manager.cluster().await.members.remove(2);
    assert_eq!(third.incarnation.as_deref(), Some("incarnation 3"));
}
