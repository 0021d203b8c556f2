//! Moves replicas until their placement matches the membership.
//!
//! The rebalancer runs only on the leader of the shard that stores the membership, and keeps no state except the
//! [order of moves](super::move_scheduler). Each round collects the status of all nodes, plans, and asks the leaders
//! of the affected shards to take one step. Invariant: two rebalancers, which can briefly coexist, are harmless,
//! because each shard's leader checks a step against the shard's current Raft membership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use phalanx_net::NodeId;
use phalanx_net::rpc::transport::CallKind;
use phalanx_net::status::{
    FollowerView, MembershipChangeOutcome, MembershipStatus, NodeView, ShardView,
};

use super::leader_transfer::{LeaderTransfer, Urgency};
use super::local_node::LocalNode;
use super::membership_change::MembersClient;
use super::move_scheduler::MoveScheduler;
use super::relay::Relay;
use crate::membership::cache::MembershipSnapshot;
use crate::membership::members::{MemberState, Members, MembersCommand};
use crate::membership::placement::{MAX_CONCURRENT_MOVES, Member, Move, ReplicaSet, next_moves};
use crate::protocol;
use crate::routing::Router;

/// The timeout of one step of a replica move.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(12);

/// A snapshot of the members and replicas.
pub(super) struct Survey {
    pub(super) members: Vec<Member>,
    pub(super) copies: Vec<ReplicaSet>,
    /// For each shard with learners, the lag of its slowest learner, in log entries. `u64::MAX` if unknown.
    building: BTreeMap<ShardId, u64>,
    /// Every shard's leader responded, and none is changing its voters.
    pub(super) complete: bool,
    /// The membership at the time of the survey.
    pub(super) heard: Option<Arc<MembershipSnapshot>>,
}

/// What a round of [`Rebalancer::rebalance`] found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Round {
    /// Another node runs the rebalancer.
    NotLeader,
    /// No change is needed.
    Settled,
    /// Something was changed.
    Progress,
    /// A change is needed, but currently impossible.
    Stuck,
}

pub(super) struct Rebalancer {
    node: Arc<LocalNode>,
    relay: Arc<Relay>,
    members: Arc<MembersClient>,
    transfers: Arc<LeaderTransfer>,
    scheduler: Mutex<MoveScheduler>,
}

impl Rebalancer {
    pub(super) fn new(
        node: &Arc<LocalNode>,
        relay: &Arc<Relay>,
        members: &Arc<MembersClient>,
        transfers: &Arc<LeaderTransfer>,
    ) -> Self {
        Self {
            node: Arc::clone(node),
            relay: Arc::clone(relay),
            members: Arc::clone(members),
            transfers: Arc::clone(transfers),
            scheduler: Mutex::default(),
        }
    }

    /// Runs one rebalancing iteration, if this node leads the shard that stores the membership.
    pub(super) async fn rebalance(&self, router: &Router) -> Round {
        let Some(stream) = Members::stream() else {
            return Round::NotLeader;
        };
        let me = self.node.membership.me;
        if !self
            .node
            .leaders
            .is_leader(stream.shard_in(router.layout()), me)
        {
            return Round::NotLeader;
        }
        let views = self.node.views().await;
        let survey = self.survey(&views);
        let factor = self.agreed_replication_factor(&views);
        self.scheduler.lock().record_lags(&survey.building);
        // Plan one extra replica move for each that was refused earlier, so that the refused moves do not crowd out
        // the others.
        let most = MAX_CONCURRENT_MOVES + self.scheduler.lock().refused_count();
        let planned = next_moves(&survey.members, &survey.copies, factor, most);
        let (moves, postponed) = self.scheduler.lock().choose(planned, &survey.copies);
        let planned = !moves.is_empty();
        let steps = moves.into_iter().chain(postponed.iter().cloned());
        let steps = join_all(steps.map(|step| self.take_step(step))).await;
        let mut progress = steps.into_iter().any(|moved| moved);
        for Move { shard, .. } in postponed {
            phalanx_base::warn!(
                shard,
                "a new replica is not catching up; postponing this replica move until the other moves finish"
            );
            self.scheduler.lock().record_result(shard, true);
        }
        let waiting = self.confirm(router, &survey, planned, &mut progress).await;
        // A damaged replica counts as pending work: it may have been discarded by the time of the next round,
        // which can then rebuild it.
        let damaged = survey.copies.iter().any(|found| !found.damaged.is_empty());
        match (progress, planned || waiting || damaged || !survey.complete) {
            (true, _) => Round::Progress,
            (false, true) => Round::Stuck,
            (false, false) => Round::Settled,
        }
    }

    /// The replication factor that the most members have configured, the larger on a tie. The local setting alone
    /// is not used, so that one misconfigured node cannot reduce every shard's replica count.
    pub(super) fn agreed_replication_factor(&self, views: &[NodeView]) -> usize {
        let own = self.node.membership.replication_factor;
        let others = views.iter().map(|view| view.node);
        let others = others.filter(|node| *node != self.node.membership.me);
        let wanted = others.filter_map(|node| self.node.peers.copies_wanted_by(node));
        most_common(wanted.chain([own])).unwrap_or(own)
    }

