//! Verifies every local replica at a bounded rate, so that damage is repaired while other replicas are intact.
//!
//! A scrub begins shortly after startup, and then every `journal.scrub_interval_s`. Its position is saved in the
//! file `scrub`, so it reaches every shard despite frequent restarts.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::JournalError;
use phalanx_base::settings::Settings;
use phalanx_base::util::files::remove_if_present;
use phalanx_base::util::rate_limit::pace;
use phalanx_journal::{DerivedCursor, Journal, count_damage};
use tokio::time::{Instant, sleep};

phalanx_actors::declare_metrics! {
    /// Bytes of the journal that the scrub has verified.
    fn verified_bytes() -> Counter = "phalanx_scrub_bytes_total";
    /// Completed passes of the scrub over this node's replicas.
    fn completed_passes() -> Counter = "phalanx_scrub_passes_total";
}

const FILE: &str = "scrub";
const CHUNK_BYTES: usize = 256 << 10;
/// The delay before the first scrub. Also the interval for saving progress and retrying deferred repairs.
const TICK: Duration = Duration::from_secs(10);

/// The background scrub of one node.
#[derive(Debug)]
pub(crate) struct Scrubber {
    journal: Journal,
    file: PathBuf,
    shards: u32,
    bytes_per_second: u64,
    interval: Duration,
    /// The shards whose replica is damaged but cannot be replaced yet, and so stays in service. Each maps to the
    /// log index at which reading fails.
    deferred: BTreeMap<ShardId, u64>,
}

impl Scrubber {
    pub(crate) fn new(settings: &Settings, journal: Journal) -> Self {
        count_damage(0);
        verified_bytes().increment(0);
        completed_passes().increment(0);
        Self {
            journal,
            file: settings.node.data_dir.join(FILE),
            shards: settings.cluster.shards,
            bytes_per_second: settings.journal.scrub_bytes_per_second,
            interval: Duration::from_secs(settings.journal.scrub_interval_s),
            deferred: BTreeMap::new(),
        }
    }

    /// Runs until cancelled.
    pub(crate) async fn run(mut self) {
        if self.bytes_per_second == 0 {
            return;
        }
        sleep(TICK.min(self.interval)).await;
        loop {
            self.pass().await;
            let due = Instant::now() + self.interval;
            while Instant::now() < due {
                tokio::time::sleep_until(due.min(Instant::now() + TICK)).await;
                self.retry_deferred().await;
            }
        }
    }

    async fn pass(&mut self) {
        let (first, mut next) = self.saved_position().unwrap_or_default();
        let mut saved = Instant::now();
        for shard in first..self.shards {
            if next == 0 {
                self.scrub_derived(shard).await;
            }
            while self.scrub_log(shard, &mut next).await {
                if saved.elapsed() >= TICK {
                    saved = Instant::now();
                    // Ignore errors: losing the position only repeats work.
                    drop(fs::write(&self.file, format!("{shard} {next}\n")));
                    self.retry_deferred().await;
                }
            }
            next = 0;
        }
        drop(remove_if_present(&self.file));
        completed_passes().increment(1);
    }

    fn saved_position(&self) -> Option<(ShardId, u64)> {
        let text = fs::read_to_string(&self.file).ok()?;
        let (shard, next) = text.trim().split_once(' ')?;
        Some((shard.parse().ok()?, next.parse().ok()?))
    }

    async fn scrub_derived(&self, shard: ShardId) {
        let mut cursor = DerivedCursor::default();
        loop {
            match self.read(shard, &mut cursor, Journal::scrub_derived).await {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => report(shard, &error),
            }
        }
    }

    /// Verifies one chunk of a log. Returns whether more may follow.
    async fn scrub_log(&mut self, shard: ShardId, next: &mut u64) -> bool {
        let error = match self.read(shard, next, Journal::scrub_log).await {
            Ok(has_more) => return has_more,
            Err(error) => error,
        };
        report(shard, &error);
        if !self.journal.is_damaged(shard) {
            tracing::error!(
                shard,
                "the damaged replica cannot be replaced now, so it stays in service; reading the damaged entry \
                 will fail"
            );
            self.deferred.insert(shard, *next);
        }
        false
    }

    /// Rereads the damaged entries in `deferred`. This triggers a repair if the replica can now be replaced.
    async fn retry_deferred(&mut self) {
        for (shard, mut next) in std::mem::take(&mut self.deferred) {
            if self
                .read(shard, &mut next, Journal::scrub_log)
                .await
                .is_err()
            {
                self.deferred.insert(shard, next);
            }
        }
    }

    /// Reads one chunk on a blocking thread, then sleeps for the rate limit. Returns `false` at the end.
    async fn read<C: Clone + Send + 'static>(
        &self,
        shard: ShardId,
        cursor: &mut C,
        step: Step<C>,
    ) -> Result<bool, JournalError> {
        let mut moved = cursor.clone();
        let read = move |journal: &Journal| (step(journal, shard, &mut moved, CHUNK_BYTES), moved);
        let (outcome, moved) = self.journal.read_blocking(read).await;
        *cursor = moved;
        let Some(bytes) = outcome? else {
            return Ok(false);
        };
        verified_bytes().increment(u64::try_from(bytes).unwrap_or(u64::MAX));
        sleep(pace(bytes as u64, self.bytes_per_second)).await;
        Ok(true)
    }
}

type Step<C> = fn(&Journal, ShardId, &mut C, usize) -> Result<Option<usize>, JournalError>;

fn report(shard: ShardId, error: &JournalError) {
    count_damage(1);
    tracing::error!(shard, %error, "the scrub found damage");
}
