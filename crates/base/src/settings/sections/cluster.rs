//! Section `[cluster]`: members, data distribution, and how fresh reads are guaranteed.
//!
//! Addresses stay `host:port` strings, which the transport resolves when it connects. A node
//! without peers is a single-node cluster and follows the same rules as a larger one.

use std::net::{Ipv4Addr, SocketAddr};

use phalanx_actors::layout::Boundaries;
use serde::{Deserialize, Serialize};

/// Membership, sharding and replication.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ClusterSettings {
    /// Cluster name, the same on all members. It keeps nodes of different clusters from connecting.
    ///
    /// Default `"phalanx"`, 1 to 64 characters of `a-z 0-9 -`. It is written into the data directory at the
    /// first start.
    pub name: String,
    /// Listen address for other members, as `ip:port`; the port must differ from that of `http.listen`.
    ///
    /// Default `"127.0.0.1:7080"`. Only members should be able to reach it.
    pub listen: SocketAddr,
    /// Address at which other members reach this node, as `host:port`. Required if `cluster.listen` is a
    /// wildcard or behind NAT.
    ///
    /// Default "": the same as `cluster.listen`.
    pub advertise: String,
    /// Whether a node without data bootstraps a new cluster with its peers.
    ///
    /// Default true. With false, such a node waits for `phalanx cluster join`. Its `peers` must then be members of the
    /// running cluster; it learns about the remaining members from them.
    pub bootstrap: bool,
    /// Number of shards, each with its own leader and log. It is fixed at the first start. 0 means the count of the
    /// data directory, or of the cluster or backup that a new node joins or copies, and 1 for a new cluster.
    ///
    /// Default 0, range 0 to 4096. More shards spread the work over more cores and members; each costs
    /// memory, timers and heartbeats.
    pub shards: u32,
    /// Number of replicas per shard, at most the number of members. Use the same value on every member; if
    /// they differ, the majority's value applies.
    ///
    /// Default 3, range 1 to 9. More replicas survive more failures, and each commit waits for more disks.
    /// Odd numbers are best, because a quorum is a majority.
    pub replication_factor: u32,
    /// How a leader confirms its leadership before a fresh read. `read_index` costs one round trip to a quorum.
    /// `lease` needs no messages, but gives a stale read after a pause that the leader's clock misses, as that of a
    /// virtual machine.
    ///
    /// Default `"read_index"`.
    pub reads: ReadMode,
    /// How long a request waits for a reachable leader before it gets 503 `no-leader`, in milliseconds;
    /// capped by `http.request_timeout_ms`.
    ///
    /// Default 3000, range 0 to 600000. Larger hides elections from clients; smaller fails faster.
    pub leader_wait_ms: u64,
    /// Interval at which a node checks whether it leads more shards than others and transfers some, in
    /// milliseconds; 0 turns leader balancing off.
    ///
    /// Default 2000, range 0 to 3600000. Larger gives a restarted node more time before it leads; smaller
    /// balances the load sooner.
    pub balance_interval_ms: u64,
    /// How long a request waits for a leader while this node has no connection to a quorum of the shard's
    /// voters, in milliseconds; it then gets 503 `no-leader`.
    ///
    /// Default 500, range 0 to 600000. Larger hides brief disconnections; smaller sends clients to the other
    /// side of a network partition sooner.
    pub isolated_wait_ms: u64,
    /// The preferred zones (`node.zone`) for leaders, best first. If members disagree, the most common value
    /// applies.
    ///
    /// Default none: all zones are equal.
    pub leader_zones: Vec<String>,
    /// `[cluster.boundaries]`: named sets of aggregate types. All aggregates of one set lie in one shard, and can
    /// share a transaction. Like `cluster.shards`, it is the same on all members and fixed at the first start.
    ///
    /// Default none.
    pub boundaries: Boundaries,
    /// The other members, as `[[cluster.peers]]` blocks. The list may include this node, so that all nodes
    /// can share it; loading removes that entry.
    ///
    /// Default none: a cluster of one.
    pub peers: Vec<Peer>,
}

impl ClusterSettings {
    /// Address as `host:port` at which the other members reach this node.
    #[must_use]
    pub fn advertised_address(&self) -> String {
        if self.advertise.is_empty() {
            self.listen.to_string()
        } else {
            self.advertise.clone()
        }
    }
}

/// The maximum number of subscription pulls that may be waiting on one node.
#[must_use]
pub fn max_waiting_pulls(shards: u32) -> usize {
    /// The most calls to shard leaders that all waiting pulls may have open. Each pull needs one call per shard.
    const MAX_PULL_CALLS: usize = 2048;
    (MAX_PULL_CALLS / shards.max(1) as usize).max(2)
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self {
            name: "phalanx".to_owned(),
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 7080)),
            advertise: String::new(),
            bootstrap: true,
            shards: 0,
            replication_factor: 3,
            reads: ReadMode::ReadIndex,
            leader_wait_ms: 3_000,
            balance_interval_ms: 2_000,
            isolated_wait_ms: 500,
            leader_zones: Vec::new(),
            boundaries: Boundaries::default(),
            peers: Vec::new(),
        }
    }
}

/// Another member of the cluster; both keys must be given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Peer {
    /// Its `node.id`: at least 1, and unique among the peers.
    pub id: u64,
    /// Its cluster address as `host:port`. The host is a name, an IPv4 address or an IPv6 address in
    /// brackets.
    pub address: String,
}

/// How a leader confirms its leadership before a fresh read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadMode {
    /// By a lease: the time for which followers have promised not to elect another leader.
    Lease,
    /// By a round trip to a quorum for each read.
    ReadIndex,
}
