//! Consensus: one Raft group per shard.
//!
//! Only this module uses openraft. It gives the core a
//! [`Replicator`](phalanx_actors::replay::ports::Replicator) and stores its log, votes and index in
//! the journal.

#![allow(
    missing_docs,
    missing_debug_implementations,
    rustdoc::private_intra_doc_links,
    reason = "items are public only for use by other Phalanx crates"
)]

mod compat;
mod election;
pub mod group;
pub mod network;
pub mod storage;
