//! A shard's erasures in memory: how far this replica has purged, and which streams are hidden. Reads of a hidden
//! stream return stubs, although the disk may still hold its records. Claims are likewise read as a purge will leave them.
//!
//! Invariant: an erased stream is hidden before the committed position reaches its tombstone. It stays hidden until a
//! purge has replaced its rows with stubs. If no stream is hidden, the cost to a read is three atomic loads.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::RwLock;
use phalanx_actors::format::erasure::claims::ClaimFilter;
use phalanx_actors::format::erasure::{self, Purge};
use phalanx_actors::format::record::Record;
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::ports::JournalError;
use tokio::sync::watch;

use crate::format::erasure_rows::{LastPurge, Marker, ProgressRow};
use crate::format::types::AppliedRecord;

/// The sentinel position of a stream that no purge record lists yet.
const UNLISTED: u64 = u64::MAX;

/// Maps the hash of a stream's name to the position of the purge record that lists the stream.
///
/// It uses a randomly keyed 128-bit hash, because clients choose the ids and a collision would redact the
/// wrong stream.
#[derive(Debug, Default)]
pub(crate) struct StreamSet {
    hashers: [RandomState; 2],
    positions: BTreeMap<[u64; 2], u64>,
}

impl StreamSet {
    fn hash(&self, stream: &StreamName) -> [u64; 2] {
        self.hashers.each_ref().map(|keys| keys.hash_one(stream))
    }

    pub(crate) fn get(&self, stream: &StreamName) -> Option<u64> {
        self.positions.get(&self.hash(stream)).copied()
    }

    /// Sets the position of the stream's purge record, and returns the position that it replaces, if any.
    pub(crate) fn insert(&mut self, stream: &StreamName, position: u64) -> Option<u64> {
        let hash = self.hash(stream);
        self.positions.insert(hash, position)
    }

    fn remove(&mut self, stream: &StreamName) -> Option<u64> {
        let hash = self.hash(stream);
        self.positions.remove(&hash)
    }
}

/// This replica's progress in purging erased streams.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PurgeProgress {
    /// Erased streams that no purge record lists.
    pub awaiting: u64,
    /// The number of streams that a purge record lists but this replica has not purged yet.
    pub purging: u64,
    /// Position of the newest completed purge record.
    pub(crate) purged_through: u64,
    /// Log entries that the current purge has scanned. Equals `total_entries` during the clean-up that follows the
    /// scan.
    pub scanned_entries: u64,
    /// Log entries to scan; 0 if no purge is under way.
    pub total_entries: u64,
}

/// What [`Erasures`] holds under its lock.
#[derive(Debug, Default)]
pub(crate) struct ErasureState {
    hidden: StreamSet,
    claims: ClaimFilter,
    /// The position of the newest purge record with a part for the claims. No sequence number exceeds its record's
    /// position, so this is above those that purges have removed.
    claim_floor: u64,
    /// How many hidden streams are [`UNLISTED`].
    awaiting: u64,
    last_purge: Option<LastPurge>,
    progress: ProgressRow,
}

impl ErasureState {
    pub(crate) fn new(progress: ProgressRow, last_purge: Option<LastPurge>) -> Self {
        Self {
            progress,
            last_purge,
            ..Self::default()
        }
    }

    /// Hides a stream that no purge record lists yet.
    pub(crate) fn erase(&mut self, stream: &StreamName) {
        if self.hidden.insert(stream, UNLISTED) != Some(UNLISTED) {
            self.awaiting += 1;
        }
    }

    /// Hides what the purge record at `position` removes, until it is carried out.
    pub(crate) fn add_purge(&mut self, purge: &Purge, position: u64) {
        let Some(claims) = &purge.claims else {
            return;
        };
        self.claim_floor = self.claim_floor.max(position);
        if position > self.progress.purged {
            self.claims.add(claims, position);
        }
        for stream in &purge.streams {
            self.list(stream, position);
        }
    }

    fn list(&mut self, stream: &StreamName, position: u64) {
        // An index rebuild reapplies purge records that were already carried out. Do not hide their streams.
        let before = match position > self.progress.purged {
            true => self.hidden.insert(stream, position),
            false => self.hidden.remove(stream),
        };
        if before == Some(UNLISTED) {
            self.awaiting = self.awaiting.saturating_sub(1);
        }
    }
}

/// One shard's erasures. Lock order: the shard's `log` first, then `state`.
#[derive(Debug, Default)]
pub(crate) struct Erasures {
    state: RwLock<ErasureState>,
    is_hiding: AtomicBool,
    /// Whether the shard has ever had an erasure.
    has_any: AtomicBool,
    /// Incremented whenever a completed purge removes streams from the hidden set.
    releases: AtomicU64,
    /// Position number of the newest applied record that concerns erasure.
    pub(crate) newest: watch::Sender<u64>,
    /// Set when `has_purged` finds that the database files may still hold rows of a discarded replica.
    pub(crate) wants_clean_up: AtomicBool,
}

