//! Adapts openraft's network calls and errors to the peer transport.
//!
//! Nothing is retried here; openraft retries after `RETRY_BACKOFF`.
//!
//! Invariant: every call sets its own timeout, because openraft waits for a call until it ends.

pub mod follower_batching;
mod pipeline;
pub(super) mod wire;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{AnyError, BasicNode, OptionalSend, RaftNetworkFactory};
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::names::ShardId;
use phalanx_journal::Journal;
use phalanx_net::NodeId;
use phalanx_net::rpc::peers::Peers;
use phalanx_net::rpc::transport::{CallError, CallKind, Lane};
use tokio::sync::watch;

use self::follower_batching::FollowerBatching;
use self::pipeline::Pipeline;
use super::election::lease::{LeaderLease, LeaseGrant, LeaseTime};
use super::election::vote_guard::VoteGuard;
use super::storage::log_store::ShardLog;
use super::storage::types::{RaftVote, TypeConfig};

/// The pause between retries to an unreachable peer. These retries cause no network traffic.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

pub(super) type RpcError = RPCError<TypeConfig>;

/// What the clients of one shard's group share.
#[derive(Debug, Clone)]
pub(crate) struct Network {
    shard: ShardId,
    journal: Journal,
    vote_guard: Arc<VoteGuard>,
    peers: Arc<dyn Peers>,
    leader_lease: Arc<LeaderLease>,
    batching: Arc<FollowerBatching>,
    response_timeout: Duration,
    /// Set once the group has stopped, which ends its appends. openraft would wait for their answers.
    pub(crate) has_stopped: watch::Sender<bool>,
}

impl Network {
    pub(crate) fn new(
        shard: ShardId,
        log: &ShardLog,
        peers: Arc<dyn Peers>,
        leader_lease: Arc<LeaderLease>,
        batching: Arc<FollowerBatching>,
        response_timeout: Duration,
    ) -> Self {
        Self {
            shard,
            journal: log.journal.clone(),
            vote_guard: Arc::clone(&log.vote_guard),
            peers,
            leader_lease,
            batching,
            response_timeout,
            has_stopped: watch::Sender::new(false),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: NodeId, _node: &BasicNode) -> Client {
        Client {
            network: self.clone(),
            target,
            is_for_heartbeats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &BasicNode) -> Client {
        Client {
            is_for_heartbeats: true,
            ..self.new_client(target, node).await
        }
    }
}

/// One group's client for one peer.
#[derive(Debug)]
pub(crate) struct Client {
    network: Network,
    target: NodeId,
    is_for_heartbeats: bool,
}

impl Client {
    /// Records the follower's response as a lease grant for `term`, counted from `sent`.
    fn record_grant(&self, term: u64, sent: LeaseTime) {
        // If the peer's lease duration is unknown, this node's own applies, because the lease check takes the shorter
        // of the two.
        let lease = self.network.peers.lease(self.target);
        let lease = lease.unwrap_or(Duration::MAX);
        let grant = LeaseGrant { sent, lease };
        self.network
            .leader_lease
            .record_grant(term, self.target, grant);
    }

    async fn ask(
        &self,
        kind: CallKind,
        request: Result<Bytes, CodecError>,
        timeout: Duration,
    ) -> Result<Bytes, RpcError> {
        let request = request.map_err(unreadable)?;
        self.network
            .peers
            .call(self.target, Lane::Raft, kind, request, timeout)
            .await
            .map_err(failed)
    }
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

impl NetStreamAppend<TypeConfig> for Client {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.is_for_heartbeats {
            // Use openraft's shorter timeout: the next heartbeat is not sent until this one ends, and must reach
            // the follower before the lease expires.
            self.network.response_timeout = option.hard_ttl();
        }
        let mut has_stopped = self.network.has_stopped.subscribe();
        let stop = async move { has_stopped.wait_for(|it| *it).await.is_ok() };
        let answers = Pipeline::new(self, input).into_stream();
        let answers = answers.take_until(stop).boxed();
        Box::pin(std::future::ready(Ok(answers)))
    }
}

impl NetVote<TypeConfig> for Client {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        // A leader whose transfer has timed out campaigns again, and its followers vote for it within its lease.
        self.network
            .leader_lease
            .revoke_before(rpc.vote.leader_id.term);
        let request = wire::vote_ask_to_bytes(self.network.shard, &rpc);
        // Use the same timeout as for appends, because a voter must write its vote to disk before it responds.
        let answer = self
            .ask(CallKind::Vote, request, self.network.response_timeout)
            .await?;
        wire::vote_answer_from_bytes(&answer).map_err(unreadable)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let held_back = |reason: &str| failed(CallError::Refused(reason.to_owned()));
        self.network
            .vote_guard
            .allows_another()
            .map_err(held_back)?;
        let request = wire::vote_ask_to_bytes(self.network.shard, &rpc);
        let answer = self
            .ask(CallKind::PreVote, request, option.soft_ttl())
            .await?;
        wire::vote_answer_from_bytes(&answer).map_err(unreadable)
    }
}

impl NetSnapshot<TypeConfig> for Client {
    type SnapshotData = Vec<u8>;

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
            self.network.shard, self.target
        );
        let error = Unreachable::new(&AnyError::error(text));
        Err(StreamingError::Unreachable(error))
    }
}

impl NetTransferLeader<TypeConfig> for Client {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let term = req.from_leader().leader_id.term;
        self.network.leader_lease.revoke_before(term + 1);
        let request = wire::take_over_to_bytes(self.network.shard, &req);
        let answer = self
            .ask(CallKind::TakeOver, request, self.network.response_timeout)
            .await?;
        match wire::take_over_answer_from_bytes(&answer).map_err(unreadable)? {
            None => Ok(Ok(())),
            // An untyped error is enough: openraft only logs the failure and continues.
            Some(reason) => Err(RPCError::Network(NetworkError::new(&AnyError::error(
                reason,
            )))),
        }
    }
}

impl NetBackoff<TypeConfig> for Client {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_BACKOFF)))
    }
}
