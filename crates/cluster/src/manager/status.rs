//! Builds the status of the members, shards and replicas as this node sees them.

use std::collections::BTreeSet;
use std::sync::Arc;

use phalanx_base::settings::NodeSettings;
use phalanx_net::NodeId;
use phalanx_net::rpc::transport::PeerState;
use phalanx_net::status::{
    ClusterView, MemberRole, MemberState, MemberView, MembershipStatus, NodeView, ShardView,
};

use super::local_node::LocalNode;
use super::ping::Pinger;
use super::rebalancer::Rebalancer;
use crate::membership::advice::zones_with_quorum;
use crate::membership::placement::{ReplicaSet, pending};
use crate::remote::feed::ReplicaState;

pub(super) struct StatusReporter {
    node: Arc<LocalNode>,
    pinger: Arc<Pinger>,
    rebalancer: Arc<Rebalancer>,
}

impl StatusReporter {
    pub(super) fn new(
        node: &Arc<LocalNode>,
        pinger: &Arc<Pinger>,
        rebalancer: &Arc<Rebalancer>,
    ) -> Self {
        Self {
            node: Arc::clone(node),
            pinger: Arc::clone(pinger),
            rebalancer: Arc::clone(rebalancer),
        }
    }

    /// See [`super::ClusterManager::replicas`].
    pub(super) fn replicas(&self) -> Vec<ReplicaState> {
        let me = self.node.membership.me;
        let copy = |shard: ShardView| {
            if shard.refusal.is_some() {
                ReplicaState::None
            } else if shard.voters.contains(&me) {
                let leader = self.node.leaders.known(shard.shard).leader;
                let is_away = leader.is_some_and(|leader| !self.node.reaches(leader));
                let stands_still = self.node.leaders.is_stranded(shard.shard);
                if is_away || stands_still || self.node.leaders.is_cut_off(shard.shard) {
                    ReplicaState::Stranded
                } else {
                    ReplicaState::Full
                }
            } else if shard.learners.contains(&me) {
                ReplicaState::Building
            } else {
                ReplicaState::None
            }
        };
        self.node.groups.shards().into_iter().map(copy).collect()
    }

    /// See [`super::ClusterManager::cluster`].
    pub(super) async fn cluster(&self) -> ClusterView {
        let views = self.pinger.refresh_views().await;
        let own = self.known_shards();
        let survey = self.rebalancer.survey(&views);
        let factor = self.rebalancer.agreed_replication_factor(&views);
        let left = pending(&survey.members, &survey.copies, factor);
        let zones = self.node.zones();
        let member = |(id, address): &(NodeId, String)| {
            let view = views.iter().find(|view| view.node == *id);
            let (state, mut reason) = self.state_of(*id);
            reason = reason.or_else(|| describe_unreachable_peers(view?, &views));
            let standing = self.node.membership.roster.standing(*id);
            let holds = |found: &ReplicaSet| found.voters.contains(id);
            if standing == Some(MembershipStatus::Leaving)
                && left == 0
                && survey.copies.iter().any(holds)
            {
                let before = reason.map_or_else(String::new, |reason| reason + "; ");
                reason = Some(before + NO_ELIGIBLE_TARGET);
            }
            let count = |leads: bool| {
                let shards = own.iter().filter(|s| s.voters.contains(id));
                let some = shards.filter(|s| (s.leader == Some(*id)) == leads).count();
                u32::try_from(some).unwrap_or(u32::MAX)
            };
            let noted = survey
                .heard
                .as_ref()
                .and_then(|heard| heard.members.nodes.get(id));
            if let Some(own) = noted.map(|noted| &noted.address)
                && own != address
                && standing != Some(MembershipStatus::Joining)
                && state == MemberState::Unreachable
            {
                let before = reason.map_or_else(String::new, |reason| reason + "; ");
                reason = Some(format!(
                    "{before}it advertises {own}, but {ADDRESS_MISMATCH}"
                ));
            }
            let announced = noted
                .map(|noted| &noted.incarnation)
                .filter(|text| !text.is_empty());
            MemberView {
                id: *id,
                address: address.clone(),
                incarnation: view.map(|view| &view.incarnation).or(announced).cloned(),
                state,
                reason,
                role: match (standing, view) {
                    (Some(MembershipStatus::Leaving), _) => MemberRole::Leaving,
                    (Some(MembershipStatus::Joining), _) => MemberRole::Joining,
                    (_, Some(view)) if view.draining => MemberRole::Draining,
                    (_, Some(_)) => MemberRole::Serving,
                    (_, None) => MemberRole::Unknown,
                },
                roles: self.node.roles_of(*id).into_iter().collect(),
                leads: count(true),
                follows: count(false),
                disk_full: view.is_some_and(|view| view.full),
                zone: zones.get(id).cloned(),
            }
        };
        ClusterView {
            name: self.node.membership.name.clone(),
            node: self.node.membership.me,
            shards: u32::try_from(own.len()).unwrap_or(u32::MAX),
            pending_moves: u32::try_from(left).unwrap_or(u32::MAX),
            members: self
                .node
                .membership
                .roster
                .members()
                .iter()
                .map(member)
                .collect(),
        }
    }

