//! Keeps the snapshots of long streams fresh on every local replica, so that a new leader, or a read of a past state,
//! has few events to replay.
//!
//! The indexer queues a stream whenever its length crosses a multiple of the snapshot interval. At startup, and when
//! that queue overflows, a sweep of the index finds the other streams that lack current snapshots. Those result from
//! an upgrade, a restore, a change of the state version or a crash.
//!
//! After a code change, each long stream is replayed once to replace its snapshots. Streams in use come first; a
//! sweep after each startup and deployment finds the others.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::CommandModel;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::fold::LoadError;
use phalanx_actors::replay::refresh::{RefreshError, SHORT_STREAM_EVENTS};
use phalanx_base::util::aligned_interval::GRANULARITY;
use phalanx_journal::Journal;
use tokio::time::{Instant, sleep};

use super::states::report_divergence;

/// After each step, the task pauses for this many times the step's duration, so it uses at most a quarter of a thread.
const PAUSE_FACTOR: u32 = 3;
/// Pauses shorter than this are accumulated and taken together, because timers are coarse.
const MIN_PAUSE: Duration = Duration::from_millis(10);
/// Caps the pause. A very slow step was probably blocked, rather than busy.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// How often queued streams get new snapshots. A busy stream is thus refreshed once per interval, not after
/// every event.
const ROUND_INTERVAL: Duration = GRANULARITY;
/// How long a sweep runs before yielding to streams queued for a snapshot.
const SWEEP_SLICE: Duration = Duration::from_secs(2);
/// Capacity of `Snapshotter::failed`.
const MAX_FAILED: usize = 16_384;

/// The position of a scan for streams that need new snapshots.
#[derive(Debug, Default)]
struct Sweep {
    shard: ShardId,
    key: Vec<u8>,
}

/// The background refresh of one node's snapshots.
#[derive(Debug)]
pub(crate) struct Snapshotter {
    journal: Journal,
    model: CommandModel,
    /// Events between two snapshots.
    interval: u64,
    owed_pause: Duration,
    /// Streams to skip because replaying them failed under the current code.
    failed: BTreeSet<StreamName>,
}

impl Snapshotter {
    pub(crate) fn new(journal: Journal, model: CommandModel, interval: u64) -> Self {
        journal.due_snapshots().set_interval(interval);
        Self {
            journal,
            model,
            interval,
            owed_pause: Duration::ZERO,
            failed: BTreeSet::new(),
        }
    }

    /// Runs until cancelled.
    pub(crate) async fn run(mut self) {
        self.model.compiled_types().shapes().released().await;
        let revisions = Arc::clone(self.model.revisions());
        let (mut sweep, mut needs_sweep, mut revision) = (None, true, revisions.number());
        loop {
            sleep(ROUND_INTERVAL).await;
            if revision != revisions.number() {
                (revision, needs_sweep) = (revisions.number(), true);
                self.failed.clear();
            }
            for (stream, sequence) in self.model.unverified().list() {
                self.refresh(stream.shard_in(self.model.layout()), stream, sequence)
                    .await;
            }
            let due = self.journal.due_snapshots().take();
            needs_sweep |= due.has_overflowed;
            for ((shard, stream), sequence) in due.streams {
                self.refresh(shard, stream, sequence).await;
            }
            if sweep.is_none() && std::mem::take(&mut needs_sweep) {
                sweep = Some(Sweep::default());
            }
            match sweep.take() {
                Some(begun) => sweep = self.sweep_slice(begun).await,
                None if !self.model.unverified().is_empty() => {}
                None => tokio::select! {
                    biased;
                    () = self.journal.due_snapshots().changed() => {}
                    () = self.model.unverified().added() => {}
                    () = revisions.passed(revision) => {}
                },
            }
        }
    }

