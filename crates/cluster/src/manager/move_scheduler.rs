//! Orders replica moves when more are pending than may run concurrently.
//!
//! This is the rebalancer's only state: which steps were rejected, and how far the new replicas have caught up.
//! Rejected and stalled steps must not starve the other moves. Invariants: a step that is rejected before it
//! starts, or whose new replica makes no progress for [`STALL_TIMEOUT`], goes to the back of the queue; a stalled
//! replica gives up its slot as soon as another step needs one.

use std::collections::BTreeMap;
use std::time::Duration;

use phalanx_actors::names::ShardId;
use tokio::time::Instant;

use crate::membership::placement::{MAX_CONCURRENT_MOVES, Move, ReplicaSet};

/// How long a learner may make no progress before other replica moves take priority.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct MoveScheduler {
    newest: u64,
    /// For each shard whose move was refused or stalled, the serial number of its last refusal. Numbers start
    /// at 1, and higher means more recent.
    refused: BTreeMap<ShardId, u64>,
    /// The lowest learner lag of each shard, and when it was reached.
    lowest_lag: BTreeMap<ShardId, (u64, Instant)>,
}

impl MoveScheduler {
    /// How many shards have a move that was refused or stalled, and so waits at the back of the queue.
    pub(super) fn refused_count(&self) -> usize {
        self.refused.len()
    }

    /// Records each shard's learner lag. If a learner has stalled, its move goes to the back of the queue.
    pub(super) fn record_lags(&mut self, building: &BTreeMap<ShardId, u64>) {
        let now = Instant::now();
        self.lowest_lag
            .retain(|shard, _| building.contains_key(shard));
        for (shard, lag) in building {
            let (fewest, since) = self.lowest_lag.entry(*shard).or_insert((*lag, now));
            if lag < fewest {
                (*fewest, *since) = (*lag, now);
            }
            if self.is_stuck(*shard) {
                self.record_result(*shard, true);
            }
        }
    }

    fn is_stuck(&self, shard: ShardId) -> bool {
        let lowest_lag = self.lowest_lag.get(&shard);
        lowest_lag.is_some_and(|(_, since)| since.elapsed() >= STALL_TIMEOUT)
    }

    /// Returns two lists of membership changes. The first holds the planned steps to run now. The second removes
    /// stalled learners, to make room for those steps. A removed learner keeps its log and later resumes from it.
    ///
    /// A step has priority if it was never refused or its learner is making progress. The others are ordered by
    /// when they were refused, oldest first.
    pub(super) fn choose(
        &mut self,
        mut planned: Vec<Move>,
        copies: &[ReplicaSet],
    ) -> (Vec<Move>, Vec<Move>) {
        let is_planned = |shard| planned.iter().any(|step| step.shard == shard);
        self.refused.retain(|shard, _| is_planned(*shard));
        let goes_on = |shard| self.lowest_lag.contains_key(&shard) && !self.is_stuck(shard);
        planned.sort_by_key(|step| {
            self.refused
                .get(&step.shard)
                .filter(|_| !goes_on(step.shard))
        });
        let others = planned.split_off(planned.len().min(MAX_CONCURRENT_MOVES));
        let stuck = others.into_iter().filter(|step| self.is_stuck(step.shard));
        let postponed = stuck.filter_map(|step| {
            let found = copies.get(usize::try_from(step.shard).ok()?)?;
            let voters = found.voters.clone();
            Some(Move { voters, ..step })
        });
        let postponed = postponed.collect();
        (planned, postponed)
    }

    pub(super) fn record_result(&mut self, shard: ShardId, refused: bool) {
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

    /// The new node, whose learners never catch up.
    const SLOW: NodeId = 4;

    /// One rebalancer round, four seconds after the last.
    async fn round(scheduler: &mut MoveScheduler, members: &[Member], copies: &mut [ReplicaSet]) {
        tokio::time::advance(Duration::from_secs(4)).await;
        let learning = (0..).zip(&*copies).filter(|(_, c)| !c.learners.is_empty());
        scheduler.record_lags(&learning.map(|(shard, _)| (shard, 1000)).collect());
        let planned = next_moves(
            members,
            copies,
            3,
            MAX_CONCURRENT_MOVES + scheduler.refused_count(),
        );
        let (steps, postponed) = scheduler.choose(planned, copies);
        for step in postponed {
            copies[step.shard as usize].learners.clear();
            scheduler.record_result(step.shard, true);
        }
        for step in steps {
            let found = &mut copies[step.shard as usize];
            if step.voters.contains(&SLOW) {
                found.learners.insert(SLOW);
            } else {
                found.voters = step.voters;
                found.learners.clear();
            }
            scheduler.record_result(step.shard, false);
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
        let mut scheduler = MoveScheduler::default();
        round(&mut scheduler, &members, &mut copies).await;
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
        scheduler.record_result(
            first.iter().position(|begun| *begun).unwrap() as ShardId,
            true,
        );
        for _ in 0..14 {
            round(&mut scheduler, &members, &mut copies).await;
            assert_eq!(begun(&copies), first, "they may still be slow only");
        }
        for _ in 0..3 {
            round(&mut scheduler, &members, &mut copies).await;
        }
        assert_eq!(copies[ill].voters, BTreeSet::from([1, 2]));
        // A learner that progresses keeps its slot, however long it takes.
        let mut scheduler = MoveScheduler::default();
        for lag in (0..100).rev() {
            tokio::time::advance(STALL_TIMEOUT / 2).await;
            scheduler.record_lags(&BTreeMap::from([(0, lag)]));
            assert_eq!(scheduler.refused_count(), 0);
        }
    }
}
