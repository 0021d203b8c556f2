//! The cluster layer: membership, request routing, remote reads and the control plane.
//!
//! It sends its messages (`protocol`) over [`phalanx_net`], and `dispatch` hands incoming ones to
//! `routing`, `remote` or `manager`.

#![allow(
    missing_docs,
    missing_debug_implementations,
    rustdoc::private_intra_doc_links,
    reason = "items are public only for use by other Phalanx crates"
)]

#[doc(hidden)]
pub mod clock;
#[doc(hidden)]
pub mod dispatch;
pub mod effects;
pub mod listing;
pub mod manager;
#[doc(hidden)]
pub mod membership;
#[doc(hidden)]
pub mod phase;
#[doc(hidden)]
pub mod protocol;
#[doc(hidden)]
pub mod remote;
pub mod routing;
#[doc(hidden)]
pub mod survey;
#[cfg(test)]
mod test_peers;
#[doc(hidden)]
pub mod unique;
