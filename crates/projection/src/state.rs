//! The in-memory state of projections: each view's sets of tables (builds), its lag and its recent changes.

pub(super) mod build;
pub(super) mod changes;
pub(super) mod claim_overlay;
pub(super) mod coverage;
pub(super) mod demand;
pub(super) mod entry;
pub(super) mod error;
pub(super) mod lag;
pub(super) mod loan;
pub(super) mod metrics;
pub(super) mod notes;
pub(super) mod purges;
pub(super) mod reader_activity;
pub(super) mod sample;
pub(super) mod store_status;
pub(super) mod stored;
