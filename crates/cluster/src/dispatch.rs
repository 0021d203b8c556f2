//! Dispatches incoming RPCs to the router, the remote readers and the cluster manager.

use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryFutureExt as _;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_net::NodeId;
use phalanx_net::rpc::transport::{CallKind, Service};

use super::manager::ClusterManager;
use super::protocol::leader_calls;
use super::remote::feed::ClusterFeed;
use super::remote::queries::Queries;
use super::remote::streams::ClusterStreams;
use super::routing::Router;

/// Dispatches RPCs from peers to the router, the cluster manager, the feed and the read models.
#[derive(Debug, Clone)]
pub struct Receiver {
    router: Router,
    manager: Arc<ClusterManager>,
    feed: ClusterFeed,
    streams: ClusterStreams,
    queries: Queries,
}

impl Receiver {
    /// Sends forwarded requests to `router`, control-plane calls to the cluster manager, reads of
    /// committed events to `feed` and `streams`, and requests about read models to `queries`.
    #[must_use]
    pub fn new(
        router: Router,
        manager: Arc<ClusterManager>,
        feed: ClusterFeed,
        streams: ClusterStreams,
        queries: Queries,
    ) -> Self {
        Self {
            router,
            manager,
            feed,
            streams,
            queries,
        }
    }
}

/// Boxes `answer` and converts its error to a string, because the transport carries errors as text.
fn as_text<E: Display + 'static>(
    answer: impl Future<Output = Result<Bytes, E>> + Send + 'static,
) -> BoxFuture<'static, Result<Bytes, String>> {
    Box::pin(answer.map_err(|error| error.to_string()))
}

impl Service for Receiver {
    fn handle(
        &self,
        from: NodeId,
        kind: CallKind,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        match kind {
            CallKind::Command | CallKind::Read | CallKind::History | CallKind::Past => {
                let router = self.router.clone();
                as_text(async move { router.receive(from, request).await })
            }
            CallKind::Status
            | CallKind::Transfer
            | CallKind::Drain
            | CallKind::Undrain
            | CallKind::Ping
            | CallKind::Relay
            | CallKind::Reshape => {
                let manager = Arc::clone(&self.manager);
                Box::pin(async move { manager.receive(from, kind, &request).await })
            }
            CallKind::Copies | CallKind::Records => as_text(self.feed.receive(kind, &request)),
            CallKind::Stream => as_text(self.streams.receive(&request)),
            CallKind::Query if leader_calls::is_call(&request) => {
                let router = self.router.clone();
                Box::pin(async move { Ok(router.receive_leader_call(&request).await) })
            }
            CallKind::Query => as_text(self.queries.receive(&request)),
            CallKind::Vote | CallKind::PreVote | CallKind::Append | CallKind::TakeOver => Box::pin(
                std::future::ready(Err(format!("the router does not handle {kind:?} calls"))),
            ),
        }
    }
}
