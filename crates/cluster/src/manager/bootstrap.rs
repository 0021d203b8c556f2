//! Gets the initial members to agree before the cluster is bootstrapped.
//!
//! Each initial member records a shard's first voters locally, so all must compute the same set. Otherwise nodes with
//! different settings, or that mistake part of a cluster for all of it, could start a second, diverging history.
//!
//! If an initial member rejects this node as unknown, it already belongs to a cluster, so this node does not bootstrap.
//! A member that does not answer might also belong to one, so this node waits for it. A [`FoundingGuard`] remembers
//! such rejections across restarts. Before the first shard is bootstrapped, it also checks that the backup holds no
//! data of an existing cluster.
//!
//! Invariant: every group of nodes that bootstraps is a majority of the initial members, and all such groups agree on
//! who the initial members are.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_net::NodeId;
use phalanx_net::rpc::transport::PeerState;
use phalanx_net::status::{NodeView, ShardView};
use tokio::sync::watch;
use tokio::time::Instant;

use super::local_node::LocalNode;

/// How often the initial members are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The poll interval if a cluster already exists.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long to wait for unresponsive initial members once a majority agrees.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the backup is rechecked while it blocks bootstrap.
const BACKUP_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps a node that has never had a log from bootstrapping if there are signs that the cluster already exists. It
/// checks the backup, and stores what it and the peers have reported across restarts. An *objection* is a message that
/// tells the operator why bootstrap is blocked.
pub trait FoundingGuard: Debug + Send + Sync {
    /// The file that stores the reasons not to bootstrap across restarts.
    fn file(&self) -> PathBuf;

    /// The initial members whose last response showed that a cluster already exists without this node.
    fn awaited_peers(&self) -> BTreeSet<NodeId>;

    fn set_awaited_peers(&self, peers: BTreeSet<NodeId>);

    /// The reason not to bootstrap, if the backup was ever found to hold the data of an existing cluster.
    fn remembered_objection(&self) -> Option<String>;

    /// Checks the backup, and returns the reason not to bootstrap. `None` if the backup is known to hold no data of
    /// an existing cluster.
    fn check_backup(&self) -> BoxFuture<'_, Option<String>>;

    /// Deletes the leftovers that the last `check_backup` found: backup data of a cluster that was never used.
    fn clear_backup(&self) -> BoxFuture<'_, ()>;

    /// Deletes the stored reasons not to bootstrap. Called once the node is part of a cluster.
    fn forget(&self);
}

/// The planned voters of the shards not known to be bootstrapped.
type Planned = BTreeMap<ShardId, BTreeSet<NodeId>>;

/// The result of asking the initial members whether they agree on each shard's first voters.
#[derive(Debug, Default, PartialEq, Eq)]
struct Poll {
    /// The number of members, including this node, that would bootstrap with the same voters as this node.
    agree: usize,
    /// The number of members that propose no voters, because they have restarted or are not configured as initial
    /// members.
    undecided: usize,
    /// Members that plan other voters for a shard that does not exist yet.
    objectors: BTreeSet<NodeId>,
    /// Members that did not respond.
    silent: usize,
    /// A member refused the connection because it does not know this node.
    is_unknown_to_peer: bool,
    /// Some shard already exists with voters other than those that this node plans. It was bootstrapped without this
    /// node, or its voters have changed since.
    exists: bool,
    /// A shard that no node would bootstrap, because all its voters are waiting to be added to the cluster.
    orphan: Option<ShardId>,
    /// The cluster exists: this node knows its membership, or some node has a log.
    is_founded: bool,
    /// Members whose last response showed a cluster without this node, or a release that is too old.
    awaited: BTreeSet<NodeId>,
    /// Members that refuse to lead, for example because their backup already holds a cluster's history.
    unwilling: BTreeSet<NodeId>,
}

pub(super) struct Bootstrap {
    node: Arc<LocalNode>,
    /// Why bootstrap is blocked, if it is.
    pub(super) blocked_reason: Mutex<Option<String>>,
}

impl Bootstrap {
    pub(super) fn new(node: &Arc<LocalNode>) -> Self {
        Self {
            node: Arc::clone(node),
            blocked_reason: Mutex::default(),
        }
    }

    /// See [`super::ClusterManager::bootstrap`].
    pub(super) async fn bootstrap(
        &self,
        placed: Vec<Vec<NodeId>>,
        consent: watch::Sender<bool>,
        guard: Option<&dyn FoundingGuard>,
    ) {
        let is_agreed = self.is_agreed(&placed, guard).await;
        self.node.refuses_founding.store(false, Ordering::Relaxed);
        *self.blocked_reason.lock() = None;
        // Keep the stored reasons not to bootstrap if this node is still only waiting to join a cluster.
        if let Some(guard) = guard.filter(|_| is_agreed || self.is_founded(&[])) {
            guard.forget();
        }
        if is_agreed {
            consent.send_replace(true);
        }
    }

