//! Tries parked and blocked messages again: for an operator, once their turn has come, or after a new event.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_actors::names::StreamName;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::request::{Answer, Failure};
use tokio::time::sleep;

use super::{REFRESH_INTERVAL, Worker};
use crate::context::CALL_TIMEOUT;
use crate::source::calls::{SourceError, SourceRefusal, not_ready};
use crate::source::early::Watches;
use crate::source::inbox::{EarlyMessages, MessageOutcome, SourceMessage};
use crate::source::reader::ReadError;
use crate::source_state::Parking;

/// The pause after reading an aggregate for a parked message, which bounds the load that those cause.
const WATCH_PAUSE: Duration = Duration::from_millis(10);

/// What the broker has of some offsets.
struct Found {
    messages: Vec<SourceMessage>,
    deleted: BTreeSet<u64>,
}

/// The early messages of a partition that are not in the batch. Those that are keep their order within it.
pub(super) struct EarlyOutsideBatch<'a> {
    worker: &'a Worker,
    partition: u32,
    offsets: Vec<u64>,
}

impl<'a> EarlyOutsideBatch<'a> {
    /// Call this just before `batch` is applied. `None` if there are none.
    pub(super) fn begin(worker: &'a Worker, batch: &[SourceMessage]) -> Option<Self> {
        let (partition, mut progress) = (batch.first()?.partition, worker.progress.lock());
        let is_in_batch = |offset: &u64| batch.binary_search_by_key(offset, |it| it.offset).is_ok();
        let (tried, offsets): (Vec<u64>, Vec<u64>) =
            progress.early(partition).partition(is_in_batch);
        for offset in tried {
            progress.watches(partition).begin_attempt(offset);
        }
        (!offsets.is_empty()).then_some(Self {
            worker,
            partition,
            offsets,
        })
    }

    fn with_watches<T>(&self, work: impl FnOnce(&mut Watches) -> T) -> T {
        work(self.worker.progress.lock().watches(self.partition))
    }

    async fn is_any_due(&self, before: u64, target: &StreamName) -> bool {
        let mut earlier: Vec<u64> = self
            .offsets
            .iter()
            .copied()
            .filter(|it| *it < before)
            .collect();
        let must_read = self.with_watches(|watches| {
            earlier.retain(|it| watches.concerns(*it, target));
            !earlier.is_empty() && watches.begin_check(before, target)
        });
        if must_read {
            let sequence = self.worker.sequence_of(target).await;
            self.with_watches(|watches| watches.observe(target, sequence));
        }
        self.with_watches(|watches| earlier.iter().any(|it| watches.is_due(*it)))
    }
}

impl EarlyMessages for EarlyOutsideBatch<'_> {
    fn come_before(&self, offset: u64, targets: Vec<StreamName>) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            for target in &targets {
                if self.is_any_due(offset, target).await {
                    return true;
                }
            }
            false
        })
    }
}

impl Worker {
    fn find_parked(&self, id: &str) -> Result<(u32, u64), SourceRefusal> {
        let progress = self.progress.lock();
        let found = progress.stored.parked().find(|it| it.id == id);
        found
            .map(|it| (it.details.partition, it.details.offset))
            .ok_or(SourceRefusal::UnknownMessage)
    }

    pub(super) async fn skip(&self, id: &str) -> Result<(), SourceRefusal> {
        let _retrying = self.retrying.lock().await;
        let (partition, offset) = self.find_parked(id)?;
        let mut progress = self.progress.lock();
        progress.stored.skip(partition, offset);
        progress.watches(partition).forget(offset);
        Ok(())
    }

    pub(super) async fn retry(&self, id: &str) -> Result<(), SourceError> {
        let (partition, offset) = self.find_parked(id)?;
        // Refuse until `rewind_after_recovery` has run. It detects losses by looking at the highest position that
        // the source depends on in each shard. A retry would add a higher, intact position, and so hide a loss.
        self.require_rewound()?;
        self.describe().await?;
        let _retrying = self.retrying.lock().await;
        // The messages that an earlier retry has unblocked may come before this one.
        Box::pin(self.retry_due(partition)).await?;
        if self.find_parked(id).is_err() {
            return Ok(());
        }
        let replaced = self.progress.lock().replaced();
        if let Some(reason) = replaced {
            return Err(SourceRefusal::StaysParked(reason).into());
        }
        let stays = |reason: String| SourceError::from(SourceRefusal::StaysParked(reason));
        let batch = match self
            .fetch_parked(partition, &BTreeSet::from([offset]))
            .await
        {
            Ok(found) => found.messages,
            Err(error @ ReadError::Diverged { .. }) => return Err(stays(error.to_string())),
            Err(error) => return Err(not_ready(error).into()),
        };
        let Some(message) = batch.first() else {
            return Err(stays(
                "the broker no longer has the message, so it can only be skipped".to_owned(),
            ));
        };
        let (mut outcomes, mut positions) = self.apply(&batch).await;
        if outcomes == [MessageOutcome::Postponed] {
            // An early message for the same aggregate has become due.
            Box::pin(self.retry_due(partition)).await?;
            if self.find_parked(id).is_err() {
                return Ok(());
            }
            (outcomes, positions) = self.apply(&batch).await;
        }
        let outcome = outcomes.pop().unwrap_or(MessageOutcome::Postponed);
        let result = match &outcome {
            MessageOutcome::Ignored | MessageOutcome::Handled => Ok(()),
            MessageOutcome::Invalid { reason, detail, .. }
            | MessageOutcome::Retryable { reason, detail, .. } => {
                Err(stays(format!("{reason} ({detail})")))
            }
            MessageOutcome::Blocked { behind, .. } => {
                return Err(stays(format!(
                    "it must follow message {partition}-{behind}; retry or skip the earlier messages first"
                )));
            }
            MessageOutcome::Postponed => {
                Err(not_ready("the inbox postponed the message's commands; try again").into())
            }
            MessageOutcome::Unavailable(reason) => Err(not_ready(reason).into()),
        };
        self.progress
            .lock()
            .record_retry(message, outcome, &positions);
        result
    }

