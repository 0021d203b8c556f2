//! Translates inherited positions: those issued by a predecessor cluster, before a planned switch to this one.
//!
//! Events get new positions when they are copied to this cluster. So an inherited position is replaced by one position
//! per shard: the end of the copied events there. Invariant: a position whose event may not have been copied is left
//! unchanged, for the caller to refuse.

use std::collections::BTreeMap;

use phalanx_actors::format::phase::Promotion;
use phalanx_actors::names::{Position, ShardId};
use phalanx_base::timeline::{ClusterRole, STANDBY_GAP};

use super::undecided;
use crate::api::app::App;
use crate::response::problem::Problem;

/// For this long after a switch to a standby, every read with `after` also waits for all events copied from the old
/// cluster, even if `after` has no inherited position. A client keeps only one position per shard, so its first write
/// to the new cluster can overwrite the inherited position that covered its earlier writes.
const OVERLAP_US: i64 = 60_000_000;

/// Translates `after` into positions of this cluster's log.
///
/// # Errors
/// 503 for a position from before this timeline, until the node knows its predecessor clusters.
pub(crate) fn translate(app: &App, after: Vec<Position>) -> Result<Vec<Position>, Problem> {
    let start = app.timeline.start();
    if start < STANDBY_GAP || after.is_empty() {
        return Ok(after);
    }
    let now_us = app.router.now().as_microsecond();
    translate_as(&app.timeline.role(), start, now_us, after)
}

/// Translates `after` into the position that a fresh read in `shard` must reflect. Returns `None` if `after` belongs
/// to another shard.
///
/// # Errors
/// As [`translate`].
pub(crate) fn for_fresh_read(
    app: &App,
    after: Position,
    shard: ShardId,
) -> Result<Option<Position>, Problem> {
    let start = app.timeline.start();
    if start >= STANDBY_GAP && after.number < start {
        let role = app.timeline.role();
        require_decided(&role, start, &[after])?;
        match &role.promotion {
            // The position comes from the old cluster. The read need not wait, because a shard serves only after it
            // has copied all of that cluster's events.
            Some(promotion) if is_inherited(promotion, after) => {
                return Ok(Some(Position { shard, number: 0 }));
            }
            // The position may be lost. Do not compare its shard with `shard`, because the switch may have moved the
            // aggregate: the caller should report a lost position, not a position of the wrong shard.
            Some(_) if after.shard < app.router.shards() => return Ok(Some(after)),
            _ => {}
        }
    }
    Ok((after.shard == shard).then_some(after))
}

/// Translates positions using one snapshot of the cluster's role, since a promotion may change the role at any time.
fn translate_as(
    role: &ClusterRole,
    start: u64,
    now_us: i64,
    mut after: Vec<Position>,
) -> Result<Vec<Position>, Problem> {
    require_decided(role, start, &after)?;
    let promotion = role.promotion.as_ref();
    let Some(promotion) = promotion.filter(|it| !it.predecessors.is_empty()) else {
        return Ok(after);
    };
    let sent = after.len();
    after.retain(|position| !is_inherited(promotion, *position));
    if after.len() == sent && now_us.saturating_sub(promotion.time_us) > OVERLAP_US {
        return Ok(after);
    }
    let mut merged: BTreeMap<ShardId, u64> = (0..).zip(promotion.ends.iter().copied()).collect();
    for position in after {
        let number = merged.entry(position.shard).or_default();
        if is_before(start, position) || position.number > *number {
            *number = position.number;
        }
    }
    let position = |(shard, number)| Position { shard, number };
    Ok(merged.into_iter().map(position).collect())
}

fn require_decided(role: &ClusterRole, start: u64, after: &[Position]) -> Result<(), Problem> {
    if after.iter().any(|position| is_before(start, *position)) {
        return undecided(role, start).map_or(Ok(()), Err);
    }
    Ok(())
}

/// Whether the position belongs to a timeline before the one that begins at `start`. False for `start - 1`, which the
/// new timeline reports as its own last position until it stores an event.
fn is_before(start: u64, position: Position) -> bool {
    (1..start.saturating_sub(1)).contains(&position.number)
}

