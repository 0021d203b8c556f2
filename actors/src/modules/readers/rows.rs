//! A view's table, and its rows as a module's handlers see them: JSON, with times in epoch milliseconds.
//!
//! Invariant: a row reads back exactly as it was put, because within a call the engine reads its own copy. So numbers
//! do not pass through `serde_json`, which may round their last digit.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use serde_json::value::RawValue;

use crate::api::projection::{HandlerError, Row, Table, Value};
use crate::modules::manifest::{DeclaredType, ViewManifest};
use crate::modules::names::intern;

/// A row as a module has written it.
pub(super) type Fields = BTreeMap<String, Box<RawValue>>;

/// The columns of a view.
#[derive(Debug)]
pub(super) struct Layout {
    view: &'static str,
    key: &'static str,
    columns: Vec<(&'static str, DeclaredType)>,
}

pub(super) fn table(view: &ViewManifest) -> Table {
    let mut table = Table::new(intern(&view.reader.name), intern(&view.key));
    for column in &view.columns {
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
    // A name that starts with `#` would be taken for a declaration.
    let name = |name: &String| name.replace('#', "_").into();
    (table.indexes).extend(
        view.indexes
            .iter()
            .map(|index| index.iter().map(name).collect()),
    );
    table
}

impl Layout {
    pub(super) fn new(view: &ViewManifest) -> Self {
        Self {
            view: intern(&view.reader.name),
            key: intern(&view.key),
            columns: (view
                .columns
                .iter()
                .map(|it| (intern(&it.name), it.column_type)))
            .collect(),
        }
    }

    pub(super) fn key(&self, key: &Json) -> Result<Value, HandlerError> {
        let key = serde_json::value::to_raw_value(key).map_err(unwritable)?;
        Ok(self.value(self.key, &key)?.1)
    }

    pub(super) fn row(&self, fields: &Fields) -> Result<Row, HandlerError> {
        fields
            .iter()
            .try_fold(Row::default(), |row, (name, value)| {
                let (column, value) = self.value(name, value)?;
                Ok(row.with(column, value))
            })
    }

    fn value(&self, name: &str, json: &RawValue) -> Result<(&'static str, Value), HandlerError> {
        let misfit = |why: &str| {
            HandlerError::refused(format!("column `{name}` of table `{}`: {why}", self.view))
        };
        let column = self.columns.iter().find(|(column, _)| *column == name);
        let &(column, declared) = column.ok_or_else(|| misfit("there is no such column"))?;
        let text = json.get();
        let (value, wanted) = match declared {
            _ if text == "null" => (Some(Value::Null), ""),
            DeclaredType::Text => (parse::<String>(text).map(Value::from), "a string"),
            DeclaredType::Integer => (text.parse::<i64>().ok().map(Value::from), "a whole number"),
            DeclaredType::Boolean => (text.parse::<bool>().ok().map(Value::from), "a boolean"),
            DeclaredType::Time => {
                let time = text
                    .parse()
                    .ok()
                    .and_then(|ms| Timestamp::from_millisecond(ms).ok());
                (time.map(Value::from), "a time in whole epoch milliseconds")
            }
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

fn parse<T: DeserializeOwned>(text: &str) -> Option<T> {
    serde_json::from_str(text).ok()
}

fn unwritable(error: serde_json::Error) -> HandlerError {
    HandlerError::refused(format!("a row is no JSON: {error}"))
}
