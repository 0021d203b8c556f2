//! The SQLite back end: one file per node, with checksums against corruption.

pub(crate) mod ahead;
pub(crate) mod alarm;
pub(crate) mod check;
pub(crate) mod checksums;
pub(crate) mod commit_digest;
pub(crate) mod disk_quota;
pub(crate) mod file;
pub(crate) mod list_slots;
pub(crate) mod update;
mod vacuum;
