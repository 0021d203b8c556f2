//! Discards replicas, and frees the space of discarded rows and expired idempotency keys.

use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Clock as _, JournalError};

use super::queue::{LogWork, LogWorkKind};
use super::shard::Shard;
use super::shared::Shared;
use crate::Journal;
use crate::format::disk::{DiskError, ReclaimStep, Swept};
use crate::format::types::{Done, RetainedState, StorageFailure};

/// Rewriting files must leave `reserve_bytes / HEADROOM_DIVISOR` free. Replication already pauses when a quarter of
/// the reserve is left, so there is still room to reclaim space at that point.
const HEADROOM_DIVISOR: u64 = 8;

impl Journal {
    /// Takes an intact shard out of service so that it can be [discarded](Self::discard). Its Raft group must
    /// have stopped.
    pub fn release(&self, shard: ShardId) {
        if let Some(state) = self.0.shared.shard(shard) {
            state.release();
        }
    }

    /// Deletes all of a damaged shard's data except `kept`. Once `done` reports success, the shard is empty
    /// and writable. The caller must ensure that no Raft membership still relies on this replica. A crash
    /// during the discard leaves the shard damaged.
    ///
    /// `done` gets an error if the shard is not damaged. It also gets one if damage prevents verifying the
    /// deletion, and the shard then stays out of service.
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

    /// Marks a shard as damaged. Call this if `release` took the shard out of service, but discarding its data failed.
    pub fn abort_release(&self, shard: ShardId) {
        if let Some(state) = self.0.shared.shard(shard) {
            state.abort_release();
        }
    }

    /// Why a shard is out of service. Returns `None` if it is healthy, or if [`Self::release`] took it out of service
    /// on purpose.
    pub fn fault(&self, shard: ShardId) -> Option<JournalError> {
        self.0.shared.shard(shard)?.fault()
    }

    /// Takes one blocking step towards freeing the space of discarded replicas. Does nothing while any shard is out of
    /// service, or while a purge is overwriting rows. Errors do not take any shard out of service.
    pub fn reclaim(&self) -> Result<ReclaimStep, JournalError> {
        let shared = &self.0.shared;
        let purger = self.0.purger.lock();
        if purger.is_writing() {
            return Ok(ReclaimStep::Blocked);
        }
        let failed = |error: DiskError| JournalError::Io(error.into_source());
        let room = shared.room_bytes().map_err(failed)?;
        let ends = || shared.settled_ends();
        shared.disk.reclaim(room, &ends).map_err(failed)
    }

    /// Runs one blocking step of a sweep that removes expired idempotency keys. Pass an empty `from` to
    /// start. Returns `None` when the sweep is complete, or was ended early by damage. Errors do not take any
    /// shard out of service.
    #[doc(hidden)]
    pub fn sweep_keys(&self, from: &[u8]) -> Result<Option<Swept>, JournalError> {
        let shared = &self.0.shared;
        // Hold the lock to keep purging and reclaiming from competing for the free space.
        let _in_turn = self.0.purger.lock();
        if shared.settled_ends().is_none() {
            return Ok(None);
        }
        let now_us = shared.clock.now().as_microsecond();
        let sweep = |room: u64| shared.disk.sweep_keys(from, now_us, room);
        let swept = shared.room_bytes().and_then(sweep);
        swept.map_err(|error| JournalError::Io(error.into_source()))
    }
}

impl Shared {
    /// The disk space available for rewriting files.
    pub(crate) fn room_bytes(&self) -> Result<u64, DiskError> {
        let free = self.disk.free_bytes()?;
        Ok(free.saturating_sub(self.reserve_bytes / HEADROOM_DIVISOR))
    }

    /// For each shard, returns the log index below which all entries are committed and on disk. Returns `None` while
    /// any shard is out of service.
    pub(crate) fn settled_ends(&self) -> Option<Vec<u64>> {
        let end = |shard: &Shard| {
            shard.health().ok()?;
            Some(shard.log.lock().settled_end())
        };
        self.shards.iter().map(end).collect()
    }
}
