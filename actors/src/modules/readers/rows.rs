//! A view's table, and its rows as a module's handlers see them: JSON, with times in epoch milliseconds.

use jiff::Timestamp;
use serde_json::{Map, Value as Json};

use crate::api::projection::{HandlerError, Row, Table, Value};
use crate::modules::manifest::{DeclaredType, ViewManifest};
use crate::modules::names::intern;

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
        Ok(self.value(self.key, key)?.1)
    }

    pub(super) fn row(&self, fields: &Map<String, Json>) -> Result<Row, HandlerError> {
        fields
            .iter()
            .try_fold(Row::default(), |row, (name, value)| {
                let (column, value) = self.value(name, value)?;
                Ok(row.with(column, value))
            })
    }

    fn value(&self, name: &str, json: &Json) -> Result<(&'static str, Value), HandlerError> {
        let misfit = |why: &str| {
            HandlerError::refused(format!("column `{name}` of table `{}`: {why}", self.view))
        };
        let column = self.columns.iter().find(|(column, _)| *column == name);
        let &(column, declared) = column.ok_or_else(|| misfit("there is no such column"))?;
        let (value, wanted) = match declared {
            _ if json.is_null() => (Some(Value::Null), ""),
            DeclaredType::Text => (json.as_str().map(Value::from), "a string"),
            DeclaredType::Integer => (json.as_i64().map(Value::from), "a whole number"),
            DeclaredType::Boolean => (json.as_bool().map(Value::from), "a boolean"),
            DeclaredType::Time => {
                let time = json
                    .as_i64()
                    .and_then(|ms| Timestamp::from_millisecond(ms).ok());
                (time.map(Value::from), "a time in whole epoch milliseconds")
            }
            DeclaredType::Float => (json.as_f64().map(Value::from), "a number"),
            DeclaredType::List => {
                let items = json.as_array().map(|items| items.iter().map(Json::as_str));
                (
                    items
                        .and_then(Iterator::collect::<Option<Vec<_>>>)
                        .map(Value::list),
                    "an array of strings",
                )
            }
            DeclaredType::Json => (Some(json.to_string().into()), ""),
        };
        Ok((
            column,
            value.ok_or_else(|| misfit(&format!("it must be {wanted}")))?,
        ))
    }

    pub(super) fn json(&self, row: &Row) -> Result<Json, HandlerError> {
        let mut fields = Map::new();
        for &(name, declared) in &self.columns {
            let value = match (declared, row.get(name).unwrap_or(&Value::Null)) {
                (_, Value::Null) => Json::Null,
                (DeclaredType::Float, _) => row.float(name)?.into(),
                (DeclaredType::List | DeclaredType::Json, _) => row.json(name)?,
                (_, Value::Text(text)) => (&**text).into(),
                (_, Value::Integer(number)) => (*number).into(),
                (_, Value::Boolean(is_set)) => (*is_set).into(),
                (_, Value::Time(time)) => time.as_millisecond().into(),
            };
            fields.insert(name.to_owned(), value);
        }
        Ok(fields.into())
    }
}
