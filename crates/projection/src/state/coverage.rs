//! Whether a view's rows cover the history, or lack more than the usual lag.

use super::build::Build;

/// How much of the history the live build of a view is known to cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// It has not caught up since this node began to use it. It answers nothing.
    Partial,
    /// Its rows are old: paused, of an older version, without an event that was too new, or from before the node
    /// was cut off. They answer if no member has better ones, but cannot show that a row does not exist.
    Stale,
    /// It has caught up.
    Whole,
}

impl Coverage {
    /// Of the first build that a node finds. Rows that cannot advance would otherwise never answer again.
    pub(crate) fn at_start(build: &Build, is_paused: bool) -> Self {
        let has_begun = build.shards.iter().any(|progress| progress.reached() > 0);
        if has_begun && (is_paused || build.is_outdated()) {
            Self::Stale
        } else {
            Self::Partial
        }
    }

    /// After `new` has replaced `old`. Offsets that went back mean that the store has lost rows.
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
