//! A bulk load's in-memory buffer of changed rows, encoded and in key order. When a projector reads a row, the buffered
//! version takes precedence over the stored one.

use std::collections::BTreeMap;

use phalanx_actors::projection::{Change, Key, Loaded, Scan, Value};

use super::ledger::{Ledger, MAX_PREFETCHED_ROWS};
use crate::pipeline::work::Found;
use crate::state::error::StoreError;
use crate::store::Store;
use crate::store::staged::{Decoder, encode, encode_row};

/// The row and byte limits of one slice of buffered rows. Updates to other views wait while a slice is written.
const SLICE_ROWS: usize = 1024;
const SLICE_BYTES: usize = 256 << 10;

/// The estimated memory overhead per buffered row: its share of the `BTreeMap`'s nodes, plus the allocator's overhead
/// for its key and its values.
const ROW_OVERHEAD_BYTES: usize = 120;

/// A key with its first bytes inline, so that few comparisons follow a pointer.
type SortKey = ([u64; 2], Key);

fn text_of(key: &Key) -> &str {
    match key {
        Value::Text(text) => text,
        _ => "",
    }
}

fn sort_key(key: Key) -> SortKey {
    let (text, mut head) = (text_of(&key).as_bytes(), [0; 16]);
    let length = text.len().min(head.len());
    head[..length].copy_from_slice(&text[..length]);
    let head = u128::from_be_bytes(head);
    ([(head >> 64) as u64, head as u64], key)
}

fn weight(key: &Key, row: &str) -> usize {
    ROW_OVERHEAD_BYTES + text_of(key).len() + row.len()
}

pub(super) struct RowBuffer {
    tables: Vec<BTreeMap<SortKey, Box<str>>>,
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
        for Change {
            table, key, values, ..
        } in changes
        {
            row.clear();
            encode_row(values, &mut row);
            self.bytes += weight(key, &row);
            let old = self.tables[table].insert(sort_key(key.clone()), row.as_str().into());
            self.bytes -= old.map_or(0, |old| weight(key, &old));
        }
    }

    /// Removes a table's first rows and encodes them as a slice: the table's index, followed by each key and its row.
    pub(super) fn pop_slice(&mut self) -> Option<String> {
        let table = self.tables.iter().position(|rows| !rows.is_empty())?;
        let (mut slice, mut count) = (String::new(), 0);
        encode(&Value::Integer(table as i64), &mut slice);
        while count < SLICE_ROWS
            && slice.len() < SLICE_BYTES
            && let Some(((_, key), row)) = self.tables[table].pop_first()
        {
            encode(&key, &mut slice);
            slice.push_str(&row);
            self.bytes -= weight(&key, &row);
            count += 1;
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
            let sorted = sort_key(key);
            let values = match self.tables[table].get(&sorted) {
                Some(row) => Decoder(row).row()?,
                None if self.has_stored_rows => {
                    missing.push((table, sorted.1));
                    continue;
                }
                None => None,
            };
            loaded.push(Loaded {
                table,
                key: sorted.1,
                values,
            });
        }
        loaded.extend(Box::pin(ledger.read(store, &missing)).await?);
        let (mut scanned, mut count) = (Vec::new(), 0);
        for mut scan in scans {
            let (mut rows, table, limit) = (self.owned(&scan)?, scan.table, scan.limit);
            if self.has_stored_rows {
                // Read extra rows, because each buffered row may replace or delete a stored one.
                scan.limit += rows.len();
                let scans = [scan];
                let stored = Box::pin(ledger.scan(store, &scans)).await?;
                let stored = stored.into_iter().flatten();
                rows.extend(
                    stored.filter(|it| !self.tables[table].contains_key(&sort_key(it.key.clone()))),
                );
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
    fn owned(&self, scan: &Scan) -> Result<Vec<Loaded>, StoreError> {
        let (table, id) = (scan.table, text_of(&scan.value));
        // `0` follows `/` in ASCII, so `from..to` covers all keys with the prefix `id/`.
        let [own, from, to] = ["", "/", "0"].map(|end| sort_key(format!("{id}{end}").into()));
        let (rows, mut found) = (&self.tables[table], Vec::new());
        for ((_, key), row) in rows
            .get_key_value(&own)
            .into_iter()
            .chain(rows.range(from..to))
        {
            let (key, values) = (key.clone(), Decoder(row).row()?);
            found.push(Loaded { table, key, values });
        }
        Ok(found)
    }
}
