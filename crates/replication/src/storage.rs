//! The Raft types of a shard, and openraft's storage traits over the journal.

pub mod fence;
pub(crate) mod log_store;
pub mod recovery;
pub(crate) mod responder;
pub mod seed;
pub(crate) mod state_machine;
pub(crate) mod types;

#[cfg(test)]
mod tests;
