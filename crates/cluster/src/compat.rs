//! The old names of renamed methods, kept because they were public in earlier releases.

use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::names::ShardId;
use phalanx_net::NodeId;
use phalanx_net::leader_cache::LeaderHint;
use phalanx_net::status::LogEnd;
use tokio::sync::watch;

use crate::manager::ClusterManager;
use crate::membership::members::MembersState;
use crate::remote::feed::ReplicaState;
use crate::routing::Router;

#[doc(hidden)]
impl ClusterManager {
    pub async fn agree_to_found(
        self: Arc<Self>,
        placed: Vec<Vec<NodeId>>,
        consent: watch::Sender<bool>,
    ) {
        self.bootstrap(placed, consent).await;
    }

    pub async fn follow(self: Arc<Self>, router: Router, interval: Duration) {
        self.sync_membership(router, interval).await;
    }

    pub async fn make_room(self: Arc<Self>, interval: Duration) {
        self.monitor_disk_space(interval).await;
    }

    pub async fn released(&self, shards: &[ShardId]) -> Vec<(ShardId, LeaderHint, LogEnd)> {
        self.discardable(shards).await
    }

    #[must_use]
    pub fn copies(&self) -> Vec<ReplicaState> {
        self.replicas()
    }
}

#[doc(hidden)]
impl MembersState {
    #[must_use]
    pub fn holds_copies(&self, id: NodeId) -> bool {
        self.holds_replicas(id)
    }
}
