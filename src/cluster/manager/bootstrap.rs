//! Gets the initial members to agree before the cluster is bootstrapped.
//!
//! Each initial member records a shard's first voters locally, so all must compute the same set.
//! Nodes with different configurations, or that mistake part of a cluster for all of it, would
//! start and serve a second history. Bootstrap is therefore blocked while the last answer of an
//! initial member is that it does not know this node: that member already has a cluster without it.
//! An initial member that does not answer might have one too, so it is waited for.
//!
//! Invariant: any two sets of initial members that bootstrap are each a majority of the same nodes,
//! and agree on those nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use tokio::sync::watch;
use tokio::time::Instant;

use super::local_node::LocalNode;
use crate::net::NodeId;
use crate::net::status::{NodeView, ShardView};

/// How often the founders are asked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The same where there is a cluster already.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long founders are waited for that do not answer, if the others are enough.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Shards that nobody has founded as far as this node knows, with the voters that it means them to have.
type Planned = BTreeMap<ShardId, BTreeSet<NodeId>>;

/// What the founders say to a plan.
#[derive(Debug, Default, PartialEq, Eq)]
struct Poll {
    /// Who means the same, this node included.
    agree: usize,
    /// Who answers and means nothing: it was restarted meanwhile, or is no founder by its own file.
    vague: usize,
    /// Who means other voters for a shard that does not exist yet.
    object: BTreeSet<NodeId>,
    /// Who has not been heard.
    silent: usize,
    /// Somebody has said that it does not know this node, and nothing since.
    strange: bool,
    /// A shard has other voters already: it was founded without this node, or has moved on since.
    exists: bool,
    /// A shard whose voters all wait to be added, so that none of them would found it.
    orphan: Option<ShardId>,
}

/// Agrees with the other initial members before any shard is created.
pub(super) struct Bootstrap {
    node: Arc<LocalNode>,
    /// Why this node does not found what it is to found, if there is a reason.
    pub(super) unfounding: Mutex<Option<String>>,
}

impl Bootstrap {
    pub(super) fn new(node: &Arc<LocalNode>) -> Self {
        Self {
            node: Arc::clone(node),
            unfounding: Mutex::default(),
        }
    }

    /// See [`super::ClusterManager::bootstrap`].
    pub(super) async fn bootstrap(&self, placed: Vec<Vec<NodeId>>, consent: watch::Sender<bool>) {
        if self.is_agreed(&placed).await {
            consent.send_replace(true);
        }
        *self.unfounding.lock() = None;
    }

    /// Asks until the founders agree; `false` as soon as there is nothing for this node to found.
    async fn is_agreed(&self, placed: &[Vec<NodeId>]) -> bool {
        let mut enough: Option<Instant> = None;
        loop {
            let planned = self.unfounded(placed);
            let founders = self.node.membership.roster.founders();
            if planned.is_empty() || founders.is_empty() {
                return false;
            }
            let poll = self.poll(&founders, placed, &planned).await;
            self.tell(self.objection(&poll));
            if poll.is_enough(founders.len()) && !self.waits_for_all(&poll) {
                let since = *enough.get_or_insert_with(Instant::now);
                // Once a membership is stored, the cluster has run, and a silent founder may hold the only
                // replica.
                let is_new = self.node.membership.roster.heard().is_none();
                if poll.silent == 0 || is_new && since.elapsed() >= JOIN_TIMEOUT {
                    return true;
                }
            } else {
                enough = None;
            }
            tokio::time::sleep(if poll.exists {
                IDLE_POLL_INTERVAL
            } else {
                POLL_INTERVAL
            })
            .await;
        }
    }

    /// Machines are set up alike: if this one has run alone, so may a silent one, and hold events.
    fn waits_for_all(&self, poll: &Poll) -> bool {
        poll.silent > 0 && self.node.membership.roster.has_started_over()
    }

    /// Says why nothing is founded, once, and to whoever asks why this node is not ready.
    fn tell(&self, reason: Option<String>) {
        let mut told = self.unfounding.lock();
        if let Some(news) = reason.as_ref().filter(|_| reason != *told) {
            tracing::error!("{news}");
        }
        *told = reason;
    }

