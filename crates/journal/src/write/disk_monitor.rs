//! Monitors free space so that the log never hits a full disk. It reports when the journal is full,
//! and when most of the reserve is used up too.
//!
//! Invariant: the journal counts as full before the disk is. The remaining space, called the reserve, is kept for
//! votes, Raft's own entries and RocksDB's files.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::format::disk::Disk;

/// The longest time between free-space checks.
const INTERVAL_NS: u64 = 100_000_000;
/// Free space is also checked early, once this many bytes have been written since the last check, or
/// `reserve_bytes / INTERVAL_OF_RESERVE` bytes if that is less.
const INTERVAL_BYTES: usize = 8 << 20;
const INTERVAL_OF_RESERVE: u64 = 16;

/// Free-space flags, shared with the journal's callers.
#[derive(Debug, Default)]
pub(crate) struct SpaceFlags {
    /// Less than the reserve is free.
    pub(crate) full: AtomicBool,
    /// Set when free space falls below a quarter of the reserve, and cleared when it is back at half.
    pub(crate) reserve_low: AtomicBool,
}

/// Decides when to check free space and whether the journal counts as full.
#[derive(Debug)]
pub(crate) struct DiskMonitor {
    reserve_bytes: u64,
    checked_ns: Option<u64>,
    bytes_since: usize,
}

impl DiskMonitor {
    pub(crate) fn new(reserve_bytes: u64) -> Self {
        Self {
            reserve_bytes,
            checked_ns: None,
            bytes_since: 0,
        }
    }

    pub(crate) fn wrote(&mut self, bytes: usize) {
        self.bytes_since = self.bytes_since.saturating_add(bytes);
    }

    /// Checks free space if due, and updates the flags.
    pub(crate) fn check(&mut self, disk: &dyn Disk, now_ns: u64, space_flags: &SpaceFlags) {
        let due = self
            .checked_ns
            .is_none_or(|at| now_ns.saturating_sub(at) >= INTERVAL_NS);
        let part = usize::try_from(self.reserve_bytes / INTERVAL_OF_RESERVE).unwrap_or(usize::MAX);
        let wrote_enough = self.bytes_since >= INTERVAL_BYTES.min(part);
        if self.reserve_bytes == 0 || !(due || wrote_enough) {
            return;
        }
        self.checked_ns = Some(now_ns);
        self.bytes_since = 0;
        let free = match disk.free_bytes() {
            Ok(free) => free,
            Err(error) => {
                phalanx_base::warn!(%error, "failed to read the free space");
                return;
            }
        };
        let was_spent = space_flags.reserve_low.load(Ordering::Relaxed);
        let left = self.reserve_bytes / if was_spent { 2 } else { 4 };
        let is_spent = free < left;
        if is_spent != was_spent {
            space_flags.reserve_low.store(is_spent, Ordering::Relaxed);
            if is_spent {
                phalanx_base::error!(
                    free,
                    "most of the reserve is used up, so the disk is almost full; replication is paused for shards \
                     that can run without this replica"
                );
            } else {
                phalanx_base::info!(
                    free,
                    "disk space is available again; replication resumes for all shards"
                );
            }
        }
        let was_full = space_flags.full.load(Ordering::Relaxed);
        let is_full = free < self.threshold(was_full);
        if is_full != was_full {
            space_flags.full.store(is_full, Ordering::Relaxed);
            let reserve = self.reserve_bytes;
            if is_full {
                phalanx_base::error!(
                    free,
                    reserve,
                    "free disk space is below the reserve; commands are refused until space is freed"
                );
            } else {
                phalanx_base::info!(
                    free,
                    reserve,
                    "disk space is available again; accepting commands"
                );
            }
        }
    }

    /// The free space below which the disk counts as full. While it is full, the threshold is an eighth
    /// higher, to avoid flapping.
    fn threshold(&self, was_full: bool) -> u64 {
        let margin = if was_full { self.reserve_bytes / 8 } else { 0 };
        self.reserve_bytes.saturating_add(margin)
    }
}
