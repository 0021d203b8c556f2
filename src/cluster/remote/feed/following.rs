//! Tracks which members have replicas and how far those have committed.
//!
//! One long poll per member makes a commit anywhere known here at once, while an idle cluster
//! exchanges one message per poll every ten seconds. Polling stops while this node has full
//! replicas of all shards. Invariant: the state of a member that does not answer is not relied on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_actors::names::ShardId;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use super::{ClusterFeed, Inner, ReplicaState};
use crate::cluster::protocol::{self, ReplicasRequest, ReplicasResponse};
use crate::net::NodeId;
use crate::net::rpc::transport::{CallKind, Lane};
use crate::util::aligned_interval::{AlignedInterval, GRANULARITY};

/// How often a node looks which copies it has itself.
const REPLICA_POLL_INTERVAL: Duration = GRANULARITY;
/// For how long a member may have nothing new to tell.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// What an answer may take beyond that.
const RESPONSE_MARGIN: Duration = Duration::from_secs(2);
/// What an answer may take that a client waits for, before the question is repeated.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);
/// For how long it is repeated to a member that counts as connected.
const REFRESH_LIMIT: Duration = Duration::from_secs(3);
/// Between two questions to a member that always has news.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(3);
/// Before a member that did not answer is asked again.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The shards that are looked for elsewhere.
type Wanted = Arc<[ShardId]>;

impl ClusterFeed {
    /// Follows the members that have copies, while this node lacks some, until it is dropped.
    pub async fn run(self) {
        let mut rounds = AlignedInterval::every(REPLICA_POLL_INTERVAL);
        let wanted = watch::Sender::new(Wanted::default());
        let mut tasks = JoinSet::new();
        let mut followed: BTreeMap<NodeId, AbortHandle> = BTreeMap::new();
        let mut before: Vec<ReplicaState> = Vec::new();
        loop {
            rounds.next().await;
            let copies = self.look(&before);
            if copies != before {
                let lacks = (0..)
                    .zip(&copies)
                    .filter(|(_, copy)| **copy != ReplicaState::Full);
                wanted.send_replace(lacks.map(|(shard, _)| shard).collect());
                before = copies;
            }
            let members: BTreeSet<NodeId> = if wanted.borrow().is_empty() {
                BTreeSet::new()
            } else {
                self.0.peers.peers().into_iter().collect()
            };
            followed.retain(|member, task| {
                let stays = members.contains(member);
                if !stays {
                    task.abort();
                    self.0.forget(*member);
                }
                stays
            });
            // A word may have come in while its task was being ended.
            for remote in &self.0.shards {
                let mut state = remote.state.lock();
                state
                    .heads
                    .retain(|member, _| followed.contains_key(member));
            }
            for member in members {
                followed.entry(member).or_insert_with(|| {
                    let inner = Arc::clone(&self.0);
                    let follow = inner.follow(member, wanted.subscribe());
                    tasks.spawn(self.0.tasks.supervise("feed-follower", follow))
                });
            }
            while tasks.try_join_next().is_some() {}
        }
    }

    /// The copies of this node; readers of those that have come or gone look again.
    fn look(&self, before: &[ReplicaState]) -> Vec<ReplicaState> {
        let mut copies = Vec::with_capacity(self.0.shards.len());
        let mut informed = None;
        for (shard, remote) in (0..).zip(&self.0.shards) {
            let copy = self.0.copies.copy(shard);
            let (now, mut state) = (Some(Instant::now()), remote.state.lock());
            if copy.counts() {
                state.counted = now;
            }
            if copy == ReplicaState::Full || !state.heads.is_empty() {
                state.informed = now;
            }
            informed = informed.into_iter().chain(state.informed).min();
            drop(state);
            if before.get(copies.len()) != Some(&copy) {
                if copy == ReplicaState::Full {
                    remote.state.lock().pages.clear();
                }
                remote.changed.send_replace(());
            }
            copies.push(copy);
        }
        *self.0.informed.lock() = informed;
        copies
    }
}

impl Inner {
    /// Asks one member again and again.
    async fn follow(self: Arc<Self>, member: NodeId, mut wanted: watch::Receiver<Wanted>) {
        loop {
            let shards = Arc::clone(&wanted.borrow_and_update());
            let asked = self.ask_copies(member, &shards);
            let pause = tokio::select! {
                answer = asked => match answer {
                    Some(answer) => {
                        self.note(member, &shards, &answer);
                        MIN_POLL_INTERVAL
                    }
                    None => {
                        self.forget(member);
                        RETRY_BACKOFF
                    }
                },
                changed = wanted.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
            };
            tokio::time::sleep(pause).await;
        }
    }

