//! The core of a node: shards, Raft groups, routing and the cluster manager. It opens no sockets or files itself,
//! and does all I/O through a journal, a clock and a peer transport.
//!
//! A real node supplies RocksDB and the network, and adds HTTP. The simulation runs the same code
//! on a simulated disk, clock and network; the core cannot tell them apart.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt as _, join};
use phalanx_actors::CommandModel;
use phalanx_actors::replay::ports::{Clock, Replicator};
use phalanx_actors::runtime::admission::{Admission, AdmissionLimits};
use phalanx_actors::runtime::passivation;
use phalanx_actors::runtime::sequencer::SequencerLimits;
use phalanx_actors::runtime::shard::ShardHandle;
use phalanx_actors::runtime::shard_term::{ResidencyLimits, Services};
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_cluster::clock::ClusterClock;
use phalanx_cluster::dispatch::Receiver;
use phalanx_cluster::effects::{self, CallBreakers, EffectsDeps};
use phalanx_cluster::listing;
use phalanx_cluster::manager::{ClusterManager, FoundingGuard};
use phalanx_cluster::membership::cache::MembershipCache;
use phalanx_cluster::remote::feed::{ClusterFeed, LocalReplicas};
use phalanx_cluster::remote::queries::{Queries, QueryLimits, Roles};
use phalanx_cluster::remote::streams::ClusterStreams;
use phalanx_cluster::routing::Router;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::care::snapshots::Snapshotter;
use super::care::{copied, purge};
use super::repair::Repair;
use super::replicas::NodeReplicas;
use super::routing::Routing;
use super::starter::GroupStarter;
use super::{NodeError, format_gate, hidden_types, members};
use phalanx_base::settings::values::roles::Role;
use phalanx_base::settings::{MESSAGE_OVERHEAD_BYTES, Settings};
use phalanx_base::timeline::Timeline;
use phalanx_base::util::aligned_interval::{AlignedInterval, GRANULARITY};
use phalanx_erasure::ErasureDeps;
use phalanx_journal::Journal;
use phalanx_net::NodeId;
use phalanx_net::rpc::peers::Peers;
use phalanx_net::rpc::transport;
use phalanx_projection::ViewsHandle;
use phalanx_replication::group::handle::GroupHandle;
use phalanx_replication::group::heartbeat;
use phalanx_replication::group::service::RaftCalls;

/// The dependencies of a [`Core`].
#[derive(Debug)]
pub struct CoreDeps {
    /// The aggregate types to serve.
    pub types: TypeRegistry,
    /// The node's storage.
    pub journal: Journal,
    /// The local clock.
    pub clock: Arc<dyn Clock>,
    /// The transport to other members.
    pub peers: Arc<dyn Peers>,
    /// The cached membership.
    pub roster: Arc<MembershipCache>,
    /// Makes generated idempotency keys unique across nodes and restarts.
    pub key_seed: u64,
}

/// A node's shards, Raft groups, routing and cluster manager.
#[derive(Debug)]
pub struct Core {
    /// Direct access to the aggregates of the shards that this node leads.
    pub model: CommandModel,
    /// Routes requests to any aggregate in the cluster.
    pub router: Router,
    /// The cluster manager: members, shards and leaders.
    pub steward: Arc<ClusterManager>,
    /// The committed events of all shards. The caller must run [`ClusterFeed::follow_shards`] to keep it up to date.
    pub feed: ClusterFeed,
    /// Reads any aggregate's records from a replica.
    pub streams: ClusterStreams,
    /// Forwards view queries to other members, and receives theirs.
    pub queries: Queries,
    pub(super) breakers: CallBreakers,
    /// The shards of this node.
    pub shards: Vec<ShardHandle>,
    /// This node's Raft groups. Groups are added and removed while the node runs.
    pub groups: Arc<RaftCalls>,
    /// Tasks that run until they are aborted.
    pub background: Vec<JoinHandle<()>>,
}

