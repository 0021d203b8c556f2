//! Adapts openraft's network calls and errors to the peer transport.
//!
//! Nothing is retried here; openraft retries after `RETRY_BACKOFF`.
//!
//! Invariant: every call sets its own timeout. The timeouts that openraft puts around the calls are lengthened in
//! `election/runtime.rs`, so that those set here fire first.

pub mod follower_batching;
mod log_probe;
mod log_reversion;
mod pipeline;
pub(super) mod wire;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError,
    StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{AnyError, BasicNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::names::ShardId;
use phalanx_journal::Journal;
use phalanx_net::NodeId;
use phalanx_net::rpc::peers::Peers;
use phalanx_net::rpc::transport::{CallError, CallKind, Lane};

use self::follower_batching::FollowerBatching;
use self::log_probe::LogProbe;
use self::log_reversion::LogReversion;
use self::pipeline::Pipeline;
use super::election::lease::{LeaderLease, LeaseGrant, LeaseTime};
use super::election::tie_break::TieBreak;
use super::election::vote_guard::VoteGuard;
use super::storage::log_store::ShardLog;
use super::storage::types::{RaftVote, TypeConfig};

/// The pause between retries to an unreachable peer. These retries cause no network traffic.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

pub(super) type RpcError = RPCError<TypeConfig>;

/// Creates the clients of one shard's group.
#[derive(Debug, Clone)]
pub(crate) struct Network {
    shard: ShardId,
    log: ShardLog,
    peers: Arc<dyn Peers>,
    leader_lease: Arc<LeaderLease>,
    batching: Arc<FollowerBatching>,
    response_timeout: Duration,
    tie_break: Arc<TieBreak>,
    /// Tracks the entries that each follower has lost. The follower's newest heartbeat and replication clients
    /// share the tracker.
    reversions: BTreeMap<NodeId, Arc<LogReversion>>,
}

impl Network {
    pub(crate) fn new(
        shard: ShardId,
        log: ShardLog,
        peers: Arc<dyn Peers>,
        leader_lease: Arc<LeaderLease>,
        batching: Arc<FollowerBatching>,
        response_timeout: Duration,
        tie_break: Arc<TieBreak>,
    ) -> Self {
        Self {
            shard,
            log,
            peers,
            leader_lease,
            batching,
            response_timeout,
            tie_break,
            reversions: BTreeMap::new(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: NodeId, _node: &BasicNode) -> Client {
        let link = PeerLink {
            shard: self.shard,
            target,
            journal: self.log.journal.clone(),
            peers: Arc::clone(&self.peers),
            leader_lease: Arc::clone(&self.leader_lease),
            batching: Arc::clone(&self.batching),
            response_timeout: self.response_timeout,
        };
        Client {
            link,
            survey: LogProbe::new(self.log.clone()),
            vote_guard: Arc::clone(&self.log.vote_guard),
            tie_break: Arc::clone(&self.tie_break),
            reversion: self.reversions.get(&target).cloned().unwrap_or_default(),
            is_for_heartbeats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &BasicNode) -> Client {
        // Start a new `LogReversion`, shared with the replication client that openraft creates next. Tasks from
        // earlier terms keep the old one.
        self.reversions.insert(target, Arc::default());
        Client {
            is_for_heartbeats: true,
            ..self.new_client(target, node).await
        }
    }
}

/// openraft's client for one peer.
#[derive(Debug)]
pub(crate) struct Client {
    link: PeerLink,
    survey: LogProbe,
    vote_guard: Arc<VoteGuard>,
    tie_break: Arc<TieBreak>,
    reversion: Arc<LogReversion>,
    is_for_heartbeats: bool,
}

impl Client {
    /// Returns the responses to a stream of append requests. When openraft probes for the end of a follower's log, the
    /// stream has only that one request.
    async fn answers<S>(
        &mut self,
        mut input: S,
    ) -> BoxStream<'_, Result<StreamAppendResult<TypeConfig>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let Some(first) = input.next().await else {
            return stream::empty().boxed();
        };
        if let Some(covered) = self.survey.covers(&self.link, &first).await.transpose() {
            return stream::iter([covered.map(|last| Ok(Some(last)))]).boxed();
        }
        let pipeline = Pipeline::new(self.link.clone(), stream::iter([first]).chain(input));
        let answers = pipeline.into_stream().inspect(|answer| {
            if let Ok(Err(StreamAppendError::Conflict(entry))) = answer {
                self.survey.lacks(*entry);
            }
        });
        answers.boxed()
    }
}

/// One group's link to one peer.
#[derive(Debug, Clone)]
pub(crate) struct PeerLink {
    pub(crate) shard: ShardId,
    pub(crate) target: NodeId,
    pub(crate) journal: Journal,
    pub(crate) peers: Arc<dyn Peers>,
    leader_lease: Arc<LeaderLease>,
    pub(crate) batching: Arc<FollowerBatching>,
    pub(crate) response_timeout: Duration,
}

impl PeerLink {
    /// Records a follower's response as a lease grant for `term`, counted from `sent`. A conflict is a grant too,
    /// because a follower checks the entries only after it has accepted the leader.
    pub(crate) fn record_grant(
        &self,
        term: u64,
        sent: LeaseTime,
        answer: &AppendEntriesResponse<TypeConfig>,
    ) {
        match answer {
            AppendEntriesResponse::Success
            | AppendEntriesResponse::PartialSuccess(_)
            | AppendEntriesResponse::Conflict => {
                // If the peer's lease duration is unknown, this node's own applies, because the lease check takes
                // the shorter of the two.
                let lease = self.peers.lease(self.target).unwrap_or(Duration::MAX);
                let promise = LeaseGrant { sent, lease };
                self.leader_lease.record_grant(term, self.target, promise);
            }
            AppendEntriesResponse::HigherVote(_) => {}
        }
    }

    /// Sends one unpipelined request.
    pub(super) async fn append(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RpcError> {
        let request = wire::append_to_bytes(self.shard, &rpc);
        let (term, sent) = (rpc.vote.leader_id.term, LeaseTime::now(&self.journal));
        let answer = self
            .ask(CallKind::Append, request, self.response_timeout)
            .await?;
        let answer = wire::append_answer_from_bytes(&answer).map_err(unreadable)?;
        self.record_grant(term, sent, &answer);
        Ok(answer)
    }

    async fn ask(
        &self,
        kind: CallKind,
        request: Result<Bytes, CodecError>,
        timeout: Duration,
    ) -> Result<Bytes, RpcError> {
        let request = request.map_err(unreadable)?;
        self.peers
            .call(self.target, Lane::Raft, kind, request, timeout)
            .await
            .map_err(failed)
    }
}

/// Clears `leader_commit` if it is from a later term than the request, as can happen when a stream outlives
/// its term. The follower would otherwise commit entries that the later leader may have replaced.
fn without_later_commit(
    mut request: AppendEntriesRequest<TypeConfig>,
) -> AppendEntriesRequest<TypeConfig> {
    let term = request.vote.leader_id.term;
    let commit = request.leader_commit;
    request.leader_commit = commit.filter(|commit| **commit.committed_leader_id() <= term);
    request
}

/// Converts a call error for openraft, which backs off on `Unreachable`.
pub(crate) fn failed(error: CallError) -> RpcError {
    match error {
        CallError::NotSent { .. } | CallError::Busy { .. } | CallError::Refused(_) => {
            RPCError::Unreachable(Unreachable::new(&error))
        }
        CallError::Unknown { .. } => RPCError::Network(NetworkError::new(&error)),
    }
}

pub(crate) fn unreadable(error: CodecError) -> RpcError {
    RPCError::Unreachable(Unreachable::new(&error))
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RpcError> {
        self.link.append(rpc).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<StreamAppendResult<TypeConfig>, RpcError>>, RpcError>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let input = input.map(without_later_commit);
        let reversion = Arc::clone(&self.reversion);
        let answers = if self.is_for_heartbeats {
            // Use openraft's shorter timeout: the next heartbeat is not sent until this one ends, and must reach
            // the follower before the lease expires.
            self.link.response_timeout = option.hard_ttl();
            let answers = self.answers(input).flatten_stream();
            answers.map(move |answer| reversion.divert(answer)).boxed()
        } else if let Some(entry) = reversion.take() {
            self.survey.lacks(entry);
            stream::iter([Ok(Err(StreamAppendError::Conflict(entry)))]).boxed()
        } else {
            let answers = self.answers(input).flatten_stream().boxed();
            reversion.interrupt(answers).boxed()
        };
        Box::pin(std::future::ready(Ok(answers)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let request = wire::vote_ask_to_bytes(self.link.shard, &rpc);
        // Use the same timeout as for appends, because a voter must write its vote to disk before it responds.
        let answer = self
            .link
            .ask(CallKind::Vote, request, self.link.response_timeout)
            .await?;
        wire::vote_answer_from_bytes(&answer).map_err(unreadable)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let held_back = |reason: &str| failed(CallError::Refused(reason.to_owned()));
        self.tie_break.ask().await;
        self.vote_guard.allows_another().map_err(held_back)?;
        let request = wire::vote_ask_to_bytes(self.link.shard, &rpc);
        let answer = self
            .link
            .ask(CallKind::PreVote, request, option.soft_ttl())
            .await?;
        wire::vote_answer_from_bytes(&answer).map_err(unreadable)
    }

    /// Never needed: the log is never purged, so lagging followers receive entries.
    async fn full_snapshot(
        &mut self,
        _vote: RaftVote,
        _snapshot: SnapshotOf<TypeConfig, Vec<u8>>,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let text = format!(
            "shard {}: a snapshot was requested for node {}, but snapshots are not supported because the full \
             log is always kept; this is a bug",
            self.link.shard, self.link.target
        );
        let error = Unreachable::new(&AnyError::error(text));
        Err(StreamingError::Unreachable(error))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let term = req.from_leader().leader_id.term;
        self.link.leader_lease.revoke_before(term + 1);
        let request = wire::take_over_to_bytes(self.link.shard, &req);
        let answer = self
            .link
            .ask(CallKind::TakeOver, request, self.link.response_timeout)
            .await?;
        match wire::take_over_answer_from_bytes(&answer).map_err(unreadable)? {
            None => Ok(Ok(())),
            // An untyped error is enough: openraft only logs the failure and continues.
            Some(reason) => Err(RPCError::Network(NetworkError::new(&AnyError::error(
                reason,
            )))),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_BACKOFF)))
    }
}
