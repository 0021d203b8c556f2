//! Decides when a circuit breaker opens and when to probe it. The caller decides which failures count.

use std::time::Duration;

use tokio::time::Instant;

use super::Backoff;

/// Failures in a row that open a circuit.
pub const FAILURES_TO_OPEN: u32 = 5;
/// How often an open breaker admits a request's first attempt as a probe. First attempts are better probes than
/// retries, because a retried request may be failing through a fault of its own.
pub const FIRST_ATTEMPT_INTERVAL: Duration = Duration::from_millis(250);
const PROBE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

/// A circuit breaker, initially closed. Callers pass the time, and a `jitter` factor for the pause between probes.
#[derive(Debug, Default)]
pub struct Circuit {
    failures: u32,
    probes: u32,
    next_probe: Option<Instant>,
}

impl Circuit {
    pub fn has_failed(&self) -> bool {
        self.failures > 0
    }

    /// When to probe next; `None` while the circuit is closed.
    pub fn next_probe(&self) -> Option<Instant> {
        self.next_probe
    }

    pub fn fail(&mut self, now: Instant, jitter: f64) {
        self.failures = self.failures.saturating_add(1);
        if self.next_probe.is_none() {
            self.schedule_probe(now, jitter);
        }
    }

    /// Moves any pending probe to no later than `latest`.
    pub fn probe_by(&mut self, latest: Instant) {
        self.next_probe = self.next_probe.map(|at| at.min(latest));
    }

    /// Schedules the next probe, with exponential backoff. Does nothing while the circuit is closed.
    pub fn schedule_probe(&mut self, now: Instant, jitter: f64) {
        if self.failures >= FAILURES_TO_OPEN {
            self.probes = self.probes.saturating_add(1);
            self.next_probe = Some(now + PROBE_BACKOFF.after(self.probes).mul_f64(jitter));
        }
    }
}
