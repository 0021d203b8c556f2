//! The requests that the writer accepts, and the channel that carries them.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use phalanx_actors::format::record::Record;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::projection::Key;
use phalanx_actors::replay::ports::Feed;
use phalanx_actors::views::{Loaded, ProjectionDefinition, Scan, Workspace};
use phalanx_base::util::failpoints::crash_point;
use tokio::sync::{mpsc, oneshot, watch};

use super::plan::Planned;
use crate::state::build::{Build, BuildId, Waiting};
use crate::state::error::StoreError;
use crate::state::loan::{Loan, Offer, SessionId};
use crate::state::notes::Note;
use crate::state::purges::Purges;
use crate::state::sample::Picks;
use crate::state::stored::{OffsetMove, StoredBuild};
use crate::store::dead_letters::StoredDeadLetter;
use crate::store::postgres::server::{ShardEnd, WriterLock};
use crate::store::purges::Inventory;

/// The number of pending events above which a rebuild uses a bulk load. For fewer events, a bulk load is not worth its
/// overhead. A small buffer lowers the threshold.
pub(crate) fn far_behind_events(buffer_bytes: usize) -> u64 {
    match buffer_bytes {
        0 => u64::MAX,
        bytes => (bytes as u64 / 4096).min(65_536),
    }
}

/// The changes to one build that are committed atomically.
#[derive(Debug, Default)]
pub(crate) struct Update {
    /// The offset move for each shard that advanced.
    pub(crate) moves: Vec<OffsetMove>,
    /// Holds the changed rows. The writer hands the workspace back in its reply.
    pub(crate) workspace: Option<Box<Workspace>>,
    /// Changes to dead letters, applied in order. `Some` stores the aggregate's dead letter, and `None` deletes it.
    pub(crate) letters: Vec<(StreamName, Option<StoredDeadLetter>)>,
    pub(crate) notes: Vec<Note>,
    /// Candidates for the view's event sample, which is used to detect that a new binary produces different rows. A
    /// node that projects a shard on behalf of the writing node sends them in its `Report`.
    pub(crate) picks: Picks,
    pub(crate) purges: Purges,
    /// The number of events handled.
    pub(crate) events: u64,
    /// Whether the update changes rows without moving an offset, as the retry of a dead letter does.
    pub(crate) is_out_of_turn: bool,
    /// Commit without waiting for other batches, because the projector has more work.
    pub(crate) is_urgent: bool,
    /// The most rows of a transaction that begins with this update.
    pub(crate) transaction_rows: usize,
    /// Set if nobody is reading the view. The writer may then slow the transaction down until this deadline.
    pub(crate) paced_until: Option<tokio::time::Instant>,
}

/// The result of a request to the writer. The error is in an `Arc` because all requests in a failed transaction get
/// the same error.
pub(crate) type Outcome<T> = Result<T, Arc<StoreError>>;

/// A queued update.
pub(crate) struct Batch {
    pub(crate) build: Arc<Build>,
    pub(crate) update: Update,
    pub(crate) reply: oneshot::Sender<Outcome<Option<Box<Workspace>>>>,
}

impl Batch {
    pub(crate) fn rows(&self) -> usize {
        let changed = self.update.workspace.as_ref().map_or(0, |it| it.changed());
        changed + self.update.letters.len()
    }
}

/// The reply to `Read::Rows`: the rows looked up by key, and one list of rows for each scan that was run.
pub(crate) type Found = (Vec<Loaded>, Vec<Vec<Loaded>>);

/// A projector's read from the store. It goes through the writer, because only the writer's connection is sure to see
/// the last commit.
pub(crate) enum Read {
    /// Reads `keys`, and as many of `scans` as the prefetch limit allows.
    Rows {
        keys: Vec<(usize, Key)>,
        scans: Vec<Scan>,
        reply: oneshot::Sender<Outcome<Found>>,
    },
    /// Finds which of `streams` have a dead letter.
    Parked {
        streams: HashSet<StreamName>,
        reply: oneshot::Sender<Outcome<HashSet<StreamName>>>,
    },
    Letter {
        stream: StreamName,
        reply: oneshot::Sender<Outcome<Option<StoredDeadLetter>>>,
    },
}

