//! Readiness: whether each shard of this node has a known leader that is presumably still leading.
//!
//! Transient faults do not make a node unready. An election or a member's restart affects the other nodes equally, so
//! sending traffic to them would not help. Invariant: despite a transient fault, a shard is ready if it was healthy
//! within the grace period `lapse`. A shard that never was healthy is not ready.
//!
//! So that one failed shard does not make every node unready, the check ignores:
//!
//! - shards without a local replica, unless this node has no replicas at all;
//! - a shard that has lost its quorum, as long as another shard works. It stays ignored for one `lapse` after its
//!   quorum returns, so that it can elect a leader.
//!
//! A node that reaches only a minority of the members ignores no shard.
//!
//! After a start, a node is not ready until its replicas have nearly caught up. A rolling restart
//! waits for that, because these replicas are needed for quorum once the next node stops.
//!
//! The leader cache names the last known leader even if this node has since been cut off, so a cached leader is not
//! enough. The node must also reach a majority of the shard's voters. Even a connected voter may be unable to vote, so
//! the check also fails if the members report that nobody serves the shard.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::CommandModel;
use phalanx_actors::names::ShardId;
use phalanx_base::util::aligned_interval::{AlignedInterval, GRANULARITY};
use phalanx_net::NodeId;
use phalanx_net::leader_cache::LeaderCache;
use tokio::time::Instant;

use super::{Cluster, Router};

/// How often shard health is sampled in the background.
const POLL_INTERVAL: Duration = GRANULARITY;

impl Router {
    /// The readiness checks by name, each with its reason for failing. A local shard is ready if this node serves it,
    /// or if its leader is known and nothing indicates that the leader is gone.
    #[must_use]
    pub fn readiness(&self) -> Vec<(String, Result<(), String>)> {
        let mut checks = self.liveness();
        checks.extend(self.serving_checks());
        checks
    }

    /// The failed checks that only a restart can fix; none on a healthy node.
    #[doc(hidden)]
    pub fn liveness(&self) -> Vec<(String, Result<(), String>)> {
        let panics = self.0.tasks.first_panic().into_iter();
        panics
            .map(|panic| ("tasks".to_owned(), Err(panic.to_string())))
            .collect()
    }

    fn serving_checks(&self) -> Vec<(String, Result<(), String>)> {
        let Some(cluster) = &self.0.cluster else {
            return self.0.model.readiness();
        };
        let model = &self.0.model;
        let admitting = if model.is_stopping() {
            Err("the node is shutting down".to_owned())
        } else {
            Ok(())
        };
        let mut checks = vec![("admission".to_owned(), admitting)];
        checks.extend(model.failed_code_checks());
        let shards = cluster.readiness.sample(model, cluster);
        let named = shards
            .into_iter()
            .map(|(shard, state)| (format!("shard {shard}"), state));
        checks.extend(named);
        checks
    }

    /// Whether the local replicas have caught up since startup. A load balancer may wait for this. A rolling restart
    /// must wait, because these replicas are needed for quorum once the next node stops.
    ///
    /// # Errors
    /// Names the lagging shards.
    pub fn caught_up(&self) -> Result<(), String> {
        let cluster = self.0.cluster.as_ref();
        cluster.map_or(Ok(()), |at| at.readiness.caught_up(&at.leaders))
    }

    /// How long this node has been unable to reach some shard's quorum. That shard may have committed events
    /// meanwhile that this node does not know of. Zero while the node reaches every quorum.
    #[must_use]
    pub fn isolated_for(&self) -> Duration {
        let cluster = self.0.cluster.as_ref();
        cluster.map_or(Duration::ZERO, |at| at.readiness.isolated_for())
    }

    /// How long it may take to detect a network partition. Until then, [`Self::isolated_for`] returns zero.
    #[doc(hidden)]
    #[must_use]
    pub fn isolation_delay(&self) -> Duration {
        let cluster = self.0.cluster.as_ref();
        cluster.map_or(Duration::ZERO, |at| at.limits.lapse)
    }

