//! Admission control for one call name on this node: a concurrency limit and a circuit breaker.
//!
//! First attempts and retries have separate queues and breakers, so calls that always fail do not delay new ones. Each
//! queue is served in arrival order. While a breaker is open, however, every second probe skips the queue: it goes to
//! the newest of the calls with the fewest attempts, which is the least likely to fail as the older calls did.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use metrics::Gauge;
use parking_lot::Mutex;
use phalanx_actors::effects::Attempt;
use phalanx_actors::effects::calls::Returned;
use phalanx_actors::runtime::types::CallHandler;
use phalanx_answers::effects::{Breaker, CallStatus};
use phalanx_base::settings::CallSettings;
use phalanx_base::util::circuit::{Circuit, FIRST_ATTEMPT_INTERVAL};
use phalanx_base::util::log_throttle::LogThrottle;
use tokio::sync::watch;
use tokio::time::Instant;

use super::runner::{RunError, Runner};
use super::waiters::Waiters;

phalanx_actors::declare_metrics! {
    /// Runs of a call's handler: `done`, `rejected`, `failed`, `timeout` or `panic`. See `docs/modules/calls.md`.
    fn call_attempts(call, result) -> Counter = "phalanx_call_attempts_total";
    /// Time of one run of a call's handler.
    fn call_seconds(call) -> Histogram = "phalanx_call_duration_seconds";
    /// 1 while the call's breaker on this node is open.
    fn breaker_open(call) -> Gauge = "phalanx_call_breaker_open";
    /// For how long the call's breaker had been open at the last attempt; 0 while it is closed.
    fn breaker_open_seconds(call) -> Gauge = "phalanx_call_breaker_open_seconds";
    /// Handlers that are running.
    fn calls_in_flight(call) -> Gauge = "phalanx_calls_in_flight";
    /// Calls on this node that wait for their next attempt.
    fn calls_waiting(call) -> Gauge = "phalanx_calls_waiting";
}

const NO_JITTER: f64 = 1.0;
const CLAIM_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_ERROR_CHARS: usize = 300;

/// Whether an attempt is the first or a retry. Each kind has its own queue and circuit.
#[derive(Debug, Clone, Copy)]
enum Lane {
    First,
    Retry,
}

impl Lane {
    fn of(number: u32) -> Self {
        match number {
            1 => Self::First,
            _ => Self::Retry,
        }
    }
}

#[derive(Debug, Default)]
struct State {
    /// The number of calls that dispatchers are delivering, whether their handler is running or they are waiting.
    pending: usize,
    in_flight: usize,
    circuits: [Circuit; 2],
    open_since: Option<Instant>,
    /// How long the breaker had been open at the last change of this state.
    open_for: Duration,
    /// The most recent error. It is cleared by the next attempt that does not fail.
    last_error: Option<String>,
    /// The reason for the current `Retry-After` pause.
    hold: Option<String>,
}

impl State {
    fn waiting(&self) -> usize {
        self.pending.saturating_sub(self.in_flight)
    }

    /// Whether the circuit breaker is open. Checking the circuit for retries is enough: every failure counts
    /// against it, so it opens first.
    fn is_open(&self) -> bool {
        self.circuits[Lane::Retry as usize].next_probe().is_some()
    }

    /// Whether the status and gauges report the breaker as open, which they also do during a `Retry-After` pause.
    fn is_shown_open(&self) -> bool {
        self.is_open() || self.hold.is_some()
    }

    fn close(&mut self) {
        self.circuits = Default::default();
    }
}

#[derive(Debug)]
pub(super) struct Provider {
    name: String,
    settings: CallSettings,
    runner: Runner,
    state: watch::Sender<State>,
    /// One fair lock for first attempts and one for retries, each held by the attempt at the front of its queue.
    /// The `bool` says whether that queue's previous slot skipped the queue and went to the newest waiter.
    lanes: [tokio::sync::Mutex<bool>; 2],
    waiters: [Waiters<Slot>; 2],
    /// The idempotency keys of the attempts under way.
    claimed: Mutex<HashSet<String>>,
    gauges: [Gauge; 3],
    open_seconds: Gauge,
    logged: LogThrottle,
}

