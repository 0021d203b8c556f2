//! The ledger of one topic: each record that was written, what must become of it, and whether the broker still has it.

use std::collections::BTreeMap;
use std::ops::Range;

use super::records::{Fate, Fault, Record};
use super::reference::Reading;

/// Why the reference cannot read a committed record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Removal {
    /// Compaction or a deletion in mid-stream, which may pass in silence.
    Silent,
    /// If the source had not read the record, it must stop.
    Retention,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) record: Record,
    pub(super) fate: Fate,
    pub(super) removal: Option<Removal>,
    /// Whether the source has been paused since before the record was written.
    pub(super) is_unread: bool,
    /// Why it was parked, if the operator has skipped it.
    pub(super) skipped: Option<String>,
}

impl Entry {
    /// Whether the broker deleted the record while it waited for another attempt, so that it had to be skipped.
    fn is_lost(&self) -> bool {
        let is_deleted =
            |reason: &String| reason.starts_with("not-found") || self.record.fault.is_some();
        self.removal.is_some() && self.skipped.as_ref().is_some_and(is_deleted)
    }
}

#[derive(Debug, Default)]
pub(super) struct Partition {
    pub(super) entries: BTreeMap<u64, Entry>,
    pub(super) first: u64,
    pub(super) end: u64,
    /// The records before this offset were accounted for in earlier rounds, so their removal excuses nothing.
    pub(super) settled: u64,
    /// The gaps at which the source has stopped.
    pub(super) gaps: Vec<Range<u64>>,
}

impl Partition {
    /// Notes the records that have gone since the last reading. `is_retention` judges those at the log's start.
    pub(super) fn compare(&mut self, reading: &Reading, is_retention: impl Fn(&Entry) -> bool) {
        (self.first, self.end) = (self.first.max(reading.first), reading.end);
        for (offset, entry) in self.entries.range_mut(self.settled..) {
            let is_readable = reading.offsets.binary_search(offset).is_ok();
            if entry.fate == Fate::Aborted {
                assert!(!is_readable, "the reference reads the aborted {entry:?}");
            } else if !is_readable && entry.removal.is_none() {
                entry.removal = Some(match *offset < reading.first && is_retention(entry) {
                    true => Removal::Retention,
                    false => Removal::Silent,
                });
            } else if entry.removal.is_some() && !is_readable && *offset >= reading.first {
                // After a crash, NATS 2.15 restores messages that a limit had dropped, but not the later ones that a
                // purge took. No client can tell those from a deletion in mid-stream.
                entry.removal = Some(Removal::Silent);
            }
        }
    }

    pub(super) fn is_in_gap(&self, offset: u64) -> bool {
        self.gaps.iter().any(|it| it.contains(&offset))
    }

    /// Whether the source may have passed the record without reading it.
    fn is_excused(&self, offset: u64, entry: &Entry) -> bool {
        match entry.removal {
            None => false,
            Some(_) if entry.is_lost() => true,
            Some(Removal::Silent) => true,
            Some(Removal::Retention) => self.is_in_gap(offset),
        }
    }

    /// The least and the most records with one of these fates that the source can have read in this round.
    pub(super) fn count(&self, fates: &[Fate]) -> (usize, usize) {
        let entries = self.entries.range(self.settled..);
        let entries = Vec::from_iter(entries.filter(|it| fates.contains(&it.1.fate)));
        let required = entries.iter().filter(|it| !self.is_excused(*it.0, it.1));
        (required.count(), entries.len())
    }
}

/// Whether an account may get `first` before `second`. Only a record whose mapping has failed can be overtaken, by one
/// with another key, because its account is not known.
fn may_precede(first: &Record, second: &Record) -> bool {
    let is_unmapped = matches!(second.fault, Some((Fault::Mapping, _)));
    first.amount < second.amount || (is_unmapped && first.key != second.key)
}

/// Asserts that each record before the source's `offsets` has met its fate, and that nothing else has happened.
/// `deposits` are the amounts of each account.
pub(super) fn audit(partitions: &[Partition], offsets: &[u64], deposits: &[Vec<i64>]) {
    let mut payments = BTreeMap::new();
    let mut missing = Vec::new();
    for (number, partition) in partitions.iter().enumerate() {
        for (&offset, entry) in &partition.entries {
            let (id, record) = (format!("{number}-{offset}"), &entry.record);
            let (reason, is_lost) = (&entry.skipped, entry.is_lost());
            assert!(
                reason.is_none() || entry.fate == Fate::Parked || is_lost,
                "{id} is parked with {reason:?}: {entry:?}"
            );
            let is_accounted_for = match entry.fate {
                Fate::Applied => {
                    payments.insert((record.account, record.amount), record);
                    is_lost || deposits[record.account].contains(&record.amount)
                }
                Fate::Parked => reason.is_some(),
                // These leave no trace but the source's counters.
                Fate::Rejected | Fate::Filtered | Fate::Ignored | Fate::Aborted => true,
            };
            if offset < offsets[number] && !is_accounted_for && !partition.is_excused(offset, entry)
            {
                missing.push((id, entry));
            }
        }
    }
    for (account, amounts) in deposits.iter().enumerate() {
        let record = |amount: &i64| {
            let found = payments.get(&(account, *amount));
            *found.unwrap_or_else(|| panic!("account {account} must not get {amount}"))
        };
        let records = Vec::from_iter(amounts.iter().map(record));
        for (index, applied) in records.iter().enumerate() {
            let wrong = records[..index].iter().find(|it| !may_precede(it, applied));
            assert!(
                wrong.is_none(),
                "account {account} has repeated or reordered deposits: {wrong:?} before {applied:?}, in {amounts:?}"
            );
        }
    }
    assert!(
        missing.is_empty(),
        "the source is running with a lag of 0 at {offsets:?}, but {} records are unaccounted for, first {:?}",
        missing.len(),
        missing[0]
    );
}
