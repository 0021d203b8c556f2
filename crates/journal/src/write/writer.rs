//! Group commit: writes queued work as one batch, and syncs it while the next batch is being
//! written.
//!
//! The main thread *writes* a batch to the write-ahead log and the tables, *syncs* it, advances
//! the high-water mark and reports completion. Work that arrives meanwhile forms the next batch.
//! During a slow sync, a stand-in thread takes over writing; the syncing thread continues until
//! everything written is synced. Keeping both threads active all the time would shrink batches and make
//! each command about 10 % more expensive.
//!
//! Invariants: `done` is called in queue order, after the fsync that covers the work; the mark
//! never runs ahead of synced data; the writer never continues after a failed write. Lock order:
//! `writing`, then `written`, then the mark or the queue.
//!
//! Index rows are written after the log entries they point to, but possibly before those entries are
//! synced, because openraft may apply a committed entry that this node has not synced yet. The index rows
//! still cannot reach the disk first. They bypass the write-ahead log, so only a flush stores them, and with
//! several column families RocksDB syncs its closed write-ahead logs before any flush.

mod discard;
mod mark;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use phalanx_actors::replay::ports::Clock as _;
use phalanx_base::util::failpoints::crash_point;

use self::mark::{MARK_SYNC_INTERVAL, MarkWriter};
use super::disk_monitor::DiskMonitor;
use super::index;
use super::queue::{LogWork, LogWorkKind, Taken, WaitPolicy};
use super::shared::Shared;
use crate::format::disk::{Batch, DiskError, Durability, Scan, Table};
use crate::format::entries;
use crate::format::mark::Marks;
use crate::format::rows::{self, VoteRow};
use crate::format::types::{Done, StorageFailure};

/// How often an idle writer checks free space, which other programs change too.
const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often to retry a write that RocksDB rejects because the disk has no space for table files.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Once a sync takes this long, the stand-in thread takes over writing.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_millis(10);
/// Replaces `SLOW_SYNC_THRESHOLD` while a reader, such as an aggregate that is loading, waits for the index. The
/// stand-in thread can write index rows during a sync, so it should take over sooner.
const URGENT_SYNC_THRESHOLD: Duration = Duration::from_millis(1);
/// How long the urgent threshold applies after a reader begins waiting for the index.
const URGENT_PERIOD: Duration = Duration::from_millis(200);
/// After a sync, the stand-in thread keeps polling this long before it sleeps.
const STAND_IN_PERIOD: Duration = Duration::from_millis(20);

/// A write that awaits its fsync.
struct Pending {
    shard: usize,
    truncations: u64,
    /// The log's durable end after the sync; `None` if unchanged.
    end: Option<u64>,
    first: Option<u64>,
    vote: Option<u64>,
    done: Done,
}

/// The state needed for writing. Only the thread that holds its mutex, main or stand-in, may write.
struct Writing {
    taken: Taken,
    batch: Batch,
    /// The writes in `batch`.
    pending: Vec<Pending>,
    space: DiskMonitor,
    wrote_log: bool,
}

/// Written work that awaits a sync, and the threads' status.
#[derive(Default)]
struct Written {
    pending: Vec<Pending>,
    /// When the current sync began.
    syncing: Option<Instant>,
    /// Whether the stand-in thread has stopped polling, and must be woken when a sync begins.
    stand_in_asleep: bool,
    /// Whether the main writer thread has ended.
    ended: bool,
}

/// Writes and syncs queued work in order, and advances the high-water mark.
pub(crate) struct Writer {
    writing: Mutex<Writing>,
    written: Mutex<Written>,
    /// Notified when syncing ends.
    idle: Condvar,
    /// Wakes the sleeping stand-in thread when a sync begins or the writer ends.
    wake_stand_in: Condvar,
    mark: MarkWriter,
    failed: AtomicBool,
}

