//! Readiness: whether each shard of this node has a known leader that can still be alive.
//!
//! Transient states do not make a node unready: an election or a member's restart is no reason to
//! send traffic elsewhere, since the other nodes see the same. Invariant: a shard that was healthy
//! within the last `lapse` is ready, and one that never was healthy is not.
//!
//! Shards without a local replica do not count, or losing one would take every node out of service
//! for the other shards too. All shards count for a node with no replica at all, and for one in a
//! minority of the members. For the same reason a shard that has lost its quorum stops counting while
//! another shard works, and for a `lapse` after the quorum returns, so that it can elect a leader.
//!
//! After a start, a node is not ready until its replicas have nearly caught up. A rolling restart
//! waits for that, because these replicas must stand in for the next node's.
//!
//! The leader cache names the last known leader even if this node has since been cut off. So the
//! node must also reach a majority of the voters, since only then can one of them lead. A
//! connected voter may be unable to vote, so the members' status must not show the shard unserved either.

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

/// How often the shards are looked at, whether anybody asks or not.
const POLL_INTERVAL: Duration = GRANULARITY;

impl Router {
    /// Each part that must work before this node should get traffic, and why it does not yet. A
    /// shard of this node is ready when it is served here, or its leader is known and can be alive.
    #[must_use]
    pub fn readiness(&self) -> Vec<(String, Result<(), String>)> {
        let mut checks = self.liveness();
        checks.extend(self.serving_checks());
        checks
    }

    /// The failed checks that only a restart can mend; none on a healthy node.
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
        let shards = cluster.readiness.look(model, cluster);
        let named = shards
            .into_iter()
            .map(|(shard, state)| (format!("shard {shard}"), state));
        checks.extend(named);
        checks
    }

    /// Whether the copies here have what was stored while this node was away. Traffic may wait for that, and
    /// whoever restarts nodes one after another must: the next one's copies are counted on in its place.
    ///
    /// # Errors
    /// Which shards' copies have not.
    pub fn caught_up(&self) -> Result<(), String> {
        let cluster = self.0.cluster.as_ref();
        cluster.map_or(Ok(()), |at| at.readiness.caught_up(&at.leaders))
    }

    /// For how long this running node has not reached a majority of some shard's voters, who may have
    /// committed anything meanwhile. Zero while it reaches one of each.
    #[must_use]
    pub fn isolated_for(&self) -> Duration {
        let cluster = self.0.cluster.as_ref();
        cluster.map_or(Duration::ZERO, |at| at.readiness.isolated_for())
    }

    /// How long [`Self::isolated_for`] may stay zero after a cut.
    #[doc(hidden)]
    #[must_use]
    pub fn isolation_delay(&self) -> Duration {
        let cluster = self.0.cluster.as_ref();
        cluster.map_or(Duration::ZERO, |at| at.limits.lapse)
    }

    /// Whether this node reaches no majority of the members, nor of some shard: it would hear of nothing that is
    /// committed there, and another node may.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        let is_in_minority = |cluster| !Sight::now(&self.0.model, cluster).reaches_most();
        !self.isolated_for().is_zero() && self.0.cluster.as_ref().is_some_and(is_in_minority)
    }

    /// Keeps in mind how long the shards have been ready, until it is dropped: whoever asks for
    /// [`Self::readiness`] need not have asked before.
    pub async fn watch_readiness(self) {
        let Some(cluster) = &self.0.cluster else {
            return;
        };
        let mut rounds = AlignedInterval::every(POLL_INTERVAL);
        loop {
            rounds.next().await;
            cluster.readiness.look(&self.0.model, cluster);
        }
    }
}

/// The recent history of each shard, by which short faults are tolerated.
#[derive(Debug)]
pub(crate) struct Readiness {
    lapse: Duration,
    seen: Mutex<Vec<LastSeen>>,
    /// The first of the looks in a row at which most voters of some shard were out of reach.
    isolated_since: Mutex<Option<Instant>>,
}

/// When a shard was last healthy, and when it last lacked a quorum.
#[derive(Debug, Clone, Copy, Default)]
struct LastSeen {
    good: Option<Instant>,
    lost: Option<Instant>,
}

