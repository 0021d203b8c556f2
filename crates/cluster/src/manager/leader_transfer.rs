//! Transfers leadership: of one shard to a chosen voter, or of all of a node's shards to eligible
//! voters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use phalanx_net::NodeId;
use phalanx_net::leader_cache::LeaderHint;
use phalanx_net::rpc::transport::{CallKind, PeerState};
use phalanx_net::status::{
    MAX_LAG, MembershipStatus, MoveError, Moved, NodeView, ShardView, UndrainedShard,
};
use tokio::time::Instant;

use super::local_node::LocalNode;
use super::ping::Pinger;
use super::relay::Relay;
use crate::protocol;

/// How long to wait until the new leader is known.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit on concurrent leader transfers. Large clusters allow one per [`SHARDS_PER_TRANSFER`] shards instead,
/// if that is more.
const CONCURRENT_TRANSFERS: usize = 3;
const SHARDS_PER_TRANSFER: usize = 32;
/// How long to wait for an unreachable peer to reconnect.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a follower may take to acknowledge committed entries before it counts as slow.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(100);
/// How often follower progress is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A replica with more unapplied entries than this is taken to be rebuilding its index, and could not serve as
/// leader until that is done.
const MAX_UNAPPLIED: u64 = 16 * MAX_LAG;

/// How urgent a leader transfer is. The more urgent it is, the more kinds of node are acceptable as its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    /// The transfer is optional. The target must have disk space and must not be draining.
    Optional,
    /// This node should stop leading. Even a node with a full disk is an acceptable target.
    Preferred,
    /// This node or its replica is leaving. Even a drained node is an acceptable target, and leads until another
    /// node can take over.
    Required,
}

/// The result of transferring all of a node's leaderships.
#[derive(Debug, Default)]
pub(super) struct HandedOver {
    pub(super) moved: Vec<Moved>,
    pub(super) kept: Vec<UndrainedShard>,
    /// The shards in `kept` that are not worth retrying, because no voter is likely to become an acceptable target.
    pub(super) without_target: BTreeSet<ShardId>,
}

pub(super) struct LeaderTransfer {
    node: Arc<LocalNode>,
    relay: Arc<Relay>,
    pinger: Arc<Pinger>,
    /// The shards transferred since shutdown began.
    moved_since_stop: Mutex<BTreeSet<ShardId>>,
}

impl LeaderTransfer {
    pub(super) fn new(node: &Arc<LocalNode>, relay: &Arc<Relay>, pinger: &Arc<Pinger>) -> Self {
        Self {
            node: Arc::clone(node),
            relay: Arc::clone(relay),
            pinger: Arc::clone(pinger),
            moved_since_stop: Mutex::default(),
        }
    }

    /// See [`super::ClusterManager::transfer`].
    pub(super) async fn transfer(&self, shard: ShardId, to: NodeId) -> Result<Moved, MoveError> {
        let shards = self.node.every_shard().end;
        if shard >= shards {
            return Err(MoveError::NoShard { shard, shards });
        }
        self.pinger.refresh_views().await;
        self.known(to).await?;
        let known = self.node.leaders.known(shard);
        let Some(led) = known.led() else {
            return Err(MoveError::NoLeader { shard });
        };
        if led.node == self.node.membership.me {
            return require_target(self.move_away(led, shard, to, Urgency::Optional).await?, to);
        }
        let request = protocol::housekeeping(&(shard, to)).unwrap_or_default();
        let asked = self
            .relay
            .ask(led.node, CallKind::Transfer, request, TRANSFER_TIMEOUT * 2);
        let moved: Result<Moved, MoveError> = asked.await?;
        if let Ok(moved) = &moved {
            self.node.record_transfer(moved);
        }
        moved
    }

    /// Checks that `node` is a member, refreshing the membership from peers if needed.
    pub(super) async fn known(&self, node: NodeId) -> Result<(), MoveError> {
        if !self.node.member_ids().contains(&node) {
            self.pinger.ask_for_members().await;
        }
        let is_member = self.node.member_ids().contains(&node);
        is_member.then_some(()).ok_or(MoveError::NoMember { node })
    }

