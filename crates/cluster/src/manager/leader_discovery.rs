//! Discovers the leader and voters of shards for which no local replica can supply them.
//!
//! The known leader is asked first, and the other members only if it does not serve the shard. A shard
//! without a replica here is asked about rarely, unless something suggests that it has changed.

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

/// Learns the leader and voters of shards about which the local replica cannot tell.
pub(super) struct LeaderDiscovery {
    node: Arc<LocalNode>,
    /// Shards in which this node stands for no election; see [`super::Groups::retire`].
    pub(super) retired: Mutex<BTreeSet<ShardId>>,
    /// When the leaders of shards were asked last whether they count this node.
    asked: Mutex<BTreeMap<ShardId, Instant>>,
    confirmed: Mutex<BTreeMap<ShardId, Confirmation>>,
}

/// A leader's word that it serves a shard without this node, and moves no replica.
struct Confirmation {
    led: LeaderHint,
    /// The sequence number of the membership then.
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

    /// The shards of which no copy here says who leads and who votes.
    fn gaps(&self) -> BTreeSet<u32> {
        let me = self.node.membership.me;
        // A stopped group gets no updates, nor does an empty one after a discard. Its last report may still
        // name this node as the leader.
        let is_deaf = |view: &ShardView| view.refusal.is_some() || view.last_log_index.is_none();
        let is_gap = |view: &ShardView| {
            let shard = view.shard;
            is_deaf(view)
                || !self.node.leaders.voters(shard).contains(&me)
                || self.node.leaders.known(shard).leader.is_none()
                // The copy may have gone elsewhere while this node was away.
                || self.node.leaders.is_hearsay(shard)
                // Nobody who votes answers it any more; somebody else may know whom they elected.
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

    /// Whether a shard has no replica here, and nothing contradicts its leader's recent confirmation.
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

    /// `without` is the leader's view of a shard, if that does not count this node.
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

    /// Has the next [`Self::fill_gaps`] ask about every shard without a replica here.
    pub(super) fn expire(&self) {
        self.confirmed.lock().clear();
    }

    /// Polls for a new leader while requests find none, until it is dropped.
    pub(super) async fn follow_misses(&self) {
        loop {
            self.node.leaders.missed().await;
            for _ in 0..POLLS_PER_MISS {
                self.find_leaders().await;
                tokio::time::sleep(MISS_PAUSE).await;
            }
        }
    }

    /// Asks the voters of the shards elsewhere whose leader is in doubt. It records only leaders, which terms order,
    /// so it may overlap with [`Self::fill_gaps`]. An outage that outlasts an election is left to that.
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
            self.node.hear_leaderships(view);
        }
        for shard in shards {
            if leader_view(&views, shard).is_some() {
                leaders.set_in_doubt(shard, false);
            }
        }
    }

    /// Whom to ask first about a shard.
    fn first_asked(&self, shard: ShardId) -> Vec<NodeId> {
        match self.node.leaders.known(shard).leader {
            Some(leader) if leader != self.node.me() => vec![leader],
            Some(_) | None => self.node.peers.peers(),
        }
    }

    /// Shards that others lead, as the copy here says, and whose leader was not asked for long. A copy that
    /// went elsewhere while this node was away believes what it heard last, and hears nothing new.
    fn unasked(&self) -> Vec<u32> {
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

    /// Takes the word of others for a leader that cannot be asked from here, so that requests find a way to it.
    fn hear_second_hand(&self, views: &[NodeView], shard: u32) {
        let all = views.iter().flat_map(|view| &view.shards);
        for view in all.filter(|view| view.shard == shard) {
            if let Some(node) = view.leader.filter(|node| !self.node.reaches(*node)) {
                let term = view.term;
                self.node.leaders.hear(shard, LeaderHint { node, term });
            }
        }
    }

    /// Learns of shards that have no copy here, from those who do: nobody else tells.
    pub(super) async fn fill_gaps(&self) {
        let me = self.node.membership.me;
        let (mut gaps, mut unasked) = (self.gaps(), self.unasked());
        unasked.retain(|shard| !gaps.contains(shard));
        gaps.retain(|shard| !self.is_settled(*shard));
        if gaps.is_empty() && unasked.is_empty() {
            return;
        }
        let members = self.members_sequence();
        let mut asked = BTreeMap::new();
        for &shard in gaps.iter().chain(&unasked) {
            asked.insert(shard, self.first_asked(shard));
        }
        let views = self.node.views_about(&asked).await;
        for shard in unasked {
            let Some(view) = leader_view(&views, shard) else {
                continue;
            };
            self.asked.lock().insert(shard, Instant::now());
            if !view.voters.contains(&me) && !view.learners.contains(&me) {
                // A gap from now on, unless the copy has newer news.
                self.retire(shard, Some(view.log_end()));
            }
        }
        // Where the own copy has spoken up meanwhile, it knows better than who was asked before.
        for shard in self.gaps().into_iter().filter(|shard| gaps.contains(shard)) {
            let view = leader_view(&views, shard);
            // Only a leader can report that this node was removed. Without one, this node's vote may be needed.
            let without =
                view.filter(|view| !view.voters.contains(&me) && !view.learners.contains(&me));
            self.retire(shard, without.map(ShardView::log_end));
            self.confirm(shard, without, members);
            self.node.leaders.set_in_doubt(shard, view.is_none());
            let Some(view) = view else {
                self.hear_second_hand(&views, shard);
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

/// How often the leader of a shard without a replica here is asked while nothing seems to change.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The least time between two polls that requests cause.
const MISS_PAUSE: Duration = Duration::from_millis(25);
/// They cover the longest pause between two attempts of a request.
const POLLS_PER_MISS: u32 = 5;
/// How often the leader of a shard is asked whether it counts the copy here.
pub(super) const VOTER_CHECK_INTERVAL: Duration = Duration::from_secs(60);
