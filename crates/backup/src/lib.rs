//! Continuous backup to an object store, and the creation of data directories by restore or import.
//!
//! Everything derives from the log, so a backup is each shard's committed records, split into immutable segments. It
//! holds no votes and no node identity.
//!
//! ```text
//! leader: journal -> shipper -> store -> reader -> cut -> restore -> new data directory
//!                                          CloudEvents -> import --^
//! ```
//!
//! Invariants: only a purge changes a segment. A segment is deleted only after it has been merged into a larger
//! object, a pack. A successful restore never keeps a record without the record that caused it, and a failed restore
//! leaves nothing behind.

#![allow(
    missing_docs,
    missing_debug_implementations,
    rustdoc::private_intra_doc_links,
    reason = "items are public only for use by other Phalanx crates"
)]

mod catalog;
mod cut;
mod erasure;
mod error;
mod follower;
mod history;
mod import;
mod manifest;
pub mod new_directory;
mod objects;
mod reader;
mod restore;
mod rewrite;
mod service;
mod shipper;
mod standbys;
mod store;
pub mod switch;
mod upkeep;
mod verify;

pub use self::catalog::{Target, is_point_name};
pub use self::cut::{Cut, LeftOut, Progress};
pub use self::erasure::{ErasureReport, KeptRecord, Remains, TakenValue, erased_beyond};
pub use self::error::BackupError;
pub use self::history::{Leftovers, Survey, refuse_older_directory, stored_positions, survey};
pub use self::import::{Imported, import, types_of_first_runtime};
pub use self::objects::Point;
pub use self::restore::{RestoreOptions, Restored, restore};
pub use self::service::{Backup, BeginError, PointError};
pub use self::standbys::has_successor;
pub use self::store::Store;
pub use self::store::url_mark::forget_backup;
pub use self::verify::{Verified, verify};
