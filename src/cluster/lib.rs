//! The cluster layer: membership, request routing, remote reads and the control plane.
//!
//! It sends its messages (`protocol`) over [`crate::net`], and `dispatch` hands incoming ones to
//! `routing`, `remote` or `manager`.

#[doc(hidden)]
pub mod dispatch;
pub(crate) mod effects;
pub(crate) mod listing;
pub mod manager;
#[doc(hidden)]
pub mod membership;
#[doc(hidden)]
pub mod protocol;
#[doc(hidden)]
pub mod remote;
pub mod routing;

#[doc(hidden)]
pub use crate::compat::cluster::{
    NodeId, feed, handshake, leaders, members, metrics, peers, placement, queries, roles, roster,
    router, status, steward, streams, tls, transport, wire,
};
