//! The reasons for refusing a handshake, each with a message for operators and a numeric code.
//!
//! A message names the mismatch and the remedy, and omits what both nodes agree on. Invariant: a
//! code never changes its meaning, because other releases depend on it.

use uuid::Uuid;

use super::PROTOCOL_MIN;
use crate::NodeId;
use crate::tls::lacks;

/// Why a handshake was refused. Sent to the peer as text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The handshake message is malformed.
    #[error("the other side does not speak the Phalanx cluster protocol: {0}")]
    Unreadable(String),
    /// The two nodes have no protocol version in common.
    #[error(
        "node {node} speaks versions {theirs_min} to {theirs_max} of the protocol between nodes, \
         but node {me} speaks versions {ours_min} to {ours_max}; {}",
        protocol_remedy(*theirs_max)
    )]
    Protocol {
        /// The other node.
        node: NodeId,
        /// This node.
        me: NodeId,
        /// The peer's oldest version.
        theirs_min: u32,
        /// The peer's newest version.
        theirs_max: u32,
        /// This node's oldest version.
        ours_min: u32,
        /// This node's newest version.
        ours_max: u32,
    },
    /// The peer chose the wrong protocol version.
    #[error(
        "node {node} chose version {chosen} of the cluster protocol, but the newest version that \
         both nodes support is {newest}; one of the two releases has a bug"
    )]
    Chosen {
        /// The other node.
        node: NodeId,
        /// The version chosen.
        chosen: u32,
        /// The newest common version.
        newest: u32,
    },
    /// The cluster name, boundaries or timeline differ.
    #[error(
        "node {node} belongs to the cluster {theirs:?}, but node {me} belongs to {ours:?}; \
         cluster.name must be the same on every node, so check it and the peer addresses{}{}",
        boundaries_hint(theirs, ours),
        timeline_hint(theirs, ours)
    )]
    Cluster {
        /// The other node.
        node: NodeId,
        /// This node.
        me: NodeId,
        /// The peer's cluster.
        theirs: String,
        /// This node's cluster.
        ours: String,
    },
    /// The nodes bootstrapped separate clusters with the same name.
    #[error(
        "node {node} and node {me} have each bootstrapped a separate cluster, and two histories cannot be merged. \
         Keep one of the clusters; the nodes of the other may join it under new ids, with empty data directories and \
         cluster.bootstrap = false"
    )]
    Origin {
        /// The other node.
        node: NodeId,
        /// This node.
        me: NodeId,
    },
    /// The shard counts differ.
    #[error(
        "node {node} has {theirs} shards, and node {me} has {ours}; \
         cluster.shards must be the same on every node. Start a new node again with the cluster's count and an empty \
         data directory"
    )]
    Shards {
        /// The other node.
        node: NodeId,
        /// This node.
        me: NodeId,
        /// The peer's shard count.
        theirs: u32,
        /// This node's shard count.
        ours: u32,
    },
    /// The peer's certificate does not match its id.
    #[error("the certificate of node {node} {}", lacks(expected, carried))]
    Certificate {
        /// The peer's claimed id.
        node: NodeId,
        /// The required DNS name.
        expected: String,
        /// The certificate's DNS names.
        carried: Vec<String>,
    },
    /// The address belongs to another node.
    #[error(
        "the caller expected node {wanted} but reached node {me}; correct the address of node \
         {wanted} in [[cluster.peers]], or remove that node if it was added by mistake"
    )]
    Misdirected {
        /// The intended node.
        wanted: NodeId,
        /// The node reached.
        me: NodeId,
    },
    /// The peer was removed.
    #[error(
        "node {node} was removed from the cluster, according to node {me}; stop it. Its data is of no use to the \
         cluster. A new node may take its place under a new node.id and with an empty data directory"
    )]
    Removed {
        /// The other node.
        node: NodeId,
        /// This node.
        me: NodeId,
    },
    /// The peer is not a known member.
    #[error(
        "node {node} is not a member known to node {me}; add it with `phalanx cluster join` or, \
         if the cluster is not bootstrapped yet, list it in [[cluster.peers]] on node {me}"
    )]
    Stranger {
        /// The other node.
        node: NodeId,
        /// This node.
        me: NodeId,
    },
    /// A known node id with a different data directory.
    #[error(
        "node {node} connected with incarnation {found}, but node {me} knows it as {known}: its data directory was \
         emptied or replaced, and the entries it acknowledged are lost, so it must not vote under its old id. Give \
         it a new node.id and let it join as a new member, or put its old data directory back"
    )]
    Incarnation {
        /// The other node.
        node: NodeId,
        /// This node.
        me: NodeId,
        /// The presented incarnation.
        found: Uuid,
        /// The recorded incarnation.
        known: Uuid,
    },
    /// Another member has reported that this node's own data directory was emptied or replaced.
    #[error(
        "node {me} will not bootstrap a cluster with node {node}. Another member reports that the data directory of \
         node {me} was emptied or replaced, so its former cluster may still be running. Give it a new \
         node.id and let it join as a new member, or put its old data directory back. To start a new cluster, empty \
         the directories of all nodes"
    )]
    Emptied {
        /// The other node.
        node: NodeId,
        /// This node.
        me: NodeId,
    },
    /// Another process with the peer's node id is already connected.
    #[error(
        "another process of node {node} is connected to node {me} already. If node {node} has just restarted, it \
         will be accepted once its old connections have closed. Otherwise, two processes are running on copies of \
         one data directory. Keep the one that has been running all along; stop the other, and do not start it \
         again"
    )]
    Twin {
        /// The other node.
        node: NodeId,
        /// This node.
        me: NodeId,
    },
    /// The peer's incarnation could not be persisted.
    #[error("failed to persist the incarnation of node {node}: {reason}")]
    Pin {
        /// The other node.
        node: NodeId,
        /// The error message.
        reason: String,
    },
}

