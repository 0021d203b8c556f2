//! Turns the long first fill of a view into a rebuild, which loads in bulk. The live build is suspended meanwhile.
//!
//! This keeps readers from seeing a half-flushed build. The decision is not stored: each upkeep round makes it
//! again, partly because a new member learns the log's length only after it starts.

use std::sync::atomic::Ordering;

use phalanx_base::timeline::events_between;

use crate::query::views::Shared;
use crate::state::build::Build;
use crate::state::coverage::Coverage;
use crate::state::entry::Entry;

/// The minimum ratio of remaining to handled events, since a rebuild repeats the live build's work.
const MIN_BACKLOG_RATIO: u64 = 4;

impl Shared {
    /// Whether a build's backlog justifies a bulk load, and exceeds `ratio` times its handled events.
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

    /// Suspends a live build that serves no queries yet and is less than half done. If its rebuild fails, the live
    /// build resumes, and reports the failure or answers as usual.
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
            // Queries now wait for the rebuild.
            next.background.store(false, Ordering::Relaxed);
        }
    }
}
