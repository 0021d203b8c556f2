//! The context shared by all parts of the manager: this node, its Raft groups, its peers and the
//! known leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use phalanx_base::settings::values::roles::{self, Role};
use phalanx_net::NodeId;
use phalanx_net::leader_cache::{LeaderCache, LeaderHint};
use phalanx_net::rpc::peers::Peers;
use phalanx_net::rpc::transport::{CallKind, Lane, PeerState};
use phalanx_net::status::{Moved, NodeView, ShardView};

use super::rebalancer::leader_view;
use super::{Groups, Membership};
use crate::protocol;

#[derive(Debug)]
pub(super) struct LocalNode {
    pub(super) membership: Membership,
    pub(super) peers: Arc<dyn Peers>,
    pub(super) leaders: Arc<LeaderCache>,
    pub(super) groups: Arc<dyn Groups>,
    /// Why this node is draining. Hold the lock while telling the Raft groups to stop or resume campaigning, so
    /// that they stay consistent with these reasons.
    pub(super) drain_reasons: Mutex<DrainReasons>,
    /// Set while the check of the backup prevents this node from bootstrapping a new cluster. The node then reports
    /// itself as draining, so its peers do not bootstrap either.
    pub(super) refuses_founding: AtomicBool,
}

impl LocalNode {
    pub(super) fn new(
        membership: Membership,
        peers: Arc<dyn Peers>,
        leaders: Arc<LeaderCache>,
        groups: Arc<dyn Groups>,
    ) -> Self {
        Self {
            membership,
            peers,
            leaders,
            groups,
            drain_reasons: Mutex::default(),
            refuses_founding: AtomicBool::new(false),
        }
    }

    /// See [`super::ClusterManager::me`].
    pub(super) fn me(&self) -> NodeId {
        self.membership.me
    }

    /// See [`super::ClusterManager::reaches`].
    pub(super) fn reaches(&self, node: NodeId) -> bool {
        node == self.me() || self.peers.is_connected(node) && !self.leaders.is_silent(node)
    }

    /// See [`super::ClusterManager::node_view`].
    pub(super) fn node_view(&self) -> NodeView {
        self.view_with(self.groups.shards())
    }

    /// This node's status, limited to these shards.
    pub(super) fn view_about(&self, shards: &[ShardId]) -> NodeView {
        let views = shards.iter().filter_map(|shard| self.groups.shard(*shard));
        self.view_with(views.collect())
    }

    pub(super) fn view_with(&self, shards: Vec<ShardView>) -> NodeView {
        let mut reached = self.peers.peers();
        reached.retain(|peer| self.reaches(*peer));
        reached.push(self.membership.me);
        NodeView {
            node: self.membership.me,
            incarnation: self.membership.incarnation.clone(),
            draining: self.is_draining() || self.refuses_founding.load(Ordering::Relaxed),
            shards,
            full: self.groups.is_full(),
            reached: Some(reached),
        }
    }

    pub(super) fn every_shard(&self) -> Range<ShardId> {
        0..u32::try_from(self.groups.shards().len()).unwrap_or(u32::MAX)
    }

    /// The status of every reachable member, including this node.
    pub(super) async fn views(&self) -> Vec<NodeView> {
        let mut own = self.groups.shards().into_iter();
        let request = match own.any(|shard| shard.refusal.is_some()) {
            true => protocol::WITH_DAMAGE,
            false => Bytes::new(),
        };
        let peers = self.peers.peers().into_iter();
        let asked = peers.map(|peer| self.ask_view(peer, request.clone()));
        let mut views: Vec<NodeView> = join_all(asked).await.into_iter().flatten().collect();
        views.push(self.node_view());
        views
    }

    /// A cheaper [`Self::views`] for polling. For each shard, `first` lists the members to ask for its status. The
    /// other members are asked only if no answer comes from the shard's leader. A member may appear twice in the
    /// result, with different shards.
    pub(super) async fn views_about(
        &self,
        first: &BTreeMap<ShardId, Vec<NodeId>>,
    ) -> Vec<NodeView> {
        let own = self.node_view();
        // In two cases, send the full status request to all members. If a local replica is damaged, that request
        // informs them of the damage. If the disk is full, this node must learn which shards need it for their quorum.
        if own.full || own.shards.iter().any(|shard| shard.refusal.is_some()) {
            return self.views().await;
        }
        let mut asked: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
        for (shard, members) in first {
            for member in members.iter().filter(|member| **member != self.me()) {
                asked.entry(*member).or_default().push(*shard);
            }
        }
        let mut views = self.ask_about(&asked).await;
        views.push(self.node_view());
        let mut peers = self.peers.peers();
        // Do not wait again for a peer that has just failed to respond.
        peers.retain(|peer| !asked.contains_key(peer) || views.iter().any(|it| it.node == *peer));
        let mut rest: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
        for (shard, members) in first {
            if leader_view(&views, *shard).is_none() {
                for peer in peers.iter().filter(|peer| !members.contains(peer)) {
                    rest.entry(*peer).or_default().push(*shard);
                }
            }
        }
        let more = self.ask_about(&rest).await;
        views.extend(more);
        views
    }

