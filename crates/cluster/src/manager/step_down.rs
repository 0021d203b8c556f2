//! Transfers leadership away when this node's disk is full or stalled, or peers cannot reach it.
//! Rejects commands for a shard when most of its voters are out of disk space.
//!
//! Followers store whatever the leader sends, and stop once their disk reserve is used up. If commands were still
//! accepted, the shard would lose its quorum, and even reads would fail. A full node does not hand over to another
//! full node. It still takes part in elections, because a shard with a full leader can at least be read.
//!
//! Invariant: leadership is transferred to a node with a full disk only if the current leader must step down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use phalanx_base::util::aligned_interval::AlignedInterval;
use phalanx_net::NodeId;
use phalanx_net::status::{MAX_LAG, NodeView, ShardView};

use super::leader_transfer::{HandedOver, LeaderTransfer, Urgency};
use super::local_node::LocalNode;
use super::ping::Pinger;
use super::rebalancer::leader_view;

/// The local disk is checked this many times for each poll of the peers' disk space.
const LOCAL_CHECKS_PER_POLL: u32 = 5;

pub(super) struct StepDown {
    node: Arc<LocalNode>,
    pinger: Arc<Pinger>,
    transfers: Arc<LeaderTransfer>,
    /// The members that last reported a full disk.
    full: Mutex<BTreeSet<NodeId>>,
}

impl StepDown {
    pub(super) fn new(
        node: &Arc<LocalNode>,
        pinger: &Arc<Pinger>,
        transfers: &Arc<LeaderTransfer>,
    ) -> Self {
        Self {
            node: Arc::clone(node),
            pinger: Arc::clone(pinger),
            transfers: Arc::clone(transfers),
            full: Mutex::default(),
        }
    }

    /// See [`super::ClusterManager::monitor_disk_space`].
    pub(super) async fn monitor_disk_space(&self, interval: Duration) {
        let mut rounds = AlignedInterval::every(interval);
        loop {
            for _ in 0..LOCAL_CHECKS_PER_POLL {
                rounds.next().await;
                self.transfers.hand_over_damaged().await;
                self.hand_over_if_unfit().await;
                if self.node.groups.is_full() {
                    // Poll the peers now: a shard may stall until this full node learns that its replica is needed
                    // for the quorum.
                    break;
                }
            }
            self.check_voter_space().await;
        }
    }

    /// Records for each shard whether a majority of its voters has disk space, and whether it has a quorum without the
    /// local replica. An unreachable voter counts as having no space. The exception is a voter that went down only
    /// recently: it may just be restarting, and the others can use their disk reserve until it is back.
    ///
    /// A shard without a local replica is queried only if it may have no leader, or if this node's disk is full.
    pub(super) async fn check_voter_space(&self) {
        let mut asked = BTreeMap::new();
        for own in self.node.groups.shards() {
            let is_here = own.last_log_index.is_some() || own.voters.contains(&self.node.me());
            if is_here || self.node.groups.is_full() || self.node.leaders.is_in_doubt(own.shard) {
                asked.insert(own.shard, own.voters);
            }
        }
        let views = self.node.views_about(&asked).await;
        let mut full = self.full.lock();
        for view in &views {
            if view.full {
                full.insert(view.node);
            } else {
                full.remove(&view.node);
            }
        }
        for ShardView { shard, voters, .. } in self.node.groups.shards() {
            if !asked.contains_key(&shard) {
                self.node.groups.set_short(shard, false);
                self.node.leaders.note_served(shard, true);
                continue;
            }
            let has_space = |node: &&NodeId| !self.node.is_lost(**node) && !full.contains(*node);
            let roomy = voters.iter().filter(has_space).count();
            let is_short =
                voters.iter().any(|node| full.contains(node)) && 2 * roomy <= voters.len();
            self.node.groups.set_short(shard, is_short);
            let leader = self.node.leaders.known(shard).leader;
            self.node
                .leaders
                .note_served(shard, may_be_served(&views, shard, leader));
            // Keep the previous value while the shard has no leader.
            if let Some(dispensable) = has_quorum_without(&views, shard, self.node.membership.me) {
                self.node.groups.set_dispensable(shard, dispensable);
            }
        }
    }

    /// Transfers leaderships to nodes with space, if this node is full, stalled or unreachable.
    pub(super) async fn hand_over_if_unfit(&self) {
        let why = if self.node.groups.is_full() {
            "its disk is full"
        } else if self.node.groups.is_stalled() {
            "its disk is stalled"
        } else if self.pinger.is_unreachable.load(Ordering::Relaxed) {
            "no member reaches it"
        } else {
            return;
        };
        if self.node.leaders.led_by(self.node.membership.me).is_empty() {
            return;
        }
        let HandedOver { moved, kept, .. } = self.transfers.hand_over_all(Urgency::Optional).await;
        if moved.is_empty() {
            phalanx_base::debug!(
                ?kept,
                why,
                "this node is unfit to lead, but no other node can take over"
            );
        } else {
            let (moved, kept) = (moved.len(), kept.len());
            phalanx_base::info!(
                moved,
                kept,
                why,
                "handed shards over because this node is unfit to lead"
            );
        }
    }
}