    /// Confirms completed joins and removals. Returns whether any is still pending.
    async fn confirm(
        &self,
        router: &Router,
        survey: &Survey,
        planned: bool,
        progress: &mut bool,
    ) -> bool {
        let (commands, mut waiting) = survey.confirmations(planned);
        for command in commands {
            match self.members.command(router, &command).await {
                Ok(()) => *progress = true,
                Err(error) => {
                    waiting = true;
                    phalanx_base::warn!(?command, %error, "failed to confirm a member's join or removal");
                }
            }
        }
        waiting
    }

    /// Asks the shard's leader to perform the next step of a replica move. Returns whether the move made progress.
    async fn take_step(&self, step: Move) -> bool {
        let Move { shard, voters } = step;
        let Some(led) = self.node.leaders.known(shard).led() else {
            return false;
        };
        let outcome = if led.node == self.node.membership.me {
            self.change_membership_here(shard, voters.clone()).await
        } else {
            let request = protocol::housekeeping(&(shard, &voters)).unwrap_or_default();
            let asked = self.relay.ask(
                led.node,
                CallKind::Reshape,
                request,
                MEMBERSHIP_CHANGE_TIMEOUT,
            );
            asked.await.unwrap_or_else(|error| Err(error.to_string()))
        };
        self.scheduler.lock().record_result(shard, outcome.is_err());
        match outcome {
            Ok(MembershipChangeOutcome::Done) => {
                phalanx_base::info!(shard, ?voters, "moved a replica");
                true
            }
            Ok(MembershipChangeOutcome::HandOver { .. }) => true,
            Ok(MembershipChangeOutcome::Unfinished { reason }) => {
                phalanx_base::info!(shard, ?voters, %reason, "a replica move is in progress");
                false
            }
            Err(reason) => {
                phalanx_base::warn!(shard, ?voters, %reason, "failed to move a replica");
                false
            }
        }
    }

    /// Advances a membership change of a shard that this node leads.
    pub(super) async fn change_membership_here(
        &self,
        shard: ShardId,
        voters: BTreeSet<NodeId>,
    ) -> Result<MembershipChangeOutcome, String> {
        let me = self.node.membership.me;
        let peers = self.node.peers.peers().into_iter();
        let reachable = peers.filter(|peer| self.node.peers.is_connected(*peer));
        let reachable: BTreeSet<NodeId> = reachable.chain([me]).collect();
        let outcome = self.node.groups.reshape(shard, voters, reachable).await?;
        let MembershipChangeOutcome::HandOver { to } = &outcome else {
            return Ok(outcome);
        };
        let led = self.node.leaders.known(shard).led();
        let led = led.filter(|led| led.node == me);
        let led = led.ok_or("this node does not lead the shard")?;
        let (views, slow) = tokio::join!(self.node.views(), self.transfers.slow_followers());
        let to = self.transfers.best_target(
            to,
            shard,
            &views,
            &slow,
            &BTreeMap::new(),
            Urgency::Required,
        );
        let to = to.ok_or("cannot transfer leadership: none of the remaining voters is caught up and able to lead")?;
        let moved = self
            .transfers
            .move_away(led, shard, to, Urgency::Required)
            .await;
        moved.map(|_| outcome).map_err(|error| error.to_string())
    }

    /// Builds a snapshot of the members and replicas from the nodes' status reports.
    pub(super) fn survey(&self, views: &[NodeView]) -> Survey {
        let heard = self.node.membership.roster.heard();
        let member = |(id, _): (NodeId, String)| {
            let view = views.iter().find(|view| view.node == id);
            let noted = heard
                .as_ref()
                .and_then(|heard| heard.members.nodes.get(&id));
            Member {
                id,
                zone: noted.map(|noted| noted.zone.clone()).unwrap_or_default(),
                stays: noted.is_none_or(|noted| noted.standing != MembershipStatus::Leaving)
                    && heard.as_ref().is_none_or(|h| h.members.holds_replicas(id)),
                coming: heard.as_ref().is_some_and(|h| h.members.is_silent(id)),
                reachable: view.is_some(),
                lost: view.is_none() && self.node.is_lost(id),
                roomy: view.is_some_and(|view| !view.full),
            }
        };
        let members = self
            .node
            .membership
            .roster
            .members()
            .into_iter()
            .map(member);
        let mut complete = true;
        let mut building = BTreeMap::new();
        let copies = self.node.groups.shards().into_iter().map(|own| {
            let leads = leader_view(views, own.shard);
            complete &= leads.is_some_and(|view| !view.changing);
            // The lag is unknown while there is no leader.
            let unknown = (!own.learners.is_empty()).then_some(u64::MAX);
            let lacks = leads.map_or(unknown, max_learner_lag);
            building.extend(lacks.map(|lag| (own.shard, lag)));
            ReplicaSet {
                damaged: to_replace(views, own.shard),
                ..copies(leads.unwrap_or(&own))
            }
        });
        let copies = copies.collect();
        Survey {
            members: members.collect(),
            copies,
            building,
            complete,
            heard,
        }
    }
}

