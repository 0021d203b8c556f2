//! Lets a lagging reader skip log entries that lack the aggregate types it wants.
//!
//! The index orders streams by type and points to each record's log entry, so no extra data is needed.
//! Entries are read whole, which keeps transactions together.
//!
//! Invariant: only indexed entries are skipped, and the entry with the last indexed event is always read. So the
//! cursor's position is always the end of a record that was returned.

use std::ops::ControlFlow;

use phalanx_actors::format::record::Record;
use phalanx_actors::replay::ports::{FeedCursor, JournalError, Selection};

use super::erasures::visit_purges;
use crate::format::disk::{Scan, Table};
use crate::format::rows::{self, AppliedRow, StreamRow};
use crate::format::types::LogPayload;
use crate::write::shard::Shard;
use crate::write::shared::Shared;

/// The lag, in events, at which a new reader uses the index to skip entries.
const MIN_INITIAL_LAG: u64 = 256;
/// The lag, in events, at which a running reader starts skipping entries. It is higher than `MIN_INITIAL_LAG`,
/// because small lags are normal under load.
const MIN_RUNNING_LAG: u64 = 65_536;
/// The search of the index for wanted entries gives up once it costs more than reading all entries. It may read at
/// most one index row per `EVENTS_PER_ROW` unread events, and select at most one in `ENTRIES_PER_WANTED` entries.
const EVENTS_PER_ROW: u64 = 2;
const ENTRIES_PER_WANTED: u64 = 4;

const WHAT: &str = "the index";
const WORD_BITS: u64 = u64::BITS as u64;

impl Shared {
    /// Whether the cursor lacks a `Selection` and lags enough to need one.
    pub(super) fn is_far_behind(&self, cursor: &FeedCursor) -> bool {
        let behind = (self.indexed(cursor.shard()).unwrap_or(0)).saturating_sub(cursor.position());
        let least = cursor
            .next_index()
            .map_or(MIN_INITIAL_LAG, |_| MIN_RUNNING_LAG);
        behind >= least && cursor.selection().is_none()
    }

    /// Selects the indexed entries after the cursor that contain one of `types` or a purge record.
    pub(super) fn select(
        &self,
        cursor: &FeedCursor,
        types: &[&str],
    ) -> Result<Selection, JournalError> {
        let shard = self.readable(cursor.shard())?;
        // Read the `AppliedRow` before scanning the index, so that the scan sees the rows of all entries up to it.
        let applied = self.disk.get(Table::Index, &rows::applied_key(shard.id));
        let applied = applied.map_err(|error| shard.read_failed(WHAT, error))?;
        let applied = applied.as_ref().map(AppliedRow::open).transpose();
        let applied = applied.map_err(|error| shard.corrupt(WHAT, error))?;
        let (after, first) = (cursor.position(), shard.log.lock().first_index);
        let mut selection = Selection {
            through: applied.as_ref().map_or(0, |it| it.position),
            first_index: 0,
            bitmap: None,
        };
        let Some((first, applied)) = first.zip(applied).filter(|(_, it)| it.position > after)
        else {
            return Ok(selection);
        };
        let first = self.find_position(shard, first, applied.index, after)?;
        let last = self.find_position(shard, first, applied.index, applied.position - 1)?;
        let mut marks = EntryBitmap::new(first, last);
        let mut budget = (applied.position - after) / EVENTS_PER_ROW;
        for kind in types {
            if !self.mark_type(shard, kind, &mut marks, &mut budget)? {
                return Ok(selection);
            }
        }
        let purges = visit_purges(&*self.disk, shard.id, after, applied.position, |purge| {
            marks.set(purge.record.index);
            true
        });
        purges.map_err(|error| error.report(shard))?;
        marks.set(last);
        (selection.first_index, selection.bitmap) = (first, Some(marks.bitmap));
        Ok(selection)
    }

