//! The requests that the writer accepts, and the channel that carries them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::projection::{DecodedEvent, ProjectionDefinition};
use phalanx_actors::replay::ports::Feed;
use phalanx_base::util::failpoints::crash_point;
use tokio::sync::{mpsc, oneshot, watch};

use super::plan::Planned;
use super::retry::Retried;
use crate::state::build::{Build, Waiting};
use crate::state::error::{OperationError, StoreError};
use crate::state::purges::Purges;
use crate::state::stored::{OffsetMove, StoredBuild};
use crate::store::postgres::server::{ShardEnd, WriterLock};
use crate::store::purges::Inventory;

/// Events for one build, in the order in which they are handled.
pub(crate) struct Batch {
    pub(crate) build: Arc<Build>,
    /// For each of their shards, the stored offset that they begin at and the one that they lead to.
    pub(crate) moves: Vec<OffsetMove>,
    pub(crate) events: Vec<DecodedEvent>,
    /// All batches of a failed transaction share its error.
    pub(crate) reply: oneshot::Sender<Result<(), Arc<StoreError>>>,
}

/// What else the writer does, each in a transaction of its own.
pub(crate) enum Control {
    Create {
        definition: Arc<ProjectionDefinition>,
        reply: oneshot::Sender<Result<Build, StoreError>>,
    },
    /// Puts a build in the place of another unless it is behind it; says whether it did.
    Swap {
        new: Arc<Build>,
        old: Arc<Build>,
        reply: oneshot::Sender<Result<bool, StoreError>>,
    },
    Drop {
        build: Arc<Build>,
    },
    /// How far each shard of a build is, as it is stored. Also loads its horizon.
    Offsets {
        build: Arc<Build>,
        reply: oneshot::Sender<Result<Vec<u64>, StoreError>>,
    },
    Pause {
        name: &'static str,
        paused: bool,
        reply: oneshot::Sender<Result<(), StoreError>>,
    },
    Retry {
        build: Arc<Build>,
        letter: i64,
        skip: bool,
        reply: oneshot::Sender<Result<Retried, OperationError>>,
    },
    /// Puts the file's write-ahead log into the file; with `anew`, says whether it is empty afterwards.
    Checkpoint {
        anew: bool,
        reply: oneshot::Sender<bool>,
    },
    /// Throws the file away and begins a new one, in which nothing has been taken in.
    StartOver {
        definitions: Vec<Arc<ProjectionDefinition>>,
        reply: oneshot::Sender<Result<Vec<Planned>, StoreError>>,
    },
    /// Tries to take the writer lock of a database that nodes share; with it comes what is to be filled.
    AcquireLock {
        feed: Arc<dyn Feed>,
        ends: Vec<ShardEnd>,
        definitions: Vec<Arc<ProjectionDefinition>>,
        patient: bool,
        reply: oneshot::Sender<Result<(WriterLock, Vec<Planned>), StoreError>>,
    },
    /// Lays it down.
    LayPenDown {
        reply: oneshot::Sender<()>,
    },
    /// Asks whoever has it to release it.
    RequestLock {
        reply: oneshot::Sender<Result<(), StoreError>>,
    },
    /// Looks whether the connection is good, and notes how histories begin.
    Ping {
        ends: Vec<ShardEnd>,
        reply: oneshot::Sender<Result<(), StoreError>>,
    },
    Purge(PurgeWork),
    /// The last of all: `builds` will not be filled any further.
    Close {
        builds: Vec<Arc<Build>>,
        reply: oneshot::Sender<()>,
    },
}

/// What the writer does for a purge.
pub(crate) enum PurgeWork {
    /// Adds to the purges that are known, or done.
    Note {
        purges: Purges,
        reply: oneshot::Sender<Result<(), StoreError>>,
    },
    Inventory {
        reply: oneshot::Sender<Result<Inventory, StoreError>>,
    },
    /// Removes a build that no projection uses, and `with_view` the view for SQL tools of its name.
    Drop {
        build: StoredBuild,
        with_view: bool,
        reply: oneshot::Sender<Result<(), StoreError>>,
    },
    /// Rewrites what may hold deleted rows, for as long as `wanted` lives.
    Compact {
        wanted: Weak<()>,
        reply: oneshot::Sender<Result<(), StoreError>>,
    },
}

