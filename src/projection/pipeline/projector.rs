//! The projector: an actor that feeds one shard's committed events into one build.
//!
//! It pulls a bounded batch from the journal, decodes the events that the projection wants, passes
//! them to the writer and continues once they are stored, so it holds at most one batch in memory.
//! When caught up it sleeps until the next commit. After a small batch it also pauses briefly,
//! unless a query is waiting: many small batches cost far more than a few large ones, above all for
//! projections that want none of the events. The pause is longer while views have no readers.
//!
//! On failure it exits with the error, and the supervisor restarts it from the stored offset.
//! Invariant: one batch at a time, in order.

use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::names::ShardId;
use phalanx_actors::projection::DecodedEvent;
use phalanx_actors::replay::ports::{Clock, Feed, JournalError};
use phalanx_actors::runtime::tasks::Tasks;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::reader::ShardReader;
use super::work::WriterHandle;
use crate::state::build::{Build, Progress};
use crate::state::error::StoreError;
use crate::state::reader_activity::ReaderActivity;
use crate::state::store_status::StoreStatusCell;
use crate::state::stored::{OffsetMove, RecordMark};
use crate::store::sqlite::disk_quota::DiskQuota;

/// Events that are not wanted may go by until the offset is stored. They are read again after a crash;
/// when the node is stopped, the writer stores it at last.
const UNSTORED: u64 = 2_000;

/// How often it is looked whether there is room again.
pub(super) const QUOTA_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What a projector hears.
#[derive(Debug)]
pub(crate) enum ProjectorMessage {
    /// There may be something to do.
    Wake,
}

/// What all projectors of a node share.
#[derive(Debug, Clone)]
pub(crate) struct ProjectorContext {
    pub(crate) feed: Arc<dyn Feed>,
    pub(crate) clock: Arc<dyn Clock>,
    /// How much a file may grow.
    pub(crate) room: Arc<DiskQuota>,
    pub(crate) writer: WriterHandle,
    pub(crate) batch_bytes: usize,
    pub(crate) standing: StoreStatusCell,
    /// Whether the rows lie on a server, which other nodes read as well.
    pub(crate) is_shared: bool,
    /// The least time between two batches that are not full while nobody waits for the view.
    pub(crate) interval: Duration,
    /// The same while nobody reads any view.
    pub(crate) unread_interval: Duration,
    /// Whether somebody does.
    pub(crate) reader_activity: ReaderActivity,
    pub(crate) tasks: Tasks,
}

/// What a projector starts with.
#[derive(Debug)]
pub(crate) struct ProjectorStart {
    pub(crate) context: ProjectorContext,
    pub(crate) build: Arc<Build>,
    pub(crate) shard: ShardId,
    /// The stored offset.
    pub(crate) offset: u64,
    pub(crate) paused: watch::Receiver<bool>,
}

#[derive(Debug)]
pub(crate) struct Projector;

#[derive(Debug)]
pub(crate) struct ProjectorState {
    start: ProjectorStart,
    reader: ShardReader,
    stored: u64,
    /// What was committed when this turn began.
    goal: u64,
    /// When the last batch was pulled.
    pulled: Instant,
    waker: Option<JoinHandle<()>>,
}

impl Actor for Projector {
    type Msg = ProjectorMessage;
    type State = ProjectorState;
    type Arguments = ProjectorStart;

