//! The Raft types of a shard, and openraft's storage traits over the journal.

pub mod fence;
pub mod log_store;
pub mod recovery;
pub mod responder;
pub mod seed;
pub mod state_machine;
pub mod types;
