//! Reads one source during one term of shard 0, and carries out an operator's requests for it.

mod retries;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join3;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_answers::sources::{SourceMove, SourceState};
use phalanx_base::settings::SourceSettings;
use phalanx_base::timeline::{self, Timeline};
use phalanx_base::util::Backoff;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use self::retries::EarlyOutsideBatch;
use super::calls::{Action, SourceError, SourceRefusal, not_ready};
use super::inbox::{EarlyMessages, MessageOutcome, SourceInbox, SourceMessage};
use super::parking::Holds;
use super::progress::Progress;
use super::reader::{Fetched, ReadError, Reader, Topic};
use super::seek::{SeekError, SeekTarget};
use crate::context::{CALL_TIMEOUT, Context};
use crate::source_state::{ShardPositions, StoredSource};
use crate::store::Store;

/// How often the topic's metadata is refreshed and the offsets are stored.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How many partitions may hold fetched messages at once. This bounds a source's memory.
const CONCURRENT_PARTITIONS: u32 = 16;
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), REFRESH_INTERVAL);
/// How long a pause waits for the batches in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The bounds of the pause before a throttled request is repeated.
const MIN_THROTTLE_PAUSE: Duration = Duration::from_millis(100);
const MAX_THROTTLE_PAUSE: Duration = Duration::from_secs(5);
const MAX_THROTTLED_ATTEMPTS: usize = 30;
const NO_OFFSETS: &str = "this source had no stored offsets, and the cluster's data comes from an import, a restore, \
    a recovery or a standby, so reading may apply messages twice; resume the source to read from the position that \
    its `start` setting selected";

/// What all sources of a node share.
#[derive(Debug)]
pub(super) struct WorkerDeps {
    pub(super) context: Arc<Context>,
    pub(super) timeline: Timeline,
    pub(super) inbox: OnceLock<Box<dyn SourceInbox>>,
}

/// A section `[sources.NAME]` with its client.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) name: String,
    pub(super) settings: SourceSettings,
    pub(super) reader: Reader,
}

#[derive(Debug)]
pub(super) struct Worker {
    deps: Arc<WorkerDeps>,
    source: Arc<Source>,
    store: Arc<tokio::sync::Mutex<Store>>,
    pub(super) progress: Mutex<Progress>,
    /// Limits the partitions in progress. Each holds a permit from the start of a fetch until the outcomes of
    /// the fetched messages are recorded.
    permits: Semaphore,
    /// Held while parked or blocked messages are tried again or skipped.
    retrying: tokio::sync::Mutex<()>,
    /// Wakes the partitions' tasks after each refresh of the topic's metadata, and after each operator request. The
    /// value is `false` until the first refresh.
    pub(super) refreshed: watch::Sender<bool>,
}

impl Worker {
    pub(super) fn new(
        deps: &Arc<WorkerDeps>,
        source: &Arc<Source>,
        store: &Arc<tokio::sync::Mutex<Store>>,
        stored: Option<StoredSource>,
    ) -> Self {
        let timeline = deps.timeline.start();
        // This cluster may come from an import, which keeps neither the offsets nor the inbox's idempotency keys.
        // Reading from the start could then apply messages twice.
        let may_repeat = stored.is_none() && timeline != 0;
        let mut stored = stored.unwrap_or_default();
        if *stored.header.timeline.get_or_insert(timeline) != timeline {
            stored.header.paused = Some("recovered after the loss of a quorum".to_owned());
        } else if may_repeat {
            stored.header.paused = Some(NO_OFFSETS.to_owned());
        }
        Self {
            deps: Arc::clone(deps),
            source: Arc::clone(source),
            store: Arc::clone(store),
            progress: Mutex::new(Progress::new(&source.name, &source.settings, stored)),
            permits: Semaphore::new(CONCURRENT_PARTITIONS as usize),
            retrying: tokio::sync::Mutex::new(()),
            refreshed: watch::Sender::new(false),
        }
    }

    /// Runs until it is cancelled.
    pub(super) async fn run(self: Arc<Self>) {
        join3(
            Box::pin(self.keep_refreshing()),
            Box::pin(self.watch_aggregates()),
            Box::pin(self.read_partitions()),
        )
        .await;
    }

