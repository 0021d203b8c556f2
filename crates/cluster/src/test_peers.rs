//! Fake peers for unit tests. They support `call`, but not `begin`.

use std::fmt::Debug;
pub(crate) use std::time::Duration;

pub(crate) use bytes::Bytes;
pub(crate) use phalanx_actors::replay::ports::BoxFuture;
pub(crate) use phalanx_net::NodeId;
pub(crate) use phalanx_net::handshake::peer_addresses::PeerAddresses;
pub(crate) use phalanx_net::rpc::peers::Peers;
pub(crate) use phalanx_net::rpc::transport::{CallError, CallKind, Lane, PeerState, Pending};

/// A fake peer's behaviour.
pub(crate) trait Answering: Debug + Send + Sync + 'static {
    /// The other nodes, in ascending order.
    fn members(&self) -> Vec<NodeId>;

    /// Whether the peer is unreachable.
    fn is_away(&self, _peer: NodeId) -> bool {
        false
    }

    /// How long the peer has been unreachable.
    fn away_for(&self, _peer: NodeId) -> Duration {
        Duration::ZERO
    }

    /// See [`Peers::follow`].
    fn is_told(&self, _contacts: &PeerAddresses) {}

    /// See [`Peers::call`].
    fn answer(
        &self,
        to: NodeId,
        lane: Lane,
        kind: CallKind,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, CallError>>;
}

/// Implements [`Peers`] for an [`Answering`] type. The orphan rule forbids a blanket impl.
macro_rules! impl_peers {
    ($type:ty) => {
        const _: () = {
            use $crate::test_peers::*;

            impl Peers for $type {
                fn peers(&self) -> Vec<NodeId> {
                    self.members()
                }

                fn state(&self, peer: NodeId) -> Option<PeerState> {
                    let known = self.members().contains(&peer);
                    known.then(|| match self.is_away(peer) {
                        true => PeerState::Unreachable {
                            since: std::time::Instant::now() - self.away_for(peer),
                            reason: "away".to_owned(),
                        },
                        false => PeerState::Connected,
                    })
                }

                fn follow(&self, contacts: &PeerAddresses) {
                    self.is_told(contacts);
                }

                fn begin(
                    &self,
                    to: NodeId,
                    _lane: Lane,
                    _kind: CallKind,
                    _request: Bytes,
                    _timeout: Duration,
                ) -> Result<Pending, CallError> {
                    let reason = "not in this test".to_owned();
                    Err(CallError::NotSent { to, reason })
                }

                fn call(
                    &self,
                    to: NodeId,
                    lane: Lane,
                    kind: CallKind,
                    request: Bytes,
                    timeout: Duration,
                ) -> BoxFuture<'_, Result<Bytes, CallError>> {
                    self.answer(to, lane, kind, request, timeout)
                }
            }
        };
    };
}

pub(crate) use impl_peers;
