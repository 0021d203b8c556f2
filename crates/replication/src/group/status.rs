//! A Raft group's status in types independent of openraft, and leadership transfer.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::Instant as _;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use phalanx_actors::runtime::shard::ShardHandle;
use phalanx_net::NodeId;
use phalanx_net::leader_cache::{LeaderCache, LeaderInfo};
use phalanx_net::status::{FollowerView, LogEnd, MAX_LAG, ShardView};
use tokio::time::Instant;

use super::Group;
use crate::storage::types::{RaftLogId, RaftStoredMembership, RaftVote, TypeConfig};

/// openraft's server metrics without the leader's last contact, which changes with every append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Role {
    pub(super) state: ServerState,
    pub(super) vote: RaftVote,
    leader: Option<NodeId>,
    membership: Option<RaftLogId>,
}

impl Role {
    pub(super) fn of(metrics: &RaftServerMetrics<TypeConfig>) -> Self {
        Self {
            state: metrics.state,
            vote: metrics.vote,
            leader: metrics.current_leader,
            membership: *metrics.membership_config.log_id(),
        }
    }
}

impl Group {
    /// Waits until this node's role is another than `seen`. Returns `false` if the group has stopped.
    pub(super) async fn wait_for_other_role(&self, seen: Role) -> bool {
        let mut metrics = self.raft.server_metrics();
        while Role::of(&metrics.borrow_watched()) == seen {
            if metrics.changed().await.is_err() {
                return false;
            }
        }
        true
    }

    /// Reports leader changes to the cache until the group is shut down.
    pub async fn report(self: Arc<Self>, leaders: Arc<LeaderCache>) {
        let metrics = self.raft.server_metrics();
        loop {
            let role = {
                let now = metrics.borrow_watched();
                let known = LeaderInfo {
                    term: now.vote.leader_id.term,
                    leader: now.current_leader,
                };
                self.candidacy
                    .observe_membership(&self.raft, *now.membership_config.log_id());
                // Report only while this node is in the group: an uninitialized group knows no voters, and a
                // removed replica's view is stale. A leader always counts as in the group, even if a lagging peer
                // said otherwise.
                if self.is_current_member(&now.membership_config)
                    || now.state == ServerState::Leader
                {
                    self.retire(None);
                    let voters = now.membership_config.membership().get_joint_config();
                    leaders.set_voters(self.shard, voters);
                    leaders.report(self.shard, known);
                }
                Role::of(&now)
            };
            if !self.wait_for_other_role(role).await {
                return;
            }
        }
    }

    /// The group's status.
    #[must_use]
    pub fn view(&self, handle: &ShardHandle) -> ShardView {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        let last = now.last_log_index;
        let followers = now.replication.iter().flatten();
        let followers = followers
            .filter(|(node, _)| **node != self.options.node_id)
            .map(|(node, matched)| {
                let matched_index = matched.map(|log_id| log_id.index());
                let has = matched_index.map_or(0, |index| index + 1);
                FollowerView {
                    node: *node,
                    matched_index,
                    lag: last.map_or(0, |last| last + 1).saturating_sub(has),
                }
            })
            .collect();
        let membership = now.membership_config.membership();
        let becoming = match membership.get_joint_config().as_slice() {
            [] | [_] => Vec::new(),
            [.., last] => last.iter().copied().collect(),
        };
        let applied = now.last_applied >= *now.membership_config.log_id();
        ShardView {
            shard: self.shard,
            voters: membership.voter_ids().collect(),
            learners: membership.non_write_voter_ids().collect(),
            changing: !becoming.is_empty() || !applied,
            becoming,
            leader: now.current_leader,
            term: now.current_term,
            last_log_index: last,
            applied_index: now.last_applied.map(|log_id| log_id.index()),
            followers,
            serving: handle.serving().is_some(),
            refusal: handle.refusal(),
        }
    }

    /// Whether this node is a current voter or learner.
    #[must_use]
    pub fn has_replica(&self) -> bool {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        self.is_current_member(&now.membership_config)
    }

    /// Whether the local replica, if any, has caught up. It must have every entry that was committed when it first
    /// heard from a leader, and nearly all later ones. A small lag alone is not enough, since a few entries may
    /// hold many megabytes.
    #[must_use]
    pub fn has_caught_up(&self) -> bool {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        if now.state == ServerState::Leader || !self.is_current_member(&now.membership_config) {
            return true;
        }
        let leader_commit = self.leader_commit.load(Ordering::Relaxed);
        let has = now.last_log_index.map_or(0, |last| last + 1);
        // `applied` lags far behind the log only while the journal's index is being rebuilt.
        let applied = now.last_applied.map_or(0, |last| last.index() + 1);
        let is_complete = |first: &u64| *first <= has && *first <= applied + MAX_LAG;
        self.first_leader_commit.get().is_some_and(is_complete)
            && leader_commit <= has + MAX_LAG
            && self.vote_floor.is_lifted()
    }

