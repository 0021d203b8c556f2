//! The journal stores every shard's log, votes, stream index, idempotency keys and snapshots on one
//! disk.
//!
//! Data that cannot be read back as written is an error that names the shard, and a disk failure
//! ends the process. The journal is independent of Raft: votes, log ids and membership are opaque
//! to it.
//!
//! Invariants: a shard's writes reach the disk in call order; `done` is called after the fsync that
//! covers the write; one fsync covers all pending writes of all shards (group commit).
//!
//! ```text
//! caller --> shard (memory: newest entries) --> queue --> writer --> disk port --> RocksDB
//!   ^                                                      |  batches, one fsync, then `done`
//!   '-------------------- done ----------------------------'  later index rows without one
//! ```
//!
//! Where to look: `format::types` for inputs and outputs, `format::rows` for the stored bytes,
//! `write::writer` for write ordering, `open` for startup checks, `purge` for erasure,
//! `disk::rocks_options` for RocksDB tuning.

#![allow(
    missing_docs,
    missing_debug_implementations,
    rustdoc::private_intra_doc_links,
    reason = "items are public only for use by other Phalanx crates"
)]

mod disk;
mod format;
mod open;
mod purge;
mod read;
#[cfg(test)]
mod tests;
mod write;

use std::fmt;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use parking_lot::Mutex;
use phalanx_actors::layout::{Boundaries, Layout};
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Clock, JournalError};
use phalanx_actors::runtime::tasks::Tasks;
use uuid::Uuid;

pub use self::disk::memory::{MemoryDisk, Survivors};
#[doc(hidden)]
pub use self::format::disk::PurgeStep;
pub use self::format::types::{
    Applied, AppliedRecord, Done, EXIT_STORAGE_FAILED, FatalHook, Identity, JournalOptions,
    LogBounds, LogEntry, LogPayload, OpenError, RetainedState, StorageFailure,
};

pub use self::disk::blocking::mark_runtime_thread;
pub use self::disk::exit::prepare_for_exit;
pub use self::format::disk::{ReclaimStep, Swept};
pub use self::format::effect_rows::{EffectCounts, EffectRange, queue_key, queued_at_us};
pub use self::format::erasure_rows::{ErasedStream, LastPurge};
pub use self::open::maintenance::{
    check_identity, check_unused, forget_fingerprint, has_damaged_derived_table, identify,
    is_data_dir, mark_as_copy, request_index_rebuild, wants_index_rebuild,
};
pub use self::read::damage::{count_damage, peeking};
pub use self::read::scrub::DerivedCursor;

use self::format::disk::DiskError;
use self::format::rows;
use self::open::directory::Directory;
use self::open::format_version::FormatVersion;
use self::purge::Purger;
use self::read::log::read_rows;
use self::read::pool::ReadPool;
use self::write::expiry_clock::ExpiryClock;
use self::write::queue::{IndexWork, LogWork, LogWorkKind};
use self::write::shard::{self, LogEnd, Shard};
use self::write::shared::{NoSuchShard, Shared};
use self::write::writer::Writer;

/// A journal's storage backend.
#[derive(Debug, Clone)]
pub enum Storage {
    /// RocksDB in the configured data directory.
    RocksDb,
    /// A simulated disk.
    Memory(MemoryDisk),
}

/// A node's journal. Clones share it; dropping the last stops the writer.
#[derive(Clone)]
pub struct Journal(Arc<Inner>);

struct Inner {
    // Fields drop in declaration order: the threads are joined, then the disk in `shared` closes, and last
    // `directory` releases the data directory's lock.
    threads: Mutex<Vec<JoinHandle<()>>>,
    shared: Arc<Shared>,
    pool: ReadPool,
    purger: Mutex<Purger>,
    incarnation: Uuid,
    layout: Layout,
    format: FormatVersion,
    directory: Option<Directory>,
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Journal").field(&self.0.shared).finish()
    }
}

