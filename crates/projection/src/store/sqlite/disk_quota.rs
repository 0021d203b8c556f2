//! Limits the disk space that the read-model file may use.
//!
//! Read models share the journal's disk and, unlike the journal, can be rebuilt. So their writes pause while there is
//! still space for commands, and background rebuilds pause earlier than the views that serve queries. A pause is
//! logged once, and `pause_reason` reports it. This module frees no space; writing resumes by itself once there is
//! enough. Invariant: read-model writes never cause a node to reject commands.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::replay::ports::{DiskSpace, Journal};
use tokio::time::Instant;

use super::file::{log_length, log_of};
use crate::state::build::Build;

/// Writes to the serving views pause when free disk space falls below this multiple of `journal.reserve_free_bytes`.
const LIVE_RESERVES: u64 = 2;
/// Rebuilds pause when free disk space falls below this multiple of `journal.reserve_free_bytes`.
const REBUILD_RESERVES: u64 = 3;

/// Writing pauses at this WAL size. The WAL keeps growing while a long read, such as the startup check, prevents its
/// reset.
const MAX_WAL_BYTES: u64 = 1 << 30;

/// How long a free-space reading is cached.
pub(crate) const CACHE_TTL: Duration = Duration::from_millis(100);

/// Decides whether there is enough disk space for read models to grow.
#[derive(Debug)]
pub(crate) struct DiskQuota {
    journal: Arc<dyn Journal>,
    log: PathBuf,
    quotas: Mutex<Quotas>,
}

#[derive(Debug)]
struct Quotas {
    at: Option<Instant>,
    live: Quota,
    rebuilds: Quota,
}

/// A disk quota. Serving views share one, and rebuilds share another.
#[derive(Debug)]
struct Quota {
    /// The quota's name in log messages.
    label: &'static str,
    /// The required free space, as a multiple of the journal's reserve.
    reserves: u64,
    /// Why writing is paused, if it is.
    pause_reason: Option<String>,
}

impl DiskQuota {
    pub(crate) fn new(journal: Arc<dyn Journal>, path: &Path) -> Self {
        let quota = |label, reserves| Quota {
            label,
            reserves,
            pause_reason: None,
        };
        Self {
            journal,
            log: log_of(path),
            quotas: Mutex::new(Quotas {
                at: None,
                live: quota("read models", LIVE_RESERVES),
                rebuilds: quota("rebuilds of read models", REBUILD_RESERVES),
            }),
        }
    }

    /// Returns why writes to `build` are paused, or `None` if it may write.
    pub(crate) fn pause_reason(&self, build: &Build) -> Option<String> {
        self.with_current(|quotas| {
            let quota = if build.is_background() {
                &quotas.rebuilds
            } else {
                &quotas.live
            };
            quota.pause_reason.clone()
        })
    }

    /// Whether space is short enough to pause rebuilds.
    pub(crate) fn is_short(&self) -> bool {
        self.with_current(|quotas| quotas.rebuilds.pause_reason.is_some())
    }

    /// How many more bytes must be free before `bytes` can be written within the rebuild quota. `None` if there is
    /// enough space, or if the free space is unknown.
    pub(crate) fn missing_for(&self, bytes: u64) -> Option<u64> {
        let space = self.journal.disk_space()?;
        let kept = space.reserve_bytes.saturating_mul(REBUILD_RESERVES);
        let missing = kept.saturating_add(bytes).saturating_sub(space.free_bytes);
        (missing > 0).then_some(missing)
    }

    fn with_current<T>(&self, read: impl FnOnce(&Quotas) -> T) -> T {
        let mut quotas = self.quotas.lock();
        if quotas.at.is_none_or(|at| at.elapsed() >= CACHE_TTL) {
            let space = self.journal.disk_space();
            let log_bytes = log_length(&self.log);
            quotas.live.update(space, log_bytes);
            quotas.rebuilds.update(space, log_bytes);
            quotas.at = Some(Instant::now());
        }
        read(&quotas)
    }
}

impl Quota {
    fn update(&mut self, space: Option<DiskSpace>, log_bytes: u64) {
        let pause_reason = if log_bytes > MAX_WAL_BYTES {
            Some(
                "the SQLite write-ahead log has grown too large because of a long-running reader"
                    .to_owned(),
            )
        } else {
            space.and_then(|space| self.space_shortage(space, log_bytes))
        };
        match (&self.pause_reason, &pause_reason) {
            (None, Some(reason)) => phalanx_base::warn!(reason, "{} are paused", self.label),
            (Some(_), None) => phalanx_base::info!("{} have resumed", self.label),
            _ => {}
        }
        self.pause_reason = pause_reason;
    }

    fn space_shortage(&self, space: DiskSpace, log_bytes: u64) -> Option<String> {
        let least = space.reserve_bytes.saturating_mul(self.reserves);
        // To avoid flapping, resuming requires slightly more free space than the threshold for pausing.
        let enough = least.saturating_add(space.reserve_bytes / 8);
        let wanted = if self.pause_reason.is_some() {
            enough
        } else {
            least
        };
        // A checkpoint may grow the file by the size of the WAL.
        (space.free_bytes.saturating_sub(log_bytes) < wanted)
            .then(|| format!("the disk is short of space: {enough} bytes must be free"))
    }
}