    /// Polls the initial members until enough of them agree to bootstrap. Returns `false` once this node has nothing
    /// to bootstrap.
    async fn is_agreed(&self, placed: &[Vec<NodeId>], guard: Option<&dyn FoundingGuard>) -> bool {
        let roster = &self.node.membership.roster;
        let mut news = roster.watch();
        let mut enough: Option<Instant> = None;
        let mut from_backup = guard.and_then(FoundingGuard::remembered_objection);
        // Whether the backup was found free of an existing cluster's data just before this round's poll.
        let mut is_checked = false;
        loop {
            let (planned, founders) = (self.unfounded(placed), roster.founders());
            if planned.is_empty() || founders.is_empty() {
                return false;
            }
            let refuses = from_backup.is_some();
            self.node.refuses_founding.store(refuses, Ordering::Relaxed);
            let poll = self.poll(&founders, placed, &planned, guard).await;
            // Skip the backup check once the cluster exists, since the cluster itself writes to the backup.
            let backup = guard.filter(|_| !poll.is_founded);
            from_backup = from_backup.filter(|_| backup.is_some());
            self.set_blocked_reason(
                (self.objection(&poll, guard))
                    .or_else(|| from_backup.clone())
                    .or_else(|| self.peer_objection(&poll)),
            );
            let is_enough = poll.is_enough(founders.len()) && !self.waits_for_all(&poll);
            enough = is_enough.then(|| enough.unwrap_or_else(Instant::now));
            // Only a new cluster may stop waiting for an unresponsive initial member. If a membership is stored,
            // the cluster has run before, and that member may hold a shard's only replica.
            let is_new = roster.heard().is_none();
            let is_due = enough
                .is_some_and(|since| poll.silent == 0 || is_new && since.elapsed() >= JOIN_TIMEOUT);
            match (backup, std::mem::take(&mut is_checked)) {
                _ if !is_due => {}
                (None, _) => return true,
                (Some(backup), false) => {
                    from_backup = tokio::select! {
                        objection = self.check_backup(backup) => objection,
                        _ = news.changed() => continue,
                    };
                    // Poll the members again before acting on a new result. Another member may have bootstrapped
                    // during the check and written the data that was found. That data is another cluster's only if
                    // the next poll still finds no member with a Raft log.
                    is_checked = from_backup.is_none();
                    if is_checked || !refuses {
                        continue;
                    }
                }
                (Some(backup), true) if poll.unwilling.is_empty() => {
                    backup.clear_backup().await;
                    return true;
                }
                (Some(_), true) => {}
            }
            let pause = match (poll.exists, is_due) {
                (true, _) => IDLE_POLL_INTERVAL,
                (false, true) => BACKUP_POLL_INTERVAL,
                (false, false) => POLL_INTERVAL,
            };
            tokio::time::timeout(pause, news.changed()).await.ok();
        }
    }

    /// Checks the backup. If the store is slow to respond, reports that as the reason why bootstrap is blocked.
    async fn check_backup(&self, guard: &dyn FoundingGuard) -> Option<String> {
        let mut check = guard.check_backup();
        if let Ok(objection) = tokio::time::timeout(BACKUP_POLL_INTERVAL, &mut check).await {
            return objection;
        }
        if self.blocked_reason.lock().is_none() {
            self.set_blocked_reason(Some(format!(
                "node {} will not bootstrap a cluster until it has checked that its backup holds no data of an \
                 existing cluster; the backup store has not answered yet",
                self.node.membership.me
            )));
        }
        check.await
    }

    /// Returns the reason to wait, if other initial members refuse to bootstrap.
    fn peer_objection(&self, poll: &Poll) -> Option<String> {
        (!poll.is_founded && !poll.unwilling.is_empty()).then(|| {
            format!(
                "node {} will not bootstrap a cluster while nodes {:?} refuse to; their logs say why",
                self.node.membership.me, poll.unwilling
            )
        })
    }

    fn is_founded(&self, views: &[NodeView]) -> bool {
        let own = self.node.groups.shards();
        let mut shards = own.iter().chain(views.iter().flat_map(|view| &view.shards));
        self.node.membership.roster.heard().is_some()
            || shards.any(|shard| shard.last_log_index.is_some())
    }

    fn is_refused_by(&self, peer: NodeId) -> bool {
        matches!(self.node.peers.state(peer), Some(PeerState::Refused(_)))
    }

    /// Whether bootstrap must wait for the initial members that have not responded. It must if this node has run as a
    /// cluster of one, because a peer may have done the same and stored events.
    fn waits_for_all(&self, poll: &Poll) -> bool {
        poll.silent > 0 && self.node.membership.roster.has_started_over()
    }

