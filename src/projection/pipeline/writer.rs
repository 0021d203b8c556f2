//! The writer: the only task that changes read models.
//!
//! It collects the batches of all projectors, runs the handlers and stores all rows and offsets in
//! one transaction (group commit). Between commits it waits briefly for more work, unless a query
//! is waiting for a view.
//!
//! Each build's state is in a `working_set`. A batch that does not start at the stored offset is
//! rejected, so no event is applied twice. Invariant: after a failed transaction all in-memory
//! state is reloaded.

mod control;
mod purge;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_actors::replay::ports::{Clock, Streams};
use phalanx_base::util::failpoints::crash_point;
use phalanx_base::util::log_throttle::LogThrottle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::work::{Batch, Control, Work, WriterHandle};
use super::working_set::WorkingSet;
use crate::state::build::{Build, BuildId};
use crate::state::error::StoreError;
use crate::state::metrics::WriterMetrics;
use crate::state::reader_activity::ReaderActivity;
use crate::state::stored::OffsetMove;
use crate::store::Store;
use crate::store::dead_letters::StoredDeadLetter;
use crate::store::sqlite::commit_digest;

/// Pieces of work that share a transaction, at most.
const MAX_GROUP: usize = 256;

/// How long projectors that have woken at the same moment may take to bring their events, at most.
const BATCH_WINDOW: Duration = Duration::from_millis(50);

/// How the writer works.
#[derive(Debug, Clone)]
pub(crate) struct WriterOptions {
    /// The least time between two commits while nobody waits.
    pub(crate) interval: Duration,
    /// Whether anybody reads.
    pub(crate) reader_activity: ReaderActivity,
    /// Rows of each build that are kept in memory.
    pub(crate) cache_rows: usize,
}

/// When the last commit was made.
#[derive(Clone, Copy)]
struct Commit {
    began: Instant,
    ended: Instant,
}

/// Applies the projectors' batches to the store, many in one transaction.
pub(crate) struct Writer {
    pub(crate) store: Store,
    pub(crate) spaces: HashMap<BuildId, WorkingSet>,
    receiver: mpsc::Receiver<Work>,
    /// What somebody has asked for during something long.
    put_off: VecDeque<Control>,
    waiting: watch::Receiver<usize>,
    options: WriterOptions,
    pub(crate) streams: Arc<dyn Streams>,
    pub(crate) clock: Arc<dyn Clock>,
    metrics: WriterMetrics,
    /// A handler may fail for millions of aggregates.
    letter_log: LogThrottle,
}

impl Writer {
    pub(crate) fn new(
        store: Store,
        options: WriterOptions,
        streams: Arc<dyn Streams>,
        clock: Arc<dyn Clock>,
    ) -> (Self, WriterHandle) {
        let (handle, receiver, waiting) = WriterHandle::new(MAX_GROUP);
        let writer = Self {
            store,
            spaces: HashMap::new(),
            receiver,
            put_off: VecDeque::new(),
            waiting,
            options,
            streams,
            clock,
            metrics: WriterMetrics::default(),
            letter_log: LogThrottle::default(),
        };
        (writer, handle)
    }

    /// Works until it is told to close or nobody can reach it any more.
    pub(crate) async fn run(mut self) {
        let mut last: Option<Commit> = None;
        while let Some(work) = self.next().await {
            let mut batches = Vec::new();
            let mut control = None;
            match work {
                Work::Batch(batch) => {
                    self.gather(last).await;
                    batches.push(batch);
                }
                Work::Control(work) => control = Some(work),
            }
            while control.is_none() && batches.len() < MAX_GROUP {
                match self.receiver.try_recv() {
                    Ok(Work::Batch(batch)) => batches.push(batch),
                    Ok(Work::Control(work)) => control = Some(work),
                    Err(_) => break,
                }
            }
            if !batches.is_empty() {
                let began = Instant::now();
                self.commit(batches).await;
                let ended = Instant::now();
                last = Some(Commit { began, ended });
            }
            match control {
                Some(Control::Close { builds, reply }) => {
                    self.note_passed(builds).await;
                    self.store.close().await;
                    let _nobody_waits = reply.send(());
                    return;
                }
                Some(control) => Box::pin(self.control(control)).await,
                None => {}
            }
        }
    }

