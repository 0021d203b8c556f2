//! Frees the disk space of discarded replicas in the background, working at most half of the time.

use std::time::Duration;

use phalanx_base::util::aligned_interval::AlignedInterval;
use phalanx_base::util::blocking;
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_journal::{Journal, ReclaimStep};
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Retry delay when space is short. Long, because each attempt may read a whole file.
const NO_ROOM_BACKOFF: Duration = Duration::from_secs(15);

/// Runs until cancelled.
pub(crate) async fn run(journal: Journal) {
    let mut rounds = AlignedInterval::every(POLL_INTERVAL);
    let throttle = LogThrottle::default();
    let mut has_worked = false;
    loop {
        let (journal, began) = (journal.clone(), Instant::now());
        match blocking::run(move || journal.reclaim()).await {
            Ok(ReclaimStep::Progress) => {
                has_worked = true;
                sleep(began.elapsed()).await;
                continue;
            }
            Ok(ReclaimStep::Idle) if std::mem::take(&mut has_worked) => {
                tracing::info!("reclaimed the space of discarded replicas");
            }
            Ok(ReclaimStep::NoRoom { missing_bytes }) => {
                if throttle.should_log("no room") {
                    tracing::warn!(
                        missing_bytes,
                        "too little free space to reclaim discarded replicas"
                    );
                }
                sleep(NO_ROOM_BACKOFF).await;
            }
            Err(error) if throttle.should_log("failed") => {
                tracing::warn!(%error, "failed to reclaim some of the disk space used by discarded replicas");
            }
            Ok(_) | Err(_) => {}
        }
        rounds.next().await;
    }
}
