//! Drains this node of leaderships: tracks the independent reasons for draining, and undoes a
//! requested drain.
//!
//! Availability comes first: if no other node can lead a shard, this node does, and transfers
//! leadership once another can. Invariant: the node abstains from a shard's elections only while it
//! has a reason to drain, and only while another node leads the shard or may still be elected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::names::ShardId;
use phalanx_base::util::aligned_interval::{AlignedInterval, GRANULARITY};
use phalanx_net::NodeId;
use phalanx_net::rpc::transport::CallKind;
use phalanx_net::status::{Drained, MoveError, StaysDrained, Undrained, UndrainedShard};
use tokio::time::Instant;

use super::leader_transfer::{HandedOver, LeaderTransfer, TRANSFER_TIMEOUT, Urgency};
use super::local_node::{DrainReasons, LocalNode};
use super::rebalancer::leader_view;
use super::relay::Relay;

/// How often a draining node checks for leaderless shards.
const POLL_INTERVAL: Duration = GRANULARITY;
/// How often a draining node retries transferring its remaining leaderships.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(8);

/// When each leaderless shard was first seen without a leader.
#[derive(Debug, Default)]
pub(super) struct Leaderless(BTreeMap<ShardId, Instant>);

impl Leaderless {
    fn observe(&mut self, shard: ShardId, is_led: bool, now: Instant) {
        if is_led {
            self.0.remove(&shard);
        } else {
            self.0.entry(shard).or_insert(now);
        }
    }

    fn has_lasted(&self, shard: ShardId, max_wait: Duration, now: Instant) -> bool {
        let since = self.0.get(&shard);
        since.is_some_and(|since| now - *since >= max_wait)
    }
}