    /// What is to be done next.
    async fn next(&mut self) -> Option<Work> {
        match self.put_off.pop_front() {
            Some(control) => Some(Work::Control(control)),
            None => self.receiver.recv().await,
        }
    }

    /// Commits what has been brought during something long, and looks after the connection. Whoever asks for
    /// anything else waits.
    pub(crate) async fn let_others_on(&mut self) {
        let mut batches = Vec::new();
        let mut ping = None;
        while self.put_off.len() < MAX_GROUP && batches.len() < MAX_GROUP && ping.is_none() {
            match self.receiver.try_recv() {
                Ok(Work::Batch(batch)) => batches.push(batch),
                Ok(Work::Control(control @ Control::Ping { .. })) => ping = Some(control),
                Ok(Work::Control(control)) => self.put_off.push_back(control),
                Err(_) => break,
            }
        }
        if !batches.is_empty() {
            self.commit(batches).await;
        }
        if let Some(ping) = ping {
            Box::pin(self.handle_lock(ping)).await;
        }
    }

    /// Stores how far builds have come past events that they do not want, so that the next start
    /// need not read those again.
    async fn note_passed(&mut self, builds: Vec<Arc<Build>>) {
        // In a database that nodes share, no offset is ever behind.
        if self.store.is_shared() {
            return;
        }
        let mut batches = Vec::new();
        for build in builds {
            if build.is_unknown() || self.ready(&build).await.is_err() {
                // Then the next start reads them, which costs time and nothing else.
                continue;
            }
            let Some(space) = self.spaces.get(&build.id) else {
                continue;
            };
            for (shard, progress) in build.by_shard() {
                let (from, to) = (space.offset(shard), progress.reached());
                let Some(from) = from.filter(|from| *from < to) else {
                    continue;
                };
                let (reply, _nobody_waits) = oneshot::channel();
                batches.push(Batch {
                    build: Arc::clone(&build),
                    moves: vec![OffsetMove {
                        build: build.id,
                        shard,
                        from,
                        to,
                        last: None,
                    }],
                    events: Vec::new(),
                    reply,
                });
            }
        }
        if !batches.is_empty() {
            self.commit(batches).await;
        }
    }

    /// Waits until the next commit is due, or somebody waits for a view.
    async fn gather(&mut self, last: Option<Commit>) {
        let Some(last) = last else {
            return;
        };
        let together = (2 * self.options.interval).min(BATCH_WINDOW);
        let due = if self.options.reader_activity.is_gone() && last.ended.elapsed() > together {
            // All projectors have woken at the same moment; the last ones may take as long as that.
            Instant::now() + together
        } else {
            last.began + self.options.interval
        };
        // Whichever it is that ends it: the time, somebody who waits, or the end of all handles.
        let _due = tokio::time::timeout_at(due, self.waiting.wait_for(|n| *n > 0)).await;
    }

    async fn commit(&mut self, batches: Vec<Batch>) {
        let started = Instant::now();
        match self.try_commit(&batches).await {
            Ok(()) => {
                self.metrics.committed(started.elapsed());
                for batch in batches {
                    let build = &batch.build;
                    for moved in &batch.moves {
                        if let Some(progress) = build.progress(moved.shard) {
                            progress.advance(moved.to);
                        }
                    }
                    let events = batch.events.len() as u64;
                    build.handled.fetch_add(events, Ordering::Relaxed);
                    self.metrics.handled(&build.name, events);
                    // A projector that is gone will begin where the offset is.
                    let _gone = batch.reply.send(Ok(()));
                }
            }
            Err(error) => {
                self.give_up(batches.iter().map(|batch| batch.build.id))
                    .await;
                self.store.failed(&error);
                let error = Arc::new(error);
                for batch in batches {
                    let _gone = batch.reply.send(Err(Arc::clone(&error)));
                }
            }
        }
    }

    /// Ends a failed transaction: what is in memory of these builds is forgotten.
    pub(crate) async fn give_up(&mut self, builds: impl Iterator<Item = BuildId>) {
        self.store.roll_back().await;
        for build in builds {
            self.spaces.remove(&build);
        }
    }

    /// What is known of a build, read from the store if it is not in memory.
    pub(crate) async fn ready(&mut self, build: &Build) -> Result<(), StoreError> {
        if !self.spaces.contains_key(&build.id) {
            let space = WorkingSet::load(&mut self.store, build, self.options.cache_rows).await?;
            self.spaces.insert(build.id, space);
        }
        Ok(())
    }

