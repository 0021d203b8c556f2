//! Writes the high-water mark, which records how far each shard's log has been synced.
//!
//! An advance is synced lazily, since a mark that lags is safe. Any other change is synced at once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::Clock as _;

use super::Pending;
use crate::format::disk::DiskError;
use crate::format::mark::{Marks, SLOTS, ShardMark};
use crate::write::shared::Shared;

/// How long a written high-water mark may stay unsynced.
pub(super) const MARK_SYNC_INTERVAL: Duration = Duration::from_secs(2);

struct State {
    marks: Marks,
    synced_ns: u64,
}

/// The high-water marks of all shards, shared by the writer's threads.
pub(super) struct MarkWriter {
    state: Mutex<State>,
    /// Whether the mark has been written since `sync_when_due` last synced it.
    dirty: AtomicBool,
}

impl MarkWriter {
    pub(super) fn new(marks: Marks) -> Self {
        Self {
            state: Mutex::new(State {
                marks,
                synced_ns: 0,
            }),
            dirty: AtomicBool::new(false),
        }
    }

    pub(super) fn is_dirty(&self) -> bool {
        self.dirty.load(Ordering::Relaxed)
    }

    /// Advances the high-water marks past synced writes.
    pub(super) fn advance(&self, shared: &Shared, synced: &[Pending]) -> Result<(), DiskError> {
        let mut state = self.state.lock();
        for pending in synced {
            if let Some(mark) = state.marks.shards.get_mut(pending.shard) {
                advance_mark(mark, pending);
            }
        }
        self.write(shared, &mut state.marks)
    }

    /// Changes a shard's high-water mark. Writes and syncs the two on-disk copies one after the other.
    pub(super) fn set(
        &self,
        shared: &Shared,
        shard: ShardId,
        change: impl FnOnce(&mut ShardMark),
    ) -> Result<(), DiskError> {
        let mut state = self.state.lock();
        let at = usize::try_from(shard).unwrap_or(usize::MAX);
        if let Some(mark) = state.marks.shards.get_mut(at) {
            change(mark);
        }
        for _ in 0..SLOTS {
            self.write(shared, &mut state.marks)?;
            shared.disk.sync_mark()?;
            state.marks.synced();
        }
        Ok(())
    }

    /// Syncs a changed mark, at most once in [`MARK_SYNC_INTERVAL`].
    pub(super) fn sync_when_due(&self, shared: &Shared) -> Result<(), DiskError> {
        if !self.is_dirty() {
            return Ok(());
        }
        // If the lock is taken, skipping is safe, because the thread that holds it calls this function
        // afterwards.
        let Some(mut state) = self.state.try_lock() else {
            return Ok(());
        };
        let now = shared.clock.monotonic_ns();
        if Duration::from_nanos(now.saturating_sub(state.synced_ns)) < MARK_SYNC_INTERVAL {
            return Ok(());
        }
        state.synced_ns = now;
        self.dirty.store(false, Ordering::Relaxed);
        let synced = shared.disk.sync_mark();
        state.marks.synced();
        synced
    }

    fn write(&self, shared: &Shared, marks: &mut Marks) -> Result<(), DiskError> {
        marks.generation += 1;
        let bytes = marks.seal().map_err(DiskError::io)?;
        shared.disk.write_mark(marks.slot, &bytes)?;
        self.dirty.store(true, Ordering::Relaxed);
        Ok(())
    }
}

fn advance_mark(mark: &mut ShardMark, pending: &Pending) {
    if let Some(first) = pending.first
        && mark.first == 0
    {
        mark.first = first + 1;
    }
    if let Some(end) = pending.end {
        mark.end = end;
        if end == 0 {
            mark.first = 0;
        }
    }
    mark.votes = pending.vote.unwrap_or(mark.votes);
}