impl Survey {
    /// Returns the joins and removals to confirm, and whether any other is still pending. `planned` says whether
    /// this round has planned replica moves.
    ///
    /// Uses the membership from the time of the survey. A newer one could list a node as leaving that received a
    /// replica after the survey, and that node would wrongly appear to hold none.
    pub(super) fn confirmations(&self, planned: bool) -> (Vec<MembersCommand>, bool) {
        let holds = |id: NodeId| {
            let mut copies = self.copies.iter();
            copies.any(|found| found.voters.contains(&id) || found.learners.contains(&id))
        };
        let reachable = |id: NodeId| self.members.iter().any(|m| m.id == id && m.reachable);
        // A member's share of replicas is unknown until it announces its roles.
        let announced = |member: &MemberState| !member.incarnation.is_empty();
        let mut waiting = false;
        let mut commands = Vec::new();
        let nodes = self.heard.iter().flat_map(|heard| &heard.members.nodes);
        for (id, member) in nodes {
            let id = *id;
            match member.standing {
                MembershipStatus::Joining
                    if self.complete && !planned && reachable(id) && announced(member) =>
                {
                    commands.push(MembersCommand::ConfirmJoined { id });
                }
                MembershipStatus::Leaving if self.complete && !holds(id) => {
                    commands.push(MembersCommand::ConfirmRemoved { id });
                }
                MembershipStatus::Joining | MembershipStatus::Leaving => waiting = true,
                MembershipStatus::Member | MembershipStatus::Removed => {}
            }
        }
        (commands, waiting)
    }
}

/// The most frequent value, the largest on a tie.
pub(super) fn most_common<T: Ord + Copy>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut counts = BTreeMap::new();
    for value in values {
        *counts.entry(value).or_insert(0) += 1;
    }
    let most = counts
        .into_iter()
        .max_by_key(|(value, count)| (*count, *value));
    most.map(|(value, _)| value)
}

/// The shard's status as its serving leader reports it, or `None` if no node in `views` serves as its leader.
pub(super) fn leader_view(views: &[NodeView], shard: ShardId) -> Option<&ShardView> {
    let leads = views.iter().filter_map(|view| {
        let at = view.shards.iter().find(|found| found.shard == shard)?;
        (at.leader == Some(view.node) && at.serving).then_some(at)
    });
    leads.max_by_key(|at| at.term)
}

/// Returns the nodes whose damaged replica of the shard should be removed. A damaged replica that can still vote is
/// kept while the quorum needs it, so that a dead voter can be replaced first.
fn to_replace(views: &[NodeView], shard: ShardId) -> BTreeSet<NodeId> {
    let mut damaged = damaged(views, shard);
    let Some(leads) = leader_view(views, shard).filter(|_| !damaged.is_empty()) else {
        return damaged;
    };
    let voters = views
        .iter()
        .filter(|view| leads.voters.contains(&view.node));
    // A node can vote only while its Raft group runs, and only then does it report a last log index.
    let voting = voters.filter(|view| {
        let mut shards = view.shards.iter();
        shards.any(|at| at.shard == shard && at.last_log_index.is_some())
    });
    let voting: BTreeSet<NodeId> = voting.map(|view| view.node).collect();
    let can_spare_one = voting.len().saturating_sub(1) * 2 > leads.voters.len();
    let needed = voting
        .intersection(&damaged)
        .skip(usize::from(can_spare_one));
    let needed: Vec<NodeId> = needed.copied().collect();
    damaged.retain(|node| !needed.contains(node));
    damaged
}

/// The nodes that report their replica of the shard as unusable, for any reason.
pub(super) fn damaged(views: &[NodeView], shard: ShardId) -> BTreeSet<NodeId> {
    let refuses = |view: &&NodeView| {
        let mut shards = view.shards.iter();
        shards.any(|found| found.shard == shard && found.refusal.is_some())
    };
    views.iter().filter(refuses).map(|view| view.node).collect()
}

/// The largest lag among the shard's learners, if any.
fn max_learner_lag(leads: &ShardView) -> Option<u64> {
    let learns = |copy: &&FollowerView| leads.learners.contains(&copy.node);
    let learners = leads.followers.iter().filter(learns);
    learners.map(|copy| copy.lag).max()
}

fn copies(view: &ShardView) -> ReplicaSet {
    let voters = if view.becoming.is_empty() {
        &view.voters
    } else {
        &view.becoming
    };
    ReplicaSet {
        voters: voters.iter().copied().collect(),
        learners: view.learners.iter().copied().collect(),
        changing: view.changing,
        damaged: BTreeSet::new(),
        leader: view.leader,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_file_that_says_something_else_takes_no_copies_away() {
        let wanted = |all: &[usize]| most_common(all.iter().copied());
        assert_eq!(wanted(&[1, 3, 3]), Some(3));
        assert_eq!(wanted(&[3, 5, 5]), Some(5));
        assert_eq!(wanted(&[1, 3]), Some(3));
        assert_eq!(wanted(&[1, 2, 3]), Some(3));
        assert_eq!(wanted(&[]), None);
    }
}