    /// Records why bootstrap is blocked, for the readiness check, and logs each new reason.
    fn set_blocked_reason(&self, reason: Option<String>) {
        let mut current = self.blocked_reason.lock();
        if let Some(news) = reason.as_ref().filter(|_| reason != *current) {
            phalanx_base::error!("{news}");
        }
        *current = reason;
    }

    /// The shards that have this node as an initial voter, but no local log yet.
    fn unfounded(&self, placed: &[Vec<NodeId>]) -> Planned {
        let me = self.node.membership.me;
        let views = self.node.groups.shards().into_iter();
        let blank = views.filter(|view| view.last_log_index.is_none() && view.refusal.is_none());
        let planned = blank.filter_map(|view| {
            let voters = placed.get(usize::try_from(view.shard).ok()?)?;
            let voters: BTreeSet<NodeId> = voters.iter().copied().collect();
            voters.contains(&me).then_some((view.shard, voters))
        });
        planned.collect()
    }

    async fn poll(
        &self,
        founders: &BTreeSet<NodeId>,
        placed: &[Vec<NodeId>],
        planned: &Planned,
        guard: Option<&dyn FoundingGuard>,
    ) -> Poll {
        let views = self.node.views().await;
        let remembered = guard.map(FoundingGuard::awaited_peers).unwrap_or_default();
        let is_emptied = self.node.peers.is_emptied(self.node.membership.me);
        let mut poll = Poll {
            is_founded: self.is_founded(&views),
            ..Poll::default()
        };
        for founder in founders {
            match views.iter().find(|view| view.node == *founder) {
                _ if *founder == self.node.membership.me => poll.agree += 1,
                Some(view) => poll.count(view, planned),
                None => {
                    poll.silent += 1;
                    let is_strange = self.node.peers.is_strange_to(*founder);
                    poll.is_unknown_to_peer |= is_strange;
                    let knows_another = is_emptied && self.is_refused_by(*founder);
                    // An outdated member cannot say whether it belongs to a cluster.
                    let is_outdated = self.node.peers.is_outdated(*founder);
                    if is_strange || knows_another || is_outdated || remembered.contains(founder) {
                        poll.awaited.insert(*founder);
                    }
                }
            }
        }
        match guard {
            Some(guard) => guard.set_awaited_peers(poll.awaited.clone()),
            // There is no `guard` if this node has ever had a Raft log. Such a node need not wait for peers that once
            // reported a cluster without it.
            None => poll.awaited.clear(),
        }
        if self.node.membership.roster.heard().is_none() {
            poll.orphan = orphan(&views, placed);
        }
        poll
    }

    fn objection(&self, poll: &Poll, guard: Option<&dyn FoundingGuard>) -> Option<String> {
        if poll.is_unknown_to_peer {
            return Some(format!(
                "node {me} will not bootstrap a cluster: a member in [[cluster.peers]] rejected this node as \
                 unknown, which means that a cluster already exists. Add node {me} to that cluster (phalanx cluster \
                 join --id {me} --address {address} --url <http address of a member>), and set cluster.bootstrap = \
                 false",
                me = self.node.membership.me,
                address = self.node.membership.roster.own_address(),
            ));
        }
        // If a peer in `poll.awaited` is refusing this node's connections, skip the message below: the connection
        // error already reports the problem.
        let are_away = !poll.awaited.iter().any(|peer| self.is_refused_by(*peer));
        if let Some(guard) = guard.filter(|_| !poll.awaited.is_empty() && are_away) {
            return Some(format!(
                "node {} will not bootstrap a cluster: nodes {:?} last reported that a cluster already exists, and \
                 this data directory is not part of it. Start those nodes, then add this one with `phalanx cluster \
                 join`. If their data is gone, restore a backup. To start a new cluster instead, delete {} and \
                 restart",
                self.node.membership.me,
                poll.awaited,
                guard.file().display()
            ));
        }
        if let Some(shard) = poll.orphan.filter(|_| !poll.exists) {
            return Some(format!(
                "shard {shard} cannot be bootstrapped: all nodes assigned to it are waiting to join an existing \
                 cluster. Set cluster.bootstrap = true on all initial members, and restart them"
            ));
        }
        if poll.objectors.is_empty() && self.waits_for_all(poll) {
            return Some(format!(
                "node {} is waiting for all initial members. It previously ran as a single-node cluster, and the \
                 others may have done the same and stored events. Start them with [[cluster.peers]], or restart this \
                 node to bootstrap with a majority",
                self.node.membership.me
            ));
        }
        (!poll.objectors.is_empty()).then(|| {
            format!(
                "nodes {:?} would bootstrap the cluster with a different replica placement than \
                 node {}: [[cluster.peers]] and cluster.replication_factor must be the same on \
                 all initial members",
                poll.objectors, self.node.membership.me
            )
        })
    }
}

