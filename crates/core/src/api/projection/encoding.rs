//! Represents lists, JSON and floats as a [`Value`], which has no variants for them.
//!
//! Handlers see all three as text. Lists and JSON are also stored as text. Floats are stored as order-preserving
//! integers, so that filters, indexes and cursors are exact and agree across stores.

use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::HandlerError;
use super::extras::ColumnKind;
use super::row::{Row, Value, unexpected};
use crate::format::finite;
use crate::format::variant::exact;

impl Value {
    /// The value of a [list](super::Table::list) column.
    #[must_use]
    pub fn list(items: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let items = items.into_iter();
        let items = items.map(|item| serde_json::Value::from(item.as_ref()));
        serde_json::Value::Array(items.collect()).to_string().into()
    }

    /// The value of a [JSON](super::Table::json) column.
    ///
    /// # Errors
    /// JSON cannot hold the value, such as NaN or a map whose keys are not strings.
    pub fn json(value: &(impl Serialize + ?Sized)) -> Result<Self, HandlerError> {
        match finite::check(value).and_then(|()| serde_json::to_string(value)) {
            Ok(text) => Ok(text.into()),
            Err(error) => Err(HandlerError::refused(format!(
                "a value cannot be written as JSON: {error}"
            ))),
        }
    }
}

impl From<Vec<String>> for Value {
    fn from(items: Vec<String>) -> Self {
        Self::list(items)
    }
}

impl From<&Vec<String>> for Value {
    fn from(items: &Vec<String>) -> Self {
        Self::list(items)
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Self {
        // `Debug` gives the shortest text that parses to the same number, with an exponent if need be.
        format!("{number:?}").into()
    }
}

impl Row {
    /// The items of a list column.
    ///
    /// # Errors
    /// The column is missing or holds no list.
    pub fn list(&self, column: &str) -> Result<Vec<String>, HandlerError> {
        let items = self.json(column);
        items.map_err(|_| unexpected(column, "a list", self.get(column)))
    }

    /// The value of a JSON column.
    ///
    /// # Errors
    /// The column is missing or holds no JSON of this type.
    pub fn json<T: DeserializeOwned>(&self, column: &str) -> Result<T, HandlerError> {
        exact::from_json(self.text(column)?).map_err(|error| {
            HandlerError::refused(format!(
                "column `{column}` holds JSON that does not match the requested type: {error}"
            ))
        })
    }

    /// The value of a float column.
    ///
    /// # Errors
    /// The column is missing or holds no number.
    pub fn float(&self, column: &str) -> Result<f64, HandlerError> {
        let value = self.get(column);
        let number = value.and_then(float);
        number.ok_or_else(|| unexpected(column, "a float", value))
    }
}

fn float(value: &Value) -> Option<f64> {
    match value {
        Value::Text(text) => text.parse().ok(),
        Value::Integer(number) => Some(*number as f64),
        _ => None,
    }
}

/// Encodes a float as an order-preserving integer; `None` unless it is finite. Both `0.0` and `-0.0` become 0.
#[must_use]
pub fn float_to_stored(number: f64) -> Option<i64> {
    let magnitude = number.abs().to_bits().cast_signed();
    let stored = if number < 0.0 { -magnitude } else { magnitude };
    number.is_finite().then_some(stored)
}

/// The inverse of [`float_to_stored`].
#[must_use]
pub fn float_from_stored(stored: i64) -> f64 {
    let magnitude = f64::from_bits(stored.unsigned_abs());
    if stored < 0 { -magnitude } else { magnitude }
}

/// A stored float as handlers see it.
pub(crate) fn float_text(stored: &Value) -> Value {
    match stored {
        Value::Integer(stored) => float_from_stored(*stored).into(),
        _ => Value::Null,
    }
}

/// Converts a handler's value to the stored form of `kind`. A value that does not fit is returned as the `Err`.
pub(crate) fn encode(kind: ColumnKind, value: Value) -> Result<Value, Value> {
    let encoded = match (kind, &value) {
        (ColumnKind::Plain, _) | (_, Value::Null) => return Ok(value),
        (ColumnKind::Float, _) => float(&value).and_then(float_to_stored).map(Value::Integer),
        (ColumnKind::List, Value::Text(text)) => json_line::<Vec<String>>(text),
        (ColumnKind::Json, Value::Text(text)) => json_line::<serde_json::Value>(text),
        (ColumnKind::List | ColumnKind::Json, _) => None,
    };
    encoded.ok_or(value)
}

/// Validates `text` as the JSON of a `T` and removes line breaks, because responses and event streams include it
/// verbatim.
fn json_line<T: DeserializeOwned>(text: &Arc<str>) -> Option<Value> {
    const BREAKS: [char; 2] = ['\n', '\r'];
    serde_json::from_str::<T>(text).ok()?;
    // Valid JSON has line breaks only between its tokens.
    Some(match text.contains(BREAKS) {
        true => text.replace(BREAKS, "").into(),
        false => Value::Text(Arc::clone(text)),
    })
}