/// What to do about a member whose release is too old for this one.
pub(crate) const UPGRADE_REMEDY: &str = "to upgrade a cluster from a release before 0.6.0, stop all its nodes and start \
    them on the new release, or first upgrade it to 0.6.0 node by node";

fn protocol_remedy(theirs_max: u32) -> &'static str {
    match theirs_max < PROTOCOL_MIN {
        true => UPGRADE_REMEDY,
        false => "upgrade via a release that speaks both",
    }
}

/// Whether a peer's refusal says that its release is too old for this node. Releases before 0.6.0 send that refusal
/// without a code, so only its text tells it from their other refusals.
pub(crate) fn is_from_outdated_release(code: u64, text: &str) -> bool {
    code == 0 && text.ends_with("a release that speaks both")
}

fn boundaries_hint(theirs: &str, ours: &str) -> &'static str {
    if !theirs.contains('+') && !ours.contains('+') {
        return "";
    }
    ". The text after `+` is a checksum of cluster.boundaries, which must be the same on every node"
}

fn timeline_hint(theirs: &str, ours: &str) -> &'static str {
    if !theirs.contains('@') && !ours.contains('@') {
        return "";
    }
    ". The number after `@` in a cluster name is its timeline id, which changes each time the cluster is restored \
     from a backup. A new node with an empty \
     data directory adopts the timeline when a member first connects. A node with data from another timeline cannot \
     join"
}

impl Refusal {
    /// The code to send in the refusal frame's `id` field. It is 0 unless the receiver handles this refusal specially.
    pub(crate) fn code(&self) -> u64 {
        match self {
            Self::Removed { .. } => REMOVED,
            Self::Incarnation { .. } => EMPTIED,
            Self::Twin { .. } => DUPLICATE_NODE,
            Self::Stranger { .. } => UNKNOWN_NODE,
            Self::Protocol { ours_max, .. } if *ours_max >= PROTOCOL_MIN => NO_COMMON_PROTOCOL,
            _ => 0,
        }
    }
}

/// The code of [`Refusal::Removed`].
pub(crate) const REMOVED: u64 = 1;
/// The code of [`Refusal::Incarnation`].
pub(crate) const EMPTIED: u64 = 2;
/// The code of [`Refusal::Twin`].
pub(crate) const DUPLICATE_NODE: u64 = 3;
/// The code of [`Refusal::Stranger`].
pub(crate) const UNKNOWN_NODE: u64 = 4;
/// The code of [`Refusal::Protocol`], unless the refusing node is [outdated](is_from_outdated_release).
const NO_COMMON_PROTOCOL: u64 = 5;