    /// Whether the group runs, and this node is one of several voters.
    pub fn is_one_of_several_voters(&self) -> bool {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        let voters: Vec<NodeId> = now.membership_config.voter_ids().collect();
        now.running_state.is_ok()
            && self.is_current_member(&now.membership_config)
            && voters.contains(&self.options.node_id)
            && voters.len() > 1
    }

    /// The committed entry count, if a leader has sent an append since the previous call.
    pub fn take_news(&self) -> Option<u64> {
        let has_news = self.has_news.swap(false, Ordering::Relaxed);
        has_news.then(|| self.leader_commit.load(Ordering::Relaxed))
    }

    /// Whether the membership includes this node and is not obsolete.
    fn is_current_member(&self, stored: &RaftStoredMembership) -> bool {
        let counts = stored.membership().get_node(&self.options.node_id);
        counts.is_some() && !self.candidacy.is_obsolete(*stored.log_id())
    }

    /// How long this leader has gone without a response from a majority. `None` if this node does not lead or is
    /// the only voter.
    #[must_use]
    pub fn quorum_silence(&self) -> Option<Duration> {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        if now.state != ServerState::Leader || now.membership_config.voter_ids().count() < 2 {
            return None;
        }
        if let Some(at) = now.last_quorum_acked {
            return Some((*at).elapsed());
        }
        // No quorum has acknowledged anything in this term, because openraft does not count votes as
        // acknowledgements. Measure from the election instead.
        let mut elected = self.elected.lock();
        if elected.0 != now.current_term {
            *elected = (now.current_term, Instant::now());
        }
        Some(elected.1.elapsed())
    }

    /// Whether this leader should stop sending heartbeats because it cannot reach a quorum (Ongaro, "Consensus:
    /// Bridging Theory and Practice", 6.2). A follower that still receives heartbeats refuses to vote, which may
    /// keep the other voters from electing a leader.
    ///
    /// With three voters, the leader and any follower that it reaches form a quorum. So the problem arises only if
    /// that follower receives heartbeats but responds late. Its machine may just be busy, so in that case the leader
    /// stops after two lease durations instead of one.
    ///
    /// openraft's `quorum_loss_probe_interval` is not used, because it considers only missing responses and would
    /// turn every pause of the followers into an election.
    pub(super) fn withholds_heartbeats(&self, reaches: impl Fn(NodeId) -> bool) -> bool {
        let lease = Duration::from_millis(self.options.election_timeout_max_ms);
        let Some(silence) = self.quorum_silence().filter(|silence| *silence > lease) else {
            return false;
        };
        let voters: Vec<NodeId> = self.raft.voter_ids().collect();
        let reached = voters.iter().filter(|voter| reaches(**voter)).count();
        let is_due = voters.len() > 3 || voters.len() == 3 && silence > lease * 2;
        is_due && reached * 2 <= voters.len()
    }

    /// Asks the group to hand its leadership to a voter.
    ///
    /// # Errors
    /// When the group has stopped.
    pub async fn hand_over(&self, to: NodeId) -> Result<(), String> {
        // Stop delaying appends: the shard is unavailable until the successor has the whole log.
        self.options.pace.suspend();
        let handed = self.raft.trigger().transfer_leader(to).await;
        handed.map_err(|error| error.to_string())
    }

    /// Stops campaigning because the leader reports that this node is not in the group. A node that was down while
    /// its replica moved gets no more entries, and would otherwise campaign forever.
    ///
    /// `without` is the end of the leader's log at the time of the report, and is used to detect outdated reports.
    /// Campaigning resumes when this is called with `None`, or when a newer membership includes this node.
    pub fn retire(&self, without: Option<LogEnd>) {
        let news = match without {
            Some(end) => {
                let metrics = self.raft.server_metrics();
                let now = metrics.borrow_watched();
                let membership = *now.membership_config.log_id();
                let is_newer = membership.is_some_and(|at| end_at(at) > end);
                // Ignore the reported removal while this node is the leader. Either the report is outdated, or Raft
                // will make this node step down anyway.
                let holds = now.state != ServerState::Leader && !is_newer;
                holds && self.candidacy.retire(&self.raft, membership)
            }
            None => self.candidacy.unretire(&self.raft),
        };
        if news {
            let retired = without.is_some();
            phalanx_base::info!(
                shard = self.shard,
                retired,
                "this node's replica stopped or resumed standing for election, because it left or rejoined the \
                 shard's Raft group"
            );
        }
    }

    /// Suspends campaigning if `aside` is `true`, and otherwise lifts that suspension.
    pub fn stand_aside(&self, aside: bool) {
        self.candidacy.stand_aside(&self.raft, aside);
    }
}

pub(crate) fn end_at(log_id: RaftLogId) -> LogEnd {
    LogEnd {
        term: **log_id.committed_leader_id(),
        index: log_id.index(),
    }
}
