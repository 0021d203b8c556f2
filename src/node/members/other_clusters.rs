//! Handles configured peers that are not members of the cluster that this node's data directory belongs to.
//!
//! Such peers appear when a cluster grows, or when machines were first started without their peer list. A single-node
//! cluster without data is discarded, and the node starts again with its peers. Otherwise the node probes whether the
//! peers form a separate cluster. If they do, and this node is the only member of its own cluster, it stops serving.
//!
//! Invariant: a node probes before it listens for peers, and again afterwards. The first probe stops a starting
//! single-node cluster before a running one can detect it, so the running one keeps serving. The later probes ensure
//! that if two nodes start at once, at least one detects the other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_base::settings::Settings;
use phalanx_cluster::membership::cache::MembershipCache;
use phalanx_journal::Journal;
use phalanx_net::NodeId;
use phalanx_net::rpc::transport::Transport;
use phalanx_net::status::MembershipStatus;

use super::addresses;

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// A configured peer belongs to another cluster.
#[derive(Debug, thiserror::Error)]
#[error(
    "[[cluster.peers]] names node {peer} at {address}, but that node and node {me} each hold a cluster of \
     their own, and two histories cannot be merged. To keep the data of node {peer}, export what you need \
     from node {me} (phalanx export --data-dir), and let it join from an empty data directory with \
     cluster.bootstrap = false (phalanx cluster join). To keep the data of node {me}, do the same with node \
     {peer}. To run both, correct [[cluster.peers]]"
)]
pub struct OtherCluster {
    me: NodeId,
    peer: NodeId,
    address: String,
}

/// Whether the data directory holds an empty single-node cluster although the settings now list peers.
pub(in crate::node) fn may_start_over(settings: &Settings, journal: &Journal) -> bool {
    addresses(settings).len() > 1
        && MembershipCache::has_only_run_alone(&settings.node.data_dir, settings.node.id)
        && (0..settings.cluster.shards).all(|shard| journal.has_no_record(shard))
}

/// Probes the configured peers that are not members.
#[derive(Debug)]
pub(in crate::node) struct NonMemberProbe {
    configured: BTreeMap<NodeId, String>,
    members: Arc<MembershipCache>,
    transport: Transport,
}

impl NonMemberProbe {
    /// Probes the peers once. From then on, this node tells probing peers whether it holds data.
    pub(in crate::node) async fn ask(
        settings: &Settings,
        journal: &Journal,
        members: &Arc<MembershipCache>,
        transport: Transport,
    ) -> Result<Self, OtherCluster> {
        let mut probe = Self {
            configured: addresses(settings),
            members: Arc::clone(members),
            transport,
        };
        probe.ask_all().await?;
        let nodes: Vec<NodeId> = probe.list().into_keys().collect();
        if !nodes.is_empty() {
            tracing::warn!(
                ?nodes,
                "[[cluster.peers]] names nodes that are not members of the cluster in this data directory, so \
                 it runs without them. To add them, start them with empty data directories and \
                 cluster.bootstrap = false, and run phalanx cluster join"
            );
        }
        if !journal.blank_check(settings.cluster.shards)() {
            probe.transport.note_history();
        }
        Ok(probe)
    }

    /// Keeps probing, and returns when this node must stop serving.
    pub(in crate::node) async fn watch(mut self) -> OtherCluster {
        loop {
            if let Err(other) = self.ask_all().await {
                return other;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn list(&self) -> BTreeMap<NodeId, String> {
        let members = &self.members;
        let mut non_members = self.configured.clone();
        let is_member = members.standing(members.me()) == Some(MembershipStatus::Member);
        non_members.retain(|id, _| {
            is_member && members.standing(*id).is_none() && !members.lost().contains(id)
        });
        non_members
    }

    async fn ask_all(&mut self) -> Result<(), OtherCluster> {
        let (me, transport) = (self.members.me(), &self.transport);
        let questions = self.list().into_iter().map(|(peer, address)| async move {
            let is_other = transport.has_other_cluster(peer, &address).await;
            is_other.then_some(OtherCluster { me, peer, address })
        });
        let found = join_all(questions).await;
        for other in found.into_iter().flatten() {
            if self.members.members().len() == 1 {
                return Err(other);
            }
            // One wrong entry in `[[cluster.peers]]` must not stop a multi-node cluster, so only log it.
            tracing::error!("{other}");
            self.configured.remove(&other.peer);
        }
        Ok(())
    }
}
