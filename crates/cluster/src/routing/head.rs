//! Asks a shard's leader for the head position of its log.
//!
//! A historical read acts as a read barrier, and a `ReplicasRequest` then fetches the position.

use std::time::Duration;

use jiff::Timestamp;
use phalanx_actors::Aggregate as _;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::history::At;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_net::NodeId;
use phalanx_net::rpc::transport::{CallKind, Lane};
use tokio::time::Instant;

use super::Router;
use crate::membership::members::Members;
use crate::protocol::{self, ReplicasRequest, ReplicasResponse};

impl Router {
    /// The last position of a shard according to its leader. No node has shown a higher position to a client before
    /// this call.
    ///
    /// # Errors
    /// When no leader is reachable.
    #[doc(hidden)]
    pub async fn head(&self, shard: ShardId, within: Duration) -> Result<u64, Failure> {
        let deadline = Instant::now() + within;
        let unavailable = || {
            let detail =
                format!("failed to get the head position from the leader of shard {shard}");
            Failure::new(FailureKind::NoLeader, detail)
        };
        let probe = probe_stream(shard, self.shards()).ok_or_else(unavailable)?;
        // Use a historical read as a barrier: it confirms the leadership and waits for the proposals in flight. The
        // head must include those, because a follower may already have streamed their events to a client.
        let barrier = At::Time(Timestamp::UNIX_EPOCH);
        let (_, leader) = self.read_past(&probe, barrier, within).await?;
        let head = if leader == self.node_id() {
            self.own_head(shard)
        } else {
            let left = deadline.saturating_duration_since(Instant::now());
            self.head_at(leader, shard, left).await
        };
        head.ok_or_else(unavailable)
    }

    /// The last position that this node has acknowledged as the shard's leader. `None` if it does not serve the
    /// shard or steps down during the call, because `released_position` then returns 0.
    fn own_head(&self, shard: ShardId) -> Option<u64> {
        let term = self.0.model.serving_term(shard)?;
        let head = self.released_position(shard);
        (self.0.model.serving_term(shard) == Some(term)).then_some(head)
    }

    async fn head_at(&self, node: NodeId, shard: ShardId, within: Duration) -> Option<u64> {
        let peers = &self.0.cluster.as_ref()?.peers;
        let request = ReplicasRequest {
            wanted: vec![(shard, None)],
            wait_ms: 0,
        };
        let payload = protocol::housekeeping(&request).ok()?;
        let call = peers.call(node, Lane::Bulk, CallKind::Copies, payload, within);
        let answer: ReplicasResponse = protocol::read_housekeeping(&call.await.ok()?).ok()?;
        answer.copies.first().map(|(_, head)| *head)
    }
}

/// A stream of this shard that has no events, of a type that every node knows.
fn probe_stream(shard: ShardId, shards: u32) -> Option<StreamName> {
    if shard >= shards {
        return None;
    }
    (0..u32::MAX)
        .filter_map(|n| StreamName::new(Members::TYPE, &format!("probe-{n}")).ok())
        .find(|stream| stream.shard(shards) == shard)
}
