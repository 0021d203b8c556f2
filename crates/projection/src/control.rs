//! Supervision and administration of projections.

mod borrower;
pub(super) mod bulk_retry;
mod catch_up;
pub(super) mod corruption_recovery;
mod first_fill;
pub(super) mod gauges;
mod history_check;
mod lender;
pub(super) mod letters;
pub(super) mod operate;
mod polling;
mod purge;
pub(super) mod redefinition;
mod sampling;
pub(super) mod scrubber;
pub(super) mod status;
pub(super) mod upkeep;
pub(super) mod wal_truncation;
pub(super) mod writer_election;
