//! The control plane of one node: member and shard status, leader transfers and replica moves.
//!
//! It never touches application data. It does not store the progress of a membership change, but
//! derives it from the observed state of the cluster.
//!
//! Invariant: leadership is transferred only to a connected voter that has nearly the whole log and
//! can reach a quorum, so a transfer never waits for catch-up. A draining node is chosen as the new
//! leader only if there is no other candidate and the current leader, or its replica, is leaving.
//!
//! [`ClusterManager`] only builds its parts and delegates to them. Each part has its own file and
//! its own state, and uses only the parts that [`ClusterManager::new`] builds before it.

mod bootstrap;
mod clocks;
mod discard_check;
mod drain;
mod leader_balancer;
mod leader_discovery;
mod leader_transfer;
mod leader_zones;
mod local_node;
mod membership_change;
mod membership_sync;
mod move_scheduler;
mod ping;
mod rebalancer;
mod relay;
mod status;
mod step_down;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::request::Failure;
use tokio::sync::watch;

use self::bootstrap::Bootstrap;
#[doc(hidden)]
pub use self::bootstrap::FoundingGuard;
use self::discard_check::DiscardCheck;
use self::drain::Drain;
pub use self::drain::UndrainError;
use self::leader_balancer::LeaderBalancer;
use self::leader_discovery::LeaderDiscovery;
use self::leader_transfer::{LeaderTransfer, Urgency, require_target};
use self::leader_zones::LeaderZones;
use self::local_node::LocalNode;
pub use self::membership_change::ChangeError;
use phalanx_base::settings::values::roles::Role;
use phalanx_net::NodeId;
use phalanx_net::leader_cache::{LeaderCache, LeaderHint};
use phalanx_net::rpc::peers::Peers;
use phalanx_net::rpc::transport::CallKind;
use phalanx_net::status::{
    ClusterView, Drained, LogEnd, MemberChange, MembershipChangeOutcome, MoveError, Moved,
    NodeView, ShardView, Undrained,
};

use self::membership_change::MembersClient;
use self::membership_sync::MembershipSync;
use self::ping::Pinger;
use self::rebalancer::Rebalancer;
use self::relay::Relay;
use self::status::StatusReporter;
use self::step_down::StepDown;
use super::clock::ClusterClock;
use super::membership::cache::MembershipCache;
use super::membership::members::MembersState;
use super::protocol;
use super::remote::feed::ReplicaState;
use super::remote::queries::Roles;
use super::routing::Router;

/// The raft groups of this node.
pub trait Groups: Debug + Send + Sync + 'static {
    /// Every shard as this node sees it.
    fn shards(&self) -> Vec<ShardView>;

    /// One shard as this node sees it.
    fn shard(&self, shard: ShardId) -> Option<ShardView> {
        self.shards().into_iter().find(|view| view.shard == shard)
    }

    /// Starts transferring this node's leadership of `shard` to the voter `to`.
    ///
    /// # Errors
    /// When the group does not run.
    fn hand_over(&self, shard: ShardId, to: NodeId) -> BoxFuture<'_, Result<(), String>>;

    /// Whether this node's disk has no space for commands.
    fn is_full(&self) -> bool;

    /// Whether this node's disk is stalled: as a leader, it has still not synced entries that were committed long ago
    /// because its followers had synced them.
    fn is_stalled(&self) -> bool {
        false
    }

    /// The current time, against which [`Self::set_clock_lead`] is measured. A real node reads it from the cluster
    /// clock.
    fn time_of_day(&self) -> Timestamp;

    /// Records `lead`, how far `time_of_day` is ahead of the earliest clock that a peer has reported. `awaits` is true
    /// while some peer has not reported its clock yet.
    fn set_clock_lead(&self, lead: Duration, awaits: bool);

    /// Sets whether the shard refuses commands because no majority of its voters has disk space.
    fn set_short(&self, shard: ShardId, is_short: bool);

    /// Records whether the shard keeps a quorum without the local replica.
    fn set_dispensable(&self, shard: ShardId, is_dispensable: bool);

    /// Stops or resumes campaigning in the shard's elections.
    fn stand_aside(&self, shard: ShardId, aside: bool);

    /// Stops campaigning in a shard whose leader no longer lists this node as a member. `without` is where that
    /// leader's log ended, so that the call is ignored if this replica knows a newer membership. `None` resumes
    /// campaigning.
    fn retire(&self, shard: ShardId, without: Option<LogEnd>);

    /// Advances the membership of a shard that this node leads towards `voters`. `reachable` holds the connected
    /// nodes.
    ///
    /// # Errors
    /// When this node is not the leader, or Raft temporarily refuses.
    fn reshape(
        &self,
        shard: ShardId,
        voters: BTreeSet<NodeId>,
        reachable: BTreeSet<NodeId>,
    ) -> BoxFuture<'_, Result<MembershipChangeOutcome, String>>;
}

