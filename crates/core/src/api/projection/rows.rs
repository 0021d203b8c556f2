//! A handler's view of its tables: one in-memory transaction over rows.
//!
//! Rejects rows that do not match their table, and access to anything but the projection's own
//! tables or, in a scoped view, the aggregate's own keys.

use std::sync::Arc;

use super::extras::is_derived;
use super::row::{Key, Row, Value};
use super::table::Table;
use super::{Handled, HandlerError};
use crate::replay::ports::Journal;
use crate::views::matches::Scan;
use crate::views::scope::owner_of;
use crate::views::state_rows::STATE_TABLE;
use crate::views::workspace::{CachedRow, Workspace};

/// The most rows that one [`Rows::delete_where`] may delete. They are all deleted in one transaction.
const MAX_DELETED_ROWS: usize = 10_000;
/// The most keys that one [`Rows::get_many`] accepts.
pub(crate) const MAX_KEYS: usize = 10_000;

/// A handler's access to the projection's rows during one event.
#[derive(Debug)]
pub struct Rows<'a> {
    workspace: &'a mut Workspace,
    /// In a scoped view, the id of the event's aggregate.
    owner: Option<&'a str>,
}

impl<'a> Rows<'a> {
    #[doc(hidden)]
    pub fn new(workspace: &'a mut Workspace, owner: Option<&'a str>) -> Self {
        Self { workspace, owner }
    }

    /// Returns the row with this key, if there is one.
    ///
    /// # Errors
    /// Propagate every error with `?`. It may only mean that the row is not loaded yet; the projector then loads it
    /// and runs the handler again.
    pub fn get(
        &mut self,
        table: &'static str,
        key: impl Into<Key>,
    ) -> Result<Option<Row>, HandlerError> {
        self.get_at(self.table(table)?, key.into())
    }

    /// Returns the row or `None` for each key, in the order of the keys. Rows that are not in memory are loaded
    /// together, so the handler is rerun only once, not once per row.
    ///
    /// # Errors
    /// Propagate every error with `?`, as for [`get`](Self::get). More than 10,000 keys are refused.
    pub fn get_many(
        &mut self,
        table: &'static str,
        keys: impl IntoIterator<Item = impl Into<Key>>,
    ) -> Result<Vec<Option<Row>>, HandlerError> {
        let at = self.table(table)?;
        let keys = keys.into_iter().take(MAX_KEYS + 1);
        let keys = keys.map(|key| self.key(at, key.into()));
        let keys = keys.collect::<Result<Vec<Key>, HandlerError>>()?;
        if keys.len() > MAX_KEYS {
            return Err(HandlerError::refused(format!(
                "`get_many` takes at most {MAX_KEYS} keys"
            )));
        }
        // Look up all keys before returning an error, so that all uncached rows are loaded together.
        let rows: Vec<_> = keys.iter().map(|key| self.cached(at, key)).collect();
        rows.into_iter().collect()
    }

    pub(crate) fn get_at(&mut self, at: usize, key: Key) -> Result<Option<Row>, HandlerError> {
        let key = self.key(at, key)?;
        self.cached(at, &key)
    }

    /// A row's values as they are stored.
    pub(crate) fn values_at(&mut self, at: usize, key: Key) -> Result<CachedRow, HandlerError> {
        let key = self.key(at, key)?;
        let known = self.workspace.look_up(at, &key);
        known.cloned().ok_or_else(HandlerError::missing)
    }

    /// Reads a row from the cache. `key` must be in stored form. On a cache miss, requests the row and returns an
    /// error.
    fn cached(&mut self, at: usize, key: &Key) -> Result<Option<Row>, HandlerError> {
        let known = self.workspace.look_up(at, key);
        let Some(values) = known.cloned().ok_or_else(HandlerError::missing)? else {
            return Ok(None);
        };
        let tables = self.tables();
        let values = tables[at].decoded_row(values);
        Ok(Some(Row::stored(tables, at, values)))
    }

    /// Inserts or replaces a row.
    ///
    /// # Errors
    /// The row does not match the table's columns.
    pub fn put(&mut self, table: &'static str, row: Row) -> Handled {
        self.put_at(self.table(table)?, row)
    }

    pub(crate) fn put_at(&mut self, at: usize, row: Row) -> Handled {
        let definition = &self.workspace.tables[at];
        let values = self.workspace.row_as_stored(definition.values(row)?);
        let key = values[definition.key_at()].clone();
        self.check_owner(&key)?;
        self.workspace.check_key(&key)?;
        self.workspace.change(at, key, Some(values));
        Ok(())
    }

    /// Deletes the row with this key, if there is one.
    ///
    /// # Errors
    /// When the projection has no such table.
    pub fn delete(&mut self, table: &'static str, key: impl Into<Key>) -> Handled {
        self.delete_at(self.table(table)?, key.into())
    }

