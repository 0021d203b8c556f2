//! A follower that loses entries, and changes of the voters that are interrupted.

use openraft::storage::RaftLogReader as _;
use openraft::{ChangeMembers, EntryPayload};

use super::late::{Script, first_of_three, leader_with};
use super::*;
use crate::storage::types::RaftMembership;

/// A leader of nodes 1, 2 and 3 that sends no heartbeats and whose timeouts outlast the test.
async fn calm_leader(script: &Script) -> (Arc<Group>, u64, tempfile::TempDir) {
    let options = GroupOptions {
        election_timeout_min_ms: 30_000,
        election_timeout_max_ms: 60_000,
        ..first_of_three(ReadMode::Lease)
    };
    leader_with(script, options).await
}

/// The leader's match index for a node.
fn matched(group: &Group, node: NodeId) -> Option<RaftLogId> {
    let metrics = group.raft.metrics();
    let now = metrics.borrow_watched();
    *now.replication.as_ref()?.get(&node)?
}

/// Waits until the metrics reflect all responses that openraft's tasks have reported.
async fn flush_metrics(group: &Group) {
    group.raft.with_raft_state(|_| ()).await.unwrap();
}

#[tokio::test]
async fn a_late_success_does_not_count_after_a_log_reversion() {
    const RECORDS: u64 = 100;
    let script = Script::new([2, 3, 4]);
    let (group, term, _dir) = calm_leader(&script).await;
    for position in 1..=RECORDS {
        let records = vec![record(position)].into();
        group.propose(term, Batch { records }, Box::new(drop)).await;
    }
    // The leader bisects the log of a new learner. One success counts, and the next is delayed.
    let learner = &script.0[&4];
    learner.begin_with(RECORDS);
    learner.hold();
    let added = group.raft.add_learner(4, BasicNode::default(), false);
    added.await.unwrap();
    let late = loop {
        let response = learner.take_held().await;
        flush_metrics(&group).await;
        if matched(&group, 4).is_some() {
            break response;
        }
        learner.calls.answered(response);
    };

    learner.begin_with(0);
    group.raft.trigger().heartbeat().await.unwrap();
    learner.calls.answered(learner.take_held().await);
    eventually("the reversion", || {
        matched(&group, 4).is_none().then_some(())
    })
    .await;

    learner.calls.answered(late);
    // Another request means that the replication task is done with the delayed one.
    let next = learner.take_held().await;
    flush_metrics(&group).await;
    assert_eq!(matched(&group, 4), None);

    learner.calls.answered(next);
    learner.let_all_go();
    eventually("the learner has the log again", || {
        matched(&group, 4).filter(|last| last.index() > RECORDS)
    })
    .await;
    assert!(learner.last.load(Ordering::Acquire) > RECORDS);
    group.shutdown().await;
}

/// Commits the joint membership of an interrupted change.
async fn interrupt_change(group: &Group, old: &BTreeSet<NodeId>, new: &BTreeSet<NodeId>) {
    let joint = RaftMembership::new_with_defaults(vec![old.clone(), new.clone()], []);
    let appended = group.raft.append_membership(joint, EntryPayload::Blank, []);
    appended.await.unwrap();
    flush_metrics(group).await;
}

#[tokio::test]
async fn a_joint_change_is_completed_forwards_even_if_the_goal_is_the_old_voters() {
    let (group, _, _dir) = calm_leader(&Script::new([2, 3, 4])).await;
    let (old, new) = (BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 2, 4]));
    interrupt_change(&group, &old, &new).await;

    let outcome = group.change_membership(&old, &(&old | &new)).await;
    assert_eq!(outcome, Ok(MembershipChangeOutcome::Done));

    let mut log = ShardLog::new(group.journal.clone(), SHARD);
    let entries = log.try_get_log_entries(0..100).await.unwrap();
    let memberships = entries.iter().filter_map(|entry| match &entry.payload {
        EntryPayload::Membership(membership) => Some(membership.get_joint_config()),
        EntryPayload::Blank | EntryPayload::Normal(_) => None,
    });
    let mut history: Vec<Vec<_>> = memberships.map(|sets| sets.iter().collect()).collect();
    history.dedup();
    let expected = [
        vec![&old],
        vec![&old, &new],
        vec![&new],
        vec![&new, &old],
        vec![&old],
    ];
    assert_eq!(history, expected);
    group.shutdown().await;
}

#[tokio::test]
async fn a_change_that_was_planned_before_a_joint_change_does_not_undo_it() {
    let (group, _, _dir) = calm_leader(&Script::new([2, 3, 4])).await;
    let (old, new) = (BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 2, 4]));
    let metrics = group.raft.metrics();
    let planned_from = *metrics.borrow_watched().membership_config.log_id();
    interrupt_change(&group, &old, &new).await;

    let back = ChangeMembers::ReplaceAllVoters(old);
    assert!(group.change(planned_from, back).await.is_err());
    assert!(group.raft.voter_ids().any(|voter| voter == 4));
    group.shutdown().await;
}