    /// Whether this node has lost contact both with a majority of the members and with the quorum of at least one
    /// shard. Other nodes may then see commits that this one misses.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        let is_in_minority = |cluster| !Reachability::now(&self.0.model, cluster).reaches_most();
        !self.isolated_for().is_zero() && self.0.cluster.as_ref().is_some_and(is_in_minority)
    }

    /// Samples shard health until dropped, so that [`Self::readiness`] does not depend on how often it is called.
    pub async fn watch_readiness(self) {
        let Some(cluster) = &self.0.cluster else {
            return;
        };
        let mut rounds = AlignedInterval::every(POLL_INTERVAL);
        loop {
            rounds.next().await;
            cluster.readiness.sample(&self.0.model, cluster);
        }
    }
}

/// Each shard's recent health, used to tolerate short faults.
#[derive(Debug)]
pub(crate) struct Readiness {
    lapse: Duration,
    seen: Mutex<Vec<LastSeen>>,
    /// Since when some shard's quorum has been continuously unreachable.
    isolated_since: Mutex<Option<Instant>>,
}

/// When a shard was last healthy, and when it last lacked a quorum.
#[derive(Debug, Clone, Copy, Default)]
struct LastSeen {
    good: Option<Instant>,
    lost: Option<Instant>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Fault {
    /// May clear by itself.
    Transient(String),
    /// A fault that will not clear by itself.
    Persistent(String),
}

impl Readiness {
    pub(super) fn new(shards: u32, lapse: Duration) -> Self {
        let shards = usize::try_from(shards).unwrap_or_default();
        Self {
            lapse,
            seen: Mutex::new(vec![LastSeen::default(); shards]),
            isolated_since: Mutex::default(),
        }
    }

    /// Samples and records the health of all shards. Returns it only for those that count towards this node's
    /// readiness.
    fn sample(
        &self,
        model: &CommandModel,
        cluster: &Cluster,
    ) -> Vec<(ShardId, Result<(), String>)> {
        let reachability = Reachability::now(model, cluster);
        let now = Instant::now();
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| now - at <= self.lapse);
        let mut all = self.seen.lock();
        let is_isolated = (0..model.shards()).any(|shard| reachability.is_isolated(shard));
        let mut since = self.isolated_since.lock();
        *since = is_isolated.then(|| since.unwrap_or(now));
        let shards = (0..).zip(all.iter_mut());
        let judged = shards.map(|(shard, seen)| {
            let judged = match reachability.state(shard) {
                Ok(()) => {
                    seen.good = Some(now);
                    Ok(())
                }
                Err(Fault::Transient(_)) if is_recent(seen.good) => Ok(()),
                Err(Fault::Transient(reason) | Fault::Persistent(reason)) => Err(reason),
            };
            (shard, judged)
        });
        let mut judged: Vec<_> = judged.collect();
        let votes = judged
            .iter()
            .any(|(shard, _)| reachability.is_voter(*shard) == Some(true));
        if !reachability.reaches_most() {
            return judged;
        }
        let any_works = judged.iter().any(|(_, state)| state.is_ok());
        judged.retain(|(shard, state)| {
            let Some(seen) = usize::try_from(*shard).ok().and_then(|at| all.get_mut(at)) else {
                return true;
            };
            let is_lost = reachability.is_lost(*shard);
            if is_lost {
                seen.lost = Some(now);
            }
            let is_electing =
                state.is_err() && is_recent(seen.lost) && model.refusal(*shard).is_none();
            let is_excused = any_works && seen.good.is_some() && (is_lost || is_electing);
            (!votes || reachability.is_own(*shard)) && !is_excused
        });
        judged
    }

    /// See [`Router::isolated_for`]. Adds `lapse`, because a network partition is detected with a delay. With the
    /// default settings, the real delay is shorter than `lapse`.
    fn isolated_for(&self) -> Duration {
        let since = *self.isolated_since.lock();
        since.map_or(Duration::ZERO, |since| since.elapsed() + self.lapse)
    }

