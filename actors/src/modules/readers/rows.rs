//! A view's tables, and their rows as a module's handlers see them: JSON, with times in epoch milliseconds.
//!
//! Invariant: a stored row must read back exactly as it was written. Otherwise it would differ from the copy that the
//! JavaScript engine caches during a call. So numbers do not pass through `serde_json`, which may round their last
//! digit.

use std::borrow::Cow;
use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use serde_json::value::RawValue;

use crate::api::projection::{HandlerError, Row, Table, Value};
use crate::modules::manifest::{ColumnManifest, DeclaredType, ViewManifest};
use crate::modules::names::intern;

const TIME_RANGE: &str =
    "a time from -9999-01-02T01:59:59Z to 9999-12-30T22:00:00Z; for \"never\", use null";

/// A row as a module's handler has written it: the JSON value of each column, by name.
pub(super) type Fields<'a> = BTreeMap<Text<'a>, &'a RawValue>;

/// A JSON string, which is copied only if it has an escape.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

#[derive(Debug)]
pub(super) struct Layout {
    pub(super) table: &'static str,
    key: &'static str,
    has_text_key: bool,
    columns: Vec<(&'static str, DeclaredType)>,
}

#[derive(Debug)]
pub(super) struct Layouts {
    pub(super) view: Layout,
    private: Vec<Layout>,
}

/// Splits a row's *address* into its table and key. The address is just the key for the view's own table
/// (returned as `None`), and `[table, key]` for a private table.
pub(super) fn split_address(address: &Json) -> (Option<&str>, &Json) {
    match address.as_array().map(Vec::as_slice) {
        Some([Json::String(table), key]) => (Some(table), key),
        _ => (None, address),
    }
}

/// The view's own table, and then the private ones.
pub(super) fn tables(view: &ViewManifest) -> Vec<Table> {
    let mut first = table(&view.reader.name, &view.key, &view.columns);
    // A leading `#` is reserved for internal index markers, such as `#list`.
    let name = |name: &String| name.replace('#', "_").into();
    for index in &view.indexes {
        first.indexes.push(index.iter().map(name).collect());
    }
    for link in &view.links {
        first = first.link(intern(&link.name), intern(&link.column), intern(&link.view));
    }
    let private = (view.tables.iter()).map(|it| table(&it.name, &it.key, &it.columns));
    std::iter::once(first).chain(private).collect()
}

fn table(name: &str, key: &str, columns: &[ColumnManifest]) -> Table {
    let mut table = Table::new(intern(name), intern(key));
    for column in columns {
        let name = intern(&column.name);
        table = match column.column_type {
            DeclaredType::Text => table.text(name),
            DeclaredType::Integer => table.integer(name),
            DeclaredType::Boolean => table.boolean(name),
            DeclaredType::Time => table.time(name),
            DeclaredType::Float => table.float(name),
            DeclaredType::List => table.list(name),
            DeclaredType::Json => table.json(name),
        };
        if column.is_nullable {
            table = table.nullable();
        }
        if column.is_hidden {
            table = table.hidden();
        }
        if column.is_searchable {
            table = table.searchable([name]);
        }
    }
    table
}

impl Layouts {
    pub(super) fn new(view: &ViewManifest) -> Self {
        let private = (view.tables.iter()).map(|it| Layout::new(&it.name, &it.key, &it.columns));
        Self {
            view: Layout::new(&view.reader.name, &view.key, &view.columns),
            private: private.collect(),
        }
    }

    pub(super) fn private(&self, table: &str) -> Result<&Layout, HandlerError> {
        let found = self.private.iter().find(|it| it.table == table);
        found.ok_or_else(|| HandlerError::refused(format!("there is no table `{table}`")))
    }

