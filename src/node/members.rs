//! Sets up peer connections from `[cluster]` and `[transport]`, and determines which shards this
//! node bootstraps.
//!
//! A single-node cluster opens no socket here, so nothing can connect to it by mistake.

pub(super) mod founding;
pub(super) mod other_clusters;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::runtime::tasks::Tasks;
use phalanx_base::settings::Settings;
use phalanx_base::timeline::Timeline;
use phalanx_cluster::membership::cache::MembershipCache;
use phalanx_cluster::membership::placement::place;
use phalanx_journal::{Journal, OpenError};
use phalanx_net::NodeId;
use phalanx_net::rpc::peers::{NoPeers, Peers};
use phalanx_net::rpc::transport::{Services, Transport, TransportIdentity, TransportOptions};
use phalanx_net::tls::{Security, Tls, TlsFiles};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::NodeError;
use super::builder::listen;

/// The peer transport and its listener.
#[derive(Debug)]
pub(super) struct Members {
    transport: Transport,
    listener: Option<TcpListener>,
    security: Security,
}

impl Members {
    /// The transport for Raft and the router.
    pub(super) fn peers(&self) -> Arc<dyn Peers> {
        if self.listener.is_none() {
            Arc::new(NoPeers)
        } else {
            Arc::new(self.transport.clone())
        }
    }

    pub(super) fn transport(&self) -> Transport {
        self.transport.clone()
    }

    /// This node's credentials for other members, if it uses TLS.
    pub(super) fn tls(&self) -> Option<Arc<Tls>> {
        match &self.security {
            Security::Tls(tls) => Some(Arc::clone(tls)),
            Security::Plaintext => None,
        }
    }

    /// Starts accepting peer connections, unless the node is alone.
    pub(super) fn listen(self, services: Services) -> Vec<JoinHandle<()>> {
        let mut tasks = Vec::new();
        if let Security::Tls(tls) = self.security {
            tasks.push(Tasks::current().spawn("peer-certificate", tls.watch()));
        }
        if let Some(listener) = self.listener {
            tasks.push(
                Tasks::current().spawn("peer-listener", self.transport.serve(listener, services)),
            );
        }
        tasks
    }
}

/// Whether the node is a single-node cluster: `cluster.bootstrap` is set, and it has no known or configured peers.
pub(crate) fn is_alone(settings: &Settings, member_cache: &MembershipCache) -> bool {
    let cluster = &settings.cluster;
    cluster.bootstrap && cluster.peers.is_empty() && member_cache.members().len() <= 1
}

/// The opposite of [`is_alone`], read from the data directory without opening it.
pub(crate) fn will_listen(settings: &Settings) -> bool {
    let (cluster, cached) = (
        &settings.cluster,
        MembershipCache::cached_in(&settings.node.data_dir),
    );
    !cluster.bootstrap || !cluster.peers.is_empty() || cached.is_some_and(|it| it.nodes.len() > 1)
}

/// The timeline of the data directory.
pub(crate) fn timeline(settings: &Settings, journal: &Journal) -> Result<Timeline, NodeError> {
    let data_dir = &settings.node.data_dir;
    let opened = Timeline::open(data_dir, journal.blank_check(settings.cluster.shards));
    opened.map_err(|source| {
        NodeError::Journal(OpenError::Io {
            path: data_dir.clone(),
            source: Arc::new(source),
        })
    })
}

/// Opens the membership cache. If the data directory is new, this records the initial members in it.
pub(crate) fn member_cache(
    settings: &Settings,
    journal: &Journal,
) -> Result<MembershipCache, NodeError> {
    // An unreadable log does not count as blank.
    let is_blank = |shard| matches!(journal.log_bounds(shard), Ok(None));
    let member_cache = MembershipCache::open(
        &settings.node.data_dir,
        settings.node.id,
        addresses(settings),
        settings.cluster.bootstrap,
        (0..settings.cluster.shards).all(is_blank),
    )
    .map_err(NodeError::KnownMembers)?;
    let cluster = &settings.cluster;
    if cluster.bootstrap || member_cache.members().len() > 1 {
        return Ok(member_cache);
    }
    match (member_cache.founders().len(), cluster.peers.is_empty()) {
        (0, true) if member_cache.heard().is_none() => Err(NodeError::NobodyToJoin),
        (1, false) if member_cache.contacts().removed.is_empty() => Err(NodeError::FoundedAlone),
        _ => Ok(member_cache),
    }
}

