//! One subscription's failure policy on one node, for sinks and pull consumers: blame a failing message if others
//! succeed, and the sink if all fail.
//!
//! This is a pure state machine: time and randomness are inputs. Invariant: a message is parked permanently only if
//! others were sent and accepted between its attempts, [`ROUNDS_TO_PARK`] times. On weaker evidence it is parked
//! provisionally and retried, so an outage never needs an operator.

#[cfg(test)]
mod tests;

use std::time::Duration;

use phalanx_answers::subscriptions::BreakerState;
use phalanx_base::util::Backoff;
use phalanx_base::util::circuit::{Circuit, FIRST_ATTEMPT_INTERVAL};
use tokio::time::Instant;

pub(super) const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), MAX_RETRY_DELAY);
/// A message is parked permanently only after this many rounds in which it failed while other messages succeeded. Two
/// rounds are not enough, because two sink outages in a row would look the same.
const ROUNDS_TO_PARK: u32 = 3;
/// The highest acceptable probability of parking a good message because the sink fails at random.
const MAX_FALSE_POSITIVE_RATE: f64 = 1e-9;
const PROVISIONAL_BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(60));
/// The retry delay for a pull consumer's provisional dead letters. It is long, because each attempt may crash the
/// consumer.
const PROVISIONAL_PULL_DELAY: Duration = Duration::from_secs(600);
/// A batch is split into single messages once its lease has expired this many times. The first expiry usually just
/// means that the consumer restarted.
const EXPIRIES_TO_SPLIT: u32 = 2;

/// How an attempt failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// The message never reached the receiver.
    Unreached,
    /// The receiver failed, optionally with `Retry-After`.
    Failed(Option<Duration>),
    /// The receiver rejected the message as invalid.
    Refused,
    /// A pull consumer's lease on a single message expired.
    Expired,
    /// A lease on several messages expired. `is_shared` is set if they belong to more than one aggregate.
    BatchExpired { is_shared: bool },
}

impl Failure {
    /// The minimum `(Attempts::reached, Attempts::strikes)` for parking a message. `None` if this kind of
    /// failure cannot be blamed on a single message.
    fn limits(self) -> Option<(u32, u32)> {
        match self {
            Self::Unreached | Self::BatchExpired { .. } => None,
            Self::Failed(_) => Some((8, 4)),
            Self::Refused => Some((3, 2)),
            Self::Expired => Some((3, 3)),
        }
    }
}

/// What to do with a message that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    RetryAfter(Duration),
    /// Offer the message to pull consumers again at once. With `alone`, its batch is split into single messages.
    LeaseAgain {
        alone: bool,
    },
    /// Stop delivering this aggregate's messages, and retry automatically after this delay.
    ParkProvisionally(Duration),
    Park,
}

/// A subscription's running totals of delivery outcomes. They are copied when a request is sent, to tell later which
/// outcomes came before it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counts {
    passed: u64,
    failed: u64,
    /// The number of failures that turned out to be random, because the message was accepted later. For each such
    /// message, this counts its first failure and its `strikes`.
    random_failures: u64,
}

/// The circuit breaker's permission to send one request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Permit {
    pub(super) counts: Counts,
    pub(super) is_probe: bool,
}

/// The failures of one message.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Attempts {
    pub(super) count: u32,
    /// The number of failed attempts that reached the receiver, and so may have been caused by this message.
    reached: u32,
    /// Whether another message was accepted since this one's first attempt.
    is_suspect: bool,
    /// How many times other messages were sent and accepted between two consecutive failures of this one.
    rounds: u32,
    /// The number of failures that count against this message, because they happened while `is_suspect` was set and the
    /// breaker was closed.
    strikes: u32,
    /// How many times the message was parked provisionally, that is, with an automatic retry scheduled.
    parkings: u32,
    /// The subscription's success and failure counts at this message's first attempt.
    before: Counts,
    /// The subscription's success and failure counts after this message's last failure.
    last: Counts,
    /// [`Policy::epoch`] at the message's last failure.
    epoch: u64,
}

impl Attempts {
    /// The initial state for a dead letter that an operator retries. The message is suspect from the start, so it can
    /// be parked again even if there is no other traffic to compare it with.
    pub(super) fn suspect() -> Self {
        Self {
            is_suspect: true,
            ..Self::default()
        }
    }

    /// Records that the message was parked provisionally, so that its next failure parks it again.
    pub(super) fn parked(self) -> Self {
        Self {
            parkings: self.parkings.saturating_add(1),
            ..self
        }
    }

