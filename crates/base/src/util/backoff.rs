//! Exponential backoff for loops and state machines that retry.

use std::time::Duration;

/// Pauses that start at `min` and double up to `max`. It reads no clock and never sleeps.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// If `min` exceeds `max`, every pause is `max`.
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self {
            min,
            max,
            failures: 0,
        }
    }

    /// Counts a failure and returns the pause before the next attempt.
    #[expect(clippy::should_implement_trait, reason = "it never ends")]
    pub fn next(&mut self) -> Duration {
        let pause = self.peek();
        self.failures = self.failures.saturating_add(1);
        pause
    }

    /// Like [`Self::next`], scaled by a random factor from 0.5 to 1, so that callers that failed
    /// together do not retry together.
    pub fn next_jittered(&mut self) -> Duration {
        self.next().mul_f64(rand::random_range(0.5..1.0))
    }

    /// The pause that [`Self::next`] would return.
    pub fn peek(&self) -> Duration {
        self.after(self.failures.saturating_add(1))
    }

    /// The pause after `failures` consecutive failures (zero for none), for callers that keep their own count.
    pub fn after(&self, failures: u32) -> Duration {
        failures.checked_sub(1).map_or(Duration::ZERO, |doublings| {
            let factor = 2_u32.saturating_pow(doublings);
            self.min.saturating_mul(factor).min(self.max)
        })
    }

    /// Failures since the last reset.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Starts again at the shortest pause.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_secs(15), Duration::from_secs(100));

    #[test]
    fn pauses_double_up_to_the_maximum_until_a_reset() {
        let mut backoff = BACKOFF;
        let seconds = [(); 5].map(|()| backoff.next().as_secs());
        assert_eq!(seconds, [15, 30, 60, 100, 100]);
        assert_eq!(backoff.failures(), 5);
        backoff.reset();
        assert_eq!(backoff.peek().as_secs(), 15);
        assert_eq!(backoff.next().as_secs(), 15);
    }

    #[test]
    fn no_count_overflows_and_the_maximum_wins() {
        assert_eq!(BACKOFF.after(0), Duration::ZERO);
        assert_eq!(BACKOFF.after(u32::MAX).as_secs(), 100);
        let mut inverted = Backoff::new(Duration::from_secs(2), Duration::from_secs(1));
        assert_eq!(inverted.next().as_secs(), 1);
    }

    #[test]
    fn jitter_shortens_a_pause_by_at_most_half() {
        let mut backoff = BACKOFF;
        let mut distinct = std::collections::BTreeSet::new();
        for _ in 0..100 {
            let full = backoff.peek();
            let pause = backoff.next_jittered();
            assert!((full / 2..=full).contains(&pause), "{pause:?} of {full:?}");
            distinct.insert(pause);
        }
        assert!(distinct.len() > 50);
    }
}