    /// The shards whose first voters this node is to be among, and of which it has nothing yet.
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
    ) -> Poll {
        let views = self.node.views().await;
        let mut poll = Poll::default();
        for founder in founders {
            match views.iter().find(|view| view.node == *founder) {
                _ if *founder == self.node.membership.me => poll.agree += 1,
                Some(view) => poll.count(view, planned),
                None => {
                    poll.silent += 1;
                    poll.strange |= self.node.peers.is_strange_to(*founder);
                }
            }
        }
        if self.node.membership.roster.heard().is_none() {
            poll.orphan = orphan(&views, placed);
        }
        poll
    }

    fn objection(&self, poll: &Poll) -> Option<String> {
        if poll.strange {
            return Some(format!(
                "node {me} founds no cluster: a member that [[cluster.peers]] names does not know it, so \
                 that one has a cluster already. Let node {me} join that (phalanx cluster join --id {me} \
                 --address {address} --url <http address of a member>), and set cluster.bootstrap = false",
                me = self.node.membership.me,
                address = self.node.membership.roster.own_address(),
            ));
        }
        if let Some(shard) = poll.orphan.filter(|_| !poll.exists) {
            return Some(format!(
                "no node would bootstrap shard {shard}: all nodes that should hold a replica of \
                 it are waiting to be added. Set cluster.bootstrap = true on all founders, and \
                 restart them"
            ));
        }
        if poll.object.is_empty() && self.waits_for_all(poll) {
            return Some(format!(
                "node {} has run alone, and waits for all initial members, because one of them may hold \
                 events. Start them with [[cluster.peers]], or restart this node to bootstrap with a majority",
                self.node.membership.me
            ));
        }
        (!poll.object.is_empty()).then(|| {
            format!(
                "nodes {:?} would bootstrap the cluster with a different replica placement than \
                 node {}: [[cluster.peers]] and cluster.replication_factor must be the same on \
                 all initial members",
                poll.object, self.node.membership.me
            )
        })
    }
}

fn orphan(views: &[NodeView], placed: &[Vec<NodeId>]) -> Option<ShardId> {
    let means_nothing = |view: &&NodeView| view.shards.iter().all(|at| at.voters.is_empty());
    let waits = |node: &NodeId| {
        views
            .iter()
            .filter(means_nothing)
            .any(|view| view.node == *node)
    };
    let mut shards = (0..).zip(placed);
    shards.find_map(|(shard, voters)| voters.iter().all(waits).then_some(shard))
}

impl Poll {
    /// Whether those who answer may found a cluster of so many founders.
    fn is_enough(&self, founders: usize) -> bool {
        let vague = if self.object.is_empty() {
            self.vague
        } else {
            0
        };
        (self.agree + vague) * 2 > founders
            && !self.exists
            && !self.strange
            && self.orphan.is_none()
    }

    fn count(&mut self, view: &NodeView, planned: &Planned) {
        let (mut agrees, mut says) = (true, false);
        for ShardView {
            shard,
            voters,
            last_log_index,
            leader,
            ..
        } in &view.shards
        {
            let voters: BTreeSet<NodeId> = voters.iter().copied().collect();
            let Some(mean) = planned.get(shard).filter(|_| !voters.is_empty()) else {
                continue;
            };
            says = true;
            if *mean == voters {
                continue;
            }
            agrees = false;
            if last_log_index.is_some() || leader.is_some() {
                self.exists = true;
            } else {
                self.object.insert(view.node);
            }
        }
        self.agree += usize::from(agrees && says);
        self.vague += usize::from(!says);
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

    fn said(node: NodeId, shards: Vec<ShardView>) -> Poll {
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
        // In another order, and of a shard that is no concern of this node.
        let same = vec![
            shard(0, &[3, 1, 2], None),
            shard(1, &[5], None),
            shard(2, &[2, 3, 4], None),
        ];
        assert_eq!(said(2, same), agrees);
        // It was quicker, or was restarted since.
        assert_eq!(
            said(2, vec![shard(0, &[1, 2, 3], Some(0)), shard(2, &[], None)]),
            agrees
        );
        let vague = said(3, vec![shard(0, &[], None), shard(2, &[], None)]);
        assert_eq!((vague.agree, vague.vague), (0, 1));
        let objects = said(3, vec![shard(0, &[1, 2, 3], None), shard(2, &[2], None)]);
        assert_eq!((objects.agree, objects.object), (0, BTreeSet::from([3])));
        let exists = said(3, vec![shard(0, &[1], Some(70))]);
        assert!(exists.exists && exists.agree == 0 && exists.object.is_empty());
    }

    #[test]
    fn a_majority_is_enough_unless_there_may_be_a_cluster_already() {
        let poll = |agree, vague| Poll {
            agree,
            vague,
            ..Poll::default()
        };
        assert!(poll(2, 0).is_enough(3) && poll(1, 1).is_enough(3));
        assert!(!poll(1, 0).is_enough(3) && !poll(2, 0).is_enough(4));
        // Two that mean different voters could both count whoever means none.
        let object = BTreeSet::from([3]);
        assert!(
            !Poll {
                object,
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
                strange: true,
                ..poll(2, 0)
            }
            .is_enough(3)
        );
    }
}
