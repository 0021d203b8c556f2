//! A lock-free token bucket, and throttling for background work.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Nanoseconds since the first call.
pub fn now_ns() -> u64 {
    static START: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
    let start = START.get_or_init(Instant::now);
    u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// A token bucket that holds one second's worth of tokens. It stores only the time at which it will be full
/// again (the "generic cell rate algorithm").
#[derive(Debug, Default)]
pub struct Bucket(AtomicU64);

const SECOND_NS: u64 = 1_000_000_000;

impl Bucket {
    /// Takes a token, or returns how long until there is one. `rate` is in tokens per second, and at least 1.
    pub fn take(&self, rate: u32, now_ns: u64) -> Result<(), Duration> {
        self.take_leaving(rate, 0, now_ns)
    }

    /// Like [`Self::take`], but only if `reserve` tokens would remain. Always succeeds on a full bucket.
    pub fn take_leaving(&self, rate: u32, reserve: u64, now_ns: u64) -> Result<(), Duration> {
        let token = token_ns(rate);
        let reserved = reserve.saturating_mul(token).min(SECOND_NS - token);
        let mut wait = 0;
        let taken = self
            .0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |full_at| {
                let next = full_at.max(now_ns).saturating_add(token);
                wait = next.saturating_sub(now_ns.saturating_add(SECOND_NS - reserved));
                (wait == 0).then_some(next)
            });
        taken.map(drop).map_err(|_| Duration::from_nanos(wait))
    }

    /// Takes `tokens` even if the bucket has too few. It then grants none until refilling has covered the deficit.
    pub fn overdraw(&self, rate: u32, tokens: u64, now_ns: u64) {
        let taken = tokens.saturating_mul(token_ns(rate));
        let later = |full_at: u64| Some(full_at.max(now_ns).saturating_add(taken));
        let _always_ok = self
            .0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, later);
    }

    /// Puts back a token that was taken at this rate.
    pub fn give_back(&self, rate: u32) {
        let earlier = |full_at: u64| Some(full_at.saturating_sub(token_ns(rate)));
        let _always_ok = self
            .0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, earlier);
    }
}

/// The time it takes to refill one token.
fn token_ns(rate: u32) -> u64 {
    (SECOND_NS / u64::from(rate.max(1))).max(1)
}

/// How long `bytes` take at this rate. A rate of 0 is unlimited.
pub fn pace(bytes: u64, bytes_per_second: u64) -> Duration {
    match bytes_per_second {
        0 => Duration::ZERO,
        rate => Duration::from_secs_f64(bytes as f64 / rate as f64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_gives_its_rate_and_refills() {
        let bucket = Bucket::default();
        let start = 5 * SECOND_NS;
        for _ in 0..10 {
            assert_eq!(bucket.take(10, start), Ok(()));
        }
        let wait = bucket.take(10, start).unwrap_err();
        assert_eq!(wait, Duration::from_millis(100));
        assert_eq!(bucket.take(10, start + SECOND_NS / 10), Ok(()));
        assert!(bucket.take(10, start + SECOND_NS / 10).is_err());
    }

    #[test]
    fn an_overdrawn_bucket_gives_nothing_until_its_debt_is_refilled() {
        let bucket = Bucket::default();
        let start = 5 * SECOND_NS;
        bucket.overdraw(10, 30, start);
        assert_eq!(bucket.take(10, start), Err(Duration::from_millis(2100)));
        assert_eq!(bucket.take(10, start + 2_100_000_000), Ok(()));
    }

    #[test]
    fn over_many_seconds_the_rate_holds() {
        let bucket = Bucket::default();
        let mut admitted = 0;
        for step in 0..10_000_u64 {
            admitted += u64::from(bucket.take(50, step * SECOND_NS / 1000).is_ok());
        }
        // One bucket of 50 at the start, then 50 a second for ten seconds.
        assert!((540..=551).contains(&admitted), "{admitted}");
    }
}