    /// When a batch has been split into single messages, the `Attempts` with which the next one starts after
    /// this one is acknowledged.
    pub(super) fn inherited(self) -> Self {
        Self {
            count: self.count.min(EXPIRIES_TO_SPLIT),
            before: self.before,
            last: self.before,
            ..Self::default()
        }
    }
}

#[derive(Debug)]
pub(super) struct Policy {
    is_pulled: bool,
    counts: Counts,
    /// Increases whenever `failing` is reset, which happens after a success or an operator's action.
    epoch: u64,
    /// The number of distinct messages that have failed since `epoch` last changed.
    failing: u32,
    /// The value of [`Counts::failed`] when the latest successful request was sent.
    passed_after: u64,
    /// Counts consecutive sink failures.
    circuit: Circuit,
    /// The value of [`Counts::failed`] when the current failure streak began.
    failing_since: u64,
    next_first_attempt: Option<Instant>,
    /// No request is sent before this time, which the sink set with `Retry-After`. This holds even if a request that
    /// was already in flight succeeds.
    held_until: Option<Instant>,
    last_error: Option<String>,
}

impl Policy {
    pub(super) fn new(is_pulled: bool) -> Self {
        Self {
            is_pulled,
            counts: Counts::default(),
            epoch: 0,
            failing: 0,
            passed_after: 0,
            circuit: Circuit::default(),
            failing_since: 0,
            next_first_attempt: None,
            held_until: None,
            last_error: None,
        }
    }

    pub(super) fn counts(&self) -> Counts {
        self.counts
    }

    /// Whether the breaker is open. An open breaker does not slow down pull consumers, which pace themselves. It only
    /// prevents their messages from being parked.
    pub(super) fn is_open(&self) -> bool {
        self.circuit.next_probe().is_some()
    }

    /// Admits one sink request, or returns when to retry. `jitter` is from 0.5 to 1.
    pub(super) fn admit(
        &mut self,
        is_retry: bool,
        now: Instant,
        jitter: f64,
    ) -> Result<Permit, Instant> {
        let turn = match is_retry {
            true => self.circuit.next_probe(),
            false => self.next_first_attempt,
        };
        if let Some(until) = turn.max(self.held_until).filter(|until| *until > now) {
            return Err(until);
        }
        let (counts, is_probe) = (self.counts, self.is_open());
        if is_probe && is_retry {
            self.circuit.schedule_probe(now, jitter);
        } else if is_probe {
            self.next_first_attempt = Some(now + FIRST_ATTEMPT_INTERVAL);
        }
        Ok(Permit { counts, is_probe })
    }

    /// Records a successful delivery. `sent` holds the subscription's success and failure counts from when the attempt
    /// began.
    pub(super) fn passed(&mut self, attempts: &Attempts, sent: Counts, now: Instant) {
        self.counts.passed += 1;
        // Add 1 for the message's first failure, which is rarely counted as a strike. Without it, the sink's
        // random failure rate would be underestimated.
        let random_failures = attempts.reached.min(attempts.strikes.saturating_add(1));
        self.counts.random_failures += u64::from(random_failures);
        self.passed_after = self.passed_after.max(sent.failed);
        // An open breaker stays open if the successful request was sent before the outage began.
        if !self.is_open() || sent.failed >= self.failing_since {
            self.forget_failing();
            self.close(now);
        }
    }

    /// Called when an operator resumes the subscription.
    pub(super) fn reset(&mut self, now: Instant) {
        self.held_until = None;
        self.forget_failing();
        self.close(now);
    }

    /// Resets the count of failing messages, so that earlier failures no longer suggest that the sink is at fault.
    pub(super) fn forget_failing(&mut self) {
        self.epoch += 1;
        self.failing = 0;
    }

    /// Drops the last failure if it begins with `prefix`.
    pub(super) fn forget_error(&mut self, prefix: &str) {
        self.last_error.take_if(|error| error.starts_with(prefix));
    }

    fn close(&mut self, now: Instant) {
        self.circuit = Circuit::default();
        self.next_first_attempt = None;
        if self.held_until.is_none_or(|until| until <= now) {
            self.last_error = None;
        }
    }

