//! Names the application's code that blocks a runtime thread. A module is not timed, because a slow call of an engine
//! leaves its thread.

use std::time::{Duration, Instant};

/// A longer decision is logged, because its thread also runs the node's heartbeats.
const MAX_DECISION_TIME: Duration = Duration::from_millis(500);

/// Times a decision until it is dropped.
pub(super) struct Stopwatch<'a> {
    /// `None` for a transaction.
    aggregate_type: Option<&'a str>,
    command: &'a str,
    started: Instant,
}

impl<'a> Stopwatch<'a> {
    pub(super) fn start(aggregate_type: Option<&'a str>, command: &'a str) -> Self {
        Self {
            aggregate_type,
            command,
            started: Instant::now(),
        }
    }
}

impl Drop for Stopwatch<'_> {
    fn drop(&mut self) {
        let took = self.started.elapsed();
        if took > MAX_DECISION_TIME {
            tracing::warn!(
                aggregate_type = self.aggregate_type,
                command = self.command,
                seconds = took.as_secs_f64(),
                "a command blocked a runtime thread, which can cost this node its shards; `decide`, `evolve` and \
                 `effects` must not wait, so move slow work into a call"
            );
        }
    }
}
