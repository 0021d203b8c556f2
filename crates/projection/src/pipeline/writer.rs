//! The writer: the only task that changes read models. It runs no view handlers.
//!
//! It stores the batches of many projectors in one transaction (group commit), and serves their row reads between
//! transactions. Before a commit it waits briefly for more batches, unless a query is waiting for a view. Transactions
//! of small batches alternate with those of large ones, so a view that is catching up delays the others by at most one
//! bounded transaction. The batches of a rebuild that is far behind are buffered in memory instead (see `bulk`).
//!
//! A batch that does not start at the stored offset is rejected, so no event is applied twice. Invariant: after a
//! failed transaction, the cached state (`Ledger`) of every build in that transaction is reloaded from the store.

mod budget;
mod bulk;
mod bulk_load;
mod control;
mod ledger;
mod loans;
pub(super) mod parked;
mod purge;
mod row_buffer;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use phalanx_actors::replay::ports::Feed;
use phalanx_base::telemetry::activity::{self, Activity};
use phalanx_base::util::failpoints::crash_point;
use phalanx_base::util::log_throttle::LogThrottle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use self::bulk_load::BulkLoad;
use self::ledger::Ledger;
use super::pacing::{paced, unqueued};
use super::work::{Batch, Control, Outcome, Read, Update, Work, WriterHandle};
use crate::state::build::{Build, BuildId};
use crate::state::error::StoreError;
use crate::state::metrics::WriterMetrics;
use crate::state::reader_activity::ReaderActivity;
use crate::state::stored::OffsetMove;
use crate::store::Store;
use crate::store::sqlite::commit_digest;
use crate::store::sqlite::disk_quota::DiskQuota;

/// The maximum number of requests received between two commits.
const MAX_GROUP: usize = 256;
/// A batch with at most this many rows counts as small.
const SMALL_ROWS: usize = 256;

/// The longest that a commit is delayed to collect the batches of projectors that woke up at the same time.
const BATCH_WINDOW: Duration = Duration::from_millis(50);

/// Unless a query or subscriber is waiting, the time between SQLite commits is this multiple of the last commit's
/// duration.
const TIME_PER_COMMIT_TIME: u32 = 16;
/// Upper limits on the time between commits: `MAX_INTERVALS` as a multiple of the commit interval, and `MAX_SPACING` as
/// a duration. The time between commits is never less than one interval, even if that exceeds `MAX_SPACING`.
const MAX_INTERVALS: u32 = 4;
const MAX_SPACING: Duration = Duration::from_millis(60);

#[derive(Debug, Clone)]
pub(crate) struct WriterOptions {
    /// The minimum time between commits while no query waits.
    pub(crate) interval: Duration,
    pub(crate) reader_activity: ReaderActivity,
    /// The memory budget of all bulk loads; 0 disables them.
    pub(crate) buffer_bytes: usize,
    pub(crate) feed: Arc<dyn Feed>,
    pub(crate) disk_quota: Arc<DiskQuota>,
}

/// The last commit.
#[derive(Clone, Copy)]
struct Commit {
    began: Instant,
    ended: Instant,
    was_small: bool,
}

impl Commit {
    /// The time between the start of this commit and the start of the next. Every commit rewrites each changed page,
    /// so under load it is much cheaper to commit less often.
    fn spacing(&self, interval: Duration) -> Duration {
        let wanted = (self.ended - self.began) * TIME_PER_COMMIT_TIME;
        wanted
            .min(MAX_SPACING)
            .clamp(interval, interval * MAX_INTERVALS)
    }
}

/// Applies the projectors' batches to the store, many in one transaction.
pub(crate) struct Writer {
    store: Store,
    ledgers: HashMap<BuildId, Ledger>,
    /// The bulk loads in progress, at most one per build. Unlike `ledgers`, they survive a failed transaction.
    loads: Vec<BulkLoad>,
    /// No bulk load is flushed before this time.
    flush_at: Instant,
    /// The view builds for which other nodes project some of the shards.
    lent: HashMap<BuildId, Arc<Build>>,
    /// See [`WriterHandle::take_purge_notice`].
    purge_notice: Arc<AtomicBool>,
    receiver: mpsc::Receiver<Work>,
    /// The batches that are waiting to be committed, oldest first.
    pending: Vec<Batch>,
    /// When the pending batches are to be committed.
    due: Option<Instant>,
    last: Option<Commit>,
    waiting: watch::Receiver<usize>,
    options: WriterOptions,
    metrics: WriterMetrics,
    /// Throttles the logging of new dead letters, because a handler may fail for millions of aggregates.
    letter_log: LogThrottle,
}

