//! Decides whether this node may serve view rows that another node writes to a shared database.
//!
//! The rows cannot be required to match this node's log at all times: the writing node is usually slightly ahead,
//! and an isolated node must keep answering queries.
//! So rows are checked against this node's log before they are first served, and then only every few seconds.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::Feed;
use tokio::time::Instant;

use crate::state::error::StoreError;
use crate::store::postgres::history::{Sources, unconfirmed};
use crate::store::postgres::server::ahead;

/// The delay before stored positions are compared with this node's log again. It is long enough for this node to
/// learn of a commit, or to notice that it is isolated.
const RECHECK_DELAY: Duration = Duration::from_secs(3);

/// Tracks the shards in which the stored rows match this node's log.
#[derive(Debug, Default)]
pub(super) struct HistoryCheck {
    /// The shards whose rows may be served.
    confirmed: BTreeSet<ShardId>,
    /// The stored log positions and fingerprints to compare with this node's log next, and when to do so.
    pending: Option<(Sources, Instant)>,
    /// The last stored positions and fingerprints that all matched this node's log. While they are unchanged, the log
    /// need not be read again.
    rechecked: Sources,
}

impl HistoryCheck {
    /// Compares the view's stored positions with this node's log. Returns a shard that is not yet known to match, if
    /// any.
    ///
    /// # Errors
    /// [`StoreError::Foreign`] if the rows were built from a different event log.
    pub(super) async fn check(
        &mut self,
        feed: &dyn Feed,
        sources: &Sources,
    ) -> Result<Option<ShardId>, StoreError> {
        let checked = Box::pin(self.try_check(feed, sources)).await;
        if checked.is_err() {
            // Make the recheck due now, so that the next call returns the same error if nothing has changed.
            *self = Self {
                pending: Some((sources.clone(), Instant::now())),
                ..Self::default()
            };
        }
        checked
    }

    /// Marks the shards in `sources` as matching this node's log, because this node writes their rows itself.
    pub(super) fn trust(&mut self, sources: &Sources) {
        self.confirmed.extend(sources.keys());
        self.pending = None;
    }

    /// Forgets earlier checks, so that each shard's rows are compared with this node's log again before they are
    /// served.
    pub(super) fn distrust(&mut self) {
        self.confirmed.clear();
    }

    async fn try_check(
        &mut self,
        feed: &dyn Feed,
        sources: &Sources,
    ) -> Result<Option<ShardId>, StoreError> {
        if let Some((earlier, _)) = self.pending.take_if(|(_, due)| *due <= Instant::now()) {
            self.recheck(feed, earlier, sources).await?;
        }
        if self.pending.is_none() && self.rechecked != *sources {
            self.pending = Some((sources.clone(), Instant::now() + RECHECK_DELAY));
        }
        let mut new = sources.clone();
        new.retain(|shard, _| !self.confirmed.contains(shard));
        let left = unconfirmed(feed, new).await?;
        self.confirmed = sources.keys().copied().collect();
        self.confirmed.retain(|shard| !left.contains_key(shard));
        Ok(left.keys().next().copied())
    }

    async fn recheck(
        &mut self,
        feed: &dyn Feed,
        mut earlier: Sources,
        current: &Sources,
    ) -> Result<(), StoreError> {
        // Rows that were dropped meanwhile do not matter any more.
        earlier.retain(|shard, then| current.get(shard).is_some_and(|now| now.end >= then.end));
        let left = unconfirmed(feed, earlier.clone()).await?;
        if left.is_empty() {
            self.rechecked = earlier;
            return Ok(());
        }
        feed.look_around().await;
        if !feed.isolated_for().is_zero() {
            return Ok(());
        }
        let unreadable = feed.unreadable_shards();
        for (shard, source) in left {
            let own = feed.logged_position(shard);
            if own < source.end && !unreadable.contains(&shard) {
                return Err(ahead(shard, own, source.end));
            }
        }
        Ok(())
    }
}
