//! The projector: an actor that feeds committed events into one build (a set of a view's tables). A scoped view has one
//! projector per shard. Any other view has a single projector, which merges all shards by time.
//!
//! The projector runs the view's handlers on a bounded batch of events, passes the changed rows to the writer task, and
//! continues once they are stored or buffered. When it has caught up, it sleeps until new events commit. Unless a query
//! is waiting, it then pauses briefly to let more accumulate, because many small batches cost far more than a few large
//! ones. The pause is longer while views have no readers.
//!
//! On failure the projector exits with the error, and the supervisor restarts it from the stored offsets. Invariant:
//! it holds no unstored changes between two actor messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use phalanx_actors::format::record::Record;
use phalanx_actors::format::retries::Retry;
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::replay::ports::{Clock, Feed, Journal, Streams};
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_actors::views::{DecodedEvent, ProjectionDefinition};
use phalanx_answers::projections::Retried;
use phalanx_base::timeline::Timeline;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::batch_size::BatchSize;
use super::inputs::{Inputs, RETRY_INTERVAL, any};
use super::pacing::{self, Deadlines};
use super::retry::{Attempt, RetryRecorder};
use super::shared_pass::Passes;
use super::supervisor::Job;
use super::work::WriterHandle;
use super::workers::Workers;
use super::working_set::WorkingSet;
use crate::state::build::Progress;
use crate::state::error::StoreError;
use crate::state::notes::Note;
use crate::state::reader_activity::ReaderActivity;
use crate::state::sample::Picks;
use crate::state::store_status::StoreStatusCell;
use crate::store::sqlite::disk_quota::DiskQuota;

/// How many events that do not concern the view a projector may read before it stores its offset. After a crash these
/// events are read again. A clean shutdown stores the offset.
const MAX_UNSTORED_EVENTS: u64 = 2_000;

/// How often to recheck for free disk space, or for the end of a suspension.
const BLOCKED_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often to recheck `Build::awaits_comparison`.
const COMPARISON_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A batch ends after this time, or once it has read about `MAX_BATCH_READS` times `batch_bytes`.
const BATCH_TIME: Duration = Duration::from_millis(50);
const MAX_BATCH_READS: usize = 32;

/// The initial number of events that are decoded and handled at once. The number then adapts to the handlers' speed,
/// so that a batch stays within its time limit.
const FIRST_CHUNK_EVENTS: usize = 16;
const MAX_CHUNK_EVENTS: usize = 1024;

#[derive(Debug)]
pub(crate) enum ProjectorMessage {
    /// Makes the projector check for new events and project the next batch.
    Wake,
    /// Retries an aggregate's dead letter by id. Replies with `None` if it no longer exists.
    Retry {
        stream: StreamName,
        letter: i64,
        skip: bool,
        reply: Reply<Option<Retried>>,
    },
    /// Deletes the rows of the aggregates in `streams`. The sender must list every aggregate of the shard that was
    /// purged up to `through` and may still have rows. With `is_complete`, that holds for every erased aggregate.
    Erase {
        streams: Vec<StreamName>,
        through: Position,
        is_complete: bool,
        reply: Reply<()>,
    },
    /// Updates the stored `BuildNotes`.
    Note { notes: Vec<Note>, reply: Reply<()> },
    /// Replies once the current batch is stored.
    Flush { reply: Reply<()> },
}

pub(crate) type Reply<T> = oneshot::Sender<Result<T, ProjectorError>>;

/// Why a projector cannot go on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProjectorError {
    #[error(transparent)]
    Store(#[from] Arc<StoreError>),
    #[error("the view's code cannot be run now: {0}")]
    Unavailable(String),
    /// The events after a dead letter could not be read. `handled` is the number of events applied before that.
    #[error("{reason}; the retry stopped without applying the remaining events")]
    Unreachable { reason: String, handled: u64 },
    #[error("failed to record the retry of the dead letter in the cluster's log: {0}")]
    Unrecorded(Failure),
    #[error("the view's projector is not running; `phalanx projections list` says why")]
    NotRunning,
}