    async fn ask_copies(&self, member: NodeId, shards: &[ShardId]) -> Option<ReplicasResponse> {
        let known = |shard: &ShardId| {
            let remote = self.remote(*shard)?;
            remote.state.lock().heads.get(&member).copied()
        };
        let question = ReplicasRequest {
            wanted: shards.iter().map(|s| (*s, known(s))).collect(),
            wait_ms: u32::try_from(LONG_POLL_TIMEOUT.as_millis()).unwrap_or(u32::MAX),
        };
        self.ask(member, &question, LONG_POLL_TIMEOUT + RESPONSE_MARGIN)
            .await
    }

    /// Asks every member how far all shards are.
    pub(super) async fn look_around(&self) {
        let question = ReplicasRequest {
            wanted: (0..)
                .take(self.shards.len())
                .map(|shard| (shard, None))
                .collect(),
            wait_ms: 0,
        };
        let members = self.peers.peers().into_iter();
        let answers = join_all(members.map(|member| self.insist(member, &question))).await;
        for (shard, head) in answers
            .into_iter()
            .flatten()
            .flat_map(|answer| answer.copies)
        {
            if let Some(remote) = self.remote(shard) {
                let mut state = remote.state.lock();
                state.known = state.known.max(head);
            }
        }
    }

    /// A connected member may be the only one that knows the newest positions. It may be busy for a moment, or its
    /// bulk lane may open later than its others.
    async fn insist(&self, member: NodeId, question: &ReplicasRequest) -> Option<ReplicasResponse> {
        let deadline = Instant::now() + REFRESH_LIMIT;
        while self.peers.is_connected(member) && Instant::now() < deadline {
            if let Some(answer) = self.ask(member, question, REFRESH_TIMEOUT).await {
                return Some(answer);
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
        None
    }

    async fn ask(
        &self,
        member: NodeId,
        question: &ReplicasRequest,
        within: Duration,
    ) -> Option<ReplicasResponse> {
        if !self.peers.is_connected(member) {
            return None;
        }
        let request = protocol::housekeeping(question).ok()?;
        let (lane, kind) = (Lane::Bulk, CallKind::Copies);
        let called = self.peers.call(member, lane, kind, request, within);
        let answer = called.await.ok()?;
        let answer = protocol::read_housekeeping(&answer);
        answer
            .inspect_err(
                |error| tracing::warn!(member, %error, "failed to get a member's replica list"),
            )
            .ok()
    }

    /// Goes by what a member says of the shards that it was asked for.
    fn note(&self, member: NodeId, shards: &[ShardId], answer: &ReplicasResponse) {
        let copies: BTreeMap<ShardId, u64> = answer.copies.iter().copied().collect();
        for shard in shards {
            let Some(remote) = self.remote(*shard) else {
                continue;
            };
            let head = copies.get(shard).copied();
            let mut state = remote.state.lock();
            let before = match head {
                Some(head) => {
                    state.known = state.known.max(head);
                    state.heads.insert(member, head)
                }
                None => state.heads.remove(&member),
            };
            drop(state);
            if before != head {
                remote.changed.send_replace(());
            }
        }
    }

    /// Believes nothing of a member any more.
    pub(super) fn forget(&self, member: NodeId) {
        for remote in &self.shards {
            if remote.state.lock().heads.remove(&member).is_some() {
                remote.changed.send_replace(());
            }
        }
    }
}

/// Answers another member: at once if the copies here are not as it knows them, else when they are.
pub(crate) async fn tell_copies(inner: Arc<Inner>, question: ReplicasRequest) -> ReplicasResponse {
    let wait = Duration::from_millis(u64::from(question.wait_ms)).min(LONG_POLL_TIMEOUT);
    let deadline = Instant::now() + wait;
    let known: Vec<(ShardId, u64)> = question
        .wanted
        .iter()
        .filter_map(|(shard, head)| Some((*shard, (*head)?)))
        .collect();
    // Who does not wait wants to know what clients were told; the others, what they can fetch.
    let head = |shard| {
        let released = wait
            .is_zero()
            .then(|| inner.copies.released_position(shard));
        inner
            .local
            .committed_position(shard)
            .max(released.unwrap_or(0))
    };
    loop {
        let kept = question.wanted.iter().map(|(shard, _)| *shard);
        let kept = kept.filter(|shard| inner.copies.copy(*shard).serves_others());
        let copies: Vec<(ShardId, u64)> = kept.map(|shard| (shard, head(shard))).collect();
        let left = deadline.saturating_duration_since(Instant::now());
        if copies != known || left.is_zero() {
            return ReplicasResponse { copies };
        }
        let waits = copies
            .iter()
            .map(|(shard, head)| inner.local.wait_committed(*shard, *head));
        let waits: Vec<_> = waits.collect();
        let look = tokio::time::sleep(left.min(REPLICA_POLL_INTERVAL));
        if waits.is_empty() {
            look.await;
        } else {
            tokio::select! {
                _ = futures_util::future::select_all(waits) => {}
                () = look => {}
            }
        }
    }
}