impl Core {
    /// Starts every shard, and returns without waiting for leader elections. Must be called in a Tokio runtime.
    ///
    /// # Errors
    /// When a shard's actor cannot be started.
    pub async fn start(settings: &Settings, deps: CoreDeps) -> Result<Self, NodeError> {
        let (journal, clock) = (
            deps.journal.clone(),
            ClusterClock::new(Arc::clone(&deps.clock)),
        );
        let timeline = Timeline::default();
        let mut core =
            Box::pin(Self::start_guarded(settings, deps, &clock, &timeline, None)).await?;
        core.start_replica_purge(settings, journal.clone(), ViewsHandle::default());
        let unique =
            phalanx_cluster::unique::start(&core.router, &core.model, journal.clone(), timeline);
        core.background.extend(unique);
        let deps = ErasureDeps {
            router: core.router.clone(),
            manager: Arc::clone(&core.steward),
            journal,
            clock,
            backup: None,
            views: None,
            purge_memory: None,
        };
        core.background
            .extend(phalanx_erasure::start(&settings.erasure, deps));
        Ok(core)
    }

    /// Like [`Self::start`], but leaves the purge tasks to the caller, which has the views and backup they need.
    /// `guard` can veto bootstrapping a cluster.
    pub(super) async fn start_guarded(
        settings: &Settings,
        mut deps: CoreDeps,
        clock: &Arc<ClusterClock>,
        timeline: &Timeline,
        guard: Option<Arc<dyn FoundingGuard>>,
    ) -> Result<Self, NodeError> {
        let services = Services::new(
            Arc::new(deps.journal.clone()),
            Arc::clone(clock) as _,
            residency_limits(settings),
            Admission::new(admission_limits(settings)),
        );
        let services = Arc::new(
            services
                .with_boundaries(deps.journal.layout().boundaries().clone())
                .with_standby(timeline.may_be_standby())
                .with_hold(timeline.watch_hold())
                .with_state_cache(settings.actors.state_cache_bytes)
                .with_max_resident_bytes(settings.actors.max_resident_bytes),
        );
        let mut types = std::mem::take(&mut deps.types);
        hidden_types::register(&mut types)?;
        let placed = members::founding_placement(settings, &deps.roster);
        let alone = members::is_alone(settings, &deps.roster);
        // A node without peers may bootstrap at once, unless `guard` has to approve that first.
        let (consent, consented) = watch::channel(alone && guard.is_none());
        if !alone {
            deps.journal.gate_formats();
            // A starting Raft group reads old entries before it knows whether it has other voters. Assume that it
            // has, so that a damaged entry disables only that shard instead of failing the node's startup.
            for shard in 0..settings.cluster.shards {
                deps.journal.set_replaceable(shard, true);
            }
        }
        let starter = GroupStarter::new(settings, &deps.journal, &deps.peers, consented);
        let started = start_shards(settings, &deps, &services, &starter, &placed);
        let started = Box::pin(started).await?;
        let model = CommandModel::new(
            settings.node.id,
            types,
            started.shards.clone(),
            Arc::clone(&services),
            deps.key_seed,
        );
        model.limit_effects(settings.effects.max_per_command);
        if settings.auth.is_on() {
            model.restrict_replays();
        }
        let peers = Arc::clone(&deps.peers);
        let format_gate = format_gate::watch(
            deps.journal.clone(),
            Arc::clone(&peers),
            Arc::clone(&deps.roster),
        );
        let vote_peers = Arc::clone(&deps.peers);
        let routing = Routing::start(
            settings,
            &deps.journal,
            model.clone(),
            &started.shards,
            &started.groups,
            deps.peers,
            deps.roster,
        );
        routing.manager.set_clock(clock);
        let keeping_time = Arc::clone(clock).run(Arc::clone(&peers));
        let local_replicas = NodeReplicas::new(&routing, deps.journal.clone());
        let local_replicas: Arc<dyn LocalReplicas> = Arc::new(local_replicas);
        let feed = ClusterFeed::new(
            settings.cluster.shards,
            Arc::new(deps.journal.clone()),
            Arc::clone(&local_replicas),
            Arc::clone(&peers),
        );
        let streams = ClusterStreams::new(
            Arc::new(deps.journal.clone()),
            local_replicas,
            Arc::clone(&peers),
        );
        let queries = Queries::new(
            settings.node.id,
            peers,
            Arc::clone(&routing.manager) as Arc<dyn Roles>,
            query_limits(settings),
        );
        let tasks = Tasks::current();
        let mut background = started.background;
        background.push(tasks.spawn("clock", keeping_time));
        let searches = listing::serve(&routing.router, deps.journal.clone());
        background.push(tasks.spawn("listing", searches));
        let surveys = phalanx_cluster::survey::serve(&routing.router, deps.journal.clone());
        background.push(tasks.spawn("survey", surveys));
        let (breakers, dispatchers) = effects::start(
            &settings.effects,
            EffectsDeps {
                router: routing.router.clone(),
                journal: deps.journal.clone(),
                clock: Arc::clone(clock) as _,
                calls: settings.calls.clone(),
                has_policy: settings.auth.is_on(),
            },
        );
        background.extend(dispatchers);
        if routing.router.has_peers() || guard.is_some() {
            let agree = Arc::clone(&routing.manager).bootstrap(placed, consent, guard);
            background.push(tasks.spawn("bootstrap", agree));
        }
        if routing.router.has_peers() {
            background.push(tasks.spawn("format-gate", format_gate));
            background.extend(spawn_cluster_tasks(settings, &routing));
            let repair = Repair::new(
                deps.journal.clone(),
                starter,
                Arc::clone(&started.groups),
                started.shards.clone(),
                Arc::clone(&routing.manager),
                Arc::clone(&routing.leaders),
                Duration::from_secs(settings.journal.keep_moved_replicas_s),
            );
            background.push(tasks.spawn("repair", repair.run()));
        }
        background.push(tasks.spawn(
            "vote-floor",
            copied::catch_up(
                deps.journal.clone(),
                Arc::clone(&started.groups),
                Arc::clone(&routing.manager),
                vote_peers,
            ),
        ));
        let manager = Arc::clone(&routing.manager);
        background.push(tasks.spawn(
            "heartbeats",
            heartbeat::send_heartbeats(
                Arc::clone(&started.groups),
                Duration::from_millis(settings.raft.heartbeat_interval_ms),
                move |node| manager.reaches(node),
            ),
        ));
        background.push(tasks.spawn(
            "passivation",
            passivation::run(Arc::clone(&services), started.shards.clone()),
        ));
        let interval = settings.actors.snapshot_every_events;
        let snapshotter = Snapshotter::new(deps.journal.clone(), model.clone(), interval);
        background.push(tasks.spawn("snapshots", snapshotter.run()));
        background.push(tasks.spawn(
            "damage-watch",
            watch_health(
                deps.journal,
                services,
                started.shards.clone(),
                Arc::clone(&started.groups),
            ),
        ));
        background.extend(routing.background);
        Ok(Self {
            model,
            router: routing.router,
            steward: routing.manager,
            feed,
            streams,
            queries,
            shards: started.shards,
            groups: started.groups,
            breakers,
            background,
        })
    }

