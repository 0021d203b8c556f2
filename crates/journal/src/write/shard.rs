//! The journal's in-memory state per shard: log bounds, a cache of recent entries, and indexing
//! progress. Rejects an append that leaves a gap or overlaps.
//!
//! Invariant: every entry that is not yet on disk or not yet applied is cached, so a reader can
//! fall back to the disk on a cache miss.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use phalanx_actors::format::phase;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::JournalError;
use tokio::sync::watch;

use super::erasures::{ErasureState, Erasures};
use super::queue::ReplicaEpoch;
use crate::format::entries::PositionedEntry;
use crate::format::erasure_rows::ProgressRow;
use crate::format::types::{
    Applied, AppliedRecord, LogBounds, LogEntry, LogPayload, StorageFailure,
};

#[derive(Debug)]
pub(crate) struct Shard {
    pub(crate) id: ShardId,
    pub(crate) log: Mutex<LogState>,
    /// Position number of the last indexed event. Waiters also wake when the shard is taken out of service or reset.
    pub(crate) indexed: watch::Sender<u64>,
    /// Position number of the last event known to be committed. It may be ahead of `indexed`. It never decreases,
    /// except that `release` and `reset` set it to 0.
    pub(crate) committed: watch::Sender<u64>,
    pub(crate) effect_summary: watch::Sender<EffectSummary>,
    pub(crate) erasures: Erasures,
    /// The last applied record that changed the shard's phase (serving, sealed or standby). It may not be indexed yet.
    pub(crate) phase_change: Mutex<Option<Record>>,
    /// Incremented by each discard.
    discards: AtomicU64,
    /// Why the shard must not be served.
    refused: RwLock<Option<JournalError>>,
    /// Whether `refused` is set only because the replica has moved and is being discarded. Changed under
    /// `refused`'s lock.
    is_released: AtomicBool,
    /// Whether full disks leave the shard without a quorum of voters that can append.
    pub(crate) is_short: AtomicBool,
    /// Whether the shard can keep running while this replica is rebuilt.
    pub(crate) is_replaceable: AtomicBool,
    /// Whether the Raft group may keep using the log and the vote after the shard is taken out of service.
    pub(crate) keeps_voting: AtomicBool,
    /// See [`Shard::detached`].
    pub(crate) is_detached: bool,
    pub(crate) is_only_replica: AtomicBool,
    /// See [`crate::Journal::known_damage`].
    pub(crate) damage: Mutex<Option<JournalError>>,
}

impl Shard {
    pub(crate) fn new(id: ShardId, log: LogState, indexed: u64) -> Self {
        Self {
            id,
            log: Mutex::new(log),
            indexed: watch::Sender::new(indexed),
            committed: watch::Sender::new(indexed),
            effect_summary: watch::Sender::new(EffectSummary::NONE),
            erasures: Erasures::default(),
            phase_change: Mutex::default(),
            discards: AtomicU64::new(0),
            refused: RwLock::new(None),
            is_released: AtomicBool::new(false),
            is_short: AtomicBool::new(false),
            is_replaceable: AtomicBool::new(false),
            keeps_voting: AtomicBool::new(false),
            is_detached: false,
            is_only_replica: AtomicBool::new(false),
            damage: Mutex::default(),
        }
    }

    /// A stand-in for the shard `id` that ignores reports of damage. For reads that must not take the real shard
    /// out of service.
    pub(crate) fn detached(id: ShardId) -> Self {
        Self {
            is_detached: true,
            ..Self::new(id, LogState::default(), 0)
        }
    }

    /// Takes the shard out of service, and returns `reason`. Only the first reason is stored.
    pub(crate) fn refuse(&self, reason: JournalError) -> JournalError {
        if self.is_detached {
            return reason;
        }
        let mut refused = self.refused.write();
        let first = refused.is_none();
        if first {
            *refused = Some(reason.clone());
        }
        drop(refused);
        if first {
            phalanx_base::error!(shard = self.id, error = %reason, "this node has taken its replica of the shard out of service");
            self.indexed.send_modify(|_| {});
        }
        reason
    }

    /// Resets the state after a discard; only the vote remains.
    pub(crate) fn reset(&self, blank: LogState) {
        let mut log = self.log.lock();
        let truncations = log.truncations + 1;
        *log = blank;
        log.truncations = truncations;
        let progress = ProgressRow {
            has_leftovers: true,
            ..ProgressRow::default()
        };
        self.erasures.replace(ErasureState::new(progress, None));
        *self.phase_change.lock() = None;
        self.discards.fetch_add(1, Ordering::AcqRel);
        self.indexed.send_replace(0);
        self.committed.send_replace(0);
        self.effect_summary.send_replace(EffectSummary::NONE);
        *self.damage.lock() = None;
        let mut refused = self.refused.write();
        *refused = None;
        self.is_released.store(false, Ordering::Relaxed);
    }