    /// Asks each member in `asked` for the status of the shards listed for it, and returns the answers that arrive.
    pub(super) async fn ask_about(&self, asked: &BTreeMap<NodeId, Vec<ShardId>>) -> Vec<NodeView> {
        let mut calls = Vec::new();
        for (peer, shards) in asked {
            calls.push(self.ask_view(*peer, protocol::about_shards(shards)));
        }
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Records the shards that another member reports leading. Returns whether the cache changed.
    pub(super) fn record_leaderships(&self, view: &NodeView) -> bool {
        let (node, mut is_news) = (view.node, false);
        for led in view.shards.iter().filter(|at| at.leader == Some(node)) {
            let term = led.term;
            is_news |= self.leaders.hear(led.shard, LeaderHint { node, term });
        }
        is_news
    }

    pub(super) async fn ask_view(&self, peer: NodeId, request: Bytes) -> Option<NodeView> {
        if !self.reaches(peer) {
            return None;
        }
        let call = self.peers.call(
            peer,
            Lane::Command,
            CallKind::Status,
            request,
            STATUS_TIMEOUT,
        );
        let answer = call.await.ok()?;
        protocol::read_node_view(&answer).ok()
    }

    /// See [`super::ClusterManager::member_ids`].
    pub(super) fn member_ids(&self) -> Vec<NodeId> {
        let members = self.membership.roster.members().into_iter();
        members.map(|(id, _)| id).collect()
    }

    /// Records a leadership transfer in the leader cache. The requesting client then sees the new leader,
    /// even before this node's Raft group learns of it.
    pub(super) fn record_transfer(&self, moved: &Moved) {
        let (node, term) = (moved.to, moved.term);
        self.leaders.hear(moved.shard, LeaderHint { node, term });
    }

    /// Whether this node is leaving or stopping, not merely drained.
    pub(super) fn is_leaving_or_stopping(&self) -> bool {
        let reasons = self.drain_reasons.lock();
        reasons.leaving || reasons.stopping
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.drain_reasons.lock().stopping
    }

    /// Whether this node is draining: it transfers leadership of its shards to other nodes, and does not become a
    /// leader again.
    pub(super) fn is_draining(&self) -> bool {
        self.drain_reasons.lock().any()
    }

    /// Whether a member has been away for longer than a restart takes.
    pub(super) fn is_lost(&self, node: NodeId) -> bool {
        match self.peers.state(node) {
            Some(PeerState::Unreachable { since, .. }) => since.elapsed() >= RESTART_GRACE_PERIOD,
            Some(PeerState::Refused(_)) => true,
            Some(PeerState::Connected) | None => false,
        }
    }

    /// The zones of the members that have announced one.
    pub(super) fn zones(&self) -> BTreeMap<NodeId, String> {
        let heard = self.membership.roster.heard();
        let announced = |id| {
            let zone = &heard.as_ref()?.members.nodes.get(&id)?.zone;
            (!zone.is_empty()).then(|| (id, zone.clone()))
        };
        let own = (self.me(), self.membership.zone.clone());
        self.member_ids()
            .into_iter()
            .filter_map(announced)
            .chain([own])
            .collect()
    }

    pub(super) fn roles_of(&self, node: NodeId) -> BTreeSet<Role> {
        if node == self.membership.me {
            return self.membership.roles.clone();
        }
        let heard = self.membership.roster.heard();
        heard.map_or_else(roles::all, |heard| heard.members.roles_of(node))
    }
}

pub(super) const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// Why this node takes no leaderships.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DrainReasons {
    /// An operator requested a drain.
    pub(super) asked: bool,
    /// The node is leaving the cluster.
    pub(super) leaving: bool,
    /// The process is shutting down.
    pub(super) stopping: bool,
}

impl DrainReasons {
    pub(super) fn any(self) -> bool {
        self.asked || self.leaving || self.stopping
    }
}

/// A voter that is unreachable for longer counts as lost.
pub(super) const RESTART_GRACE_PERIOD: Duration = Duration::from_secs(60);