    async fn keep_refreshing(&self) {
        let mut was_failing = false;
        loop {
            let failure = Box::pin(self.refresh()).await.err();
            if !was_failing && let Some(error) = &failure {
                phalanx_base::warn!(source = self.source.name, %error, "a source cannot be read; trying again");
            }
            was_failing = failure.is_some();
            self.progress.lock().problem = failure.map(|it| (SourceState::Failing, it.detail));
            self.refreshed.send_replace(true);
            sleep(REFRESH_INTERVAL).await;
        }
    }

    async fn refresh(&self) -> Result<(), Failure> {
        Box::pin(self.rewind_after_recovery()).await?;
        let described = self.describe().await;
        // Store the starting offsets before reading. Otherwise, a restart would evaluate `start = "latest"` again and
        // skip messages.
        self.save().await?;
        self.progress.lock().described_at = described.is_ok().then(Instant::now);
        described?;
        let inbox = &self.source.settings.inbox;
        if self
            .deps
            .context
            .router
            .current_types()
            .inboxes()
            .get(inbox)
            .is_none()
        {
            return Err(not_ready(format!(
                "there is no inbox `{inbox}`; deploy its module, or correct the source's `inbox`"
            )));
        }
        Ok(())
    }

    /// After the cluster has recovered from a lost quorum, moves the offsets back so that messages whose
    /// outcomes were lost are read again. A recovery keeps the stored offsets, but may lose the end of any
    /// shard's log. It fills the lost positions with gap records, which is how the loss is detected here.
    async fn rewind_after_recovery(&self) -> Result<(), Failure> {
        let (context, current) = (&self.deps.context, Some(self.deps.timeline.start()));
        if self.progress.lock().stored.header.timeline == current {
            return Ok(());
        }
        let mut complete = Vec::new();
        for shard in 0..context.model.shards() {
            let needed = self.progress.lock().stored.highest_position(shard);
            // Wait for the shard's leader, so that its log can be read.
            Box::pin(context.router.head(shard, CALL_TIMEOUT)).await?;
            let record = timeline::record_at(&*context.feed, shard, needed).await;
            complete.push(match record {
                Ok(Some(gap)) if timeline::is_gap(&gap) => gap.first_position - 1,
                Ok(Some(_)) => needed,
                // Without a readable replica, assume that all outcomes are lost.
                Ok(None) | Err(_) => 0,
            });
        }
        let mut progress = self.progress.lock();
        progress.stored.rewind(&complete);
        progress.stored.header.timeline = current;
        Ok(())
    }

    async fn describe(&self) -> Result<Topic, Failure> {
        let topic = self.source.reader.describe().await.map_err(not_ready)?;
        self.progress.lock().observe(&topic);
        Ok(topic)
    }

    /// Stores the offsets and the parked and waiting messages in one record, if anything has changed.
    pub(super) async fn save(&self) -> Result<(), Failure> {
        let mut store = self.store.lock().await;
        let changes = {
            let mut progress = self.progress.lock();
            progress.stored.take_checkpoint();
            progress.stored.changes(&self.source.name, &store.content)
        };
        Box::pin(store.write(changes)).await
    }

    async fn read_partitions(&self) {
        let mut refreshed = self.refreshed.subscribe();
        let (mut readers, mut started) = (FuturesUnordered::new(), 0_u32);
        loop {
            let last = self.progress.lock().partitions.keys().next_back().copied();
            while Some(started) <= last {
                readers.push(self.read_partition(started));
                started += 1;
            }
            tokio::select! {
                _ = refreshed.changed() => {}
                Some(()) = readers.next() => {}
            }
        }
    }

    async fn read_partition(&self, partition: u32) {
        let mut refreshed = self.refreshed.subscribe();
        let (mut backoff, mut must_save) = (RETRY_BACKOFF, false);
        loop {
            if self.next_offset(partition).is_none() {
                let _woken = refreshed.changed().await;
            } else if Box::pin(self.fetch_and_apply(partition, &mut must_save)).await {
                backoff = RETRY_BACKOFF;
            } else {
                let _woken = timeout(backoff.next(), refreshed.changed()).await;
            }
        }
    }

    /// The offset to fetch, if the partition should be read now.
    fn next_offset(&self, partition: u32) -> Option<u64> {
        let progress = self.progress.lock();
        let (state, offset) = (
            progress.partitions.get(&partition)?,
            progress.stored.offset(partition),
        );
        // With more partitions than permits, do not long-poll idle ones: each would hold a permit while it waits.
        let may_poll = progress.partitions.len() <= CONCURRENT_PARTITIONS as usize;
        let is_due = may_poll
            || state.end != offset
            || state.blocker.is_some()
            || !progress.due(partition).is_empty();
        (is_due && state.unavailable.is_none() && progress.blocker().is_none()).then_some(offset)
    }