    /// Tries once to transfer every shard that this node leads.
    pub(super) async fn hand_over_all(&self, urgency: Urgency) -> HandedOver {
        let urgency = match urgency {
            Urgency::Preferred if self.node.is_leaving_or_stopping() => Urgency::Required,
            urgency => urgency,
        };
        let (views, slow) = tokio::join!(self.node.views(), self.slow_followers());
        let mut moves = FuturesUnordered::new();
        let mut outcomes = Vec::new();
        let mut planned = BTreeMap::new();
        let mut handed = HandedOver::default();
        for shard in self.node.leaders.led_by(self.node.membership.me) {
            if moves.len() >= self.moves_at_once() {
                outcomes.extend(moves.next().await);
            }
            // If this node already transferred the shard during shutdown, another stopping node has handed it
            // back. Lower the urgency, or the two would pass it back and forth until the timeout.
            let is_back = self.moved_since_stop.lock().contains(&shard);
            let urgency = if is_back {
                urgency.min(Urgency::Preferred)
            } else {
                urgency
            };
            let others = self.other_voters(shard);
            let to = self.best_target(&others, shard, &views, &slow, &planned, urgency);
            match to {
                Some(to) => *planned.entry(to).or_insert(0) += 1,
                None if self.has_no_viable_target(shard, &others, &views) => {
                    handed.without_target.insert(shard);
                }
                None => {}
            }
            moves.push(self.try_transfer(shard, to, urgency));
        }
        outcomes.extend(moves.collect::<Vec<_>>().await);
        for outcome in outcomes {
            match outcome {
                Ok(done) => handed.moved.push(done),
                Err(reason) => handed.kept.push(reason),
            }
        }
        if self.node.is_stopping() {
            self.moved_since_stop
                .lock()
                .extend(handed.moved.iter().map(|moved| moved.shard));
        }
        handed
    }

    /// Hands over the shards that this node leads with a damaged replica. A damaged replica can become leader because
    /// it still stands for election: if its log is the longest, no other replica can win.
    pub(super) async fn hand_over_damaged(&self) {
        let mut shards = self.node.leaders.led_by(self.node.membership.me);
        shards.retain(|shard| {
            let own = self.node.groups.shard(*shard);
            own.is_some_and(|own| own.refusal.is_some() && own.last_log_index.is_some())
        });
        if shards.is_empty() {
            return;
        }
        let views = self.node.views().await;
        let (slow, planned) = (BTreeSet::new(), BTreeMap::new());
        let moves = shards.into_iter().map(|shard| {
            let others = self.other_voters(shard);
            let to = self.best_target(&others, shard, &views, &slow, &planned, Urgency::Required);
            self.try_transfer(shard, to, Urgency::Required)
        });
        let moves: Vec<_> = moves.collect();
        for Moved { shard, to, .. } in join_all(moves).await.into_iter().flatten() {
            phalanx_base::info!(
                shard,
                to,
                "transferred leadership because the local replica is damaged"
            );
        }
    }

