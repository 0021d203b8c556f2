//! Table definitions, from which DDL, row validation and query validation are derived.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::HandlerError;
use super::encoding::{encode, float_text};
use super::error::ProjectionError;
use super::extras::{ColumnKind, float_of, is_derived};
use super::row::{Row, Value};
use crate::views::columns::Columns;

/// The type of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ColumnType {
    /// Text.
    Text,
    /// A 64-bit signed integer.
    Integer,
    /// A boolean.
    Boolean,
    /// A timestamp with microsecond precision.
    Time,
}

/// A column.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Column {
    /// The column's name.
    pub name: Cow<'static, str>,
    /// The column's type.
    pub column_type: ColumnType,
    /// Whether it may be null.
    pub nullable: bool,
    /// Whether only the projection's own handlers see it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hidden: bool,
}

/// A table definition: columns, key and indexes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Table {
    /// The table's name within the projection.
    #[doc(hidden)]
    pub name: Cow<'static, str>,
    /// Its columns, in the order in which they are shown.
    #[doc(hidden)]
    pub columns: Vec<Column>,
    /// The name of the key column.
    #[doc(hidden)]
    pub key: Cow<'static, str>,
    /// The indexes, each as a list of columns. Entries that start with a name such as `#list` are not
    /// indexes: they hold what [`list`](Self::list), [`link`](Self::link) and the like declare.
    #[doc(hidden)]
    pub indexes: Vec<Vec<Cow<'static, str>>>,
}

/// Names that no column may have, because queries and responses use them.
const RESERVED: [&str; 6] = ["after", "cursor", "lag", "limit", "sort", "wait"];

/// SQLite's limit of 2000 columns, minus one for the row's checksum.
const MAX_COLUMNS: usize = 1999;

impl Table {
    /// A table without columns, whose key will be the column `key`.
    #[must_use]
    pub fn new(name: &'static str, key: &'static str) -> Self {
        Self {
            name: name.into(),
            columns: Vec::new(),
            key: key.into(),
            indexes: Vec::new(),
        }
    }

    /// Adds a text column.
    #[must_use]
    pub fn text(self, name: &'static str) -> Self {
        self.column(name, ColumnType::Text)
    }

    /// Adds an integer column.
    #[must_use]
    pub fn integer(self, name: &'static str) -> Self {
        self.column(name, ColumnType::Integer)
    }

    /// Adds a boolean column.
    #[must_use]
    pub fn boolean(self, name: &'static str) -> Self {
        self.column(name, ColumnType::Boolean)
    }

    /// Adds a timestamp column.
    #[must_use]
    pub fn time(self, name: &'static str) -> Self {
        self.column(name, ColumnType::Time)
    }

    pub(crate) fn column(mut self, name: &'static str, column_type: ColumnType) -> Self {
        self.columns.push(Column {
            name: name.into(),
            column_type,
            nullable: false,
            hidden: false,
        });
        self
    }

    /// Makes the last column nullable.
    #[must_use]
    pub fn nullable(mut self) -> Self {
        if let Some(column) = self.columns.last_mut() {
            column.nullable = true;
        }
        self
    }

    /// Hides the last column from queries and responses. It is stored in the row, and only the projection's
    /// handlers see it.
    ///
    /// Use it for data that a handler needs to compute the next row, such as the state behind the visible
    /// columns. A second table would cost a second write per event.
    #[must_use]
    pub fn hidden(mut self) -> Self {
        if let Some(column) = self.columns.last_mut() {
            column.hidden = true;
        }
        self
    }

    /// Adds an index on these columns, to speed up filters and sorts.
    #[must_use]
    pub fn index<const N: usize>(mut self, columns: [&'static str; N]) -> Self {
        self.indexes.push(columns.map(Cow::Borrowed).into());
        self
    }

    /// The columns that are visible to queries.
    #[doc(hidden)]
    pub fn shown(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|column| !column.hidden)
    }

    /// Whether any of these columns is visible.
    #[doc(hidden)]
    #[must_use]
    pub fn shows(&self, columns: Columns) -> bool {
        let mut places = self.columns.iter().enumerate();
        places.any(|(at, column)| !column.hidden && columns.contains(at))
    }