impl Writer {
    pub(crate) fn new(marks: Marks, reserve_bytes: u64) -> Self {
        Self {
            writing: Mutex::new(Writing {
                taken: Taken::default(),
                batch: Batch::default(),
                pending: Vec::new(),
                space: DiskMonitor::new(reserve_bytes),
                wrote_log: false,
            }),
            written: Mutex::default(),
            idle: Condvar::new(),
            wake_stand_in: Condvar::new(),
            mark: MarkWriter::new(marks),
            failed: AtomicBool::new(false),
        }
    }

    /// The main writer thread: works until the queue is closed and empty.
    pub(crate) fn run(&self, shared: &Shared) {
        self.look_for_space(shared);
        while self.run_once(shared, None) {}
        self.written.lock().ended = true;
        self.wake_stand_in.notify_one();
    }

    /// The stand-in thread: writes during slow syncs.
    pub(crate) fn run_stand_in(&self, shared: &Shared) {
        while self.wait_for_long_sync(shared) && self.run_once(shared, Some(URGENT_SYNC_THRESHOLD))
        {
        }
    }

    /// Waits for a slow sync. Returns `false` once the main writer thread has ended.
    fn wait_for_long_sync(&self, shared: &Shared) -> bool {
        let mut written = self.written.lock();
        let mut last_seen = Instant::now();
        while !written.ended {
            let now = Instant::now();
            let is_urgent = shared.queue.had_index_waiter(URGENT_PERIOD);
            let long = if is_urgent {
                URGENT_SYNC_THRESHOLD
            } else {
                SLOW_SYNC_THRESHOLD
            };
            if let Some(since) = written.syncing {
                let left = long.saturating_sub(now.duration_since(since));
                if left.is_zero() {
                    return true;
                }
                last_seen = now;
                self.wake_stand_in.wait_for(&mut written, left);
            } else if now.duration_since(last_seen) < STAND_IN_PERIOD {
                // Polling costs less than a wake-up for each sync.
                self.wake_stand_in.wait_for(&mut written, long);
            } else {
                written.stand_in_asleep = true;
                self.wake_stand_in.wait(&mut written);
                written.stand_in_asleep = false;
                last_seen = Instant::now();
            }
        }
        false
    }

    /// Waits up to `at_most` for work, writes it, and syncs it unless the other thread is syncing. Returns
    /// `false` once the queue is closed and empty.
    fn run_once(&self, shared: &Shared, at_most: Option<Duration>) -> bool {
        let mut writing = self.writing.lock();
        // Write the index work that the previous call dequeued. That call left it, so as not to delay its sync.
        self.write_index(shared, &mut writing);
        let mut wait_policy = self.wait_policy(shared, &writing);
        wait_policy.expects_index_work &= at_most.is_none();
        wait_policy.at_most = at_most.or(wait_policy.at_most);
        let closed = shared.queue.take(&mut writing.taken, wait_policy);
        if closed && writing.taken.is_empty() {
            return false;
        }
        let syncs = self.write_log(shared, &mut writing);
        drop(writing);
        if syncs {
            self.sync(shared);
        }
        self.sync_mark_when_due(shared);
        true
    }

    /// Writes and syncs `taken` on the caller's thread.
    pub(crate) fn run_inline(&self, shared: &Shared, taken: &mut Taken) {
        let mut writing = self.writing.lock();
        std::mem::swap(&mut writing.taken, taken);
        let syncs = self.write_log(shared, &mut writing);
        drop(writing);
        if syncs {
            self.sync(shared);
        }
        self.write_index(shared, &mut self.writing.lock());
        self.sync_mark_when_due(shared);
    }

