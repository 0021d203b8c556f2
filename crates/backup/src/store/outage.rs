//! Retries an offline command's reads during a store outage, so a long restore is not lost.

use std::error::Error;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use object_store::client::{HttpError, HttpErrorKind};
use parking_lot::Mutex;
use phalanx_base::util::Backoff;
use tokio::time::Instant;

use super::refusal::{Refusal, cause};

/// How long one read is retried.
const MAX_OUTAGE: Duration = Duration::from_secs(15 * 60);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));
const NOTICE_INTERVAL: Duration = Duration::from_secs(30);

/// Retry state shared by a store's reads.
#[derive(Debug)]
pub(super) struct RetryPolicy {
    notify: fn(&dyn Display),
    /// Whether the store has ever responded. Until it has, a failed connection more likely means a wrong address or CA
    /// than an outage.
    has_answered: AtomicBool,
    next_notice: Mutex<Option<Instant>>,
}

/// One read's consecutive failures.
#[derive(Debug)]
pub(super) struct Outage {
    since: Instant,
    backoff: Backoff,
}

impl RetryPolicy {
    pub(super) fn new(notify: fn(&dyn Display)) -> Self {
        Self {
            notify,
            has_answered: AtomicBool::new(false),
            next_notice: Mutex::default(),
        }
    }

    pub(super) fn note_answer(&self) {
        self.has_answered.store(true, Ordering::Relaxed);
    }

    /// The pause before the next attempt; `None` if the error is final.
    pub(super) fn pause_after(
        &self,
        error: &(dyn Error + 'static),
        outage: &mut Option<Outage>,
    ) -> Option<Duration> {
        let now = Instant::now();
        let outage = outage.get_or_insert(Outage {
            since: now,
            backoff: BACKOFF,
        });
        let left = MAX_OUTAGE.saturating_sub(now - outage.since);
        if left.is_zero() || !self.is_transient(error) {
            return None;
        }
        let mut next_notice = self.next_notice.lock();
        if next_notice.is_none_or(|next| next <= now) {
            *next_notice = Some(now + NOTICE_INTERVAL);
            let minutes = left.as_secs().div_ceil(60);
            (self.notify)(&format_args!(
                "waiting up to {minutes} min for the store; {error}"
            ));
        }
        Some(outage.backoff.next_jittered())
    }

    fn is_transient(&self, error: &(dyn Error + 'static)) -> bool {
        if let Some(refusal) = cause::<Refusal>(error) {
            self.note_answer();
            return refusal.is_transient();
        }
        match cause::<HttpError>(error).map(HttpError::kind) {
            Some(HttpErrorKind::Timeout | HttpErrorKind::Interrupted) => true,
            Some(HttpErrorKind::Connect | HttpErrorKind::Request) => {
                self.has_answered.load(Ordering::Relaxed)
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_read_is_retried_for_a_quarter_of_an_hour() {
        let response = http::Response::builder().status(503);
        let error = Refusal::of(&response.body(bytes::Bytes::new()).unwrap());
        let (policy, mut outage) = (RetryPolicy::new(|_| ()), None);
        let start = Instant::now();
        while let Some(pause) = policy.pause_after(&error, &mut outage) {
            assert!(start.elapsed() < MAX_OUTAGE);
            tokio::time::sleep(pause).await;
        }
        assert_eq!(start.elapsed().as_secs() / 60, 15);
    }

    #[test]
    fn a_failed_connection_is_an_outage_only_after_an_answer() {
        let error = HttpError::new(HttpErrorKind::Connect, std::io::Error::other("refused"));
        let policy = RetryPolicy::new(|_| ());
        assert_eq!(policy.pause_after(&error, &mut None), None);
        policy.note_answer();
        assert!(policy.pause_after(&error, &mut None).is_some());
    }
}
