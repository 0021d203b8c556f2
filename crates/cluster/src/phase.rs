//! Reads and changes a shard's phase (serving, sealed or standby) from any node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::format::phase::{Phase, PhaseChange};
use phalanx_actors::names::ShardId;
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_base::timeline;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::routing::calls::{Bincode, Reply, Replying, ServiceCall, internal};
use crate::routing::{LeaderService, Router};

/// Whether a shard is serving, sealed or a standby, according to its leader.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShardPhase {
    pub phase: Phase,
    /// A committed position that covers everything acknowledged before the call.
    pub head: u64,
}

/// Sent as bincode. Add new variants only at the end.
#[derive(Debug, Serialize, Deserialize)]
enum Call {
    Read(Reply<ShardPhase>),
    Change(PhaseChange, Reply<()>),
}

impl ServiceCall for Call {
    const SERVICE: &str = "phase";
    type Codec = Bincode;
}

#[derive(Debug)]
struct Service(Router);

/// Serves phase requests for the shards that this node leads, until the returned service is dropped.
pub fn serve(router: &Router) -> Arc<dyn LeaderService> {
    let service: Arc<dyn LeaderService> = Arc::new(Service(router.clone()));
    router.serve_leader_calls(Call::SERVICE, Arc::downgrade(&service));
    service
}

/// Reads whether a shard is serving, sealed or a standby. The result reflects every change that completed before the
/// call.
pub async fn read(
    router: &Router,
    shard: ShardId,
    within: Duration,
) -> Result<ShardPhase, Failure> {
    router.ask(shard, Call::Read, within).await
}

/// Stores the change if the shard's current `Phase` allows it, and returns the resulting phase. A failed call may have
/// stored the change, and is safe to retry.
pub async fn change(
    router: &Router,
    shard: ShardId,
    change: PhaseChange,
    within: Duration,
) -> Result<ShardPhase, Failure> {
    let began = Instant::now();
    let stored = router.ask(shard, |reply| Call::Change(change, reply), within);
    stored.await?;
    read(router, shard, within.saturating_sub(began.elapsed())).await
}

impl Service {
    async fn change(&self, leadership: &Leadership, change: &PhaseChange) -> Result<(), Failure> {
        let (router, phase) = (&self.0, leadership.phase());
        let mut gap = Vec::new();
        match change {
            PhaseChange::Found {
                timeline: start, ..
            } => {
                gap = timeline::gap_records(0, *start, router.now()).map_err(internal)?;
            }
            // Store the outbox's checkpoints before sealing, so that the promoted standby redelivers few messages.
            PhaseChange::Seal(_) if phase.is_serving() && phase.after(change).is_some() => {
                router.prepare_transfer(leadership.shard()).await;
            }
            _ => {}
        }
        leadership.change_phase(change, gap).await
    }
}

impl LeaderService for Service {
    fn call(&self, leadership: Leadership, request: Bytes) -> Replying<'_> {
        Box::pin(async move {
            match Call::decode(&request)? {
                Call::Read(reply) => {
                    let head = leadership.head().await?;
                    let phase = leadership.phase().clone();
                    reply.with(ShardPhase { phase, head })
                }
                Call::Change(change, reply) => {
                    self.change(&leadership, &change).await?;
                    reply.with(())
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use phalanx_actors::format::codec;

    use super::*;

    #[test]
    fn the_calls_and_their_reply_keep_their_bytes() {
        let bytes = |call: Call| codec::to_bytes(&call).unwrap();
        assert_eq!(bytes(Call::Read(Reply::default())), b"\x00");
        let seal = Call::Change(PhaseChange::Seal(7), Reply::default());
        assert_eq!(bytes(seal), b"\x01\x02\x07");
        let reply = ShardPhase {
            phase: Phase::default(),
            head: 9,
        };
        assert_eq!(codec::to_bytes(&reply).unwrap(), b"\x02\x00\x00\x09");
    }
}