impl Provider {
    pub(super) fn new(name: &str, settings: CallSettings) -> Self {
        Self {
            name: name.to_owned(),
            settings,
            runner: Runner::default(),
            state: watch::Sender::new(State::default()),
            lanes: Default::default(),
            waiters: Default::default(),
            claimed: Mutex::default(),
            gauges: [breaker_open, calls_in_flight, calls_waiting].map(|it| it(name.to_owned())),
            open_seconds: breaker_open_seconds(name.to_owned()),
            logged: LogThrottle::default(),
        }
    }

    pub(super) fn give_up_after(&self) -> Duration {
        Duration::from_secs(self.settings.give_up_after_s)
    }

    pub(super) fn open_for(&self) -> Duration {
        self.state.borrow().open_for
    }

    pub(super) fn status(&self, has_handler: bool) -> CallStatus {
        let state = self.state.borrow();
        CallStatus {
            name: self.name.clone(),
            has_handler,
            breaker: match (state.is_open(), state.in_flight) {
                _ if state.hold.is_some() => Breaker::Open,
                (false, _) => Breaker::Closed,
                (true, 0) => Breaker::Open,
                (true, _) => Breaker::HalfOpen,
            },
            in_flight: state.in_flight as u64,
            waiting: state.waiting() as u64,
            last_error: state.hold.as_ref().or(state.last_error.as_ref()).cloned(),
        }
    }

    /// Sets the `Retry-After` pause that the status and gauges report.
    pub(super) fn show_hold(&self, reason: Option<String>) {
        let was_held = self.state.borrow().hold.is_some();
        if was_held || reason.is_some() {
            self.update(|state| state.hold = reason);
        }
    }

    /// Counts a call as pending until the returned guard is dropped.
    pub(super) fn enter(self: &Arc<Self>) -> Pending {
        self.update(|state| state.pending += 1);
        Pending(Arc::clone(self))
    }

    /// Reserves the idempotency key `key` for one attempt. If an earlier dispatcher left an attempt with that key
    /// running, waits for it to end.
    pub(super) async fn claim(self: &Arc<Self>, key: &str) -> Claim {
        loop {
            let is_free = self.claimed.lock().insert(key.to_owned());
            if is_free {
                return Claim(Arc::clone(self), key.to_owned());
            }
            tokio::time::sleep(CLAIM_POLL_INTERVAL).await;
        }
    }

    /// Waits until an attempt may run. `number` counts the attempts of its call, from 1. Safe to cancel.
    pub(super) async fn admit(self: &Arc<Self>, number: u32) -> Slot {
        let lane = Lane::of(number);
        tokio::select! {
            biased;
            Some(slot) = self.waiters[lane as usize].wait(number) => slot,
            slot = self.admit_in_order(lane) => slot,
        }
    }

    /// Acquires a concurrency slot in arrival order. While the circuit breaker is open, every second slot goes to the
    /// newest waiter instead.
    async fn admit_in_order(self: &Arc<Self>, lane: Lane) -> Slot {
        let mut is_for_newest = self.lanes[lane as usize].lock().await;
        loop {
            let (slot, is_probe) = self.next_slot(lane).await;
            *is_for_newest = is_probe && !*is_for_newest;
            if !*is_for_newest {
                return slot;
            }
            if let Err(slot) = self.waiters[lane as usize].give_to_newest(slot) {
                return slot;
            }
        }
    }

    /// Waits for a concurrency slot. The flag is true if the attempt probes an open breaker.
    async fn next_slot(self: &Arc<Self>, lane: Lane) -> (Slot, bool) {
        let mut changes = self.state.subscribe();
        loop {
            let (in_flight, next_probe) = {
                let state = changes.borrow_and_update();
                (state.in_flight, state.circuits[lane as usize].next_probe())
            };
            match next_probe {
                // `changed` fails only if the sender is dropped, and `self` holds it.
                _ if in_flight >= self.settings.max_in_flight => drop(changes.changed().await),
                Some(probe_at) if probe_at > Instant::now() => {
                    let _due_or_changed =
                        tokio::time::timeout_at(probe_at, changes.changed()).await;
                }
                _ if self.take_slot(lane) => return (Slot(Arc::clone(self)), next_probe.is_some()),
                _ => {}
            }
        }
    }

