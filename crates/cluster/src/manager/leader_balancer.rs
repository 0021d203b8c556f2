//! Balances leaders: a node that leads too many shards transfers some to a node that leads few.
//!
//! Each node moves only its own leaderships. It tolerates leading one shard more than another node, and skips
//! nodes that have just reconnected, are slow, or recently failed to take over a shard. It first transfers the shard
//! that it has led longest, to avoid undoing an operator's recent transfer.
//!
//! Invariant: every transfer goes to a zone that `cluster.leader_zones` prefers, or narrows the difference in
//! leaderships between two nodes in equally preferred zones, so balancing terminates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::names::ShardId;
use phalanx_net::NodeId;
use phalanx_net::status::MoveError;

use super::leader_transfer::{LeaderTransfer, Urgency, require_target};
use super::leader_zones::{LeaderZones, Ranks};
use super::local_node::LocalNode;

/// The difference in leadership counts that triggers a transfer.
const IMBALANCE: usize = 2;
/// The maximum number of rounds for which a node is skipped.
const MAX_BACKOFF_ROUNDS: u32 = 256;

/// Tracks the nodes that failed to take over a leadership. A failed transfer stalls the shard until the next
/// election, so each failure doubles the number of rounds for which the node is skipped.
#[derive(Debug, Default)]
pub(super) struct Backoffs(BTreeMap<NodeId, Backoff>);

#[derive(Debug, Default)]
struct Backoff {
    rounds: u32,
    left: u32,
}

impl Backoffs {
    fn failed(&mut self, node: NodeId) {
        let backoff = self.0.entry(node).or_default();
        backoff.rounds = (backoff.rounds * 2).clamp(2, MAX_BACKOFF_ROUNDS);
        backoff.left = backoff.rounds;
    }

    /// Removes the nodes that are in backoff from `candidates`, and shortens each backoff by one round.
    fn exclude_backed_off(&mut self, candidates: &mut BTreeSet<NodeId>) {
        for (node, backoff) in self.0.iter_mut().filter(|(_, backoff)| backoff.left > 0) {
            backoff.left -= 1;
            candidates.remove(node);
        }
    }
}

/// Picks the next shard to transfer away from `me`, and its new leader. Among the voters in `candidates`, prefers
/// the best zone and then the fewest leaderships. `led` counts each node's leaderships, and `mine` lists this
/// node's shards with their voters.
#[must_use]
fn next_move(
    me: NodeId,
    led: &BTreeMap<NodeId, usize>,
    mine: &[(ShardId, Vec<NodeId>)],
    candidates: &BTreeSet<NodeId>,
    rank: impl Fn(NodeId) -> usize,
) -> Option<(ShardId, NodeId)> {
    let count = |node: &NodeId| led.get(node).copied().unwrap_or_default();
    mine.iter().find_map(|(shard, voters)| {
        let others = voters
            .iter()
            .filter(|to| **to != me && candidates.contains(to));
        let to = others.min_by_key(|to| (rank(**to), count(to), **to))?;
        let evens_out = rank(*to) == rank(me) && mine.len() >= count(to) + IMBALANCE;
        (rank(*to) < rank(me) || evens_out).then_some((*shard, *to))
    })
}

pub(super) struct LeaderBalancer {
    node: Arc<LocalNode>,
    transfers: Arc<LeaderTransfer>,
}

impl LeaderBalancer {
    pub(super) fn new(node: &Arc<LocalNode>, transfers: &Arc<LeaderTransfer>) -> Self {
        Self {
            node: Arc::clone(node),
            transfers: Arc::clone(transfers),
        }
    }

    /// See [`super::ClusterManager::balance`].
    pub(super) async fn balance(&self, interval: Duration, zones: &LeaderZones) {
        let mut rounds = tokio::time::interval(interval);
        // A peer is a candidate only if it was also connected last round.
        let mut settled = BTreeSet::new();
        let mut backoffs = Backoffs::default();
        loop {
            rounds.tick().await;
            let connected: BTreeSet<NodeId> = self
                .node
                .peers
                .peers()
                .into_iter()
                .filter(|peer| self.node.peers.is_connected(*peer))
                .collect();
            let candidates: BTreeSet<NodeId> = connected.intersection(&settled).copied().collect();
            settled = connected;
            if self.node.is_draining() {
                continue;
            }
            if let Some(ranks) = zones.ranks(&self.node).await {
                self.move_some(candidates, &ranks, &mut backoffs).await;
            }
        }
    }

