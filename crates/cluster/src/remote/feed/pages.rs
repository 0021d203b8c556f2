//! A bounded cache of one shard's records fetched from other nodes.
//!
//! Invariant: a read of the records after a position returns them from the very next position, without gaps.
//!
//! A cached page may hold an aggregate that was erased after the fetch. So a page is kept only as long as this node
//! also fetches every later record, and would therefore see the erasure's tombstone.

use std::collections::BTreeMap;
use std::time::Duration;

use phalanx_actors::format::record::Record;
use tokio::time::Instant;

/// The maximum number of pages cached per shard. The byte limit alone would allow very many, because pages fetched at
/// the end of the log are small.
const MAX_PAGES: usize = 64;
/// The memory overhead of a record.
const RECORD_BYTES: usize = 160;
/// The interval between expiry checks. A page is evicted unless, within this time, readers fetch the later records up
/// to the commit position that was known at the previous check.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct Pages {
    /// Keyed by the position just before each page's first record.
    pages: BTreeMap<u64, Page>,
    bytes: usize,
    /// The next page's serial number.
    number: u64,
    /// The time of the last expiry check, and the commit position known then.
    checked: Option<(Instant, u64)>,
}

#[derive(Debug)]
struct Page {
    records: Vec<Record>,
    last: u64,
    bytes: usize,
    number: u64,
    /// The page reflects every erasure up to this position.
    current_through: u64,
}

impl Pages {
    /// Returns about `max_bytes` of the records after position `after`, and the last position that they cover. `None`
    /// if the next record is not cached.
    pub(super) fn read(&self, after: u64, max_bytes: usize) -> Option<(Vec<Record>, u64)> {
        let page = self.covering(after)?;
        let mut bytes = 0_usize;
        let mut records = Vec::new();
        for record in page.records.iter().filter(|r| r.last_position() > after) {
            if !records.is_empty() && bytes >= max_bytes {
                break;
            }
            bytes = bytes.saturating_add(record.bytes.len());
            records.push(record.clone());
        }
        let last = records.last().map(Record::last_position)?;
        Some((records, last))
    }

    /// Whether the record after a position is cached.
    pub(super) fn covers(&self, after: u64) -> bool {
        self.covering(after).is_some()
    }

    fn covering(&self, after: u64) -> Option<&Page> {
        let before = self.pages.range(..=after).rev();
        before.map(|(_, page)| page).find(|page| page.last > after)
    }

    /// Caches `records`, which must satisfy [`continues_from`]. Evicts the oldest pages while the cache exceeds
    /// `most_bytes`. `committed` is the commit position of the node that sent the records. If they include a
    /// tombstone, call [`Self::retain_current`] first.
    pub(super) fn insert(
        &mut self,
        after: u64,
        records: Vec<Record>,
        committed: u64,
        most_bytes: usize,
    ) {
        let Some(last) = records.last().map(Record::last_position) else {
            return;
        };
        for page in self.pages.values_mut() {
            if (after..last).contains(&page.current_through) {
                page.current_through = last;
            }
        }
        let weight = |record: &Record| record.bytes.len() + RECORD_BYTES;
        let bytes = records.iter().map(weight).sum();
        let page = Page {
            records,
            last,
            bytes,
            number: self.number,
            current_through: committed.max(last),
        };
        self.number += 1;
        self.bytes += bytes;
        if let Some(before) = self.pages.insert(after, page) {
            self.bytes -= before.bytes;
        }
        while self.pages.len() > 1 && (self.bytes > most_bytes || self.pages.len() > MAX_PAGES) {
            let oldest = self.pages.iter().min_by_key(|(_, page)| page.number);
            let Some(page) = oldest
                .map(|(after, _)| *after)
                .and_then(|after| self.pages.remove(&after))
            else {
                break;
            };
            self.bytes -= page.bytes;
        }
    }

    /// Evicts the pages that may contain an aggregate that has since been erased. `known` is the newest committed
    /// position.
    pub(super) fn expire(&mut self, known: u64) {
        if let Some((at, position)) = self.checked {
            if at.elapsed() < CHECK_INTERVAL {
                return;
            }
            self.retain_current(position);
        }
        self.checked = Some((Instant::now(), known));
    }

    /// Evicts the pages that may show an aggregate erased at or before `position`.
    pub(super) fn retain_current(&mut self, position: u64) {
        (self.pages).retain(|_, page| page.current_through >= position);
        self.bytes = self.pages.values().map(|page| page.bytes).sum();
    }

    pub(super) fn clear(&mut self) {
        self.pages.clear();
        self.bytes = 0;
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

/// Whether records follow a position without a gap.
pub(crate) fn continues_from(after: u64, records: &[Record]) -> bool {
    let mut next = after + 1;
    for (at, record) in records.iter().enumerate() {
        let follows = if at == 0 {
            record.first_position <= next && record.last_position() >= next
        } else {
            record.first_position == next
        };
        if !follows || record.event_count == 0 {
            return false;
        }
        next = record.last_position() + 1;
    }
    !records.is_empty()
}