    pub(crate) fn delete_at(&mut self, at: usize, key: Key) -> Handled {
        let key = self.key(at, key)?;
        self.workspace.change(at, key, None);
        Ok(())
    }

    /// Deletes every row that has this value in the column. The column must be the table's key, or the first column
    /// of an index.
    ///
    /// # Errors
    /// Propagate every error with `?`, as for [`get`](Self::get). The event is refused if there is no such index,
    /// if the value is null or does not fit the column, if more than 10,000 rows match, or if the projection is
    /// [scoped](super::Subscriptions::per_aggregate).
    pub fn delete_where(
        &mut self,
        table: &'static str,
        column: &'static str,
        value: impl Into<Value>,
    ) -> Handled {
        self.delete_matching(table, column, value.into())
    }

    fn delete_matching(&mut self, table: &str, column: &str, value: Value) -> Handled {
        let at = self.table(table)?;
        let tables = Arc::clone(&self.workspace.tables);
        let definition = tables.get(at).ok_or_else(|| no_table(table))?;
        let column_error = |why: &str| definition.column_error(column, why);
        if self.owner.is_some() {
            return Err(column_error(
                "`delete_where` is not allowed in a per-aggregate view, because it could delete the rows of other \
                 aggregates",
            ));
        }
        let found = definition.column_at(column).zip(definition.find(column));
        let (column_at, declared) = found.ok_or_else(|| column_error("there is no such column"))?;
        let mut leading = definition.sql_indexes().filter_map(|index| index.first());
        if definition.key != column && !leading.any(|name| name == column) {
            return Err(column_error(
                "`delete_where` needs an index that starts with this column",
            ));
        }
        let value = definition.encoded(column, value)?;
        if value == Value::Null || !declared.fits(&value) {
            return Err(column_error(&format!(
                "`delete_where` cannot look for {value:?}"
            )));
        }
        let value = self.workspace.as_stored(value);
        let keys = self
            .workspace
            .matching(at, column_at, value, MAX_DELETED_ROWS);
        let keys = keys.ok_or_else(HandlerError::missing)?;
        if keys.len() > MAX_DELETED_ROWS {
            let why = format!(
                "`delete_where` matches more than {MAX_DELETED_ROWS} rows, which is the limit"
            );
            return Err(column_error(&why));
        }
        for key in keys {
            self.workspace.change(at, key, None);
        }
        Ok(())
    }

    /// Deletes an aggregate's rows from all tables. Search and list index entries are deleted with their rows.
    pub(crate) fn delete_owned(&mut self, id: &str) -> Handled {
        let mut is_loaded = true;
        for (at, table) in self.tables().iter().enumerate() {
            if is_derived(&table.name) && table.name != STATE_TABLE {
                continue;
            }
            let keys = (self.workspace).matching(at, Scan::OWNER, id.into(), u32::MAX as usize);
            is_loaded &= keys.is_some();
            for key in keys.unwrap_or_default() {
                self.workspace.change(at, key, None);
            }
        }
        is_loaded.then_some(()).ok_or_else(HandlerError::missing)
    }

    pub(crate) fn tables(&self) -> Arc<[Table]> {
        Arc::clone(&self.workspace.tables)
    }

    pub(crate) fn journal(&self) -> Option<Arc<dyn Journal>> {
        self.workspace.journal.clone()
    }

    /// Whether the handler runs only to discover rows to prefetch.
    pub(crate) fn is_looking_ahead(&self) -> bool {
        self.workspace.is_looking_ahead
    }

    fn check_owner(&self, key: &Key) -> Handled {
        match (self.owner, key) {
            (Some(id), Value::Text(key)) if owner_of(key) != id => {
                Err(HandlerError::refused(format!(
                    "the key `{key}` does not belong to this aggregate: a per-aggregate view must use `{id}`, or a \
                     key that starts with `{id}/`"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Validates a key for the table, and converts it to its stored form.
    fn key(&self, table: usize, key: Key) -> Result<Key, HandlerError> {
        self.check_owner(&key)?;
        let definition = self.workspace.tables.get(table);
        let column = definition.and_then(|table| table.columns.get(table.key_at()));
        match column {
            Some(column) if column.fits(&key) => Ok(self.workspace.as_stored(key)),
            _ => Err(HandlerError::refused(format!(
                "{key:?} is not a valid value for this table's key column"
            ))),
        }
    }

    fn table(&self, name: &str) -> Result<usize, HandlerError> {
        match is_derived(name) {
            true => Err(no_table(name)),
            false => self.any_table(name),
        }
    }

    /// The index of a table, which may be a derived one.
    pub(crate) fn any_table(&self, name: &str) -> Result<usize, HandlerError> {
        let tables = &self.workspace.tables;
        let at = tables.iter().position(|table| table.name == name);
        at.ok_or_else(|| no_table(name))
    }
}

fn no_table(name: &str) -> HandlerError {
    HandlerError::refused(format!("the projection has no table `{name}`"))
}
