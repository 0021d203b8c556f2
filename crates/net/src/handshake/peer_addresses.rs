//! The peers that the transport connects to and accepts.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use crate::NodeId;

/// The membership, for the transport.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerAddresses {
    /// The other members.
    pub peers: BTreeMap<NodeId, PeerAddress>,
    /// Former members, which are refused as removed.
    pub removed: BTreeSet<NodeId>,
    /// The number of founding nodes; 0 unless the cluster is bootstrapped and this node is a
    /// founder.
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
