//! Plans the next few steps from the current replica placement towards the target.
//!
//! The plan depends only on the members and replicas, not on history: a node that takes over planning in the middle
//! of a move recognizes the move by its learner, and continues it. The planner never:
//!
//! - takes a step that leaves a shard without a reachable majority of voters with intact replicas;
//! - drops a healthy replica before the joining members have received their replicas;
//! - relies on a corrupt replica. Such a replica is removed before any other step for its shard, and no new replica
//!   of the shard is built on its node while it exists.
//!
//! Invariants: a step adds at most one replica of a shard and removes at most one. Each step reduces one of three
//! measures, in order of priority: misplaced replicas, zone crowding and load imbalance. It never increases a measure
//! of higher priority, so planning terminates.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_actors::names::ShardId;
use phalanx_net::NodeId;

/// How many shards may move replicas concurrently.
pub const MAX_CONCURRENT_MOVES: usize = 3;
/// [`pending`] stops counting at this many steps.
const MAX_COUNTED: usize = 500;

/// A node that may hold replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node.
    pub id: NodeId,
    /// Its failure zone; empty while it is not known.
    pub zone: String,
    /// Whether it should hold replicas; false while it is leaving.
    pub stays: bool,
    /// Whether it was added but has not announced itself. It will probably hold replicas soon.
    pub coming: bool,
    /// Whether it is reachable, so that a replica can be built there now.
    pub reachable: bool,
    /// Whether it has been away for longer than a restart takes, and may be gone for good.
    pub lost: bool,
    /// Whether its disk has space for another replica.
    pub roomy: bool,
}

/// The replicas of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReplicaSet {
    /// The voters; during a change, the new ones.
    pub voters: BTreeSet<NodeId>,
    /// The non-voting replicas.
    pub learners: BTreeSet<NodeId>,
    /// Whether a membership change is in progress.
    pub changing: bool,
    /// The nodes with damaged replicas. They count towards no quorum, so removing them loses nothing.
    pub damaged: BTreeSet<NodeId>,
    /// The last known leader.
    pub leader: Option<NodeId>,
}

/// What the voters of a shard should be next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// The shard.
    pub shard: ShardId,
    /// The voters afterwards. Learners not listed here are removed.
    pub voters: BTreeSet<NodeId>,
}

/// Plans up to `most` steps, including those already in progress. `copies` is indexed by shard. Shards whose voters
/// are unknown are skipped.
#[must_use]
pub fn next_moves(
    members: &[Member],
    copies: &[ReplicaSet],
    factor: usize,
    most: usize,
) -> Vec<Move> {
    let mut plan = Plan::new(members, copies, factor);
    let mut moves = Vec::new();
    for (shard, found) in copies.iter().enumerate() {
        if moves.len() >= most || found.learners.is_empty() && !found.changing {
            continue;
        }
        // If no learner should become a voter, the step keeps the current voters, which removes the learners.
        let voters = plan.continued(shard, &found.learners);
        moves.extend(plan.take(shard, voters));
    }
    while moves.len() < most {
        let Some((shard, voters)) = plan.best() else {
            break;
        };
        moves.extend(plan.take(shard, voters));
    }
    moves
}

/// How many steps are left, capped at a few hundred.
#[must_use]
pub fn pending(members: &[Member], copies: &[ReplicaSet], factor: usize) -> usize {
    let mut copies = copies.to_vec();
    let mut steps = 0;
    while steps < MAX_COUNTED {
        let moves = next_moves(members, &copies, factor, copies.len());
        if moves.is_empty() {
            break;
        }
        steps += moves.len();
        apply(&mut copies, moves);
    }
    steps
}

fn apply(copies: &mut [ReplicaSet], moves: Vec<Move>) {
    for step in moves {
        let at = usize::try_from(step.shard).unwrap_or(usize::MAX);
        if let Some(shard) = copies.get_mut(at) {
            *shard = ReplicaSet {
                voters: step.voters,
                damaged: std::mem::take(&mut shard.damaged),
                ..ReplicaSet::default()
            };
        }
    }
}

/// The placement that will result from the steps planned so far.
struct Plan<'a> {
    members: BTreeMap<NodeId, &'a Member>,
    /// Whether to spread replicas over zones. This requires several zones, and a known zone for every member that
    /// is not lost.
    zones: bool,
    /// The desired replicas per shard.
    wanted: usize,
    /// The desired replicas once the joining members have arrived.
    wanted_after_joins: usize,
    voters: Vec<BTreeSet<NodeId>>,
    /// The replica sets before this plan.
    copies: &'a [ReplicaSet],
    /// The shards that already have a step.
    taken: BTreeSet<usize>,
    loads: BTreeMap<NodeId, usize>,
}

