//! An in-memory cache of a projection's rows, with their unsaved changes and an undo log to roll those back.
//!
//! Invariant: a `Change` includes the row's stored version only if an earlier read or write has cached that version.

mod preview;
mod run;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

pub use self::preview::{Preview, RowDigests};
pub use self::run::{Halt, Slice};
use super::columns::Columns;
use super::matches::{Matches, Scan, scanned_value};
use crate::api::names::Position;
use crate::api::projection::row::{Key, Value};
use crate::api::projection::table::Table;
use crate::api::projection::{Handled, HandlerError};
use crate::replay::ports::Journal;

/// A cached row's values, or `None` if it does not exist.
///
/// The values are shared between the cache and handlers.
pub(crate) type CachedRow = Option<Arc<[Value]>>;

/// The result of loading one row from the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loaded {
    /// The table's index in the definition.
    pub table: usize,
    /// The row's key.
    pub key: Key,
    /// The row's values in column order, or `None` if the row does not exist.
    pub values: Option<Vec<Value>>,
}

/// What is stored under a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stored<'a> {
    /// Not loaded yet.
    Unknown,
    /// No row.
    Absent,
    /// A row with these values.
    Row(&'a [Value]),
}

/// A row that may differ from its stored version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Change<'a> {
    /// The table's index in the definition.
    pub table: usize,
    /// The row's key.
    pub key: &'a Key,
    /// The row's new values in column order, or `None` if the row is deleted.
    pub values: Option<&'a [Value]>,
    /// The stored version.
    pub stored: Stored<'a>,
    /// The columns that differ from the stored version. All columns, if the row is new or deleted, or if its stored
    /// version is unknown.
    pub columns: Columns,
    /// The position of the last event that changed the row.
    pub position: Position,
}

#[derive(Debug)]
struct Slot {
    row: RowState,
    /// The cache generation of the row's last use.
    used: u64,
}

#[derive(Debug)]
enum RowState {
    AsStored(CachedRow),
    /// An index into `Workspace::changed`.
    Changed(usize),
}

/// A row that was changed since it was stored.
#[derive(Debug)]
struct Changed {
    table: usize,
    key: Key,
    values: CachedRow,
    /// The position of the last event that changed the row.
    position: Position,
    /// The stored version; `None` if never loaded.
    stored: Option<CachedRow>,
    /// The columns where `values` differs from `stored`.
    columns: Columns,
}

impl Changed {
    /// Replaces the values and position, and returns the previous ones.
    fn replace(&mut self, values: CachedRow, position: Position) -> (CachedRow, Position) {
        self.columns = differing(self.stored.as_ref(), &values);
        (
            std::mem::replace(&mut self.values, values),
            std::mem::replace(&mut self.position, position),
        )
    }

    /// Returns the row's change, or `None` if the row equals its stored version.
    fn change(&self, position: Position) -> Option<Change<'_>> {
        let stored = match &self.stored {
            None => Stored::Unknown,
            Some(None) => Stored::Absent,
            Some(Some(stored)) => Stored::Row(stored),
        };
        (!self.columns.is_empty()).then_some(Change {
            table: self.table,
            key: &self.key,
            values: self.values.as_deref(),
            stored,
            columns: self.columns,
            position,
        })
    }
}

/// How a store normalises values. Cached rows use the same form, so that a loaded row is found under the key
/// that requested it.
#[derive(Debug, Clone, Copy)]
pub struct StoredForm {
    /// The maximum length of a text key, in bytes.
    pub most_key_bytes: usize,
    /// Converts a value to its stored form.
    pub of: fn(Value) -> Value,
}