    /// Sets the bits in `marks` of the entries with records of the aggregate type `kind`. Each index row read costs
    /// one unit of `budget`. Returns `false` if it gave up because reading all entries would be cheaper.
    fn mark_type(
        &self,
        shard: &Shard,
        kind: &str,
        marks: &mut EntryBitmap,
        budget: &mut u64,
    ) -> Result<bool, JournalError> {
        let (from, to) = rows::id_prefix_range(shard.id, kind, "");
        let scan = Scan {
            table: Table::Index,
            from: &from,
            to: &to,
            within_stream: false,
        };
        let mut is_sparse = Ok(true);
        let scanned = self.disk.scan(scan, &mut |key, value| {
            *budget = budget.saturating_sub(1);
            let row = rows::is_stream_key(key).then(|| StreamRow::open(value));
            is_sparse = row.transpose().map(|row| {
                row.inspect(|row| marks.set(row.index));
                *budget > 0 && marks.count * ENTRIES_PER_WANTED <= marks.entries
            });
            match is_sparse {
                Ok(true) => ControlFlow::Continue(()),
                Ok(false) | Err(_) => ControlFlow::Break(()),
            }
        });
        scanned.map_err(|error| shard.read_failed(WHAT, error))?;
        is_sparse.map_err(|error| shard.corrupt(WHAT, error))
    }

    /// Reads the next selected entries. Without a selection, reads every entry.
    pub(super) fn read_selected(
        &self,
        cursor: &mut FeedCursor,
        max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError> {
        let selection = cursor.selection();
        let Some((first, bitmap)) = selection
            .as_deref()
            .and_then(|it| Some((it.first_index, it.bitmap.as_ref()?)))
        else {
            return self.read_committed(cursor, max_bytes);
        };
        let shard = self.readable(cursor.shard())?;
        // Stop at the applied index. Since the selection was made, the replica may have been discarded, and its
        // replacement may not have all selected entries yet.
        let applied = shard.log.lock().applied.as_ref().map(|it| it.index);
        let start = cursor.next_index().unwrap_or(first).saturating_sub(first);
        let marked = set_bits(bitmap, start).map(|bit| first + bit);
        let (mut records, mut bytes) = (Vec::new(), 0);
        for index in marked.take_while(|index| Some(*index) <= applied) {
            let entries = self.read_log(shard.id, index..index + 1, max_bytes)?;
            let Some(entry) = entries.first().filter(|entry| entry.index == index) else {
                break;
            };
            if let LogPayload::Records(of_entry) = &entry.payload {
                records.extend(
                    of_entry
                        .iter()
                        .filter(|it| it.last_position() > cursor.position())
                        .cloned(),
                );
            }
            cursor.advance(
                records
                    .last()
                    .map_or(cursor.position(), Record::last_position),
                index + 1,
            );
            bytes += entry.weight();
            if bytes >= max_bytes && !records.is_empty() {
                break;
            }
        }
        Ok(records)
    }
}

/// A set of log entries, with one bit for each of the `entries` indexes from `first` on.
struct EntryBitmap {
    first: u64,
    entries: u64,
    bitmap: Vec<u64>,
    count: u64,
}

impl EntryBitmap {
    fn new(first: u64, last: u64) -> Self {
        let entries = last - first + 1;
        Self {
            first,
            entries,
            bitmap: (0..entries.div_ceil(WORD_BITS)).map(|_| 0).collect(),
            count: 0,
        }
    }

    /// Adds the log entry `index` to the set, unless it lies outside the bitmap's range.
    fn set(&mut self, index: u64) {
        if let Some(bit) = index
            .checked_sub(self.first)
            .filter(|bit| *bit < self.entries)
        {
            let (word, mask) = (
                &mut self.bitmap[(bit / WORD_BITS) as usize],
                1 << (bit % WORD_BITS),
            );
            self.count += u64::from(*word & mask == 0);
            *word |= mask;
        }
    }
}

fn set_bits(bitmap: &[u64], start: u64) -> impl Iterator<Item = u64> {
    let words = (0..).zip(bitmap).skip((start / WORD_BITS) as usize);
    let bits = words
        .filter(|(_, word)| **word != 0)
        .flat_map(|(at, word)| {
            (0..WORD_BITS)
                .filter(move |bit| word >> bit & 1 == 1)
                .map(move |bit| at * WORD_BITS + bit)
        });
    bits.filter(move |bit| *bit >= start)
}