/// Whether the shard may have a working leader. Either a member reports serving it, or its last known `leader` is
/// missing from `views` but still reachable from some member.
fn may_be_served(views: &[NodeView], shard: ShardId, leader: Option<NodeId>) -> bool {
    let is_unasked = |leader: NodeId| {
        views.iter().all(|view| view.node != leader)
            && views.iter().any(|view| view.reaches(leader))
    };
    leader_view(views, shard).is_some() || leader.is_some_and(is_unasked)
}

/// Whether the intact, nearly caught-up voters form a majority without `me`; `None` while the shard has no leader.
fn has_quorum_without(views: &[NodeView], shard: ShardId, me: NodeId) -> Option<bool> {
    let copies = views
        .iter()
        .filter_map(|view| Some((view, view.shards.iter().find(|at| at.shard == shard)?)));
    // The leader need not be serving yet: it may only be waiting for this node's acknowledgement.
    let elected = copies
        .clone()
        .filter(|(view, at)| at.leader == Some(view.node));
    let (_, leads) = elected.max_by_key(|(_, at)| at.term)?;
    let whole = copies.filter(|(view, at)| {
        let last = at.last_log_index.map(|last| last + MAX_LAG);
        leads.voters.contains(&view.node) && at.refusal.is_none() && last >= leads.last_log_index
    });
    // If the local replica is intact and caught up, do not count voters with full disks. Otherwise two full nodes
    // could each conclude that the other one keeps the quorum.
    let is_counted_on = whole.clone().any(|(view, _)| view.node == me);
    let others = whole.filter(|(view, _)| view.node != me && !(view.full && is_counted_on));
    Some(others.count() * 2 > leads.voters.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node's view of shard 0, led by node 1, with its log ending at `last`.
    fn view(node: NodeId, voters: &[NodeId], last: u64) -> NodeView {
        NodeView {
            node,
            incarnation: String::new(),
            draining: false,
            shards: vec![ShardView {
                shard: 0,
                voters: voters.to_vec(),
                learners: Vec::new(),
                becoming: Vec::new(),
                changing: false,
                leader: Some(1),
                term: 7,
                last_log_index: Some(last),
                applied_index: Some(last),
                followers: Vec::new(),
                serving: node == 1,
                refusal: None,
            }],
            full: false,
            reached: None,
        }
    }

    #[test]
    fn a_copy_can_be_spared_while_a_majority_of_the_others_is_whole() {
        let three = |lasts: [u64; 3]| -> Vec<NodeView> {
            let nodes = (1..=3).zip(lasts);
            nodes
                .map(|(node, last)| view(node, &[1, 2, 3], last))
                .collect()
        };
        let views = three([1000, 10, 990]);
        assert_eq!(has_quorum_without(&views, 0, 2), Some(true));
        assert_eq!(has_quorum_without(&views, 0, 3), Some(false), "node 2 lags");
        assert_eq!(has_quorum_without(&views, 1, 2), None, "no such shard");
        assert_eq!(
            has_quorum_without(&views[..2], 0, 2),
            Some(false),
            "node 3 is away"
        );
        let mut damaged = three([1000, 1000, 1000]);
        damaged[2].shards[0].refusal = Some("damaged".to_owned());
        assert_eq!(has_quorum_without(&damaged, 0, 2), Some(false));
        let two: Vec<NodeView> = (1..=2).map(|node| view(node, &[1, 2], 5)).collect();
        assert_eq!(has_quorum_without(&two, 0, 2), Some(false));
    }

    #[test]
    fn a_leader_that_cannot_serve_without_this_copy_gets_it() {
        let mut views = [1, 2].map(|node| view(node, &[1, 2, 3], 1000));
        views[0].shards[0].serving = false;
        assert_eq!(has_quorum_without(&views, 0, 2), Some(false));
    }

    #[test]
    fn two_without_space_never_count_on_each_other() {
        let mut views = [1, 2, 3].map(|node| view(node, &[1, 2, 3], 1000));
        (views[1].full, views[2].full) = (true, true);
        let spared =
            |views: &[NodeView]| [2, 3].map(|me| has_quorum_without(views, 0, me).unwrap());
        assert_eq!(spared(&views), [false, false]);
        views[2].shards[0].last_log_index = Some(10);
        assert_eq!(spared(&views), [false, true], "it has no space to catch up");
    }
}