/// What all projectors of a node share.
#[derive(Debug, Clone)]
pub(crate) struct ProjectorContext {
    pub(crate) feed: Arc<dyn Feed>,
    pub(crate) journal: Arc<dyn Journal>,
    pub(crate) passes: Arc<Passes>,
    pub(crate) streams: Arc<dyn Streams>,
    pub(crate) recorder: Option<Arc<dyn RetryRecorder>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) timeline: Timeline,
    /// Limits the SQLite file's growth.
    pub(crate) disk_quota: Arc<DiskQuota>,
    pub(crate) writer: WriterHandle,
    pub(crate) workers: Workers,
    pub(crate) batch_bytes: usize,
    /// Rows of each build that are kept in memory.
    pub(crate) cache_rows: usize,
    /// The number of shards whose events are currently unavailable.
    pub(crate) missing_shards: Arc<AtomicUsize>,
    pub(crate) standing: StoreStatusCell,
    /// Whether the store is PostgreSQL, which other nodes read too.
    pub(crate) is_shared: bool,
    /// The minimum time between batches once a projector has caught up, unless a query is waiting.
    pub(crate) interval: Duration,
    /// Replaces `interval` while no client reads the views.
    pub(crate) unread_interval: Duration,
    pub(crate) reader_activity: ReaderActivity,
    /// Identifies this binary, and thus the code of its Rust views.
    pub(crate) program: u64,
    /// Notified to run `control::upkeep` now, instead of at its next periodic check.
    pub(crate) upkeep_due: Arc<Notify>,
    pub(crate) tasks: Tasks,
}

#[derive(Debug)]
pub(crate) struct Projector;

#[derive(Debug)]
pub(crate) struct ProjectorState {
    /// The shard that this projector reads, or `None` if it merges all shards.
    shard: Option<ShardId>,
    paused: watch::Receiver<bool>,
    inputs: Inputs,
    set: WorkingSet,
    /// The records of the current batch that may be added to the view's event sample.
    picks: Picks,
    chunk_events: usize,
    batch_size: BatchSize,
    /// Whether the last batch has reached the end of its shards.
    is_caught_up: bool,
    waker: Option<JoinHandle<()>>,
}

/// What the actor does next.
enum Next {
    Continue,
    /// Waits for unavailable shards, without which the events cannot be merged in time order.
    AwaitShards,
    /// Waits for more events. Holds the time at which the last batch began.
    AwaitEvents(Instant),
    /// Projecting is suspended for this view build, or disk space is low.
    Blocked,
    AwaitComparison,
    /// Stops projecting, because this process lacks the view code that could handle the next event.
    Stop,
}

/// Why a chunk of events ends.
enum ChunkEnd {
    Full,
    /// The next record is a dead-letter retry for this view.
    Retry(Retry, Position),
    /// The next event can be decoded only by newer code, and the view must stop there because it is outdated or must
    /// handle events in time order.
    TooNew(Position, String),
}

impl Actor for Projector {
    type Msg = ProjectorMessage;
    type State = ProjectorState;
    /// The shared context, the projector's job, and the build's stored offset for every shard.
    type Arguments = (ProjectorContext, Job, Vec<u64>);

