//! Changes a group's voters, on its leader.
//!
//! Each call resumes from the group's current membership, so the next call completes an interrupted
//! change. A node becomes a voter only once it has caught up, and a majority of the resulting
//! voters must have caught up.
//!
//! Invariants: the voter set changes only through joint consensus; a joint membership always ends in the new voter
//! set, and is never rolled back to the old one; a removed voter stays a learner until it has learned of its
//! removal, so that it does not campaign afterwards.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{BasicNode, ChangeMembers, Precondition, ServerState};
use phalanx_net::NodeId;
use phalanx_net::status::{MAX_LAG, MembershipChangeOutcome};

use super::{Group, text};
use crate::storage::types::RaftLogId;

/// The maximum number of steps in one call of `change_membership`. The longest sequence needs six.
const MAX_CHANGES: usize = 8;
/// How long one call waits for a learner to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a removed voter may take to learn of its removal.
const REMOVAL_NOTICE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait for a membership change to be applied, and then for it to appear in openraft's metrics.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);

/// The current membership and each replica's progress.
struct GroupProgress {
    configs: Vec<BTreeSet<NodeId>>,
    learners: BTreeSet<NodeId>,
    /// The id of the log entry that holds this membership.
    log_id: Option<RaftLogId>,
    last: u64,
    matched: Vec<(NodeId, u64)>,
}

impl GroupProgress {
    /// The number of log entries that `node` lacks.
    fn lag(&self, node: NodeId) -> u64 {
        self.last.saturating_sub(self.has(node))
    }

    /// The number of log entries that `node` is known to have.
    fn has(&self, node: NodeId) -> u64 {
        let found = self.matched.iter().find(|(id, _)| *id == node);
        found.map_or(0, |(_, matched)| *matched)
    }
}

impl Group {
    /// Advances the membership towards one that has the voters in `goal` and no learners. `reachable` holds the nodes
    /// expected to respond.
    ///
    /// # Errors
    /// If this node is not the leader, or Raft cannot make the change at the moment.
    pub async fn change_membership(
        &self,
        goal: &BTreeSet<NodeId>,
        reachable: &BTreeSet<NodeId>,
    ) -> Result<MembershipChangeOutcome, String> {
        let Ok(_alone) = self.reshaping.try_lock() else {
            return Ok(unfinished(
                "another change of the shard's voters is in progress",
            ));
        };
        for _ in 0..MAX_CHANGES {
            if let Some(done) = self.next_change(goal, reachable).await? {
                return Ok(done);
            }
        }
        Ok(unfinished("further membership changes are pending"))
    }

    /// Makes the next membership change towards `goal`. Returns `None` if the caller should call this again.
    async fn next_change(
        &self,
        goal: &BTreeSet<NodeId>,
        reachable: &BTreeSet<NodeId>,
    ) -> Result<Option<MembershipChangeOutcome>, String> {
        let me = self.options.node_id;
        let progress = self.progress()?;
        let from = progress.log_id;
        let Some(voters) = progress.configs.last() else {
            return Err("the group is not initialized".to_owned());
        };
        if progress.configs.len() > 1 {
            // An earlier leader died during joint consensus. Finish its change even if `goal` differs. A leader
            // of the last release may finish it before committing in its term, so reverting it here could let the two
            // commit with disjoint quorums.
            self.change(from, ChangeMembers::ReplaceAllVoters(voters.clone()))
                .await?;
            return Ok(None);
        }
        let new: BTreeSet<NodeId> = goal.difference(voters).copied().collect();
        let unknown = new.difference(&progress.learners).copied();
        // The Raft membership stores no addresses; see `initialize`.
        let unknown: Vec<(NodeId, BasicNode)> =
            unknown.map(|id| (id, BasicNode::default())).collect();
        if !unknown.is_empty() {
            self.change(from, ChangeMembers::AddNodes(unknown.into_iter().collect()))
                .await?;
            return Ok(None);
        }
        if goal == voters {
            return self.remove_learners(&progress, reachable).await;
        }
        if let Some(waiting) = self.wait_until_caught_up(&new).await? {
            return Ok(Some(waiting));
        }
        let progress = self.progress()?;
        let ready = |node: &NodeId| {
            *node == me || reachable.contains(node) && progress.lag(*node) <= MAX_LAG
        };
        if goal.iter().filter(|node| ready(node)).count() * 2 <= goal.len() {
            return Err(format!(
                "too few of the intended voters {goal:?} are connected and caught up to form a majority"
            ));
        }
        if goal.contains(&me) {
            self.change(from, ChangeMembers::ReplaceAllVoters(goal.clone()))
                .await?;
            return Ok(None);
        }
        let to: Vec<NodeId> = goal.intersection(voters).copied().collect();
        if to.is_empty() {
            // No node in `goal` is a voter yet, so none could take over as leader. Add them to the current voters
            // first.
            let both = voters.union(goal).copied().collect();
            self.change(from, ChangeMembers::ReplaceAllVoters(both))
                .await?;
            return Ok(None);
        }
        let to = to.into_iter().filter(ready).collect();
        Ok(Some(MembershipChangeOutcome::HandOver { to }))
    }

