//! A handler's view of its tables: one in-memory transaction over rows.
//!
//! Rejects rows that do not match their table, and access to anything but the projection's own
//! tables.

use std::sync::Arc;

use super::extras::is_derived;
use super::row::{Key, Row, Value};
use super::workspace::Workspace;
use super::{Handled, HandlerError};

/// Rows that one call of [`Rows::delete_where`] deletes, at most: all projections share one writer.
const MAX_DELETED_ROWS: usize = 10_000;

/// A handler's access to the projection's rows during one event.
#[derive(Debug)]
pub struct Rows<'a> {
    workspace: &'a mut Workspace,
}

impl<'a> Rows<'a> {
    pub(super) fn new(workspace: &'a mut Workspace) -> Self {
        Self { workspace }
    }

    /// Returns the row with this key, if there is one.
    ///
    /// # Errors
    /// Propagate them with `?`: the row may have to be loaded first, and the handler then runs again.
    pub fn get(
        &mut self,
        table: &'static str,
        key: impl Into<Key>,
    ) -> Result<Option<Row>, HandlerError> {
        let at = self.table(table)?;
        let key = self.key(at, key.into())?;
        let known = self.workspace.look_up(at, &key);
        let Some(values) = known.cloned().ok_or_else(HandlerError::missing)? else {
            return Ok(None);
        };
        let tables = Arc::clone(&self.workspace.tables);
        let definition = tables.get(at).ok_or_else(|| no_table(table))?;
        let values = definition.decoded_row(values);
        Ok(Some(Row::stored(tables, at, values)))
    }

    /// Inserts or replaces a row.
    ///
    /// # Errors
    /// The row does not match the table's columns.
    pub fn put(&mut self, table: &'static str, row: Row) -> Handled {
        let at = self.table(table)?;
        let definition = self.workspace.tables.get(at);
        let definition = definition.ok_or_else(|| no_table(table))?;
        let key_at = definition.key_at();
        let values = self.workspace.row_as_stored(definition.values(row)?);
        let key = values.get(key_at).cloned();
        let key = key.ok_or_else(|| no_table(table))?;
        self.workspace.check_key(&key)?;
        self.workspace.change(at, key, Some(values));
        Ok(())
    }

    /// Deletes the row with this key, if there is one.
    ///
    /// # Errors
    /// When the projection has no such table.
    pub fn delete(&mut self, table: &'static str, key: impl Into<Key>) -> Handled {
        let at = self.table(table)?;
        let key = self.key(at, key.into())?;
        self.workspace.change(at, key, None);
        Ok(())
    }

    /// Deletes every row that has this value in the column. One of the table's indexes must start with the
    /// column.
    ///
    /// # Errors
    /// Propagate them with `?`, as for [`get`](Self::get). The event is refused if there is no such index,
    /// if the value is null or does not fit the column, and if more than 10,000 rows have it.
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
        let misfit = |why: &str| definition.misfit(column, why);
        let found = definition.column_at(column).zip(definition.find(column));
        let (column_at, declared) = found.ok_or_else(|| misfit("there is no such column"))?;
        let mut leading = definition.sql_indexes().filter_map(|index| index.first());
        if definition.key != column && !leading.any(|name| name == column) {
            return Err(misfit("`delete_where` needs an index that starts with it"));
        }
        let value = definition.encoded(column, value)?;
        if value == Value::Null || !declared.fits(&value) {
            return Err(misfit(&format!("`delete_where` cannot look for {value:?}")));
        }
        let value = self.workspace.as_stored(value);
        let keys = self
            .workspace
            .matching(at, column_at, value, MAX_DELETED_ROWS);
        let keys = keys.ok_or_else(HandlerError::missing)?;
        if keys.len() > MAX_DELETED_ROWS {
            let why = format!("`delete_where` finds more than {MAX_DELETED_ROWS} rows");
            return Err(misfit(&why));
        }
        for key in keys {
            self.workspace.change(at, key, None);
        }
        Ok(())
    }

    /// A key that rows of the table can have: no other is ever found or stored.
    fn key(&self, table: usize, key: Key) -> Result<Key, HandlerError> {
        let definition = self.workspace.tables.get(table);
        let column = definition.and_then(|table| table.columns.get(table.key_at()));
        match column {
            Some(column) if column.fits(&key) => Ok(self.workspace.as_stored(key)),
            _ => Err(HandlerError::refused(format!("{key:?} is not a key"))),
        }
    }

    fn table(&self, name: &str) -> Result<usize, HandlerError> {
        let tables = &self.workspace.tables;
        let at = tables.iter().position(|table| table.name == name);
        let at = at.filter(|_| !is_derived(name));
        at.ok_or_else(|| no_table(name))
    }
}

fn no_table(name: &str) -> HandlerError {
    HandlerError::refused(format!("the projection has no table `{name}`"))
}
