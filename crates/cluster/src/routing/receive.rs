//! Handles requests that other nodes forward to this one.
//!
//! This node serves a request if it leads the shard (for a write, in the requested term). Otherwise it relays the
//! request to the leader if that is allowed, or else answers "not here". It never retries: that is up to the node that
//! received the request from the client.

use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::names::ShardId;
use phalanx_actors::request::Reservation;
use phalanx_actors::request::{Answer, EventView, Failure, FailureKind};
use phalanx_net::NodeId;
use phalanx_net::leader_cache::LeaderHint;
use phalanx_net::rpc::transport::CallError;
use tokio::time::Instant;

use super::forwarding::{TERM_START_TIMEOUT, superseded};
use super::{Cluster, Router};
use crate::protocol::{self, Operation, OperationResult, Reply, RequestHeader};

/// Why a forwarded request is refused instead of answered. The sender receives the error's message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error(transparent)]
    Wire(#[from] protocol::WireError),
    #[error(
        "this node cannot handle forwarded requests, because it is not a member of a multi-node cluster"
    )]
    NotClustered,
    /// The next node's reason for refusing the relayed request.
    #[error("{0}")]
    Refused(String),
}

/// A large response, which counts against this node's memory budget until the connection drops it.
struct Charged {
    message: Bytes,
    _charge: Reservation,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}

enum Route {
    /// Serve it locally.
    Here,
    /// This node was elected in the request's term, and is about to start serving the shard.
    Soon,
    /// Relay it to this leader.
    Relay(NodeId),
    /// Reply that this node does not serve the shard.
    None,
}

impl Router {
    /// Handles a forwarded request. The transport drops the future once the caller stops waiting.
    pub(crate) async fn receive(
        &self,
        from: NodeId,
        request: Bytes,
    ) -> Result<Bytes, ReceiveError> {
        let (header, received) = protocol::decode_operation(&request)?;
        let Some(cluster) = &self.0.cluster else {
            return Err(ReceiveError::NotClustered);
        };
        let deadline = Instant::now() + header.time_left;
        let shard = header.stream.shard_in(self.layout());
        let mut route = self.route(cluster, from, shard, &header, &received);
        if matches!(route, Route::Soon) {
            Box::pin(self.wait_until_serving(cluster, shard, &header, &received)).await;
            // A later attempt at the same write may have been decided during the wait, and attempts must be
            // decided in order. So refuse a write, and let its sender retry.
            route = if received.borrowed().stores() {
                Route::None
            } else {
                self.route(cluster, from, shard, &header, &received)
            };
        }
        let result = match route {
            Route::Here => {
                let operation = received.borrowed();
                let term = operation.stores().then_some(header.term);
                self.here_unless_cut_off(cluster, &header.stream, operation, term)
                    .await
            }
            Route::Relay(node) => {
                let left = deadline.saturating_duration_since(Instant::now());
                let relayed = self.relay(cluster, node, header, &received, left);
                return Box::pin(relayed).await;
            }
            Route::Soon | Route::None => Ok(not_here(cluster, shard)),
        };
        let charge = match &result {
            Ok(Reply::Answer(Answer::State(view))) => view.charge.clone(),
            Ok(Reply::Compared(compared)) => compared.after.charge.clone(),
            _ => None,
        };
        let message = self.encode_within(result, cluster.limits.answer_bytes)?;
        Ok(match charge {
            Some(charge) => Bytes::from_owner(Charged {
                message,
                _charge: charge,
            }),
            None => message,
        })
    }

    /// Encodes a result within the size limit. An oversized message would close the connection and fail its other
    /// calls.
    fn encode_within(
        &self,
        mut result: OperationResult,
        max_bytes: usize,
    ) -> Result<Bytes, ReceiveError> {
        let reason = match self.encode(&result) {
            Ok(message) if message.len() <= max_bytes => return Ok(message),
            Ok(message) => format!(
                "the response has {} bytes; transport.max_message_bytes allows {max_bytes} between \
                 nodes",
                message.len()
            ),
            Err(error) => error.to_string(),
        };
        phalanx_base::warn!(%reason, "a response is too long to send to another node");
        let Some(results) = result.as_mut().ok().and_then(Reply::results_mut) else {
            return self.encode(&Err(Failure::new(FailureKind::Internal, reason)));
        };
        // The write is stored, so acknowledge it without the events' data, which the client can read later.
        let bare = |event: &EventView| EventView {
            data: None,
            ..event.clone()
        };
        for accepted in results {
            accepted.events = accepted.events.iter().map(bare).collect();
        }
        let message = self.encode(&result)?;
        if message.len() <= max_bytes {
            return Ok(message);
        }
        self.encode(&Err(Failure::new(FailureKind::OutcomeUnknown, reason)))
    }

