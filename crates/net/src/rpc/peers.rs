//! The interface through which Raft and the router call other nodes and learn their reachability.
//!
//! The transport implements it; tests and the simulation provide their own implementations.

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::replay::ports::BoxFuture;

use super::transport::{CallError, CallKind, Lane, PeerState, Pending, Transport};
use crate::NodeId;
use crate::handshake::PROTOCOL_MAX;
use crate::handshake::peer_addresses::PeerAddresses;

/// Calls other nodes and reports whether they are reachable.
pub trait Peers: Debug + Send + Sync + 'static {
    /// The other nodes, in ascending order.
    fn peers(&self) -> Vec<NodeId>;

    /// A peer's connection state; `None` for an unknown node.
    fn state(&self, peer: NodeId) -> Option<PeerState>;

    /// The last protocol version negotiated with a peer, if known, even after a disconnect.
    fn protocol(&self, peer: NodeId) -> Option<u32> {
        self.is_connected(peer).then_some(PROTOCOL_MAX)
    }

    /// A peer's lease duration; `None` before the first handshake.
    fn lease(&self, _peer: NodeId) -> Option<Duration> {
        None
    }

    /// A peer's replication factor; `None` before the first handshake.
    fn copies_wanted_by(&self, _peer: NodeId) -> Option<usize> {
        None
    }

    /// Request bytes in flight to a peer on a lane.
    fn backlog(&self, _peer: NodeId, _lane: Lane) -> usize {
        0
    }

    /// Starts a call. Calls on the same lane reach the peer's service in the order in which they were
    /// started, unless the connection is lost in between.
    ///
    /// # Errors
    /// [`CallError::NotSent`] and [`CallError::Busy`].
    fn begin(
        &self,
        to: NodeId,
        lane: Lane,
        kind: CallKind,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Pending, CallError>;

    /// Calls a peer. Safe to cancel: a late response is dropped.
    fn call(
        &self,
        to: NodeId,
        lane: Lane,
        kind: CallKind,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        let begun = self.begin(to, lane, kind, request, timeout);
        Box::pin(async move { begun?.answer().await })
    }

    /// Replaces the set of peers to connect to and accept. An implementation with a fixed set of peers may ignore this.
    fn follow(&self, _contacts: &PeerAddresses) {}

    /// Whether this node has learned that it was removed from the cluster.
    fn is_cast_out(&self) -> bool {
        false
    }

    /// Whether the given peer has ever refused this node for not being a known member.
    fn is_strange_to(&self, _peer: NodeId) -> bool {
        false
    }

    /// Whether a peer has refused this node because the peer's release is too old, and has not connected since.
    fn is_outdated(&self, _peer: NodeId) -> bool {
        false
    }

    /// Whether a node, possibly this one, was refused for an emptied data directory.
    fn is_emptied(&self, _node: NodeId) -> bool {
        false
    }

    /// Returns when this process must exit because peers are connected to a duplicate of this node. Safe to cancel.
    fn displaced(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    /// Whether a peer is connected.
    fn is_connected(&self, peer: NodeId) -> bool {
        matches!(self.state(peer), Some(PeerState::Connected))
    }
}

impl Peers for Transport {
    fn peers(&self) -> Vec<NodeId> {
        Self::peers(self)
    }

    fn state(&self, peer: NodeId) -> Option<PeerState> {
        self.peer_state(peer)
    }

    fn protocol(&self, peer: NodeId) -> Option<u32> {
        self.protocol_of(peer)
    }

    fn backlog(&self, peer: NodeId, lane: Lane) -> usize {
        self.calls(peer, lane).map_or(0, |calls| calls.backlog())
    }

    fn lease(&self, peer: NodeId) -> Option<Duration> {
        self.lease_of(peer)
    }

    fn copies_wanted_by(&self, peer: NodeId) -> Option<usize> {
        Self::copies_wanted_by(self, peer)
    }

    fn begin(
        &self,
        to: NodeId,
        lane: Lane,
        kind: CallKind,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Pending, CallError> {
        Self::begin(self, to, lane, kind, request, timeout)
    }

    fn follow(&self, contacts: &PeerAddresses) {
        Self::follow(self, contacts);
    }

    fn is_cast_out(&self) -> bool {
        Self::is_cast_out(self)
    }

    fn is_strange_to(&self, peer: NodeId) -> bool {
        Self::is_strange_to(self, peer)
    }

    fn is_outdated(&self, peer: NodeId) -> bool {
        Self::is_outdated(self, peer)
    }

    fn is_emptied(&self, node: NodeId) -> bool {
        Self::is_emptied(self, node)
    }

    fn displaced(&self) -> BoxFuture<'_, ()> {
        Box::pin(Self::displaced(self))
    }
}

/// The `Peers` implementation for a single-node cluster. Every call fails as not sent.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoPeers;

impl Peers for NoPeers {
    fn peers(&self) -> Vec<NodeId> {
        Vec::new()
    }

    fn state(&self, _peer: NodeId) -> Option<PeerState> {
        None
    }

    fn begin(
        &self,
        to: NodeId,
        _lane: Lane,
        _kind: CallKind,
        _request: Bytes,
        _timeout: Duration,
    ) -> Result<Pending, CallError> {
        let reason = "this node has no peers".to_owned();
        Err(CallError::NotSent { to, reason })
    }
}