    /// Continues a sweep for one time slice. Returns where to resume, or `None` after the last shard.
    async fn sweep_slice(&mut self, mut sweep: Sweep) -> Option<Sweep> {
        let (began, interval) = (Instant::now(), self.interval.min(SHORT_STREAM_EVENTS));
        while began.elapsed() < SWEEP_SLICE {
            let Sweep { shard, key } = sweep;
            if shard >= self.model.shards() {
                return None;
            }
            let search = move |journal: &Journal| journal.find_long_stream(shard, &key, interval);
            // If the index is damaged, skip to the next shard, and leave it to the scrub to report the damage.
            let step = self.paced(search).await.unwrap_or_default();
            if let Some((stream, sequence)) = step.found {
                self.refresh(shard, stream, sequence).await;
            }
            sweep = Sweep {
                shard: shard + u32::from(step.next.is_none()),
                key: step.next.unwrap_or_default(),
            };
        }
        Some(sweep)
    }

    async fn refresh(&mut self, shard: ShardId, stream: StreamName, sequence: u64) {
        let revision = self.model.revisions().number();
        match self.fold(shard, &stream, sequence).await {
            // A deployment intervened, so the stream still needs a replay with the new code.
            Ok(()) if revision != self.model.revisions().number() => return,
            Ok(()) => {}
            Err(RefreshError::Diverged { sequence }) => {
                report_divergence(&self.model, &stream, sequence)
            }
            Err(RefreshError::Load(error)) if error.is_postponed() => {
                return self.model.unverified().add(&stream, sequence);
            }
            Err(RefreshError::Load(LoadError::Journal(error))) => {
                tracing::debug!(shard, %stream, %error, "failed to read a stream while refreshing its snapshots");
            }
            Err(error) => {
                let text = error.to_string();
                let error = self
                    .model
                    .current_types()
                    .loggable(stream.aggregate_type(), &text);
                tracing::warn!(shard, %stream, %error, "failed to refresh an aggregate's snapshots; skipping it in later refreshes");
                if self.failed.len() >= MAX_FAILED {
                    self.failed.clear();
                }
                self.failed.insert(stream.clone());
            }
        }
        self.model.unverified().remove(&stream);
    }

    async fn fold(
        &mut self,
        shard: ShardId,
        stream: &StreamName,
        sequence: u64,
    ) -> Result<(), RefreshError> {
        let name = stream.clone();
        let is_erased = move |journal: &Journal| journal.is_erased(shard, &name);
        if self.failed.contains(stream) || matches!(self.journal.read(is_erased).await, Ok(true)) {
            return Ok(());
        }
        let (revision, types) = (self.model.revisions().number(), self.model.current_types());
        let mut next = types.refresh_snapshots(shard, stream, sequence, self.interval);
        // Stop if a module is deployed meanwhile. The deployment starts a new scan, which refreshes the
        // snapshots with the new code.
        while let Some(mut refresh) = next.filter(|_| self.model.revisions().number() == revision) {
            let step =
                move |journal: &Journal| refresh.step(journal).map(|more| more.then_some(refresh));
            next = self.paced(step).await?;
        }
        Ok(())
    }

    /// Runs a step on a blocking thread, then pauses in proportion to its duration.
    async fn paced<T: Send + 'static>(
        &mut self,
        step: impl FnOnce(&Journal) -> T + Send + 'static,
    ) -> T {
        // Wait while the disk is full, because the journal would drop the snapshot writes.
        while self.journal.is_full() {
            sleep(ROUND_INTERVAL).await;
        }
        let began = Instant::now();
        let outcome = self.journal.read_blocking(step).await;
        // The `unverified` streams have states from snapshots that older code wrote, which may be wrong, so
        // replaying them is urgent. While any remain, pause only if requests are in flight.
        if self.model.in_flight() > 0 || self.model.unverified().is_empty() {
            self.owed_pause += began.elapsed() * PAUSE_FACTOR;
        }
        if self.owed_pause >= MIN_PAUSE {
            sleep(std::mem::take(&mut self.owed_pause).min(MAX_PAUSE)).await;
        }
        outcome
    }
}
