//! The actors that hold aggregates in memory, and the ordering of their commands within a shard.

pub mod activations;
mod actor;
pub mod admission;
pub mod audience;
pub mod inboxes;
pub mod leadership;
pub mod metrics;
pub mod model;
pub mod passivation;
pub mod publications;
pub mod sequencer;
pub mod shapes;
pub mod shard;
pub mod shard_term;
mod state_cache;
pub mod tasks;
pub mod transaction;
pub mod types;
#[doc(hidden)]
pub mod unique;
