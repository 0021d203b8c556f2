//! Background maintenance of the data directory: scrubbing, purging, refreshing snapshots, sampling states,
//! reserving disk space, catching up after the directory was copied, and restarting to rebuild an index.

pub(super) mod ballast;
pub(super) mod clock_file;
pub(super) mod copied;
pub(super) mod expired_keys;
pub(super) mod lease;
pub(super) mod purge;
pub(super) mod reclaim;
pub(super) mod restart;
pub(super) mod scrub;
pub(super) mod snapshots;
pub(super) mod states;
