//! A subscription's delivery cursor in each shard, and its translation when resharding.
//!
//! A new shard interleaves events from several old shards, each with its own delivery progress. A single checkpoint
//! cannot express that. So the new checkpoint lies before the first undelivered event, and [`Delivered`] records
//! which later events were already delivered.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_actors::names::StreamName;

use super::moves::Move;
use crate::model::{Ahead, Delivered, Parked};

/// A subscription's progress in one shard.
#[derive(Debug, Clone, Default)]
pub(super) struct Cursor {
    pub(super) checkpoint: u64,
    pub(super) delivered: Delivered,
    /// The dead letters, keyed by position.
    pub(super) parked: BTreeMap<u64, Parked>,
    /// The acknowledgements beyond the checkpoint, keyed by position.
    pub(super) ahead: BTreeMap<u64, (StreamName, Ahead)>,
}

/// Translates one subscription's cursors from the old shards to the new ones.
#[derive(Debug)]
pub(super) struct Resharding {
    old: Vec<Cursor>,
    new: Vec<Cursor>,
    /// For each new shard, whether an undelivered event has been seen. Its checkpoint cannot advance past that event.
    has_undelivered: Vec<bool>,
    /// The `(new shard, hash group)` pairs in which an undelivered event has been seen. All later events of
    /// such a pair count as undelivered. With `cluster.boundaries`, a group may span several old shards, so
    /// some of those events may have been delivered already, and are then delivered twice.
    undelivered_groups: BTreeSet<(usize, u64)>,
}

impl Resharding {
    /// `old` has a cursor for each old shard.
    pub(super) fn new(mut old: Vec<Cursor>, new_shards: u32) -> Self {
        // Delivery progress is tracked per group of aggregates (hash modulo `groups`). Each new group should lie
        // within one old shard and one old group. So `groups` must be a multiple of the old shard count and of every
        // old group count.
        let mut groups = old.len() as u64;
        for cursor in &mut old {
            match least_common_multiple(groups, cursor.delivered.groups.max(1)) {
                Some(finer) => groups = finer,
                // If the group count overflows, forget the deliveries after this cursor's checkpoint. Those events are
                // merely delivered again.
                None => cursor.delivered = Delivered::default(),
            }
        }
        let mut empty = Cursor::default();
        empty.delivered.groups = groups;
        Self {
            old,
            new: vec![empty; new_shards as usize],
            has_undelivered: vec![false; new_shards as usize],
            undelivered_groups: BTreeSet::new(),
        }
    }

    /// Updates the new cursors for a record that moved to a new shard. Call this for every such record, ordered by new
    /// position.
    pub(super) fn follow(&mut self, moved: Move) {
        let shard = moved.new_shard as usize;
        let (Some(old), Some(new), Some(has_undelivered)) = (
            self.old.get(moved.old_shard as usize),
            self.new.get_mut(shard),
            self.has_undelivered.get_mut(shard),
        ) else {
            return;
        };
        let events = u64::from(moved.events);
        let passed = old.checkpoint.max(old.delivered.until(moved.hash));
        let settled = (passed + 1).saturating_sub(moved.old_position).min(events);
        let last_settled = moved.new_position + settled - 1;
        let group = (shard, moved.hash % new.delivered.groups.max(1));
        if !*has_undelivered {
            new.checkpoint = last_settled;
            *has_undelivered = settled < events;
        } else if settled > 0 && !self.undelivered_groups.contains(&group) {
            new.delivered.raise(moved.hash, last_settled);
        }
        if settled < events {
            self.undelivered_groups.insert(group);
        }
        let positions = moved.old_position..moved.old_position + events;
        for (old_position, (stream, ahead)) in old.ahead.range(positions.clone()) {
            let position = moved.new_position + (old_position - moved.old_position);
            let ahead = Ahead { position, ..*ahead };
            new.ahead.insert(position, (stream.clone(), ahead));
        }
        for (old_position, letter) in old.parked.range(positions) {
            let position = moved.new_position + (old_position - moved.old_position);
            let letter = letter.moved_to(moved.new_shard, position);
            new.parked.insert(position, letter);
        }
    }

    /// Each new shard's cursor.
    pub(super) fn finish(self) -> Vec<Cursor> {
        self.new
    }
}

fn least_common_multiple(a: u64, b: u64) -> Option<u64> {
    let (mut divisor, mut rest) = (a, b);
    while rest > 0 {
        (divisor, rest) = (rest, divisor % rest);
    }
    (a / divisor).checked_mul(b)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// The shard and position of each `(hash, event count)` record.
    fn place(records: &[(u64, u32)], shards: u32) -> Vec<(u32, u64)> {
        let mut next = vec![1; shards as usize];
        let place = |(hash, events): &(u64, u32)| {
            let shard = u32::try_from(hash % u64::from(shards)).unwrap();
            let position = next[shard as usize];
            next[shard as usize] += u64::from(*events);
            (shard, position)
        };
        records.iter().map(place).collect()
    }

    /// The events that a worker would deliver, as record and index.
    fn owed(records: &[(u64, u32)], cursors: &[Cursor]) -> BTreeSet<(usize, u32)> {
        let places = place(records, u32::try_from(cursors.len()).unwrap());
        let mut owed = BTreeSet::new();
        for (record, ((hash, events), (shard, position))) in records.iter().zip(places).enumerate()
        {
            let cursor = &cursors[shard as usize];
            let passed = cursor.checkpoint.max(cursor.delivered.until(*hash));
            let undelivered = (0..*events).filter(|index| position + u64::from(*index) > passed);
            owed.extend(undelivered.map(|index| (record, index)));
        }
        owed
    }

    #[test]
    fn a_delivered_event_of_a_boundary_hides_no_owed_event_of_its_group() {
        let mut old = vec![Cursor::default(); 2];
        old[0].checkpoint = 1;
        let mut resharding = Resharding::new(old, 1);
        // Both hash to old shard 1, but a boundary had put the second into shard 0.
        for (old_shard, new_position) in [(1, 1), (0, 2)] {
            resharding.follow(Move {
                old_shard,
                old_position: 1,
                new_shard: 0,
                new_position,
                events: 1,
                hash: 1,
            });
        }
        assert!(owed(&[(1, 1), (1, 1)], &resharding.finish()).contains(&(0, 0)));
    }

    #[test]
    fn the_same_events_are_owed_after_any_series_of_changes() {
        for seed in 0..50 {
            let mut random = StdRng::seed_from_u64(seed);
            let hashes: Vec<u64> = (0..40).map(|_| random.random()).collect();
            let record = |_| {
                (
                    hashes[random.random_range(0..40)],
                    random.random_range(1..4),
                )
            };
            let records: Vec<(u64, u32)> = (0..200).map(record).collect();
            let mut cursors = vec![Cursor::default(); 8];
            for shards in [12, 5, 1, 7] {
                for cursor in &mut cursors {
                    cursor.checkpoint += random.random_range(0..15);
                }
                let expected = owed(&records, &cursors);
                let old = place(&records, u32::try_from(cursors.len()).unwrap());
                let mut resharding = Resharding::new(cursors, shards);
                for ((record, old), new) in records.iter().zip(old).zip(place(&records, shards)) {
                    resharding.follow(Move {
                        old_shard: old.0,
                        old_position: old.1,
                        new_shard: new.0,
                        new_position: new.1,
                        events: record.1,
                        hash: record.0,
                    });
                }
                cursors = resharding.finish();
                assert_eq!(owed(&records, &cursors), expected, "seed {seed}");
            }
        }
    }
}
