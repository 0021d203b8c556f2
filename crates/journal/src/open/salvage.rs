//! Reads what is left of a damaged log, offline, and works out which events are lost.
//!
//! It uses point reads, because one bad block can fail scans that begin far before it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::{ControlFlow, Range};

use phalanx_actors::format::erasure;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{ShardId, StreamName};

use super::read_applied;
use crate::Journal;
use crate::format::disk::{Disk, Scan, Table};
use crate::format::entries::open_run;
use crate::format::erasure_rows::erasure_key;
use crate::format::rows::{self, StreamRow};

/// The log may extend past the high-water mark, so salvage looks for further entries there. It gives up after this
/// many consecutive unreadable entries.
const MAX_UNREADABLE_TAIL: u64 = 4096;

/// What a shard has lost.
#[derive(Debug, Default)]
pub struct Loss {
    /// For each stream, the sequence numbers of its lost events. Erased streams are left out.
    pub events: BTreeMap<StreamName, BTreeSet<u64>>,
    /// Whether `events` may be incomplete. If the index does not cover all damaged entries, streams that are
    /// not listed may also have lost their newest events.
    pub may_be_incomplete: bool,
}

/// One shard's log, after a first pass has located its damage and its erasures.
pub struct Salvage<'a> {
    disk: &'a dyn Disk,
    shard: ShardId,
    entries: Range<u64>,
    /// Maps each damaged entry to the row slots that the index lists for it.
    damaged: BTreeMap<u64, BTreeSet<u32>>,
    erased: HashSet<StreamName>,
    loss: Loss,
}

impl Journal {
    /// Scans a stopped node's shard for damage, even if the shard is out of service. Returns `None` if the
    /// node has no replica of it.
    #[doc(hidden)]
    pub fn salvage(&self, shard: ShardId) -> Option<Salvage<'_>> {
        let marks = &self.0.directory.as_ref()?.marks.shards;
        let mark = marks.get(shard as usize).filter(|it| !it.is_abandoned())?;
        let disk = &*self.0.shared.disk;
        let applied = read_applied(disk, shard).ok().flatten();
        let indexed_end = applied.map_or(0, |it| it.index + 1);
        let mut salvage = Salvage {
            disk,
            shard,
            entries: mark.first.saturating_sub(1)..mark.end.max(indexed_end),
            damaged: BTreeMap::new(),
            erased: HashSet::new(),
            loss: Loss::default(),
        };
        salvage.survey_log();
        if let Some((&last, _)) = salvage.damaged.last_key_value() {
            salvage.loss.may_be_incomplete = !salvage.survey_index() || last >= indexed_end;
        }
        (!salvage.entries.is_empty()).then_some(salvage)
    }
}

impl Salvage<'_> {
    /// Calls `visit` for every readable record, in log order. Its second argument says whether the record's
    /// stream is erased.
    pub fn read<E>(
        mut self,
        mut visit: impl FnMut(&Record, bool) -> Result<(), E>,
    ) -> Result<Loss, E> {
        let mut loss = std::mem::take(&mut self.loss);
        let mut next_sequences = HashMap::new();
        for index in self.entries.clone() {
            for record in self.entry(index).0 {
                visit(&record, self.is_erased(&record.stream))?;
                if loss.may_be_incomplete && !erasure::claims::is_sparse(&record.stream) {
                    let next = record.next_sequence();
                    let expected = next_sequences.insert(record.stream.clone(), next);
                    loss.add(record.stream, expected.unwrap_or(1)..record.first_sequence);
                }
            }
        }
        loss.events.retain(|stream, _| !self.is_erased(stream));
        Ok(loss)
    }

    fn survey_log(&mut self) {
        let mut index = self.entries.start;
        while index < self.entries.end + MAX_UNREADABLE_TAIL {
            let (records, is_whole) = self.entry(index);
            if is_whole || !records.is_empty() {
                self.entries.end = self.entries.end.max(index + 1);
            }
            let key = rows::log_key(self.shard, index, 0);
            if index >= self.entries.end && matches!(self.disk.get(Table::Log, &key), Ok(None)) {
                return;
            }
            if !is_whole {
                self.damaged.entry(index).or_default();
            }
            let erased = records.into_iter().filter(erasure::is_erased);
            self.erased.extend(erased.map(|it| it.stream));
            index += 1;
        }
    }

    /// Finds the index rows that point into damaged entries, and adds the events of unreadable log rows to
    /// `self.loss`. Returns whether the index is intact.
    fn survey_index(&mut self) -> bool {
        let (from, to) = rows::shard_range(self.shard);
        let scan = Scan {
            table: Table::Index,
            from: &from,
            to: &to,
            within_stream: false,
        };
        let (mut affected, mut is_intact) = (Vec::new(), true);
        let scanned = self.disk.scan(scan, &mut |key, value| {
            if let Some(stream) = rows::parse_stream_name(key) {
                match (rows::parse_stream_sequence(key), StreamRow::open(value)) {
                    (Some(first), Ok(row)) => {
                        if let Some(slots) = self.damaged.get_mut(&row.index) {
                            slots.insert(row.slot);
                            affected.push((stream, first, row));
                        }
                    }
                    _ => is_intact = false,
                }
            }
            ControlFlow::Continue(())
        });
        for (stream, first, row) in affected {
            if self.row(row.index, row.slot).is_none() {
                self.loss
                    .add(stream, first..first + u64::from(row.event_count));
            }
        }
        is_intact && scanned.is_ok()
    }

    /// An entry's readable records, and whether the entry is complete.
    fn entry(&self, index: u64) -> (Vec<Record>, bool) {
        let mut slots = self.damaged.get(&index).cloned().unwrap_or_default();
        slots.insert(0);
        let (mut records, mut total) = (Vec::new(), None);
        while let Some(slot) = slots.pop_first() {
            let Some((run, count)) = self.row(index, slot) else {
                continue;
            };
            total = total.or(count);
            let next = slot + u32::try_from(run.len()).unwrap_or(0);
            if next > slot && Some(next) != total {
                slots.insert(next);
            }
            records.extend(run);
        }
        let is_whole = total.is_some_and(|total| total as usize == records.len());
        (records, is_whole)
    }

    /// Reads the records in a row. For an entry's first row, also returns the number of records in the entry.
    fn row(&self, index: u64, slot: u32) -> Option<(Vec<Record>, Option<u32>)> {
        let key = rows::log_key(self.shard, index, slot);
        let (mut run, mut total) = (self.disk.get(Table::Log, &key).ok()??, None);
        if slot == 0 {
            let (header, rest) = rows::open_header(&run).ok()?;
            (run, total) = (rest, Some(header.records));
        }
        let mut records = Vec::new();
        open_run(index, slot, run, &mut records).ok()?;
        Some((records, total))
    }

    /// Whether `stream` is erased. If the log is damaged, it may have lost the tombstone, so the index is checked too.
    fn is_erased(&self, stream: &StreamName) -> bool {
        let indexed = || {
            self.disk
                .get(Table::Index, &erasure_key(self.shard, stream))
        };
        self.erased.contains(stream) || !self.damaged.is_empty() && matches!(indexed(), Ok(Some(_)))
    }
}

impl Loss {
    fn add(&mut self, stream: StreamName, sequences: Range<u64>) {
        if !sequences.is_empty() {
            self.events.entry(stream).or_default().extend(sequences);
        }
    }
}