    /// Takes the shard out of service for a discard, without reporting damage.
    pub(crate) fn release(&self) {
        // Reset the committed position, so that feed readers switch to other members' replicas.
        self.committed.send_replace(0);
        let mut refused = self.refused.write();
        self.is_released.store(true, Ordering::Relaxed);
        refused.get_or_insert_with(|| JournalError::Corrupt {
            shard: self.id,
            what: "the replica".to_owned(),
            reason: "it moved to another node, and the local data is being discarded".to_owned(),
        });
        drop(refused);
        self.indexed.send_modify(|_| {});
    }

    /// Makes a shard that `release` took out of service count as damaged.
    pub(crate) fn abort_release(&self) {
        let _refused = self.refused.write();
        self.is_released.store(false, Ordering::Relaxed);
    }

    /// Why the shard is out of service. Returns `None` if it is healthy, or was taken out of service by
    /// `release`.
    pub(crate) fn fault(&self) -> Option<JournalError> {
        let refused = self.refused.read();
        let is_released = self.is_released.load(Ordering::Relaxed);
        refused.clone().filter(|_| !is_released)
    }

    pub(crate) fn epoch(&self) -> ReplicaEpoch {
        ReplicaEpoch {
            shard: self.id,
            number: self.discards.load(Ordering::Acquire),
        }
    }

    /// Fails if the shard is out of service, or if its replica has been discarded since `epoch`.
    pub(crate) fn check_epoch(&self, epoch: ReplicaEpoch) -> Result<(), JournalError> {
        self.health()?;
        if self.epoch() == epoch {
            return Ok(());
        }
        Err(JournalError::Corrupt {
            shard: self.id,
            what: "the replica".to_owned(),
            reason: "it was discarded".to_owned(),
        })
    }

    pub(crate) fn health(&self) -> Result<(), JournalError> {
        self.refused.read().clone().map_or(Ok(()), Err)
    }

    /// Whether the Raft group may use the log and the vote.
    pub(crate) fn log_health(&self) -> Result<(), JournalError> {
        if self.keeps_voting.load(Ordering::Acquire) {
            return Ok(());
        }
        self.health()
    }

    /// `log_health` with the write path's error type.
    pub(crate) fn writable(&self) -> Result<(), StorageFailure> {
        self.log_health().map_err(|reason| StorageFailure::Refused {
            shard: self.id,
            reason: reason.to_string(),
        })
    }
}

pub(crate) fn last_phase_change(records: &[AppliedRecord]) -> Option<&Record> {
    let last = records.iter().rfind(|it| phase::is_change(&it.record));
    last.map(|it| &it.record)
}

/// A summary of committed records that concern effects.
#[derive(Debug, Clone, Copy)]
pub struct EffectSummary {
    /// Position of the newest record's last event.
    pub position: u64,
    /// The earliest timestamp of the summarized records. No timer that they create is queued under an earlier time;
    /// see `queued_at_us`.
    pub oldest_time_us: i64,
}

impl EffectSummary {
    pub(crate) const NONE: Self = Self {
        position: 0,
        oldest_time_us: i64::MAX,
    };
}

#[derive(Debug, Clone)]
pub(crate) struct LogEnd {
    pub(crate) index: u64,
    pub(crate) meta: Bytes,
    pub(crate) last_position: u64,
}

/// The log as callers see it, queued writes included.
#[derive(Debug, Default)]
pub(crate) struct LogState {
    pub(crate) first_index: Option<u64>,
    pub(crate) end: Option<LogEnd>,
    pub(crate) applied: Option<Applied>,
    pub(crate) vote: Option<Bytes>,
    pub(crate) purged: Option<Bytes>,
    /// The number of votes saved so far.
    pub(crate) votes: u64,
    /// How many times the log has been truncated. A write queued before a truncation must not advance `written_end`.
    pub(crate) truncations: u64,
    /// Entries below this index are on disk.
    pub(crate) written_end: u64,
    cache: VecDeque<PositionedEntry>,
    cache_bytes: usize,
}

impl LogState {
    /// Appends entries if they are contiguous, and returns them with their positions.
    pub(crate) fn append(
        &mut self,
        shard: ShardId,
        entries: Vec<LogEntry>,
    ) -> Result<Vec<PositionedEntry>, StorageFailure> {
        let mut next_index = self.end.as_ref().map(|end| end.index + 1);
        let mut last_position = self.last_position();
        let mut positioned = Vec::with_capacity(entries.len());
        for entry in entries {
            if let Some(expected) = next_index
                && expected != entry.index
            {
                return Err(out_of_order(shard, "log index", expected, entry.index));
            }
            next_index = Some(entry.index + 1);
            last_position = position_after(shard, last_position, &entry)?;
            positioned.push(PositionedEntry {
                entry,
                last_position,
            });
        }
        let Some(last) = positioned.last() else {
            return Ok(positioned);
        };
        self.end = Some(LogEnd {
            index: last.entry.index,
            meta: last.entry.meta.clone(),
            last_position,
        });
        let first = positioned.first().map(|first| first.entry.index);
        self.first_index = self.first_index.or(first);
        for positioned in &positioned {
            self.cache_bytes += positioned.entry.weight();
            self.cache.push_back(positioned.clone());
        }
        Ok(positioned)
    }