/// A projection's cached rows, their unsaved changes, and the undo log that rolls back an event.
#[derive(Debug)]
pub struct Workspace {
    pub(crate) tables: Arc<[Table]>,
    slots: Vec<HashMap<Key, Slot>>,
    /// The dirty rows, in order of first change. They are kept in a list so that a commit can iterate over them several
    /// times without hash lookups.
    changed: Vec<Changed>,
    undo: Vec<Undo>,
    wanted: Vec<(usize, Key)>,
    scans: Vec<Scan>,
    matches: Matches,
    capacity: usize,
    stored_form: Option<StoredForm>,
    pub(crate) journal: Option<Arc<dyn Journal>>,
    /// Gets an entry whenever a row's consecutive changes come from different shards. The entry holds the row's index
    /// in `changed` and the position of the earlier change.
    earlier: Vec<(usize, Position)>,
    /// The event being handled.
    event: Position,
    generation: u64,
    /// The number of rows that were cached since `generation` last changed.
    newly_cached: usize,
    is_scoped: bool,
    pub(crate) is_looking_ahead: bool,
    /// How many more events may be run speculatively to discover which rows to load; see [`run`].
    credit: usize,
}

/// What an event did to a row.
#[derive(Debug)]
enum Undo {
    /// The row's first change, which appended it to `changed`.
    First,
    /// Another change to an already changed row. Holds its index in `changed`, and its previous values and position.
    Further(usize, CachedRow, Position),
}

impl Workspace {
    /// Creates an empty workspace that caches about `capacity` stored rows.
    #[must_use]
    pub fn new(tables: Vec<Table>, capacity: usize) -> Self {
        Self {
            is_scoped: tables.first().is_some_and(Table::is_scoped),
            is_looking_ahead: false,
            credit: run::MAX_CREDIT,
            slots: tables.iter().map(|_| HashMap::new()).collect(),
            tables: tables.into(),
            changed: Vec::new(),
            undo: Vec::new(),
            wanted: Vec::new(),
            scans: Vec::new(),
            matches: Matches::default(),
            capacity,
            stored_form: None,
            journal: None,
            earlier: Vec::new(),
            event: Position {
                shard: 0,
                number: 0,
            },
            generation: 0,
            newly_cached: 0,
        }
    }

    /// Makes the workspace normalise rows as the store does, and refuse events that write a key too long for the store.
    #[must_use]
    pub fn with_stored_form(mut self, form: StoredForm) -> Self {
        self.stored_form = Some(form);
        self
    }

    /// Lets a state view share folds with the other readers of this journal's history, and use its newest format.
    #[must_use]
    pub fn with_journal(mut self, journal: Arc<dyn Journal>) -> Self {
        self.journal = Some(journal);
        self
    }

    pub(crate) fn as_stored(&self, value: Value) -> Value {
        match self.stored_form {
            Some(form) => (form.of)(value),
            None => value,
        }
    }

    pub(crate) fn row_as_stored(&self, mut values: Arc<[Value]>) -> Arc<[Value]> {
        if let Some(form) = self.stored_form {
            for value in Arc::make_mut(&mut values) {
                *value = (form.of)(std::mem::replace(value, Value::Null));
            }
        }
        values
    }

    /// Rejects a key that is too long for the store.
    pub(crate) fn check_key(&self, key: &Key) -> Handled {
        let (Some(form), Value::Text(text)) = (self.stored_form, key) else {
            return Ok(());
        };
        let (bytes, max_bytes) = (text.len(), form.most_key_bytes);
        if bytes <= max_bytes {
            return Ok(());
        }
        Err(HandlerError::refused(format!(
            "a row would have a key of {bytes} bytes, but the store allows at most {max_bytes}"
        )))
    }

    /// The number of pending cache misses.
    fn misses(&self) -> usize {
        self.wanted.len() + self.scans.len()
    }

    fn undo_event(&mut self) {
        self.undo_to(0);
    }

    /// Rolls back changes, newest first, until the undo log has only `kept` entries.
    fn undo_to(&mut self, kept: usize) {
        while self.undo.len() > kept
            && let Some(undo) = self.undo.pop()
        {
            match undo {
                Undo::First => {
                    if let Some(row) = self.changed.pop() {
                        self.reset_row(row.table, &row.key, row.stored);
                    }
                }
                Undo::Further(at, values, position) => {
                    if let Some(row) = self.changed.get_mut(at)
                        && row.replace(values, position).1.shard != position.shard
                    {
                        self.earlier.pop();
                    }
                }
            }
        }
    }

