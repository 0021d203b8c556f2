//! Chooses which shards this node reads from other members, and which members it polls for them.
//!
//! A shard without a healthy local voter is *followed*, meaning that its remote replicas are polled, while a reader
//! waits for it, or has recently read it or asked for its position. One replica is its *source*, preferably the
//! leader, which knows of a commit first. The other voters are fallbacks (`PollRole::Standby`), and are polled slowly.
//! Their positions show when the source has stalled, and they supply records until a new source is chosen.
//!
//! Invariant: an unfollowed shard has no `heads` and counts as unreadable, so its stale position is never
//! mistaken for current.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_actors::names::ShardId;
use phalanx_base::util::aligned_interval::AlignedInterval;
use phalanx_net::{NodeId, metrics};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::following::{PollRole, REPLICA_POLL_INTERVAL};
use super::{ClusterFeed, Inner, ReplicaState, State};

/// How long a shard is still polled after its last use. This allows for a reader that is busy between two reads.
pub(super) const LINGER: Duration = Duration::from_secs(5);
/// If none of a shard's known voters reports a replica for this many polling rounds, all members are polled.
const ROUNDS_BEFORE_SEARCH: u32 = 2;

/// The shards that each member is polled about.
type Plan = BTreeMap<(NodeId, PollRole), Vec<ShardId>>;

/// Whether one shard's remote replicas are being polled, and which member supplies its events.
#[derive(Debug, Default)]
pub(super) struct Following {
    last_needed: Option<Instant>,
    pub(super) source: Option<NodeId>,
    /// The highest commit position seen in each of the last two rounds, newest first. A replica that has not
    /// reached the older of the two counts as lagging.
    furthest: [u64; 2],
    /// The number of consecutive polling rounds in which no member reported having a replica of the shard.
    empty_rounds: u32,
}

impl Following {
    /// Marks the shard as needed. Returns whether it was idle before.
    pub(super) fn renew(&mut self) -> bool {
        let now = Instant::now();
        let before = self.last_needed.replace(now);
        before.is_none_or(|before| now - before >= LINGER)
    }

    fn is_needed(&self) -> bool {
        self.last_needed.is_some_and(|at| at.elapsed() < LINGER)
    }

    fn count_round(&mut self, heads: &BTreeMap<NodeId, u64>) {
        let furthest = heads.values().max().copied();
        self.furthest = [furthest.unwrap_or_default(), self.furthest[0]];
        self.empty_rounds = match furthest {
            Some(_) => 0,
            None => self.empty_rounds.saturating_add(1),
        };
    }

    /// Chooses the source: the leader, or else the current source, unless they lag. Otherwise picks the replica with
    /// the highest commit position.
    fn choose(&mut self, heads: &BTreeMap<NodeId, u64>, leader: Option<NodeId>) {
        let keeps_up = |member: &NodeId| {
            let head = heads.get(member);
            head.is_some_and(|head| *head >= self.furthest[1])
        };
        let preferred = leader.into_iter().chain(self.source).find(keeps_up);
        let furthest = heads.iter().max_by_key(|(_, head)| **head);
        self.source = preferred.or(furthest.map(|(member, _)| *member));
    }
}