    /// How long the current sync has been running.
    pub(crate) fn sync_lasts(&self) -> Duration {
        let since = self.written.lock().syncing;
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    fn wait_policy(&self, shared: &Shared, writing: &Writing) -> WaitPolicy {
        let poll = (shared.reserve_bytes > 0).then_some(SPACE_POLL_INTERVAL);
        let dirty = self.mark.is_dirty();
        WaitPolicy {
            expects_index_work: writing.wrote_log,
            at_most: poll.or(dirty.then_some(MARK_SYNC_INTERVAL)),
        }
    }

    /// Checks free space if a check is due.
    pub(crate) fn look_for_space(&self, shared: &Shared) {
        let now = shared.clock.monotonic_ns();
        let mut writing = self.writing.lock();
        writing.space.check(&*shared.disk, now, &shared.space_flags);
    }

    /// Writes the dequeued log work; `true` if the caller must sync.
    fn write_log(&self, shared: &Shared, writing: &mut Writing) -> bool {
        let now = shared.clock.monotonic_ns();
        writing.space.check(&*shared.disk, now, &shared.space_flags);
        let mut log = std::mem::take(&mut writing.taken.log);
        writing.wrote_log = !log.is_empty();
        for work in log.drain(..) {
            self.add(shared, writing, work);
        }
        writing.taken.log = log;
        self.write_batch(shared, writing)
    }

    fn add(&self, shared: &Shared, writing: &mut Writing, work: LogWork) {
        if self.has_failed() {
            return (work.done)(Err(StorageFailure::Closed));
        }
        if let LogWorkKind::Discard(kept) = work.kind {
            return self.discard(shared, writing, work.shard, &kept, work.done);
        }
        if let LogWorkKind::Overwrite(epoch, _) = &work.kind
            && let Some(Err(reason)) = shared
                .shard(work.shard)
                .map(|shard| shard.check_epoch(*epoch))
        {
            let (shard, reason) = (work.shard, reason.to_string());
            return (work.done)(Err(StorageFailure::Refused { shard, reason }));
        }
        let mut pending = Pending {
            shard: usize::try_from(work.shard).unwrap_or(usize::MAX),
            truncations: work.truncations,
            end: None,
            first: None,
            vote: None,
            done: work.done,
        };
        let batch = &mut writing.batch;
        let added = match work.kind {
            LogWorkKind::Append(entries) => {
                pending.first = entries.first().map(|positioned| positioned.entry.index);
                pending.end = entries.last().map(|positioned| positioned.entry.index + 1);
                let mut put = entries.iter();
                put.try_for_each(|positioned| entries::put_entry(batch, work.shard, positioned))
                    .map_err(DiskError::io)
            }
            LogWorkKind::Vote(number, vote) => {
                pending.vote = Some(number);
                let sealed = VoteRow { number, vote }.seal().map_err(DiskError::io);
                sealed.map(|row| batch.put(Table::Meta, &rows::vote_key(work.shard), [&row[..]]))
            }
            LogWorkKind::Purged(purged) => {
                let sealed = rows::seal_note(&purged).map_err(DiskError::io);
                sealed.map(|row| batch.put(Table::Meta, &rows::purged_key(work.shard), [&row[..]]))
            }
            LogWorkKind::Truncate { from, until, kept } => {
                pending.end = Some(kept.map_or(0, |kept| kept.index + 1));
                self.truncate(shared, writing, work.shard, from, until)
            }
            LogWorkKind::Overwrite(_, rows) => {
                batch.extend(&rows);
                Ok(())
            }
            LogWorkKind::Discard(_) => Ok(()),
        };
        writing.pending.push(pending);
        match added {
            Ok(()) if self.has_failed() => fail_all(&mut writing.pending, &StorageFailure::Closed),
            Ok(()) => {}
            Err(error) => self.fail(shared, "the log", error, &mut writing.pending),
        }
    }

    /// Prepares a log truncation. Syncs earlier writes first, because the rows to delete are looked up on disk. Lowers
    /// the high-water mark before any row is deleted.
    fn truncate(
        &self,
        shared: &Shared,
        writing: &mut Writing,
        shard: u32,
        from: u64,
        until: u64,
    ) -> Result<(), DiskError> {
        self.write_and_wait(shared, writing);
        if self.has_failed() {
            return Ok(());
        }
        self.mark.set(shared, shard, |mark| {
            mark.end = mark.end.min(from);
            if mark.end < mark.first {
                mark.first = 0;
                mark.end = 0;
            }
        })?;
        let batch = &mut writing.batch;
        let scan = Scan {
            table: Table::Log,
            from: &rows::log_key(shard, from, 0),
            to: &rows::log_key(shard, until, 0),
            within_stream: false,
        };
        shared.disk.scan(scan, &mut |key, _| {
            batch.delete(Table::Log, key);
            std::ops::ControlFlow::Continue(())
        })
    }

    /// Writes the current batch, and waits until everything is synced.
    fn write_and_wait(&self, shared: &Shared, writing: &mut Writing) {
        if self.write_batch(shared, writing) {
            self.sync(shared);
        }
        self.wait_for_sync();
    }

    fn wait_for_sync(&self) {
        let mut written = self.written.lock();
        while written.syncing.is_some() {
            self.idle.wait(&mut written);
        }
    }

    /// Writes the batch and queues it for syncing; `true` if the caller must sync.
    fn write_batch(&self, shared: &Shared, writing: &mut Writing) -> bool {
        if self.has_failed() || writing.pending.is_empty() {
            writing.batch.clear();
            return false;
        }
        crash_point!("journal::before_write");
        if !writing.batch.is_empty()
            && let Err(error) = self.write(shared, &writing.batch, Durability::Logged)
        {
            writing.batch.clear();
            self.fail(shared, "the write-ahead log", error, &mut writing.pending);
            return false;
        }
        writing.space.wrote(writing.batch.bytes());
        writing.batch.clear();
        let mut written = self.written.lock();
        written.pending.append(&mut writing.pending);
        if written.syncing.is_some() {
            return false;
        }
        written.syncing = Some(Instant::now());
        if written.stand_in_asleep {
            self.wake_stand_in.notify_one();
        }
        true
    }

    /// Syncs until nothing is pending. Call only after [`Self::write_batch`] returned `true`.
    fn sync(&self, shared: &Shared) {
        let mut pending = Vec::new();
        loop {
            let mut written = self.written.lock();
            if written.pending.is_empty() {
                written.syncing = None;
                drop(written);
                self.idle.notify_all();
                return;
            }
            written.syncing = Some(Instant::now());
            std::mem::swap(&mut pending, &mut written.pending);
            drop(written);
            self.sync_once(shared, &mut pending);
        }
    }

    /// Syncs the pending writes, then calls their callbacks.
    fn sync_once(&self, shared: &Shared, pending: &mut Vec<Pending>) {
        if self.has_failed() {
            return fail_all(pending, &StorageFailure::Closed);
        }
        crash_point!("journal::after_write_before_sync");
        if let Err(error) = shared.disk.sync_log() {
            return self.fail(shared, "the write-ahead log", error, pending);
        }
        crash_point!("journal::after_write_before_callback");
        for pending in pending.iter() {
            if let (Some(end), Some(shard)) = (pending.end, shared.shards.get(pending.shard)) {
                let mut log = shard.log.lock();
                log.written(end, pending.truncations);
                log.evict(shared.log_cache_bytes);
            }
        }
        if let Err(error) = self.mark.advance(shared, pending) {
            return self.fail(shared, "the high-water mark", error, pending);
        }
        for pending in pending.drain(..) {
            (pending.done)(Ok(()));
        }
    }

    /// Writes a batch. Retries only on `NoSpace`, which means that the write has not started. On an I/O error, waits
    /// for any running sync before returning. RocksDB rejects writes after a failed sync, so the sync's error may be
    /// the root cause and should be reported first.
    fn write(
        &self,
        shared: &Shared,
        batch: &Batch,
        durability: Durability,
    ) -> Result<(), DiskError> {
        let mut waited = false;
        loop {
            match shared.disk.write(batch, durability) {
                Err(DiskError::NoSpace(reason)) if !shared.queue.is_closed() => {
                    shared.space_flags.full.store(true, Ordering::Relaxed);
                    if !std::mem::replace(&mut waited, true) {
                        phalanx_base::error!(
                            reason,
                            "no space for table files on the disk; writes are waiting until space is freed"
                        );
                    }
                    std::thread::sleep(STALL_POLL_INTERVAL);
                }
                Err(error) => {
                    if matches!(error, DiskError::Io(_)) {
                        self.wait_for_sync();
                    }
                    return Err(error);
                }
                Ok(()) => {
                    // If a disk reserve is configured, the disk monitor clears the `full` flag instead.
                    if waited && shared.reserve_bytes == 0 {
                        shared.space_flags.full.store(false, Ordering::Relaxed);
                        phalanx_base::info!("disk space is available again; accepting commands");
                    }
                    return Ok(());
                }
            }
        }
    }

    fn sync_mark_when_due(&self, shared: &Shared) {
        if !self.has_failed()
            && let Err(error) = self.mark.sync_when_due(shared)
        {
            self.fail(shared, "the high-water mark", error, &mut Vec::new());
        }
    }

    fn write_index(&self, shared: &Shared, writing: &mut Writing) {
        let taken = &mut writing.taken;
        if self.has_failed() || taken.index.is_empty() {
            taken.index.clear();
            return;
        }
        crash_point!("journal::before_index");
        let batch = &mut writing.batch;
        let none = &mut Vec::new();
        let indexed = match index::fill(batch, shared, &taken.index) {
            Ok(indexed) => indexed,
            Err(error) => {
                batch.clear();
                return self.fail(shared, "the index", error, none);
            }
        };
        let written = self.write(shared, batch, Durability::Lazy);
        writing.space.wrote(batch.bytes());
        batch.clear();
        if let Err(error) = written {
            return self.fail(shared, "the index", error, none);
        }
        crash_point!("journal::after_index");
        for (shard, position) in indexed {
            let Some(shard) = shared.shard(shard) else {
                continue;
            };
            shard.log.lock().evict(shared.log_cache_bytes);
            shard.indexed.send_replace(position);
        }
        shared.due_snapshots.track(&taken.index);
        taken.index.clear();
    }

    /// Stops the writer and fails all `pending` writes. The first failure calls the fatal hook.
    fn fail(&self, shared: &Shared, what: &str, error: DiskError, pending: &mut Vec<Pending>) {
        if self.failed.swap(true, Ordering::AcqRel) {
            return fail_all(pending, &StorageFailure::Closed);
        }
        shared.queue.close();
        // These errors are not fatal. `NoSpace` gets here only once the journal is closed, and the write never
        // started. `Crashed` comes from a simulated crash.
        if matches!(error, DiskError::Crashed | DiskError::NoSpace(_)) {
            return fail_all(pending, &StorageFailure::Closed);
        }
        let failure = StorageFailure::Disk {
            what: what.to_owned(),
            source: error.into_source(),
        };
        shared.fatal.call(&failure);
        fail_all(pending, &failure);
    }

    /// Stops all writes after a writer thread panics, since a batch may be lost. Wakes the other thread so that
    /// it exits.
    pub(crate) fn abandon(&self, shared: &Shared) {
        self.failed.store(true, Ordering::Release);
        shared.queue.close();
        let mut written = self.written.lock();
        (written.ended, written.syncing) = (true, None);
        self.idle.notify_all();
        self.wake_stand_in.notify_all();
    }

    /// Flushes everything, so that the next start needs no recovery. The threads must have ended.
    pub(crate) fn finish(&self, shared: &Shared) {
        if self.has_failed() {
            return;
        }
        let flushed = shared.disk.flush().and_then(|()| shared.disk.sync_mark());
        match flushed {
            Ok(()) => {}
            // Everything acknowledged is in the write-ahead log; the next start reads it from there.
            Err(DiskError::NoSpace(reason)) => {
                phalanx_base::warn!(
                    reason,
                    "not enough disk space to flush the journal's tables; the next start will recover them from the \
                 write-ahead log"
                );
            }
            Err(error) => self.fail(shared, "the tables", error, &mut Vec::new()),
        }
    }
}

fn fail_all(pending: &mut Vec<Pending>, failure: &StorageFailure) {
    for pending in pending.drain(..) {
        (pending.done)(Err(failure.clone()));
    }
}