/// This node's identity, and its membership cache.
#[derive(Debug, Clone)]
pub struct Membership {
    /// The cluster's name.
    pub name: String,
    /// This node.
    pub me: NodeId,
    /// Generated when this node's data directory was formatted.
    pub incarnation: String,
    /// The failure zone of this node.
    pub zone: String,
    /// This node's roles.
    pub roles: BTreeSet<Role>,
    /// The desired replicas per shard.
    pub replication_factor: usize,
    /// The last known membership.
    pub roster: Arc<MembershipCache>,
}

/// The control plane of one node: cluster status, leader transfers, drains and membership changes.
pub struct ClusterManager {
    node: Arc<LocalNode>,
    relay: Arc<Relay>,
    bootstrap: Arc<Bootstrap>,
    members: Arc<MembersClient>,
    pinger: Arc<Pinger>,
    transfers: Arc<LeaderTransfer>,
    drain: Arc<Drain>,
    balancer: Arc<LeaderBalancer>,
    step_down: Arc<StepDown>,
    rebalancer: Arc<Rebalancer>,
    sync: Arc<MembershipSync>,
    discard_check: Arc<DiscardCheck>,
    status: Arc<StatusReporter>,
}

impl Debug for ClusterManager {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterManager")
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

impl ClusterManager {
    /// Creates the manager, initially not draining.
    #[must_use]
    pub fn new(
        membership: Membership,
        peers: Arc<dyn Peers>,
        leaders: Arc<LeaderCache>,
        groups: Arc<dyn Groups>,
    ) -> Self {
        let node = Arc::new(LocalNode::new(membership, peers, leaders, groups));
        let relay = Arc::new(Relay::new(&node));
        let bootstrap = Arc::new(Bootstrap::new(&node));
        let members = Arc::new(MembersClient::new(&node, &bootstrap));
        let pinger = Arc::new(Pinger::new(&node, &members));
        let transfers = Arc::new(LeaderTransfer::new(&node, &relay, &pinger));
        let drain = Arc::new(Drain::new(&node, &relay, &transfers));
        let balancer = Arc::new(LeaderBalancer::new(&node, &transfers));
        let step_down = Arc::new(StepDown::new(&node, &pinger, &transfers));
        let rebalancer = Arc::new(Rebalancer::new(&node, &relay, &members, &transfers));
        let discovery = Arc::new(LeaderDiscovery::new(&node));
        let sync = Arc::new(MembershipSync::new(
            &node,
            &members,
            &drain,
            &rebalancer,
            &discovery,
        ));
        let discard_check = Arc::new(DiscardCheck::new(&node));
        let status = Arc::new(StatusReporter::new(&node, &pinger, &rebalancer));
        Self {
            node,
            relay,
            bootstrap,
            members,
            pinger,
            transfers,
            drain,
            balancer,
            step_down,
            rebalancer,
            sync,
            discard_check,
            status,
        }
    }

    /// This node.
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.node.me()
    }

    /// Whether a node is this one, or is connected and answers.
    #[must_use]
    pub fn reaches(&self, node: NodeId) -> bool {
        self.node.reaches(node)
    }

    /// This node's own status.
    #[must_use]
    pub fn node_view(&self) -> NodeView {
        self.node.node_view()
    }

    /// The members that this node knows of, itself included.
    #[must_use]
    pub fn member_ids(&self) -> Vec<NodeId> {
        self.node.member_ids()
    }

    /// Reads the membership from its shard's leader; `None` if not yet recorded.
    #[doc(hidden)]
    pub async fn current_members(&self, router: &Router) -> Result<Option<MembersState>, Failure> {
        self.members.refresh(router).await
    }

    /// The voters and learners of a shard, as this node's replica knows them.
    #[doc(hidden)]
    pub fn group_members(&self, shard: ShardId) -> Vec<NodeId> {
        let view = self.node.groups.shard(shard);
        view.map_or_else(Vec::new, |view| [view.voters, view.learners].concat())
    }

    /// This node's `cluster.replication_factor`.
    #[doc(hidden)]
    pub fn replication_factor(&self) -> usize {
        self.node.membership.replication_factor
    }

    /// Sets `consent` to true once this node may bootstrap its shards. `placed` holds the initial voters, by shard.
    /// `guard` can object that the cluster already exists.
    pub async fn bootstrap(
        self: Arc<Self>,
        placed: Vec<Vec<NodeId>>,
        consent: watch::Sender<bool>,
        guard: Option<Arc<dyn FoundingGuard>>,
    ) {
        let guard = guard.as_deref();
        self.bootstrap.bootstrap(placed, consent, guard).await;
    }

