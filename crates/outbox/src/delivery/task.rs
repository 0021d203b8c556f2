//! The task that runs a [`Worker`] and restarts it after errors, and its control messages.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Feed, FeedCursor, JournalError};
use phalanx_base::util::Backoff;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::task::JoinError;

use super::breaker::Breaker;
use super::reader::FEED_READ_BYTES;
use super::worker::Worker;
use crate::calls::{Ack, Batch};
use crate::context::Context;
use crate::error::OutboxError;
use crate::model::{Assignment, Parked};
use crate::store::{Store, StoreError};

const RESTART_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

pub(crate) type Responder<T> = oneshot::Sender<Result<T, OutboxError>>;

/// A request to a worker.
#[derive(Debug)]
pub(crate) enum Control {
    Lease(usize, Duration, Responder<Option<Batch>>),
    Acknowledge(Ack, Responder<()>),
    /// Renews the lease with this id, and replies with its duration in milliseconds.
    Extend(u64, Responder<u64>),
    Release(u64, Responder<()>),
    ListLetters(Responder<Vec<Parked>>),
    /// Retries the dead letter with this id. If the flag is set, its failed message is skipped.
    Retry(String, bool, Responder<Parked>),
    /// Store the progress now, if it has moved.
    Save(Responder<()>),
    /// Prepare for a purge of erased data: drop the cached aggregate states, and store the changes that erasures
    /// caused.
    PreparePurge(Responder<()>),
    /// Store the checkpoint and stop sending, for this duration or permanently.
    Stop(Option<Duration>, Responder<()>),
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Progress {
    /// The last feed position processed.
    pub(crate) read: u64,
    /// Events read but unacknowledged.
    pub(crate) pending: u64,
    pub(crate) oldest_us: Option<i64>,
    /// When the next message for a pull consumer became ready, if there is one.
    pub(crate) ready_us: Option<i64>,
    pub(crate) parked: u64,
    /// Why the worker cannot run.
    pub(crate) error: Option<String>,
    /// The last error of a message still being retried.
    pub(crate) message_error: Option<String>,
}

/// A worker's dependencies, kept across restarts.
#[derive(Debug)]
pub(crate) struct WorkerDeps {
    pub(crate) context: Arc<Context>,
    pub(crate) shard: ShardId,
    pub(crate) name: String,
    pub(crate) assignment: Assignment,
    pub(crate) store: Arc<Mutex<Store>>,
    pub(crate) breaker: Arc<Breaker>,
    pub(crate) controls: mpsc::Receiver<Control>,
    pub(crate) is_paused: watch::Receiver<bool>,
    pub(crate) progress: watch::Sender<Progress>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum WorkerError {
    #[error("node {0} has no publication `{1}`")]
    NoPublication(u64, String),
    #[error("node {0} has no `[sinks.{1}]` in its settings")]
    NoSink(u64, String),
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("failed to strip the data from an erased aggregate's record: {0}")]
    Stub(#[from] CodecError),
    #[error("a delivery panicked")]
    Panicked(#[from] JoinError),
}

/// Runs until it is aborted. After an error it starts again from the stored checkpoint.
pub(crate) async fn run(mut deps: WorkerDeps) {
    let mut backoff = RESTART_BACKOFF;
    loop {
        let error = match Worker::start(&mut deps).await {
            Ok(mut worker) => match Box::pin(worker.run()).await {
                Ok(()) => return,
                Err(error) => error,
            },
            Err(error) => error,
        };
        phalanx_base::error!(subscription = deps.name, shard = deps.shard, %error, "delivery has stopped");
        deps.progress.send_modify(|progress| {
            progress.ready_us = None;
            progress.error = Some(error.to_string());
        });
        // Dropping a request answers it with a failure.
        let refuse = async { while deps.controls.recv().await.is_some() {} };
        let measure = report_oldest_unread(&*deps.context.feed, deps.shard, &deps.progress);
        let waited = tokio::time::timeout(backoff.next(), join(refuse, measure)).await;
        if waited.is_ok() || deps.controls.is_closed() {
            return;
        }
    }
}

/// Sets `oldest_us`, if unset, to the time of the first unread event, so that a failed worker still
/// reports its lag.
async fn report_oldest_unread(feed: &dyn Feed, shard: ShardId, progress: &watch::Sender<Progress>) {
    let Progress {
        read,
        mut oldest_us,
        ..
    } = *progress.borrow();
    let mut cursor = FeedCursor::after(shard, read);
    while oldest_us.is_none() {
        feed.wait_committed(shard, cursor.position()).await;
        let Ok(records) = feed.fetch_committed(&mut cursor, FEED_READ_BYTES).await else {
            return;
        };
        let mut records = records.iter();
        let first = records.find(|it| !it.stream.is_hidden());
        oldest_us = first.map(|record| record.time_us);
        tokio::task::yield_now().await;
    }
    progress.send_modify(|progress| progress.oldest_us = oldest_us);
}