    /// Tries the partition's messages that are due, until none is. The caller holds `retrying`.
    pub(super) async fn retry_due(&self, partition: u32) -> Result<(), Failure> {
        loop {
            let due = self.progress.lock().due(partition);
            if due.is_empty() || self.progress.lock().replaced().is_some() {
                return Ok(());
            }
            let Found { messages, deleted } = match self.fetch_parked(partition, &due).await {
                Ok(found) => found,
                Err(error @ ReadError::Diverged { .. }) => {
                    self.progress.lock().record_read_error(partition, error);
                    continue;
                }
                Err(error) => return Err(not_ready(error)),
            };
            for offset in deleted {
                self.progress
                    .lock()
                    .park_again(partition, offset, Parking::deleted());
            }
            if messages.is_empty() {
                continue;
            }
            let (outcomes, positions) = self.apply(&messages).await;
            let mut failure = None;
            for (message, outcome) in messages.iter().zip(outcomes) {
                if let MessageOutcome::Unavailable(reason) = &outcome {
                    let offset = message.offset;
                    failure
                        .get_or_insert_with(|| format!("message {partition}-{offset}: {reason}"));
                }
                self.progress
                    .lock()
                    .record_retry(message, outcome, &positions);
            }
            if let Some(reason) = failure {
                return Err(not_ready(reason));
            }
        }
    }

    /// Reads the first of the `offsets` again, and as many more as one fetch covers.
    async fn fetch_parked(
        &self,
        partition: u32,
        offsets: &BTreeSet<u64>,
    ) -> Result<Found, ReadError> {
        let first = offsets.first().copied().unwrap_or_default();
        let (fetched, next) = match self.fetch(partition, first).await {
            Ok(fetched) if fetched.next > first => (fetched.messages, fetched.next),
            Ok(_) => {
                return Err(ReadError::Unavailable(
                    "the broker did not return the message in time".to_owned(),
                ));
            }
            Err(ReadError::Dropped { .. } | ReadError::BeyondEnd { .. }) => (Vec::new(), first + 1),
            Err(error) => return Err(error),
        };
        let topic = self.source.settings.topic_or_stream();
        let mut deleted: BTreeSet<u64> = offsets.range(..next).copied().collect();
        let wanted = fetched.iter().filter(|it| deleted.remove(&it.offset));
        let messages = wanted
            .map(|it| SourceMessage::new(topic, partition, it, false))
            .collect();
        Ok(Found { messages, deleted })
    }

    /// Reads the aggregates of the early messages, to notice the events that no message of their partition follows.
    pub(super) async fn watch_aggregates(&self) {
        loop {
            sleep(REFRESH_INTERVAL).await;
            let mut targets = BTreeSet::new();
            for watches in self.progress.lock().all_watches() {
                targets.extend(watches.targets().cloned());
            }
            for target in targets {
                if let Some(sequence) = self.sequence_of(&target).await {
                    for watches in self.progress.lock().all_watches() {
                        watches.observe(&target, Some(sequence));
                    }
                }
                sleep(WATCH_PAUSE).await;
            }
        }
    }

    /// The aggregate's sequence number, or the highest number if it is erased. `None` if it cannot be read now.
    async fn sequence_of(&self, target: &StreamName) -> Option<u64> {
        let (read, _) = Box::pin(self.deps.context.router.read_fresh(target, CALL_TIMEOUT)).await;
        match read.and_then(Answer::into_result) {
            Ok(Answer::State(view)) => Some(view.sequence_number),
            Ok(_) => Some(0),
            Err(failure) => failure.is_erased().then_some(u64::MAX),
        }
    }
}
