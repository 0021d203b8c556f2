//! Asks members which views they must still rebuild for a purge. The answers only tell the operator what the purge is
//! waiting for; they never decide whether it is complete.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use phalanx_actors::names::ShardId;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_answers::erasure::Obstacle;
use phalanx_cluster::routing::calls::{Replying, ServiceCall as _};
use phalanx_cluster::routing::{LeaderService, Router};
use phalanx_net::NodeId;

use super::ViewStores;
use super::protocol::RebuildsCall;

const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

/// For each view, the members in `waiting_for` that must still rebuild it. Omits unresponsive members.
pub async fn views_to_rebuild(
    router: &Router,
    waiting_for: &[Obstacle],
    within: Duration,
) -> BTreeMap<String, BTreeSet<NodeId>> {
    let mut calls = Vec::new();
    for obstacle in waiting_for {
        if let Obstacle::Node(node) = *obstacle {
            let names = router.ask_member(node, 0, RebuildsCall::List, within.min(MEMBER_TIMEOUT));
            calls.push(async move { (node, names.await.unwrap_or_default()) });
        }
    }
    let mut views = BTreeMap::<String, BTreeSet<NodeId>>::new();
    for (node, names) in join_all(calls).await {
        for name in names {
            views.entry(name).or_default().insert(node);
        }
    }
    views
}

/// Serves `RebuildsCall` for this member. The shard that the call names is ignored.
#[derive(Debug)]
pub(super) struct Rebuilds(pub(super) Arc<dyn ViewStores>);

impl LeaderService for Rebuilds {
    fn call(&self, leadership: Leadership, request: Bytes) -> Replying<'_> {
        self.call_member(leadership.shard(), request)
    }

    fn call_member(&self, _: ShardId, request: Bytes) -> Replying<'_> {
        Box::pin(async move {
            let RebuildsCall::List(reply) = RebuildsCall::decode(&request)?;
            reply.with(self.0.awaiting_rebuild().await)
        })
    }
}