    pub(super) async fn move_some(
        &self,
        mut candidates: BTreeSet<NodeId>,
        ranks: &Ranks,
        backoffs: &mut Backoffs,
    ) {
        let me = self.node.membership.me;
        backoffs.exclude_backed_off(&mut candidates);
        let mut attempts = 0;
        while attempts < self.transfers.moves_at_once() {
            let members = self.node.membership.roster.members().into_iter();
            let led: BTreeMap<NodeId, usize> = members
                .map(|(node, _)| node)
                .map(|node| (node, self.node.leaders.led_by(node).len()))
                .collect();
            let mine: Vec<(ShardId, Vec<NodeId>)> = self
                .node
                .leaders
                .led_by(me)
                .into_iter()
                .map(|shard| (shard, self.node.leaders.voters(shard).to_vec()))
                .collect();
            let Some((shard, to)) = next_move(me, &led, &mine, &candidates, |id| ranks.of(id))
            else {
                return;
            };
            if self.transfers.slow_followers().await.contains(&to) {
                candidates.remove(&to);
                continue;
            }
            // Ask the target which shards it leads. For shards without a local replica, the cached leader may
            // be seconds old, so the target's count in `led` may be wrong.
            let target = self.node.ask_view(to, Bytes::new()).await;
            if target.as_ref().is_some_and(|view| view.draining) {
                candidates.remove(&to);
                continue;
            }
            attempts += 1;
            if target.is_some_and(|view| self.node.record_leaderships(&view)) {
                continue;
            }
            let Some(from) = self
                .node
                .leaders
                .known(shard)
                .led()
                .filter(|led| led.node == me)
            else {
                return;
            };
            let moved = self
                .transfers
                .move_away(from, shard, to, Urgency::Optional)
                .await;
            match moved.and_then(|moved| require_target(moved, to)) {
                Ok(moved) => {
                    phalanx_base::info!(shard, from = me, to = moved.to, "rebalanced leaders");
                    backoffs.0.remove(&to);
                }
                Err(error @ (MoveError::TooSlow { .. } | MoveError::Elsewhere { .. })) => {
                    phalanx_base::warn!(shard, to, %error, "the target node did not take over leadership");
                    backoffs.failed(to);
                    candidates.remove(&to);
                }
                Err(error) => {
                    // The target lags, is draining or is gone. Retry next round.
                    phalanx_base::debug!(shard, to, %error, "leader transfer failed");
                    candidates.remove(&to);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn counts(leaders: &[NodeId], nodes: u64) -> BTreeMap<NodeId, usize> {
        (1..=nodes)
            .map(|node| (node, leaders.iter().filter(|l| **l == node).count()))
            .collect()
    }

    fn step(leaders: &[NodeId], nodes: u64, me: NodeId) -> Option<(ShardId, NodeId)> {
        let all: Vec<NodeId> = (1..=nodes).collect();
        let mine: Vec<_> = (0..)
            .zip(leaders)
            .filter(|(_, leader)| **leader == me)
            .map(|(shard, _)| (shard, all.clone()))
            .collect();
        let candidates = all.iter().copied().filter(|node| *node != me).collect();
        next_move(me, &counts(leaders, nodes), &mine, &candidates, |_| 0)
    }

    proptest! {
        #[test]
        fn moving_ends_with_loads_that_differ_by_at_most_one(
            mut leaders in prop::collection::vec(1_u64..=5, 1..64),
        ) {
            let mut moves = 0;
            while let Some((me, (shard, to))) =
                (1..=5).find_map(|me| step(&leaders, 5, me).map(|found| (me, found)))
            {
                prop_assert_eq!(leaders[shard as usize], me);
                leaders[shard as usize] = to;
                moves += 1;
                prop_assert!(moves <= 64, "no end");
            }
            let counts = counts(&leaders, 5);
            let (least, most) = (counts.values().min().unwrap(), counts.values().max().unwrap());
            prop_assert!(most - least <= 1, "{counts:?}");
        }
    }

    #[test]
    fn nobody_moves_to_strangers_or_for_a_difference_of_one() {
        let mine = [(0, vec![1, 2]), (1, vec![1, 3])];
        let led = BTreeMap::from([(1, 2), (2, 1), (3, 0)]);
        let next = |candidates: &[NodeId]| {
            next_move(1, &led, &mine, &candidates.iter().copied().collect(), |_| 0)
        };
        assert_eq!(next(&[2, 3]), Some((1, 3)));
        assert_eq!(next(&[2]), None);
        assert_eq!(next(&[]), None);
    }
}
