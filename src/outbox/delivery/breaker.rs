//! The circuit breaker of one subscription on one node, shared by the workers of all shards.
//!
//! While it is open, one request at a time probes the sink, after growing pauses.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::outbox::calls::BreakerState;
use crate::util::Backoff;

/// Failures in a row that open it.
const FAILURES_TO_OPEN: u32 = 5;
const PROBE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

/// Counts that tell a failing message from a failing sink.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Health {
    pub(super) successes: u64,
    /// Successes of messages that had failed before.
    pub(super) recoveries: u64,
}

#[derive(Debug)]
pub(in crate::outbox) struct Breaker {
    state: Mutex<State>,
    closed: watch::Sender<()>,
}

#[derive(Debug)]
struct State {
    failures_in_a_row: u32,
    /// `Some` while it is open.
    next_probe: Option<Instant>,
    /// From `Retry-After`. The success of a request that was already in flight does not lift it.
    held_until: Option<Instant>,
    backoff: Backoff,
    health: Health,
    last_error: Option<String>,
}

impl Breaker {
    pub(in crate::outbox) fn new() -> Self {
        let state = State {
            failures_in_a_row: 0,
            next_probe: None,
            held_until: None,
            backoff: PROBE_BACKOFF,
            health: Health::default(),
            last_error: None,
        };
        Self {
            state: Mutex::new(state),
            closed: watch::Sender::new(()),
        }
    }

    /// Lets one request pass, or tells when to ask again.
    pub(super) fn admit(&self) -> Result<Health, Instant> {
        let (mut state, now) = (self.state.lock(), Instant::now());
        if let Some(until) = state
            .next_probe
            .max(state.held_until)
            .filter(|at| *at > now)
        {
            // At random, so that the same shard does not get every probe.
            return Err(until + Duration::from_millis(rand::random_range(0..50)));
        }
        if state.next_probe.is_some() {
            state.next_probe = Some(now + state.backoff.next_jittered());
        }
        Ok(state.health)
    }

    pub(super) fn succeeded(&self, is_recovery: bool) {
        let mut state = self.state.lock();
        state.health.successes += 1;
        state.health.recoveries += u64::from(is_recovery);
        drop(state);
        self.close();
    }

    /// The sink works, whatever it said of a message.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.failures_in_a_row = 0;
        state.backoff.reset();
        if state.held_until.is_none_or(|until| until <= Instant::now()) {
            state.last_error = None;
        }
        if state.next_probe.take().is_some() {
            self.closed.send_replace(());
        }
    }

    /// An operator has resumed the subscription.
    pub(super) fn reset(&self) {
        self.state.lock().held_until = None;
        self.close();
    }

    /// Returns whether this failure opened it.
    pub(super) fn failed(&self, reason: String, retry_after: Option<Duration>) -> bool {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.last_error = Some(reason);
        state.held_until = state.held_until.max(retry_after.map(|wait| now + wait));
        state.failures_in_a_row = state.failures_in_a_row.saturating_add(1);
        let opens = state.failures_in_a_row >= FAILURES_TO_OPEN && state.next_probe.is_none();
        if opens {
            state.next_probe = Some(now + state.backoff.next_jittered());
        }
        opens
    }

    /// The counts, unless it is open.
    pub(super) fn health(&self) -> Option<Health> {
        let state = self.state.lock();
        state.next_probe.is_none().then_some(state.health)
    }

    /// Its state, and the last failure since the sink last worked.
    pub(in crate::outbox) fn status(&self) -> (BreakerState, Option<String>) {
        let state = self.state.lock();
        let is_waiting = state.next_probe.max(state.held_until) > Some(Instant::now());
        let shown = match (is_waiting, state.next_probe) {
            (true, _) => BreakerState::Open,
            (false, Some(_)) => BreakerState::HalfOpen,
            (false, None) => BreakerState::Closed,
        };
        (shown, state.last_error.clone())
    }

    /// Changes whenever it closes.
    pub(super) fn watch(&self) -> watch::Receiver<()> {
        self.closed.subscribe()
    }
}
