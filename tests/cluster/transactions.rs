//! Transactions on real nodes: under kill -9, and under the load generator.
//!
//! `PHALANX_CLUSTER_KILLS` (default 10) makes a longer run; `PHALANX_SEED` repeats its choices.

mod batches;
mod bench;
mod kills;
