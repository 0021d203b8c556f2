//! A bulk load's in-memory buffer of changed rows, encoded and in key order. When a projector reads a row, the buffered
//! version takes precedence over the stored one.
//!
//! Rows with neighbouring keys are packed into one string, a *leaf*. An allocation and a tree entry for each row would
//! take more memory than a small row itself.

use std::collections::BTreeMap;
use std::ops::Range;

use phalanx_actors::projection::{Key, Value};
use phalanx_actors::views::{Change, Loaded, Scan};

use super::ledger::{Ledger, MAX_PREFETCHED_ROWS};
use crate::pipeline::work::Found;
use crate::state::error::StoreError;
use crate::store::Store;
use crate::store::staged::{Decoder, Encoded, encode, encode_row, encode_text};

/// A slice of buffered rows ends with the leaf that reaches one of these limits. Updates to other views wait while a
/// slice is written.
const SLICE_ROWS: usize = 1024;
const SLICE_BYTES: usize = 256 << 10;

/// A leaf that exceeds this size is split, unless it holds a single row.
const LEAF_BYTES: usize = 2048;
/// The estimated memory for a leaf's share of the `BTreeMap`'s nodes, and for the header of its bound.
const LEAF_OVERHEAD_BYTES: usize = 100;

fn text_of(key: &Key) -> &str {
    match key {
        Value::Text(text) => text,
        _ => "",
    }
}

/// A leaf's estimated memory use. The allocator rounds sizes up by about an eighth.
fn weight(bound: &Key, leaf: &str) -> usize {
    LEAF_OVERHEAD_BYTES + text_of(bound).len() + leaf.len() + leaf.len() / 8
}

fn encoded(key: &Key) -> String {
    let mut text = String::new();
    encode(key, &mut text);
    text
}

/// A row in a leaf, which stores the encoded key and then the encoded row as a text value.
struct Entry<'a> {
    key: &'a str,
    row: &'a str,
    /// The entry's place in its leaf.
    span: Range<usize>,
    order: Option<Encoded<'a>>,
}

fn entries(leaf: &str) -> impl Iterator<Item = Entry<'_>> {
    let mut decoder = Decoder(leaf);
    std::iter::from_fn(move || {
        let start = leaf.len() - decoder.0.len();
        let order = decoder.encoded();
        let key = &leaf[start..leaf.len() - decoder.0.len()];
        let row = decoder.encoded()?.text;
        Some(Entry {
            key,
            row,
            span: start..leaf.len() - decoder.0.len(),
            order,
        })
    })
}

/// The entry of `leaf` that has the encoded `key`, or else the place at which to insert it.
fn search<'a>(leaf: &'a str, key: &str) -> Result<Entry<'a>, usize> {
    let order = Decoder(key).encoded();
    match entries(leaf).find(|it| it.order >= order) {
        Some(entry) if entry.key == key => Ok(entry),
        next => Err(next.map_or(leaf.len(), |it| it.span.start)),
    }
}

/// Maps the lowest key that a leaf may hold, its *bound*, to the leaf. The first bound is `Value::Null`.
type Leaves = BTreeMap<Key, Box<str>>;

/// Inserts `leaf`, as several leaves if it is too large. Returns the weight that this adds.
fn insert_split(leaves: &mut Leaves, bound: Key, leaf: &str) -> usize {
    let later = entries(leaf).skip(1).filter(|_| leaf.len() > LEAF_BYTES);
    let middle = later.min_by_key(|it| it.span.start.abs_diff(leaf.len() / 2));
    if let Some(middle) = middle
        && let Ok(key) = Decoder(middle.key).value()
    {
        let (low, high) = leaf.split_at(middle.span.start);
        return insert_split(leaves, bound, low) + insert_split(leaves, key, high);
    }
    let bytes = weight(&bound, leaf);
    leaves.insert(bound, leaf.into());
    bytes
}

pub(super) struct RowBuffer {
    tables: Vec<Leaves>,
    /// The buffer's estimated memory use.
    pub(super) bytes: usize,
    /// Whether the build's tables may have had rows when the bulk load began. If not, they need not be
    /// read.
    pub(super) has_stored_rows: bool,
}

impl RowBuffer {
    pub(super) fn new(tables: usize, has_stored_rows: bool) -> Self {
        Self {
            tables: vec![BTreeMap::new(); tables],
            bytes: 0,
            has_stored_rows,
        }
    }