    async fn pre_start(
        &self,
        myself: ActorRef<ProjectorMessage>,
        start: ProjectorStart,
    ) -> Result<ProjectorState, ActorProcessingErr> {
        let offset = start.offset;
        myself.send_message(ProjectorMessage::Wake)?;
        Ok(ProjectorState {
            reader: ShardReader::after(start.shard, offset, start.build.horizon(start.shard)),
            stored: offset,
            goal: 0,
            pulled: Instant::now(),
            start,
            waker: None,
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<ProjectorMessage>,
        _wake: ProjectorMessage,
        state: &mut ProjectorState,
    ) -> Result<(), ActorProcessingErr> {
        let done = Box::pin(state.advance()).await;
        match done.inspect_err(|error| state.failed(&error.to_string())) {
            Ok(Pulled::More) => myself.send_message(ProjectorMessage::Wake)?,
            Ok(Pulled::Nothing) => state.sleep(myself, None),
            Ok(Pulled::NoRoom) => state.sleep(myself, Some(QUOTA_POLL_INTERVAL)),
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    async fn post_stop(
        &self,
        _myself: ActorRef<ProjectorMessage>,
        state: &mut ProjectorState,
    ) -> Result<(), ActorProcessingErr> {
        if let Some(waker) = state.waker.take() {
            waker.abort();
        }
        Ok(())
    }
}

/// Why a projector exits.
#[derive(Debug, thiserror::Error)]
enum ProjectorError {
    #[error("there is no shard {0}")]
    NoShard(ShardId),
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Store(#[from] Arc<StoreError>),
}

/// What one pull came to.
enum Pulled {
    /// A full batch: there is more.
    More,
    /// Nothing is left, or next to nothing.
    Nothing,
    /// There is more, and no room for it.
    NoRoom,
}

impl ProjectorState {
    fn progress(&self) -> Result<&Progress, ProjectorError> {
        let ProjectorStart { build, shard, .. } = &self.start;
        let progress = build.progress(*shard);
        progress.ok_or(ProjectorError::NoShard(*shard))
    }

    fn failed(&self, reason: &str) {
        if let Ok(progress) = self.progress() {
            progress.set_failure(Some(reason.to_owned()));
        }
    }

    /// The position up to which it may read now; `None` if a pause holds it up.
    fn limit(&self) -> Option<u64> {
        let ProjectorStart { build, shard, .. } = &self.start;
        if !*self.start.paused.borrow() {
            return Some(u64::MAX);
        }
        let limits = build.paused_limits()?;
        build
            .is_below(&limits, Some(*shard))
            .then(|| limits.get(*shard))
    }

    /// Takes in one batch.
    async fn advance(&mut self) -> Result<Pulled, ProjectorError> {
        let Some(limit) = self.limit() else {
            return Ok(Pulled::Nothing);
        };
        let ProjectorStart {
            context,
            build,
            shard,
            ..
        } = &self.start;
        let is_behind = context.feed.committed_position(*shard) > self.reader.position();
        if is_behind
            && !context.is_shared
            && let Some(reason) = context.room.lack(build)
        {
            self.failed(&reason);
            return Ok(Pulled::NoRoom);
        }
        self.pulled = Instant::now();
        if self.reader.position() >= self.goal {
            self.goal = context.feed.committed_position(self.start.shard);
        }
        let read = self.reader.read(&*context.feed, context.batch_bytes);
        let mut records = read.await?;
        self.reader.rewind(&mut records, limit);
        let noted = context.writer.note_purges(*shard, &records);
        noted.await.map_err(Arc::new)?;
        let Some(first) = records.first() else {
            self.progress()?.set_oldest_us(0);
            return Ok(Pulled::Nothing);
        };
        self.progress()?.set_oldest_us(first.time_us);
        let mut events: Vec<DecodedEvent> = Vec::new();
        if let Some(definition) = &build.definition {
            for record in &records {
                definition.decode(self.start.shard, record, 1, &mut events);
            }
        }
        let bytes: usize = records.iter().map(|record| record.bytes.len()).sum();
        let last = records.last().map(RecordMark::of);
        drop(records);
        let to = self.reader.position();
        if events.is_empty() && !context.must_store(to - self.stored) {
            self.progress()?.advance(to);
        } else {
            self.store(to, last, events).await?;
        }
        let progress = self.progress()?;
        progress.set_failure(None);
        let ProjectorStart { context, shard, .. } = &self.start;
        if context.feed.committed_position(*shard) <= to {
            progress.set_oldest_us(0);
        }
        // A batch ends with whole entries, so a full one may be somewhat short of the bound.
        let is_full = bytes >= context.batch_bytes / 2;
        // What has come since the turn began would make a small transaction of its own.
        Ok(if is_full && to < self.goal {
            Pulled::More
        } else {
            Pulled::Nothing
        })
    }

    async fn store(
        &mut self,
        to: u64,
        last: Option<RecordMark>,
        events: Vec<DecodedEvent>,
    ) -> Result<(), ProjectorError> {
        let ProjectorStart { context, build, .. } = &self.start;
        let moved = OffsetMove {
            build: build.id,
            shard: self.start.shard,
            from: self.stored,
            to,
            last,
        };
        context.writer.store(build, vec![moved], events).await?;
        self.stored = to;
        Ok(())
    }

    /// Has the actor woken when there is more to do.
    fn sleep(&mut self, myself: ActorRef<ProjectorMessage>, poll: Option<Duration>) {
        let ProjectorStart {
            context,
            build,
            shard,
            ..
        } = &self.start;
        let (context, build, shard) = (context.clone(), Arc::clone(build), *shard);
        let (fetched, pulled) = (self.reader.fetched(), self.pulled);
        // What comes from another node comes in pages; a turn is over when all of them are taken in.
        let rests = self.reader.position() >= self.goal;
        let mut paused = self.start.paused.clone();
        let waker = self
            .start
            .context
            .tasks
            .spawn("projector-waker", async move {
                if let Some(poll) = poll {
                    tokio::time::sleep(poll).await;
                }
                context.feed.wait_committed(shard, fetched).await;
                if let Some(progress) = build.progress(shard).filter(|_| rests) {
                    context.gather(progress, pulled).await;
                }
                build.resumed(&mut paused, Some(shard)).await;
                // An actor that has stopped needs no waking.
                let _stopped = myself.send_message(ProjectorMessage::Wake);
            });
        if let Some(before) = self.waker.replace(waker) {
            before.abort();
        }
    }
}

impl ProjectorContext {
    /// Whether an offset is stored that has passed so many events, of which none is wanted.
    pub(super) fn must_store(&self, passed: u64) -> bool {
        // Other nodes see nothing but what is stored.
        self.is_shared || passed >= UNSTORED
    }

    /// Lets more events come together, unless somebody waits for them.
    pub(super) async fn gather(&self, progress: &Progress, pulled: Instant) {
        let mut returned = self.reader_activity.returned();
        if !self.reader_activity.is_gone() {
            return progress.pause(pulled + self.interval).await;
        }
        let turn = self.reader_activity.next_turn(self.unread_interval);
        tokio::select! {
            () = progress.pause(turn) => {}
            // The sender lives as long as `self`.
            _returned = returned.changed() => {}
        }
    }
}
