//! Starts an election as soon as the leader's lease has expired, if the connection to the leader is closed.
//!
//! Normally, followers wait for an election timeout after the lease expires. That tolerates a slow leader and avoids
//! split votes. But a closed connection suggests that the leader's process has ended. Its followers then start
//! pre-votes in a fixed order, a few round trips apart. If one loses because its log is too short, the next one
//! tries. If none wins, the normal election timeout applies.
//!
//! Invariant: this only starts pre-votes. openraft neither starts nor grants one during a lease, so a closed
//! connection cannot shorten a lease, or depose a leader that still reaches a quorum.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_net::NodeId;

use super::Group;

/// The total number of early pre-votes, shared among the followers. With two followers, each gets two attempts,
/// because its first may come before the other follower's lease has expired. More attempts would delay the ordinary
/// election, since each pre-vote restarts the election timeout.
const TURNS: u32 = 4;
/// The time between turns is the minimum election timeout divided by this.
const TURN_DIVISOR: u32 = 8;
/// The delay from lease expiry to the first pre-vote. Followers receive the leader's last message at slightly different
/// times, so this lets the other followers' leases expire too.
const LEASE_SKEW: Duration = Duration::from_millis(5);

impl Group {
    /// Schedules this node's pre-votes if it has lost the connection to its leader. Does not wait.
    pub(super) fn schedule_early_election(self: &Arc<Self>) {
        if self.early_turns().is_empty() || self.awaits_turn.swap(true, Ordering::Relaxed) {
            return;
        }
        let this = Arc::clone(self);
        Tasks::current().spawn("raft-early-election", async move {
            this.take_turns().await;
            this.awaits_turn.store(false, Ordering::Relaxed);
        });
    }

    /// Starts a pre-vote at each remaining time in `early_turns`, as long as the leader stays disconnected.
    async fn take_turns(&self) {
        let mut awaited: Option<Duration> = None;
        while let Some(silence) = self.leader_silence().await {
            let turns = self.early_turns();
            let is_due = awaited.is_some_and(|turn| turn <= silence && turns.contains(&turn));
            if is_due && self.raft.trigger().elect(true).await.is_err() {
                return;
            }
            awaited = turns.into_iter().find(|turn| *turn > silence);
            let Some(turn) = awaited else { return };
            tokio::time::sleep(turn - silence).await;
        }
    }

    /// The time since this node last renewed its lease grant or changed its vote; `None` once the group has
    /// stopped.
    async fn leader_silence(&self) -> Option<Duration> {
        let renewed = self
            .raft
            .with_raft_state(|state| state.vote_last_modified())
            .await;
        Some(renewed.ok()??.elapsed())
    }

    /// When this node should start pre-votes, measured from the leader's last message. Empty unless the
    /// leader is disconnected and this node is a voter that could serve the shard.
    fn early_turns(&self) -> Vec<Duration> {
        let me = self.options.node_id;
        let (leader, membership) = {
            let metrics = self.raft.server_metrics();
            let now = metrics.borrow_watched();
            (now.current_leader, Arc::clone(&now.membership_config))
        };
        let is_lost = |leader: &NodeId| *leader != me && !self.peers.is_connected(*leader);
        let Some(leader) = leader.filter(is_lost) else {
            return Vec::new();
        };
        // Check here that this node may campaign, because openraft skips that check for an explicitly triggered
        // election.
        if !self.candidacy.may_campaign()
            || self.journal.is_full()
            || self.journal.is_damaged(self.shard)
        {
            return Vec::new();
        }
        let followers: Vec<NodeId> = membership.voter_ids().filter(|id| *id != leader).collect();
        // Rotated by shard, so that the shards of one leader get different successors.
        let order = followers.into_iter().cycle().skip(self.shard as usize);
        let first = Duration::from_millis(self.options.election_timeout_max_ms) + LEASE_SKEW;
        let interval = Duration::from_millis(self.options.election_timeout_min_ms) / TURN_DIVISOR;
        (0..TURNS)
            .zip(order)
            .filter(|(_, follower)| *follower == me)
            .map(|(turn, _)| first + interval * turn)
            .collect()
    }
}
