//! Tells which purges had ended on this node before its process began. Their data cannot be in its memory, so a status
//! that asks about them again must not clear the modules' logs.

use std::sync::atomic::{AtomicU64, Ordering};

use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::Clock;
use phalanx_journal::Journal;

#[derive(Debug)]
pub(super) struct EarlierPurges {
    started_us: i64,
    /// For each shard, the position up to which the journal was purged at the start. A shard without a log held nothing.
    purged: Vec<AtomicU64>,
}

impl EarlierPurges {
    pub(super) fn new(journal: &Journal, shards: u32, clock: &dyn Clock) -> Self {
        let purged = |shard| match journal.last_purge(shard) {
            Some(last) if journal.has_purged(shard, last.position) => last.position,
            None if matches!(journal.log_bounds(shard), Ok(None)) => u64::MAX,
            _ => 0,
        };
        Self {
            started_us: clock.now().as_microsecond(),
            purged: (0..shards).map(purged).map(AtomicU64::new).collect(),
        }
    }

    /// Notes that this process has work left on a purge of the shard.
    pub(super) fn note_unfinished(&self, shard: ShardId) {
        if let Some(purged) = self.purged.get(shard as usize) {
            purged.store(0, Ordering::Relaxed);
        }
    }

    pub(super) fn contains(&self, journal: &Journal, shard: ShardId, position: u64) -> bool {
        let (purged, last) = (self.purged.get(shard as usize), journal.last_purge(shard));
        purged.is_some_and(|it| it.load(Ordering::Relaxed) >= position)
            && last.is_some_and(|it| it.time_us < self.started_us)
    }
}
