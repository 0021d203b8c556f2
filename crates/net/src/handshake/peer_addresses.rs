//! The peers that the transport connects to and accepts.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use crate::NodeId;

/// Whom the transport should know.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerAddresses {
    /// The other members.
    pub peers: BTreeMap<NodeId, PeerAddress>,
    /// Who was one once, and is to be told so.
    pub removed: BTreeSet<NodeId>,
    /// How many founded the cluster, if it has members and this node was one of them; otherwise 0.
    pub founders: usize,
}

/// How another member is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerAddress {
    /// `host:port`.
    pub address: String,
    /// The incarnation that it has announced.
    pub incarnation: Option<Uuid>,
}
