//! Starts Raft groups, at node startup and later to replace a stopped group. No group is started on corrupt storage.
//!
//! Invariant: only an initial member with an empty log bootstraps a group, and only once the initial members have
//! agreed to bootstrap. A group that is started without initial voters waits for the shard's leader to contact it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::JournalError;
use phalanx_base::settings::Settings;
use phalanx_journal::Journal;
use phalanx_net::NodeId;
use phalanx_net::rpc::peers::Peers;
use phalanx_replication::group::{Group, GroupError, GroupOptions};
use phalanx_replication::network::follower_batching::FollowerBatching;
use tokio::sync::watch;

/// Why a shard has no group on this node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GroupStartError {
    #[error(transparent)]
    Storage(#[from] JournalError),
    #[error(transparent)]
    Group(#[from] GroupError),
}

/// Starts a shard's Raft group on this node.
#[derive(Debug, Clone)]
pub(crate) struct GroupStarter {
    /// The options for a group that this node does not bootstrap.
    options: GroupOptions,
    journal: Journal,
    peers: Arc<dyn Peers>,
    /// Becomes `true` when groups may bootstrap.
    consent: watch::Receiver<bool>,
}

impl GroupStarter {
    pub(super) fn new(
        settings: &Settings,
        journal: &Journal,
        peers: &Arc<dyn Peers>,
        consent: watch::Receiver<bool>,
    ) -> Self {
        let rest = Duration::from_millis(settings.raft.follower_rest_ms);
        let options = GroupOptions {
            node_id: settings.node.id,
            voters: BTreeSet::new(),
            preferred: settings.node.id,
            cluster_name: settings.cluster.name.clone(),
            election_timeout_min_ms: settings.raft.election_timeout_min_ms,
            election_timeout_max_ms: settings.raft.election_timeout_max_ms,
            reads: settings.cluster.reads,
            pace: Arc::new(FollowerBatching::new(rest)),
            bootstrap: None,
        };
        Self {
            options,
            journal: journal.clone(),
            peers: Arc::clone(peers),
            consent,
        }
    }

    /// Starts a shard's group unless its storage is damaged. `replicas` are the initial voters, used only to
    /// bootstrap.
    ///
    /// # Errors
    /// When the storage is damaged or the group fails to start.
    pub(super) async fn start(
        &self,
        shard: ShardId,
        replicas: &[NodeId],
    ) -> Result<Arc<Group>, GroupStartError> {
        self.journal.shard_health(shard)?;
        let me = self.options.node_id;
        let options = GroupOptions {
            voters: replicas.iter().copied().collect(),
            preferred: replicas.first().copied().unwrap_or(me),
            bootstrap: replicas.contains(&me).then(|| self.consent.clone()),
            ..self.options.clone()
        };
        let (journal, peers) = (self.journal.clone(), Arc::clone(&self.peers));
        let group = Group::start(shard, journal, peers, options).await?;
        self.journal.set_keeps_voting(shard, true);
        Ok(group)
    }
}