    /// Starts purging erased data from this node's replicas. The purge is throttled while commands are in flight or
    /// `views` are being read.
    pub(super) fn start_replica_purge(
        &mut self,
        settings: &Settings,
        journal: Journal,
        views: ViewsHandle,
    ) {
        let rate = settings.erasure.bytes_per_second;
        let purging = purge::run(journal, self.model.clone(), views, rate);
        let task = Tasks::current().spawn("replica-purge", purging);
        self.background.push(task);
    }

    /// The handlers for other members' RPCs.
    #[must_use]
    pub fn services(&self) -> transport::Services {
        transport::Services {
            raft: Arc::clone(&self.groups) as Arc<dyn transport::Service>,
            command: Arc::new(Receiver::new(
                self.router.clone(),
                Arc::clone(&self.steward),
                self.feed.clone(),
                self.streams.clone(),
                self.queries.clone(),
            )),
        }
    }
}

/// Spawns the tasks that only a node with peers needs.
fn spawn_cluster_tasks(settings: &Settings, routing: &Routing) -> Vec<JoinHandle<()>> {
    let manager = || Arc::clone(&routing.manager);
    let follow = manager().sync_membership(routing.router.clone(), MEMBERSHIP_SYNC_INTERVAL);
    let lease = Duration::from_millis(settings.raft.election_timeout_max_ms);
    // The time that the other members need for an election: one lease plus the longest election timeout.
    let election_wait = lease * 2;
    let key_lifetime = settings.journal.key_lifetime();
    let tasks = Tasks::current();
    let balance = manager().balance(
        Duration::from_millis(settings.cluster.balance_interval_ms),
        routing.router.clone(),
        settings.cluster.leader_zones.clone(),
    );
    vec![
        // Run the pings and the membership sync in one task. Each writes the membership to disk, so as separate
        // tasks they could block two threads on a slow disk.
        tasks.spawn(
            "membership",
            join(manager().ping(lease, key_lifetime), follow).map(drop),
        ),
        tasks.spawn(
            "disk-space",
            manager().monitor_disk_space(DISK_CHECK_INTERVAL),
        ),
        tasks.spawn("standby", manager().stand_by(election_wait)),
        tasks.spawn("leader-balancer", balance),
    ]
}