    /// The voters of this node's shards that do not acknowledge the committed entries within `CATCH_UP_TIMEOUT`.
    /// Such a node may have a slow disk. However small its lag, a transfer to it would stall the shard until it has
    /// persisted its log and its vote.
    pub(super) async fn slow_followers(&self) -> BTreeSet<NodeId> {
        let (before, began) = (self.node.groups.shards(), Instant::now());
        loop {
            let mut slow = BTreeSet::new();
            for (before, now) in before.iter().zip(self.node.groups.shards()) {
                let voters = now
                    .followers
                    .iter()
                    .filter(|f| now.voters.contains(&f.node));
                let lacking = voters.filter(|f| f.matched_index < before.applied_index);
                slow.extend(lacking.map(|follower| follower.node));
            }
            // Unreachable nodes are never chosen anyway.
            slow.retain(|node| self.node.reaches(*node));
            if slow.is_empty() || began.elapsed() >= CATCH_UP_TIMEOUT {
                return slow;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The limit on concurrent leader transfers. It grows with the shard count, so that a node with many shards can
    /// still hand them all over within the shutdown grace period.
    pub(super) fn moves_at_once(&self) -> usize {
        (self.node.every_shard().len() / SHARDS_PER_TRANSFER).max(CONCURRENT_TRANSFERS)
    }

    fn other_voters(&self, shard: ShardId) -> Vec<NodeId> {
        let voters = self.node.groups.shard(shard).map(|view| view.voters);
        let mut voters = voters.unwrap_or_default();
        voters.retain(|voter| *voter != self.node.membership.me);
        voters
    }

    /// The best transfer target among `voters`. `planned` counts the transfers already planned to each node.
    pub(super) fn best_target(
        &self,
        voters: &[NodeId],
        shard: ShardId,
        views: &[NodeView],
        slow: &BTreeSet<NodeId>,
        planned: &BTreeMap<NodeId, usize>,
        urgency: Urgency,
    ) -> Option<NodeId> {
        let own = self.node.groups.shard(shard);
        let followers = own.map(|own| own.followers).unwrap_or_default();
        let candidates = voters.iter().filter_map(|voter| {
            let view = views.iter().find(|view| view.node == *voter)?;
            let eligibility = self.eligibility(view, shard, urgency);
            eligibility.is_ok().then_some((voter, view))
        });
        let best = candidates.min_by_key(|(voter, view)| {
            let follower = followers.iter().find(|f| f.node == **voter);
            let lag = follower.map_or(u64::MAX, |follower| follower.lag);
            let leads = self.node.leaders.led_by(**voter).len();
            let more = planned.get(voter).copied().unwrap_or_default();
            // Nearly caught-up voters rank equally; the least loaded wins.
            let behind = (lag / MAX_LAG, slow.contains(voter));
            (view.draining, view.full, behind, leads + more)
        });
        best.map(|(voter, _)| *voter)
    }

    /// Checks that a node is an acceptable transfer target. A node that is leaving the cluster is not, because it
    /// would have to hand the shard over again at once. Nor is one that cannot be elected, because the shard would
    /// stall until the next election.
    fn eligibility(
        &self,
        target: &NodeView,
        shard: ShardId,
        urgency: Urgency,
    ) -> Result<(), &'static str> {
        if !self.is_electable(target, shard) {
            return Err("is connected to too few of the shard's voters to be elected");
        }
        if let Some(reason) = cannot_serve(target, shard) {
            return Err(reason);
        }
        let Some(reason) = target.declines() else {
            return Ok(());
        };
        let standing = self.node.membership.roster.standing(target.node);
        let least = if !target.draining {
            Urgency::Preferred
        } else if standing != Some(MembershipStatus::Leaving) {
            Urgency::Required
        } else {
            return Err(reason);
        };
        (urgency >= least).then_some(()).ok_or(reason)
    }

    fn is_electable(&self, target: &NodeView, shard: ShardId) -> bool {
        self.node
            .leaders
            .is_quorum(shard, |voter| target.reaches(voter))
            != Some(false)
    }

    /// Called when no transfer target was found. Returns whether waiting for one is pointless: the shard's membership
    /// is stable, and every other voter is unwilling or unable to lead, or has been unreachable for a while.
    fn has_no_viable_target(&self, shard: ShardId, others: &[NodeId], views: &[NodeView]) -> bool {
        let settled = |view: ShardView| !view.changing && view.learners.is_empty();
        // A voter that can be elected, yet was not chosen, cannot serve the shard, so it counts as having declined.
        // One that reaches too few peers to be elected does not, because it may just be reconnecting.
        let declined = |voter: &NodeId| {
            let view = views.iter().find(|view| view.node == *voter);
            view.is_some_and(|view| view.declines().is_some() || self.is_electable(view, shard))
        };
        let is_lost = |voter: &NodeId| match self.node.peers.state(*voter) {
            Some(PeerState::Connected) => declined(voter),
            Some(PeerState::Unreachable { since, .. }) => since.elapsed() >= RECONNECT_TIMEOUT,
            Some(PeerState::Refused(_)) | None => true,
        };
        self.node.groups.shard(shard).is_some_and(settled) && others.iter().all(is_lost)
    }

    /// Transfers a shard's leadership to `to`, or reports why it stays.
    async fn try_transfer(
        &self,
        shard: ShardId,
        to: Option<NodeId>,
        urgency: Urgency,
    ) -> Result<Moved, UndrainedShard> {
        let kept = |reason: &str| UndrainedShard {
            shard,
            reason: reason.to_owned(),
        };
        let led = self.node.leaders.known(shard).led();
        let led = led.ok_or_else(|| kept("the shard currently has no leader"))?;
        let to = to.ok_or_else(|| {
            kept("the other voters are unreachable, cannot be elected, or are draining")
        })?;
        self.move_away(led, shard, to, urgency)
            .await
            .map_err(|error| kept(&error.to_string()))
    }

    /// Hands a shard that this node leads to another voter, and waits until that one leads.
    pub(super) async fn move_away(
        &self,
        led: LeaderHint,
        shard: ShardId,
        to: NodeId,
        urgency: Urgency,
    ) -> Result<Moved, MoveError> {
        let from = led.node;
        let moved = |to, term| Moved {
            shard,
            from,
            to,
            term,
        };
        if to == from {
            return Ok(moved(to, led.term));
        }
        self.check_transfer(led, shard, to, urgency).await?;
        let Some(mut news) = self.node.leaders.watch(shard) else {
            return Err(MoveError::NoLeader { shard });
        };
        let refused = |reason| MoveError::Refused {
            shard,
            leader: from,
            reason,
        };
        self.node
            .groups
            .hand_over(shard, to)
            .await
            .map_err(refused)?;
        let newer = news.wait_for(|known| known.is_after(led.term));
        match tokio::time::timeout(TRANSFER_TIMEOUT, newer).await {
            Ok(Ok(known)) => match known.leader {
                // A leader campaigns again if nobody takes over.
                Some(leader) if leader == from => Err(MoveError::TooSlow { shard, to }),
                // Another voter may have won the election; leadership has still moved.
                Some(to) => Ok(moved(to, known.term)),
                None => Err(MoveError::NoLeader { shard }),
            },
            Ok(Err(_)) | Err(_) => Err(MoveError::TooSlow { shard, to }),
        }
    }

    /// A follower's lag in log entries; `None` if it has acknowledged none. A new leader may need several
    /// acknowledgements to learn the true lag, so while the lag is large, this waits as long as the follower's
    /// matched index keeps advancing, up to `RECONNECT_TIMEOUT`.
    async fn lag_of(&self, shard: ShardId, node: NodeId) -> Option<u64> {
        let began = Instant::now();
        let (mut matched, mut since) = (None, began);
        loop {
            let mut followers = self.node.groups.shard(shard)?.followers.into_iter();
            let known = followers.find(|f| f.node == node && f.matched_index.is_some());
            if let Some(known) = known.as_ref().filter(|known| known.matched_index > matched) {
                (matched, since) = (known.matched_index, Instant::now());
            }
            let lag = known.map(|follower| follower.lag);
            let is_settled =
                lag.is_some_and(|lag| lag <= MAX_LAG || since.elapsed() >= CATCH_UP_TIMEOUT);
            if is_settled || began.elapsed() >= RECONNECT_TIMEOUT {
                return lag;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether a node may take a shard over now.
    async fn check_transfer(
        &self,
        led: LeaderHint,
        shard: ShardId,
        to: NodeId,
        urgency: Urgency,
    ) -> Result<(), MoveError> {
        let refused = |reason: String| MoveError::Refused {
            shard,
            leader: led.node,
            reason,
        };
        let voters = self.node.groups.shard(shard).map(|view| view.voters);
        let voters = voters.unwrap_or_default();
        if !voters.contains(&to) {
            let reason = format!("node {to} is not one of its voters, which are {voters:?}");
            return Err(refused(reason));
        }
        // An urgent transfer need not ask for the target's shards: its replica was checked when it was chosen.
        let request = match urgency {
            Urgency::Optional => Bytes::new(),
            Urgency::Preferred | Urgency::Required => protocol::WITHOUT_SHARDS,
        };
        let Some(target) = self.node.ask_view(to, request).await else {
            return Err(refused(format!("node {to} is unreachable")));
        };
        let eligibility = self.eligibility(&target, shard, urgency);
        eligibility.map_err(|reason| refused(format!("node {to} {reason}")))?;
        let Some(lag) = self.lag_of(shard, to).await else {
            return Err(refused(format!(
                "node {to} has not acknowledged any log entries"
            )));
        };
        if lag > MAX_LAG {
            return Err(refused(format!("node {to} still lacks {lag} log entries")));
        }
        Ok(())
    }
}

/// Checks the status that `target` reported, and returns the reason if it would be unable to serve the shard as
/// leader.
fn cannot_serve(target: &NodeView, shard: ShardId) -> Option<&'static str> {
    let replica = target.shards.iter().find(|at| at.shard == shard)?;
    if replica.refusal.is_some() {
        return Some("has a damaged replica");
    }
    let applied = replica.applied_index.unwrap_or(0);
    (replica.last_log_index > Some(applied + MAX_UNAPPLIED)).then_some("is rebuilding its index")
}

/// Fails a transfer that ended at a node other than `to`.
pub(super) fn require_target(moved: Moved, to: NodeId) -> Result<Moved, MoveError> {
    if moved.to == to {
        return Ok(moved);
    }
    let (shard, leader) = (moved.shard, moved.to);
    Err(MoveError::Elsewhere { shard, to, leader })
}
