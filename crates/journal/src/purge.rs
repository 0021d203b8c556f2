//! Carries out purge records on this node's replicas, one bounded step at a time.
//!
//! ```text
//! scan each shard's log, overwriting rows -> clean up the disk once for all shards -> store "purged through"
//! ```
//!
//! Invariants: only entries that are committed, indexed and on disk are overwritten, so Raft never touches
//! them again. Overwrites pass through the writer, in one batch with the progress that covers them. The
//! in-memory progress advances only after the write that it depends on is synced.

mod scan;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use phalanx_actors::format::erasure;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::JournalError;
use phalanx_base::util::failpoints::crash_point;

use self::scan::{Chunk, ScanError, Scanner};
use super::Journal;
use super::format::disk::{Batch, DiskError, PurgeStep, Table};
use super::format::effect_rows;
use super::format::erasure_rows::{self, ProgressRow, ScanCursor};
use super::format::types::StorageFailure;
use super::write::queue::{LogWork, LogWorkKind, ReplicaEpoch};
use super::write::shard::Shard;
use super::write::shared::Shared;

/// While a purge scan finds nothing to redact, it saves its cursor only after reading this many bytes.
const SAVE_INTERVAL_BYTES: usize = 64 << 20;

impl Journal {
    /// Takes one step of this node's purge, which reads about `max_bytes` or compacts one range of keys. It
    /// blocks, but never waits for the writer.
    ///
    /// # Errors
    /// When a log or a file cannot be read or rewritten. A later step tries again.
    #[doc(hidden)]
    pub fn purge_step(&self, max_bytes: usize) -> Result<PurgeStep, JournalError> {
        self.0.purger.lock().step(self, max_bytes)
    }

    /// Waits until [`Journal::purge_step`] may have new work. Supports only one waiter.
    pub async fn purge_wanted(&self) {
        self.0.shared.purge_wanted.notified().await;
    }

    /// Whether the shard's purges up to `position` are complete, leaving no erased data in this journal's
    /// files.
    ///
    /// True for a shard without a log, unless a discarded replica has left rows in the files. In that case
    /// this call requests a clean-up, because a node without a replica never sees the purge record.
    #[doc(hidden)]
    #[must_use]
    pub fn has_purged(&self, shard: ShardId, position: u64) -> bool {
        let shared = &self.0.shared;
        let Ok(shard) = shared.readable(shard) else {
            return false;
        };
        let (is_blank, progress) = {
            let log = shard.log.lock();
            (log.end.is_none(), shard.erasures.progress())
        };
        let is_purged = progress.purged >= position || (is_blank && !progress.has_leftovers);
        if is_blank && !is_purged {
            shard.erasures.wants_clean_up.store(true, Ordering::SeqCst);
            shared.purge_wanted.notify_one();
        }
        is_purged && !self.has_set_aside()
    }
}

/// A journal's purge state. `Journal::reclaim` also takes its mutex, so that reclaiming cannot copy an old row over
/// one that the purge has just redacted.
#[derive(Debug, Default)]
pub(crate) struct Purger {
    /// The number of purge writes that are queued and not yet synced.
    writes: Arc<AtomicUsize>,
    /// The cached scanner, with the replica and the purge record position that it was created for.
    scanner: Option<((ReplicaEpoch, u64), Scanner)>,
    unsaved_bytes: usize,
    /// Shards whose scan has failed. They are skipped until the others are done.
    failed: BTreeSet<ShardId>,
    /// Whether the database files are known to hold no old versions of redacted rows. False at startup.
    is_cleaned_up: bool,
    /// The replicas that the running clean-up covers, each with the `purged` position to store when it
    /// completes.
    cleaning: Option<Vec<(ReplicaEpoch, u64)>>,
}

impl Purger {
    pub(crate) fn is_writing(&self) -> bool {
        self.writes.load(Ordering::SeqCst) > 0
    }