impl Erasures {
    /// Replaces the state, at startup or after a discard.
    pub(crate) fn replace(&self, state: ErasureState) {
        self.change(|known| {
            self.releases.fetch_add(1, Ordering::SeqCst);
            *known = state;
        });
    }

    fn change(&self, change: impl FnOnce(&mut ErasureState)) {
        let mut state = self.state.write();
        change(&mut state);
        let is_hiding = !state.hidden.positions.is_empty() || !state.claims.is_empty();
        let has_any = is_hiding || state.last_purge.is_some();
        self.has_any.store(has_any, Ordering::SeqCst);
        self.is_hiding.store(is_hiding, Ordering::SeqCst);
    }

    /// Applies committed records. Returns whether a purge record is among them.
    pub(crate) fn track(&self, records: &[AppliedRecord]) -> bool {
        let mut has_purge = false;
        for AppliedRecord { record, index, .. } in records {
            let Some(marker) = Marker::of(record) else {
                continue;
            };
            let position = record.first_position;
            self.change(|state| match marker {
                Marker::Stub if state.hidden.get(&record.stream).is_some() => {}
                Marker::Stub | Marker::Tombstone => state.erase(&record.stream),
                Marker::Purge(purge) => {
                    state.add_purge(&purge, position);
                    state.last_purge = Some(LastPurge {
                        position,
                        index: *index,
                        time_us: record.time_us,
                    });
                    has_purge = true;
                }
            });
            self.newest.send_replace(position);
        }
        has_purge
    }

    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::SeqCst)
    }

    pub(crate) fn is_hidden(&self, stream: &StreamName) -> bool {
        self.is_hiding.load(Ordering::SeqCst) && self.state.read().hidden.get(stream).is_some()
    }

    /// Whether a purge record lists the stream, whose tombstone is at this position.
    pub(crate) fn is_listed(&self, stream: &StreamName, tombstone: u64) -> bool {
        let state = self.state.read();
        state.last_purge.is_some_and(|it| it.position > tombstone)
            && state.hidden.get(stream) != Some(UNLISTED)
    }

    /// Runs `read`, and replaces the records of hidden streams with stubs. Retries if a purge completed meanwhile,
    /// because `read` may have returned unredacted records of a stream that is now no longer hidden.
    pub(crate) fn hiding(
        &self,
        mut read: impl FnMut() -> Result<Vec<Record>, JournalError>,
    ) -> Result<Vec<Record>, JournalError> {
        loop {
            let releases = self.releases.load(Ordering::SeqCst);
            let mut records = read()?;
            if self.is_hiding.load(Ordering::SeqCst) {
                self.hide(&mut records)?;
            }
            if self.releases.load(Ordering::SeqCst) == releases {
                return Ok(records);
            }
        }
    }

    fn hide(&self, records: &mut [Record]) -> Result<(), JournalError> {
        let state = self.state.read();
        let failed = |error| JournalError::Io(Arc::new(error));
        for record in &mut *records {
            if let Some(redacted) = state.claims.redact(record).map_err(failed)? {
                *record = redacted;
            }
        }
        // Look up once per stream, not per record. This path is hot, because in a shard with regular erasures
        // some stream is nearly always hidden.
        for run in records.chunk_by_mut(|a, b| a.stream == b.stream) {
            if (run.first()).is_none_or(|first| state.hidden.get(&first.stream).is_none()) {
                continue;
            }
            for record in run {
                *record = erasure::stub(record).map_err(failed)?;
            }
        }
        Ok(())
    }

    pub(crate) fn claim_floor(&self) -> u64 {
        self.state.read().claim_floor
    }

    pub(crate) fn last_purge(&self) -> Option<LastPurge> {
        self.state.read().last_purge
    }

    pub(crate) fn progress(&self) -> ProgressRow {
        self.state.read().progress
    }

    /// Updates the purge progress, and stops hiding the streams that are now purged. Their old records must
    /// already have been evicted from the log cache.
    pub(crate) fn set_progress(&self, progress: ProgressRow) {
        self.change(|state| {
            if progress.purged > state.progress.purged {
                self.releases.fetch_add(1, Ordering::SeqCst);
                let positions = &mut state.hidden.positions;
                positions.retain(|_, listed_at| *listed_at > progress.purged);
                state.claims.release(progress.purged);
            }
            state.progress = progress;
        });
    }

    pub(crate) fn summary(&self) -> PurgeProgress {
        let state = self.state.read();
        let progress = state.progress;
        let due = state.last_purge.filter(|it| it.position > progress.purged);
        let (scanned_entries, total_entries) = match (progress.scan, due) {
            (Some(scan), _) => (scan.next, scan.until.index + 1),
            (None, Some(due)) if progress.redacted >= due.position => {
                (due.index + 1, due.index + 1)
            }
            (None, Some(due)) => (0, due.index + 1),
            (None, None) => (0, 0),
        };
        PurgeProgress {
            awaiting: state.awaiting,
            purging: (state.hidden.positions.len() as u64).saturating_sub(state.awaiting),
            purged_through: progress.purged,
            scanned_entries,
            total_entries,
        }
    }
}
