//! Purges erased data from the local replicas in the background. The rate is limited while the node has other work.

use std::time::Duration;

use phalanx_actors::CommandModel;
use phalanx_actors::replay::ports::Feed;
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_base::util::rate_limit::pace;
use phalanx_erasure::NodeGauges;
use phalanx_journal::{Journal, PurgeStep};
use phalanx_projection::{Views, ViewsHandle};
use tokio::time::{Instant, sleep, sleep_until};

/// The bytes to purge per step. Kept small, because the journal's other writes wait for each step's write.
const CHUNK_BYTES: usize = 256 << 10;
/// How long to wait before scanning the log, so that purges requested in quick succession share one scan.
const GATHER_DELAY: Duration = Duration::from_millis(500);
/// How often to check whether a write has finished. One fsync takes about this long.
const WRITE_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const ERROR_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(15);
/// Warn if the purge has been waiting for this long. Shorter waits are normal.
const WARN_AFTER: Duration = Duration::from_secs(10);
/// A node counts as busy for this long after a commit, so that the purge stays throttled during short gaps between
/// commands.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// How often the purge, while paused by its rate limit, checks whether the node has become idle.
const LOAD_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A sample of the node's other work.
struct Load {
    /// The sum of the local replicas' commit positions. It reveals write traffic even if this node is only
    /// a follower.
    committed: u64,
    has_requests: bool,
}

/// Limits the rate of the purge, unless the node is idle.
struct Pacer {
    bytes_per_second: u64,
    committed: u64,
    busy_until: Instant,
}

impl Pacer {
    fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second,
            committed: 0,
            busy_until: Instant::now(),
        }
    }

    /// Whether the node has other work. Only commits extend `busy_until`: if all requests did, polling the
    /// purge's status would throttle the purge.
    fn is_busy(&mut self, load: &Load) -> bool {
        let now = Instant::now();
        if std::mem::replace(&mut self.committed, load.committed) != load.committed {
            self.busy_until = now + IDLE_AFTER;
        }
        load.has_requests || now < self.busy_until
    }

    /// Enforces the rate limit after a step that started at `began` and processed `bytes`.
    async fn pause(&mut self, began: Instant, bytes: u64, load: impl Fn() -> Load + Send) {
        let until = began + pace(bytes, self.bytes_per_second);
        // Yield explicitly, because I/O on the simulated disk never yields to other tasks.
        tokio::task::yield_now().await;
        while Instant::now() < until && self.is_busy(&load()) {
            sleep_until(until.min(Instant::now() + LOAD_POLL_INTERVAL)).await;
        }
    }
}

/// Purges erased data from the journal until cancelled. If `bytes_per_second` is 0, the rate is unlimited.
pub(crate) async fn run(
    journal: Journal,
    model: CommandModel,
    views: ViewsHandle,
    bytes_per_second: u64,
) {
    let load = || {
        let positions = (0..model.shards()).map(|shard| Feed::committed_position(&journal, shard));
        let directory = views.directory();
        let has_readers = directory.stores.values().any(Views::has_file_readers);
        Load {
            committed: positions.sum(),
            has_requests: has_readers || model.in_flight() > 0,
        }
    };
    let gauges = NodeGauges::new(model.shards());
    let mut pacer = Pacer::new(bytes_per_second);
    let throttle = LogThrottle::default();
    let mut backoff = MIN_BACKOFF;
    let mut has_worked = false;
    loop {
        let began = Instant::now();
        let step = journal.read_blocking(|journal| journal.purge_step(CHUNK_BYTES));
        let step = step.await;
        gauges.refresh(&journal);
        match step {
            Ok(PurgeStep::Idle) => {
                if std::mem::take(&mut has_worked) {
                    tracing::info!("the purge of this node's journal has nothing left to do");
                }
                backoff = MIN_BACKOFF;
                journal.purge_wanted().await;
                sleep(GATHER_DELAY).await;
                continue;
            }
            Ok(PurgeStep::Progress { bytes }) => {
                has_worked = true;
                backoff = MIN_BACKOFF;
                pacer.pause(began, bytes, load).await;
                continue;
            }
            Ok(PurgeStep::Writing) => {
                sleep(WRITE_POLL_INTERVAL).await;
                continue;
            }
            Ok(PurgeStep::Waiting { reason }) => {
                if backoff >= WARN_AFTER && throttle.should_log(reason) {
                    tracing::warn!(
                        reason,
                        "the purge of erased data from this node's journal is blocked; retrying"
                    );
                }
            }
            Ok(PurgeStep::NoRoom { missing_bytes }) => {
                if throttle.should_log("no room") {
                    tracing::warn!(missing_bytes, "too little free space to purge the journal");
                }
            }
            Err(error) => {
                if throttle.should_log("failed") {
                    tracing::error!(%error, "failed to purge the journal; trying again");
                }
                backoff = backoff.max(ERROR_BACKOFF);
            }
        }
        sleep(backoff).await;
        backoff = MAX_BACKOFF.min(backoff * 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Seconds actually paused when the rate limit asks for 60. `load` receives the elapsed seconds.
    async fn pause_s(load: fn(u64) -> (u64, bool)) -> u64 {
        let began = Instant::now();
        let sample = || {
            let (committed, has_requests) = load(began.elapsed().as_secs());
            Load {
                committed,
                has_requests,
            }
        };
        Pacer::new(1).pause(began, 60, sample).await;
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_purge_pauses_only_while_the_node_has_other_work() {
        assert_eq!(pause_s(|_| (0, false)).await, 0);
        assert_eq!(pause_s(|_| (0, true)).await, 60);
        assert_eq!(pause_s(|seconds| (0, seconds < 5)).await, 5);
        assert_eq!(pause_s(|seconds| (1 + seconds, false)).await, 60);
        assert_eq!(pause_s(|seconds| (1 + seconds.min(5), false)).await, 6);
    }
}