impl ClusterFeed {
    /// Follows every shard without a healthy local voter, or only those in use unless `needs_all` is set. Runs until
    /// dropped.
    pub async fn follow_shards(self, needs_all: bool) {
        let inner = &self.0;
        let mut rounds = AlignedInterval::every(REPLICA_POLL_INTERVAL);
        let mut tasks = JoinSet::new();
        let mut polls: BTreeMap<(NodeId, PollRole), watch::Sender<Vec<ShardId>>> = BTreeMap::new();
        let mut copies = Vec::new();
        loop {
            let is_round = tokio::select! {
                biased;
                () = rounds.next() => true,
                () = inner.replan.notified() => false,
            };
            copies = inner.refresh_local_states(&copies, needs_all);
            let plan = inner.plan(&copies, is_round);
            let sources = plan.keys().filter(|(_, role)| *role == PollRole::Source);
            let sources = u32::try_from(sources.count()).unwrap_or(u32::MAX);
            inner.sources.store(sources, Ordering::Relaxed);
            // Stop the polls that are no longer planned. Each polling task ends when its channel's sender is
            // dropped.
            polls.retain(|poll, _| {
                let stays = plan.contains_key(poll);
                if !stays {
                    report_followed_shards(*poll, 0);
                }
                stays
            });
            for (poll, shards) in plan {
                let wanted = polls.entry(poll).or_insert_with(|| {
                    let (wanted, receiver) = watch::channel(shards.clone());
                    let follow = Arc::clone(inner).follow(poll.0, poll.1, receiver);
                    tasks.spawn(inner.tasks.supervise("feed-follower", follow));
                    report_followed_shards(poll, shards.len());
                    wanted
                });
                if *wanted.borrow() != shards {
                    report_followed_shards(poll, shards.len());
                    wanted.send_replace(shards);
                }
            }
            while tasks.try_join_next().is_some() {}
        }
    }
}

fn report_followed_shards((member, role): (NodeId, PollRole), shards: usize) {
    if role == PollRole::Source {
        metrics::followed_shards(member.to_string()).set(shards as f64);
    }
}

impl Inner {
    /// Returns the state of each shard's local replica, and wakes a shard's readers if its state differs from
    /// `before`. Also updates which shards are needed, and expires cached pages.
    fn refresh_local_states(&self, before: &[ReplicaState], needs_all: bool) -> Vec<ReplicaState> {
        let mut copies = Vec::with_capacity(self.shards.len());
        let mut informed = None;
        for (shard, remote) in (0..).zip(&self.shards) {
            let copy = self.copies.copy(shard);
            let (now, mut state) = (Some(Instant::now()), remote.state.lock());
            if needs_all || remote.changed.receiver_count() > 0 {
                state.following.last_needed = now;
            }
            if copy.is_voter() {
                state.counted = now;
            }
            if !state.is_followed(copy) || !state.heads.is_empty() {
                state.informed = now;
            }
            let known = state.known;
            state.pages.expire(known);
            informed = informed.into_iter().chain(state.informed).min();
            drop(state);
            if before.get(copies.len()) != Some(&copy) {
                remote.changed.send_replace(());
            }
            copies.push(copy);
        }
        *self.informed.lock() = informed;
        copies
    }

    /// Chooses which members to poll for each shard that is read remotely: one that supplies the events, and others
    /// to fall back on. Forgets the commit positions of all other members.
    fn plan(&self, copies: &[ReplicaState], is_round: bool) -> Plan {
        let mut connected: BTreeSet<NodeId> = self.peers.peers().into_iter().collect();
        connected.retain(|member| self.peers.is_connected(*member));
        let mut plan = Plan::new();
        for ((shard, remote), copy) in (0..).zip(&self.shards).zip(copies) {
            let mut state = remote.state.lock();
            if !state.is_followed(*copy) {
                state.stop_following();
                continue;
            }
            let State {
                heads, following, ..
            } = &mut *state;
            heads.retain(|member, _| connected.contains(member));
            if is_round {
                following.count_round(heads);
            }
            let leader = self.copies.leader(shard);
            following.choose(heads, leader);
            let voters = self.copies.voters(shard);
            let searches = voters.is_empty() || following.empty_rounds >= ROUNDS_BEFORE_SEARCH;
            for &member in &connected {
                let is_known = voters.contains(&member) || leader == Some(member);
                let role = if following.source == Some(member) {
                    PollRole::Source
                } else if searches || is_known || heads.contains_key(&member) {
                    PollRole::Standby
                } else {
                    continue;
                };
                plan.entry((member, role)).or_default().push(shard);
            }
        }
        plan
    }
}

impl State {
    fn is_followed(&self, copy: ReplicaState) -> bool {
        copy != ReplicaState::Full && self.following.is_needed()
    }

    fn stop_following(&mut self) {
        self.heads.clear();
        self.pages.clear();
        self.following = Following {
            last_needed: self.following.last_needed,
            ..Following::default()
        };
    }
}
