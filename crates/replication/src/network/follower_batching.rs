//! Batches appends to a follower that is not needed for the quorum.
//!
//! A message costs a follower about the same, including its sync, whether it carries one entry or twenty. So a
//! follower that lags behind the commit index receives the accumulated entries once per interval. All shards that this
//! node leads send their batches together. This is the "thrifty" operation of Moraru et al., *There Is More
//! Consensus in Egalitarian Parliaments* (SOSP 2013), except that the last replica is delayed instead of skipped.
//! Commit rules are unaffected: to Raft, the delay looks like a slow network.
//!
//! Invariants: only one follower is delayed at a time; a delay lasts at most one interval, which bounds how long a
//! commit waits for that follower when the others fail.

use std::time::Duration;

use parking_lot::Mutex;
use phalanx_net::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

/// After this many intervals of batching, a follower's appends are sent without delay for one interval. A delayed
/// follower always lags, so without that break it could never show that it is now faster than another follower.
const MAX_DELAYED_INTERVALS: u32 = 32;

/// Decides which follower's appends are delayed and batched. Shared by all groups of a node.
#[derive(Debug)]
pub struct FollowerBatching {
    interval: Duration,
    last: Mutex<Option<BatchWindow>>,
    /// The time until which batching is suspended.
    suspended_until: watch::Sender<Option<Instant>>,
}

/// One follower's batching interval.
#[derive(Debug, Clone, Copy)]
struct BatchWindow {
    follower: NodeId,
    until: Instant,
    /// For how many intervals in a row this follower's appends have been delayed. At [`MAX_DELAYED_INTERVALS`], they
    /// are sent immediately.
    delayed_intervals: u32,
}

impl FollowerBatching {
    /// Delays appends by up to `interval`; zero disables batching.
    #[must_use]
    pub fn new(interval: Duration) -> Self {
        Self {
            interval,
            last: Mutex::default(),
            suspended_until: watch::Sender::new(None),
        }
    }

    /// Until when to delay appends to a lagging follower; `None` to send at once.
    pub(crate) fn delay_until(&self, follower: NodeId, now: Instant) -> Option<Instant> {
        if self.interval.is_zero() || Some(now) < *self.suspended_until.borrow() {
            return None;
        }
        let next = |delayed_intervals| BatchWindow {
            follower,
            until: now + self.interval,
            delayed_intervals,
        };
        let mut last = self.last.lock();
        let window = match *last {
            Some(window) if window.follower == follower && now < window.until => window,
            Some(window) if window.follower == follower => {
                next((window.delayed_intervals + 1) % (MAX_DELAYED_INTERVALS + 1))
            }
            Some(other) if now < other.until && other.delayed_intervals < MAX_DELAYED_INTERVALS => {
                return None;
            }
            Some(_) | None => next(0),
        };
        *last = Some(window);
        (window.delayed_intervals < MAX_DELAYED_INTERVALS).then_some(window.until)
    }

    /// Suspends batching for one interval, because the delayed follower is needed soon.
    pub(crate) fn suspend(&self) {
        self.suspended_until
            .send_replace(Some(Instant::now() + self.interval));
    }

    /// Waits until the deadline passes or batching is suspended. Never returns if there is no deadline. Safe to
    /// cancel.
    pub(crate) async fn wait_for_delay(&self, deadline: Option<Instant>) {
        let Some(until) = deadline else {
            return std::future::pending().await;
        };
        let mut suspended_until = self.suspended_until.subscribe();
        let suspended = suspended_until.wait_for(|end| *end >= deadline);
        drop(tokio::time::timeout_at(until, suspended).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(20);

    #[test]
    fn one_follower_rests_at_a_time_and_all_its_shards_wake_together() {
        let (batching, now) = (FollowerBatching::new(INTERVAL), Instant::now());
        assert_eq!(batching.delay_until(2, now), Some(now + INTERVAL));
        assert_eq!(
            batching.delay_until(2, now + INTERVAL / 2),
            Some(now + INTERVAL)
        );
        assert_eq!(batching.delay_until(3, now + INTERVAL / 2), None);
        assert_eq!(
            batching.delay_until(3, now + INTERVAL),
            Some(now + INTERVAL * 2)
        );
        assert_eq!(
            FollowerBatching::new(Duration::ZERO).delay_until(2, now),
            None
        );
    }

    #[test]
    fn after_a_spell_there_is_a_race_whose_loser_rests() {
        for (loser, after) in [(3, INTERVAL / 2), (2, INTERVAL)] {
            let (batching, mut now) = (FollowerBatching::new(INTERVAL), Instant::now());
            for _ in 0..MAX_DELAYED_INTERVALS {
                now = batching.delay_until(2, now).unwrap();
            }
            assert_eq!(batching.delay_until(2, now), None);
            assert_eq!(batching.delay_until(2, now + INTERVAL / 4), None);
            assert_eq!(
                batching.delay_until(loser, now + after),
                Some(now + after + INTERVAL)
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rousing_ends_this_rest_and_not_the_next() {
        let (batching, began) = (FollowerBatching::new(INTERVAL), Instant::now());
        let deadline = batching.delay_until(2, began);
        tokio::join!(batching.wait_for_delay(deadline), async {
            batching.suspend()
        });
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert_eq!(batching.delay_until(2, began + INTERVAL / 2), None);
        batching
            .wait_for_delay(batching.delay_until(2, began + INTERVAL))
            .await;
        assert!(began.elapsed() >= INTERVAL * 2);
    }
}
