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

/// How long a new leader may take to be known.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Leaders that move at the same time, or one of every [`SHARDS_PER_TRANSFER`] where that is more.
const CONCURRENT_TRANSFERS: usize = 3;
const SHARDS_PER_TRANSFER: usize = 32;
/// How long a connection may take to be made again. Who is out of reach for longer is not waited for.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a follower may take to confirm what was committed without it, and still be as good a leader as any.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(100);
/// Between two looks at followers that are waited for.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A replica with more unapplied entries is rebuilding its index, and could not serve until that is done.
const MAX_UNAPPLIED: u64 = 16 * MAX_LAG;

/// How much it matters that a shard goes, and with it who is given it if nobody better is there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    /// It may as well stay: nobody who should not be given a shard gets it.
    None,
    /// This node should not lead it: a node without space gets it, too.
    Wanted,
    /// This node cannot lead it for long, as it or its copy goes: so does one that is drained. It leads
    /// what nobody else can, until somebody can.
    Certain,
}

/// What became of everything that a node led.
#[derive(Debug, Default)]
pub(super) struct HandedOver {
    pub(super) moved: Vec<Moved>,
    pub(super) kept: Vec<UndrainedShard>,
    /// Those of the kept that nobody else comes to lead by waiting.
    pub(super) hopeless: BTreeSet<ShardId>,
}

/// Transfers the leadership of shards to other voters.
pub(super) struct LeaderTransfer {
    node: Arc<LocalNode>,
    relay: Arc<Relay>,
    pinger: Arc<Pinger>,
    /// What it has handed over since it began to stop.
    bequeathed: Mutex<BTreeSet<ShardId>>,
}

impl LeaderTransfer {
    pub(super) fn new(node: &Arc<LocalNode>, relay: &Arc<Relay>, pinger: &Arc<Pinger>) -> Self {
        Self {
            node: Arc::clone(node),
            relay: Arc::clone(relay),
            pinger: Arc::clone(pinger),
            bequeathed: Mutex::default(),
        }
    }

    /// See [`super::ClusterManager::transfer`].
    pub(super) async fn transfer(&self, shard: ShardId, to: NodeId) -> Result<Moved, MoveError> {
        let shards = self.node.every_shard().end;
        if shard >= shards {
            return Err(MoveError::NoShard { shard, shards });
        }
        self.pinger.look_around().await;
        self.known(to).await?;
        let known = self.node.leaders.known(shard);
        let Some(led) = known.led() else {
            return Err(MoveError::NoLeader { shard });
        };
        if led.node == self.node.membership.me {
            return as_asked(self.move_away(led, shard, to, Need::None).await?, to);
        }
        let request = protocol::housekeeping(&(shard, to)).unwrap_or_default();
        let asked = self
            .relay
            .ask(led.node, CallKind::Transfer, request, TRANSFER_TIMEOUT * 2);
        let moved: Result<Moved, MoveError> = asked.await?;
        if let Ok(moved) = &moved {
            self.node.note(moved);
        }
        moved
    }

    /// Whether a node is a member, as far as anybody has heard who can be asked.
    pub(super) async fn known(&self, node: NodeId) -> Result<(), MoveError> {
        if !self.node.member_ids().contains(&node) {
            self.pinger.ask_for_members().await;
        }
        let is_member = self.node.member_ids().contains(&node);
        is_member.then_some(()).ok_or(MoveError::NoMember { node })
    }