/// Whether every shard has a quorum without this node. If so, this node can rebuild its replicas from its
/// peers.
pub(crate) fn is_replicated(settings: &Settings) -> bool {
    replication_factor(settings).min(MembershipCache::holders_known_in(&settings.node.data_dir))
        >= 3
}

/// Starts connecting to peers, and binds `cluster.listen`.
pub(crate) fn connect(
    settings: &Settings,
    journal: &Journal,
    member_cache: &MembershipCache,
    timeline: &Timeline,
) -> Result<Members, NodeError> {
    let security = security(settings)?;
    let alone = is_alone(settings, member_cache);
    let identity = TransportIdentity {
        node: settings.node.id,
        cluster: settings.cluster.name.clone(),
        shards: settings.cluster.shards,
        incarnation: journal.incarnation(),
        process: rand::random_range(1..=u64::MAX),
        data_dir: settings.node.data_dir.clone(),
        contacts: member_cache.contacts(),
        security: security.clone(),
        lease: Duration::from_millis(settings.raft.election_timeout_max_ms),
        copies: replication_factor(settings),
    };
    let transport = Transport::start_gated(
        identity,
        options(settings),
        journal.shared_format_version(),
        timeline.clone(),
        journal.layout().boundaries(),
    )
    .map_err(NodeError::KnownMembers)?;
    let address = settings.cluster.listen;
    let failed = |source| NodeError::ListenForMembers { address, source };
    let listener = (!alone)
        .then(|| listen(address))
        .transpose()
        .map_err(failed)?;
    Ok(Members {
        transport,
        listener,
        security,
    })
}

/// The addresses of this node and of the peers in `[[cluster.peers]]`, by node id.
pub(super) fn addresses(settings: &Settings) -> BTreeMap<NodeId, String> {
    let cluster = &settings.cluster;
    let mut all: BTreeMap<NodeId, String> = cluster
        .peers
        .iter()
        .map(|peer| (peer.id, peer.address.clone()))
        .collect();
    all.insert(settings.node.id, cluster.advertised_address());
    all
}

/// Each shard's replicas at bootstrap, preferred leader first. The lists are empty on a node that joined later.
pub(crate) fn founding_placement(
    settings: &Settings,
    member_cache: &MembershipCache,
) -> Vec<Vec<NodeId>> {
    let founders: Vec<NodeId> = member_cache.founders().into_iter().collect();
    place(
        settings.cluster.shards,
        &founders,
        replication_factor(settings),
    )
}

pub(crate) fn replication_factor(settings: &Settings) -> usize {
    usize::try_from(settings.cluster.replication_factor).unwrap_or(usize::MAX)
}

pub(super) fn security(settings: &Settings) -> Result<Security, NodeError> {
    let Some(files) = TlsFiles::of(&settings.transport.tls) else {
        return Ok(Security::Plaintext);
    };
    let loaded = Tls::load(settings.node.id, &settings.cluster.name, files)?;
    Ok(Security::Tls(loaded))
}

fn options(settings: &Settings) -> TransportOptions {
    let transport = &settings.transport;
    TransportOptions {
        connect_timeout: Duration::from_millis(transport.connect_timeout_ms),
        reconnect_max: Duration::from_millis(transport.reconnect_max_ms),
        keepalive_interval: Duration::from_millis(transport.keepalive_interval_ms),
        keepalive_timeout: Duration::from_millis(transport.keepalive_timeout_ms),
        calls_in_flight: transport.max_calls_in_flight,
        max_message_bytes: transport.max_message_bytes,
    }
}
