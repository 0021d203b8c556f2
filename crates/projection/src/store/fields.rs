//! Reads the values of a metadata row in order.
//!
//! An unexpected value is reported as store corruption, never coerced.

use phalanx_actors::projection::Value;

/// The values of a row.
#[derive(Debug)]
pub(crate) struct Fields(std::vec::IntoIter<Value>);

impl Fields {
    pub(crate) fn of(row: Vec<Value>) -> Self {
        Self(row.into_iter())
    }

    pub(crate) fn integer(&mut self) -> Result<i64, sqlx::Error> {
        match self.0.next() {
            Some(Value::Integer(number)) => Ok(number),
            other => Err(unexpected("a number", other.as_ref())),
        }
    }

    pub(crate) fn number(&mut self) -> Result<u64, sqlx::Error> {
        self.integer().map(i64::unsigned_abs)
    }

    /// Saturates at `u32::MAX`.
    pub(crate) fn number_u32(&mut self) -> Result<u32, sqlx::Error> {
        self.number().map(|n| u32::try_from(n).unwrap_or(u32::MAX))
    }

    pub(crate) fn text(&mut self) -> Result<String, sqlx::Error> {
        match self.0.next() {
            Some(Value::Text(text)) => Ok(text.as_ref().to_owned()),
            other => Err(unexpected("text", other.as_ref())),
        }
    }

    pub(crate) fn text_if_any(&mut self) -> Option<String> {
        match self.0.next() {
            Some(Value::Text(text)) => Some(text.as_ref().to_owned()),
            _ => None,
        }
    }
}

/// Converts a `u64` to a database integer. Saturates at `i64::MAX`, which positions never approach.
pub(crate) fn number(number: u64) -> Value {
    Value::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

fn unexpected(wanted: &str, found: Option<&Value>) -> sqlx::Error {
    sqlx::Error::Decode(format!("expected {wanted}, found {found:?}").into())
}
