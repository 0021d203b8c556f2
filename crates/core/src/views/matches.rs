//! Finds stored and unsaved rows by the value of a column.
//!
//! Invariant: once the stored rows with a value are loaded, `Candidates` lists every row that has that value, or had
//! it before the current event. It may also list rows that do not match.

use std::collections::{BTreeSet, HashMap};

use super::scope::owner_of;
use crate::api::projection::row::{Key, Value};

/// A request to load the stored rows that have a value in a column.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Scan {
    /// The table's index in the definition.
    pub table: usize,
    /// The column's index in the table, or [`Scan::OWNER`].
    pub column: usize,
    /// The value, which is not null.
    pub value: Value,
    /// The number of rows to load, at most.
    pub limit: usize,
}

impl Scan {
    /// A pseudo-column: the id of the aggregate that owns the row's key.
    pub const OWNER: usize = usize::MAX;

    pub fn finds(&self, key: &Key, values: &[Value]) -> bool {
        scanned_value(self.column, key, values).as_ref() == Some(&self.value)
    }
}

/// The row's value in `column`, which may be `Scan::OWNER`.
pub(crate) fn scanned_value(column: usize, key: &Key, values: &[Value]) -> Option<Value> {
    match (column, key) {
        (Scan::OWNER, Value::Text(key)) => Some(owner_of(key).into()),
        _ => values.get(column).cloned(),
    }
}

/// The rows that may match one scanned value.
#[derive(Debug, Default)]
pub(crate) struct Candidates {
    pub(crate) keys: BTreeSet<Key>,
    /// Whether `keys` includes every stored row that matches.
    pub(crate) is_complete: bool,
}

/// An index from table, column and value to the rows that may match. It covers the columns that were scanned since the
/// last commit.
#[derive(Debug, Default)]
pub(crate) struct Matches(HashMap<(usize, usize), HashMap<Value, Candidates>>);

impl Matches {
    pub(crate) fn get(&self, table: usize, column: usize, value: &Value) -> Option<&Candidates> {
        self.0.get(&(table, column))?.get(value)
    }

    /// Indexes a row's new values.
    pub(crate) fn note(&mut self, table: usize, key: &Key, values: &[Value]) {
        for ((of, column), by_value) in &mut self.0 {
            if *of == table
                && let Some(value) = scanned_value(*column, key, values)
            {
                let candidates = by_value.entry(value).or_default();
                candidates.keys.insert(key.clone());
            }
        }
    }

    /// Records the keys that a scan found. `unsaved` are the rows of the scanned table that have uncommitted changes.
    pub(crate) fn scanned<'a>(
        &mut self,
        scan: &Scan,
        keys: Vec<Key>,
        unsaved: impl Iterator<Item = (&'a Key, &'a [Value])>,
    ) {
        let by_value = self.0.entry((scan.table, scan.column)).or_insert_with(|| {
            let mut by_value: HashMap<Value, Candidates> = HashMap::new();
            for (key, values) in unsaved {
                if let Some(value) = scanned_value(scan.column, key, values) {
                    let candidates = by_value.entry(value).or_default();
                    candidates.keys.insert(key.clone());
                }
            }
            by_value
        });
        let candidates = by_value.entry(scan.value.clone()).or_default();
        candidates.is_complete |= keys.len() < scan.limit;
        candidates.keys.extend(keys);
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}