impl Journal {
    /// Opens or formats a journal, checks the end of every shard's log, and starts the writer.
    ///
    /// # Errors
    /// [`OpenError`] when nothing can be served. Damage to a single shard only takes that shard out of service:
    /// see [`Journal::shard_health`].
    pub fn open(
        options: &JournalOptions,
        storage: Storage,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, OpenError> {
        Self::open_with(options, None, storage, clock)
    }

    /// Like [`Self::open`], but stores `boundaries` in a new directory, or checks them against an existing one.
    /// `None` skips the check.
    #[doc(hidden)]
    pub fn open_with(
        options: &JournalOptions,
        boundaries: Option<&Boundaries>,
        storage: Storage,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, OpenError> {
        let lifetime = options.idempotency_retention;
        let clock = Arc::new(ExpiryClock::new(clock, lifetime));
        if options.waits_for_clocks {
            clock.set_lead(Duration::ZERO, true);
        }
        let mut opened = match storage {
            Storage::RocksDb => open::open_rocks(options, boundaries, &(Arc::clone(&clock) as _))?,
            Storage::Memory(disk) => open::open_memory(options, boundaries, &disk)?,
        };
        let (incarnation, layout) = (opened.incarnation, opened.layout.clone());
        let directory = opened.directory.take();
        let shared = Arc::new(open::build(options, opened, clock)?);
        let mut threads = Vec::new();
        if !shared.inline {
            type Work = fn(&Writer, &Shared);
            for (name, work) in [
                ("journal-writer", Writer::run as Work),
                ("journal-stand-in", Writer::run_stand_in as Work),
            ] {
                let (tasks, of_thread) = (Tasks::current(), Arc::clone(&shared));
                let supervised = move || {
                    let run = || tasks.run(name, || work(&of_thread.writer, &of_thread));
                    if catch_unwind(AssertUnwindSafe(run)).is_err() {
                        of_thread.writer.abandon(&of_thread);
                    }
                };
                match std::thread::Builder::new()
                    .name(name.to_owned())
                    .spawn(supervised)
                {
                    Ok(thread) => threads.push(thread),
                    Err(error) => {
                        shared.queue.close();
                        return Err(OpenError::Io {
                            path: options.data_dir.clone(),
                            source: Arc::new(error),
                        });
                    }
                }
            }
        }
        Ok(Self(Arc::new(Inner {
            threads: Mutex::new(threads),
            shared,
            pool: ReadPool::default(),
            purger: Mutex::default(),
            incarnation,
            layout,
            format: FormatVersion::of(directory.as_ref()),
            directory,
        })))
    }

    /// A random id assigned at formatting, which distinguishes a wiped directory from its predecessor.
    #[must_use]
    pub fn incarnation(&self) -> Uuid {
        self.0.incarnation
    }

    /// The shard count and the boundaries that the directory was formatted with.
    #[doc(hidden)]
    #[must_use]
    pub fn layout(&self) -> &Layout {
        &self.0.layout
    }

    /// Whether a shard may be served.
    ///
    /// # Errors
    /// When the shard is out of service. That lasts until the journal is reopened or the replica is
    /// [discarded](Self::discard).
    pub fn shard_health(&self, shard: ShardId) -> Result<(), JournalError> {
        self.0.shared.readable(shard).map(|_| ())
    }

    /// Appends entries. They are readable through [`Journal::read_log`] when this returns, and durable when
    /// `done` reports success.
    pub fn append(&self, shard: ShardId, entries: Vec<LogEntry>, done: Done) {
        if let Err(error) = self.raise_format_for(&entries) {
            let failure = StorageFailure::Disk {
                what: "the format file".to_owned(),
                source: Arc::new(error),
            };
            self.0.shared.fatal.call(&failure);
            return done(Err(failure));
        }
        self.log_work(shard, done, |state, log| {
            Ok(LogWorkKind::Append(log.append(state.id, entries)?))
        });
    }

    /// Saves a vote.
    pub fn save_vote(&self, shard: ShardId, vote: Bytes, done: Done) {
        self.log_work(shard, done, |_, log| {
            log.votes += 1;
            log.vote = Some(vote.clone());
            Ok(LogWorkKind::Vote(log.votes, vote))
        });
    }

    /// Saves Raft's last purged log id. No entries are removed, because the Raft log is also the event store.
    pub fn save_purged(&self, shard: ShardId, purged: Bytes, done: Done) {
        self.log_work(shard, done, |_, log| {
            log.purged = Some(purged.clone());
            Ok(LogWorkKind::Purged(purged))
        });
    }

    /// Removes the entries after the index `last_kept`, or all entries if it is `None`.
    pub fn truncate_after(&self, shard: ShardId, last_kept: Option<u64>, done: Done) {
        let shared = &self.0.shared;
        self.log_work(shard, done, |state, log| {
            let until = log.end.as_ref().map_or(0, |end| end.index + 1);
            let first = log.first_index.unwrap_or(until);
            let kept_end = last_kept.map_or(first, |kept| kept + 1);
            let applied_end = log.applied.as_ref().map_or(0, |applied| applied.index + 1);
            if kept_end < applied_end || kept_end < first {
                return Err(StorageFailure::OutOfOrder {
                    shard: state.id,
                    what: "first index to truncate",
                    expected: applied_end.max(first),
                    got: kept_end,
                });
            }
            let kept = match kept_end.checked_sub(1) {
                _ if kept_end >= until => log.end.clone(),
                Some(kept) if kept >= first => {
                    let end = end_at(shared, state, log, kept);
                    Some(end.map_err(|error| {
                        self.group_failed(shard, &error);
                        StorageFailure::Refused {
                            shard,
                            reason: error.to_string(),
                        }
                    })?)
                }
                _ => None,
            };
            log.truncate(kept.clone());
            Ok(LogWorkKind::Truncate {
                from: kept_end.min(until),
                until,
                kept,
            })
        });
    }

    /// Runs `change` on the shard's log state, and queues the disk write that it returns. Both happen under the
    /// log's lock, so writes are queued in the order of the changes.
    fn log_work(
        &self,
        shard: ShardId,
        done: Done,
        change: impl FnOnce(&Shard, &mut shard::LogState) -> Result<LogWorkKind, StorageFailure>,
    ) {
        let shared = &self.0.shared;
        let Some(state) = shared.shard(shard) else {
            let source = NoSuchShard {
                shard,
                shards: shared.shards.len(),
            };
            return done(Err(StorageFailure::Refused {
                shard,
                reason: source.to_string(),
            }));
        };
        if let Err(refused) = state.writable() {
            return done(Err(refused));
        }
        let mut log = state.log.lock();
        let queued = match change(state, &mut log) {
            Ok(kind) => shared.queue.push_log(LogWork {
                shard,
                truncations: log.truncations,
                kind,
                done,
            }),
            Err(failure) => {
                drop(log);
                return done(Err(failure));
            }
        };
        drop(log);
        if let Err(work) = queued {
            (work.done)(Err(StorageFailure::Closed));
        }
        shared.drain_inline();
    }

    /// Whether stored bytes of a shard are damaged.
    #[must_use]
    pub fn is_damaged(&self, shard: ShardId) -> bool {
        let health = self.shard_health(shard);
        matches!(health, Err(JournalError::Corrupt { .. }))
    }

    /// Sets whether the shard's Raft group may go on voting and appending after a read has found damage.
    /// Nothing is served from the shard either way.
    pub fn set_keeps_voting(&self, shard: ShardId, keeps_voting: bool) {
        if let Some(state) = self.0.shared.shard(shard) {
            state.keeps_voting.store(keeps_voting, Ordering::Release);
        }
    }

    /// Returns a closure that checks whether the first `shards` logs are empty, without keeping the journal open.
    pub fn blank_check(&self, shards: u32) -> impl Fn() -> bool + Send + use<> {
        let journal = Arc::downgrade(&self.0);
        move || {
            journal.upgrade().map(Self).is_some_and(|journal| {
                (0..shards).all(|shard| matches!(journal.log_bounds(shard), Ok(None)))
            })
        }
    }

    /// Whether the shard is damaged but [keeps voting](Self::set_keeps_voting).
    pub fn only_votes(&self, shard: ShardId) -> bool {
        self.is_damaged(shard) && self.0.shared.replicated(shard).is_ok()
    }

    /// Takes a shard out of service, so that it can be [discarded](Self::discard).
    pub fn refuse(&self, shard: ShardId, reason: &str) {
        if let Some(state) = self.0.shared.shard(shard) {
            state.refuse(state.corrupt("the local replica", reason));
        }
    }

    /// Whether the quarantine directory holds a [damaged database](JournalOptions::is_replicated).
    #[must_use]
    pub fn has_set_aside(&self) -> bool {
        let directory = self.0.directory.as_ref();
        directory.is_some_and(|directory| directory.quarantine().is_occupied())
    }

    /// Deletes the quarantined database. Blocks. The caller must ensure that its data is no longer needed.
    ///
    /// # Errors
    /// When the deletion fails.
    pub fn delete_set_aside(&self) -> std::io::Result<()> {
        let directory = self.0.directory.as_ref();
        directory.map_or(Ok(()), |directory| directory.quarantine().clear())
    }

    /// A damaged shard's last vote, if readable, for [`Journal::discard`].
    #[must_use]
    pub fn vote_of_damaged(&self, shard: ShardId) -> Option<Bytes> {
        let shared = &self.0.shared;
        let state = shared.shard(shard)?;
        let known = state.log.lock().vote.clone();
        known.or_else(|| {
            let stored = open::read_vote(&*shared.disk, shard).ok().flatten();
            stored.map(|row| row.vote)
        })
    }

    /// Indexes committed records and stores how far the log is applied. This needs no fsync: after a crash, the
    /// stored progress matches the surviving index rows, and later entries must be reapplied.
    pub fn apply(&self, shard: ShardId, records: Vec<AppliedRecord>, applied: Applied) {
        let shared = &self.0.shared;
        let Some(state) = shared.shard(shard) else {
            return;
        };
        let mut log = state.log.lock();
        if state.health().is_err() {
            // Skip indexing for a damaged shard. If it still votes, advance `applied` so that its log cache can
            // evict entries.
            if state.log_health().is_ok() {
                log.applied = Some(applied);
            }
            return;
        }
        log.applied = Some(applied.clone());
        if state.erasures.track(&records) {
            shared.purge_wanted.notify_one();
        }
        if let Some(record) = shard::last_phase_change(&records) {
            *state.phase_change.lock() = Some(record.clone());
        }
        state.advance_committed(&records);
        state.announce_effects(&records);
        let work = IndexWork::Apply(state.epoch(), records, applied);
        shared.queue.push_index(work);
        drop(log);
        shared.drain_inline();
    }

    /// The last vote saved.
    ///
    /// # Errors
    /// When the shard is out of service.
    pub fn read_vote(&self, shard: ShardId) -> Result<Option<Bytes>, JournalError> {
        Ok(self.0.shared.replicated(shard)?.log.lock().vote.clone())
    }

    /// Reads the metadata (`RetainedState::note`) that was saved when the previous replica was discarded.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn read_note(&self, shard: ShardId) -> Result<Option<Bytes>, JournalError> {
        let shared = &self.0.shared;
        let state = shared.readable(shard)?;
        let note = open::read_note(&*shared.disk, &rows::note_key(shard), "the note");
        note.map_err(|error| error.report(state))
    }

    /// Raft's last purged log id.
    ///
    /// # Errors
    /// When the shard is out of service.
    pub fn read_purged(&self, shard: ShardId) -> Result<Option<Bytes>, JournalError> {
        Ok(self.0.shared.replicated(shard)?.log.lock().purged.clone())
    }

    /// Where the log begins and ends; `None` when it is empty.
    ///
    /// # Errors
    /// When the shard is out of service.
    pub fn log_bounds(&self, shard: ShardId) -> Result<Option<LogBounds>, JournalError> {
        Ok(self.0.shared.replicated(shard)?.log.lock().bounds())
    }

    /// The existing entries of `range`, in order. Stops after `max_bytes`, but always includes the first entry.
    ///
    /// # Errors
    /// On an I/O error, or on damage, which may take the shard out of service.
    pub fn read_log(
        &self,
        shard: ShardId,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, JournalError> {
        self.0.shared.read_log(shard, range, max_bytes)
    }

    /// Handles a Raft group's failed log read. An I/O error is fatal. Damaged data only takes the shard out of
    /// service, and its group stops cleanly.
    pub fn group_failed(&self, shard: ShardId, error: &JournalError) {
        let JournalError::Io(source) = error else {
            // Normally, a shard's only replica stays in service after a failed read. But Raft cannot continue without
            // its log, so take the replica out of service here.
            if let Some(state) = self.0.shared.shard(shard)
                && state.is_only_replica.load(Ordering::Relaxed)
            {
                state.refuse(error.clone());
            }
            return;
        };
        if matches!(source.downcast_ref(), Some(DiskError::Crashed)) {
            return;
        }
        self.0.shared.fatal.call(&StorageFailure::Unreadable {
            what: format!("the log of shard {shard}"),
            source: Arc::clone(source),
        });
    }

    /// How far the shard's log has been applied.
    ///
    /// # Errors
    /// When the shard is out of service.
    pub fn applied(&self, shard: ShardId) -> Result<Option<Applied>, JournalError> {
        Ok(self.0.shared.replicated(shard)?.log.lock().applied.clone())
    }

    /// The index of the last entry that is synced; `None` when there is none or the shard is out of service.
    #[must_use]
    pub fn synced_index(&self, shard: ShardId) -> Option<u64> {
        let state = self.0.shared.replicated(shard).ok()?;
        state.log.lock().written_end.checked_sub(1)
    }

    /// Position number of the last event in the log; 0 when there is none.
    ///
    /// # Errors
    /// When the shard is out of service.
    pub fn last_position(&self, shard: ShardId) -> Result<u64, JournalError> {
        Ok(self.0.shared.readable(shard)?.log.lock().last_position())
    }

    /// Whether free space is below the reserve, so commands must be refused.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.0.shared.is_full()
    }

    /// Whether replication to the local replica of `shard` should pause, to leave the remaining disk space to other
    /// shards. True if the disk reserve is nearly used up and the shard can keep running without this replica.
    #[must_use]
    pub fn must_spare(&self, shard: ShardId) -> bool {
        let shared = &self.0.shared;
        let state = shared.shard(shard);
        shared.space_flags.reserve_low.load(Ordering::Relaxed)
            && state.is_some_and(|state| state.is_replaceable.load(Ordering::Relaxed))
    }

    /// Sets whether full disks leave the shard without a quorum of voters that can append. Commands must then be
    /// refused, even if this node has space.
    pub fn set_short(&self, shard: ShardId, is_short: bool) {
        if let Some(state) = self.0.shared.shard(shard) {
            state.is_short.store(is_short, Ordering::Relaxed);
        }
    }

    /// Sets whether the shard can keep running without the local replica. If it can, a partly unreadable
    /// replica is taken out of service and rebuilt.
    pub fn set_replaceable(&self, shard: ShardId, is_replaceable: bool) {
        if let Some(state) = self.0.shared.shard(shard) {
            state
                .is_replaceable
                .store(is_replaceable, Ordering::Relaxed);
        }
    }

    /// The wall time of the journal's clock.
    #[must_use]
    pub fn time_of_day(&self) -> Timestamp {
        self.0.shared.clock.time_of_day()
    }

    /// The monotonic time of the journal's clock. On a node, it also counts the time for which the machine is suspended.
    #[doc(hidden)]
    #[must_use]
    pub fn monotonic_ns(&self) -> u64 {
        self.0.shared.clock.monotonic_ns()
    }

    /// Sets how far the local clock is ahead of the slowest member's clock. Idempotency keys expire by that slowest
    /// clock. Pass `awaits = true` to suspend expiry while some member's time is unknown.
    pub fn set_clock_lead(&self, lead: Duration, awaits: bool) {
        self.0.shared.clock.set_lead(lead, awaits);
    }

    /// How long the current sync has been running; zero if there is none.
    #[must_use]
    pub fn sync_lasts(&self) -> Duration {
        self.0.shared.writer.sync_lasts()
    }

    /// Checks the free disk space. Callers need this only in simulations, where no writer thread does it.
    pub fn look_for_space(&self) {
        self.0.shared.writer.look_for_space(&self.0.shared);
    }

    /// Runs the queued work of a [stepped](MemoryDisk::stepped) disk.
    pub fn step(&self) {
        if self.0.shared.inline {
            self.0.shared.drain();
        }
    }

    /// Drains the queue, flushes everything and stops the writer. Later writes fail
    /// with [`StorageFailure::Closed`]; reads go on.
    pub fn shutdown(&self) {
        self.0.stop();
    }
}

/// The log's end if `index` were its last entry.
fn end_at(
    shared: &Shared,
    state: &Shard,
    log: &shard::LogState,
    index: u64,
) -> Result<LogEnd, JournalError> {
    if let Some(end) = log.cached_end(index) {
        return Ok(end);
    }
    let read = read_rows(&*shared.disk, state.id, index..index + 1, 1);
    let read = read.map_err(|error| error.report(state))?;
    let positioned = read.into_iter().next();
    let positioned =
        positioned.ok_or_else(|| state.corrupt(format!("log entry {index}"), "is missing"))?;
    Ok(LogEnd {
        index,
        meta: positioned.entry.meta,
        last_position: positioned.last_position,
    })
}

impl Inner {
    fn stop(&self) {
        self.shared.queue.close();
        let threads = std::mem::take(&mut *self.threads.lock());
        if threads.is_empty() && !self.shared.inline {
            // Stopped already.
            return;
        }
        for thread in threads {
            // If a `Done` callback drops the last `Journal`, this runs on a writer thread, which cannot join itself.
            if thread.thread().id() != std::thread::current().id() && thread.join().is_err() {
                phalanx_base::error!("the journal's writer panicked");
            }
        }
        if self.shared.inline {
            self.shared.drain();
        }
        self.shared.writer.finish(&self.shared);
        self.shared.disk.stop_background_work();
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stop();
    }
}
