//! Brings a stream's snapshots up to date from the journal, in small steps and without an actor. Every
//! replica does this for itself, so that it already has snapshots if it becomes the leader.
//!
//! Invariants: historical snapshots are added in order, so a refresh can resume from the last usable one. A refresh
//! never starts from a snapshot that another code version wrote. Instead, it replays the events that such a
//! snapshot covers, and replaces the snapshot.

use std::fmt::{self, Debug};
use std::sync::Arc;

use super::builds::SnapshotOrigin;
use super::fold::{CHUNK, LoadError, Replayed, check_not_erased, guarded};
use super::metrics::{refreshed_events, state_differences};
use super::ports::{self, Journal, JournalError};
use super::rules::Rules;
use super::snapshots::ends_in;
use super::verify::has_hash;
use crate::api::names::{ShardId, StreamName};
use crate::format::modules::revision_of;
use crate::format::record::Record;

/// If older code wrote a snapshot that covers at most this many events, it is ignored and the events are replayed.
#[doc(hidden)]
pub const SHORT_STREAM_EVENTS: u64 = 1024;
/// The minimum distance between historical snapshots, in snapshot intervals. It is larger for large states.
const PAST_INTERVALS: u64 = 4;
/// The storage budget for historical snapshots, per event. Large states are saved less often.
const PAST_BYTES_PER_EVENT: u64 = 32;

/// Counts an aggregate for which new code computes a different state, although the state version is unchanged.
#[doc(hidden)]
pub fn count_state_difference() {
    state_differences().increment(1);
}

/// Why a refresh failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RefreshError {
    /// The journal cannot be read, or an event cannot be folded.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// This binary folds the events differently from the one that stored them. The snapshots now hold this binary's
    /// states.
    #[error(
        "the state after event {sequence} differs from the state recorded with it; run `phalanx verify`, and raise \
         STATE_SCHEMA_VERSION if the change is intended"
    )]
    Diverged {
        /// The first event after which a difference was seen.
        sequence: u64,
    },
    /// The state does not round-trip.
    #[error("the state after event {sequence} cannot be stored: {reason}")]
    Unstorable {
        /// The sequence number of the last event folded into the state.
        sequence: u64,
        /// The encoder's or domain code's error.
        reason: String,
    },
}

impl From<JournalError> for RefreshError {
    fn from(error: JournalError) -> Self {
        Self::Load(error.into())
    }
}

/// An incremental refresh of one stream.
pub trait SnapshotRefresh: Debug + Send {
    /// Does a bounded amount of work, which may wait for the disk. Returns whether more remains.
    ///
    /// # Errors
    /// See [`RefreshError`]. No further step may follow.
    fn step(&mut self, journal: &dyn Journal) -> Result<bool, RefreshError>;
}

#[derive(Debug)]
pub struct Target {
    pub shard: ShardId,
    pub stream: StreamName,
    /// The sequence number that the stream is known to have reached.
    pub sequence: u64,
    /// Events between two snapshots.
    pub interval: u64,
}

impl Target {
    /// The number of events between two historical snapshots, for a state whose snapshot has `bytes` bytes.
    fn spacing(&self, bytes: usize) -> u64 {
        let by_size = bytes as u64 / PAST_BYTES_PER_EVENT;
        by_size.max(self.interval.saturating_mul(PAST_INTERVALS))
    }

    /// Returns the sequence number at which the next historical snapshot is due, after one of size `bytes` at
    /// `sequence`. It is a multiple of the snapshot interval, because the records at those multiples carry a
    /// state hash.
    fn next_past(&self, sequence: u64, bytes: usize) -> u64 {
        let interval = self.interval.max(1);
        let intervals = sequence / interval + self.spacing(bytes).div_ceil(interval);
        intervals.saturating_mul(interval)
    }
}

pub struct Refresh {
    rules: Arc<dyn Rules>,
    target: Target,
    /// While searching for the last usable past snapshot: the highest sequence number to consider.
    search: Option<u64>,
    folded: Replayed,
    /// Sequence number of the newest snapshot; 0 without a usable one.
    newest: u64,
    /// Sequence number from which the next past snapshot is due.
    next_past: u64,
    /// Cleared when equal states turn out to have different hashes, which makes comparing hashes useless.
    compares_hashes: bool,
    /// The first event after which the state differs from the recorded one.
    diverged: Option<u64>,
    /// The newest snapshot's sequence number, if older code wrote that snapshot. The snapshot stays in use until this
    /// refresh has replayed the stream that far.
    unverified: Option<u64>,
}

