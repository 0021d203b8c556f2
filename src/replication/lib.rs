//! Consensus: one Raft group per shard.
//!
//! Only this module uses openraft. It gives the core a
//! [`Replicator`](phalanx_actors::replay::ports::Replicator) and stores its log, votes and index in
//! the journal.

mod election;
pub mod group;
pub mod network;
pub mod storage;

#[doc(hidden)]
pub use crate::compat::replication::{
    fence, heartbeat, log_store, pace, responder, seat, service, state_machine, types,
};