    pub(super) fn locate(&self, address: &Json) -> Result<(&Layout, Value), HandlerError> {
        let (table, key) = split_address(address);
        let layout = table.map_or(Ok(&self.view), |table| self.private(table))?;
        if let Some(text) = key.as_str().filter(|_| layout.has_text_key) {
            return Ok((layout, text.into()));
        }
        let key = serde_json::value::to_raw_value(key).map_err(unwritable)?;
        Ok((layout, layout.value(layout.key, &key)?.1))
    }
}

impl Layout {
    fn new(table: &str, key: &str, columns: &[ColumnManifest]) -> Self {
        let has_text_key = columns
            .iter()
            .any(|it| it.name == key && matches!(it.column_type, DeclaredType::Text));
        let columns = columns.iter().map(|it| (intern(&it.name), it.column_type));
        Self {
            table: intern(table),
            key: intern(key),
            has_text_key,
            columns: columns.collect(),
        }
    }

    pub(super) fn row(&self, fields: &Fields<'_>) -> Result<Row, HandlerError> {
        fields
            .iter()
            .try_fold(Row::default(), |row, (Text(name), value)| {
                let (column, value) = self.value(name, value)?;
                Ok(row.with(column, value))
            })
    }

    fn value(&self, name: &str, json: &RawValue) -> Result<(&'static str, Value), HandlerError> {
        let misfit = |why: &str| {
            HandlerError::refused(format!("column `{name}` of table `{}`: {why}", self.table))
        };
        let column = self.columns.iter().find(|(column, _)| *column == name);
        let &(column, declared) = column.ok_or_else(|| misfit("there is no such column"))?;
        let text = json.get();
        let (value, wanted) = match declared {
            _ if text == "null" => (Some(Value::Null), ""),
            DeclaredType::Text => (parse(text).map(|Text(it)| Value::from(&*it)), "a string"),
            DeclaredType::Integer => (text.parse::<i64>().ok().map(Value::from), "a whole number"),
            DeclaredType::Boolean => (text.parse::<bool>().ok().map(Value::from), "a boolean"),
            DeclaredType::Time => match text.parse() {
                Ok(ms) => (
                    Timestamp::from_millisecond(ms).ok().map(Value::from),
                    TIME_RANGE,
                ),
                Err(_) => (None, "a time in whole epoch milliseconds"),
            },
            DeclaredType::Float => (text.parse::<f64>().ok().map(Value::from), "a number"),
            DeclaredType::List => (
                parse::<Vec<String>>(text).map(Value::list),
                "an array of strings",
            ),
            DeclaredType::Json => (Some(text.into()), ""),
        };
        Ok((
            column,
            value.ok_or_else(|| misfit(&format!("it must be {wanted}")))?,
        ))
    }

    pub(super) fn json(&self, row: &Row) -> Result<Box<RawValue>, HandlerError> {
        let mut fields = BTreeMap::new();
        for &(name, declared) in &self.columns {
            let field = match (declared, row.get(name).unwrap_or(&Value::Null)) {
                (_, Value::Null) => Field::Null,
                (DeclaredType::Float, _) => Field::Float(row.float(name)?),
                (DeclaredType::List | DeclaredType::Json, Value::Text(text)) => {
                    Field::Json(serde_json::from_str(text).map_err(unwritable)?)
                }
                (_, Value::Text(text)) => Field::Text(text),
                (_, Value::Integer(number)) => Field::Integer(*number),
                (_, Value::Boolean(is_set)) => Field::Boolean(*is_set),
                (_, Value::Time(time)) => Field::Integer(time.as_millisecond()),
            };
            fields.insert(name, field);
        }
        serde_json::value::to_raw_value(&fields).map_err(unwritable)
    }
}

#[derive(Serialize)]
#[serde(untagged)]
enum Field<'a> {
    Null,
    Text(&'a str),
    Integer(i64),
    Float(f64),
    Boolean(bool),
    Json(&'a RawValue),
}

fn parse<'a, T: Deserialize<'a>>(text: &'a str) -> Option<T> {
    serde_json::from_str(text).ok()
}

fn unwritable(error: serde_json::Error) -> HandlerError {
    HandlerError::refused(format!("a row is not valid JSON: {error}"))
}
