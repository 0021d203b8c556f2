//! Polls peers for their replicas' commit positions, and serves their polls.
//!
//! The polls are long polls: this node learns of a commit at once, and in an idle cluster each poll is repeated only
//! every ten seconds. Invariant: a member that does not answer counts as having no replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_actors::names::ShardId;
use phalanx_base::util::aligned_interval::GRANULARITY;
use phalanx_net::NodeId;
use phalanx_net::rpc::transport::{CallKind, Lane};
use tokio::sync::watch;
use tokio::time::Instant;

use super::Inner;
use crate::protocol::{self, ReplicasRequest, ReplicasResponse};

/// How often the local replicas' state is checked.
pub(super) const REPLICA_POLL_INTERVAL: Duration = GRANULARITY;
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// How much longer than `LONG_POLL_TIMEOUT` the caller waits, to give the response time to arrive.
const RESPONSE_MARGIN: Duration = Duration::from_secs(2);
/// The timeout of one attempt in `Inner::refresh`. It is short because a client is waiting.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);
/// How long `Inner::look_around` keeps retrying connected members that do not answer.
const REFRESH_LIMIT: Duration = Duration::from_secs(3);
/// The pause between polls of a member that supplies events. It is multiplied by the number of such members, to
/// keep the total rate constant.
const SOURCE_PAUSE: Duration = Duration::from_millis(3);
/// The upper limit on the pause between polls of a source.
const MAX_SOURCE_PAUSE: Duration = Duration::from_millis(25);
/// The pause between polls of a fallback replica. A stalled source is noticed within about this time.
const STANDBY_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a failed request.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Why a member is polled about a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PollRole {
    /// This node reads the shard's events from the member's replica.
    Source,
    /// The member may have a replica to fall back on.
    Standby,
}

impl Inner {
    /// Polls one member about the shards in the `wanted` channel, until that channel's sender is dropped.
    pub(super) async fn follow(
        self: Arc<Self>,
        member: NodeId,
        role: PollRole,
        mut wanted: watch::Receiver<Vec<ShardId>>,
    ) {
        loop {
            let shards = wanted.borrow_and_update().clone();
            tokio::select! {
                biased;
                changed = wanted.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
                () = self.poll_and_pause(member, role, &shards) => {}
            }
        }
    }

    async fn poll_and_pause(&self, member: NodeId, role: PollRole, shards: &[ShardId]) {
        let (polls, pause) = match role {
            PollRole::Source => {
                let pause = SOURCE_PAUSE * self.sources.load(Ordering::Relaxed).max(1);
                (&self.metrics.source_polls, pause.min(MAX_SOURCE_PAUSE))
            }
            PollRole::Standby => (&self.metrics.standby_polls, STANDBY_PAUSE),
        };
        polls.increment(1);
        let answer = self.poll_replicas(member, shards).await;
        let pause = if answer.is_some() {
            pause
        } else {
            RETRY_BACKOFF
        };
        // Without an answer, the member counts as having no replica.
        self.record_heads(member, shards, &answer.unwrap_or_default());
        tokio::time::sleep(pause).await;
    }

    async fn poll_replicas(&self, member: NodeId, shards: &[ShardId]) -> Option<ReplicasResponse> {
        let known = |shard: &ShardId| {
            let remote = self.remote(*shard)?;
            remote.state.lock().heads.get(&member).copied()
        };
        let request = ReplicasRequest {
            wanted: shards.iter().map(|s| (*s, known(s))).collect(),
            wait_ms: u32::try_from(LONG_POLL_TIMEOUT.as_millis()).unwrap_or(u32::MAX),
        };
        self.ask(member, &request, LONG_POLL_TIMEOUT + RESPONSE_MARGIN)
            .await
    }

