//! The shard actor's handle to its Raft group.
//!
//! Corrupt storage can stop a group while the node runs, and a new group may replace it later, so the handle
//! looks the group up on every call.
//!
//! Invariant: without a group, nothing is proposed and no read is answered.

use std::sync::Arc;

use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Batch, BoxFuture, Proposed, ProposedCallback, Replicator};

use super::service::RaftCalls;

/// Refers to a shard's current Raft group, if there is one.
#[derive(Debug, Clone)]
pub struct GroupHandle {
    groups: Arc<RaftCalls>,
    shard: ShardId,
}

impl GroupHandle {
    /// A handle to the group of `shard`.
    #[must_use]
    pub fn new(groups: Arc<RaftCalls>, shard: ShardId) -> Self {
        Self { groups, shard }
    }
}

impl Replicator for GroupHandle {
    fn propose(&self, term: u64, batch: Batch, done: ProposedCallback) -> BoxFuture<'_, ()> {
        let Some(group) = self.groups.get(self.shard) else {
            done(Proposed::NotProposed);
            return Box::pin(std::future::ready(()));
        };
        Box::pin(async move { group.propose(term, batch, done).await })
    }

    fn confirm_leadership(&self, term: u64) -> BoxFuture<'_, bool> {
        let Some(group) = self.groups.get(self.shard) else {
            return Box::pin(std::future::ready(false));
        };
        Box::pin(async move { group.confirm_leadership(term).await })
    }

    fn holds_lease(&self, term: u64) -> bool {
        let group = self.groups.get(self.shard);
        group.is_some_and(|group| group.holds_lease(term))
    }
}
