//! Merges the records of all shards by their time.
//!
//! Invariants: a shard's records keep their order. No record is emitted while another shard may have an older, unread
//! one. The records of a transaction are emitted together.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use phalanx_actors::format::group::Tracker;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;

use super::reader::ShardReader;
use crate::state::stored::RecordMark;

/// The merge's state for one shard: its reader, and the records that are waiting to be merged.
#[derive(Debug)]
pub(super) struct Input {
    pub(super) reader: ShardReader,
    /// Relevant records that are read but not yet merged.
    records: VecDeque<Record>,
    /// Divides `records` into the units that are merged atomically, in the same order.
    units: VecDeque<Unit>,
    /// The merge stops at this position, because later records may depend on events that are not yet visible in other
    /// shards.
    pub(super) goal: u64,
    /// The position that the merge must reach in this shard. A later record is merged only if it is older than a
    /// record that another shard still has to merge.
    pub(super) due: u64,
    /// Identifies the last record that was read, even if the view does not subscribe to it.
    pub(super) last: Option<RecordMark>,
}

/// Merged atomically: one record, or a transaction's relevant records.
#[derive(Debug)]
struct Unit {
    /// The position at which the unit begins. For a transaction this is the position of its header record, because a
    /// reader that resumed after the header would not recognize the transaction.
    first_position: u64,
    time_us: i64,
    /// The number of records, which is at least one.
    records: usize,
}

impl Input {
    pub(super) fn after(shard: ShardId, position: u64, horizon: u64) -> Self {
        Self {
            reader: ShardReader::after(shard, position, horizon),
            records: VecDeque::new(),
            units: VecDeque::new(),
            goal: position,
            due: u64::MAX,
            last: None,
        }
    }

    /// Queues the records that `is_wanted` accepts.
    pub(super) fn push(&mut self, records: Vec<Record>, is_wanted: impl Fn(&Record) -> bool) {
        self.last = records.last().map(RecordMark::of);
        let (mut groups, mut first_position) = (Tracker::default(), 0);
        for record in records {
            if !groups.is_open() {
                first_position = record.first_position;
            }
            groups.push(&record);
            if !is_wanted(&record) {
                continue;
            }
            match self.units.back_mut() {
                Some(unit) if unit.first_position == first_position => unit.records += 1,
                _ => self.units.push_back(Unit {
                    first_position,
                    time_us: record.time_us,
                    records: 1,
                }),
            }
            self.records.push_back(record);
        }
    }

    /// Skips the next `Unit`.
    pub(super) fn pass(&mut self) {
        let count = self.units.pop_front().map_or(0, |next| next.records);
        self.records.drain(..count);
    }

    /// Whether the shard must be read before the merge can go on.
    pub(super) fn needs_read(&self) -> bool {
        self.units.is_empty() && self.reader.position() < self.goal
    }

    /// Whether this shard still has records that must be merged before the merge can end.
    pub(super) fn is_due(&self) -> bool {
        self.taken() < self.due.min(self.goal)
    }

    /// The position up to which all relevant records are merged.
    pub(super) fn taken(&self) -> u64 {
        match self.units.front() {
            Some(next) => next.first_position.saturating_sub(1),
            None => self.reader.position(),
        }
    }

    /// The merge can continue once the feed has records after this position.
    pub(super) fn awaited(&self) -> u64 {
        if self.units.is_empty() {
            self.reader.fetched()
        } else {
            self.taken()
        }
    }

    /// The time of the next record.
    pub(super) fn oldest_us(&self) -> Option<i64> {
        self.units.front().map(|next| next.time_us)
    }

    /// The time of the next record, unless that record lies beyond `goal`.
    pub(super) fn next_time_us(&self) -> Option<i64> {
        let next = self.units.front()?;
        (next.first_position <= self.goal).then_some(next.time_us)
    }
}

/// Passes each `Unit`'s records to `take`, oldest first. Stops when a shard needs another read, or when no shard has
/// records left that must be merged. If `take` fails, the records passed to it stay queued.
pub(super) fn take_oldest<E>(
    inputs: &mut [Input],
    mut take: impl FnMut(ShardId, &[Record]) -> Result<(), E>,
) -> Result<(), E> {
    if inputs.iter().any(Input::needs_read) {
        return Ok(());
    }
    let head = |at: usize, input: &Input| Some(Reverse((input.next_time_us()?, at)));
    let heads = inputs.iter().enumerate();
    let mut heads: BinaryHeap<_> = heads.filter_map(|(at, input)| head(at, input)).collect();
    let mut due = inputs.iter().filter(|input| input.is_due()).count();
    while due > 0
        && let Some(Reverse((_, at))) = heads.pop()
        && let Some(input) = inputs.get_mut(at)
        && let Some(count) = input.units.front().map(|next| next.records)
        && let Some(records) = input.records.make_contiguous().get(..count)
    {
        take(input.reader.shard(), records)?;
        let was_due = input.is_due();
        input.pass();
        due -= usize::from(was_due && !input.is_due());
        if input.needs_read() {
            break;
        }
        heads.extend(head(at, input));
    }
    Ok(())
}
