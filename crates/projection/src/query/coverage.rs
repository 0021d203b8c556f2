//! Handles queries of a view that has not caught up: they wait briefly, and then fail with an error that gives the
//! cause.

use std::sync::atomic::Ordering;

use phalanx_answers::projections::StoreRole;
use tokio::time::Instant;

use super::views::Views;
use crate::state::build::{Build, Progress};
use crate::state::coverage::Coverage;
use crate::state::entry::Entry;
use crate::state::error::ViewError;
use crate::state::lag::Reached;
use crate::state::reader_activity::CATCH_UP_TIMEOUT;

impl Views {
    /// Returns how up to date the view's rows are, or `None` if there is no such view.
    #[doc(hidden)]
    pub fn coverage(&self, view: &str) -> Option<Coverage> {
        let stored = self.0.entries.get(view).map(|entry| entry.coverage());
        stored.or_else(|| self.0.on_demand.get(view).map(|_| Coverage::Whole))
    }

    /// Whether a view is caught up and not paused, so it can serve other members' queries.
    #[doc(hidden)]
    pub fn is_current(&self, view: &str) -> bool {
        let is_current =
            |entry: &Entry| entry.coverage() == Coverage::Whole && !*entry.paused.borrow();
        self.entry(view).is_ok_and(|entry| is_current(&entry))
            || self.0.on_demand.get(view).is_some()
    }

    /// Whether the view needs a rebuild. Supplies `lag.outdated` for a response that is sent without reading any rows.
    #[doc(hidden)]
    pub fn is_outdated(&self, view: &str) -> bool {
        (self.0.entries.get(view)).is_some_and(|entry| entry.live().needs_rebuild())
    }

    /// Waits while the view's coverage is `Partial`, up to the deadline `until`. The deadline is extended to at least
    /// `CATCH_UP_TIMEOUT` from now, which is enough for a small view to catch up after startup.
    #[doc(hidden)]
    pub async fn await_coverage(&self, view: &str, until: Instant) {
        let Ok(entry) = self.entry(view) else {
            return;
        };
        if entry.coverage() != Coverage::Partial
            || self.0.standing.is(StoreRole::Away)
            || self.0.missing.load(Ordering::Relaxed) > 0
        {
            return;
        }
        let _hurry = self.0.writer.hurry();
        let until = until.max(Instant::now() + CATCH_UP_TIMEOUT);
        // Ignore a timeout: the query itself fails if the view still has not caught up.
        let _covered = tokio::time::timeout_at(until, entry.covered()).await;
    }

    /// Fails with the cause if the view's coverage is `Partial`.
    pub(super) fn require_coverage(&self, entry: &Entry, build: &Build) -> Result<(), ViewError> {
        if entry.coverage() != Coverage::Partial {
            return Ok(());
        }
        let events = self.lag(build, &Reached::now(build)).events;
        let cause = if *entry.paused.borrow() {
            format!("it is {events} events behind, and its projection is paused")
        } else if let Some(failure) = build.shards.iter().find_map(Progress::failure) {
            format!("it is {events} events behind, and its projection is failing: {failure}")
        } else if events > 0 {
            format!("it is {events} events behind")
        } else {
            "the node is waiting for the shards' leaders to confirm their last positions".to_owned()
        };
        let view = &build.name;
        Err(ViewError::Away {
            reason: format!("the view `{view}` has not caught up on this node: {cause}"),
        })
    }
}

impl ViewError {
    /// The error to return instead of [`Self::NoRow`] when the rows are stale.
    #[doc(hidden)]
    pub fn stale(view: &str) -> Self {
        Self::Away {
            reason: format!(
                "the view `{view}` has not caught up, so it cannot tell whether this row exists. Possible causes: \
                 the view is paused; a new version of it is being built; it cannot read an event from a newer \
                 version of the application; or the node was cut off from the cluster"
            ),
        }
    }
}
