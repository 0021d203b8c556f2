//! Consensus: one Raft group per shard.
//!
//! Only this crate uses openraft. It implements
//! [`Replicator`](phalanx_actors::replay::ports::Replicator) for the shard actors, and stores the Raft log, the
//! votes and the index of applied entries in the journal.

#![allow(
    missing_docs,
    missing_debug_implementations,
    rustdoc::private_intra_doc_links,
    reason = "items are public only for use by other Phalanx crates"
)]

mod election;
pub mod group;
pub mod network;
pub mod storage;