    fn step(&mut self, journal: &Journal, max_bytes: usize) -> Result<PurgeStep, JournalError> {
        let shared = &journal.0.shared;
        if shared.queue.is_closed() {
            return Ok(PurgeStep::Idle);
        }
        if self.is_writing() {
            return Ok(PurgeStep::Writing);
        }
        if self.cleaning.is_some() {
            return self.clean_up(shared, max_bytes);
        }
        let (mut outcome, mut is_due) = (PurgeStep::Idle, false);
        let mut replicas = Vec::new();
        for shard in &shared.shards {
            // Read the epoch before the progress. Discarding the replica changes its epoch while the shard is still out
            // of service, so `check_epoch` detects progress that belongs to a discarded replica.
            let (epoch, progress) = (shard.epoch(), shard.erasures.progress());
            if shard.check_epoch(epoch).is_err() {
                continue;
            }
            let indexed = *shard.indexed.borrow();
            let mut through = progress.purged;
            let mut wait = |reason| outcome = PurgeStep::Waiting { reason };
            match due_scan(shard, progress) {
                Some(_) if self.failed.contains(&shard.id) => {
                    wait("scanning a shard's log for erased data has failed")
                }
                Some(cursor) if !is_settled(shard, cursor) => wait("the replica is behind"),
                Some(_) if journal.0.format.accepted() < erasure::FORMAT => {
                    wait("a member still runs an earlier release");
                }
                Some(_) if shared.is_full() => {
                    wait("the disk is full");
                    // The scan itself may have filled the disk, since the old versions of redacted rows remain.
                    // A clean-up frees their space.
                    is_due |= !self.is_cleaned_up && progress.scan.is_some();
                }
                Some(cursor) => {
                    let raised = journal.raise_format(erasure::FORMAT);
                    raised.map_err(|error| JournalError::Io(Arc::new(error)))?;
                    return self.scan(shared, epoch, progress, cursor, max_bytes);
                }
                // A crash has rolled the index back to before the purge record, so the index still holds
                // effects that this record removes. Delay the clean-up until the index has caught up.
                None if indexed < progress.redacted && progress.redacted > progress.purged => {
                    wait("the replica is behind");
                }
                None => through = progress.redacted,
            }
            let is_asked = shard.erasures.wants_clean_up.load(Ordering::SeqCst);
            is_due |= through > progress.purged || (is_asked && progress.has_leftovers);
            replicas.push((epoch, through));
        }
        self.failed.clear();
        self.scanner = None;
        if !is_due {
            return Ok(outcome);
        }
        self.cleaning = Some(replicas);
        self.clean_up(shared, max_bytes)
    }

    fn scan(
        &mut self,
        shared: &Arc<Shared>,
        epoch: ReplicaEpoch,
        mut progress: ProgressRow,
        cursor: ScanCursor,
        max_bytes: usize,
    ) -> Result<PurgeStep, JournalError> {
        let shard = shared.readable(epoch.shard)?;
        let wanted = (epoch, cursor.until.position);
        self.scanner.take_if(|(made_for, _)| *made_for != wanted);
        if self.scanner.is_none() {
            // Flush, so that no crash brings back a snapshot that already appears deleted, or makes the indexer
            // repeat records whose rows the scan deletes.
            shared.disk.flush().map_err(disk_failed)?;
        }
        let chunk = match self.read_chunk(shared, epoch, progress.purged, cursor, max_bytes) {
            Ok(chunk) => chunk,
            Err(_) if shard.check_epoch(epoch).is_err() => {
                return Ok(PurgeStep::Progress { bytes: 0 });
            }
            Err(error) => {
                self.failed.insert(epoch.shard);
                return Err(match error {
                    ScanError::Read(error) => error.report_if_replaceable(shard),
                    ScanError::Redact(error) => JournalError::Io(Arc::new(error)),
                });
            }
        };
        let next = chunk.next;
        progress.scan = (next <= cursor.until.index).then_some(ScanCursor { next, ..cursor });
        if progress.scan.is_none() {
            progress.redacted = cursor.until.position;
        }
        let bytes = (chunk.read_bytes + chunk.batch.bytes()) as u64;
        self.unsaved_bytes += chunk.read_bytes;
        self.is_cleaned_up &= chunk.batch.is_empty();
        if chunk.batch.is_empty()
            && progress.scan.is_some()
            && self.unsaved_bytes < SAVE_INTERVAL_BYTES
        {
            advance(shard, epoch, progress, next);
        } else {
            self.unsaved_bytes = 0;
            crash_point!("journal::purge_before_overwrite");
            self.store(shared, epoch, chunk.batch, progress, next, after_scan)?;
        }
        Ok(PurgeStep::Progress { bytes })
    }

    fn read_chunk(
        &mut self,
        shared: &Shared,
        epoch: ReplicaEpoch,
        purged: u64,
        cursor: ScanCursor,
        max_bytes: usize,
    ) -> Result<Chunk, ScanError> {
        let (disk, through) = (&*shared.disk, cursor.until.position);
        let scanner = match self.scanner.take() {
            Some((_, scanner)) => scanner,
            None => Scanner::new(disk, epoch.shard, purged, through)?,
        };
        let chunk = scanner.chunk(disk, cursor, max_bytes);
        self.scanner = Some(((epoch, through), scanner));
        chunk
    }