    /// Drops everything after `end`.
    pub(crate) fn truncate(&mut self, end: Option<LogEnd>) {
        let kept_end = end.as_ref().map_or(0, |end| end.index + 1);
        while let Some(dropped) = self.cache.pop_back_if(|last| last.entry.index >= kept_end) {
            self.cache_bytes = self.cache_bytes.saturating_sub(dropped.entry.weight());
        }
        if end.is_none() {
            self.first_index = None;
        }
        self.end = end;
        self.written_end = self.written_end.min(kept_end);
        self.truncations += 1;
    }

    /// Records that entries below `end` are on disk. `truncations` is the log's truncation count when the write was
    /// queued; if the log has been truncated since, this does nothing.
    pub(crate) fn written(&mut self, end: u64, truncations: u64) {
        if truncations == self.truncations {
            self.written_end = self.written_end.max(end);
        }
    }

    /// Bytes of the entries in memory.
    pub(crate) fn cached_bytes(&self) -> usize {
        self.cache_bytes
    }

    /// Entries below this index are committed and on disk.
    pub(crate) fn settled_end(&self) -> u64 {
        let applied_end = self.applied.as_ref().map_or(0, |applied| applied.index + 1);
        applied_end.min(self.written_end)
    }

    /// Drops old entries while the cache is larger than `limit` bytes.
    pub(crate) fn evict(&mut self, limit: usize) {
        self.evict_down_to(limit, u64::MAX);
    }

    /// Drops the entries below an index, so that readers get their rows from the disk.
    pub(crate) fn evict_below(&mut self, end: u64) {
        self.evict_down_to(0, end);
    }

    fn evict_down_to(&mut self, limit: usize, end: u64) {
        let safe_end = self.settled_end().min(end);
        while self.cache_bytes > limit {
            let old = |first: &mut PositionedEntry| first.entry.index < safe_end;
            let Some(dropped) = self.cache.pop_front_if(old) else {
                return;
            };
            self.cache_bytes = self.cache_bytes.saturating_sub(dropped.entry.weight());
        }
    }

    /// The index at which the cache begins, and the cached entries of `range`, up to about `max_bytes`.
    pub(crate) fn cached(&self, range: &Range<u64>, max_bytes: usize) -> (u64, Vec<LogEntry>) {
        let log_end = self.end.as_ref().map_or(0, |end| end.index + 1);
        let end = range.end.min(log_end);
        let first = self
            .cache
            .front()
            .map_or(log_end, |first| first.entry.index);
        let from = range.start.max(first);
        let skip = usize::try_from(from.saturating_sub(first)).unwrap_or(usize::MAX);
        let take = usize::try_from(end.saturating_sub(from)).unwrap_or(usize::MAX);
        let entries = self.cache.iter().skip(skip).take(take);
        let mut bytes = 0;
        let entries = entries.take_while(|positioned| {
            let is_wanted = bytes <= max_bytes;
            bytes += positioned.entry.weight();
            is_wanted
        });
        (
            first.min(end),
            entries.map(|positioned| positioned.entry.clone()).collect(),
        )
    }

    /// The index and last position of the oldest entry in memory.
    pub(crate) fn oldest_cached(&self) -> Option<(u64, u64)> {
        let oldest = self.cache.front()?;
        Some((oldest.entry.index, oldest.last_position))
    }

    /// What the log's end would be if `index` were its last entry. `None` if that entry is not cached.
    pub(crate) fn cached_end(&self, index: u64) -> Option<LogEnd> {
        let first = self.cache.front()?.entry.index;
        let at = usize::try_from(index.checked_sub(first)?).ok()?;
        self.cache.get(at).map(|positioned| LogEnd {
            index,
            meta: positioned.entry.meta.clone(),
            last_position: positioned.last_position,
        })
    }

    pub(crate) fn bounds(&self) -> Option<LogBounds> {
        let end = self.end.as_ref()?;
        Some(LogBounds {
            first_index: self.first_index.unwrap_or(end.index),
            last_index: end.index,
            last_meta: end.meta.clone(),
        })
    }

    pub(crate) fn last_position(&self) -> u64 {
        self.end.as_ref().map_or(0, |end| end.last_position)
    }
}

/// The entry's last position. Fails unless its records directly follow `position`.
fn position_after(
    shard: ShardId,
    mut position: u64,
    entry: &LogEntry,
) -> Result<u64, StorageFailure> {
    let LogPayload::Records(records) = &entry.payload else {
        return Ok(position);
    };
    for record in records.iter() {
        let expected = position + 1;
        if record.first_position != expected {
            let got = record.first_position;
            return Err(out_of_order(shard, "position", expected, got));
        }
        position += u64::from(record.event_count);
    }
    Ok(position)
}

fn out_of_order(shard: ShardId, what: &'static str, expected: u64, got: u64) -> StorageFailure {
    StorageFailure::OutOfOrder {
        shard,
        what,
        expected,
        got,
    }
}
