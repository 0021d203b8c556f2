//! Sends requests to move leaders or replicas, relaying them through a third node when the direct
//! link is down.
//!
//! Only one route is tried, and a relayed request is not relayed again. Invariant: a request is
//! reported as not delivered only if every node on the route knows that it did not arrive.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use phalanx_net::NodeId;
use phalanx_net::rpc::transport::{CallError, CallKind, Lane};
use phalanx_net::status::MoveError;
use serde::de::DeserializeOwned;

use super::local_node::{LocalNode, STATUS_TIMEOUT};
use crate::protocol::{self, Relayed, Unanswered, WireError};

/// The call kinds that can be relayed.
const KINDS: [CallKind; 4] = [
    CallKind::Transfer,
    CallKind::Drain,
    CallKind::Undrain,
    CallKind::Reshape,
];

pub(super) struct Relay {
    node: Arc<LocalNode>,
}

impl Relay {
    pub(super) fn new(node: &Arc<LocalNode>) -> Self {
        Self {
            node: Arc::clone(node),
        }
    }

    /// Sends a request of one of the [`KINDS`] to a node.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        node: NodeId,
        kind: CallKind,
        request: Bytes,
        within: Duration,
    ) -> Result<T, MoveError> {
        let answer = match self.find_relay(node).await {
            None => self.call(node, kind, request, within).await,
            Some(third) => {
                let relayed = Relayed {
                    to: node,
                    kind: kind as u8,
                    within_ms: u32::try_from(within.as_millis()).unwrap_or(u32::MAX),
                    request: request.into(),
                };
                self.call_through(third, &relayed).await
            }
        };
        let answer = answer.and_then(|answer| Ok(protocol::read_housekeeping(&answer)?));
        answer.map_err(|Unanswered { reason, unasked }| MoveError::Unreachable {
            node,
            reason,
            unasked,
        })
    }

    /// Finds a peer that can relay to `node`. `None` if this node reaches `node` directly, or if no peer reaches it.
    async fn find_relay(&self, node: NodeId) -> Option<NodeId> {
        if self.node.reaches(node) {
            return None;
        }
        let others = self.node.peers.peers().into_iter();
        let views =
            join_all(others.map(|peer| self.node.ask_view(peer, protocol::WITHOUT_SHARDS))).await;
        let third = views.into_iter().flatten().find(|view| view.reaches(node));
        third.map(|view| view.node)
    }

    async fn call_through(&self, third: NodeId, relayed: &Relayed) -> Result<Vec<u8>, Unanswered> {
        let request = protocol::housekeeping(relayed)?;
        // Wait longer than the relaying node does, so that its own timeout fires first.
        let within = Duration::from_millis(relayed.within_ms.into()) + STATUS_TIMEOUT;
        let answer = self.call(third, CallKind::Relay, request, within).await?;
        protocol::read_housekeeping(&answer)?
    }

    async fn call(
        &self,
        node: NodeId,
        kind: CallKind,
        request: Bytes,
        within: Duration,
    ) -> Result<Vec<u8>, Unanswered> {
        let call = self
            .node
            .peers
            .call(node, Lane::Command, kind, request, within);
        call.await.map(Vec::from).map_err(|error| Unanswered {
            reason: error.to_string(),
            unasked: matches!(error, CallError::NotSent { .. } | CallError::Busy { .. }),
        })
    }

    pub(super) async fn relay(&self, request: &[u8]) -> Result<Bytes, WireError> {
        let Relayed {
            to,
            kind,
            within_ms,
            request,
        } = protocol::read_housekeeping(request)?;
        let answer = match KINDS.into_iter().find(|known| *known as u8 == kind) {
            Some(kind) => {
                let within = Duration::from_millis(within_ms.into());
                self.call(to, kind, request.into(), within).await
            }
            None => Err(Unanswered {
                reason: format!("calls of kind {kind} cannot be relayed"),
                unasked: true,
            }),
        };
        protocol::housekeeping(&answer)
    }
}

impl From<WireError> for Unanswered {
    fn from(error: WireError) -> Self {
        Self {
            reason: error.to_string(),
            unasked: false,
        }
    }
}
