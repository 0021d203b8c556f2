//! Speeds up the initial catch-up of a new view by running it as a rebuild, which writes rows in bulk. The view's live
//! build is suspended meanwhile.
//!
//! Using a separate rebuild keeps readers from seeing half-flushed rows. Whether a view needs such a rebuild is not
//! stored, but reevaluated periodically, partly because a new member learns the log's length only after it has started.

use std::sync::atomic::Ordering;

use phalanx_base::timeline::events_between;

use crate::query::views::Shared;
use crate::state::build::Build;
use crate::state::coverage::Coverage;
use crate::state::entry::Entry;

/// A rebuild starts only if the view's remaining events outnumber its applied events by this factor, because the
/// rebuild has to process the applied events again.
const MIN_BACKLOG_RATIO: u64 = 4;

impl Shared {
    /// Whether the events that `build` has yet to apply are enough for a bulk load, and more than `ratio` times as
    /// many as it has applied.
    pub(super) fn is_far_behind(&self, build: &Build, ratio: u64) -> bool {
        let (feed, mut done, mut left) = (&*self.feed, 0, 0);
        for (shard, progress) in build.by_shard() {
            let reached = progress.reached();
            done += events_between(feed, shard, 0, reached);
            left += events_between(feed, shard, reached, feed.committed_position(shard));
        }
        left > self.far_behind_events.max(ratio.saturating_mul(done))
    }

    /// Whether a view is not serving queries yet, and a bulk-loaded rebuild would make it ready sooner.
    pub(super) fn needs_bulk_fill(&self, entry: &Entry) -> bool {
        let live = entry.live();
        let first_code = live.notes.lock().as_ref().map(|it| it.first_code);
        // Only rebuild rows that the current code created. A deployment may have asked to keep rows from earlier code,
        // and a rebuild would discard them.
        first_code == Some(entry.definition().code())
            && entry.coverage() == Coverage::Partial
            && entry.builds().len() == 1
            && self.is_far_behind(&live, MIN_BACKLOG_RATIO)
    }

    /// Suspends the view's live build while a rebuild is running, if the view serves no queries yet and the live build
    /// is less than half done. If the rebuild fails, the live build resumes, and either reports the same failure or
    /// catches up and serves queries.
    pub(super) fn update_suspension(&self, entry: &Entry) {
        let builds = entry.builds();
        let live = &builds[0];
        let replacement = builds.get(1).filter(|next| {
            next.id != live.id
                && entry.coverage() == Coverage::Partial
                && next.shards.iter().all(|it| it.failure().is_none())
                && self.is_far_behind(live, 1)
        });
        live.is_suspended
            .store(replacement.is_some(), Ordering::Relaxed);
        if let Some(next) = replacement {
            // The view cannot serve queries until the rebuild finishes, so the rebuild is no longer background work.
            next.background.store(false, Ordering::Relaxed);
        }
    }
}