impl Writer {
    pub(crate) fn new(store: Store, options: WriterOptions) -> (Self, WriterHandle) {
        let (handle, receiver, waiting) = WriterHandle::new(MAX_GROUP);
        let writer = Self {
            store,
            ledgers: HashMap::new(),
            loads: Vec::new(),
            flush_at: Instant::now(),
            lent: HashMap::new(),
            purge_notice: Arc::clone(&handle.purge_notice),
            receiver,
            pending: Vec::new(),
            due: None,
            last: None,
            waiting,
            options,
            metrics: WriterMetrics::default(),
            letter_log: LogThrottle::default(),
        };
        (writer, handle)
    }

    /// Runs until it is closed or all handles are dropped.
    pub(crate) async fn run(mut self) {
        let mut arrived = Vec::new();
        loop {
            let loads_due = self.loads_due();
            let is_load_due = async move {
                match loads_due {
                    Some(due) => tokio::time::sleep_until(due).await,
                    None => std::future::pending().await,
                }
            };
            let is_hurried = self.waiting.wait_for(|waiting| *waiting > 0);
            let is_due = async {
                match self.due {
                    Some(due) if due <= Instant::now() => {}
                    // Ends at the deadline, when a query waits, or when all handles are dropped.
                    Some(due) => drop(tokio::time::timeout_at(due, is_hurried).await),
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                count = self.receiver.recv_many(&mut arrived, MAX_GROUP) => if count == 0 {
                    return;
                },
                () = is_due => {}
                () = is_load_due => {}
            }
            for work in arrived.drain(..) {
                match work {
                    Work::Control(Control::Close { builds, reply }) => {
                        Box::pin(self.stage_loads()).await;
                        Box::pin(self.flush_offsets(builds)).await;
                        self.store.close().await;
                        let _nobody_waits = reply.send(());
                        return;
                    }
                    work => Box::pin(self.accept(work)).await,
                }
            }
            if (self.due).is_some_and(|due| due <= Instant::now() || *self.waiting.borrow() > 0) {
                self.commit_next().await;
            }
            if !self.loads.is_empty() {
                let released = Box::pin(self.advance_loads()).await;
                for work in released {
                    Box::pin(self.accept(work)).await;
                }
            }
        }
    }

    async fn accept(&mut self, work: Work) {
        let work = self.divert(work).await;
        match work {
            Some(Work::Batch(batch)) => self.enqueue(batch),
            Some(Work::Read(build, read)) => Box::pin(self.read(&build, read)).await,
            Some(Work::Control(control)) => Box::pin(self.control(control)).await,
            None => {}
        }
    }

    fn enqueue(&mut self, batch: Batch) {
        let (now, together) = (
            Instant::now(),
            (2 * self.options.interval).min(BATCH_WINDOW),
        );
        let due = match self.last.filter(|_| !batch.update.is_urgent) {
            None => now,
            // While the views have no readers, all projectors wake up at the same time. Wait for their batches, so that
            // they share one commit.
            Some(last) if self.options.reader_activity.is_idle() && now - last.ended > together => {
                now + together
            }
            // Use the minimum interval: remote queries and change subscribers cannot request an early commit.
            Some(last) if self.store.is_shared() || self.options.reader_activity.is_followed() => {
                last.began + self.options.interval
            }
            Some(last) => last.began + last.spacing(self.options.interval),
        };
        self.due = Some(self.due.map_or(due, |earlier| earlier.min(due)));
        self.pending.push(batch);
    }

    /// Commits either all small batches or some large ones, alternating between the two. Among large batches, the view
    /// that has waited longest goes first.
    async fn commit_next(&mut self) {
        let is_small = |batch: &Batch| batch.rows() <= SMALL_ROWS;
        let served = |batch: &Batch| {
            self.ledgers
                .get(&batch.build.id)
                .and_then(|it| it.committed)
        };
        let large = self
            .pending
            .iter()
            .enumerate()
            .filter(|(_, it)| !is_small(it));
        let first = large
            .min_by_key(|(_, batch)| served(batch))
            .map(|(at, _)| at);
        let is_their_turn =
            self.last.is_some_and(|it| it.was_small) || !self.pending.iter().any(is_small);
        let first = first
            .filter(|_| is_their_turn)
            .map(|at| self.pending.remove(at));
        let mut room = first
            .as_ref()
            .map(|it| it.update.transaction_rows.saturating_sub(it.rows()));
        let fits = |batch: &mut Batch| match &mut room {
            None => is_small(batch),
            Some(room) => room
                .checked_sub(batch.rows())
                .inspect(|left| *room = *left)
                .is_some(),
        };
        let was_small = first.is_none();
        let batches = first
            .into_iter()
            .chain(self.pending.extract_if(.., fits))
            .collect();
        let began = Instant::now();
        self.commit(batches).await;
        let ended = Instant::now();
        self.last = Some(Commit {
            began,
            ended,
            was_small,
        });
        self.due = (!self.pending.is_empty()).then_some(ended);
    }

    /// Commits pending batches and advances the stored offsets past irrelevant events, so that later projectors need
    /// not reread them.
    async fn flush_offsets(&mut self, builds: Vec<Arc<Build>>) {
        while !self.pending.is_empty() {
            self.commit_next().await;
        }
        // In a shared database, offsets are stored whenever they advance, so there is nothing to flush.
        if self.store.is_shared() {
            return;
        }
        let mut batches = Vec::new();
        for build in builds.into_iter().filter(|build| !build.is_unknown()) {
            // Skip the build on error. The only cost is that its projectors reread some events after a restart.
            let Ok((ledger, _)) = self.ledger(&build).await else {
                continue;
            };
            let shards = build.by_shard().zip(&ledger.offsets);
            let moves = shards.map(|((shard, progress), from)| OffsetMove {
                build: build.id,
                shard,
                from: *from,
                to: progress.reached(),
                last: None,
            });
            let update = Update {
                moves: moves.filter(|moved| moved.from < moved.to).collect(),
                ..Update::default()
            };
            let (reply, _nobody_waits) = oneshot::channel();
            if !update.moves.is_empty() {
                batches.push(Batch {
                    build,
                    update,
                    reply,
                });
            }
        }
        if !batches.is_empty() {
            self.commit(batches).await;
        }
    }

    async fn read(&mut self, build: &Build, read: Read) {
        // Errors from `reply.send` are ignored: they only mean that the projector has stopped.
        match read {
            Read::Rows { keys, scans, reply } => {
                let is_long = self.is_long(keys.len());
                let read = unqueued(Box::pin(self.read_rows(build, keys, scans)), is_long).await;
                let _gone = reply.send(self.outcome(build, read).await);
            }
            Read::Parked { streams, reply } => {
                let read = async {
                    let (ledger, store) = self.ledger(build).await?;
                    ledger.parked.among(store, &streams).await
                };
                let read = read.await;
                let _gone = reply.send(self.outcome(build, read).await);
            }
            Read::Letter { stream, reply } => {
                let read = self.store.letter_of(build.id, &stream).await;
                let _gone = reply.send(self.outcome(build, read).await);
            }
        }
    }

    async fn outcome<T>(&mut self, build: &Build, result: Result<T, StoreError>) -> Outcome<T> {
        if let Err(error) = &result {
            self.give_up(&[build.id], error).await;
        }
        result.map_err(Arc::new)
    }

    /// Whether reading or writing so many rows takes many SQLite statements.
    fn is_long(&self, rows: usize) -> bool {
        rows > SMALL_ROWS && !self.store.is_shared()
    }

    /// The time until which the transaction for these batches may be throttled. Returns `None` if throttling would
    /// delay other work.
    fn paced_until(&self, batches: &[Batch]) -> Option<Instant> {
        let all = batches.iter().chain(&self.pending);
        // `None` sorts first, so a single batch that must not be throttled disables throttling.
        let earliest = all.map(|it| it.update.paced_until).min()?;
        earliest.filter(|_| self.loads.is_empty())
    }

    async fn commit(&mut self, mut batches: Vec<Batch>) {
        let started = Instant::now();
        let mut builds: Vec<BuildId> = batches.iter().map(|batch| batch.build.id).collect();
        builds.sort_unstable();
        builds.dedup();
        // `borrowed` marks shards that this node projects on behalf of the writer node. A commit never mixes borrowed
        // and ordinary batches, because a node stops one kind of projector before it starts the other.
        let committed = if batches.iter().any(|it| it.build.sharing.borrowed.is_some()) {
            Box::pin(self.try_commit_borrowed(&mut batches)).await
        } else {
            let (deadline, readers) = (
                self.paced_until(&batches),
                self.options.reader_activity.clone(),
            );
            let is_long = self.is_long(batches.iter().map(Batch::rows).sum());
            let commit = Box::pin(self.try_commit(&mut batches, &builds));
            match deadline {
                Some(_) => paced(commit, deadline, &readers).await,
                None => unqueued(commit, is_long).await,
            }
        };
        if let Err(error) = committed {
            self.give_up(&builds, &error).await;
            let errors = std::iter::repeat_n(Arc::new(error), batches.len());
            for (batch, error) in batches.into_iter().zip(errors) {
                let _gone = batch.reply.send(Err(error));
            }
            return;
        }
        self.metrics.committed(started.elapsed());
        for Batch {
            build,
            mut update,
            reply,
        } in batches
        {
            if let Some(ledger) = self.ledgers.get_mut(&build.id) {
                ledger.publish(&build, &mut update);
            }
            build.handled.fetch_add(update.events, Ordering::Relaxed);
            self.metrics.handled(&build.name, update.events);
            // If the projector is gone, its successor starts from the stored offset.
            let _gone = reply.send(Ok(update.workspace));
        }
    }

    /// Rolls back a failed transaction and discards the cached state of `builds`.
    async fn give_up(&mut self, builds: &[BuildId], error: &StoreError) {
        self.store.roll_back().await;
        self.ledgers.retain(|build, _| !builds.contains(build));
        self.store.failed(error);
    }

    /// Returns the writer's cached state for `build`, loading it from the store if necessary.
    async fn ledger(&mut self, build: &Build) -> Result<(&mut Ledger, &mut Store), StoreError> {
        let borrowed = build.sharing.borrowed;
        if borrowed.is_none() {
            self.store.may_write()?;
        }
        if self
            .ledgers
            .get(&build.id)
            .is_some_and(|it| it.borrowed != borrowed)
        {
            self.ledgers.remove(&build.id);
        }
        let ledger = match self.ledgers.entry(build.id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Box::pin(Ledger::load(&mut self.store, build)).await?),
        };
        Ok((ledger, &mut self.store))
    }

