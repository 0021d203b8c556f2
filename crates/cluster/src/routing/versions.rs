//! Finds the requests that a member on an older release cannot serve.

use std::time::Duration;

use phalanx_actors::Aggregate as _;
use phalanx_actors::format::erasure::ERASE_COMMAND;
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_net::NodeId;
use phalanx_net::handshake::{
    PROTOCOL_WITH_FORMAT_2, PROTOCOL_WITH_FORMAT_3, PROTOCOL_WITH_WIDE_IDS,
};
use tokio::time::Instant;

use super::forwarding::FORMAT_GATE_WAIT;
use super::{Cluster, Router};
use crate::membership::members::Members;
use crate::protocol::OperationRef;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Router {
    /// [`Self::accepts_format`] for format 3.
    #[doc(hidden)]
    pub async fn accepts_format_3(&self) -> bool {
        self.accepts_format(3).await
    }

    /// Whether every member is known to support this data format. In a new cluster, first waits briefly for the
    /// members' supported formats to become known.
    #[doc(hidden)]
    pub async fn accepts_format(&self, format: u32) -> bool {
        let deadline = Instant::now() + FORMAT_GATE_WAIT;
        while self.0.model.accepted_format() < 2 && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.0.model.accepted_format() >= format
    }

    /// Like [`Self::accepts_format`], but never waits.
    #[doc(hidden)]
    #[must_use]
    pub fn accepts_format_now(&self, format: u32) -> bool {
        self.0.model.accepted_format() >= format
    }

    /// Fails unless [`Self::accepts_format`] is true. `what` names the feature in the error message.
    ///
    /// # Errors
    /// [`FailureKind::NotReady`].
    #[doc(hidden)]
    pub async fn require_format(&self, format: u32, what: &str) -> Result<(), Failure> {
        self.accepts_format(format).await;
        self.0.model.require_format(format, what)
    }

    /// Refuses an id with a partition while a member is known to run a release without partitions.
    ///
    /// # Errors
    /// [`FailureKind::NotReady`], which names that member.
    pub(crate) fn check_id(&self, stream: &StreamName) -> Result<(), Failure> {
        match stream.partition() {
            Some(_) => self.refuse_if_member_predates_format_3("`!` in an id"),
            None => Ok(()),
        }
    }

    /// Like [`Self::check_id`], but also refuses transactions and erasures while a member is too old. The leader
    /// would refuse them too, but only after a wait, and without naming the member.
    pub(super) fn check_members(
        &self,
        stream: &StreamName,
        operation: OperationRef<'_>,
    ) -> Result<(), Failure> {
        match operation {
            OperationRef::Transaction(_) => self.refuse_if_member_predates_format_3("transactions"),
            OperationRef::Command(it) if it.is_internal && it.request.command == ERASE_COMMAND => {
                self.refuse_if_member_predates_format_3("erasures")
            }
            _ => self.check_id(stream),
        }
    }

    /// Whether a member is known to run a release without module support. If so, no module can have been deployed.
    #[doc(hidden)]
    #[must_use]
    pub fn predates_modules(&self) -> bool {
        self.refuse_if_member_predates_format_3("modules").is_err()
    }

    fn refuse_if_member_predates_format_3(&self, what: &str) -> Result<(), Failure> {
        // Check the peers only until all members accept data format 3. After that, an older protocol version in the
        // cache can only be stale.
        let is_closed = self.0.model.accepted_format() < 3;
        let Some(Cluster { peers, .. }) = self.0.cluster.as_ref().filter(|_| is_closed) else {
            return Ok(());
        };
        let is_older = |node: &NodeId| peers.protocol(*node) < PROTOCOL_WITH_FORMAT_3;
        let Some(node) = peers.peers().into_iter().find(is_older) else {
            return Ok(());
        };
        let detail = format!(
            "node {node} runs a release that does not accept {what}. Upgrade that node; nothing was stored"
        );
        Err(Failure::new(FailureKind::NotReady, detail))
    }
}

/// Returns an error message if node `to` runs a release that is too old for the operation, or for a stream id with a
/// partition.
pub(crate) fn too_old(
    cluster: &Cluster,
    to: NodeId,
    stream: &StreamName,
    operation: OperationRef<'_>,
) -> Option<String> {
    let peer_protocol = cluster.peers.protocol(to);
    let needed = match stream.partition() {
        Some(_) => operation.known_since().max(PROTOCOL_WITH_FORMAT_3),
        None => operation.known_since(),
    };
    (peer_protocol < needed).then(|| {
        format!(
            "node {to} must serve this request but speaks version {peer_protocol} of the protocol \
             between nodes; the request needs version {needed}. Upgrade that node"
        )
    })
}

/// Returns an error message if one of `nodes` is too old to accept the characters in the stream's id. That node would
/// treat the stream's records as corrupt, so they must not be stored while it is a member.
pub(crate) fn id_too_new(
    cluster: &Cluster,
    stream: &StreamName,
    nodes: impl FnOnce() -> Vec<NodeId>,
) -> Option<String> {
    if !stream.id().contains(['+', '|', '=']) {
        return None;
    }
    let is_older = |node: &NodeId| cluster.peers.protocol(*node) < PROTOCOL_WITH_WIDE_IDS;
    let node = nodes().into_iter().find(is_older)?;
    Some(format!(
        "node {node} runs a release that does not accept `+`, `|` or `=` in an id. Upgrade that node"
    ))
}

/// Whether the stream has an internal aggregate type that some member is too old to know. Any member might lead the
/// stream's shard.
pub(crate) fn type_too_new(cluster: &Cluster, stream: &StreamName) -> bool {
    let kind = stream.aggregate_type();
    let is_older = |node: NodeId| cluster.peers.protocol(node) < PROTOCOL_WITH_FORMAT_2;
    kind.starts_with('_')
        && kind != Members::TYPE
        && cluster.peers.peers().into_iter().any(is_older)
}
