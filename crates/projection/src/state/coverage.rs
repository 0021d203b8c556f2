//! Tracks whether a view has caught up with the event log. A view that trails by the usual small lag counts as caught
//! up.

use super::build::Build;

/// How up to date the rows that a view serves are known to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// The view has not caught up on this node, and serves no queries.
    Partial,
    /// The rows are old: the view is paused or outdated, it lacks an event that it could not read, or the node was
    /// isolated. The rows are served only as a last resort, and a missing row does not prove that none exists.
    Stale,
    /// The view has caught up.
    Whole,
}

impl Coverage {
    /// The coverage at startup. A paused or outdated view that has processed events starts as `Stale`. It cannot catch
    /// up, so if it started as `Partial`, its rows would never be served.
    pub(crate) fn at_start(build: &Build, is_paused: bool) -> Self {
        let has_begun = build.shards.iter().any(|progress| progress.reached() > 0);
        if has_begun && (is_paused || build.is_outdated()) {
            Self::Stale
        } else {
            Self::Partial
        }
    }

    /// The coverage after the view build `new` has replaced `old`. If `new` is behind `old` in any shard, the store
    /// has lost rows, and the view must catch up again.
    pub(crate) fn after_swap(self, old: &Build, new: &Build, is_paused: bool) -> Self {
        let mut shards = new.shards.iter().zip(&old.shards);
        if old.is_unknown() {
            Self::at_start(new, is_paused)
        } else if shards.all(|(new, old)| new.reached() >= old.reached()) {
            self
        } else {
            Self::Partial
        }
    }
}