    async fn try_commit(&mut self, batches: &[Batch]) -> Result<(), StoreError> {
        self.store.may_write()?;
        self.store.begin().await?;
        let mut moves: Vec<OffsetMove> = Vec::new();
        let mut touched: Vec<&Arc<Build>> = Vec::new();
        for batch in batches {
            self.ready(&batch.build).await?;
            self.take_in(batch).await?;
            moves.extend_from_slice(&batch.moves);
            if !touched.iter().any(|build| build.id == batch.build.id) {
                touched.push(&batch.build);
            }
            // Handlers of other tasks get their turn between two batches.
            tokio::task::yield_now().await;
        }
        for build in &touched {
            if let Some(space) = self.spaces.get_mut(&build.id) {
                // A file's checksums need them in any case.
                if self.store.is_shared() && build.changes.is_tracking() {
                    space.read_overwritten(&mut self.store).await?;
                }
                space.flush(&mut self.store).await?;
            }
        }
        for moves in moves.chunks(32) {
            self.store.move_offsets(moves).await?;
        }
        self.store.note_marks(&moves).await?;
        self.seal(touched.iter().map(|build| build.id)).await?;
        crash_point!("projection::before_commit");
        self.store.commit().await?;
        crash_point!("projection::after_commit");
        for build in touched {
            if let Some(space) = self.spaces.get_mut(&build.id) {
                let changes = space.workspace.changes_by_shard();
                build
                    .changes
                    .note(build.id, changes.filter(|c| build.shows(c)), &moves);
                space.workspace.stored();
                space.parked.publish(build);
            }
        }
        Ok(())
    }

    /// Seals builds in a file, after all else that a transaction does.
    pub(crate) async fn seal(
        &mut self,
        builds: impl Iterator<Item = BuildId>,
    ) -> Result<(), StoreError> {
        if self.store.is_shared() {
            return Ok(());
        }
        let sealed = builds.filter_map(|id| Some((id, self.spaces.get(&id)?.sealed())));
        let sealed: Vec<_> = sealed.collect();
        commit_digest::close(&mut self.store.connection()?, &sealed).await
    }

    /// Runs one batch; what is refused is set aside, and the letter of an erased aggregate is dropped.
    async fn take_in(&mut self, batch: &Batch) -> Result<(), StoreError> {
        let space = self.spaces.get_mut(&batch.build.id);
        let offset = |shard| space.as_ref()?.offset(shard);
        let mut moves = batch.moves.iter();
        if let Some(moved) = moves.find(|moved| offset(moved.shard) != Some(moved.from)) {
            return Err(StoreError::Fenced {
                shard: moved.shard,
                expected: moved.from,
            });
        }
        let Some(space) = space else {
            return Ok(());
        };
        let mut rest = &batch.events[..];
        let mut parked = space.parked.among(&mut self.store, rest).await?;
        while let Some((at, reason)) = space.run(&mut self.store, rest, &parked).await? {
            let Some(event) = rest.get(at) else {
                break;
            };
            rest = rest.get(at + 1..).unwrap_or_default();
            // Without the reason: it may quote the event, and no purge reaches a log.
            if self.letter_log.is_news(&batch.build.name) {
                phalanx_base::error!(
                    projection = batch.build.name, stream = %event.stream,
                    event = event.sequence_number,
                    dead_letters = space.parked.digest.rows + 1,
                    "set aside as a dead letter, which says why; this is logged at most once a minute"
                );
            }
            if !event.is_erasure() {
                parked.insert(event.stream.clone());
            } else if parked.remove(&event.stream) {
                space.parked.delete(&mut self.store, &event.stream).await?;
            }
            let letter = StoredDeadLetter::new(event, reason, 1, self.clock.now().as_microsecond());
            self.store.put_letter(batch.build.id, &letter).await?;
            space.parked.add(&event.stream, &letter);
        }
        if !parked.is_empty() {
            for event in &batch.events {
                if event.is_erasure() && parked.contains(&event.stream) {
                    space.parked.delete(&mut self.store, &event.stream).await?;
                }
            }
        }
        for moved in &batch.moves {
            let slot = usize::try_from(moved.shard).ok();
            if let Some(offset) = slot.and_then(|slot| space.offsets.get_mut(slot)) {
                *offset = moved.to;
            }
        }
        Ok(())
    }
}