    /// See [`Router::caught_up`].
    fn caught_up(&self, leaders: &LeaderCache) -> Result<(), String> {
        let count = self.seen.lock().len();
        let shards = (0..).take(count);
        let behind = shards.filter(|shard: &ShardId| leaders.is_behind(*shard));
        let behind: Vec<String> = behind.map(|shard| shard.to_string()).collect();
        if behind.is_empty() {
            return Ok(());
        }
        Err(format!(
            "the replicas of shards {} are still catching up on entries committed while this node was offline",
            behind.join(", ")
        ))
    }
}

/// The members that this node currently reaches.
struct Reachability<'a> {
    model: &'a CommandModel,
    cluster: &'a Cluster,
    me: NodeId,
    reached: BTreeSet<NodeId>,
}

impl<'a> Reachability<'a> {
    fn now(model: &'a CommandModel, cluster: &'a Cluster) -> Self {
        let me = model.node_id();
        let peers = cluster.peers.peers().into_iter();
        let reached = peers.filter(|peer| cluster.reaches(*peer));
        Self {
            model,
            cluster,
            me,
            reached: reached.chain([me]).collect(),
        }
    }

    fn state(&self, shard: ShardId) -> Result<(), Fault> {
        if let Some(reason) = self.model.refusal(shard) {
            return Err(Fault::Persistent(reason));
        }
        let transient = |reason: String| Err(Fault::Transient(reason));
        let leaders = &self.cluster.leaders;
        let Some(leader) = leaders.known(shard).leader else {
            return transient("no leader known yet".to_owned());
        };
        if leader == self.me {
            if self.model.serving_term(shard).is_none() {
                return transient("no leader yet".to_owned());
            }
            if leaders.is_cut_off(shard) {
                return transient(
                    "this node leads the shard, but no quorum is responding".to_owned(),
                );
            }
        }
        // If the shard's voters are unknown, assume that a quorum is reachable: this node must have learned of the
        // leader from a connected member.
        if self.reaches_quorum(shard) != Some(false) {
            if leaders.is_unserved(shard) {
                return transient(format!(
                    "node {leader} was the shard's last known leader, but no member serves the shard now: too few \
                     replicas are able to vote for a new leader"
                ));
            }
            return Ok(());
        }
        let voters = leaders.voters(shard);
        let reached = voters.iter().filter(|v| self.reached.contains(v)).count();
        transient(format!(
            "node {leader} was the shard's last known leader, but may no longer be: this node reaches only \
             {reached} of the shard's {} voters",
            voters.len()
        ))
    }

    /// Whether this node cannot reach a quorum of the shard, so that the shard could commit without this node's
    /// knowledge. If the voters are unknown, checks for a majority of all members instead.
    fn is_isolated(&self, shard: ShardId) -> bool {
        !self
            .reaches_quorum(shard)
            .unwrap_or_else(|| self.reaches_most())
    }

    /// Whether a shard is down for reasons outside this node. Assumes that this node can reach a majority of the
    /// members.
    fn is_lost(&self, shard: ShardId) -> bool {
        self.model.refusal(shard).is_none()
            && (self.is_isolated(shard) || self.cluster.leaders.is_unserved(shard))
    }

    /// Whether this node reaches a majority of the members.
    fn reaches_most(&self) -> bool {
        self.reached.len() * 2 > self.cluster.peers.peers().len() + 1
    }

    /// Whether the shard has a local replica. A local Raft group that is still starting has not reported its voters
    /// yet. In that case the replica is recognized by its `is_behind` flag in the leader cache.
    fn is_own(&self, shard: ShardId) -> bool {
        let may_be = || self.cluster.leaders.is_behind(shard);
        self.is_voter(shard).unwrap_or_else(may_be) || self.model.refusal(shard).is_some()
    }

    /// Whether this node is one of a shard's voters, if those are known.
    fn is_voter(&self, shard: ShardId) -> Option<bool> {
        let voters = self.cluster.leaders.voters(shard);
        (!voters.is_empty()).then(|| voters.contains(&self.me))
    }

    fn reaches_quorum(&self, shard: ShardId) -> Option<bool> {
        let is_reached = |node| self.reached.contains(&node);
        self.cluster.leaders.is_quorum(shard, is_reached)
    }
}