    fn clean_up(
        &mut self,
        shared: &Arc<Shared>,
        max_bytes: usize,
    ) -> Result<PurgeStep, JournalError> {
        let room = shared.room_bytes().map_err(disk_failed)?;
        let ends = || shared.settled_ends();
        let step = shared.disk.clean_up(room, max_bytes, &ends);
        match step.map_err(disk_failed)? {
            PurgeStep::Idle => {}
            unfinished => return Ok(unfinished),
        }
        let replicas = self.cleaning.take().unwrap_or_default();
        self.is_cleaned_up = true;
        crash_point!("journal::purge_cleaned");
        for (epoch, purged) in replicas {
            let Some(shard) = shared.shard(epoch.shard) else {
                continue;
            };
            let before = shard.erasures.progress();
            let progress = ProgressRow {
                purged,
                has_leftovers: false,
                ..before
            };
            if progress != before && shard.check_epoch(epoch).is_ok() {
                shard.erasures.wants_clean_up.store(false, Ordering::SeqCst);
                self.store(shared, epoch, Batch::default(), progress, 0, after_clean_up)?;
            }
        }
        Ok(PurgeStep::Progress { bytes: 0 })
    }

    /// Queues `batch` and the new `progress` as one write. Once that is synced, [`advance`] updates the
    /// progress in memory.
    fn store(
        &self,
        shared: &Arc<Shared>,
        epoch: ReplicaEpoch,
        mut batch: Batch,
        progress: ProgressRow,
        scanned_end: u64,
        synced: fn(ProgressRow),
    ) -> Result<(), JournalError> {
        let row = effect_rows::seal(&progress).map_err(|error| disk_failed(error.into()))?;
        let key = erasure_rows::progress_key(epoch.shard);
        batch.put(Table::Meta, &key, [&row[..]]);
        let (journal, writes) = (Arc::downgrade(shared), Arc::clone(&self.writes));
        // Ignore errors: a refused write changes nothing, and the writer reports disk failures.
        let done = move |written: Result<(), StorageFailure>| {
            if written.is_ok()
                && let Some(shared) = journal.upgrade()
                && let Some(shard) = shared.shard(epoch.shard)
            {
                synced(progress);
                advance(shard, epoch, progress, scanned_end);
            }
            writes.fetch_sub(1, Ordering::SeqCst);
        };
        self.writes.fetch_add(1, Ordering::SeqCst);
        let queued = shared.queue.push_log(LogWork {
            shard: epoch.shard,
            truncations: 0,
            kind: LogWorkKind::Overwrite(epoch, batch),
            done: Box::new(done),
        });
        if let Err(work) = queued {
            (work.done)(Err(StorageFailure::Closed));
        }
        shared.drain_inline();
        Ok(())
    }
}

/// The scan to resume or start, if any. A new scan starts only after the previous scan's clean-up. Otherwise a
/// steady flow of purge records could postpone the clean-up for ever.
fn due_scan(shard: &Shard, progress: ProgressRow) -> Option<ScanCursor> {
    progress.scan.or_else(|| {
        let until = shard.erasures.last_purge()?;
        let is_due = until.position > progress.redacted && progress.redacted == progress.purged;
        is_due.then_some(ScanCursor { until, next: 0 })
    })
}

/// Whether the scan's purge record is indexed and on disk.
fn is_settled(shard: &Shard, cursor: ScanCursor) -> bool {
    let indexed = *shard.indexed.borrow();
    indexed >= cursor.until.position && shard.log.lock().settled_end() > cursor.until.index
}

/// Updates a replica's purge progress, unless the replica has been discarded meanwhile. Also evicts cached log entries
/// below `scanned_end`, because the purge may have rewritten them on disk.
fn advance(shard: &Shard, epoch: ReplicaEpoch, progress: ProgressRow, scanned_end: u64) {
    let mut log = shard.log.lock();
    if shard.epoch() == epoch {
        log.evict_below(scanned_end);
        shard.erasures.set_progress(progress);
    }
}

fn after_scan(progress: ProgressRow) {
    crash_point!("journal::purge_overwritten");
    if progress.scan.is_none() {
        crash_point!("journal::purge_scanned");
    }
}

fn after_clean_up(_: ProgressRow) {
    crash_point!("journal::purge_done");
}

fn disk_failed(error: DiskError) -> JournalError {
    JournalError::Io(error.into_source())
}