fn is_inherited(promotion: &Promotion, position: Position) -> bool {
    promotion.predecessors.iter().any(|predecessor| {
        let first = predecessor.timeline.saturating_sub(1);
        let seal = predecessor.seals.get(position.shard as usize);
        seal.is_some_and(|seal| (first..=*seal).contains(&position.number))
    })
}

#[cfg(test)]
pub(super) mod tests {
    use phalanx_actors::format::phase::{Origin, Predecessor};
    use phalanx_base::timeline::Mode;

    use super::*;
    use crate::response::code::Code;

    const START: u64 = 2 * STANDBY_GAP;
    const ENDS: [(ShardId, u64); 2] = [(0, START + 10), (1, START + 20)];
    const LATER_US: i64 = OVERLAP_US + 1;

    /// A two-shard cluster promoted at time 0. Each predecessor has one shard, and is given as (timeline, seal
    /// position).
    pub(crate) fn promoted(predecessors: &[(u64, u64)]) -> ClusterRole {
        let predecessor = |&(timeline, seal): &(u64, u64)| Predecessor {
            timeline,
            seals: vec![seal],
        };
        let promotion = Promotion {
            origin: Origin {
                source: 0,
                source_shards: 1,
                instance: 1,
            },
            time_us: 0,
            predecessors: predecessors.iter().map(predecessor).collect(),
            ends: ENDS.iter().map(|(_, end)| *end).collect(),
            left_out: Vec::new(),
        };
        ClusterRole {
            is_confirmed: true,
            promotion: Some(promotion),
            ..ClusterRole::default()
        }
    }

    fn translated(
        role: &ClusterRole,
        now_us: i64,
        after: &[(ShardId, u64)],
    ) -> Result<Vec<(ShardId, u64)>, Code> {
        let after = after
            .iter()
            .map(|&(shard, number)| Position { shard, number });
        let found = translate_as(role, START, now_us, after.collect()).map_err(|it| it.code())?;
        Ok(found.iter().map(|it| (it.shard, it.number)).collect())
    }

    #[test]
    fn a_position_of_any_predecessor_stands_for_the_whole_copy() {
        let role = promoted(&[(0, 50), (STANDBY_GAP, STANDBY_GAP + 70)]);
        for number in [1, 50, STANDBY_GAP - 1, STANDBY_GAP + 70] {
            assert_eq!(translated(&role, LATER_US, &[(0, number)]).unwrap(), ENDS);
        }
        let mixed = translated(&role, LATER_US, &[(0, 7), (1, START + 21)]);
        assert_eq!(mixed.unwrap(), [ENDS[0], (1, START + 21)]);
    }

    #[test]
    fn a_new_position_covers_the_copy_only_soon_after_the_switch() {
        let (role, own) = (promoted(&[(0, 50)]), (0, START + 11));
        assert_eq!(translated(&role, 1, &[own]).unwrap(), [own, ENDS[1]]);
        assert_eq!(translated(&role, LATER_US, &[own]).unwrap(), [own]);
    }

    #[test]
    fn a_position_that_may_be_lost_is_never_replaced() {
        for (role, lost) in [
            (promoted(&[]), (0, 7)),
            (promoted(&[(0, 50)]), (0, 51)),
            (promoted(&[(0, 50)]), (1, 7)),
            // The predecessor was itself restored.
            (promoted(&[(1000, 1050)]), (0, 7)),
        ] {
            for now_us in [1, LATER_US] {
                assert!(translated(&role, now_us, &[lost]).unwrap().contains(&lost));
            }
        }
    }

    #[test]
    fn an_old_position_is_retryable_until_the_node_knows_of_the_promotion() {
        let standby = ClusterRole {
            mode: Mode::Standby,
            ..ClusterRole::default()
        };
        for (role, code) in [
            (standby, Code::Standby),
            (ClusterRole::default(), Code::NotReady),
        ] {
            assert_eq!(translated(&role, 1, &[(0, 7)]), Err(code));
            assert_eq!(translated(&role, 1, &ENDS).unwrap(), ENDS);
        }
    }
}
