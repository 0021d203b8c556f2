//! Checks whether any member or the backup may still hold a shard's purged data.
//!
//! Invariant: a member without a log for the shard counts as purged only if it is not in the shard's Raft group. The
//! group is read after all members have replied. A member of the group could still receive log entries that were sent
//! before the purge.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{join, join_all};
use phalanx_actors::names::ShardId;
use phalanx_actors::request::Failure;
use phalanx_answers::erasure::Obstacle;
use phalanx_net::NodeId;

use super::protocol::{MemberState, MemberStateCall};
use super::service::Service;

/// The timeout for querying a member or the backup.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Lists what keeps the purges up to `position` from completing. Runs on the shard's leader. As a side effect, members
/// clean up their discarded replicas, which no longer receive the log and so would miss the purge.
pub(super) async fn obstacles(
    service: &Service,
    shard: ShardId,
    position: u64,
    timeout: Duration,
) -> Result<Vec<Obstacle>, Failure> {
    let Some(last) = service.journal.last_purge(shard) else {
        return Ok(Vec::new());
    };
    let position = position.min(last.position);
    let members = Box::pin(members(service)).await?;
    let state_call = |reply| MemberStateCall {
        position,
        backup_url: backup_url(service).map(str::to_owned),
        reply,
    };
    let ask = |node| {
        let state = service.router.ask_member(node, shard, state_call, timeout);
        async move { (node, state.await.unwrap_or(MemberState::Unpurged)) }
    };
    let deadline = tokio::time::Instant::now() + timeout;
    let answers = join_all(members.iter().copied().map(ask));
    let of_backup = Box::pin(backup_obstacles(service, shard, position, timeout));
    let (answers, of_backup) = join(answers, of_backup).await;
    let group = service.manager.group_members(shard);
    let mut obstacles = member_obstacles(&answers.into_iter().collect(), &group);
    obstacles.extend(of_backup);
    // Check that all members use the same backup store. This comes last, because `is_shared` writes a
    // probe to that store.
    if obstacles.is_empty()
        && let Some(backup) = &service.backup
    {
        let is_shared = Box::pin(backup.is_shared(shard, position, &members));
        if tokio::time::timeout_at(deadline, is_shared).await != Ok(true) {
            obstacles.insert(Obstacle::Backup);
        }
    }
    Ok(obstacles.into_iter().collect())
}

fn backup_url(service: &Service) -> Option<&str> {
    service.backup.as_ref()?.url()
}

/// The cluster members that may hold data, including those that are joining or leaving.
async fn members(service: &Service) -> Result<Vec<NodeId>, Failure> {
    let (router, manager) = (&service.router, &service.manager);
    if !router.has_peers() {
        return Ok(vec![router.node_id()]);
    }
    let Some(members) = manager.current_members(router).await? else {
        return Ok(manager.member_ids());
    };
    let has_started = |node: &NodeId| !members.is_silent(*node) || manager.reaches(*node);
    Ok(members.nodes.keys().copied().filter(has_started).collect())
}

fn member_obstacles(
    answers: &BTreeMap<NodeId, MemberState>,
    group: &[NodeId],
) -> BTreeSet<Obstacle> {
    let obstacle = |node: &NodeId| match answers.get(node) {
        Some(MemberState::Purged) => None,
        Some(MemberState::NoReplica) => group.contains(node).then_some(Obstacle::Node(*node)),
        Some(MemberState::OtherBackup) => Some(Obstacle::Backup),
        Some(MemberState::Unpurged) | None => Some(Obstacle::Node(*node)),
    };
    answers.keys().chain(group).filter_map(obstacle).collect()
}

async fn backup_obstacles(
    service: &Service,
    shard: ShardId,
    position: u64,
    timeout: Duration,
) -> Vec<Obstacle> {
    let Some(backup) = &service.backup else {
        return Vec::new();
    };
    let asked = tokio::time::timeout(timeout, backup.purged(shard, position));
    let Ok(Ok(purged)) = asked.await else {
        return vec![Obstacle::Backup];
    };
    let behind = (purged.through < position).then_some(Obstacle::Backup);
    let timelines = purged.other_timelines.into_iter().map(Obstacle::Timeline);
    let standbys = purged.standbys.into_iter().map(Obstacle::Standby);
    behind
        .into_iter()
        .chain(timelines)
        .chain(standbys)
        .collect()
}

/// Answers a leader's `MemberStateCall`: whether this member has purged the shard's erased data.
pub(super) async fn own_state(
    service: &Service,
    shard: ShardId,
    state_call: &MemberStateCall,
) -> MemberState {
    // This member may have backed up the shard to its own `backup.url` while it was the leader. The current leader's
    // purge does not reach a backup at another URL.
    let own_url = backup_url(service);
    if own_url.is_some() && own_url != state_call.backup_url.as_deref() {
        return MemberState::OtherBackup;
    }
    let position = state_call.position;
    // Read `has_log` first: a log created during this check must not count as purged.
    let has_log = !matches!(service.journal.log_bounds(shard), Ok(None));
    match (confirm_purged(service, shard, position).await, has_log) {
        (false, _) => MemberState::Unpurged,
        (true, true) => MemberState::Purged,
        (true, false) => MemberState::NoReplica,
    }
}

/// Whether this node's journal and views are purged up to `position`. If so, also drops the erased data in its memory.
pub(super) async fn confirm_purged(service: &Service, shard: ShardId, position: u64) -> bool {
    let is_purged = service.journal.has_purged(shard, position)
        && are_views_purged(service, shard, position).await;
    // Drop erased data from memory only after the views are purged, because a lagging view may still log such data.
    if is_purged && let Some(purge) = &service.purge_memory {
        purge.0(shard, position);
    }
    is_purged
}

async fn are_views_purged(service: &Service, shard: ShardId, position: u64) -> bool {
    let Some(views) = &service.views else {
        return true;
    };
    views.are_purged(shard, position).await.unwrap_or_else(|error| {
        phalanx_base::warn!(%error, "failed to delete the read models that this node no longer uses");
false
})
}

#[cfg(test)]
mod tests {
    use super::MemberState::{NoReplica, Purged, Unpurged};
    use super::*;

    #[test]
    fn a_member_of_the_group_is_purged_only_by_its_own_replica() {
        let answers = [(1, Purged), (2, Unpurged), (3, NoReplica), (4, NoReplica)].into();
        // Node 4 is a learner without an entry, and node 5 was added while the others answered.
        let obstacles = member_obstacles(&answers, &[1, 4, 5]);
        assert_eq!(Vec::from_iter(obstacles), [2, 4, 5].map(Obstacle::Node));
    }
}
