//! State shared between the journal's callers and its writer.
//!
//! Lock order: a shard's log, then the queue.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use phalanx_actors::names::ShardId;
use phalanx_actors::replay::builds::Builds;
use phalanx_actors::replay::cache::FoldCache;
use phalanx_actors::replay::ports::JournalError;
use tokio::sync::Notify;

use super::disk_monitor::SpaceFlags;
use super::due_snapshots::DueSnapshots;
use super::expiry_clock::ExpiryClock;
use super::queue::{Queue, Taken};
use super::shard::Shard;
use super::writer::Writer;
use crate::disk::rocks_errors::is_bad_sector;
use crate::disk::wal;
use crate::format::disk::{Disk, DiskError};
use crate::format::entries::Damage;
use crate::format::types::FatalHook;

pub(crate) struct Shared {
    pub(crate) disk: Box<dyn Disk>,
    pub(crate) clock: Arc<ExpiryClock>,
    pub(crate) shards: Vec<Shard>,
    pub(crate) queue: Queue,
    pub(crate) builds: Builds,
    pub(crate) folds: Arc<FoldCache>,
    pub(crate) due_snapshots: DueSnapshots,
    /// Wakes the task that purges.
    pub(crate) purge_wanted: Notify,
    pub(crate) space_flags: SpaceFlags,
    /// Free space below which commands are refused.
    pub(crate) reserve_bytes: u64,
    pub(crate) fatal: FatalHook,
    pub(crate) log_cache_bytes: usize,
    pub(crate) retention_us: i64,
    pub(crate) writer: Writer,
    /// Whether callers do the writer's work on their own threads.
    pub(crate) inline: bool,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared")
            .field("disk", &self.disk)
            .finish_non_exhaustive()
    }
}

impl Shared {
    pub(crate) fn shard(&self, shard: ShardId) -> Option<&Shard> {
        self.shards.get(usize::try_from(shard).ok()?)
    }

    /// Returns the shard, or an error if it is out of service.
    pub(crate) fn readable(&self, shard: ShardId) -> Result<&Shard, JournalError> {
        let found = self.replicated(shard)?;
        found.health()?;
        Ok(found)
    }

    /// Returns the shard, or an error if its Raft group must not use the log and the vote.
    pub(crate) fn replicated(&self, shard: ShardId) -> Result<&Shard, JournalError> {
        let found = self.shard(shard).ok_or_else(|| {
            JournalError::Io(Arc::new(NoSuchShard {
                shard,
                shards: self.shards.len(),
            }))
        })?;
        found.log_health()?;
        Ok(found)
    }

    /// Position number of the last indexed event.
    pub(crate) fn indexed(&self, shard: ShardId) -> Option<u64> {
        Some(*self.shard(shard)?.indexed.borrow())
    }

    pub(crate) fn is_full(&self) -> bool {
        self.space_flags.full.load(Ordering::Relaxed)
    }

    /// Drains the write queue on this thread if `inline` is set, unless `Disk::defers_work` is true.
    pub(crate) fn drain_inline(&self) {
        if self.inline && !self.disk.defers_work() {
            self.drain();
        }
    }

    /// Drains the write queue on this thread, even if `Disk::defers_work` is true.
    pub(crate) fn drain(&self) {
        let mut taken = Taken::default();
        while self.queue.take_inline(&mut taken) {
            self.writer.run_inline(self, &mut taken);
            self.queue.drained_inline();
        }
    }
}

impl Shard {
    /// Converts a read error, and [reports](Self::corrupt) it if it is damage. A bad sector counts as damage
    /// only if the replica is replaceable; otherwise it is better to keep serving the readable rows.
    pub(crate) fn read_failed(&self, what: impl Into<String>, error: DiskError) -> JournalError {
        let reason = match error {
            DiskError::Corrupt(reason) => reason,
            error => {
                let text = error.to_string();
                if !is_bad_sector(&text) || !self.is_replaceable.load(Ordering::Relaxed) {
                    return JournalError::Io(error.into_source());
                }
                text
            }
        };
        let what = wal::named_file(&reason).unwrap_or_else(|| what.into());
        self.corrupt(what, reason)
    }

    pub(crate) fn damaged(&self, damage: Damage) -> JournalError {
        self.corrupt(damage.what, damage.reason)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("shard {shard} does not exist; there are {shards}")]
pub(crate) struct NoSuchShard {
    pub(crate) shard: ShardId,
    pub(crate) shards: usize,
}