/// What is wrong with a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Fault {
    /// It passes by itself, or does not; time tells.
    Passing(String),
    /// It is known to last.
    Lasting(String),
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

    /// Every shard that counts and why it is not ready, as of now.
    fn look(&self, model: &CommandModel, cluster: &Cluster) -> Vec<(ShardId, Result<(), String>)> {
        let sight = Sight::now(model, cluster);
        let now = Instant::now();
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| now - at <= self.lapse);
        let mut all = self.seen.lock();
        let is_isolated = (0..model.shards()).any(|shard| sight.is_isolated(shard));
        let mut since = self.isolated_since.lock();
        *since = is_isolated.then(|| since.unwrap_or(now));
        let shards = (0..).zip(all.iter_mut());
        let judged = shards.map(|(shard, seen)| {
            let judged = match sight.state(shard) {
                Ok(()) => {
                    seen.good = Some(now);
                    Ok(())
                }
                Err(Fault::Passing(_)) if is_recent(seen.good) => Ok(()),
                Err(Fault::Passing(reason) | Fault::Lasting(reason)) => Err(reason),
            };
            (shard, judged)
        });
        let mut judged: Vec<_> = judged.collect();
        let votes = judged
            .iter()
            .any(|(shard, _)| sight.is_voter(*shard) == Some(true));
        if !sight.reaches_most() {
            return judged;
        }
        let any_works = judged.iter().any(|(_, state)| state.is_ok());
        judged.retain(|(shard, state)| {
            let Some(seen) = usize::try_from(*shard).ok().and_then(|at| all.get_mut(at)) else {
                return true;
            };
            let is_lost = sight.is_lost(*shard);
            if is_lost {
                seen.lost = Some(now);
            }
            let is_electing =
                state.is_err() && is_recent(seen.lost) && model.refusal(*shard).is_none();
            let is_excused = any_works && seen.good.is_some() && (is_lost || is_electing);
            (!votes || sight.is_own(*shard)) && !is_excused
        });
        judged
    }

    /// See [`Router::isolated_for`]. A lapse is added for finding it out, which with
    /// the stock settings takes less.
    fn isolated_for(&self) -> Duration {
        let since = *self.isolated_since.lock();
        since.map_or(Duration::ZERO, |since| since.elapsed() + self.lapse)
    }

    /// Whether the copies here have what was stored while this node was away; otherwise which have not.
    fn caught_up(&self, leaders: &LeaderCache) -> Result<(), String> {
        let count = self.seen.lock().len();
        let shards = (0..).take(count);
        let behind = shards.filter(|shard: &ShardId| leaders.is_behind(*shard));
        let behind: Vec<String> = behind.map(|shard| shard.to_string()).collect();
        if behind.is_empty() {
            return Ok(());
        }
        Err(format!(
            "the replicas of shards {} are still catching up on what was stored while this node \
             was away",
            behind.join(", ")
        ))
    }
}

/// Whom this node reaches.
struct Sight<'a> {
    model: &'a CommandModel,
    cluster: &'a Cluster,
    me: NodeId,
    reached: BTreeSet<NodeId>,
}

impl<'a> Sight<'a> {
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
            return Err(Fault::Lasting(reason));
        }
        let passing = |reason: String| Err(Fault::Passing(reason));
        let leaders = &self.cluster.leaders;
        let Some(leader) = leaders.known(shard).leader else {
            return passing("no leader known yet".to_owned());
        };
        if leader == self.me {
            if self.model.serving_term(shard).is_none() {
                return passing("no leader yet".to_owned());
            }
            if leaders.is_cut_off(shard) {
                return passing("this node leads it, but no majority answers".to_owned());
            }
        }
        // Who votes may not be known yet; then the leader was named by a member that is connected.
        if self.reaches_quorum(shard) != Some(false) {
            if leaders.is_unserved(shard) {
                return passing(format!(
                    "node {leader} led it, but no member serves it: too few of its voters can vote"
                ));
            }
            return Ok(());
        }
        let voters = leaders.voters(shard);
        let reached = voters.iter().filter(|v| self.reached.contains(v)).count();
        passing(format!(
            "node {leader} led it, but this node reaches only {reached} of its {} voters: it may \
             have another leader by now, or none",
            voters.len()
        ))
    }

    /// Whether a shard may commit without anybody whom this node reaches. Where its voters are not known, any
    /// member may be one.
    fn is_isolated(&self, shard: ShardId) -> bool {
        !self
            .reaches_quorum(shard)
            .unwrap_or_else(|| self.reaches_most())
    }

    /// Whether a shard is down for a reason that does not lie with this node, given that it reaches most members.
    fn is_lost(&self, shard: ShardId) -> bool {
        self.model.refusal(shard).is_none()
            && (self.is_isolated(shard) || self.cluster.leaders.is_unserved(shard))
    }

    /// Whether this node reaches a majority of the members.
    fn reaches_most(&self) -> bool {
        self.reached.len() * 2 > self.cluster.peers.peers().len() + 1
    }

    /// Whether a shard is this node's. A group with a copy names its voters when it has started; until it has been
    /// looked at, it counts as behind.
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
