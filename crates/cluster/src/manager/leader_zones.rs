//! Agrees on `cluster.leader_zones`. Balancers with different values would pass leaders back and forth, so each
//! queries the other members and uses the most common value.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use phalanx_actors::names::ShardId;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_net::NodeId;
use serde::{Deserialize, Serialize};

use super::local_node::{LocalNode, STATUS_TIMEOUT};
use super::rebalancer::most_common;
use crate::routing::calls::{Bincode, Reply, Replying, ServiceCall};
use crate::routing::{LeaderService, Router};

/// Each member's rank by zone preference; 0 is best.
#[derive(Debug, Default)]
pub(super) struct Ranks(BTreeMap<NodeId, usize>);

impl Ranks {
    pub(super) fn of(&self, node: NodeId) -> usize {
        self.0.get(&node).copied().unwrap_or(usize::MAX)
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Call(Reply<Vec<String>>);

impl ServiceCall for Call {
    const SERVICE: &'static str = "leader-zones";
    type Codec = Bincode;
}

/// This node's `cluster.leader_zones`, served to peers until dropped.
#[derive(Debug)]
pub(super) struct LeaderZones {
    router: Router,
    own: Vec<String>,
}

impl LeaderZones {
    pub(super) fn serve(router: &Router, own: Vec<String>) -> Arc<Self> {
        let zones = Arc::new(Self {
            router: router.clone(),
            own,
        });
        router.serve_leader_calls(Call::SERVICE, Arc::<Self>::downgrade(&zones));
        zones
    }

    /// Ranks the members by zone; `None` if a reachable member did not answer.
    pub(super) async fn ranks(&self, node: &LocalNode) -> Option<Ranks> {
        let zones = node.zones();
        let distinct: BTreeSet<&String> = zones.values().collect();
        if distinct.len() < 2 {
            return Some(Ranks::default());
        }
        let mut peers = node.member_ids();
        peers.retain(|id| *id != node.me() && node.reaches(*id));
        let ask = |peer| self.router.ask_member(peer, 0, Call, STATUS_TIMEOUT);
        let values = try_join_all(peers.into_iter().map(ask)).await.ok()?;
        let preferred = most_common(values.iter().chain([&self.own]))?;
        let rank = |(id, zone)| Some((id, preferred.iter().position(|it| *it == zone)?));
        Some(Ranks(zones.into_iter().filter_map(rank).collect()))
    }
}

impl LeaderService for LeaderZones {
    fn call(&self, leadership: Leadership, request: Bytes) -> Replying<'_> {
        self.call_member(leadership.shard(), request)
    }

    fn call_member(&self, _shard: ShardId, request: Bytes) -> Replying<'_> {
        Box::pin(async move { Call::decode(&request)?.0.with(self.own.clone()) })
    }
}