/// The writer's control operations, each in its own transaction.
pub(crate) enum Control {
    /// Creates new tables for a view. They start empty, or in PostgreSQL as a copy of `original` if that is given.
    Create {
        definition: Arc<ProjectionDefinition>,
        original: Option<Arc<Build>>,
        reply: oneshot::Sender<Result<Build, StoreError>>,
    },
    /// Makes `new` the live build in place of `old`, unless `new` lags behind `old`. Replies whether it did so.
    Swap {
        new: Arc<Build>,
        old: Arc<Build>,
        reply: oneshot::Sender<Result<bool, StoreError>>,
    },
    Drop {
        build: Arc<Build>,
    },
    /// Reads a view build's stored offsets. Also loads its metadata, and the position of the last purge applied to its
    /// rows in each shard.
    Offsets {
        build: Arc<Build>,
        reply: oneshot::Sender<Result<Vec<u64>, StoreError>>,
    },
    Pause {
        name: &'static str,
        paused: bool,
        reply: oneshot::Sender<Result<(), StoreError>>,
    },
    /// For each view that a deployment added or changed, chooses the tables to serve and whether to rebuild. `stopped`
    /// lists the view builds whose projectors have been stopped.
    Plan {
        stopped: Vec<Arc<Build>>,
        definitions: Vec<Arc<ProjectionDefinition>>,
        reply: oneshot::Sender<Result<Vec<Planned>, StoreError>>,
    },
    /// Checkpoints the WAL. With `truncate`, also tries to truncate it, and replies whether the WAL is now empty.
    Checkpoint {
        truncate: bool,
        reply: oneshot::Sender<bool>,
    },
    /// Replaces the SQLite file with an empty database.
    StartOver {
        definitions: Vec<Arc<ProjectionDefinition>>,
        reply: oneshot::Sender<Result<Vec<Planned>, StoreError>>,
    },
    /// Tries to take a shared database's writer lock. On success, chooses which tables serve each view and which views
    /// to rebuild.
    AcquireLock {
        feed: Arc<dyn Feed>,
        ends: Vec<ShardEnd>,
        definitions: Vec<Arc<ProjectionDefinition>>,
        allow_older_version: bool,
        reply: oneshot::Sender<Result<(WriterLock, Vec<Planned>), StoreError>>,
    },
    /// Releases the writer lock.
    ReleaseLock {
        reply: oneshot::Sender<()>,
    },
    /// Asks the node that holds the writer lock to release it.
    RequestLock {
        reply: oneshot::Sender<Result<(), StoreError>>,
    },
    /// Checks the connection, and stores each shard's history fingerprint.
    Ping {
        ends: Vec<ShardEnd>,
        reply: oneshot::Sender<Result<(), StoreError>>,
    },
    Purge(PurgeWork),
    Loans(LoanWork),
    /// The final request. The projectors of `builds` have stopped.
    Close {
        builds: Vec<Arc<Build>>,
        reply: oneshot::Sender<()>,
    },
}

pub(crate) enum PurgeWork {
    /// Stores which purge records have been read from the log, and which purges are complete.
    Note {
        purges: Purges,
        reply: oneshot::Sender<Result<(), StoreError>>,
    },
    Inventory {
        reply: oneshot::Sender<Result<Inventory, StoreError>>,
    },
    /// Drops an unused build, and its SQL view if `with_view` is set.
    Drop {
        build: StoredBuild,
        with_view: bool,
        reply: oneshot::Sender<Result<(), StoreError>>,
    },
    /// Compacts the store, so that no bytes of deleted rows remain on disk. Dropping the `Arc` that `wanted` points to
    /// cancels the compaction.
    Compact {
        wanted: Weak<()>,
        reply: oneshot::Sender<Result<(), StoreError>>,
    },
}