    /// Takes a concurrency slot. Returns false if an attempt from the other queue has just taken the last one.
    fn take_slot(&self, lane: Lane) -> bool {
        let mut is_free = false;
        self.update(|state| {
            is_free = state.in_flight < self.settings.max_in_flight;
            if !is_free {
                return;
            }
            state.in_flight += 1;
            state.circuits[lane as usize].schedule_probe(Instant::now(), NO_JITTER);
        });
        is_free
    }

    fn passed(&self) {
        self.update(|state| {
            if state.is_open() {
                phalanx_base::info!(call = %self.name, "an outgoing call completed, so its circuit breaker is closed");
            }
            state.close();
            state.last_error = None;
        });
    }

    fn failed(&self, lane: Lane, error: &str) {
        let error = shortened(error);
        if self.logged.should_log(&error) {
            phalanx_base::warn!(call = %self.name, error = error.as_str(), "a call failed; trying again");
        }
        self.update(|state| {
            let was_open = state.is_open();
            state.last_error = Some(error);
            state.circuits[Lane::Retry as usize].fail(Instant::now(), NO_JITTER);
            if matches!(lane, Lane::First) {
                let circuit = &mut state.circuits[Lane::First as usize];
                circuit.fail(Instant::now(), NO_JITTER);
                // Bring the next probe forward only now that this attempt has failed. If probes started at this short
                // interval regardless, those that hang could fill every slot.
                circuit.probe_by(Instant::now() + FIRST_ATTEMPT_INTERVAL);
            }
            if state.is_open() && !was_open {
                phalanx_base::warn!(call = %self.name, "an outgoing call keeps failing; its circuit breaker is open");
            }
        });
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        self.state.send_modify(|state| {
            change(state);
            // Close the breaker when no calls are pending, as after this node loses leadership. Nothing would probe
            // it, so it would stay open.
            if state.pending == 0 {
                state.hold = None;
                state.close();
            }
            let since = state.open_since;
            state.open_since = state
                .is_shown_open()
                .then(|| since.unwrap_or_else(Instant::now));
            state.open_for = state.open_since.map(|it| it.elapsed()).unwrap_or_default();
            self.open_seconds.set(state.open_for);
            let is_open = usize::from(state.is_shown_open());
            let values = [is_open, state.in_flight, state.waiting()];
            for (gauge, value) in self.gauges.iter().zip(values) {
                gauge.set(value as f64);
            }
        });
    }
}

pub(super) fn shortened(error: &str) -> String {
    error.chars().take(MAX_ERROR_CHARS).collect()
}

/// See [`Provider::enter`].
#[derive(Debug)]
pub(super) struct Pending(Arc<Provider>);

impl Drop for Pending {
    fn drop(&mut self) {
        self.0.update(|state| state.pending -= 1);
    }
}

/// While this guard lives, no other attempt with the same key can run on this node.
#[derive(Debug)]
pub(super) struct Claim(Arc<Provider>, String);

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.claimed.lock().remove(&self.1);
    }
}

/// A concurrency permit for one run of the handler.
#[derive(Debug)]
pub(super) struct Slot(Arc<Provider>);

