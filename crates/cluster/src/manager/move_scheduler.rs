//! Orders replica moves when more are pending than may run concurrently.
//!
//! This is the rebalancer's only state: which steps were rejected, and how far the new replicas
//! have caught up. Neither kind may starve the other moves. Invariants: a step that is rejected
//! before it starts, or whose new replica makes no progress for [`STALL_TIMEOUT`], goes to the back
//! of the queue; a stalled replica gives up its slot as soon as another step needs one.

use std::collections::BTreeMap;
use std::time::Duration;

use phalanx_actors::names::ShardId;
use tokio::time::Instant;

use crate::membership::placement::{MAX_CONCURRENT_MOVES, Move, ReplicaSet};

/// How long a copy that is being built may come no nearer before other steps go first.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Remembers rejected and stalled moves so that they do not starve the others.
#[derive(Debug, Default)]
pub(crate) struct MoveScheduler {
    newest: u64,
    /// The shards whose steps were refused, and when: the number of the refusal, from 1.
    refused: BTreeMap<ShardId, u64>,
    /// The fewest entries that a copy lacked which is being built, and since when.
    nearest: BTreeMap<ShardId, (u64, Instant)>,
}

impl MoveScheduler {
    /// How many steps stand behind the others.
    pub(super) fn behind(&self) -> usize {
        self.refused.len()
    }

    /// Looks at the copies that are being built, and the entries that they lack. A step whose copy comes
    /// no nearer counts as refused.
    pub(super) fn look(&mut self, building: &BTreeMap<ShardId, u64>) {
        let now = Instant::now();
        self.nearest.retain(|shard, _| building.contains_key(shard));
        for (shard, lag) in building {
            let (fewest, since) = self.nearest.entry(*shard).or_insert((*lag, now));
            if lag < fewest {
                (*fewest, *since) = (*lag, now);
            }
            if self.is_stuck(*shard) {
                self.note(*shard, true);
            }
        }
    }

    fn is_stuck(&self, shard: ShardId) -> bool {
        let nearest = self.nearest.get(&shard);
        nearest.is_some_and(|(_, since)| since.elapsed() >= STALL_TIMEOUT)
    }

    /// The steps to take of those that are planned: first those that were not refused or whose copy is being
    /// built all the same, then those whose refusal is longest ago. The second ones let copies go that are stuck
    /// while others wait. What such a copy has of the log it keeps, and goes on from there the next time.
    pub(super) fn choose(
        &mut self,
        mut planned: Vec<Move>,
        copies: &[ReplicaSet],
    ) -> (Vec<Move>, Vec<Move>) {
        let is_planned = |shard| planned.iter().any(|step| step.shard == shard);
        self.refused.retain(|shard, _| is_planned(*shard));
        let goes_on = |shard| self.nearest.contains_key(&shard) && !self.is_stuck(shard);
        planned.sort_by_key(|step| {
            self.refused
                .get(&step.shard)
                .filter(|_| !goes_on(step.shard))
        });
        let others = planned.split_off(planned.len().min(MAX_CONCURRENT_MOVES));
        let stuck = others.into_iter().filter(|step| self.is_stuck(step.shard));
        let put_off = stuck.filter_map(|step| {
            let found = copies.get(usize::try_from(step.shard).ok()?)?;
            let voters = found.voters.clone();
            Some(Move { voters, ..step })
        });
        let put_off = put_off.collect();
        (planned, put_off)
    }

    /// What became of a step.
    pub(super) fn note(&mut self, shard: ShardId, refused: bool) {
        if refused {
            self.newest += 1;
            self.refused.insert(shard, self.newest);
        } else {
            self.refused.remove(&shard);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use phalanx_net::NodeId;

    use super::*;
    use crate::membership::placement::{Member, next_moves};

    /// The node that is new, gets the log and never catches up.
    const SLOW: NodeId = 4;

    /// A round of a conductor, four seconds after the one before.
    async fn round(turns: &mut MoveScheduler, members: &[Member], copies: &mut [ReplicaSet]) {
        tokio::time::advance(Duration::from_secs(4)).await;
        let learning = (0..).zip(&*copies).filter(|(_, c)| !c.learners.is_empty());
        turns.look(&learning.map(|(shard, _)| (shard, 1000)).collect());
        let planned = next_moves(members, copies, 3, MAX_CONCURRENT_MOVES + turns.behind());
        let (steps, put_off) = turns.choose(planned, copies);
        for step in put_off {
            copies[step.shard as usize].learners.clear();
            turns.note(step.shard, true);
        }
        for step in steps {
            let found = &mut copies[step.shard as usize];
            if step.voters.contains(&SLOW) {
                found.learners.insert(SLOW);
            } else {
                found.voters = step.voters;
                found.learners.clear();
            }
            turns.note(step.shard, false);
        }
        let learning = copies.iter().filter(|found| !found.learners.is_empty());
        assert!(learning.count() <= MAX_CONCURRENT_MOVES, "{copies:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn copies_that_never_catch_up_let_others_go_first() {
        let member = |id| Member {
            id,
            zone: "here".to_owned(),
            stays: true,
            coming: false,
            reachable: true,
            lost: false,
            roomy: true,
        };
        let members: Vec<Member> = (1..=SLOW).map(member).collect();
        let on_first_three = ReplicaSet {
            voters: BTreeSet::from([1, 2, 3]),
            ..ReplicaSet::default()
        };
        let mut copies = vec![on_first_three; 8];
        let mut turns = MoveScheduler::default();
        round(&mut turns, &members, &mut copies).await;
        let begun = |copies: &[ReplicaSet]| -> Vec<bool> {
            let learning = copies.iter().map(|found| !found.learners.is_empty());
            learning.collect()
        };
        let first = begun(&copies);
        assert_eq!(
            first.iter().filter(|begun| **begun).count(),
            MAX_CONCURRENT_MOVES
        );
        let ill = first.iter().rposition(|begun| !begun).unwrap();
        copies[ill].damaged.insert(3);
        // As when its leader has just died.
        turns.note(
            first.iter().position(|begun| *begun).unwrap() as ShardId,
            true,
        );
        for _ in 0..14 {
            round(&mut turns, &members, &mut copies).await;
            assert_eq!(begun(&copies), first, "they may still be slow only");
        }
        for _ in 0..3 {
            round(&mut turns, &members, &mut copies).await;
        }
        assert_eq!(copies[ill].voters, BTreeSet::from([1, 2]));
        // One that comes nearer keeps its place, however long it takes.
        let mut turns = MoveScheduler::default();
        for lag in (0..100).rev() {
            tokio::time::advance(STALL_TIMEOUT / 2).await;
            turns.look(&BTreeMap::from([(0, lag)]));
            assert_eq!(turns.behind(), 0);
        }
    }
}
