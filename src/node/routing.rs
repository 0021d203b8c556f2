//! Builds the request router and the cluster manager.

use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::CommandModel;
use phalanx_actors::runtime::shard::ShardHandle;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_base::settings::Settings;
use phalanx_cluster::manager::{ClusterManager, Membership};
use phalanx_cluster::membership::cache::MembershipCache;
use phalanx_cluster::routing::{Router, RouterLimits};
use phalanx_journal::Journal;
use phalanx_net::NodeId;
use phalanx_net::leader_cache::LeaderCache;
use phalanx_net::rpc::peers::Peers;
use phalanx_replication::group::service::RaftCalls;
use tokio::task::JoinHandle;

use super::groups::NodeGroups;
use super::members;

/// The router, the cluster manager and their shared leader cache.
pub(crate) struct Routing {
    pub(super) router: Router,
    pub(super) manager: Arc<ClusterManager>,
    pub(super) leaders: Arc<LeaderCache>,
    pub(super) background: Vec<JoinHandle<()>>,
}

impl Routing {
    /// Builds the router and the cluster manager, and spawns the tasks that monitor the Raft groups.
    pub(super) fn start(
        settings: &Settings,
        journal: &Journal,
        model: CommandModel,
        shards: &[ShardHandle],
        groups: &Arc<RaftCalls>,
        peers: Arc<dyn Peers>,
        member_cache: Arc<MembershipCache>,
    ) -> Self {
        let leaders = Arc::new(LeaderCache::new(
            settings.node.id,
            first_voters(settings, &member_cache),
        ));
        let tasks = Tasks::current();
        let all = groups.all();
        for group in &all {
            // A replica counts as lagging until it has caught up with its leader.
            leaders.set_behind(group.shard(), true);
        }
        let mut background: Vec<JoinHandle<()>> = all
            .into_iter()
            .map(|group| tasks.spawn("leader-report", group.report(Arc::clone(&leaders))))
            .collect();
        // Followers answer every heartbeat, so a leader that hears from no quorum for a whole election timeout
        // has lost its quorum.
        let quorum_timeout = Duration::from_millis(settings.raft.election_timeout_max_ms);
        let router = if members::is_alone(settings, &member_cache) {
            // Idempotency keys expire by the slowest member's clock. Without peers, that is this node's own
            // clock.
            journal.set_clock_lead(Duration::ZERO, false);
            Router::alone(model)
        } else {
            let limits = RouterLimits {
                forwarded_reads: settings.transport.max_calls_in_flight / 4,
                leader_wait: Duration::from_millis(settings.cluster.leader_wait_ms),
                isolated_wait: Duration::from_millis(settings.cluster.isolated_wait_ms),
                // Leave room for the message envelope.
                answer_bytes: settings.transport.max_message_bytes.saturating_sub(1024),
                lapse: quorum_timeout * 2,
            };
            Router::new(model, Arc::clone(&peers), Arc::clone(&leaders), limits)
        };
        let node_groups = NodeGroups::new(
            shards,
            Arc::clone(groups),
            Arc::clone(&leaders),
            journal.clone(),
            router.clone(),
        );
        background.push(tasks.spawn("quorum-watch", node_groups.clone().watch(quorum_timeout)));
        background.push(tasks.spawn("readiness", router.clone().watch_readiness()));
        let manager = Arc::new(ClusterManager::new(
            membership(settings, journal, member_cache),
            peers,
            Arc::clone(&leaders),
            Arc::new(node_groups),
        ));
        Self {
            router,
            manager,
            leaders,
            background,
        }
    }
}

/// Returns the voters to assume for each shard at startup, until its Raft group or a peer reports the
/// current ones.
fn first_voters(settings: &Settings, member_cache: &MembershipCache) -> Vec<Vec<NodeId>> {
    let mut placed = members::founding_placement(settings, member_cache);
    if member_cache.heard().is_some() {
        // This node has learnt the membership before, so it is past bootstrap and replicas may have moved.
        // Assume no voters.
        placed.fill(Vec::new());
    }
    placed
}

fn membership(
    settings: &Settings,
    journal: &Journal,
    member_cache: Arc<MembershipCache>,
) -> Membership {
    Membership {
        name: settings.cluster.name.clone(),
        me: settings.node.id,
        incarnation: journal.incarnation().to_string(),
        zone: settings.node.zone.clone(),
        roles: settings.node.roles.iter().copied().collect(),
        replication_factor: members::replication_factor(settings),
        roster: member_cache,
    }
}
