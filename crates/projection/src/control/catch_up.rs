//! Stops each view from serving queries until it has caught up with all shards.
//!
//! This applies at startup, and whenever a view's offsets move backwards for any reason. The view must reach the
//! positions that were committed at that time, and is then marked `Whole`. It keeps serving if it lags later.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::query::views::Views;
use crate::state::build::Build;
use crate::state::coverage::Coverage;
use crate::state::entry::Entry;

/// A view that clears its backlog within this time has caught up.
const SHORT_ROUND: Duration = Duration::from_secs(1);

impl Views {
    /// Stops the views from serving queries until [`Self::catch_up_with`] finds that they have caught up. `ends` holds
    /// each shard's end position, if known. Views that have already reached them all serve queries immediately.
    #[doc(hidden)]
    pub fn hold_back(&self, ends: Option<&[u64]>) {
        self.0.tracks_coverage.store(true, Ordering::Relaxed);
        self.0.on_demand.require(ends);
        for entry in self.0.entries.all() {
            entry.track_coverage();
            let live = entry.live();
            let has_reached = |ends: &[u64]| {
                let mut shards = live.shards.iter().zip(ends);
                shards.all(|(progress, end)| progress.reached() >= *end)
            };
            if ends.is_some_and(has_reached) {
                entry.mark_whole(&live);
            }
        }
    }

    /// Marks the views as stale, because this node may have missed events. Does nothing for a shared database, which
    /// other nodes keep up to date.
    #[doc(hidden)]
    pub fn mark_stale(&self) {
        if !self.is_shared() {
            self.0
                .entries
                .all()
                .iter()
                .for_each(|entry| entry.mark_stale());
        }
    }

    /// Lets each view serve queries once it has reached `ends`, which holds one position per shard. Runs until the
    /// future is dropped.
    #[doc(hidden)]
    pub async fn catch_up_with(&self, ends: &[u64]) {
        self.0.on_demand.require(Some(ends));
        loop {
            let (changed, entries) = (self.0.entries.changed(), self.0.entries.all());
            let releases = join_all(entries.iter().map(|entry| self.release_builds(entry, ends)));
            tokio::select! {
                () = changed => {}
                _never = releases, if !entries.is_empty() => {}
            }
        }
    }

    async fn release_builds(&self, entry: &Entry, ends: &[u64]) {
        let mut swaps = entry.swaps();
        loop {
            let build = Arc::clone(&swaps.borrow_and_update());
            let released = async move {
                if entry.coverage() != Coverage::Whole {
                    self.release(entry, build, ends).await;
                }
                std::future::pending().await
            };
            tokio::select! {
                // The sender lives as long as `entry`.
                _swapped = swaps.changed() => {}
                () = released => {}
            }
        }
    }

    async fn release(&self, entry: &Entry, build: Arc<Build>, ends: &[u64]) {
        let began = Instant::now();
        for (progress, end) in build.shards.iter().zip(ends) {
            progress.wait(*end).await;
        }
        // New events arrive while the view catches up, so repeat. Stop if an iteration is no faster than the previous
        // one. Otherwise a view that cannot keep up would never serve queries.
        let mut before = Duration::MAX;
        loop {
            let round = Instant::now();
            build.catch_up(&*self.0.feed).await;
            let took = round.elapsed();
            if took < SHORT_ROUND || took >= before {
                break;
            }
            before = took;
        }
        if entry.mark_whole(&build) && began.elapsed() > SHORT_ROUND {
            phalanx_base::info!(
                projection = build.name,
                took_s = began.elapsed().as_secs(),
                "the view has caught up"
            );
        }
    }
}
