//! Delivery in the shards that this node leads: one worker per subscription and shard.
//!
//! ```text
//! reader -> window -> worker -> sink or leases
//!                       |-> policy: retry, or park in dead_letters
//!                       '-> store: checkpoint, acknowledged, dead_letters
//! ```

mod acknowledged;
pub(super) mod breaker;
mod dead_letters;
mod leases;
mod policy;
mod reader;
pub(super) mod task;
mod window;
mod worker;