    /// Fetches from a partition and applies the messages. Returns whether all of them were handled, ignored or
    /// parked.
    async fn fetch_and_apply(&self, partition: u32, must_save: &mut bool) -> bool {
        let _permit = self.permits.acquire().await;
        let Some(offset) = self.next_offset(partition) else {
            return false;
        };
        // Reading waits meanwhile. Otherwise a busy aggregate's new messages would be blocked as fast as old ones leave.
        if !self.progress.lock().due(partition).is_empty() {
            return self.retry_first(partition).await;
        }
        match self.fetch(partition, offset).await {
            Ok(fetched) => self.apply_fetched(partition, &fetched, must_save).await,
            Err(error) => {
                self.progress.lock().record_read_error(partition, error);
                false
            }
        }
    }

    /// Tries the partition's parked and blocked messages that are due. Returns whether reading may go on.
    async fn retry_first(&self, partition: u32) -> bool {
        let _retrying = self.retrying.lock().await;
        let failure = Box::pin(self.retry_due(partition)).await.err();
        let blocker = failure.map(|it| (SourceState::Failing, it.detail));
        let mut progress = self.progress.lock();
        let may_read = blocker.is_none() && progress.blocker().is_none();
        progress.set_blocker(partition, blocker);
        may_read
    }

    /// Fetches messages, and checks that they continue the log that was read so far. The check comes second, so that
    /// it also notices a truncation during the fetch.
    async fn fetch(&self, partition: u32, offset: u64) -> Result<Fetched, ReadError> {
        let reader = &self.source.reader;
        let fetched = self
            .despite_quota(partition, || reader.fetch(partition, offset))
            .await?;
        let is_idle = fetched.next == offset;
        let read = self.progress.lock().message_to_verify(partition, is_idle);
        if let Some(read) = read {
            self.despite_quota(partition, || reader.verify(partition, read))
                .await?;
            self.progress.lock().record_verified(partition);
        }
        Ok(fetched)
    }

    /// Repeats a request while the broker throttles it. Starting over instead might never end, because a fetch can use
    /// up the quota that its verification needs.
    async fn despite_quota<T, F>(
        &self,
        partition: u32,
        request: impl Fn() -> F,
    ) -> Result<T, ReadError>
    where
        F: Future<Output = Result<T, ReadError>>,
    {
        for _ in 1..MAX_THROTTLED_ATTEMPTS {
            let time = match request().await {
                Err(ReadError::Throttled(time)) if self.progress.lock().blocker().is_none() => time,
                result => return result,
            };
            self.progress
                .lock()
                .record_read_error(partition, ReadError::Throttled(time));
            sleep(time.clamp(MIN_THROTTLE_PAUSE, MAX_THROTTLE_PAUSE)).await;
        }
        request().await
    }

    async fn apply_fetched(&self, partition: u32, fetched: &Fetched, must_save: &mut bool) -> bool {
        // The topic may have been replaced during the fetch.
        let mut is_blocked = self.progress.lock().blocker().is_some();
        if is_blocked {
            return false;
        }
        let now = self.deps.context.router.now();
        let parked = self.progress.lock().park_deleted(partition, fetched, now);
        match parked {
            Ok(is_parked) => *must_save |= is_parked,
            Err(blocker) => {
                self.progress.lock().set_blocker(partition, Some(blocker));
                return false;
            }
        }
        loop {
            let batch = self.progress.lock().advance(partition, fetched);
            // Store a newly parked message before applying the next batch, so that it is parked for the next leader too.
            if *must_save && let Err(failure) = self.save().await {
                let blocker = (SourceState::Failing, failure.detail);
                self.progress.lock().set_blocker(partition, Some(blocker));
                return false;
            }
            *must_save = false;
            if batch.is_empty() || is_blocked {
                return batch.is_empty();
            }
            let is_any_due = !self.progress.lock().due(partition).is_empty();
            if is_any_due && !self.retry_first(partition).await {
                return false;
            }
            let (outcomes, positions) = self.apply(&batch).await;
            let now = self.deps.context.router.now();
            let mut progress = self.progress.lock();
            progress.stored.depend_on(&positions);
            let mut blockers = Vec::new();
            for (message, outcome) in batch.iter().zip(outcomes) {
                match progress.record(message, outcome, now) {
                    Ok(is_parked) => *must_save |= is_parked,
                    Err(blocker) => blockers.push(blocker),
                }
            }
            if !blockers.is_empty() {
                *must_save |= progress.mark_waiting(partition, &batch);
            }
            is_blocked = !blockers.is_empty() || progress.blocker().is_some();
            let first_of_worst = blockers.into_iter().rev().max_by_key(|it| it.0);
            progress.set_blocker(partition, first_of_worst);
        }
    }

