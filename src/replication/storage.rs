//! The Raft types of a shard, and openraft's storage traits over the journal.

pub mod fence;
pub mod log_store;
pub(crate) mod recovery;
pub mod responder;
pub(crate) mod seed;
pub mod state_machine;
pub mod types;
