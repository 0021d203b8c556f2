//! Discards intact replicas that have moved to other nodes.
//!
//! Such a replica is kept for `journal.keep_moved_replicas_s`, in case it moves back. Then, as for a damaged
//! replica, its Raft group stops, the other nodes confirm that it is no longer a member, it is discarded, and a
//! blank group starts.
//!
//! Invariant: the confirmation that allows the discard is requested after the group has stopped, so the
//! replica has acknowledged nothing since.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use phalanx_actors::names::ShardId;
use tokio::time::Instant;

use super::Repair;

/// Local replicas that appear to have left their Raft groups.
#[derive(Debug)]
pub(super) struct MovedReplicas {
    keep_for: Duration,
    /// For each unused replica, its last log index and when that last changed. A learner that is replaying old
    /// memberships also looks unused, but can be told apart because its log keeps growing.
    unused: BTreeMap<ShardId, (u64, Instant)>,
    /// Shards whose group was stopped and must start again.
    stopped: BTreeSet<ShardId>,
}

impl MovedReplicas {
    pub(super) fn new(keep_for: Duration) -> Self {
        Self {
            keep_for,
            unused: BTreeMap::new(),
            stopped: BTreeSet::new(),
        }
    }

    /// Records a replica's last log index, which is `None` if the replica must not be discarded. Returns `true` once
    /// the index has been unchanged for `keep_for`, and then restarts the wait.
    fn is_due(&mut self, shard: ShardId, last_index: Option<u64>) -> bool {
        let (before, now) = (self.unused.remove(&shard), Instant::now());
        let Some(last_index) = last_index else {
            return false;
        };
        let unchanged = before.filter(|(index, _)| *index == last_index);
        if unchanged.is_some_and(|(_, since)| now - since >= self.keep_for) {
            return true;
        }
        let unused = unchanged.unwrap_or((last_index, now));
        self.unused.insert(shard, unused);
        false
    }
}

impl Repair {
    /// Discards the moved replicas that have been unused for `keep_for`, and starts blank Raft groups in their place.
    pub(super) async fn discard_moved(&mut self) {
        let mut due = Vec::new();
        for handle in &self.shards {
            let shard = handle.shard();
            let last_index = self.last_index_if_unused(shard);
            if self.moved.is_due(shard, last_index) {
                due.push(shard);
            }
        }
        let mut stopped = Vec::new();
        for (shard, ..) in self.manager.surplus(&due).await {
            let group = self.groups.get(shard);
            if let Some(group) = group.filter(|group| !group.has_replica()) {
                self.journal.set_keeps_voting(shard, false);
                group.shutdown().await;
                self.groups.remove(shard);
                stopped.push(shard);
            }
        }
        for (shard, hint, end) in self.manager.surplus(&stopped).await {
            self.journal.release(shard);
            match self.discard(shard, hint, end).await {
                Ok(()) => tracing::info!(shard, "discarded a replica that moved to another node"),
                Err(reason) => {
                    tracing::error!(shard, %reason, "failed to discard a replica that moved to another node");
                    self.journal.abort_release(shard);
                }
            }
        }
        stopped.extend(std::mem::take(&mut self.moved.stopped));
        for shard in stopped {
            // `start_new_groups` handles damaged shards.
            if !self.journal.is_damaged(shard) && !self.start_group(shard).await {
                self.moved.stopped.insert(shard);
            }
        }
    }

    fn last_index_if_unused(&self, shard: ShardId) -> Option<u64> {
        let is_unused = !self.groups.get(shard)?.has_replica();
        // If the data directory was copied, discard nothing until its replicas have caught up and may vote
        // again.
        if !is_unused || self.journal.is_damaged(shard) || self.journal.is_copy() {
            return None;
        }
        Some(self.journal.log_bounds(shard).ok()??.last_index)
    }
}
