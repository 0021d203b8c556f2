//! Handles requests that other nodes forward to this one.
//!
//! It serves those it can in the requested term, forwards those that may be forwarded, and answers
//! "not here" to the rest. It never retries: that is up to the node that received the request from
//! the client.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::names::ShardId;
use phalanx_actors::request::{Answer, EventView, FailureKind};
use phalanx_actors::runtime::admission::Charge;
use phalanx_net::NodeId;
use phalanx_net::leader_cache::LeaderHint;
use phalanx_net::rpc::transport::CallError;
use tokio::time::Instant;

use super::forwarding::{TERM_START_TIMEOUT, superseded};
use super::versions::too_old;
use super::{Cluster, Router};
use crate::protocol::{self, Operation, OperationResult, Reply, RequestError, RequestHeader};

/// Why a forwarded request gets no response. The peer receives the text.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error(transparent)]
    Wire(#[from] protocol::WireError),
    #[error("this node is not a member of a multi-node cluster")]
    NotClustered,
    /// The reason of the node to which the request was passed on.
    #[error("{0}")]
    Refused(String),
}

/// A large state on its way to another node; it counts here until the connection has taken it.
struct Charged {
    message: Bytes,
    _charge: Arc<Charge>,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}

/// How a question is dealt with.
enum Way {
    /// It is answered here.
    Here,
    /// This node leads in the term and is about to serve.
    Soon,
    /// It goes to another node.
    On(NodeId),
    /// It is none of ours.
    None,
}

impl Router {
    /// Answers a question of another node. The transport drops it when nobody waits for the answer any more.
    pub(crate) async fn receive(
        &self,
        from: NodeId,
        request: Bytes,
    ) -> Result<Bytes, ReceiveError> {
        let (heading, asked) = protocol::decode_operation(&request)?;
        let Some(cluster) = &self.0.cluster else {
            return Err(ReceiveError::NotClustered);
        };
        let deadline = Instant::now() + heading.time_left;
        let shard = heading.stream.shard(self.shards());
        let mut way = self.way(cluster, from, shard, &heading, &asked);
        if matches!(way, Way::Soon) {
            Box::pin(self.wait_until_serving(cluster, shard, &heading, &asked)).await;
            // A later attempt at this command may have been decided during the wait. To keep their order, this
            // one is refused and its sender retries.
            way = if asked.borrowed().stores() {
                Way::None
            } else {
                self.way(cluster, from, shard, &heading, &asked)
            };
        }
        let said = match way {
            Way::Here => {
                let question = asked.borrowed();
                let term = question.stores().then_some(heading.term);
                self.here_while_heard(cluster, &heading.stream, question, term)
                    .await
            }
            Way::On(node) => {
                let left = deadline.saturating_duration_since(Instant::now());
                let handed = self.hand_on(cluster, node, heading, &asked, left);
                return Box::pin(handed).await;
            }
            Way::Soon | Way::None => Ok(not_here(cluster, shard)),
        };
        let charge = match &said {
            Ok(Reply::Answer(Answer::State(view))) => view.charge.clone(),
            Ok(Reply::Compared(compared)) => compared.after.charge.clone(),
            _ => None,
        };
        let message = self.fitting(said, cluster.limits.answer_bytes)?;
        Ok(match charge {
            Some(charge) => Bytes::from_owner(Charged {
                message,
                _charge: charge,
            }),
            None => message,
        })
    }

    /// Writes an answer so that it fits into a message. One that does not would end the connection,
    /// and every other call on it.
    fn fitting(&self, mut said: OperationResult, most: usize) -> Result<Bytes, ReceiveError> {
        let reason = match self.written(&said) {
            Ok(message) if message.len() <= most => return Ok(message),
            Ok(message) => format!(
                "the response has {} bytes; transport.max_message_bytes allows {most} between \
                 nodes",
                message.len()
            ),
            Err(error) => error.to_string(),
        };
        phalanx_base::warn!(%reason, "a response is too long to send to another node");
        let Some(results) = said.as_mut().ok().and_then(Reply::results_mut) else {
            return self.written(&Err(RequestError::new(FailureKind::Internal, reason)));
        };
        // It is stored, so it is answered: without the events' data, which the client may read.
        let bare = |event: &EventView| EventView {
            data: None,
            ..event.clone()
        };
        for accepted in results {
            accepted.events = accepted.events.iter().map(bare).collect();
        }
        let message = self.written(&said)?;
        if message.len() <= most {
            return Ok(message);
        }
        self.written(&Err(RequestError::new(FailureKind::OutcomeUnknown, reason)))
    }