    /// Reverts a row to its stored value, or evicts it if that is unknown.
    fn reset_row(&mut self, table: usize, key: &Key, stored: Option<CachedRow>) {
        let Some(slots) = self.slots.get_mut(table) else {
            return;
        };
        match (stored, slots.get_mut(key)) {
            (Some(stored), Some(slot)) => slot.row = RowState::AsStored(stored),
            _ => drop(slots.remove(key)),
        }
    }

    /// Looks up a cached row. A miss returns `None` and requests a load.
    pub(crate) fn look_up(&mut self, table: usize, key: &Key) -> Option<&CachedRow> {
        let generation = self.generation;
        let known = self.slots.get_mut(table).and_then(|rows| rows.get_mut(key));
        match known {
            Some(slot) => {
                slot.used = generation;
                match &slot.row {
                    RowState::AsStored(known) => Some(known),
                    RowState::Changed(at) => self.changed.get(*at).map(|row| &row.values),
                }
            }
            None => {
                self.wanted.push((table, key.clone()));
                None
            }
        }
    }

    /// Returns the keys of the rows with `value` in `column`. The list may be incomplete if it has more than `max_rows`
    /// keys. If the rows are not loaded, requests a scan of the store and returns `None`.
    pub(crate) fn matching(
        &mut self,
        table: usize,
        column: usize,
        value: Value,
        max_rows: usize,
    ) -> Option<Vec<Key>> {
        if let Some(candidates) = self.matches.get(table, column, &value) {
            let has_value = |key: &&Key| {
                let row = self.current(table, key);
                row.and_then(|row| scanned_value(column, key, row)).as_ref() == Some(&value)
            };
            let keys: Vec<Key> = candidates.keys.iter().filter(has_value).cloned().collect();
            if candidates.is_complete || keys.len() > max_rows {
                return Some(keys);
            }
        }
        // Load one extra row per unsaved change, because a row that matches in the store may no longer match in
        // memory.
        let limit = max_rows + 1 + self.changed.len();
        self.scans.push(Scan {
            table,
            column,
            value,
            limit,
        });
        None
    }

    /// The values of a cached row.
    fn current(&self, table: usize, key: &Key) -> Option<&[Value]> {
        match &self.slots.get(table)?.get(key)?.row {
            RowState::AsStored(known) => known.as_deref(),
            RowState::Changed(at) => self.changed.get(*at)?.values.as_deref(),
        }
    }

    /// Takes the store scans that handlers have requested, deduplicated and in event order.
    pub fn take_scans(&mut self) -> Vec<Scan> {
        let mut scans = std::mem::take(&mut self.scans);
        let mut seen = HashSet::new();
        scans.retain(|scan| seen.insert((scan.table, scan.column, scan.value.clone())));
        scans
    }

    /// Caches the stored rows that a scan found.
    pub fn insert_scanned(&mut self, scan: &Scan, rows: Vec<Loaded>) {
        let keys = rows.iter().map(|row| row.key.clone()).collect();
        let unsaved = self.changed.iter().filter(|row| row.table == scan.table);
        let unsaved = unsaved.filter_map(|row| Some((&row.key, row.values.as_deref()?)));
        self.matches.scanned(scan, keys, unsaved);
        self.insert(rows);
    }

    /// Writes a row, or deletes it if `values` is `None`. The row need not be cached.
    pub(crate) fn change(&mut self, table: usize, key: Key, values: CachedRow) {
        let Some(rows) = self.slots.get_mut(table) else {
            return;
        };
        if let Some(values) = &values {
            self.matches.note(table, &key, values);
        }
        let (used, position) = (self.generation, self.event);
        let row = RowState::Changed(self.changed.len());
        let stored = match rows.get_mut(&key) {
            Some(slot) => {
                slot.used = used;
                let stored = match &mut slot.row {
                    &mut RowState::Changed(at) => return self.update_changed_row(at, values),
                    RowState::AsStored(stored) => stored.take(),
                };
                slot.row = row;
                Some(stored)
            }
            None => {
                rows.insert(key.clone(), Slot { row, used });
                self.newly_cached += 1;
                None
            }
        };
        self.changed.push(Changed {
            columns: differing(stored.as_ref(), &values),
            table,
            key,
            values,
            position,
            stored,
        });
        self.undo.push(Undo::First);
    }

