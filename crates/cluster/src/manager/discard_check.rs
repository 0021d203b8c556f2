//! Decides whether this node may discard a replica that is corrupt or has moved to another node, or a corrupt database.
//!
//! Local state is not trusted, since it may be the corrupt part. Invariant: discarding is allowed
//! only when the shard's leader has committed a membership without this node, and a majority of
//! that membership knows no later term. This proves that no later leader has added this node back, and that the Raft
//! group no longer relies on this node's copy of any entry.

use std::sync::Arc;

use phalanx_actors::names::ShardId;
use phalanx_net::NodeId;
use phalanx_net::leader_cache::LeaderHint;
use phalanx_net::status::{LogEnd, NodeView, ShardView};

use super::local_node::LocalNode;
use super::rebalancer::{damaged, leader_view};

pub(super) struct DiscardCheck {
    node: Arc<LocalNode>,
}

impl DiscardCheck {
    pub(super) fn new(node: &Arc<LocalNode>) -> Self {
        Self {
            node: Arc::clone(node),
        }
    }

    /// See [`super::ClusterManager::discardable`].
    pub(super) async fn discardable(
        &self,
        shards: &[ShardId],
    ) -> Vec<(ShardId, LeaderHint, LogEnd)> {
        self.released(shards, |_, _| true).await
    }

    /// See [`super::ClusterManager::surplus`].
    pub(super) async fn surplus(&self, shards: &[ShardId]) -> Vec<(ShardId, LeaderHint, LogEnd)> {
        self.released(shards, has_all_voters).await
    }

    async fn released(
        &self,
        shards: &[ShardId],
        also: fn(&[NodeView], ShardId) -> bool,
    ) -> Vec<(ShardId, LeaderHint, LogEnd)> {
        if shards.is_empty() {
            return Vec::new();
        }
        let views = self.node.views().await;
        let released = shards.iter().filter_map(|shard| {
            let known = self.node.leaders.newest_term(*shard);
            let (led, end) = releases(&views, *shard, self.node.membership.me, known)?;
            also(&views, *shard).then_some((*shard, led, end))
        });
        released.collect()
    }

    /// See [`super::ClusterManager::is_whole`].
    pub(super) async fn is_whole(&self) -> bool {
        // Check the local replicas before asking the leaders. In the opposite order, a replica could be discarded in
        // between, and the leader's answer would still count it.
        if self
            .node
            .groups
            .shards()
            .iter()
            .any(|own| own.refusal.is_some())
        {
            return false;
        }
        let views = self.node.views().await;
        self.node.every_shard().all(|shard| {
            let led = leader_view(&views, shard);
            led.is_some_and(|led| led.voters.len() >= 3 && !led.changing)
                && damaged(&views, shard).is_empty()
        })
    }
}

/// Returns the shard's leader and the end of its log, if `views` confirm that node `me` has left the shard's
/// membership. `known` is the newest term that `me` has seen.
fn releases(
    views: &[NodeView],
    shard: ShardId,
    me: NodeId,
    known: u64,
) -> Option<(LeaderHint, LogEnd)> {
    let view = leader_view(views, shard)?;
    let settled = !view.changing && view.becoming.is_empty() && !view.voters.is_empty();
    let counted = view.voters.contains(&me) || view.learners.contains(&me);
    let followed = followers(views, view) * 2 > view.voters.len();
    let released = settled && !counted && followed && view.term >= known;
    let (node, term) = (view.leader?, view.term);
    released.then(|| (LeaderHint { node, term }, view.log_end()))
}

/// Whether every voter of a shard follows its leader, and no replica is damaged.
fn has_all_voters(views: &[NodeView], shard: ShardId) -> bool {
    let all_follow = |leads: &ShardView| followers(views, leads) == leads.voters.len();
    leader_view(views, shard).is_some_and(all_follow) && damaged(views, shard).is_empty()
}

/// Counts the voters that report the same term as the leader. A node counts only if it lists itself as a voter;
/// otherwise it merely repeats a term that it heard from others.
fn followers(views: &[NodeView], leads: &ShardView) -> usize {
    let follows = |voter: &&NodeId| {
        let view = views.iter().find(|view| view.node == **voter);
        let at = view.and_then(|v| v.shards.iter().find(|s| s.shard == leads.shard));
        at.is_some_and(|at| {
            at.term == leads.term && at.voters.contains(voter) && at.last_log_index.is_some()
        })
    };
    leads.voters.iter().filter(follows).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How a node sees shard 0, led by node 1 in term 7 with the voters 1, 2 and 3; this node is 4.
    fn view(node: NodeId) -> NodeView {
        let shard = ShardView {
            shard: 0,
            voters: vec![1, 2, 3],
            learners: Vec::new(),
            becoming: Vec::new(),
            changing: false,
            leader: Some(1),
            term: 7,
            last_log_index: Some(100),
            applied_index: Some(100),
            followers: Vec::new(),
            serving: node == 1,
            refusal: None,
        };
        NodeView {
            node,
            incarnation: String::new(),
            draining: false,
            shards: vec![shard],
            full: false,
            reached: None,
        }
    }

    fn views() -> Vec<NodeView> {
        (1..=3).map(view).collect()
    }

    fn released(views: &[NodeView]) -> bool {
        releases(views, 0, 4, 7).is_some()
    }

    #[test]
    fn a_leader_that_a_majority_follows_releases_whom_it_does_not_count() {
        let (led, end) = releases(&views(), 0, 4, 7).unwrap();
        assert_eq!((led.node, led.term, end.index), (1, 7, 100));
        assert!(released(&views()[..2]), "two of three are enough");
        assert!(releases(&views(), 1, 4, 7).is_none(), "no such shard");
    }

    #[test]
    fn an_intact_replica_is_kept_while_a_voter_is_missing_or_damaged() {
        let mut views = views();
        assert!(has_all_voters(&views, 0));
        assert!(!has_all_voters(&views[..2], 0));
        views[2].shards[0].refusal = Some("damaged".to_owned());
        assert!(!has_all_voters(&views, 0));
    }

    #[test]
    fn whoever_is_counted_is_not_released() {
        assert!(releases(&views(), 0, 3, 7).is_none(), "a voter");
        let changes: [fn(&mut ShardView); 4] = [
            |shard| shard.learners = vec![4],
            |shard| shard.changing = true,
            |shard| shard.becoming = vec![1, 2],
            |shard| shard.voters = Vec::new(),
        ];
        for change in changes {
            let mut views = views();
            change(&mut views[0].shards[0]);
            assert!(!released(&views), "{:?}", views[0]);
        }
    }

    #[test]
    fn a_leader_that_may_have_been_replaced_releases_nobody() {
        assert!(
            releases(&views(), 0, 4, 8).is_none(),
            "a later term is known"
        );
        assert!(!released(&views()[..1]), "nobody else answers");
        assert!(!released(&views()[1..]), "the leader does not");
        let changes: [fn(&mut ShardView); 3] = [
            |shard| shard.term = 8,
            |shard| shard.voters = vec![1],
            |shard| shard.last_log_index = None,
        ];
        for change in changes {
            let mut views = views();
            for view in &mut views[1..] {
                change(&mut view.shards[0]);
            }
            assert!(!released(&views), "{:?}", views[1]);
        }
        let mut views = views();
        views[0].shards[0].serving = false;
        assert!(!released(&views), "it does not serve");
    }
}