    fn written(&self, said: &OperationResult) -> Result<Bytes, ReceiveError> {
        Ok(protocol::encode_result(self.node_id(), said)?)
    }

    fn way(
        &self,
        cluster: &Cluster,
        from: NodeId,
        shard: ShardId,
        heading: &RequestHeader,
        asked: &Operation,
    ) -> Way {
        let any_term = !asked.borrowed().stores();
        let serving = self.0.model.serving_term(shard);
        if serving.is_some_and(|term| any_term || term == heading.term) {
            return if cluster.can_answer(self.node_id(), shard, !any_term) {
                Way::Here
            } else {
                Way::None
            };
        }
        match cluster.leaders.known(shard).led() {
            Some(LeaderHint { node, term }) if term == heading.term || any_term => {
                if node == self.node_id() {
                    Way::Soon
                } else if heading.hops > 0 && node != from && cluster.reaches(node) {
                    Way::On(node)
                } else {
                    Way::None
                }
            }
            Some(_) | None => Way::None,
        }
    }

    async fn wait_until_serving(
        &self,
        cluster: &Cluster,
        shard: ShardId,
        heading: &RequestHeader,
        asked: &Operation,
    ) {
        let weight = asked.borrowed().weight();
        let Ok(_permit) = self.0.model.admit_elsewhere(&heading.stream, weight) else {
            return;
        };
        let Some(mut news) = cluster.leaders.watch(shard) else {
            return;
        };
        let term = cluster.leaders.known(shard).term;
        tokio::select! {
            () = self.0.model.began(shard, term) => {}
            () = superseded(term, &mut news) => {}
            () = tokio::time::sleep(heading.time_left.min(TERM_START_TIMEOUT)) => {}
        }
    }

    /// Hands a question to the leader on behalf of a node that cannot reach it.
    async fn hand_on(
        &self,
        cluster: &Cluster,
        to: NodeId,
        heading: RequestHeader,
        asked: &Operation,
        left: Duration,
    ) -> Result<Bytes, ReceiveError> {
        let question = asked.borrowed();
        if let Some(reason) = too_old(cluster, to, &heading.stream, question) {
            let said = Err(RequestError::new(FailureKind::NoLeader, reason));
            return self.written(&said);
        }
        let admitted = self
            .0
            .model
            .admit_elsewhere(&heading.stream, question.weight());
        let _permit = match admitted {
            Ok(permit) => permit,
            Err(failure) => {
                let said = Err(failure.into());
                return self.written(&said);
            }
        };
        let shard = heading.stream.shard(self.shards());
        let heading = RequestHeader {
            hops: heading.hops.saturating_sub(1),
            time_left: left,
            ..heading
        };
        let message = protocol::encode_operation(&heading, question)?;
        let call = cluster
            .peers
            .call(to, question.lane(), question.kind(), message, left);
        let said = match call.await {
            Ok(bytes) => return Ok(bytes),
            Err(CallError::NotSent { .. } | CallError::Busy { .. }) => Ok(not_here(cluster, shard)),
            Err(error @ CallError::Unknown { .. }) if question.stores() => Err(RequestError::new(
                FailureKind::OutcomeUnknown,
                error.to_string(),
            )),
            Err(error @ CallError::Unknown { .. }) => {
                Err(RequestError::new(FailureKind::NoLeader, error.to_string()))
            }
            Err(CallError::Refused(reason)) => return Err(ReceiveError::Refused(reason)),
        };
        self.written(&said)
    }
}

fn not_here(cluster: &Cluster, shard: ShardId) -> Reply {
    let known = cluster.leaders.known(shard);
    let reason = match known.leader {
        Some(node) => format!(
            "node {node} was elected for shard {shard} in term {}, but does not serve it or is out of reach; \
             GET /v1/shards shows whether a majority follows it",
            known.term
        ),
        None => format!("no leader of shard {shard} is known in term {}", known.term),
    };
    Reply::NotHere {
        leader: known.led(),
        reason,
    }
}
