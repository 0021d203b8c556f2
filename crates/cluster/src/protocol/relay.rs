//! A control-plane request relayed by a third node. Its response is a
//! `Result<Vec<u8>, Unanswered>`.

use phalanx_net::NodeId;
use serde::{Deserialize, Serialize};

/// The payload of [`CallKind::Relay`](phalanx_net::rpc::transport::CallKind::Relay).
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Relayed {
    pub(crate) to: NodeId,
    /// The `CallKind`, as its wire code.
    pub(crate) kind: u8,
    pub(crate) within_ms: u32,
    pub(crate) request: Vec<u8>,
}

/// Why there is no answer.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unanswered {
    pub(crate) reason: String,
    /// Whether the request was certainly not delivered.
    pub(crate) unasked: bool,
}
