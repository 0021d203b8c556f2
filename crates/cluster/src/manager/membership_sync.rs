//! Polls the cluster membership and applies it to this node.
//!
//! Every second a node reads the membership, connects to the listed members and no others, announces its own
//! attributes, drains if it is leaving, and lets `rebalancer` move replicas. A step that gets no answer is
//! retried at the next poll. Invariant: a node acts on the membership it read last, so all nodes converge.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use phalanx_base::settings::values::roles;
use phalanx_net::status::MembershipStatus;
use tokio::time::Instant;

use super::drain::Drain;
use super::leader_discovery::LeaderDiscovery;
use super::local_node::LocalNode;
use super::membership_change::MembersClient;
use super::rebalancer::{Rebalancer, Round};
use crate::membership::members::{Members, MembersCommand};
use crate::routing::Router;

/// The poll interval while replicas are moving.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
/// How often the rebalancer runs when no change is known.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct MembershipSync {
    node: Arc<LocalNode>,
    members: Arc<MembersClient>,
    drain: Arc<Drain>,
    rebalancer: Arc<Rebalancer>,
    pub(super) discovery: Arc<LeaderDiscovery>,
    /// A peer has reported a damaged replica since the last poll, so the rebalancer must run.
    pub(super) damage_reported: AtomicBool,
}

impl MembershipSync {
    pub(super) fn new(
        node: &Arc<LocalNode>,
        members: &Arc<MembersClient>,
        drain: &Arc<Drain>,
        rebalancer: &Arc<Rebalancer>,
        discovery: &Arc<LeaderDiscovery>,
    ) -> Self {
        Self {
            node: Arc::clone(node),
            members: Arc::clone(members),
            drain: Arc::clone(drain),
            rebalancer: Arc::clone(rebalancer),
            discovery: Arc::clone(discovery),
            damage_reported: AtomicBool::new(false),
        }
    }

    /// See [`super::ClusterManager::sync_membership`].
    pub(super) async fn sync_membership(&self, router: Router, interval: Duration) {
        let mut settled: Option<(u64, Instant)> = None;
        let mut waiting = false;
        loop {
            self.poll_membership(&router, &mut waiting).await;
            self.discovery.fill_gaps().await;
            let sequence = self
                .node
                .membership
                .roster
                .heard()
                .map(|heard| heard.sequence);
            let news = self.damage_reported.swap(false, Ordering::AcqRel);
            let rest = !news
                && settled.is_some_and(|(at, when)| {
                    Some(at) == sequence && when.elapsed() < IDLE_INTERVAL
                });
            let mut pause = interval;
            if let Some(sequence) = sequence.filter(|_| !rest) {
                settled = None;
                let round = self.rebalancer.rebalance(&router).await;
                if matches!(round, Round::Progress | Round::Stuck) {
                    // A replica move can change a shard's leader and voters. Expire the cached ones, because the
                    // next step of the move depends on them.
                    self.discovery.expire();
                }
                match round {
                    Round::Settled => settled = Some((sequence, Instant::now())),
                    Round::Progress => pause = BUSY_INTERVAL,
                    Round::NotLeader | Round::Stuck => {}
                }
            }
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = self.members.wake_sync.notified() => {}
            }
        }
    }

    async fn poll_membership(&self, router: &Router, waiting: &mut bool) {
        let me = self.node.membership.me;
        match self.members.refresh(router).await {
            Ok(Some(_)) => {}
            Ok(None) => self.found(router).await,
            Err(failure) => {
                let reason = failure.detail;
                phalanx_base::debug!(%reason, "failed to read the cluster membership");
            }
        }
        let standing = self.node.membership.roster.standing(me);
        match standing {
            Some(MembershipStatus::Joining | MembershipStatus::Member) => {
                self.announce(router).await;
                self.remove_lost(router).await;
            }
            Some(MembershipStatus::Leaving) => self.drain.leave().await,
            Some(MembershipStatus::Removed) => {}
            None if !*waiting => {
                if let Err(reason) = self.members.belongs() {
                    phalanx_base::info!("{reason}");
                }
            }
            None => {}
        }
        *waiting = standing.is_none();
    }

    /// Removes the members that `phalanx recover` declared lost.
    async fn remove_lost(&self, router: &Router) {
        let cache = &self.node.membership.roster;
        for &id in cache.lost() {
            let stays = matches!(
                cache.standing(id),
                Some(MembershipStatus::Joining | MembershipStatus::Member)
            );
            if !stays {
                continue;
            }
            match self
                .members
                .command(router, &MembersCommand::RemoveNode { id })
                .await
            {
                Ok(()) => self.members.wake_sync.notify_one(),
                Err(error) => {
                    phalanx_base::warn!(id, %error, "failed to remove a member that `phalanx recover` \
                    declared lost")
                }
            }
        }
    }

    /// Records the initial members, if this node leads the membership shard.
    async fn found(&self, router: &Router) {
        let nodes = self.node.membership.roster.founding();
        let Some(stream) = Members::stream() else {
            return;
        };
        let mine = self
            .node
            .leaders
            .is_leader(stream.shard_in(router.layout()), self.node.membership.me);
        if nodes.is_empty() || !mine {
            return;
        }
        match self
            .members
            .command(router, &MembersCommand::Found { nodes })
            .await
        {
            Ok(()) => self.members.wake_sync.notify_one(),
            Err(error) => phalanx_base::debug!(%error, "failed to record the initial members"),
        }
    }

    /// Announces this node's address, zone, incarnation and roles, unless already recorded.
    async fn announce(&self, router: &Router) {
        let id = self.node.membership.me;
        let Some(heard) = self.node.membership.roster.heard() else {
            return;
        };
        let Some(noted) = heard.members.nodes.get(&id) else {
            return;
        };
        let address = self.node.membership.roster.own_address();
        let (zone, incarnation) = (
            &self.node.membership.zone,
            &self.node.membership.incarnation,
        );
        let roles = &self.node.membership.roles;
        let same = noted.address == address
            && noted.zone == *zone
            && noted.incarnation == *incarnation
            && heard.members.roles_of(id) == *roles;
        if same {
            return;
        }
        let command = MembersCommand::Announce {
            id,
            address,
            zone: zone.clone(),
            incarnation: incarnation.clone(),
            // All roles (the default) are sent as an empty set.
            roles: if *roles == roles::all() {
                BTreeSet::new()
            } else {
                roles.clone()
            },
        };
        match self.members.command(router, &command).await {
            Ok(()) => self.members.wake_sync.notify_one(),
            Err(error) => {
                phalanx_base::warn!(%error, "failed to announce this node's address, zone and roles")
            }
        }
    }
}