    /// Writes a build's batches, except for their offsets.
    async fn write(&mut self, build: &Build, batches: &mut [Batch]) -> Result<(), StoreError> {
        let (ledger, store) = self.ledger(build).await?;
        let before = ledger.parked.digest.rows;
        ledger.write(store, build, batches).await?;
        let letters = ledger.parked.digest.rows;
        let mut new = batches
            .iter()
            .flat_map(|batch| &batch.update.letters)
            .filter(|_| letters > before);
        if activity::is_observed() {
            for (stream, letter) in new.filter_map(|(stream, it)| Some((stream, it.as_ref()?))) {
                activity::report(|| Activity {
                    kind: "view",
                    subject: stream.to_string(),
                    action: letter.event_type.clone().unwrap_or_default(),
                    outcome: format!("parked in {}: {}", build.name, letter.reason),
                    is_failure: true,
                });
            }
            return Ok(());
        }
        // Do not log the failure's reason. It may quote the event's data, which a purge could not remove from the logs.
        if let Some((stream, Some(letter))) = new.find(|(_, letter)| letter.is_some())
            && self.letter_log.should_log(&build.name)
        {
            phalanx_base::error!(
                projection = build.name, %stream, event = letter.sequence_number, dead_letters = letters,
                "an event could not be applied and was parked; `phalanx projections parked` says why \
                 (logged at most once a minute)"
            );
        }
        Ok(())
    }