fn query_limits(settings: &Settings) -> QueryLimits {
    QueryLimits {
        // Leave half of the connection's concurrent calls for other RPCs.
        at_once: settings.transport.max_calls_in_flight / 2,
        // Leave room for the message envelope.
        answer_bytes: settings.transport.max_message_bytes.saturating_sub(1024),
    }
}

/// The result of `start_shards`: the shards' handles, their Raft groups and their background tasks.
#[derive(Default)]
struct Started {
    shards: Vec<ShardHandle>,
    groups: Arc<RaftCalls>,
    background: Vec<JoinHandle<()>>,
}

const MEMBERSHIP_SYNC_INTERVAL: Duration = Duration::from_secs(1);
const DISK_CHECK_INTERVAL: Duration = GRANULARITY.saturating_mul(2);

async fn start_shards(
    settings: &Settings,
    deps: &CoreDeps,
    services: &Arc<Services>,
    starter: &GroupStarter,
    placed: &[Vec<NodeId>],
) -> Result<Started, NodeError> {
    let tasks = Tasks::current();
    let mut started = Started::default();
    let holds_replicas = settings.node.has(Role::Command);
    if !holds_replicas {
        check_no_replicas(settings, deps)?;
    }
    let limits = SequencerLimits {
        batch_commands: settings.raft.max_batch_commands,
        batch_bytes: settings.raft.max_batch_bytes,
        proposals_in_flight: settings.raft.proposals_in_flight,
    };
    for (shard, replicas) in (0..).zip(placed) {
        // Start a Raft group even if the shard has no replica on this node, because one may be moved here later.
        let group = if holds_replicas {
            Some(starter.start(shard, replicas).await)
        } else {
            None
        };
        let group_handle = GroupHandle::new(Arc::clone(&started.groups), shard);
        let replicator: Arc<dyn Replicator> = Arc::new(group_handle);
        let handle = ShardHandle::start(shard, Arc::clone(services), replicator, limits)
            .await
            .map_err(|error| NodeError::Shard {
                shard,
                reason: error.to_string(),
            })?;
        match group {
            Some(Ok(group)) => {
                started.groups.add(Arc::clone(&group));
                started
                    .background
                    .push(tasks.spawn("leadership", group.watch(handle.clone())));
            }
            Some(Err(reason)) => {
                tracing::error!(shard, %reason, "the shard is refused: this node will not serve it");
                handle.refuse(reason.to_string());
            }
            None => {}
        }
        started.shards.push(handle);
    }
    Ok(started)
}