impl Debug for Refresh {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Refresh")
            .field("target", &self.target)
            .field("sequence", &self.folded.sequence)
            .finish_non_exhaustive()
    }
}

impl SnapshotRefresh for Refresh {
    fn step(&mut self, journal: &dyn Journal) -> Result<bool, RefreshError> {
        match self.advance(journal) {
            Err(RefreshError::Load(error)) if error.is_erased() => Ok(false),
            Err(
                error @ (RefreshError::Load(LoadError::Fold { .. })
                | RefreshError::Unstorable { .. }),
            ) if self.unverified.is_some() => {
                // The running code cannot produce a replacement for the snapshot that older code wrote. Overwrite it
                // with an empty snapshot, so that loading the aggregate replays its events.
                journal.save_snapshot(self.target.shard, &self.target.stream, Vec::new());
                Err(error)
            }
            advanced => advanced,
        }
    }
}

impl Refresh {
    pub fn new(rules: Arc<dyn Rules>, target: Target) -> Self {
        Self {
            search: Some(u64::MAX),
            folded: Replayed::new(rules.initial()),
            newest: 0,
            next_past: target.spacing(0),
            compares_hashes: true,
            diverged: None,
            unverified: None,
            target,
            rules,
        }
    }

    fn advance(&mut self, journal: &dyn Journal) -> Result<bool, RefreshError> {
        if let Some(until) = self.search.take() {
            self.search_past(journal, until)?;
        }
        if self.search.is_some() || self.fold_chunk(journal)? {
            return Ok(true);
        }
        if self.folded.sequence > self.newest {
            self.save_newest(journal, self.encode(journal)?);
        }
        self.diverged.map_or(Ok(false), |sequence| {
            Err(RefreshError::Diverged { sequence })
        })
    }

    /// Checks the newest historical snapshot up to `until`. If it is valid and the running code wrote it, folding
    /// resumes from it. Otherwise it is removed, and the next step checks an earlier snapshot.
    fn search_past(&mut self, journal: &dyn Journal, until: u64) -> Result<(), RefreshError> {
        let Target { shard, stream, .. } = &self.target;
        if let Some((sequence, bytes)) = journal.read_past_snapshot(*shard, stream, until)? {
            let Some((past, SnapshotOrigin::Running)) = self.read(journal, &bytes)? else {
                journal.remove_past_snapshot(*shard, stream, sequence);
                self.search = sequence.checked_sub(1);
                return Ok(());
            };
            self.next_past = self.target.next_past(past.sequence, bytes.len());
            self.folded = past;
        }
        self.skip_to_newest(journal)
    }

    /// Skips ahead to the stream's newest snapshot, unless that would leave a gap in the historical snapshots. On the
    /// leader, the aggregate's actor keeps the newest snapshot up to date, so there is usually nothing left to fold.
    fn skip_to_newest(&mut self, journal: &dyn Journal) -> Result<(), RefreshError> {
        let Some(bytes) = journal.read_snapshot(self.target.shard, &self.target.stream)? else {
            return Ok(());
        };
        let newest = match self.read(journal, &bytes)? {
            Some((newest, SnapshotOrigin::Running)) => newest,
            Some((earlier, SnapshotOrigin::Earlier)) => {
                self.unverified = Some(earlier.sequence);
                self.target.sequence = self.target.sequence.max(earlier.sequence);
                return Ok(());
            }
            Some((_, SnapshotOrigin::RolledBack)) | None => return Ok(()),
        };
        self.newest = newest.sequence;
        let near = self.folded.sequence..self.next_past.saturating_add(self.target.spacing(0));
        if near.contains(&self.newest) {
            self.folded = newest;
            if self.target.sequence < self.newest.saturating_add(self.target.interval) {
                self.target.sequence = self.newest;
            }
            self.save_past_if_due(journal)?;
        }
        Ok(())
    }