/// A piece of work.
pub(crate) enum Work {
    Batch(Batch),
    Control(Control),
}

/// The way to the writer. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct WriterHandle {
    sender: mpsc::Sender<Work>,
    /// How many queries wait for a view.
    waiting: watch::Sender<usize>,
    /// See [`WriterHandle::take_purge_notice`].
    purge_notice: Arc<AtomicBool>,
}

impl WriterHandle {
    /// The way to a writer, and what it gets: at most so many pieces of work that wait, and how many
    /// queries wait for a view.
    pub(crate) fn new(capacity: usize) -> (Self, mpsc::Receiver<Work>, watch::Receiver<usize>) {
        let (sender, receiver) = mpsc::channel(capacity);
        let (waiting, waiting_seen) = watch::channel(0);
        let handle = Self {
            sender,
            waiting,
            purge_notice: Arc::default(),
        };
        (handle, receiver, waiting_seen)
    }

    /// Hands over a batch and waits until it is stored.
    pub(crate) async fn store(
        &self,
        build: &Arc<Build>,
        moves: Vec<OffsetMove>,
        events: Vec<DecodedEvent>,
    ) -> Result<(), Arc<StoreError>> {
        let (reply, stored) = oneshot::channel();
        let batch = Batch {
            build: Arc::clone(build),
            moves,
            events,
            reply,
        };
        let stopping = || Arc::new(StoreError::Stopping);
        let sent = self.sender.send(Work::Batch(batch)).await;
        sent.map_err(|_| stopping())?;
        stored.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Hands over something else and waits for the answer; `None` when the writer is gone.
    pub(crate) async fn ask<T>(
        &self,
        control: impl FnOnce(oneshot::Sender<T>) -> Control,
    ) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.sender.send(Work::Control(control(reply))).await.ok()?;
        answer.await.ok()
    }

    /// Hands over a step of a purge and waits for its result.
    pub(crate) async fn purge<T>(
        &self,
        work: impl FnOnce(oneshot::Sender<Result<T, StoreError>>) -> PurgeWork,
    ) -> Result<T, StoreError> {
        let done = self.ask(|reply| Control::Purge(work(reply))).await;
        done.unwrap_or(Err(StoreError::Stopping))
    }

    /// Stores the purge records among those of a shard. A reader calls it before its offset passes them.
    pub(crate) async fn note_purges(
        &self,
        shard: ShardId,
        records: &[Record],
    ) -> Result<(), StoreError> {
        let purges = Purges::among(shard, records);
        if purges.noted.is_empty() {
            return Ok(());
        }
        let noted = self.purge(|reply| PurgeWork::Note { purges, reply });
        noted.await?;
        crash_point!("projection::purge_noted");
        self.purge_notice.store(true, Ordering::Release);
        Ok(())
    }

    /// Whether a purge record was noted since the last call.
    pub(crate) fn take_purge_notice(&self) -> bool {
        self.purge_notice.swap(false, Ordering::AcqRel)
    }

    /// Has a build removed some time.
    pub(crate) async fn drop_build(&self, build: Arc<Build>) {
        // A writer that is gone leaves it to the next start.
        let _gone = self
            .sender
            .send(Work::Control(Control::Drop { build }))
            .await;
    }

    /// Returns when somebody waits for a view.
    pub(crate) async fn hurried(&self) {
        let mut waiting = self.waiting.subscribe();
        // The sender lives as long as `self`: waiting cannot fail.
        let _waits = waiting.wait_for(|waiting| *waiting > 0).await;
    }

    /// Has commits follow each other without a pause for as long as the guard lives.
    pub(crate) fn hurry(&self) -> Waiting<'_> {
        Waiting::new(&self.waiting)
    }
}
