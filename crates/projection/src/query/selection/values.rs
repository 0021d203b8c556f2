//! Parses query values by column type.

use jiff::fmt::temporal::Pieces;
use phalanx_actors::projection::{Column, ColumnKind, ColumnType, Table, Value, float_to_stored};

use super::refused;
use crate::state::error::ViewError;

/// Refuses a list or JSON column, whose stored text has no meaningful order or equality.
pub(crate) fn comparable(
    table: &Table,
    column: usize,
    parameter: &str,
) -> Result<ColumnKind, ViewError> {
    let name = table.columns.get(column).map_or("", |column| &*column.name);
    let what = match table.kind(name) {
        ColumnKind::List => "a list: filter it with `[has]`",
        ColumnKind::Json => "JSON",
        kind => return Ok(kind),
    };
    let reason = format!("`{name}` cannot be compared or sorted, because it is {what}");
    Err(refused(parameter, reason))
}

/// Whether a column holds plain text.
pub(crate) fn is_text(table: &Table, column: &Column) -> bool {
    column.column_type == ColumnType::Text && table.kind(&column.name) == ColumnKind::Plain
}

/// Reads a value of a column's type.
pub(crate) fn parse_value(
    table: &Table,
    column: usize,
    parameter: &str,
    text: &str,
) -> Result<Value, ViewError> {
    let is_float = comparable(table, column, parameter)? == ColumnKind::Float;
    let column_type = table.columns.get(column).map(|c| c.column_type);
    parse_typed(column_type.unwrap_or(ColumnType::Text), is_float, text)
        .map_err(|expected| refused(parameter, format!("`{parameter}` must be {expected}")))
}

/// Parses a value into its stored form. The error describes what was expected.
pub(crate) fn parse_typed(
    column_type: ColumnType,
    is_float: bool,
    text: &str,
) -> Result<Value, &'static str> {
    let (value, expected) = match column_type {
        ColumnType::Text => (Some(Value::from(text)), "text"),
        ColumnType::Integer if is_float => {
            let stored = text.parse().ok().and_then(float_to_stored);
            (stored.map(Value::from), "a finite number")
        }
        ColumnType::Integer => {
            let number: Option<i64> = text.parse().ok().filter(|_| !text.starts_with('+'));
            (number.map(Value::from), "a 64-bit integer")
        }
        ColumnType::Boolean => {
            let yes = match text {
                "true" => Some(Value::from(true)),
                "false" => Some(Value::from(false)),
                _ => None,
            };
            (yes, "true or false")
        }
        ColumnType::Time => {
            let expected = "an RFC 3339 timestamp, as in 2026-11-21T08:30:00Z";
            (parse_time(text).map(Value::from), expected)
        }
    };
    value.ok_or(expected)
}

/// Parses a timestamp. The end of year 9999 is out of range but commonly means "no end", so it is clamped to the
/// maximum.
fn parse_time(text: &str) -> Option<jiff::Timestamp> {
    // An unescaped `+` in an offset such as `+02:00` arrives as a space.
    let signed = text
        .rsplit_once(' ')
        .map(|(time, offset)| format!("{time}+{offset}"));
    let time: Option<jiff::Timestamp> = text.parse().ok();
    let time = time.or_else(|| signed?.parse().ok());
    time.or_else(|| {
        let pieces = Pieces::parse(text).ok()?;
        let whole = pieces.time().is_some() && pieces.offset().is_some();
        (whole && pieces.date() >= jiff::civil::date(9999, 12, 30)).then_some(jiff::Timestamp::MAX)
    })
}

/// Parses a key from a URL path. Returns `None` if no row could have that key.
pub(crate) fn parse_key(table: &Table, text: &str) -> Option<Value> {
    parse_value(table, table.key_at(), "key", text).ok()
}