    async fn pre_start(
        &self,
        myself: ActorRef<ProjectorMessage>,
        (context, job, offsets): Self::Arguments,
    ) -> Result<ProjectorState, ActorProcessingErr> {
        myself.send_message(ProjectorMessage::Wake)?;
        let (build, shards) = (Arc::clone(&job.build), job.shards());
        Ok(ProjectorState {
            inputs: Inputs::new(context.clone(), build, &job.definition, shards, &offsets),
            set: WorkingSet::new(context, job.build, job.definition, job.share),
            shard: job.shard,
            paused: job.paused,
            picks: Picks::default(),
            chunk_events: FIRST_CHUNK_EVENTS,
            batch_size: BatchSize::default(),
            is_caught_up: false,
            waker: None,
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<ProjectorMessage>,
        message: ProjectorMessage,
        state: &mut ProjectorState,
    ) -> Result<(), ActorProcessingErr> {
        // Errors from `reply.send` are ignored: they only mean that the caller has stopped waiting.
        match message {
            ProjectorMessage::Wake => {
                let next = Box::pin(state.advance()).await?;
                state.is_caught_up = matches!(next, Next::AwaitEvents(_));
                state.wake_for(next, myself);
            }
            ProjectorMessage::Retry {
                stream,
                letter,
                skip,
                reply,
            } => {
                let retried = Box::pin(state.retry(stream, letter, skip)).await;
                let _gone = reply.send(retried.inspect_err(|_| state.set.discard()));
            }
            ProjectorMessage::Erase {
                streams,
                through,
                is_complete,
                reply,
            } => {
                Box::pin(state.erase(streams, through, is_complete)).await?;
                let _gone = reply.send(Ok(()));
                state.wake_for(Next::Continue, myself);
            }
            ProjectorMessage::Note { notes, reply } => {
                Box::pin(state.store_notes(notes)).await?;
                let _gone = reply.send(Ok(()));
            }
            ProjectorMessage::Flush { reply } => drop(reply.send(Ok(()))),
        }
        Ok(())
    }
}

impl Drop for ProjectorState {
    fn drop(&mut self) {
        self.waker.take().inspect(JoinHandle::abort);
    }
}

impl ProjectorState {
    /// Projects one batch.
    async fn advance(&mut self) -> Result<Next, ProjectorError> {
        let (build, is_paused) = (&self.set.build, *self.paused.borrow());
        let limits = is_paused.then(|| build.paused_limits().unwrap_or_default());
        if limits
            .as_ref()
            .is_some_and(|it| !build.is_below(it, self.shard))
        {
            return Ok(Next::Continue);
        }
        if build.awaits_comparison(self.set.context.program) {
            self.set.context.upkeep_due.notify_one();
            return Ok(Next::AwaitComparison);
        }
        // Check this after `awaits_comparison`. In the other order, a comparison could finish between the two checks
        // and stop the view's updates without this function noticing.
        if !build.has_own_code() {
            return Ok(Next::Stop);
        }
        if build.is_suspended.load(Ordering::Relaxed) || self.inputs.lacks_room() {
            return Ok(Next::Blocked);
        }
        let size = (self.batch_size).limits(&self.set, build.shards.len() / self.inputs.count());
        let (began, time) = (self.inputs.begin_turn(), BATCH_TIME * size.factor);
        let mut until = Instant::now() + time;
        let deadlines = self.pacing();
        // A throttled projector runs only one batch per `unread_interval`, and that batch must cover all new events. So
        // it gets the maximum read budget even if it reads only one shard.
        let reads = (self.inputs.count() * size.factor as usize).min(MAX_BATCH_READS);
        let mut bytes_left =
            self.set.context.batch_bytes * deadlines.map_or(reads, |_| MAX_BATCH_READS);
        let mut paced_until = deadlines.map(|it| it.projector);
        let next = loop {
            let Some(bytes) = self.inputs.fill(limits.as_ref()).await.map_err(Arc::new)? else {
                break Next::AwaitShards;
            };
            // These events may be newer than a pause that began during this batch.
            if !is_paused && *self.paused.borrow() {
                break Next::Continue;
            }
            bytes_left = bytes_left.saturating_sub(bytes);
            if paced_until.is_some() {
                self.chunk_events = self.chunk_events.min(pacing::CHUNK_EVENTS);
            }
            let cut = self.handle_chunk().await?;
            let has_more_read = cut.is_some();
            match cut {
                Some(ChunkEnd::TooNew(position, reason)) => {
                    self.commit(false).await?;
                    Box::pin(self.stop_before(position, reason)).await?;
                    return Ok(Next::Stop);
                }
                Some(ChunkEnd::Retry(retry, position)) => {
                    Box::pin(self.replay_retry(retry, position)).await?
                }
                Some(ChunkEnd::Full) | None => {}
            }
            if self.inputs.end_turn() {
                break Next::AwaitEvents(began);
            }
            if (bytes_left == 0 && !has_more_read)
                || self.set.changed() >= size.batch_rows
                || Instant::now() >= until
            {
                break Next::Continue;
            }
            if let Some(deadline) = paced_until
                && pacing::pause(deadline, &self.set.context.reader_activity).await
            {
                until = Instant::now() + time;
            } else {
                paced_until = None;
                tokio::task::yield_now().await;
            }
        };
        if self.set.update.events > 0 && matches!(next, Next::AwaitEvents(_)) {
            self.set.update.paced_until = deadlines.map(|it| it.writer);
        }
        self.set.update.transaction_rows = size.transaction_rows;
        self.batch_size.grow(self.set.update.workspace.as_deref());
        let committing = Instant::now();
        self.commit(matches!(next, Next::Continue)).await?;
        self.batch_size.committed(committing.elapsed());
        Ok(next)
    }

    /// Returns the deadlines for throttling the next batch, or `None` to run at full speed. A batch is throttled if
    /// the view has caught up and has no readers, and no rebuild or swap waits for it.
    fn pacing(&self) -> Option<Deadlines> {
        let (context, build) = (&self.set.context, &self.set.build);
        let is_paced = self.is_caught_up
            && !build.is_rebuild()
            && context.reader_activity.is_idle()
            && !build.shards.iter().any(Progress::is_awaited);
        is_paced.then(|| Deadlines::within(context.unread_interval))
    }

    /// Decodes and handles the oldest buffered events. Returns why the chunk ended early, or `None` if it covered all
    /// events that can be merged for now.
    async fn handle_chunk(&mut self) -> Result<Option<ChunkEnd>, ProjectorError> {
        let (mut events, most, definition) = (Vec::new(), self.chunk_events, &*self.set.definition);
        let is_outdated = self.set.build.is_outdated();
        let taken = self.inputs.take(|shard, records| {
            if events.len() >= most {
                return Err(ChunkEnd::Full);
            }
            decode(definition, is_outdated, shard, records, &mut events)?;
            for record in records {
                self.picks.offer(definition.compiled_sources(), record);
            }
            Ok(())
        });
        let count = events.len();
        self.set.handle_events(events).await?;
        if count > 0 && self.set.busy > BATCH_TIME / 2 {
            self.chunk_events = (count / 2).max(1);
        } else if count >= most {
            self.chunk_events = (most * 2).min(MAX_CHUNK_EVENTS);
        }
        Ok(taken.err())
    }

    /// Stores the batch's changes and advances the offsets.
    async fn commit(&mut self, is_urgent: bool) -> Result<(), ProjectorError> {
        let moves = self.inputs.moves();
        // If no event concerns the view, the offsets are normally stored only every `MAX_UNSTORED_EVENTS`. Store every
        // advance if other nodes read the offsets, or during a bulk load, which uses them to detect that it is done.
        let is_buffered = moves.iter().any(|it| {
            self.set
                .build
                .progress(it.shard)
                .is_some_and(Progress::is_buffered)
        });
        let most_unstored = if self.set.context.is_shared || is_buffered {
            1
        } else {
            MAX_UNSTORED_EVENTS
        };
        if self.set.update.events > 0 || moves.iter().any(|it| it.to - it.from >= most_unstored) {
            let update = &mut self.set.update;
            (update.moves, update.is_urgent) = (moves, is_urgent);
            update.notes.extend(self.inputs.storing());
            if self.set.build.sharing.borrowed.is_some() {
                update.picks = std::mem::take(&mut self.picks);
                update.purges = std::mem::take(&mut self.inputs.purges);
            }
            self.set.commit().await?;
        }
        self.inputs.publish();
        let picks = std::mem::take(&mut self.picks);
        self.set.build.candidates.lock().add(picks);
        Ok(())
    }

    /// Repeats a dead-letter retry that is recorded in the log at the given position, if this build has the same dead
    /// letter.
    async fn replay_retry(
        &mut self,
        retry: Retry,
        Position { shard, number }: Position,
    ) -> Result<(), ProjectorError> {
        let stream = retry.stream;
        if (self.set.parked_among(std::iter::once(&stream)).await?).contains(&stream) {
            self.commit(true).await?;
            // A dead letter with zero attempts was left by a crash partway through this retry, and points at a later
            // event than `retry.sequence`. Resume the retry in that case too.
            let letter = self.set.letter_of(&stream).await?;
            if let Some(letter) =
                letter.filter(|it| it.sequence_number == retry.sequence || it.attempts == 0)
            {
                let attempt =
                    Attempt::new(&mut self.set, (stream, letter), retry.is_skip, number - 1);
                attempt.recorded().run().await?;
            }
        }
        if let Some(input) = self.inputs.of(shard) {
            input.pass();
        }
        Ok(())
    }

    async fn retry(
        &mut self,
        stream: StreamName,
        id: i64,
        skip: bool,
    ) -> Result<Option<Retried>, ProjectorError> {
        let letter = self.set.letter_of(&stream).await?.filter(|it| it.id == id);
        let input = letter.as_ref().and_then(|it| self.inputs.of(it.shard));
        let Some((until, letter)) = input.map(|it| it.taken()).zip(letter) else {
            return Ok(None);
        };
        Attempt::new(&mut self.set, (stream, letter), skip, until)
            .run()
            .await
            .map(Some)
    }

    async fn erase(
        &mut self,
        streams: Vec<StreamName>,
        through: Position,
        is_complete: bool,
    ) -> Result<(), ProjectorError> {
        let erasures = streams
            .into_iter()
            .map(|it| DecodedEvent::erasure(it, through));
        self.set.handle_events(erasures.collect()).await?;
        let has_changes = self.set.changed() > 0;
        let update = &mut self.set.update;
        update.notes.push(match is_complete {
            true => Note::Cleared(through),
            false => Note::Erased(through),
        });
        // Without their code, the rows' aggregate type was taken from the current definition. It may have changed, so
        // a rollback must not adopt these rows.
        if has_changes && self.set.build.definition.is_none() {
            update.notes.push(Note::NeedsRebuild);
        }
        (update.events, update.is_out_of_turn, update.is_urgent) = (0, has_changes, true);
        self.set.commit().await?;
        self.inputs.read_again();
        Ok(())
    }

    async fn store_notes(&mut self, notes: Vec<Note>) -> Result<(), ProjectorError> {
        self.set.update.notes.extend(notes);
        self.set.update.is_urgent = true;
        self.set.commit().await.map_err(ProjectorError::Store)
    }

    async fn stop_before(
        &mut self,
        position: Position,
        reason: String,
    ) -> Result<(), ProjectorError> {
        let build = Arc::clone(&self.set.build);
        if build.is_outdated() {
            // Store the frozen state, so that other nodes sharing the store see it.
            self.store_notes(vec![Note::Frozen]).await?;
            phalanx_base::info!(projection = build.name, %position, reason, "an outdated view has stopped updating until it is rebuilt");
        } else {
            phalanx_base::warn!(projection = build.name, %position, reason, "a view is stopped at an event that only newer code can read");
        }
        *build.too_new.stop.lock() = Some(position);
        if let Some(progress) = build.progress(position.shard) {
            progress.set_failure(Some(reason));
        }
        Ok(())
    }

    /// Schedules the actor's next wake-up.
    fn wake_for(&mut self, next: Next, myself: ActorRef<ProjectorMessage>) {
        let (context, build) = (self.set.context.clone(), Arc::clone(&self.set.build));
        let (mut paused, shard, readable) =
            (self.paused.clone(), self.shard, self.inputs.readable());
        let waker = self.set.context.tasks.spawn("projector-waker", async move {
            match next {
                Next::Continue => {}
                Next::Stop => return,
                Next::Blocked => tokio::time::sleep(BLOCKED_POLL_INTERVAL).await,
                Next::AwaitComparison => tokio::time::sleep(COMPARISON_POLL_INTERVAL).await,
                Next::AwaitShards => drop(tokio::time::timeout(RETRY_INTERVAL, readable).await),
                Next::AwaitEvents(began) => {
                    readable.await;
                    let own = build
                        .by_shard()
                        .filter(|(at, _)| shard.is_none_or(|own| own == *at));
                    context
                        .gather(own.map(|(_, progress)| progress).collect(), began)
                        .await;
                }
            }
            build.resumed(&mut paused, shard).await;
            // An actor that has stopped needs no waking.
            let _stopped = myself.send_message(ProjectorMessage::Wake);
        });
        self.waker.replace(waker).inspect(JoinHandle::abort);
    }
}

/// Appends to `events` the events of one record or transaction that the view subscribes to. Appends nothing if it
/// returns an error.
fn decode(
    definition: &ProjectionDefinition,
    is_outdated: bool,
    shard: ShardId,
    records: &[Record],
    events: &mut Vec<DecodedEvent>,
) -> Result<(), ChunkEnd> {
    let before = events.len();
    let may_stop = is_outdated || definition.is_in_time_order();
    for record in records {
        let (number, first) = (record.first_position, events.len());
        if let Some(retry) = Retry::of(record).filter(|retry| retry.view == definition.name) {
            return Err(ChunkEnd::Retry(retry, Position { shard, number }));
        }
        definition.decode(shard, record, 1, events);
        let stop = (events.iter().skip(first)).find(|event| may_stop && event.is_too_new());
        if let Some(error) = stop.and_then(DecodedEvent::decode_error) {
            let (stream, sequence) = (&record.stream, record.first_sequence);
            let reason = match is_outdated {
                true => format!(
                    "the view has stopped updating until it is rebuilt, because the code that built it cannot read \
                     event {sequence} of {stream}"
                ),
                false => {
                    format!(
                        "the view is waiting for a version of the application that can read event {sequence} of \
                         {stream}: {error}"
                    )
                }
            };
            events.truncate(before);
            return Err(ChunkEnd::TooNew(Position { shard, number }, reason));
        }
    }
    Ok(())
}

impl ProjectorContext {
    /// Delays the next batch so that events accumulate, unless a query is waiting for one of the shards. `began` is
    /// when the previous batch started.
    async fn gather(&self, shards: Vec<&Progress>, began: Instant) {
        let mut returned = self.reader_activity.returned();
        let is_idle = self.reader_activity.is_idle();
        let due = match is_idle {
            true => self.reader_activity.next_turn(self.unread_interval),
            false => began + self.interval,
        };
        if due <= Instant::now() {
            return;
        }
        tokio::select! {
            () = tokio::time::sleep_until(due) => {}
            () = any(shards.into_iter().map(Progress::awaited)) => {}
            // The sender lives as long as `self`.
            _returned = returned.changed(), if is_idle => {}
        }
    }
}
