//! Aligned intervals for a node's periodic background tasks.
//!
//! On an idle node, waking up costs more than the work of most ticks. The tasks that use these intervals
//! start together and have periods that are multiples of [`GRANULARITY`], so one wake-up serves them all,
//! and pings go out together with heartbeats. Missed ticks are skipped.
//!
//! Invariant: ticks are at least half a period apart. Otherwise a pause of this process would be followed
//! by a burst of ticks, and code that counts ticks would time out peers that had no chance to respond.

use std::time::Duration;

use tokio::time::Instant;

/// The default interval of heartbeats and pings. The period of every aligned interval should be a multiple of it.
pub const GRANULARITY: Duration = Duration::from_millis(200);

/// A periodic timer whose ticks coincide with those of the node's other background tasks.
#[derive(Debug, Clone)]
pub struct AlignedInterval {
    period: Duration,
    due: Instant,
}

impl AlignedInterval {
    /// Ticks immediately, then at multiples of `period`, which must be non-zero.
    pub fn every(period: Duration) -> Self {
        Self {
            period,
            due: Instant::now(),
        }
    }

    /// Waits for the next tick. Safe to cancel.
    pub async fn next(&mut self) {
        tokio::time::sleep_until(self.due).await;
        let earliest = self.due.elapsed() + self.period / 2;
        let periods = earliest.as_nanos().div_ceil(self.period.as_nanos());
        self.due += self.period * u32::try_from(periods).unwrap_or(u32::MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    /// Tick times of a 200 ms interval, with `work` before each, in milliseconds.
    async fn beginnings(work: [u64; 4]) -> Vec<u128> {
        let (began, mut rounds) = (Instant::now(), AlignedInterval::every(GRANULARITY));
        let mut seen = Vec::new();
        for work in work {
            tokio::time::advance(Duration::from_millis(work)).await;
            rounds.next().await;
            seen.push(began.elapsed().as_millis());
        }
        seen
    }

    #[test]
    fn heartbeats_are_in_step_with_the_default_settings() {
        let heartbeat = Settings::default().raft.heartbeat_interval_ms;
        assert_eq!(Duration::from_millis(heartbeat), GRANULARITY);
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_round_takes_does_not_shift_the_next() {
        assert_eq!(beginnings([0, 30, 199, 1]).await, [0, 200, 400, 600]);
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_pause_one_round_stands_for_all_and_the_next_is_in_step() {
        assert_eq!(beginnings([0, 1_050, 0, 0]).await, [0, 1_050, 1_200, 1_400]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_that_would_follow_at_once_is_left_out() {
        assert_eq!(beginnings([0, 399, 0, 0]).await, [0, 399, 600, 800]);
    }
}
