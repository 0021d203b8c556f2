//! Whether a view's rows cover the history, or lack more than the usual lag.

use super::build::Build;

/// How much of the history the live build of a view is known to cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// The view has not caught up on this node, and serves no queries.
    Partial,
    /// The rows are old: the view is paused, outdated or missing an unreadable event, or the node was isolated.
    /// They are served only as a last resort, and cannot prove a row's absence.
    Stale,
    /// The view has caught up.
    Whole,
}

impl Coverage {
    /// The coverage at startup. Rows that cannot advance are `Stale`, since as `Partial` they would never be
    /// served.
    pub(crate) fn at_start(build: &Build, is_paused: bool) -> Self {
        let has_begun = build.shards.iter().any(|progress| progress.reached() > 0);
        if has_begun && (is_paused || build.is_outdated()) {
            Self::Stale
        } else {
            Self::Partial
        }
    }

    /// The coverage after `new` has replaced `old`. Offsets that went back mean that the store has lost rows.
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
