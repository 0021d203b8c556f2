//! The implementations of the disk trait: RocksDB, memory, and a read-only overlay.

mod blob_files;
pub(super) mod blocking;
mod clean_up;
mod damaged_tables;
pub(super) mod derived;
pub(super) mod exit;
mod expiry_filter;
mod expiry_sweep;
mod log_tables;
pub(super) mod memory;
pub(super) mod overlay;
mod reclaim;
pub(super) mod rocks;
pub(super) mod rocks_errors;
mod rocks_options;
pub(super) mod wal;

/// The name of RocksDB's subdirectory in a data directory.
pub(crate) const DATABASE: &str = "db";