/// A shard's replicas and leader before a planned move.
#[derive(Debug, Clone, Copy)]
struct Found<'a> {
    voters: &'a BTreeSet<NodeId>,
    /// If set, only these learners may become voters.
    learners: Option<&'a BTreeSet<NodeId>>,
    damaged: &'a BTreeSet<NodeId>,
    leader: Option<NodeId>,
}

impl<'a> Plan<'a> {
    fn new(members: &'a [Member], copies: &'a [ReplicaSet], factor: usize) -> Self {
        let staying = members.iter().filter(|member| member.stays);
        let loads = staying.clone().map(|member| (member.id, 0)).collect();
        let coming = members.iter().filter(|member| member.coming).count();
        let known = staying.clone().filter(|m| !(m.lost && m.zone.is_empty()));
        let zones: BTreeSet<&str> = known.map(|m| m.zone.as_str()).collect();
        let mut plan = Self {
            members: members.iter().map(|member| (member.id, member)).collect(),
            zones: zones.len() > 1 && !zones.contains(""),
            wanted: factor.min(staying.clone().count()),
            wanted_after_joins: factor.min(staying.count() + coming),
            voters: copies.iter().map(|found| found.voters.clone()).collect(),
            copies,
            taken: BTreeSet::new(),
            loads,
        };
        for voters in copies.iter().map(|found| &found.voters) {
            plan.count(voters, 1);
        }
        plan
    }

    fn count(&mut self, voters: &BTreeSet<NodeId>, by: isize) {
        for voter in voters {
            if let Some(load) = self.loads.get_mut(voter) {
                *load = load.saturating_add_signed(by);
            }
        }
    }

    fn take(&mut self, shard: usize, voters: BTreeSet<NodeId>) -> Option<Move> {
        self.taken.insert(shard);
        let before = std::mem::replace(self.voters.get_mut(shard)?, voters.clone());
        self.count(&before, -1);
        self.count(&voters, 1);
        let shard = ShardId::try_from(shard).ok()?;
        Some(Move { shard, voters })
    }

    fn load(&self, node: NodeId) -> usize {
        self.loads.get(&node).copied().unwrap_or_default()
    }

