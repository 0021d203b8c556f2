//! The peers that the transport connects to and accepts.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use crate::NodeId;

/// The parts of the cluster membership that the transport needs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerAddresses {
    /// The other members.
    pub peers: BTreeMap<NodeId, PeerAddress>,
    /// Former members, which are refused as removed.
    pub removed: BTreeSet<NodeId>,
    /// The number of nodes that bootstrapped the cluster. It is 0 if this node was not one of them, or if the cluster
    /// is not bootstrapped yet.
    pub founders: usize,
}

/// A member's address and incarnation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerAddress {
    /// `host:port`.
    pub address: String,
    /// The incarnation that the member has announced.
    pub incarnation: Option<Uuid>,
}
