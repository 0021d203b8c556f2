//! The journal's calls for discarding a replica and freeing its space.

use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::JournalError;

use super::queue::{LogWork, LogWorkKind};
use super::shard::Shard;
use crate::journal::Journal;
use crate::journal::format::disk::{DiskError, ReclaimStep};
use crate::journal::format::types::{Done, RetainedState, StorageFailure};

/// Reclaiming leaves one part in so many of the reserve free. A full node stops following at a quarter, and
/// must still be able to free space then.
const HEADROOM_DIVISOR: u64 = 8;

impl Journal {
    /// Refuses an intact shard so that it can be [discarded](Self::discard). Its group must have stopped.
    pub(crate) fn release(&self, shard: ShardId) {
        if let Some(state) = self.0.shared.shard(shard) {
            state.release();
        }
    }

    /// Throws everything of a damaged shard away but for this; when `done` says so, the shard is
    /// blank and may be written again. The caller must know that no membership counts on it any
    /// more. A crash meanwhile leaves the shard damaged.
    ///
    /// `done` fails, and the shard stays refused, when it is not damaged, or when its damage keeps the
    /// disk from showing that nothing is left.
    pub fn discard(&self, shard: ShardId, kept: RetainedState, done: Done) {
        let shared = &self.0.shared;
        if !self.is_damaged(shard) {
            return done(Err(StorageFailure::Refused {
                shard,
                reason: "only a damaged shard can be discarded".to_owned(),
            }));
        }
        self.set_keeps_voting(shard, false);
        let queued = shared.queue.push_log(LogWork {
            shard,
            truncations: 0,
            kind: LogWorkKind::Discard(kept),
            done,
        });
        if let Err(work) = queued {
            (work.done)(Err(StorageFailure::Closed));
        }
        shared.drain_inline();
    }

    /// Makes a released shard whose discard has failed count as damaged.
    pub(crate) fn abort_release(&self, shard: ShardId) {
        if let Some(state) = self.0.shared.shard(shard) {
            state.abort_release();
        }
    }

    /// Why a shard is refused, unless it is only [released](Self::release).
    pub(crate) fn fault(&self, shard: ShardId) -> Option<JournalError> {
        self.0.shared.shard(shard)?.fault()
    }

    /// Takes one step towards freeing the space of discarded replicas, which blocks. Does nothing while a
    /// shard is refused. An error refuses no shard.
    pub(crate) fn reclaim(&self) -> Result<ReclaimStep, JournalError> {
        let shared = &self.0.shared;
        let failed = |error: DiskError| JournalError::Io(error.into_source());
        let free = shared.disk.free_bytes().map_err(failed)?;
        let room = free.saturating_sub(shared.reserve_bytes / HEADROOM_DIVISOR);
        let ends = || -> Option<Vec<u64>> { shared.shards.iter().map(settled_end).collect() };
        shared.disk.reclaim(room, &ends).map_err(failed)
    }
}

/// Entries below this index are committed and on disk.
fn settled_end(shard: &Shard) -> Option<u64> {
    shard.health().ok()?;
    let log = shard.log.lock();
    let applied_end = log.applied.as_ref().map_or(0, |applied| applied.index + 1);
    Some(applied_end.min(log.written_end))
}
