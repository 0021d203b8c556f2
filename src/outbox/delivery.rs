//! Delivery in the shards that this node leads: one worker per subscription and shard.

pub(super) mod breaker;
mod dead_letters;
mod leases;
mod window;
pub(super) mod worker;