    /// Hands over everything that this node leads, once.
    pub(super) async fn hand_over_all(&self, need: Need) -> HandedOver {
        let need = match need {
            Need::Wanted if self.node.is_going() => Need::Certain,
            need => need,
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
            // It came back from a node that stops as well. They would pass it round until their time is up.
            let is_back = self.bequeathed.lock().contains(&shard);
            let need = if is_back {
                need.min(Need::Wanted)
            } else {
                need
            };
            let others = self.other_voters(shard);
            let to = self.best_of(&others, shard, &views, &slow, &planned, need);
            match to {
                Some(to) => *planned.entry(to).or_insert(0) += 1,
                None if self.is_hopeless(shard, &others, &views) => {
                    handed.hopeless.insert(shard);
                }
                None => {}
            }
            moves.push(self.move_somewhere(shard, to, need));
        }
        outcomes.extend(moves.collect::<Vec<_>>().await);
        for outcome in outcomes {
            match outcome {
                Ok(done) => handed.moved.push(done),
                Err(reason) => handed.kept.push(reason),
            }
        }
        if self.node.is_stopping() {
            self.bequeathed
                .lock()
                .extend(handed.moved.iter().map(|moved| moved.shard));
        }
        handed
    }

    /// Hands over the shards that this node leads with a damaged replica. Such a replica still stands for
    /// election, because its log may be the longest, and then no other can win before it has caught up.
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
            let to = self.best_of(&others, shard, &views, &slow, &planned, Need::Certain);
            self.move_somewhere(shard, to, Need::Certain)
        });
        let moves: Vec<_> = moves.collect();
        for Moved { shard, to, .. } in join_all(moves).await.into_iter().flatten() {
            phalanx_base::info!(
                shard,
                to,
                "handed a shard over: the replica here is damaged"
            );
        }
    }

    /// The voters of what this node leads that do not [keep up](CATCH_UP_TIMEOUT). A shard that is handed to one with a slow
    /// disk stands still until that disk has its log and a vote, however few entries it lacks.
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
            // Whoever cannot be asked gets nothing anyway.
            slow.retain(|node| self.node.reaches(*node));
            if slow.is_empty() || began.elapsed() >= CATCH_UP_TIMEOUT {
                return slow;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Leaders that move at the same time: more of many shards, or a drain would outlast the grace period.
    pub(super) fn moves_at_once(&self) -> usize {
        (self.node.every_shard().len() / SHARDS_PER_TRANSFER).max(CONCURRENT_TRANSFERS)
    }

    fn other_voters(&self, shard: ShardId) -> Vec<NodeId> {
        let voters = self.node.groups.shard(shard).map(|view| view.voters);
        let mut voters = voters.unwrap_or_default();
        voters.retain(|voter| *voter != self.node.membership.me);
        voters
    }

    /// The best of these voters to lead a shard that this node leads. `planned` counts what each node is
    /// about to get besides.
    pub(super) fn best_of(
        &self,
        voters: &[NodeId],
        shard: ShardId,
        views: &[NodeView],
        slow: &BTreeSet<NodeId>,
        planned: &BTreeMap<NodeId, usize>,
        need: Need,
    ) -> Option<NodeId> {
        let own = self.node.groups.shard(shard);
        let followers = own.map(|own| own.followers).unwrap_or_default();
        let candidates = voters.iter().filter_map(|voter| {
            let view = views.iter().find(|view| view.node == *voter)?;
            let takes = self.takes(view, shard, need);
            takes.is_ok().then_some((voter, view))
        });
        let best = candidates.min_by_key(|(voter, view)| {
            let follower = followers.iter().find(|f| f.node == **voter);
            let lag = follower.map_or(u64::MAX, |follower| follower.lag);
            let leads = self.node.leaders.led_by(**voter).len();
            let more = planned.get(voter).copied().unwrap_or_default();
            // Those that are nearly there are equally good; among them the one with least to do.
            let behind = (lag / MAX_LAG, slow.contains(voter));
            (view.draining, view.full, behind, leads + more)
        });
        best.map(|(voter, _)| *voter)
    }

    /// Whether a node is given a shard, or why not. It is not given what it would have to give back at
    /// once, as one that goes itself would. Nor one that cannot be elected: the shard would stand still until the
    /// others have elected somebody.
    fn takes(&self, there: &NodeView, shard: ShardId, need: Need) -> Result<(), &'static str> {
        if !self.is_electable(there, shard) {
            return Err("reaches too few of its voters to be elected");
        }
        if let Some(reason) = cannot_serve(there, shard) {
            return Err(reason);
        }
        let Some(reason) = there.declines() else {
            return Ok(());
        };
        let standing = self.node.membership.roster.standing(there.node);
        let least = if !there.draining {
            Need::Wanted
        } else if standing != Some(MembershipStatus::Leaving) {
            Need::Certain
        } else {
            return Err(reason);
        };
        (need >= least).then_some(()).ok_or(reason)
    }

    fn is_electable(&self, there: &NodeView, shard: ShardId) -> bool {
        self.node
            .leaders
            .is_quorum(shard, |voter| there.reaches(voter))
            != Some(false)
    }

    /// Whether nobody can take a shard by waiting, when nobody can now: its voters stay as they are, and
    /// each of the others has said that it does not or has been out of reach for a while.
    fn is_hopeless(&self, shard: ShardId, others: &[NodeId], views: &[NodeView]) -> bool {
        let settled = |view: ShardView| !view.changing && view.learners.is_empty();
        // Whoever cannot be elected may be making its connections again.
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

    /// Hands a shard that this node leads to the voter that was chosen.
    async fn move_somewhere(
        &self,
        shard: ShardId,
        to: Option<NodeId>,
        need: Need,
    ) -> Result<Moved, UndrainedShard> {
        let kept = |reason: &str| UndrainedShard {
            shard,
            reason: reason.to_owned(),
        };
        let led = self.node.leaders.known(shard).led();
        let led = led.ok_or_else(|| kept("it has no leader at the moment"))?;
        let to = to.ok_or_else(|| {
            kept("the other voters are unreachable, cannot be elected, or are draining")
        })?;
        self.move_away(led, shard, to, need)
            .await
            .map_err(|error| kept(&error.to_string()))
    }

    /// Hands a shard that this node leads to another voter, and waits until that one leads.
    pub(super) async fn move_away(
        &self,
        led: LeaderHint,
        shard: ShardId,
        to: NodeId,
        need: Need,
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
        self.may_take(led, shard, to, need).await?;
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
                // Somebody else may have been quicker; the shard has moved all the same.
                Some(to) => Ok(moved(to, known.term)),
                None => Err(MoveError::NoLeader { shard }),
            },
            Ok(Err(_)) | Err(_) => Err(MoveError::TooSlow { shard, to }),
        }
    }

    /// The entries that a follower lacks. A leader that was just elected learns that with the first confirmation, or
    /// step by step with several; so it is waited for while it seems to come nearer.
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
    async fn may_take(
        &self,
        led: LeaderHint,
        shard: ShardId,
        to: NodeId,
        need: Need,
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
        // A drain has seen the state of the replica when it chose the target.
        let request = match need {
            Need::None => Bytes::new(),
            Need::Wanted | Need::Certain => protocol::WITHOUT_SHARDS,
        };
        let Some(there) = self.node.ask_view(to, request).await else {
            return Err(refused(format!("node {to} cannot be asked")));
        };
        let takes = self.takes(&there, shard, need);
        takes.map_err(|reason| refused(format!("node {to} {reason}")))?;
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

/// Why a node could not serve a shard if it led it, as far as its status tells.
fn cannot_serve(there: &NodeView, shard: ShardId) -> Option<&'static str> {
    let replica = there.shards.iter().find(|at| at.shard == shard)?;
    if replica.refusal.is_some() {
        return Some("has a damaged replica");
    }
    let applied = replica.applied_index.unwrap_or(0);
    (replica.last_log_index > Some(applied + MAX_UNAPPLIED)).then_some("is rebuilding its index")
}

/// A move that somebody asked for has to end where it was to end.
pub(super) fn as_asked(moved: Moved, to: NodeId) -> Result<Moved, MoveError> {
    if moved.to == to {
        return Ok(moved);
    }
    let (shard, leader) = (moved.shard, moved.to);
    Err(MoveError::Elsewhere { shard, to, leader })
}