/// Requests for dividing a view's projection work among nodes, by shard. On failure, the writer drops `reply`.
pub(crate) enum LoanWork {
    /// Announces which views this node can help to project. `filled` lists the view builds that it is still helping
    /// with. The writer task drops its cached state for all other builds.
    Offer {
        offer: Offer,
        filled: Vec<BuildId>,
        reply: oneshot::Sender<Option<SessionId>>,
    },
    Offers {
        reply: oneshot::Sender<BTreeMap<SessionId, Offer>>,
    },
    /// Delegates the projection of some shards to other nodes. `build` must have no delegated shards yet, and no
    /// running projector for these shards.
    Lend {
        build: Arc<Build>,
        loan: Loan,
        reply: oneshot::Sender<()>,
    },
    /// Takes back the shards whose projection was delegated to other nodes. Makes all progress that those nodes
    /// committed visible to queries.
    Recall {
        build: Arc<Build>,
        reply: oneshot::Sender<()>,
    },
    /// Reads the commits that other nodes have reported, and makes that progress visible to queries. Replies whether
    /// more reports may remain.
    Collect { reply: oneshot::Sender<bool> },
}

/// A request to the writer.
pub(crate) enum Work {
    Batch(Batch),
    Read(Arc<Build>, Read),
    Control(Control),
}

/// A handle to the writer. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct WriterHandle {
    sender: mpsc::Sender<Work>,
    /// How many queries wait for a view.
    waiting: watch::Sender<usize>,
    /// See [`WriterHandle::take_purge_notice`].
    pub(super) purge_notice: Arc<AtomicBool>,
}

impl WriterHandle {
    /// Returns the handle, a work queue bounded by `capacity`, and the count of waiting queries.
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

    /// Sends an update to the writer, and waits until it is stored or has been buffered by a bulk load.
    pub(crate) async fn store(
        &self,
        build: &Arc<Build>,
        update: Update,
    ) -> Outcome<Option<Box<Workspace>>> {
        let build = Arc::clone(build);
        self.request(|reply| {
            Work::Batch(Batch {
                build,
                update,
                reply,
            })
        })
        .await
    }

    pub(crate) async fn read<T>(
        &self,
        build: &Arc<Build>,
        read: impl FnOnce(oneshot::Sender<Outcome<T>>) -> Read,
    ) -> Outcome<T> {
        self.request(|reply| Work::Read(Arc::clone(build), read(reply)))
            .await
    }

    async fn request<T>(
        &self,
        work: impl FnOnce(oneshot::Sender<Outcome<T>>) -> Work,
    ) -> Outcome<T> {
        let (reply, answer) = oneshot::channel();
        let stopping = || Arc::new(StoreError::Stopping);
        self.sender
            .send(work(reply))
            .await
            .map_err(|_| stopping())?;
        answer.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Sends a control request and awaits the reply; `None` if the writer is gone.
    pub(crate) async fn ask<T>(
        &self,
        control: impl FnOnce(oneshot::Sender<T>) -> Control,
    ) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.sender.send(Work::Control(control(reply))).await.ok()?;
        answer.await.ok()
    }

    pub(crate) async fn purge<T>(
        &self,
        work: impl FnOnce(oneshot::Sender<Result<T, StoreError>>) -> PurgeWork,
    ) -> Result<T, StoreError> {
        let done = self.ask(|reply| Control::Purge(work(reply))).await;
        done.unwrap_or(Err(StoreError::Stopping))
    }

    /// Sends `work` and awaits its result; `None` on failure.
    pub(crate) async fn loans<T>(
        &self,
        work: impl FnOnce(oneshot::Sender<T>) -> LoanWork,
    ) -> Option<T> {
        self.ask(|reply| Control::Loans(work(reply))).await
    }

    /// Notes any purge records among `records` in the store. Call this before storing an offset beyond those records,
    /// or a crash could lose the purge.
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

    /// Whether a purge record has been stored since the last call.
    pub(crate) fn take_purge_notice(&self) -> bool {
        self.purge_notice.swap(false, Ordering::AcqRel)
    }

    /// Queues a build for removal.
    pub(crate) async fn drop_build(&self, build: Arc<Build>) {
        // If the writer has stopped, the tables are dropped at the next startup.
        let _gone = self
            .sender
            .send(Work::Control(Control::Drop { build }))
            .await;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Completes as soon as any query is waiting for a view.
    pub(crate) async fn hurried(&self) {
        let mut waiting = self.waiting.subscribe();
        // The sender lives as long as `self`: waiting cannot fail.
        let _waits = waiting.wait_for(|waiting| *waiting > 0).await;
    }

    /// Disables the pause between commits while the guard lives.
    pub(crate) fn hurry(&self) -> Waiting<'_> {
        Waiting::new(&self.waiting)
    }
}