fn orphan(views: &[NodeView], placed: &[Vec<NodeId>]) -> Option<ShardId> {
    let has_no_plan = |view: &&NodeView| view.shards.iter().all(|at| at.voters.is_empty());
    let waits = |node: &NodeId| {
        views
            .iter()
            .filter(has_no_plan)
            .any(|view| view.node == *node)
    };
    let mut shards = (0..).zip(placed);
    shards.find_map(|(shard, voters)| voters.iter().all(waits).then_some(shard))
}

impl Poll {
    /// Whether the responses allow bootstrapping a cluster of `founders` initial members.
    fn is_enough(&self, founders: usize) -> bool {
        let undecided = if self.objectors.is_empty() {
            self.undecided
        } else {
            0
        };
        (self.agree + undecided) * 2 > founders
            && !self.exists
            && !self.is_unknown_to_peer
            && self.awaited.is_empty()
            && self.orphan.is_none()
    }

    fn count(&mut self, view: &NodeView, planned: &Planned) {
        let (mut agrees, mut has_plan) = (true, false);
        for ShardView {
            shard,
            voters,
            last_log_index,
            leader,
            ..
        } in &view.shards
        {
            let voters: BTreeSet<NodeId> = voters.iter().copied().collect();
            let Some(planned_voters) = planned.get(shard).filter(|_| !voters.is_empty()) else {
                continue;
            };
            has_plan = true;
            if *planned_voters == voters {
                continue;
            }
            agrees = false;
            if last_log_index.is_some() || leader.is_some() {
                self.exists = true;
            } else {
                self.objectors.insert(view.node);
            }
        }
        self.agree += usize::from(agrees && has_plan);
        self.undecided += usize::from(!has_plan);
        if view.draining {
            self.unwilling.insert(view.node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard(shard: ShardId, voters: &[NodeId], last_log_index: Option<u64>) -> ShardView {
        ShardView {
            shard,
            voters: voters.to_vec(),
            learners: Vec::new(),
            becoming: Vec::new(),
            changing: false,
            leader: None,
            term: 0,
            last_log_index,
            applied_index: None,
            followers: Vec::new(),
            serving: false,
            refusal: None,
        }
    }

    fn poll_of(node: NodeId, shards: Vec<ShardView>) -> Poll {
        let planned = BTreeMap::from([
            (0, BTreeSet::from([1, 2, 3])),
            (2, BTreeSet::from([2, 3, 4])),
        ]);
        let view = NodeView {
            node,
            incarnation: String::new(),
            draining: false,
            shards,
            full: false,
            reached: None,
        };
        let mut poll = Poll::default();
        poll.count(&view, &planned);
        poll
    }

    #[test]
    fn founders_agree_who_mean_the_same_voters_for_what_is_to_be_founded() {
        let agrees = Poll {
            agree: 1,
            ..Poll::default()
        };
        // Voter order, and shards outside this node's plan, do not matter.
        let same = vec![
            shard(0, &[3, 1, 2], None),
            shard(1, &[5], None),
            shard(2, &[2, 3, 4], None),
        ];
        assert_eq!(poll_of(2, same), agrees);
        // The peer bootstrapped first, or has restarted since.
        assert_eq!(
            poll_of(2, vec![shard(0, &[1, 2, 3], Some(0)), shard(2, &[], None)]),
            agrees
        );
        let undecided = poll_of(3, vec![shard(0, &[], None), shard(2, &[], None)]);
        assert_eq!((undecided.agree, undecided.undecided), (0, 1));
        let objects = poll_of(3, vec![shard(0, &[1, 2, 3], None), shard(2, &[2], None)]);
        assert_eq!((objects.agree, objects.objectors), (0, BTreeSet::from([3])));
        let exists = poll_of(3, vec![shard(0, &[1], Some(70))]);
        assert!(exists.exists && exists.agree == 0 && exists.objectors.is_empty());
    }

    #[test]
    fn a_majority_is_enough_unless_there_may_be_a_cluster_already() {
        let poll = |agree, undecided| Poll {
            agree,
            undecided,
            ..Poll::default()
        };
        assert!(poll(2, 0).is_enough(3) && poll(1, 1).is_enough(3));
        assert!(!poll(1, 0).is_enough(3) && !poll(2, 0).is_enough(4));
        // Two nodes with different plans could both count the undecided node.
        let objectors = BTreeSet::from([3]);
        assert!(
            !Poll {
                objectors,
                ..poll(1, 1)
            }
            .is_enough(3)
        );
        assert!(
            !Poll {
                exists: true,
                ..poll(3, 0)
            }
            .is_enough(3)
        );
        assert!(
            !Poll {
                is_unknown_to_peer: true,
                ..poll(2, 0)
            }
            .is_enough(3)
        );
    }
}
