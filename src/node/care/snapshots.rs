//! Keeps the snapshots of long streams fresh on every local replica, so that a new leader replays little
//! and past states start nearby.
//!
//! The indexer lists the streams that pass a multiple of the snapshot interval. After a start, and when
//! that list overflows, a sweep of the index finds the rest: streams of an older release, a restore or
//! another state version, and those whose snapshots a crash took.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_actors::CommandModel;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::fold::LoadError;
use phalanx_actors::replay::refresh::RefreshError;
use phalanx_base::util::aligned_interval::GRANULARITY;
use phalanx_journal::Journal;
use tokio::time::{Instant, sleep};

/// The pause after work, as a multiple of the time that it took: at most a quarter of one thread is used.
const PAUSE_FACTOR: u32 = 3;
/// Shorter pauses are added up, because timers are coarse.
const MIN_PAUSE: Duration = Duration::from_millis(10);
/// A step that took very long was held up by something else.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// The time between rounds, in which a busy stream's events add up to one piece of work.
const ROUND_INTERVAL: Duration = GRANULARITY;
/// How long a sweep goes on before the listed streams have their turn.
const SWEEP_SLICE: Duration = Duration::from_secs(2);
/// Streams that are remembered as not foldable.
const MAX_FAILED: usize = 16_384;

/// How far a sweep has come.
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
    /// Streams on which this build has failed, and would fail again.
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

    /// Works until it is dropped.
    pub(crate) async fn run(mut self) {
        self.model.compiled_types().shapes().released().await;
        let (mut sweep, mut needs_sweep) = (None, true);
        loop {
            sleep(ROUND_INTERVAL).await;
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
                None => self.journal.due_snapshots().changed().await,
            }
        }
    }

    /// Returns where to go on; `None` at the end of the last shard.
    async fn sweep_slice(&mut self, mut sweep: Sweep) -> Option<Sweep> {
        let (began, interval) = (Instant::now(), self.interval);
        while began.elapsed() < SWEEP_SLICE {
            let Sweep { shard, key } = sweep;
            if shard >= self.model.shards() {
                return None;
            }
            let search = move |journal: &Journal| journal.find_long_stream(shard, &key, interval);
            // Damage is the scrub's to report. The sweep goes on with the next shard.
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
        if self.failed.contains(&stream) {
            return;
        }
        let name = stream.clone();
        let is_erased = move |journal: &Journal| journal.is_erased(shard, &name);
        if matches!(self.journal.read(is_erased).await, Ok(true)) {
            return;
        }
        let types = self.model.current_types();
        let Some(mut refresh) = types.refresh_snapshots(shard, &stream, sequence, self.interval)
        else {
            return;
        };
        let error = loop {
            let step = move |journal: &Journal| (refresh.step(journal), refresh);
            match self.paced(step).await {
                (Ok(true), unfinished) => refresh = unfinished,
                (Ok(false), _) => return,
                (Err(error), _) => break error,
            }
        };
        if let RefreshError::Load(LoadError::Journal(error)) = &error {
            tracing::debug!(shard, %stream, %error, "failed to read a stream for its snapshots");
            return;
        }
        tracing::warn!(shard, %stream, %error, "no longer refreshing the snapshots of an aggregate");
        if self.failed.len() >= MAX_FAILED {
            self.failed.clear();
        }
        self.failed.insert(stream);
    }

    /// Runs a step off the runtime's workers, then pauses in proportion to its duration.
    async fn paced<T: Send + 'static>(
        &mut self,
        step: impl FnOnce(&Journal) -> T + Send + 'static,
    ) -> T {
        // A full journal drops snapshots.
        while self.journal.is_full() {
            sleep(ROUND_INTERVAL).await;
        }
        let began = Instant::now();
        let outcome = self.journal.read_blocking(step).await;
        self.owed_pause += began.elapsed() * PAUSE_FACTOR;
        if self.owed_pause >= MIN_PAUSE {
            sleep(std::mem::take(&mut self.owed_pause).min(MAX_PAUSE)).await;
        }
        outcome
    }
}
