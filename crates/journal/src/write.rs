//! The write path: queueing, group commit and indexing.

pub(super) mod disk_monitor;
pub(super) mod due_snapshots;
mod effect_index;
pub(super) mod erasure_index;
pub(super) mod erasures;
pub(super) mod expiry_clock;
pub(super) mod index;
pub(super) mod queue;
mod reclaim;
pub(super) mod shard;
pub(super) mod shared;
pub(super) mod writer;