    /// See [`super::ClusterManager::zone_advice`].
    pub(super) async fn zone_advice(&self) -> Vec<String> {
        let zones = self.node.zones();
        let unset = NodeSettings::default().zone;
        if zones.values().all(|zone| *zone == unset) {
            return Vec::new();
        }
        let shards = self.shards().await.into_iter();
        zones_with_quorum(&zones, &Vec::from_iter(shards.map(|it| it.voters)))
    }

    fn state_of(&self, node: NodeId) -> (MemberState, Option<String>) {
        if node == self.node.membership.me {
            return (MemberState::This, None);
        }
        match self.node.peers.state(node) {
            Some(PeerState::Connected) => {
                let late = "it does not answer within raft.election_timeout_max_ms";
                let reason = self.node.leaders.is_silent(node).then(|| late.to_owned());
                (MemberState::Connected, reason)
            }
            Some(PeerState::Refused(reason)) => (MemberState::Refused, Some(reason)),
            Some(PeerState::Unreachable { since, reason }) => {
                let seconds = since.elapsed().as_secs();
                let reason = format!("{reason} (for {seconds} s)");
                (MemberState::Unreachable, Some(reason))
            }
            None => {
                let reason = "it is not among this node's peers".to_owned();
                (MemberState::Unreachable, Some(reason))
            }
        }
    }

    /// See [`super::ClusterManager::known_shards`].
    pub(super) fn known_shards(&self) -> Vec<ShardView> {
        let mut shards = self.node.groups.shards();
        for shard in shards.iter_mut().filter(|shard| shard.leader.is_none()) {
            if let Some(led) = self.node.leaders.known(shard.shard).led() {
                (shard.leader, shard.term) = (Some(led.node), led.term);
            }
        }
        shards
    }

    /// See [`super::ClusterManager::shards`].
    pub(super) async fn shards(&self) -> Vec<ShardView> {
        let views = self.pinger.refresh_views().await;
        let mut shards = self.known_shards();
        for shard in &mut shards {
            let Some(leader) = shard.leader.filter(|l| *l != self.node.membership.me) else {
                continue;
            };
            let view = views.iter().find(|view| view.node == leader);
            let there = view.and_then(|v| v.shards.iter().find(|s| s.shard == shard.shard));
            if let Some(there) = there {
                shard.followers.clone_from(&there.followers);
                if there.term >= shard.term {
                    shard.voters.clone_from(&there.voters);
                    shard.learners.clone_from(&there.learners);
                    shard.becoming.clone_from(&there.becoming);
                    shard.changing = there.changing;
                }
            }
        }
        shards
    }
}

/// Why a leaving member remains although no move is pending.
pub(super) const NO_ELIGIBLE_TARGET: &str =
    "its replicas cannot be moved until another eligible member is reachable and has disk space";

/// Why a member is dialled at an outdated address.
pub(super) const ADDRESS_MISMATCH: &str = "[[cluster.peers]] here has a different address for the member: correct it and restart this node";

/// Names the running nodes that `view`'s node cannot reach.
pub(super) fn describe_unreachable_peers(view: &NodeView, views: &[NodeView]) -> Option<String> {
    let running = views.iter().map(|other| other.node);
    let cut: BTreeSet<NodeId> = running.filter(|node| !view.reaches(*node)).collect();
    let cut: Vec<String> = cut.iter().map(|node| format!("node {node}")).collect();
    (!cut.is_empty()).then(|| {
        format!(
            "it cannot reach {}; GET /v1/cluster on this member shows the reason",
            cut.join(", ")
        )
    })
}
