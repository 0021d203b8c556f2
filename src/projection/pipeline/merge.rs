//! Merges the records of all shards by their time.
//!
//! Invariants: a shard's records keep their order, and no record is taken while a shard that may have an older
//! one is still to be read.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::FeedCursor;

use crate::projection::state::stored::RecordMark;

/// One shard's part in a merge.
#[derive(Debug)]
pub(super) struct Input {
    pub(super) cursor: FeedCursor,
    /// The wanted records of the last read that are not taken yet.
    pub(super) records: VecDeque<Record>,
    /// The merge ends at this position. Later records may have causes that other shards do not show yet.
    pub(super) goal: u64,
    /// The newest record that was read, wanted or not.
    pub(super) last: Option<RecordMark>,
}

impl Input {
    pub(super) fn after(shard: ShardId, position: u64) -> Self {
        Self {
            cursor: FeedCursor::after(shard, position),
            records: VecDeque::new(),
            goal: position,
            last: None,
        }
    }

    /// Whether the shard must be read before the merge can go on.
    pub(super) fn needs_read(&self) -> bool {
        self.records.is_empty() && self.cursor.position() < self.goal
    }

    /// The position up to which all wanted records are taken.
    pub(super) fn taken(&self) -> u64 {
        match self.records.front() {
            Some(next) => next.first_position.saturating_sub(1),
            None => self.cursor.position(),
        }
    }

    /// The time of the next record within the goal.
    pub(super) fn next_time_us(&self) -> Option<i64> {
        let next = self.records.front()?;
        (next.first_position <= self.goal).then_some(next.time_us)
    }
}

/// Takes records, oldest first, until a shard must be read or all have reached their goals. A record that `take`
/// refuses stays the next of its shard.
pub(super) fn take_oldest<E>(
    inputs: &mut [Input],
    mut take: impl FnMut(ShardId, &Record) -> Result<(), E>,
) -> Result<(), E> {
    if inputs.iter().any(Input::needs_read) {
        return Ok(());
    }
    let head = |at: usize, input: &Input| Some(Reverse((input.next_time_us()?, at)));
    let heads = inputs.iter().enumerate();
    let mut heads: BinaryHeap<_> = heads.filter_map(|(at, input)| head(at, input)).collect();
    while let Some(Reverse((_, at))) = heads.pop()
        && let Some(input) = inputs.get_mut(at)
        && let Some(record) = input.records.front()
    {
        take(input.cursor.shard(), record)?;
        input.records.pop_front();
        if input.needs_read() {
            break;
        }
        heads.extend(head(at, input));
    }
    Ok(())
}
