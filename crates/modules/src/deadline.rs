//! Limits the time that a deployment spends replaying stored events. The deadline is checked between calls into the
//! JavaScript engine.
//!
//! The CPU limit bounds each call, but a few records can take thousands of calls.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use phalanx_actors::request::Failure;

/// A deadline for calls into the modules that were loaded with it. Once it has passed, calls made inside
/// [`Self::enforce`] are refused.
#[derive(Debug)]
pub(super) struct Deadline {
    at: Instant,
    is_enforced: AtomicBool,
}

impl Deadline {
    pub(super) fn new(at: Instant) -> Self {
        Self {
            at,
            is_enforced: AtomicBool::new(false),
        }
    }

    pub(super) fn refuses_calls(&self) -> bool {
        self.is_enforced.load(Ordering::Relaxed) && Instant::now() >= self.at
    }

    /// Runs `work`, and returns `None` if the deadline interrupted it.
    pub(super) fn enforce<T>(
        deadline: Option<&Self>,
        work: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<Option<T>, Failure> {
        let Some(deadline) = deadline else {
            return work().map(Some);
        };
        deadline.is_enforced.store(true, Ordering::Relaxed);
        let result = match work() {
            Err(_) if deadline.refuses_calls() => Ok(None),
            result => result.map(Some),
        };
        deadline.is_enforced.store(false, Ordering::Relaxed);
        result
    }
}