    /// Fetches each shard's commit position from its leader and voters. If the voters are unknown, or some do not
    /// report a replica, the shard's leader may be on another member, so the remaining members are asked too.
    pub(super) async fn look_around(&self, shards: &[ShardId]) {
        let deadline = Instant::now() + REFRESH_LIMIT;
        let mut first: BTreeMap<NodeId, BTreeSet<ShardId>> = BTreeMap::new();
        for &shard in shards {
            let voters = self.copies.voters(shard).into_iter();
            for member in voters.chain(self.copies.leader(shard)) {
                first.entry(member).or_default().insert(shard);
            }
        }
        let reports = self.refresh(&first, deadline).await;
        let mut rest: BTreeMap<NodeId, BTreeSet<ShardId>> = BTreeMap::new();
        for &shard in shards {
            let found = reports.get(&shard).copied().unwrap_or_default();
            let found = found + usize::from(self.copies.copy(shard).is_voter());
            if (1..=found).contains(&self.copies.voters(shard).len()) {
                continue;
            }
            for member in self.peers.peers() {
                if first.get(&member).is_none_or(|it| !it.contains(&shard)) {
                    rest.entry(member).or_default().insert(shard);
                }
            }
        }
        self.refresh(&rest, deadline).await;
    }

    /// Asks each member about its shards once. Returns how many replicas of each shard were reported.
    async fn refresh(
        &self,
        asked: &BTreeMap<NodeId, BTreeSet<ShardId>>,
        deadline: Instant,
    ) -> BTreeMap<ShardId, usize> {
        let mut calls = Vec::new();
        for member in self.peers.peers() {
            if let Some(shards) = asked.get(&member) {
                let request = ReplicasRequest {
                    wanted: shards.iter().map(|shard| (*shard, None)).collect(),
                    wait_ms: 0,
                };
                calls.push(self.ask_with_retries(member, request, deadline));
            }
        }
        let answers = join_all(calls).await.into_iter().flatten();
        let mut reports = BTreeMap::new();
        for (shard, head) in answers.flat_map(|answer| answer.copies) {
            if let Some(remote) = self.remote(shard) {
                let mut state = remote.state.lock();
                state.known = state.known.max(head);
                *reports.entry(shard).or_default() += 1;
            }
        }
        reports
    }

    /// Queries a connected member, retrying until `deadline`, because it may be the only one that knows the newest
    /// positions. An attempt can fail because the member is briefly busy, or its bulk connection is not up yet.
    async fn ask_with_retries(
        &self,
        member: NodeId,
        request: ReplicasRequest,
        deadline: Instant,
    ) -> Option<ReplicasResponse> {
        while self.peers.is_connected(member) {
            let answer = self.ask(member, &request, REFRESH_TIMEOUT).await;
            if answer.is_some() || Instant::now() + RETRY_BACKOFF >= deadline {
                return answer;
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
        None
    }

    async fn ask(
        &self,
        member: NodeId,
        request: &ReplicasRequest,
        within: Duration,
    ) -> Option<ReplicasResponse> {
        if !self.peers.is_connected(member) {
            return None;
        }
        let payload = protocol::housekeeping(request).ok()?;
        let (lane, kind) = (Lane::Bulk, CallKind::Copies);
        let called = self.peers.call(member, lane, kind, payload, within);
        let answer = called.await.ok()?;
        let answer = protocol::read_housekeeping(&answer);
        answer
            .inspect_err(
                |error| phalanx_base::warn!(member, %error, "failed to get a member's replica list"),
            )
            .ok()
    }

    /// Records the commit positions that a member reported for `shards`.
    fn record_heads(&self, member: NodeId, shards: &[ShardId], answer: &ReplicasResponse) {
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
            if before.is_some() != head.is_some() {
                self.replan.notify_one();
            }
        }
    }
}

/// Answers a peer's long poll once the local replicas differ from what it knows, or at the timeout.
pub(crate) async fn serve_replicas(
    inner: Arc<Inner>,
    request: ReplicasRequest,
) -> ReplicasResponse {
    let wait = Duration::from_millis(u64::from(request.wait_ms)).min(LONG_POLL_TIMEOUT);
    let deadline = Instant::now() + wait;
    let known: Vec<(ShardId, u64)> = request
        .wanted
        .iter()
        .filter_map(|(shard, head)| Some((*shard, (*head)?)))
        .collect();
    // A one-off request (zero wait) must be told every position that was acknowledged to a client. A long poll must
    // be told only positions whose records can already be fetched.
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
        let kept = request.wanted.iter().map(|(shard, _)| *shard);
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