    fn update_changed_row(&mut self, at: usize, values: CachedRow) {
        let Some(row) = self.changed.get_mut(at) else {
            return;
        };
        let (before, last) = row.replace(values, self.event);
        if last.shard != self.event.shard {
            self.earlier.push((at, last));
        }
        self.undo.push(Undo::Further(at, before, last));
    }

    /// Caches loaded rows.
    pub fn insert(&mut self, rows: impl IntoIterator<Item = Loaded>) {
        let generation = self.generation;
        for row in rows {
            if let Some(slots) = self.slots.get_mut(row.table) {
                self.newly_cached += 1;
                slots.entry(row.key).or_insert(Slot {
                    row: RowState::AsStored(row.values.map(Arc::from)),
                    used: generation,
                });
            }
        }
    }

    /// Records the stored versions of the rows that [`Workspace::blind`] returned.
    pub fn settle(&mut self, rows: impl IntoIterator<Item = Loaded>) {
        for row in rows {
            let slot = self.slots.get(row.table).and_then(|all| all.get(&row.key));
            if let Some(RowState::Changed(at)) = slot.map(|slot| &slot.row)
                && let Some(changed) = self.changed.get_mut(*at)
                && changed.stored.is_none()
            {
                changed.stored = Some(row.values.map(Arc::from));
                changed.columns = differing(changed.stored.as_ref(), &changed.values);
            }
        }
    }

    /// The sorted keys of the rows that were written without being read.
    #[must_use]
    pub fn blind(&self) -> Vec<(usize, Key)> {
        let blind = self.changed.iter().filter(|row| row.stored.is_none());
        let mut blind: Vec<_> = blind.map(|row| (row.table, row.key.clone())).collect();
        blind.sort_unstable();
        blind
    }

    /// The rows that may differ from their stored version. Each row appears once.
    pub fn changes(&self) -> impl Iterator<Item = Change<'_>> {
        let changed = self.changed.iter();
        changed.filter_map(|row| row.change(row.position))
    }

    /// Like [`changes`](Self::changes), with one entry for each shard that changed a row, at that shard's
    /// last event. Change streams need this, because a reader may have seen one shard's events and not
    /// another's.
    pub fn changes_by_shard(&self) -> impl Iterator<Item = Change<'_>> {
        let earlier = self.earlier.iter();
        let earlier = earlier.filter_map(|(at, position)| self.changed.get(*at)?.change(*position));
        self.changes().chain(earlier)
    }

    /// An upper bound on the number of changed rows.
    #[must_use]
    pub fn changed(&self) -> usize {
        self.changed.len()
    }

    /// Marks the changes as stored. If more than `capacity / 2` rows have been cached since the last eviction, also
    /// evicts the rows that have not been used since then.
    pub fn stored(&mut self) {
        self.matches.clear();
        self.earlier.clear();
        for row in std::mem::take(&mut self.changed) {
            self.reset_row(row.table, &row.key, Some(row.values));
        }
        if self.newly_cached <= self.capacity / 2 {
            return;
        }
        self.newly_cached = 0;
        let ended = self.generation;
        self.generation += 1;
        for slots in &mut self.slots {
            slots.retain(|_, slot| slot.used == ended);
        }
        if self.known() > self.capacity {
            self.forget();
        }
    }

    /// The number of cached rows, including those known to be absent.
    #[must_use]
    pub fn known(&self) -> usize {
        self.slots.iter().map(HashMap::len).sum()
    }

    /// Clears the cache and all changes, for when the store's contents are uncertain.
    pub fn forget(&mut self) {
        self.slots.iter_mut().for_each(HashMap::clear);
        self.changed.clear();
        self.earlier.clear();
        self.undo.clear();
        self.wanted.clear();
        self.scans.clear();
        self.matches.clear();
        self.newly_cached = 0;
    }
}

/// The columns in which a row differs from its stored version.
fn differing(stored: Option<&CachedRow>, values: &CachedRow) -> Columns {
    match (stored, values) {
        (Some(None), None) => Columns::NONE,
        (Some(Some(stored)), Some(values)) => Columns::differing(stored, values),
        _ => Columns::ALL,
    }
}

#[cfg(test)]
mod tests;
