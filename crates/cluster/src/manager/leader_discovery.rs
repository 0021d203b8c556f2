//! Discovers a shard's leader and voters from peers, when no local replica knows them.
//!
//! The known leader is queried first, and the other members only if it does not serve the shard. A shard without a
//! local replica is polled rarely, unless it seems to have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use phalanx_net::NodeId;
use phalanx_net::leader_cache::LeaderHint;
use phalanx_net::status::{LogEnd, NodeView, ShardView};
use tokio::time::Instant;

use super::local_node::LocalNode;
use super::rebalancer::leader_view;

/// Asks peers for a shard's leader and voters when no local replica knows them.
pub(super) struct LeaderDiscovery {
    node: Arc<LocalNode>,
    /// Shards in which this node stands for no election; see [`super::Groups::retire`].
    pub(super) retired: Mutex<BTreeSet<ShardId>>,
    /// When each shard's leader was last asked whether this node is in its membership.
    asked: Mutex<BTreeMap<ShardId, Instant>>,
    confirmed: Mutex<BTreeMap<ShardId, Confirmation>>,
}

/// A leader's report that it serves a shard, that this node has no replica of it, and that no replica is being moved.
struct Confirmation {
    led: LeaderHint,
    /// The sequence number of the cluster membership when the leader was asked.
    members: Option<u64>,
    at: Instant,
}

impl LeaderDiscovery {
    pub(super) fn new(node: &Arc<LocalNode>) -> Self {
        Self {
            node: Arc::clone(node),
            retired: Mutex::default(),
            asked: Mutex::default(),
            confirmed: Mutex::default(),
        }
    }

    fn retire(&self, shard: u32, without: Option<LogEnd>) {
        self.node.groups.retire(shard, without);
        let mut retired = self.retired.lock();
        if without.is_some() {
            retired.insert(shard);
        } else {
            retired.remove(&shard);
        }
    }

    /// The shards whose leader and voters must be learned from peers, because the local replica is missing or may be
    /// out of date.
    fn gaps(&self) -> BTreeSet<u32> {
        let me = self.node.membership.me;
        // A group gets no updates if it has stopped, or if it is empty because its replica was discarded. Its last
        // report may still name this node as the leader.
        let gets_no_updates =
            |view: &ShardView| view.refusal.is_some() || view.last_log_index.is_none();
        let is_gap = |view: &ShardView| {
            let shard = view.shard;
            gets_no_updates(view)
                || !self.node.leaders.voters(shard).contains(&me)
                || self.node.leaders.known(shard).leader.is_none()
                // The leader is known only from peers. The replica may have been moved while this node was down.
                || self.node.leaders.is_hearsay(shard)
                // This node leads the shard but has lost its quorum; a peer may know a newer leader.
                || self.node.leaders.is_cut_off(shard)
                || self.retired.lock().contains(&shard)
        };
        let views = self.node.groups.shards().into_iter();
        views.filter(is_gap).map(|view| view.shard).collect()
    }

    fn members_sequence(&self) -> Option<u64> {
        let heard = self.node.membership.roster.heard();
        heard.map(|heard| heard.sequence)
    }

    /// Whether polling a shard can be skipped: it has no local replica, its leader responded recently, and nothing
    /// seems to have changed since.
    fn is_settled(&self, shard: ShardId) -> bool {
        let (node, leaders) = (&self.node, &self.node.leaders);
        let holds = |confirmed: &Confirmation| {
            confirmed.at.elapsed() < REFRESH_INTERVAL
                && confirmed.members == self.members_sequence()
                && leaders.known(shard).led() == Some(confirmed.led)
        };
        let is_elsewhere = |own: ShardView| {
            let is_up = |voter: &NodeId| *voter != node.me() && node.reaches(*voter);
            own.last_log_index.is_none() && own.refusal.is_none() && own.voters.iter().all(is_up)
        };
        let is_confirmed = self.confirmed.lock().get(&shard).is_some_and(holds);
        is_confirmed
            && !leaders.is_in_doubt(shard)
            && node.groups.shard(shard).is_some_and(is_elsewhere)
    }

    /// Records or clears the leader's confirmation that the shard is stable without this node. `without` is the
    /// leader's view of the shard, if its membership excludes this node.
    fn confirm(&self, shard: ShardId, without: Option<&ShardView>, members: Option<u64>) {
        let steady = without.filter(|view| !view.changing && view.learners.is_empty());
        let mut confirmed = self.confirmed.lock();
        confirmed.remove(&shard);
        if let Some(view) = steady
            && let Some(node) = view.leader
        {
            let (term, at) = (view.term, Instant::now());
            let led = LeaderHint { node, term };
            confirmed.insert(shard, Confirmation { led, members, at });
        }
    }

    /// Makes the next [`Self::fill_gaps`] query every shard without a local replica.
    pub(super) fn expire(&self) {
        self.confirmed.lock().clear();
    }

    /// Polls for a new leader whenever requests find none. Runs until dropped.
    pub(super) async fn poll_on_cache_misses(&self) {
        loop {
            self.node.leaders.missed().await;
            for _ in 0..POLLS_PER_MISS {
                self.find_leaders().await;
                tokio::time::sleep(MISS_PAUSE).await;
            }
        }
    }

