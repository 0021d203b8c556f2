//! Shares a subscription's [`Policy`] among the workers of all shards on this node, and gives it the
//! clock and randomness.

use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::names::StreamName;
use phalanx_answers::subscriptions::BreakerState;
use tokio::sync::watch;
use tokio::time::Instant;

use super::policy::{Attempts, Counts, Failure, Permit, Policy, Verdict};

#[derive(Debug)]
pub(crate) struct Breaker {
    subscription: String,
    policy: Mutex<Policy>,
    closed: watch::Sender<()>,
}

impl Breaker {
    pub(crate) fn new(subscription: &str, is_pulled: bool) -> Self {
        Self {
            subscription: subscription.to_owned(),
            policy: Mutex::new(Policy::new(is_pulled)),
            closed: watch::Sender::new(()),
        }
    }

    /// Runs `step` on the policy, and wakes the workers if the breaker closes.
    fn step<T>(&self, step: impl FnOnce(&mut Policy, Instant) -> T) -> T {
        let mut policy = self.policy.lock();
        let (was_open, now) = (policy.is_open(), Instant::now());
        let result = step(&mut policy, now);
        if was_open && !policy.is_open() {
            self.closed.send_replace(());
        }
        result
    }

    /// Admits one request, or returns when to retry.
    pub(super) fn admit(&self, is_retry: bool) -> Result<Permit, Instant> {
        let admitted = self.step(|policy, now| policy.admit(is_retry, now, jitter()));
        // Add jitter, so that the breaker's trial request does not always come from the same shard.
        admitted.map_err(|until| until + Duration::from_millis(rand::random_range(0..50)))
    }

    pub(super) fn counts(&self) -> Counts {
        self.policy.lock().counts()
    }

    pub(super) fn passed(&self, attempts: &Attempts, sent: Counts) {
        self.step(|policy, now| policy.passed(attempts, sent, now));
    }

    pub(super) fn failed(
        &self,
        attempts: &mut Attempts,
        sent: Counts,
        failure: (Failure, &str),
    ) -> Verdict {
        let (verdict, has_opened) = self.step(|policy, now| {
            let was_open = policy.is_open();
            let verdict = policy.failed(attempts, sent, failure, now, jitter());
            let has_opened =
                !was_open && policy.is_open() && policy.status(now).0 == BreakerState::Open;
            (verdict, has_opened)
        });
        if has_opened {
            // The error text has the form `aggregate: status: body`. Do not log the response body: it may quote event
            // data, which an erasure could not remove from log output.
            let (kind, text) = failure;
            let answer = text.match_indices(": ").nth(1);
            let answer = answer.filter(|_| !matches!(kind, Failure::Unreached));
            let reason = answer.and_then(|(at, _)| text.get(..at)).unwrap_or(text);
            let subscription = &self.subscription;
            phalanx_base::warn!(
                subscription,
                reason,
                "the sink is failing; its circuit breaker is open"
            );
        }
        verdict
    }

    /// Called when an operator resumes the subscription.
    pub(super) fn reset(&self) {
        self.step(Policy::reset);
        // Wake the workers even if the breaker was already closed, because they may be waiting out a `Retry-After`.
        self.closed.send_replace(());
    }

    /// Called when an operator retries or skips a dead letter.
    pub(super) fn forget_failing(&self) {
        self.policy.lock().forget_failing();
    }

    /// Drops the last error if it concerns this erased aggregate.
    pub(super) fn forget_error_of(&self, stream: &StreamName) {
        self.policy.lock().forget_error(&format!("{stream}: "));
    }

    /// How long to wait before retrying a message that an earlier leader parked provisionally.
    pub(super) fn provisional_delay(&self) -> Duration {
        self.policy.lock().provisional_delay(&Attempts::default())
    }

    /// The state, and the last failure since the sink last worked.
    pub(crate) fn status(&self) -> (BreakerState, Option<String>) {
        self.policy.lock().status(Instant::now())
    }

    /// Signals when the breaker closes.
    pub(super) fn watch(&self) -> watch::Receiver<()> {
        self.closed.subscribe()
    }
}

fn jitter() -> f64 {
    rand::random_range(0.5..1.0)
}