    /// Decodes a snapshot and identifies the code that wrote it; `None` unless it matches the stream.
    fn read(
        &self,
        journal: &dyn Journal,
        snapshot: &[u8],
    ) -> Result<Option<(Replayed, SnapshotOrigin)>, LoadError> {
        let Some(folded) = Replayed::from_snapshot(&*self.rules, snapshot) else {
            return Ok(None);
        };
        let Target { shard, stream, .. } = &self.target;
        let covering = journal.peek_stream(*shard, stream, folded.sequence, 1)?;
        covering.iter().try_for_each(check_not_erased)?;
        let maker = journal.builds().maker_of(snapshot);
        let maker = maker.max(self.rules.maker_of(&folded.state));
        let fits = covering.first().is_some_and(|last| ends_in(&folded, last));
        Ok(fits.then_some((folded, maker)))
    }

    /// Folds the next chunk of records. Returns whether more records may remain.
    fn fold_chunk(&mut self, journal: &dyn Journal) -> Result<bool, RefreshError> {
        let before = self.folded.sequence;
        let missing = self.target.sequence.saturating_sub(before);
        if missing == 0 {
            return Ok(false);
        }
        let limit = usize::try_from(missing).map_or(CHUNK, |missing| missing.min(CHUNK));
        let Target { shard, stream, .. } = &self.target;
        let records = journal.peek_stream(*shard, stream, before + 1, limit)?;
        // For a module, each fold is a call into the JavaScript engine. To save calls, fold all records of a snapshot
        // interval at once.
        let interval = match self.rules.revision() {
            Some(_) => self.target.interval.max(1),
            None => 1,
        };
        let interval_of = |record: &Record| record.first_sequence.saturating_sub(1) / interval;
        for run in records.chunk_by(|one, next| interval_of(one) == interval_of(next)) {
            self.folded.fold(&*self.rules, run, u64::MAX)?;
            run.last().map_or(Ok(()), |last| self.check_hash(last))?;
            self.save_past_if_due(journal)?;
        }
        refreshed_events().increment(self.folded.sequence - before);
        Ok(self.folded.sequence < self.target.sequence && !ports::reached_end(&records, limit))
    }

    /// Compares the folded state with the record's state hash, if it has a comparable one. This detects a binary that
    /// folds differently from the leader that wrote the record. Records of other module revisions are skipped,
    /// because deployments do their own comparison of module versions.
    fn check_hash(&mut self, record: &Record) -> Result<(), RefreshError> {
        let is_compared = self.compares_hashes
            && self.diverged.is_none()
            && revision_of(record) == self.rules.revision();
        let recorded = self.rules.recorded_hash(record);
        let Some(recorded) =
            recorded.filter(|it| is_compared && it.state_version == self.rules.state_version())
        else {
            return Ok(());
        };
        let sequence = self.folded.sequence;
        match guarded(|| Ok(has_hash(&*self.rules, &self.folded, recorded))) {
            Ok(Some(true)) => {}
            Ok(None) => self.compares_hashes = false,
            Ok(Some(false)) => self.diverged = Some(sequence),
            Err(reason) => return Err(RefreshError::Unstorable { sequence, reason }),
        }
        Ok(())
    }

    fn save_past_if_due(&mut self, journal: &dyn Journal) -> Result<(), RefreshError> {
        let sequence = self.folded.sequence;
        if sequence < self.next_past {
            return Ok(());
        }
        let bytes = self.encode(journal)?;
        self.next_past = self.target.next_past(sequence, bytes.len());
        if sequence > self.newest && self.unverified.is_none_or(|it| it <= sequence) {
            // Also save it as the newest snapshot, so that the progress is usable if this replica becomes the
            // leader during a long fold.
            self.save_newest(journal, bytes.clone());
        }
        journal.save_past_snapshot(self.target.shard, &self.target.stream, sequence, bytes);
        Ok(())
    }

    fn save_newest(&mut self, journal: &dyn Journal, bytes: Vec<u8>) {
        self.newest = self.folded.sequence;
        self.unverified = None;
        journal.save_snapshot(self.target.shard, &self.target.stream, bytes);
    }

    fn encode(&self, journal: &dyn Journal) -> Result<Vec<u8>, RefreshError> {
        let sequence = self.folded.sequence;
        guarded(|| {
            self.folded
                .to_snapshot(&*self.rules)
                .map_err(|error| error.to_string())
        })
        .map(|snapshot| journal.builds().sign(snapshot))
        .map_err(|reason| RefreshError::Unstorable { sequence, reason })
    }
}