    /// For each shard without a local voter whose cached leader is in doubt, asks its voters who leads it. Shards that
    /// have been without a leader for longer than an election are left to [`Self::fill_gaps`]. The two functions can
    /// safely run concurrently, because this one records only leaders, and the newest term wins.
    async fn find_leaders(&self) {
        let leaders = &self.node.leaders;
        let mut shards = Vec::new();
        let mut asked: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
        for shard in self.node.every_shard() {
            let voters = leaders.voters(shard);
            let is_elsewhere = !voters.contains(&self.node.me());
            if is_elsewhere && leaders.is_in_doubt(shard) && !leaders.is_unserved(shard) {
                shards.push(shard);
                let members = if voters.is_empty() {
                    self.node.peers.peers()
                } else {
                    voters.to_vec()
                };
                for member in members {
                    asked.entry(member).or_default().push(shard);
                }
            }
        }
        let views = self.node.ask_about(&asked).await;
        for view in &views {
            self.node.record_leaderships(view);
        }
        for shard in shards {
            if leader_view(&views, shard).is_some() {
                leaders.set_in_doubt(shard, false);
            }
        }
    }

    /// The members to query first about a shard.
    fn first_poll_targets(&self, shard: ShardId) -> Vec<NodeId> {
        match self.node.leaders.known(shard).leader {
            Some(leader) if leader != self.node.me() => vec![leader],
            Some(_) | None => self.node.peers.peers(),
        }
    }

    /// Returns the shards for which it is time to ask the leader whether this node is still a member. A replica
    /// that was removed while this node was down would otherwise never find out.
    fn due_for_check(&self) -> Vec<u32> {
        let (me, asked) = (self.node.membership.me, self.asked.lock());
        let is_due = |shard: &u32| {
            asked
                .get(shard)
                .is_none_or(|at| at.elapsed() >= VOTER_CHECK_INTERVAL)
        };
        let is_elsewhere = |shard: &u32| {
            let leader = self.node.leaders.known(*shard).leader;
            leader.is_some_and(|leader| leader != me)
        };
        let shards = self.node.every_shard().filter(is_elsewhere);
        shards.filter(is_due).collect()
    }

    /// If peers name a leader that this node cannot reach, caches it so that requests can be relayed.
    fn cache_unreachable_leader(&self, views: &[NodeView], shard: u32) {
        let all = views.iter().flat_map(|view| &view.shards);
        for view in all.filter(|view| view.shard == shard) {
            if let Some(node) = view.leader.filter(|node| !self.node.reaches(*node)) {
                let term = view.term;
                self.node.leaders.hear(shard, LeaderHint { node, term });
            }
        }
    }

    /// Polls peers about the shards in [`Self::gaps`]; nothing pushes their state to this node.
    pub(super) async fn fill_gaps(&self) {
        let me = self.node.membership.me;
        let (mut gaps, mut due_for_check) = (self.gaps(), self.due_for_check());
        due_for_check.retain(|shard| !gaps.contains(shard));
        gaps.retain(|shard| !self.is_settled(*shard));
        if gaps.is_empty() && due_for_check.is_empty() {
            return;
        }
        let members = self.members_sequence();
        let mut asked = BTreeMap::new();
        for &shard in gaps.iter().chain(&due_for_check) {
            asked.insert(shard, self.first_poll_targets(shard));
        }
        let views = self.node.views_about(&asked).await;
        for shard in due_for_check {
            let Some(view) = leader_view(&views, shard) else {
                continue;
            };
            self.asked.lock().insert(shard, Instant::now());
            if !view.voters.contains(&me) && !view.learners.contains(&me) {
                // The leader no longer lists this node, so stop campaigning and poll peers about the shard instead
                // (see `gaps`). The replica keeps campaigning if it knows a newer membership.
                self.retire(shard, Some(view.log_end()));
            }
        }
        // Skip the shards whose local replica has reported a leader during the poll, because that report is more
        // current than the peers' answers.
        for shard in self.gaps().into_iter().filter(|shard| gaps.contains(shard)) {
            let view = leader_view(&views, shard);
            // Only a leader can report that this node was removed. If the shard has no leader, it may need this
            // node's vote.
            let without =
                view.filter(|view| !view.voters.contains(&me) && !view.learners.contains(&me));
            self.retire(shard, without.map(ShardView::log_end));
            self.confirm(shard, without, members);
            self.node.leaders.set_in_doubt(shard, view.is_none());
            let Some(view) = view else {
                self.cache_unreachable_leader(&views, shard);
                continue;
            };
            let voters = view.voters.iter().copied().collect();
            self.node.leaders.set_voters(shard, &[voters]);
            if let Some(node) = view.leader {
                let term = view.term;
                self.node.leaders.hear(shard, LeaderHint { node, term });
            }
        }
    }
}

/// How often a remote shard's leader is polled while nothing seems to change.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum interval between polls triggered by requests.
const MISS_PAUSE: Duration = Duration::from_millis(25);
/// How many polls follow when a request finds no leader. Together they span the request's longest retry backoff.
const POLLS_PER_MISS: u32 = 5;
/// How often to check that a shard's leader still lists the local replica.
pub(super) const VOTER_CHECK_INTERVAL: Duration = Duration::from_secs(60);