    fn encode(&self, result: &OperationResult) -> Result<Bytes, ReceiveError> {
        Ok(protocol::encode_result(self.node_id(), result)?)
    }

    fn route(
        &self,
        cluster: &Cluster,
        from: NodeId,
        shard: ShardId,
        header: &RequestHeader,
        received: &Operation,
    ) -> Route {
        let any_term = !received.borrowed().stores();
        let serving = self.0.model.serving_term(shard);
        if serving.is_some_and(|term| any_term || term == header.term) {
            return if cluster.can_answer(self.node_id(), shard, !any_term) {
                Route::Here
            } else {
                Route::None
            };
        }
        match cluster.leaders.known(shard).led() {
            Some(LeaderHint { node, term }) if term == header.term || any_term => {
                if node == self.node_id() {
                    Route::Soon
                } else if header.hops > 0 && node != from && cluster.reaches(node) {
                    Route::Relay(node)
                } else {
                    Route::None
                }
            }
            Some(_) | None => Route::None,
        }
    }

    async fn wait_until_serving(
        &self,
        cluster: &Cluster,
        shard: ShardId,
        header: &RequestHeader,
        received: &Operation,
    ) {
        let Ok(_permit) = self.admit_elsewhere(&header.stream, received.borrowed()) else {
            return;
        };
        let Some(mut news) = cluster.leaders.watch(shard) else {
            return;
        };
        let term = cluster.leaders.known(shard).term;
        tokio::select! {
            () = self.0.model.began(shard, term) => {}
            () = superseded(term, &mut news) => {}
            () = tokio::time::sleep(header.time_left.min(TERM_START_TIMEOUT)) => {}
        }
    }

    /// Relays a request to the leader for a node that cannot reach it.
    async fn relay(
        &self,
        cluster: &Cluster,
        to: NodeId,
        header: RequestHeader,
        received: &Operation,
        left: Duration,
    ) -> Result<Bytes, ReceiveError> {
        let operation = received.borrowed();
        let _permit = match self.admit_elsewhere(&header.stream, operation) {
            Ok(permit) => permit,
            Err(failure) => return self.encode(&Err(failure)),
        };
        let shard = header.stream.shard_in(self.layout());
        let header = RequestHeader {
            hops: header.hops.saturating_sub(1),
            time_left: left,
            ..header
        };
        let message = protocol::encode_operation(&header, operation)?;
        let call = cluster
            .peers
            .call(to, operation.lane(), operation.kind(), message, left);
        let result = match call.await {
            Ok(bytes) => return Ok(bytes),
            Err(CallError::NotSent { .. } | CallError::Busy { .. }) => Ok(not_here(cluster, shard)),
            Err(error @ CallError::Unknown { .. }) if operation.stores() => {
                Err(Failure::new(FailureKind::OutcomeUnknown, error.to_string()))
            }
            Err(error @ CallError::Unknown { .. }) => {
                Err(Failure::new(FailureKind::NoLeader, error.to_string()))
            }
            Err(CallError::Refused(reason)) => return Err(ReceiveError::Refused(reason)),
        };
        self.encode(&result)
    }
}

fn not_here(cluster: &Cluster, shard: ShardId) -> Reply {
    let known = cluster.leaders.known(shard);
    let reason = match known.leader {
        Some(node) => format!(
            "node {node} was elected for shard {shard} in term {}, but is not serving the shard or is unreachable; \
             GET /v1/shards shows whether a majority follows that node",
            known.term
        ),
        None => format!("no leader of shard {shard} is known in term {}", known.term),
    };
    Reply::NotHere {
        leader: known.led(),
        reason,
    }
}
