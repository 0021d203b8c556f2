//! Erased aggregates in a backup.
//!
//! ```text
//! shipper -> notes -> purge       replaces the objects that hold their data
//!                  -> restore     keeps them erased, even when restoring an earlier point
//! ```
//!
//! The shipper writes notes: small objects that index tombstones and purge records. Purges and restores read them.
//!
//! Invariants: a note is written before the segment that it indexes. An object that a purge replaces keeps its name,
//! its positions and its place in the chain of checksums.

mod hooks;
mod notes;
mod purge;
mod report;
mod restore;
mod retained;
#[cfg(test)]
mod tests;
mod versions;

pub(crate) use self::notes::Erasures;
pub use self::notes::erased_beyond;
pub(super) use self::notes::{TombstoneIndex, is_visible, write_erasure_index};
pub(super) use self::purge::{Marker, Purger, find_unpurged};
pub use self::report::{ErasureReport, KeptRecord, Remains, TakenValue};
pub(super) use self::restore::{ErasedAggregates, is_undoable};
