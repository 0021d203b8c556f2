//! Removes expired idempotency keys from the index, using at most 1% of a thread on average.

use std::time::Duration;

use phalanx_actors::replay::ports::JournalError;
use phalanx_journal::Journal;
use tokio::time::{Instant, sleep};

phalanx_actors::declare_metrics! {
    /// Counts expired idempotency keys removed by the sweep, but not by other compactions.
    fn swept_keys() -> Counter = "phalanx_expired_keys_swept_total";
}

/// After each step of a sweep, and after each full sweep, the task pauses for this many times as long as that step
/// or sweep took.
const PAUSE_FACTOR: u32 = 9;
/// The delay before the first sweep. It is shorter than the usual interval, so that nodes that
/// restart often still get a sweep.
const FIRST_PASS_AFTER: Duration = Duration::from_mins(15);

/// Sweeps the index for expired idempotency keys about twice per `retention`, until cancelled.
pub(crate) async fn run(journal: Journal, retention: Duration) {
    swept_keys().increment(0);
    if retention == Duration::MAX {
        return std::future::pending().await;
    }
    let interval = retention / 2;
    sleep(interval.min(FIRST_PASS_AFTER)).await;
    loop {
        let began = Instant::now();
        if let Err(error) = pass(&journal).await {
            tracing::warn!(%error, "failed to remove expired idempotency keys");
        }
        sleep(interval.max(began.elapsed() * PAUSE_FACTOR)).await;
    }
}

async fn pass(journal: &Journal) -> Result<(), JournalError> {
    let mut from = Vec::new();
    loop {
        let began = Instant::now();
        let step = journal.read_blocking(move |journal| journal.sweep_keys(&from));
        let Some(swept) = step.await? else {
            return Ok(());
        };
        swept_keys().increment(swept.keys);
        from = swept.next;
        sleep(began.elapsed() * PAUSE_FACTOR).await;
    }
}