    fn stays(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| member.stays)
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        let member = self.members.get(&node);
        member.is_some_and(|member| member.reachable)
    }

    /// A score for how many of the voters share a zone. 0, the best, means that no two do.
    fn crowding(&self, voters: &BTreeSet<NodeId>) -> usize {
        if !self.zones {
            return 0;
        }
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for member in voters.iter().filter_map(|voter| self.members.get(voter)) {
            *counts.entry(&member.zone).or_default() += 1;
        }
        counts.values().map(|count| count * (count - 1)).sum()
    }

    /// Whether a majority of these voters is reachable and undamaged.
    fn is_safe(&self, voters: &BTreeSet<NodeId>, damaged: &BTreeSet<NodeId>) -> bool {
        let counts = |voter: &&NodeId| self.is_reachable(**voter) && !damaged.contains(voter);
        voters.iter().filter(counts).count() * 2 > voters.len()
    }

    /// The nodes that could be added to `voters`.
    fn candidates<'b>(
        &'b self,
        voters: &'b BTreeSet<NodeId>,
        found: Found<'b>,
    ) -> impl Iterator<Item = NodeId> + 'b {
        let fit = move |node: &NodeId| {
            !voters.contains(node)
                && !found.damaged.contains(node)
                && self.is_reachable(*node)
                && self.members.get(node).is_some_and(|m| m.roomy)
                && found
                    .learners
                    .is_none_or(|learners| learners.contains(node))
        };
        self.loads.keys().copied().filter(fit)
    }

    /// `voters` plus the best candidate: emptiest zone first, then lowest load.
    fn with_one_more(
        &self,
        voters: &BTreeSet<NodeId>,
        found: Found<'_>,
    ) -> Option<BTreeSet<NodeId>> {
        let added = self.candidates(voters, found).map(|node| {
            let mut with = voters.clone();
            with.insert(node);
            (self.crowding(&with), self.load(node), node, with)
        });
        added
            .min_by_key(|(crowding, load, node, _)| (*crowding, *load, *node))
            .map(|(_, _, _, with)| with)
    }

    /// The voters without the one that is needed least.
    fn with_one_less(&self, found: Found<'_>) -> Option<BTreeSet<NodeId>> {
        let left = found.voters.iter().map(|node| {
            let mut without = found.voters.clone();
            without.remove(node);
            let load = usize::MAX - self.load(*node);
            (
                (self.is_reachable(*node), self.crowding(&without), load),
                without,
            )
        });
        left.filter(|(_, without)| self.is_safe(without, found.damaged))
            .min_by_key(|(key, _)| *key)
            .map(|(_, without)| without)
    }

    /// Returns the shard's next voters if the shard itself needs a change, for example because a voter is damaged or
    /// leaving. Load balancing is not considered here.
    fn needed(&self, found: Found<'_>) -> Option<BTreeSet<NodeId>> {
        let voters = found.voters;
        if voters.is_empty() {
            return None;
        }
        if let Some(damaged_voter) = voters.intersection(found.damaged).next() {
            return self.without_damaged(found, *damaged_voter);
        }
        let gone = voters.iter().filter(|voter| !self.stays(**voter));
        // Remove unreachable voters first and the leader last, so that by then another voter can take over.
        let order = |node: &&NodeId| {
            (
                self.is_reachable(**node),
                found.leader == Some(**node),
                **node,
            )
        };
        let next = if let Some(gone) = gone.min_by_key(order) {
            let mut rest = voters.clone();
            rest.remove(gone);
            let is_lost = self.members.get(gone).is_none_or(|member| member.lost);
            let enough = if is_lost {
                self.wanted
            } else {
                self.wanted_after_joins
            };
            if rest.len() >= enough {
                Some(rest)
            } else {
                self.with_one_more(&rest, found)
            }
        } else if voters.len() < self.wanted {
            self.with_one_more(voters, found)
        } else if voters.len() > self.wanted {
            self.with_one_less(found)
        } else {
            None
        };
        next.filter(|next| self.is_safe(next, found.damaged))
    }

    /// Returns the voters without `damaged_voter`, if removing it is safe. Both the old and new voters need a
    /// healthy majority, so the last replica is never removed.
    fn without_damaged(&self, found: Found<'_>, damaged_voter: NodeId) -> Option<BTreeSet<NodeId>> {
        let mut rest = found.voters.clone();
        rest.remove(&damaged_voter);
        let safe = |voters| self.is_safe(voters, found.damaged);
        (safe(found.voters) && safe(&rest)).then_some(rest)
    }

    /// Lists the voter sets that improve the placement by replacing one voter, each with a score. Higher is better,
    /// and spreading over zones outranks balancing the load.
    fn exchanges<'b>(
        &'b self,
        found: Found<'b>,
    ) -> impl Iterator<Item = ((usize, usize, bool), BTreeSet<NodeId>)> + 'b {
        let voters = found.voters;
        let now = self.crowding(voters);
        let whole = voters.is_disjoint(found.damaged);
        voters.iter().filter(move |_| whole).flat_map(move |from| {
            self.candidates(voters, found).filter_map(move |to| {
                let (heavy, light) = (self.load(*from), self.load(to));
                if !self.zones && heavy < light + 2 {
                    return None;
                }
                let mut next = voters.clone();
                next.remove(from);
                next.insert(to);
                let crowding = self.crowding(&next);
                let worth = crowding < now || crowding == now && heavy >= light + 2;
                let relief = (heavy + voters.len()).saturating_sub(light);
                let key = (
                    now.saturating_sub(crowding),
                    relief,
                    !self.is_reachable(*from),
                );
                (worth && self.is_safe(&next, found.damaged)).then_some((key, next))
            })
        })
    }

    /// The next voters of a shard whose move is under way.
    fn continued(&self, shard: usize, learners: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let Some(found) = self.found(shard, Some(learners)) else {
            return BTreeSet::new();
        };
        self.needed(found)
            .or_else(|| {
                let best = self.exchanges(found).max_by_key(|(key, _)| *key);
                best.map(|(_, next)| next)
            })
            .unwrap_or_else(|| found.voters.clone())
    }

    fn found<'b>(
        &'b self,
        shard: usize,
        learners: Option<&'b BTreeSet<NodeId>>,
    ) -> Option<Found<'b>> {
        let found = self.copies.get(shard)?;
        Some(Found {
            voters: self.voters.get(shard)?,
            learners,
            damaged: &found.damaged,
            leader: found.leader,
        })
    }

    /// The best step for a shard that is not part of the plan yet.
    fn best(&self) -> Option<(usize, BTreeSet<NodeId>)> {
        let free = || {
            let shards = (0..self.voters.len()).filter(move |shard| !self.taken.contains(shard));
            shards.filter_map(move |shard| Some((shard, self.found(shard, None)?)))
        };
        let needed = free().find_map(|(shard, found)| Some((shard, self.needed(found)?)));
        if needed.is_some() {
            return needed;
        }
        // Do not balance while a shard's voters are unknown, because the nodes' replica counts would be wrong.
        if self.voters.iter().any(BTreeSet::is_empty) {
            return None;
        }
        let exchanges = free().flat_map(|(shard, found)| {
            let exchanges = self.exchanges(found);
            exchanges.map(move |(key, next)| ((key, std::cmp::Reverse(shard)), next))
        });
        let best = exchanges.max_by_key(|(key, _)| *key);
        best.map(|((_, std::cmp::Reverse(shard)), next)| (shard, next))
    }
}

#[cfg(test)]
mod tests;