    pub(super) fn absorb<'a>(&mut self, changes: impl Iterator<Item = Change<'a>>) {
        let mut row = String::new();
        for change in changes {
            row.clear();
            encode_row(change.values, &mut row);
            self.put(change.table, change.key, &row);
        }
    }

    fn put(&mut self, table: usize, key: &Key, row: &str) {
        let (leaves, mut entry) = (&mut self.tables[table], encoded(key));
        let key_bytes = entry.len();
        encode_text(row, &mut entry);
        let Some((bound, leaf)) = leaves.range_mut(..=key).next_back() else {
            self.bytes += insert_split(leaves, Value::Null, &entry);
            return;
        };
        let old = search(leaf, &entry[..key_bytes]).map_or_else(|at| at..at, |it| it.span);
        let new = [&leaf[..old.start], &entry, &leaf[old.end..]].concat();
        self.bytes -= weight(bound, leaf);
        if new.len() <= LEAF_BYTES {
            self.bytes += weight(bound, &new);
            *leaf = new.into();
        } else {
            let bound = bound.clone();
            self.bytes += insert_split(leaves, bound, &new);
        }
    }

    /// The encoded row with this key, which may be a deletion.
    fn get(&self, table: usize, key: &Key) -> Option<&str> {
        let (_, leaf) = self.tables[table].range(..=key).next_back()?;
        Some(search(leaf, &encoded(key)).ok()?.row)
    }

    /// Removes a table's first rows and encodes them as a slice: the table's index, followed by each key and its row.
    pub(super) fn pop_slice(&mut self) -> Option<String> {
        let table = self.tables.iter().position(|rows| !rows.is_empty())?;
        let (mut slice, mut count) = (encoded(&Value::Integer(table as i64)), 0);
        while count < SLICE_ROWS
            && slice.len() < SLICE_BYTES
            && let Some((bound, leaf)) = self.tables[table].pop_first()
        {
            for Entry { key, row, .. } in entries(&leaf) {
                slice.extend([key, row]);
                count += 1;
            }
            self.bytes -= weight(&bound, &leaf);
        }
        Some(slice)
    }

    /// Serves a projector's read from the buffer and the stored rows. Each scan must select the rows of one aggregate
    /// (`Scan::OWNER`).
    pub(super) async fn read(
        &self,
        ledger: &Ledger,
        store: &mut Store,
        keys: Vec<(usize, Key)>,
        scans: Vec<Scan>,
    ) -> Result<Found, StoreError> {
        let (mut loaded, mut missing) = (Vec::with_capacity(keys.len()), Vec::new());
        for (table, key) in keys {
            let values = match self.get(table, &key) {
                Some(row) => Decoder(row).row()?,
                None if self.has_stored_rows => {
                    missing.push((table, key));
                    continue;
                }
                None => None,
            };
            loaded.push(Loaded { table, key, values });
        }
        loaded.extend(Box::pin(ledger.read(store, &missing)).await?);
        let (mut scanned, mut count) = (Vec::new(), 0);
        for mut scan in scans {
            let (table, limit) = (scan.table, scan.limit);
            let mut rows = self.owned(table, text_of(&scan.value))?;
            if self.has_stored_rows {
                // Read extra rows, because each buffered row may replace or delete a stored one.
                scan.limit += rows.len();
                let scans = [scan];
                let stored = Box::pin(ledger.scan(store, &scans)).await?;
                let stored = stored.into_iter().flatten();
                rows.extend(stored.filter(|it| self.get(table, &it.key).is_none()));
            }
            rows.retain(|row| row.values.is_some());
            rows.truncate(limit);
            count += rows.len();
            scanned.push(rows);
            if count >= MAX_PREFETCHED_ROWS {
                break;
            }
        }
        Ok((loaded, scanned))
    }

    /// An aggregate's buffered rows, including deletions.
    fn owned(&self, table: usize, id: &str) -> Result<Vec<Loaded>, StoreError> {
        // `0` follows `/` in ASCII, so `from..to` covers all keys with the prefix `id/`.
        let [own, from, to] = ["", "/", "0"].map(|end| Key::from(format!("{id}{end}")));
        let mut rows = Vec::from_iter(self.get(table, &own).map(|row| (own, row)));
        let leaves = &self.tables[table];
        let first = leaves.range(..&from).next_back();
        for (_, leaf) in first.into_iter().chain(leaves.range(&from..&to)) {
            let prefix = text_of(&from);
            let is_owned = |it: &Entry<'_>| it.order.is_some_and(|it| it.text.starts_with(prefix));
            for entry in entries(leaf).filter(is_owned) {
                rows.push((Decoder(entry.key).value()?, entry.row));
            }
        }
        let loaded = |(key, row)| {
            let values = Decoder(row).row()?;
            Ok(Loaded { table, key, values })
        };
        rows.into_iter().map(loaded).collect()
    }
}

#[cfg(test)]
mod tests;