/// Checks a node that lacks the role `command`. Fails if the node may have acknowledged log entries earlier, because
/// those shards would silently lose a replica.
fn check_no_replicas(settings: &Settings, deps: &CoreDeps) -> Result<(), NodeError> {
    let refused = |what: String| Err(NodeError::HoldsCopies { what });
    if deps.roster.founders().contains(&settings.node.id) {
        return refused("this node bootstrapped the cluster".to_owned());
    }
    for shard in 0..settings.cluster.shards {
        // Treat an unreadable log as a replica, to be safe.
        if !matches!(deps.journal.log_bounds(shard), Ok(None)) {
            return refused(format!("its data directory holds entries of shard {shard}"));
        }
    }
    Ok(())
}

phalanx_actors::declare_metrics! {
    /// Replicas on this node that are known to be damaged.
    fn damaged_replicas() -> Gauge = "phalanx_damaged_replicas";
}
/// How often to poll for damage that reads have found.
const HEALTH_CHECK_INTERVAL: Duration = GRANULARITY;

/// Takes shards with damaged storage out of service, which `/readyz` reports. Such a shard's Raft group keeps running
/// if this node is one of several voters, since the quorum may need its vote. Also updates the gauges of damaged
/// replicas and of requests in flight.
async fn watch_health(
    journal: Journal,
    services: Arc<Services>,
    shards: Vec<ShardHandle>,
    groups: Arc<RaftCalls>,
) {
    let mut rounds = AlignedInterval::every(HEALTH_CHECK_INTERVAL);
    loop {
        rounds.next().await;
        let in_flight = services.admission.in_flight();
        services.metrics.in_flight.set(in_flight as f64);
        let damage = shards
            .iter()
            .filter_map(|it| journal.known_damage(it.shard()));
        damaged_replicas().set(damage.count() as f64);
        for handle in &shards {
            let Some(error) = journal.fault(handle.shard()) else {
                continue;
            };
            if handle.refusal().is_none() {
                tracing::error!(shard = handle.shard(), %error, "the shard is refused: this node will not serve it");
                handle.refuse(error.to_string());
            }
            // Shut the group down before removing it: other code assumes that a group missing from `groups` has
            // stopped.
            if let Some(group) = groups.get(handle.shard())
                && !group.is_one_of_several_voters()
            {
                journal.set_keeps_voting(handle.shard(), false);
                group.shutdown().await;
                groups.remove(handle.shard());
            }
        }
    }
}

fn residency_limits(settings: &Settings) -> ResidencyLimits {
    let actors = &settings.actors;
    ResidencyLimits {
        max_resident: actors.max_resident,
        idle_ns: actors.idle_timeout_s.saturating_mul(1_000_000_000),
        snapshot_every_events: actors.snapshot_every_events,
        snapshot_on_passivation_events: actors.snapshot_on_passivation_events,
        max_concurrent_activations: actors.max_concurrent_activations,
        max_record_bytes: settings
            .transport
            .max_message_bytes
            .saturating_sub(MESSAGE_OVERHEAD_BYTES),
    }
}

fn admission_limits(settings: &Settings) -> AdmissionLimits {
    let actors = &settings.actors;
    AdmissionLimits {
        node_requests: actors.max_in_flight,
        node_bytes: actors.max_in_flight_bytes,
        shard_requests: actors.max_in_flight_per_shard,
        aggregate_requests: actors.max_in_flight_per_aggregate,
    }
}