/// Why a node was not undrained.
#[derive(Debug, thiserror::Error)]
pub enum UndrainError {
    /// The node is unreachable, or not a member.
    #[error(transparent)]
    Move(#[from] MoveError),
    /// The node is also leaving or stopping.
    #[error(transparent)]
    StaysDrained(#[from] StaysDrained),
}

/// Hands over all leaderships while the node is drained, leaving or stopping.
pub(super) struct Drain {
    node: Arc<LocalNode>,
    relay: Arc<Relay>,
    transfers: Arc<LeaderTransfer>,
    /// Held during each round of transfers.
    transfer_lock: tokio::sync::Mutex<()>,
}

impl Drain {
    pub(super) fn new(
        node: &Arc<LocalNode>,
        relay: &Arc<Relay>,
        transfers: &Arc<LeaderTransfer>,
    ) -> Self {
        Self {
            node: Arc::clone(node),
            relay: Arc::clone(relay),
            transfers: Arc::clone(transfers),
            transfer_lock: tokio::sync::Mutex::default(),
        }
    }

    /// See [`super::ClusterManager::drain`].
    pub(super) async fn drain(&self, node: NodeId) -> Result<Drained, MoveError> {
        if node == self.node.membership.me {
            return Ok(self.drain_this().await);
        }
        self.transfers.known(node).await?;
        let asked = self
            .relay
            .ask(node, CallKind::Drain, Bytes::new(), DRAIN_TIMEOUT);
        let drained: Drained = asked.await?;
        drained
            .moved
            .iter()
            .for_each(|moved| self.node.record_transfer(moved));
        Ok(drained)
    }

    /// See [`super::ClusterManager::undrain`].
    pub(super) async fn undrain(&self, node: NodeId) -> Result<Undrained, UndrainError> {
        if node == self.node.membership.me {
            return Ok(self.undrain_this()?);
        }
        self.transfers.known(node).await?;
        let asked = self
            .relay
            .ask(node, CallKind::Undrain, Bytes::new(), TRANSFER_TIMEOUT);
        let undrained: Result<Undrained, StaysDrained> = asked.await?;
        Ok(undrained?)
    }

    pub(super) fn undrain_this(&self) -> Result<Undrained, StaysDrained> {
        let mut reasons = self.node.drain_reasons.lock();
        let node = self.node.membership.me;
        if reasons.leaving {
            return Err(StaysDrained::Leaving { node });
        }
        if reasons.stopping {
            return Err(StaysDrained::Stopping { node });
        }
        let was_draining = std::mem::take(&mut reasons.asked);
        // Resume campaigning even if the node is not draining, so that an operator can repeat an undrain that did
        // not take effect.
        self.node
            .every_shard()
            .for_each(|shard| self.node.groups.stand_aside(shard, false));
        drop(reasons);
        if was_draining {
            phalanx_base::info!("drain ended: accepting leaderships again");
        }
        Ok(Undrained {
            node,
            draining: false,
            was_draining,
        })
    }

    /// See [`super::ClusterManager::drain_this`].
    pub(super) async fn drain_this(&self) -> Drained {
        self.add_reason(|reasons| reasons.asked = true);
        self.hand_over_everything().await
    }

    /// See [`super::ClusterManager::drain_to_stop`].
    pub(super) async fn drain_to_stop(&self) -> Drained {
        self.add_reason(|reasons| reasons.stopping = true);
        self.hand_over_everything().await
    }

    /// Transfers all leaderships because this node is leaving the cluster.
    pub(super) async fn leave(&self) {
        if self.add_reason(|reasons| reasons.leaving = true) {
            phalanx_base::info!(
                "leaving the cluster: transferring all leaderships and accepting no new ones"
            );
        }
        if !self.node.leaders.led_by(self.node.membership.me).is_empty() {
            // Failed transfers are retried at the next membership poll.
            drop(self.hand_over_everything().await);
        }
    }

    /// Adds a reason to drain. Returns whether the node had none before, so that this call begins the drain.
    fn add_reason(&self, reason: impl FnOnce(&mut DrainReasons)) -> bool {
        let mut reasons = self.node.drain_reasons.lock();
        let first = !reasons.any();
        reason(&mut reasons);
        // Stop campaigning, unless there is no other node to lead. Do so only for the first reason: by the time of a
        // later one, this node may have resumed campaigning for a leaderless shard, and must keep doing so.
        if first && !self.node.peers.peers().is_empty() {
            self.node
                .every_shard()
                .for_each(|shard| self.node.groups.stand_aside(shard, true));
        }
        first
    }

    async fn hand_over_everything(&self) -> Drained {
        let me = self.node.membership.me;
        if self.node.peers.peers().is_empty() {
            let kept = |shard| UndrainedShard {
                shard,
                reason: "there is no other member".to_owned(),
            };
            let kept = self.node.leaders.led_by(me).into_iter().map(kept).collect();
            return Drained {
                node: me,
                draining: true,
                moved: Vec::new(),
                kept,
            };
        }
        let deadline = Instant::now() + DRAIN_TIMEOUT - TRANSFER_TIMEOUT;
        let mut moved = Vec::new();
        loop {
            let handed = {
                let _one = self.transfer_lock.lock().await;
                self.transfers.hand_over_all(Urgency::Preferred).await
            };
            moved.extend(handed.moved);
            let (kept, led) = (handed.kept, self.node.leaders.led_by(me));
            let mut left = kept.iter().map(|kept| kept.shard).chain(led);
            let done = left.all(|shard| handed.without_target.contains(&shard));
            // The node may have been undrained meanwhile.
            let draining = self.node.is_draining();
            if done || !draining || Instant::now() >= deadline {
                phalanx_base::info!(moved = moved.len(), kept = kept.len(), "drained");
                return Drained {
                    node: me,
                    draining,
                    moved,
                    kept,
                };
            }
            // Before retrying, give a lagging replica time to catch up, or an election time to finish.
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// See [`super::ClusterManager::stand_by`].
    pub(super) async fn stand_by(&self, max_wait: Duration) {
        let mut rounds = AlignedInterval::every(POLL_INTERVAL);
        let mut leaderless = Leaderless::default();
        let mut tried: Option<Instant> = None;
        loop {
            rounds.next().await;
            if !self.node.is_draining() {
                leaderless = Leaderless::default();
                continue;
            }
            self.campaign_if_leaderless(&mut leaderless, max_wait).await;
            if tried.is_none_or(|at| at.elapsed() >= RETRY_INTERVAL) {
                self.hand_over_again().await;
                tried = Some(Instant::now());
            }
        }
    }

    /// While this node is draining, lets it campaign only for shards that have been leaderless for `max_wait`. Their
    /// other replicas may be unable to elect a leader, because they are too few or their logs are behind.
    pub(super) async fn campaign_if_leaderless(
        &self,
        leaderless: &mut Leaderless,
        max_wait: Duration,
    ) {
        let asked = Instant::now();
        let views = self.node.views().await;
        let now = Instant::now();
        let reasons = self.node.drain_reasons.lock();
        if !reasons.any() {
            return;
        }
        for shard in self.node.every_shard() {
            // A non-voter cannot be elected.
            if !self
                .node
                .leaders
                .voters(shard)
                .contains(&self.node.membership.me)
            {
                continue;
            }
            let waited = leaderless.has_lasted(shard, max_wait, now);
            leaderless.observe(shard, leader_view(&views, shard).is_some(), asked);
            let needed = leaderless.has_lasted(shard, max_wait, now);
            self.node.groups.stand_aside(shard, !needed);
            if needed && !waited {
                phalanx_base::warn!(
                    shard,
                    "the shard has no leader: standing for election despite the drain"
                );
            }
        }
    }

    /// Retries transferring the shards that this node leads despite draining.
    async fn hand_over_again(&self) {
        if self.node.leaders.led_by(self.node.membership.me).is_empty() {
            return;
        }
        // Do nothing if a round of transfers is already running.
        let Ok(_one) = self.transfer_lock.try_lock() else {
            return;
        };
        let HandedOver { moved, kept, .. } = self.transfers.hand_over_all(Urgency::Preferred).await;
        if !moved.is_empty() {
            let (moved, kept) = (moved.len(), kept.len());
            phalanx_base::info!(
                moved,
                kept,
                "transferred more leaderships now that other nodes can accept them"
            );
        }
    }
}
