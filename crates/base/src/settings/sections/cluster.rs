//! Section `[cluster]`: members, data distribution, and how fresh reads are guaranteed.
//!
//! Addresses stay `host:port` strings, which the transport resolves when it connects. A node
//! without peers is a single-node cluster and follows the same rules as a larger one.

use std::net::{Ipv4Addr, SocketAddr};

use phalanx_actors::layout::Boundaries;
use serde::{Deserialize, Serialize};

use crate::settings::declaration::{Setting, section};

section! {
    /// Membership, sharding and replication.
    #[non_exhaustive]
    pub struct ClusterSettings {
        /// Cluster name, the same on all members: 1 to 64 characters of `a-z 0-9 -`. It keeps nodes of different
        /// clusters from connecting, and is written into the data directory at the first start.
        pub name: String = "phalanx".to_owned(),
        /// Listen address for other members, as "ip:port"; the port must differ from that of `http.listen`. Only
        /// members should be able to reach it. Beyond loopback it needs `[transport.tls]`, or else
        /// `transport.plaintext`. It holds at most 256 connections that have not finished the handshake, with 16 KiB
        /// each, and closes the oldest for a new one.
        pub listen: SocketAddr = SocketAddr::from((Ipv4Addr::LOCALHOST, 7080)),
        /// Address at which other members reach this node, as "host:port". Required if `cluster.listen` is a wildcard
        /// or behind NAT. If empty, it is the same as `cluster.listen`.
        pub advertise: String,
        /// Whether an empty node bootstraps a new cluster with its peers. It never does if its backup or a peer has a
        /// history. With false, an empty node waits for `phalanx cluster join`; its peers are then members of the
        /// running cluster, through which it finds the others.
        pub bootstrap: bool = true,
        /// Number of shards, each with its own leader and log. It is fixed at the first start. 0 means the count of the
        /// data directory, or of the cluster or backup that a new node joins or copies, and 1 for a new cluster. More
        /// shards spread the work over more cores and members; each costs memory, timers and heartbeats.
        #[key(range = 0..=4096)]
        pub shards: u32 = 0,
        /// Number of replicas per shard, at most the number of members. Use the same value on every member; if they
        /// differ, the majority's value applies. More replicas survive more failures, and each commit waits for more
        /// disks. Odd numbers are best, because a quorum is a majority.
        #[key(range = 1..=9)]
        pub replication_factor: u32 = 3,
        /// How a leader confirms its leadership before a fresh read. "read_index" costs one round trip to a quorum.
        /// "lease" needs no messages, but gives a stale read after a pause that the leader's clock misses, as that of a
        /// virtual machine.
        pub reads: ReadMode = ReadMode::ReadIndex,
        /// How long a request waits for a reachable leader before it gets 503 no-leader, in milliseconds; capped by
        /// `http.request_timeout_ms`. Larger hides elections from clients; smaller fails faster.
        #[key(range = 0..=600_000)]
        pub leader_wait_ms: u64 = 3_000,
        /// Interval at which a node checks whether it leads more shards than others and transfers some, in
        /// milliseconds; 0 turns leader balancing off. Larger gives a restarted node more time before it leads; smaller
        /// balances the load sooner.
        #[key(range = 0..=3_600_000)]
        pub balance_interval_ms: u64 = 2_000,
        /// Preferred zones (`node.zone`) for leaders, best first. If members disagree, the most common value applies.
        /// If the list is empty, all zones are equal.
        pub leader_zones: Vec<String>,
        /// How long a request waits for a leader while this node has no connection to a quorum of the shard's voters,
        /// in milliseconds; it then gets 503 no-leader. Larger hides brief disconnections; smaller sends clients to the
        /// other side of a partition sooner.
        #[key(range = 0..=600_000)]
        pub isolated_wait_ms: u64 = 500,
        /// Named sets of aggregate types; there is none by default. All aggregates of one set lie in one shard,
        /// whatever their ids, and can share a transaction. A type may be in one set, and need not be deployed yet.
        /// Like `cluster.shards`, the section is the same on all members and fixed at the first start.
        /// ```toml
        /// [cluster.boundaries]
        /// enrolment = ["course", "student"]
        /// ```
        pub boundaries: Boundaries,
        /// The other members, one block each; without any, this is a cluster of one. The list may include this node, so
        /// that all nodes can share it; loading removes that entry.
        /// ```toml
        /// [[cluster.peers]]
        /// id = 2
        /// address = "127.0.0.1:7081"
        /// [[cluster.peers]]
        /// id = 3
        /// address = "127.0.0.1:7082"
        /// ```
        pub peers: Vec<Peer>,
    }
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

section! {
    /// Another member of the cluster; both keys must be given.
    pub struct Peer {
        /// The member's `node.id`.
        #[key(range = 1..=i64::MAX, required)]
        pub id: u64,
        /// Its cluster address as `host:port`, with an IPv6 address in brackets.
        #[key(required)]
        pub address: String,
    }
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

impl Setting for ReadMode {}