    /// Removes the learners, after former voters among them have learned that they no longer vote.
    async fn remove_learners(
        &self,
        progress: &GroupProgress,
        reachable: &BTreeSet<NodeId>,
    ) -> Result<Option<MembershipChangeOutcome>, String> {
        if progress.learners.is_empty() {
            return Ok(Some(MembershipChangeOutcome::Done));
        }
        let since = progress.log_id.map_or(0, |id| id.index());
        let wait = self.raft.wait(Some(REMOVAL_NOTICE_TIMEOUT));
        let notified = wait.metrics(
            |m| {
                progress.learners.iter().all(|node| {
                    let matched = m.replication.iter().flatten().find(|(id, _)| *id == node);
                    let index = matched.and_then(|(_, matched)| matched.map(|id| id.index()));
                    !reachable.contains(node) || index >= Some(since)
                })
            },
            "the departing voters have learned of their removal",
        );
        if notified.await.is_err() {
            // The removed voter is far behind or dead. It may go on campaigning, which the others refuse while they
            // hear from a leader.
            phalanx_base::debug!(
                shard = self.shard,
                "removing a voter although it has not acknowledged the membership change in time"
            );
        }
        self.change(
            progress.log_id,
            ChangeMembers::RemoveNodes(progress.learners.clone()),
        )
        .await?;
        Ok(None)
    }

    async fn wait_until_caught_up(
        &self,
        nodes: &BTreeSet<NodeId>,
    ) -> Result<Option<MembershipChangeOutcome>, String> {
        let wait = self.raft.wait(Some(CATCH_UP_TIMEOUT));
        let all = wait.metrics(
            |m| {
                let last = m.last_log_index.map_or(0, |last| last + 1);
                let is_near = |node: &NodeId| {
                    let matched = m.replication.iter().flatten().find(|(id, _)| *id == node);
                    let has = matched.and_then(|(_, matched)| matched.map(|id| id.index() + 1));
                    // A learner that has acknowledged nothing may be down, so it does not count as caught up even if
                    // the log is short.
                    has.is_some_and(|has| last.saturating_sub(has) <= MAX_LAG)
                };
                m.state != ServerState::Leader || nodes.iter().all(is_near)
            },
            "the learners have caught up",
        );
        if all.await.is_ok() {
            return Ok(None);
        }
        let progress = self.progress()?;
        let behind = nodes.iter().map(|node| (progress.lag(*node), *node)).max();
        Ok(
            behind.map(|(lag, node)| MembershipChangeOutcome::Unfinished {
                reason: format!("node {node} lacks {lag} of {} log entries", progress.last),
            }),
        )
    }

    fn progress(&self) -> Result<GroupProgress, String> {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        if now.state != ServerState::Leader {
            return Err("this node does not lead the shard".to_owned());
        }
        let membership = now.membership_config.membership();
        let matched = now.replication.iter().flatten().map(|(node, matched)| {
            let has = matched.map_or(0, |log_id| log_id.index() + 1);
            (*node, has)
        });
        Ok(GroupProgress {
            configs: membership.get_joint_config().clone(),
            learners: membership.non_write_voter_ids().collect(),
            log_id: *now.membership_config.log_id(),
            last: now.last_log_index.map_or(0, |last| last + 1),
            matched: matched.collect(),
        })
    }

    /// Changes the membership and waits until this node's metrics show the result. Fails unless `from` is still the
    /// latest membership entry: if a joint membership had been appended since, `change` could roll it back to the old
    /// voters.
    pub(super) async fn change(
        &self,
        from: Option<RaftLogId>,
        change: ChangeMembers<NodeId, BasicNode>,
    ) -> Result<(), String> {
        phalanx_base::info!(shard = self.shard, %change, "changing the membership");
        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: from,
        };
        let changed = self.raft.change_membership_if(change, true, [unchanged]);
        let changed = tokio::time::timeout(CHANGE_TIMEOUT, changed).await;
        let response = changed
            .map_err(|_| "the change is not committed yet".to_owned())?
            .map_err(text)?;
        let log_id = Some(response.log_id);
        self.raft
            .wait(Some(CHANGE_TIMEOUT))
            .metrics(
                |m| *m.membership_config.log_id() >= log_id,
                "the membership change is visible",
            )
            .await
            .map_err(text)?;
        Ok(())
    }
}

fn unfinished(reason: &str) -> MembershipChangeOutcome {
    MembershipChangeOutcome::Unfinished {
        reason: reason.to_owned(),
    }
}