    /// The column of this name.
    #[doc(hidden)]
    #[must_use]
    pub fn find(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// The index of the key column.
    #[doc(hidden)]
    #[must_use]
    pub fn key_at(&self) -> usize {
        let at = self.columns.iter().position(|c| c.name == self.key);
        at.unwrap_or(0)
    }

    /// The row's stored values in the order of the columns.
    ///
    /// # Errors
    /// When a column is missing, unknown, or of another type.
    pub(crate) fn values(&self, mut row: Row) -> Result<Arc<[Value]>, HandlerError> {
        if let Some(mut values) = row.take_all(self) {
            for (column, value) in self.columns.iter().zip(Arc::make_mut(&mut values)) {
                *value = self.checked(column, std::mem::replace(value, Value::Null))?;
            }
            return Ok(values);
        }
        let declared = self.columns.iter().filter(|it| !is_derived(&it.name));
        if row.len() != declared.count() {
            let unknown = row.columns().find(|name| self.find(name).is_none());
            if let Some(unknown) = unknown {
                return Err(self.column_error(unknown, "there is no such column"));
            }
        }
        let mut values: Vec<Value> = Vec::with_capacity(self.columns.len());
        for column in &self.columns {
            if let Some(float) = float_of(&column.name) {
                let stored = self.column_at(float).and_then(|at| values.get(at));
                let text = stored.map_or(Value::Null, float_text);
                values.push(text);
                continue;
            }
            let value = row
                .take(&column.name)
                .ok_or_else(|| self.column_error(&column.name, "it is missing"))?;
            values.push(self.checked(column, value)?);
        }
        Ok(values.into())
    }

    /// Converts a handler's value to stored form, checking that it fits the column.
    fn checked(&self, column: &Column, value: Value) -> Result<Value, HandlerError> {
        let value = self.encoded(&column.name, value)?;
        if !column.fits(&value) {
            return Err(self.column_error(&column.name, &format!("it cannot hold {value:?}")));
        }
        Ok(value)
    }

    /// A handler's value as the column stores it.
    #[doc(hidden)]
    pub fn encoded(&self, column: &str, value: Value) -> Result<Value, HandlerError> {
        let kind = self.kind(column);
        encode(kind, value).map_err(|value| {
            let wanted = match kind {
                ColumnKind::Float => "a finite number",
                ColumnKind::List => "a list of strings",
                ColumnKind::Json | ColumnKind::Plain => "JSON",
            };
            // Handlers pass floats as `Value::Text`, so show the number itself in the message.
            let given = match (kind, &value) {
                (ColumnKind::Float, Value::Text(text)) if text.parse::<f64>().is_ok() => {
                    text.to_string()
                }
                _ => format!("{value:?}"),
            };
            self.column_error(column, &format!("it holds {wanted}, not {given}"))
        })
    }

    /// A column's stored value as handlers see it.
    #[doc(hidden)]
    pub fn decoded(&self, column: &str, value: Value) -> Value {
        match self.kind(column) {
            ColumnKind::Float => float_text(&value),
            _ => value,
        }
    }

    /// A stored row as handlers see it.
    pub(crate) fn decoded_row(&self, values: Arc<[Value]>) -> Arc<[Value]> {
        if self.floats().next().is_none() {
            return values;
        }
        let values = self.columns.iter().zip(values.iter());
        let declared = values.filter(|(column, _)| !is_derived(&column.name));
        let decoded = declared.map(|(column, value)| self.decoded(&column.name, value.clone()));
        decoded.collect()
    }

    pub(crate) fn column_at(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|column| column.name == name)
    }

    pub(crate) fn column_error(&self, column: &str, why: &str) -> HandlerError {
        let name = &self.name;
        HandlerError::refused(format!("column `{column}` of table `{name}`: {why}"))
    }

    /// Checks names, key and indexes.
    pub(crate) fn check(&self, projection: &'static str) -> Result<(), ProjectionError> {
        let wrong = |reason: String| ProjectionError::Table {
            projection,
            table: self.name.to_string(),
            reason,
        };
        let mut names = BTreeSet::new();
        if !is_name(&self.name) {
            return Err(wrong(
                "its name must be a letter, then up to 47 of a-z, 0-9 and _".to_owned(),
            ));
        }
        // A float is stored in two columns.
        if self.columns.len() + self.floats().count() > MAX_COLUMNS {
            return Err(wrong(format!("it has more than {MAX_COLUMNS} columns")));
        }
        // SQLite ignores the case of names, even of quoted ones.
        let mut by_lower_case = BTreeMap::new();
        for column in &self.columns {
            let name = &column.name;
            let lower_case = name.to_ascii_lowercase();
            if !is_name(&lower_case) {
                return Err(wrong(format!(
                    "`{name}` is not a valid column name: use a letter, then up to 47 of A-Z, a-z, 0-9 and _"
                )));
            }
            if RESERVED.contains(&&**name) {
                return Err(wrong(format!("the name `{name}` is reserved for queries")));
            }
            if !names.insert(name) {
                return Err(wrong(format!("column `{name}` appears twice")));
            }
            if let Some(other) = by_lower_case.insert(lower_case, name) {
                return Err(wrong(format!(
                    "the columns `{other}` and `{name}` differ only in case"
                )));
            }
        }
        match self.find(&self.key) {
            None => return Err(wrong(format!("there is no key column `{}`", self.key))),
            Some(key) if key.nullable => {
                return Err(wrong("its key must not be nullable".to_owned()));
            }
            Some(key) if key.hidden => {
                return Err(wrong("its key must not be hidden".to_owned()));
            }
            Some(_) => {}
        }
        for index in self.sql_indexes() {
            if index.is_empty() || !index.iter().all(|name| names.contains(name)) {
                return Err(wrong(format!(
                    "an index over {index:?} is invalid: it must list one or more of the table's columns"
                )));
            }
            let hidden = |name: &Cow<'_, str>| self.find(name).is_some_and(|c| c.hidden);
            if let Some(name) = index.iter().find(|name| hidden(name)) {
                let reason = format!("no query can use an index over `{name}`, which is hidden");
                return Err(wrong(reason));
            }
        }
        Ok(())
    }
}

impl Column {
    /// Whether the column can hold this value.
    #[must_use]
    pub fn fits(&self, value: &Value) -> bool {
        match value {
            Value::Null => self.nullable,
            Value::Text(_) => self.column_type == ColumnType::Text,
            Value::Integer(_) => self.column_type == ColumnType::Integer,
            Value::Boolean(_) => self.column_type == ColumnType::Boolean,
            Value::Time(_) => self.column_type == ColumnType::Time,
        }
    }
}

/// Whether a name is safe unescaped in SQL and URLs.
pub(crate) fn is_name(name: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
    (1..=48).contains(&name.len())
        && name.bytes().all(allowed)
        && name.bytes().next().is_some_and(|b| b.is_ascii_lowercase())
}
