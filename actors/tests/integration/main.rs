//! The command model through its public interface, over test doubles of its ports.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod booking;
mod builds;
mod columns;
mod compare;
mod cron;
mod damage;
mod effects;
mod erasure;
mod evolution;
mod idempotency;
mod key_filter;
mod model;
mod origin;
mod phases;
mod quarantine;
mod refresh;
mod release;
mod residency;
mod serde_types;
mod shapes;
mod slips;
mod snapshots;
mod state_cache;
mod support;
mod testkit;
mod transaction_runtime;
mod unchanged_reads;
mod world_transactions;
mod world_unique;