    /// Lets a node join. Safe to repeat.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn add_node(
        &self,
        router: &Router,
        id: NodeId,
        address: String,
    ) -> Result<MemberChange, ChangeError> {
        self.members.add_node(router, id, address).await
    }

    /// Lets a member leave. Safe to repeat.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn remove_node(
        &self,
        router: &Router,
        id: NodeId,
    ) -> Result<MemberChange, ChangeError> {
        self.members.remove_node(router, id).await
    }

    /// Whether this node belongs to the cluster.
    ///
    /// # Errors
    /// When it does not. The error says why, and what to do about it.
    pub fn belongs(&self) -> Result<(), String> {
        self.members.belongs()
    }

    /// Whether the membership or a peer reports this node as removed.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.members.is_removed()
    }

    /// Pings all peers until the future is dropped. A peer that does not reply within `silence` is marked as silent
    /// until its reply arrives. After consecutive late replies, only a timely reply clears the mark, because a link
    /// that is slower than the leader lease is useless.
    ///
    /// The replies carry the peers' clocks, which determine when idempotency keys expire. Expiry is paused until
    /// every peer has replied, but for no longer than `key_lifetime`.
    pub async fn ping(self: Arc<Self>, silence: Duration, key_lifetime: Duration) {
        let synchronizing = Box::pin(self.pinger.synchronize_clock());
        tokio::join!(self.pinger.ping(silence, key_lifetime), synchronizing);
    }

    /// Feeds the answers to [`Self::ping`] into `clock`.
    #[doc(hidden)]
    pub fn set_clock(&self, clock: &Arc<ClusterClock>) {
        self.pinger.clock.get_or_init(|| Arc::clone(clock));
    }

    /// Transfers a shard's leadership to another voter, whichever node leads it.
    ///
    /// # Errors
    /// See [`MoveError`].
    pub async fn transfer(&self, shard: ShardId, to: NodeId) -> Result<Moved, MoveError> {
        self.transfers.transfer(shard, to).await
    }

    /// Transfers all of a member's leaderships, and keeps it from taking new ones until it is undrained or
    /// restarted.
    ///
    /// # Errors
    /// See [`MoveError`]. The result lists the shards that could not be transferred.
    pub async fn drain(&self, node: NodeId) -> Result<Drained, MoveError> {
        self.drain.drain(node).await
    }

    /// Lets a drained member lead again. Members that lead more than their share then transfer
    /// shards to it.
    ///
    /// # Errors
    /// See [`UndrainError`].
    pub async fn undrain(&self, node: NodeId) -> Result<Undrained, UndrainError> {
        self.drain.undrain(node).await
    }

    /// Transfers all of this node's leaderships, on an operator's request.
    pub async fn drain_this(&self) -> Drained {
        self.drain.drain_this().await
    }

    /// Transfers all of this node's leaderships before shutdown.
    pub async fn drain_to_stop(&self) -> Drained {
        self.drain.drain_to_stop().await
    }

    /// While this node is draining, lets it campaign after all for any shard that has had no leader for `max_wait`.
    /// Runs until dropped.
    pub async fn stand_by(self: Arc<Self>, max_wait: Duration) {
        self.drain.stand_by(max_wait).await;
    }

    /// Checks every `interval` whether this node leads too many shards, and honors `cluster.leader_zones`. If `interval`
    /// is zero, balancing is off, but this node still reports those `zones` to peers. Runs until dropped.
    pub async fn balance(self: Arc<Self>, interval: Duration, router: Router, zones: Vec<String>) {
        let zones = LeaderZones::serve(&router, zones);
        if interval.is_zero() {
            std::future::pending::<()>().await;
        }
        self.balancer.balance(interval, &zones).await;
    }

    /// Checks disk space every `interval`. Runs until dropped.
    pub async fn monitor_disk_space(self: Arc<Self>, interval: Duration) {
        self.step_down.monitor_disk_space(interval).await;
    }

    /// Polls the membership every `interval`, and sooner while replicas move. Runs until dropped.
    pub async fn sync_membership(self: Arc<Self>, router: Router, interval: Duration) {
        // Look for leaders concurrently, because reading the membership may itself wait for an election.
        let misses = Box::pin(self.sync.discovery.poll_on_cache_misses());
        tokio::join!(self.sync.sync_membership(router, interval), misses);
    }

    /// Returns those of `shards` whose membership no longer includes this node. Each comes with the leader that
    /// confirmed this, and the end of that leader's log. Queries all members.
    pub async fn discardable(&self, shards: &[ShardId]) -> Vec<(ShardId, LeaderHint, LogEnd)> {
        self.discard_check.discardable(shards).await
    }

    /// Like [`Self::discardable`], but only returns shards whose voters are all reachable and undamaged. Such a shard
    /// does not need this node's replica even as a spare.
    #[doc(hidden)]
    pub async fn surplus(&self, shards: &[ShardId]) -> Vec<(ShardId, LeaderHint, LogEnd)> {
        self.discard_check.surplus(shards).await
    }

    /// Whether every shard is served with at least three voters and no damaged replica. Queries all members.
    pub async fn is_whole(&self) -> bool {
        self.discard_check.is_whole().await
    }

    /// The voters of each shard according to its leader, or else to the most advanced replica. Queries all members.
    #[doc(hidden)]
    pub async fn current_voters(&self) -> Vec<Vec<NodeId>> {
        let views = self.node.views().await;
        let voters_of = |own: ShardView| {
            let all = views.iter().flat_map(|view| &view.shards);
            let replicas = all.filter(|at| at.shard == own.shard && at.last_log_index.is_some());
            let newest = replicas.max_by_key(|at| (at.serving, at.term, at.last_log_index));
            newest.unwrap_or(&own).voters.clone()
        };
        self.node
            .groups
            .shards()
            .into_iter()
            .map(voters_of)
            .collect()
    }

    /// The known state of each local replica. Does not check for damage.
    #[must_use]
    pub fn replicas(&self) -> Vec<ReplicaState> {
        self.status.replicas()
    }

    /// The members, as this node sees them.
    pub async fn cluster(&self) -> ClusterView {
        self.status.cluster().await
    }

    /// Returns each shard's status. If the local replica knows no leader, the leader and term come from the routing
    /// cache. After a lost election, that term may be older than the replica's. So do not send the result to peers,
    /// whose quorum checks need the replica's own term.
    #[must_use]
    pub fn known_shards(&self) -> Vec<ShardView> {
        self.status.known_shards()
    }

    /// The shards as this node sees them, with replication progress from each leader.
    pub async fn shards(&self) -> Vec<ShardView> {
        self.status.shards().await
    }

    /// The zones of the members that have announced one.
    #[doc(hidden)]
    pub fn zones(&self) -> BTreeMap<NodeId, String> {
        self.node.zones()
    }

    /// Returns a warning for each zone that by itself holds a quorum of some shard's voters. Empty if no member has
    /// set its zone.
    #[doc(hidden)]
    pub async fn zone_advice(&self) -> Vec<String> {
        self.status.zone_advice().await
    }

    /// Answers a peer.
    ///
    /// # Errors
    /// When the request cannot be read.
    pub async fn receive(
        &self,
        from: NodeId,
        kind: CallKind,
        request: &[u8],
    ) -> Result<Bytes, String> {
        let answer = match kind {
            CallKind::Transfer => {
                let (shard, to): (ShardId, NodeId) =
                    protocol::read_housekeeping(request).map_err(|error| error.to_string())?;
                let led = self.node.leaders.known(shard).led();
                let outcome = match led.filter(|led| led.node == self.node.membership.me) {
                    Some(led) => self
                        .transfers
                        .move_away(led, shard, to, Urgency::Optional)
                        .await
                        .and_then(|moved| require_target(moved, to)),
                    None => Err(MoveError::NoLeader { shard }),
                };
                protocol::housekeeping(&outcome)
            }
            CallKind::Ping => self.pinger.answer_ping(from, request),
            CallKind::Relay => self.relay.relay(request).await,
            CallKind::Drain => protocol::housekeeping(&self.drain.drain_this().await),
            CallKind::Undrain => protocol::housekeeping(&self.drain.undrain_this()),
            CallKind::Reshape => {
                let (shard, voters): (ShardId, BTreeSet<NodeId>) =
                    protocol::read_housekeeping(request).map_err(|error| error.to_string())?;
                protocol::housekeeping(&self.rebalancer.change_membership_here(shard, voters).await)
            }
            _ if request == protocol::WITHOUT_SHARDS => {
                protocol::node_view(&self.node.view_with(Vec::new()))
            }
            _ => {
                if request == protocol::WITH_DAMAGE {
                    self.sync.damage_reported.store(true, Ordering::Release);
                }
                let view = match protocol::read_about_shards(request) {
                    Some(shards) => self.node.view_about(&shards),
                    None => self.node.node_view(),
                };
                protocol::node_view(&view)
            }
        };
        answer.map_err(|error| error.to_string())
    }
}

impl Roles for ClusterManager {
    fn roles_of(&self, node: NodeId) -> BTreeSet<Role> {
        self.node.roles_of(node)
    }
}

#[cfg(test)]
mod tests;