    async fn apply(&self, batch: &[SourceMessage]) -> (Vec<MessageOutcome>, ShardPositions) {
        let Some(inbox) = self.deps.inbox.get() else {
            let starting = MessageOutcome::Unavailable("the node is still starting".to_owned());
            return (vec![starting], ShardPositions::new());
        };
        let holds = Holds::before(&self.progress.lock().stored, batch);
        let early = EarlyOutsideBatch::begin(self, batch);
        let early = early.as_ref().map(|it| -> &dyn EarlyMessages { it });
        inbox
            .apply(&self.source.settings.inbox, batch, holds, early)
            .await
    }

    pub(super) async fn act(&self, action: Action) -> Result<(), SourceError> {
        match action {
            Action::Pause => {
                self.progress.lock().stored.header.paused =
                    Some("paused by an operator".to_owned());
                let _drained = timeout(
                    DRAIN_TIMEOUT,
                    self.permits.acquire_many(CONCURRENT_PARTITIONS),
                )
                .await;
            }
            Action::Resume { accept_gap } => self.resume(accept_gap).await?,
            Action::Retry(id) => Box::pin(self.retry(&id)).await?,
            Action::Skip(id) => self.skip(&id).await?,
        }
        Ok(self.commit().await?)
    }

    /// Stores an operator's change, and lets the partitions' tasks see it.
    async fn commit(&self) -> Result<(), Failure> {
        self.refreshed.send_modify(|_| {});
        // If this write fails, the outcome is unknown, because the next periodic save may still store the change.
        let saved = self.save().await;
        saved.map_err(|it| Failure::new(FailureKind::OutcomeUnknown, it.detail))
    }

    /// Moves all of the target's partitions, or none.
    pub(super) async fn seek(&self, target: &SeekTarget) -> Result<Vec<SourceMove>, SeekError> {
        self.require_rewound()?;
        let topic = self.describe().await?;
        self.progress.lock().check_seekable()?;
        let offsets = target.resolve(&self.source.reader, &topic).await?;
        let drained = timeout(
            DRAIN_TIMEOUT,
            self.permits.acquire_many(CONCURRENT_PARTITIONS),
        )
        .await;
        let _drained = drained.map_err(|_| not_ready("the source is still finishing a batch"))?;
        let mut moves = Vec::new();
        {
            let mut progress = self.progress.lock();
            progress.check_seekable()?;
            for (partition, to) in offsets {
                let from = progress.seek(partition, to);
                phalanx_base::warn!(
                    source = self.source.name,
                    partition,
                    from,
                    to,
                    "an operator moved a source"
                );
                moves.push(SourceMove::new(partition, from, to));
            }
        }
        self.commit().await?;
        Ok(moves)
    }

    fn require_rewound(&self) -> Result<(), Failure> {
        if self.progress.lock().stored.header.timeline == Some(self.deps.timeline.start()) {
            return Ok(());
        }
        Err(not_ready(
            "the source is still checking its offsets after a recovery",
        ))
    }

    async fn resume(&self, accept_gap: bool) -> Result<(), SourceError> {
        let status = self.progress.lock().status();
        self.progress.lock().dropped.clear();
        if accept_gap {
            let topic = self.describe().await?;
            let replaced = self.progress.lock().replaced();
            if let Some(reason) = replaced {
                let _drained = self.permits.acquire_many(CONCURRENT_PARTITIONS).await;
                phalanx_base::warn!(source = self.source.name, %reason, "an operator restarted a source from the beginning of its topic");
                self.progress.lock().restart(&topic);
            }
            self.progress.lock().skip_dropped(&topic);
        } else if status.state == SourceState::Stopped {
            let gap = self.progress.lock().gap();
            let refusal = gap.map_or(SourceRefusal::TooManyParked, SourceRefusal::Stopped);
            return Err(refusal.into());
        }
        self.progress.lock().resume();
        Ok(())
    }
}