    /// Records a failed attempt, and decides whether to retry or park the message. `sent` holds the
    /// subscription's counts from when the attempt began. `jitter` is from 0.5 to 1.
    pub(super) fn failed(
        &mut self,
        attempts: &mut Attempts,
        sent: Counts,
        (failure, reason): (Failure, &str),
        now: Instant,
        jitter: f64,
    ) -> Verdict {
        let is_round = attempts.count > 0 && self.passed_after >= attempts.last.failed;
        let have_others_passed = self.count_failure(attempts, sent);
        if let Failure::Failed(Some(wait)) = failure {
            self.held_until = self.held_until.max(Some(now + wait));
            self.last_error = Some(reason.to_owned());
        }
        let mut is_strike = false;
        if let Some((failures, strikes)) = failure.limits() {
            attempts.reached = attempts.reached.saturating_add(1);
            attempts.rounds = attempts.rounds.saturating_add(is_round.into());
            attempts.is_suspect |= have_others_passed;
            is_strike = attempts.is_suspect && !self.is_open();
            attempts.strikes = attempts.strikes.saturating_add(is_strike.into());
            let has_failed_enough = attempts.reached >= failures;
            let is_at_fault = is_strike
                && has_failed_enough
                && attempts.strikes >= strikes
                && self.is_beyond_chance(attempts);
            if is_at_fault && attempts.parkings == 0 {
                self.failing = self.failing.saturating_sub(1);
            }
            if is_at_fault && attempts.rounds >= ROUNDS_TO_PARK {
                return Verdict::Park;
            }
            // If the sink keeps refusing this message and there is no other traffic to compare it with, assume that the
            // message is at fault and the sink is healthy.
            let is_lone_refusal = failure == Failure::Refused
                && has_failed_enough
                && !attempts.is_suspect
                && self.failing == 1;
            if is_lone_refusal {
                self.close(now);
            }
            if is_at_fault || is_lone_refusal || attempts.parkings > 0 {
                return Verdict::ParkProvisionally(self.provisional_delay(attempts));
            }
        } else if let Failure::BatchExpired { is_shared: false } = failure {
            attempts.is_suspect |= have_others_passed;
        } else if let Failure::BatchExpired { is_shared: true } = failure {
            // Clear the evidence that this message is at fault. Another aggregate's message in the same batch may have
            // caused the lease to expire.
            (attempts.before, attempts.rounds, attempts.strikes) = (self.counts, 0, 0);
            attempts.is_suspect = false;
        }
        if !is_strike && !have_others_passed {
            self.blame_sink(reason, now, jitter);
        }
        if self.is_pulled {
            let alone = attempts.count >= EXPIRIES_TO_SPLIT;
            return Verdict::LeaseAgain { alone };
        }
        // Once failures count against the message itself, the backoff starts over, so that a bad message is parked
        // sooner.
        let failures = match is_strike {
            true => attempts.strikes,
            false => attempts.count,
        };
        Verdict::RetryAfter(RETRY_BACKOFF.after(failures).mul_f64(jitter))
    }

    /// Counts a failed attempt. Returns whether other messages were accepted since this one last failed.
    fn count_failure(&mut self, attempts: &mut Attempts, sent: Counts) -> bool {
        let is_first = attempts.count == 0;
        if is_first {
            (attempts.before, attempts.last) = (sent, sent);
        }
        if (is_first || attempts.epoch != self.epoch) && attempts.parkings == 0 {
            self.failing = self.failing.saturating_add(1);
        }
        attempts.count = attempts.count.saturating_add(1);
        attempts.epoch = self.epoch;
        self.counts.failed += 1;
        std::mem::replace(&mut attempts.last, self.counts).passed < self.counts.passed
    }

    /// Whether the message failed too often to be explained by the sink's random failure rate.
    fn is_beyond_chance(&self, attempts: &Attempts) -> bool {
        let failed = self.counts.random_failures - attempts.before.random_failures;
        let passed = self.counts.passed - attempts.before.passed;
        let rate = failed as f64 / (failed + passed).max(1) as f64;
        rate.powf(attempts.strikes.into()) < MAX_FALSE_POSITIVE_RATE
    }

    fn blame_sink(&mut self, reason: &str, now: Instant, jitter: f64) {
        self.last_error = Some(reason.to_owned());
        if !self.circuit.has_failed() {
            self.failing_since = self.counts.failed;
        }
        self.circuit.fail(now, jitter);
    }

    /// The retry delay for a provisionally parked message.
    pub(super) fn provisional_delay(&self, attempts: &Attempts) -> Duration {
        match self.is_pulled {
            true => PROVISIONAL_PULL_DELAY,
            false => PROVISIONAL_BACKOFF.after(attempts.parkings.saturating_add(1)),
        }
    }

    /// The breaker's state, and the last failure since the sink last worked.
    pub(super) fn status(&self, now: Instant) -> (BreakerState, Option<String>) {
        let is_waiting = self.circuit.next_probe().max(self.held_until) > Some(now);
        let shown = match (is_waiting, self.is_open()) {
            _ if self.is_pulled => BreakerState::Closed,
            (true, _) => BreakerState::Open,
            (false, true) => BreakerState::HalfOpen,
            (false, false) => BreakerState::Closed,
        };
        (shown, self.last_error.clone())
    }
}
