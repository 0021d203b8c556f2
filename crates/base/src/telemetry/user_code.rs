//! Runs an application's futures, and reports how they fail.
//!
//! Invariant: a panic ends the future that raised it, and nothing else.

use std::fmt::Display;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::util::log_throttle::LogThrottle;

phalanx_actors::declare_metrics! {
    /// Failures of the application's routes (by prefix) and tasks: `panic`, `timeout`, a task's `error`, or a thread
    /// `blocked` for over 500 ms. See `docs/applications.md`.
    fn app_failures(name, reason) -> Counter = "phalanx_app_failures_total";
}

/// A single poll of a future that takes longer than this is reported, because it blocks a thread that also
/// runs the node's heartbeats.
const MAX_POLL_TIME: Duration = Duration::from_millis(500);

/// What went wrong in an application's code.
#[derive(Debug, Clone, Copy)]
pub enum Failure {
    Panic,
    Error,
    Timeout,
    Blocked,
}

impl Failure {
    const ALL: [Self; 4] = [Self::Panic, Self::Error, Self::Timeout, Self::Blocked];

    fn label(self) -> &'static str {
        match self {
            Self::Panic => "panic",
            Self::Error => "error",
            Self::Timeout => "timeout",
            Self::Blocked => "blocked",
        }
    }
}

/// Counts and logs the failures of one application task, or of the application's routes under one prefix.
#[derive(Debug)]
pub struct Monitor {
    name: &'static str,
    log: LogThrottle,
}

impl Monitor {
    pub fn new(name: &'static str) -> Self {
        for failure in Failure::ALL {
            app_failures(name, failure.label()).increment(0);
        }
        let log = LogThrottle::default();
        Self { name, log }
    }

    /// Runs `future` and returns its output, or `None` if it panicked. `place` names the future in the log.
    pub fn run<F: Future + Unpin>(
        &self,
        place: &'static str,
        mut future: F,
    ) -> impl Future<Output = Option<F::Output>> {
        poll_fn(move |context| {
            let started = Instant::now();
            let polled = catch_unwind(AssertUnwindSafe(|| Pin::new(&mut future).poll(context)));
            if started.elapsed() > MAX_POLL_TIME {
                let detail =
                    "the route or task blocked a runtime thread; use tokio::task::spawn_blocking";
                self.report(Failure::Blocked, place, &detail);
            }
            polled.map_or_else(
                |_| {
                    self.report(Failure::Panic, place, &"see the `panicked` log line");
                    Poll::Ready(None)
                },
                |polled| polled.map(Some),
            )
        })
    }

    /// Counts a failure, and logs it at most once a minute for each combination of `place` and reason.
    pub fn report(&self, failure: Failure, place: &str, detail: &dyn Display) {
        let reason = failure.label();
        app_failures(self.name, reason).increment(1);
        if self.log.should_log(&format!("{reason} {place}")) {
            let detail = detail.to_string();
            crate::warn!(place, reason, detail, "the application's code failed");
        }
    }
}