    async fn try_commit(
        &mut self,
        batches: &mut [Batch],
        builds: &[BuildId],
    ) -> Result<(), StoreError> {
        self.store.may_write()?;
        self.store.begin().await?;
        let mut moves: Vec<OffsetMove> = Vec::new();
        for of_build in by_build(batches) {
            let build = Arc::clone(&of_build[0].build);
            self.write(&build, of_build).await?;
            moves.extend(of_build.iter().flat_map(|batch| &batch.update.moves));
        }
        self.store.move_offsets(&moves).await?;
        if !moves.is_empty() {
            self.store.note_marks(&moves).await?;
        }
        if !self.store.is_shared() {
            let sealed = builds
                .iter()
                .filter_map(|id| Some((*id, self.ledgers.get(id)?.sealed())));
            let sealed: Vec<_> = sealed.collect();
            commit_digest::close(&mut self.store.connection()?, &sealed).await?;
        }
        crash_point!("projection::before_commit");
        self.store.commit().await?;
        crash_point!("projection::after_commit");
        Ok(())
    }
}

/// Groups batches that write to the same tables, so that small batches from many shards share SQL statements.
fn by_build(batches: &mut [Batch]) -> Vec<&mut [Batch]> {
    batches.sort_by_key(|batch| batch.build.id);
    batches
        .chunk_by_mut(|one, other| one.build.id == other.build.id)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_slow_commits_at_short_intervals_are_spaced_out() {
        let (began, ms) = (Instant::now(), Duration::from_millis);
        for (took, interval, spacing) in [
            (0, 15, 15),
            (2, 15, 32),
            (9, 30, 60),
            (9, 1, 4),
            (9, 0, 0),
            (99, 100, 100),
        ] {
            let commit = Commit {
                began,
                ended: began + ms(took),
                was_small: true,
            };
            assert_eq!(commit.spacing(ms(interval)), ms(spacing));
        }
    }
}