impl Slot {
    pub(super) async fn run(
        &self,
        handler: Option<CallHandler>,
        input: String,
        attempt: Attempt,
    ) -> Returned {
        let (provider, lane, started) = (&self.0, Lane::of(attempt.number()), Instant::now());
        let timeout = Duration::from_millis(provider.settings.timeout_ms);
        let ran = provider.runner.run(handler, input, attempt, timeout).await;
        let result = match &ran {
            Ok(Returned::Done(_)) => "done",
            Ok(Returned::Rejected(_)) => "rejected",
            Err(RunError::Timeout(_)) => "timeout",
            Err(RunError::Panic) => "panic",
            Ok(_) | Err(_) => "failed",
        };
        call_attempts(provider.name.clone(), result).increment(1);
        let seconds = started.elapsed().as_secs_f64();
        call_seconds(provider.name.clone()).record(seconds);
        let returned = ran.unwrap_or_else(|error| Returned::Failed(error.to_string()));
        match &returned {
            Returned::Failed(error) | Returned::Deferred(error, _) => provider.failed(lane, error),
            _ => provider.passed(),
        }
        returned
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.update(|state| state.in_flight -= 1);
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::util::circuit::FAILURES_TO_OPEN;

    use super::*;

    fn provider(max_in_flight: usize) -> Arc<Provider> {
        let mut settings = CallSettings::default();
        settings.max_in_flight = max_in_flight;
        Arc::new(Provider::new("charge", settings))
    }

    async fn wait_for_slot(provider: &Arc<Provider>) -> u128 {
        wait_for_attempt(provider, 1).await
    }

    async fn wait_for_attempt(provider: &Arc<Provider>, number: u32) -> u128 {
        let started = Instant::now();
        drop(provider.admit(number).await);
        started.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn an_open_breaker_admits_ever_fewer_probes_until_one_passes() {
        let provider = provider(8);
        let pending = provider.enter();
        for _ in 0..FAILURES_TO_OPEN {
            assert_eq!(wait_for_slot(&provider).await, 0);
            provider.failed(Lane::First, "down");
        }
        for pause_ms in [500, 1000, 2000, 4000, 8000, 10_000, 10_000] {
            assert_eq!(provider.status(true).breaker, Breaker::Open);
            assert!(wait_for_attempt(&provider, 2).await.abs_diff(pause_ms) <= 2);
            provider.failed(Lane::Retry, "down");
        }
        provider.passed();
        assert_eq!(wait_for_slot(&provider).await, 0);
        assert_eq!(provider.status(true).last_error, None);

        (0..FAILURES_TO_OPEN).for_each(|_| provider.failed(Lane::First, "down"));
        drop(pending);
        assert_eq!(provider.status(true).breaker, Breaker::Closed);
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_always_fail_hold_up_no_new_one() {
        let provider = provider(8);
        let _pending = provider.enter();
        let mut retrying = tokio::task::JoinSet::new();
        for _ in 0..20 {
            provider.failed(Lane::First, "bad input");
            let provider = Arc::clone(&provider);
            retrying.spawn(async move {
                loop {
                    let _slot = provider.admit(2).await;
                    provider.failed(Lane::Retry, "bad input");
                }
            });
        }
        for _ in 0..3 {
            tokio::time::sleep(Duration::from_secs(21)).await;
            assert_eq!(provider.status(true).breaker, Breaker::Open);
            assert_eq!(wait_for_slot(&provider).await, 0);
            provider.passed();
        }
    }

    /// Starts 40 calls that always fail, beginning at attempt number `first`.
    fn spawn_failing(provider: &Arc<Provider>, first: u32) -> tokio::task::JoinSet<()> {
        let mut calls = tokio::task::JoinSet::new();
        for _ in 0..40 {
            let provider = Arc::clone(provider);
            calls.spawn(async move {
                for number in first..u32::MAX {
                    let _slot = provider.admit(number).await;
                    provider.failed(Lane::of(number), "bad input");
                }
            });
        }
        calls
    }

    #[tokio::test(start_paused = true)]
    async fn the_newest_call_gets_one_of_the_next_two_probes() {
        for (number, probe_ms) in [(1, 250), (2, 10_000)] {
            let provider = provider(8);
            let _pending = provider.enter();
            let _calls = spawn_failing(&provider, number);
            tokio::time::sleep(Duration::from_millis(1100)).await;
            let waited_ms = wait_for_attempt(&provider, number).await;
            assert!((1..=2 * probe_ms).contains(&waited_ms), "{waited_ms}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn newer_calls_do_not_starve_the_oldest() {
        let provider = provider(8);
        let _pending = provider.enter();
        (0..FAILURES_TO_OPEN).for_each(|_| provider.failed(Lane::First, "down"));
        let _calls = spawn_failing(&provider, 2);
        assert!(wait_for_attempt(&provider, 30).await.abs_diff(1500) <= 4);
    }

    #[tokio::test(start_paused = true)]
    async fn an_attempt_waits_for_a_free_slot_and_for_its_key() {
        let (provider, minute) = (provider(1), Duration::from_secs(60));
        let held = (provider.admit(1).await, provider.claim("k").await);
        let slot = tokio::time::timeout(minute, provider.admit(1)).await;
        let claim = tokio::time::timeout(minute, provider.claim("k")).await;
        assert!(slot.is_err() && claim.is_err());
        drop(held);
        assert_eq!(wait_for_slot(&provider).await, 0);
        let claim = tokio::time::timeout(minute, provider.claim("k")).await;
        assert!(claim.is_ok());
    }
}
