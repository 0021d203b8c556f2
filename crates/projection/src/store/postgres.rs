//! The PostgreSQL back end: binding and reading values, and multi-row statements.
//!
//! Rows are sent as one array per column (`UNNEST`, `= ANY`), so a statement has the same text for any number of rows.
//!
//! Two kinds of value that PostgreSQL cannot store are altered: U+0000 in a text becomes U+FFFD, and a time before the
//! year -4712 is clamped to that year. Rejecting them instead would fail the transaction on every retry.

mod copy;
pub(super) mod deferred_ddl;
pub(crate) mod history;
pub(crate) mod indexes;
pub(crate) mod loans;
pub(crate) mod readers;
pub(crate) mod server;
pub(crate) mod session;
mod statistics;
pub(crate) mod tls_relay;

use std::borrow::Cow;
use std::sync::Arc;

use jiff::Timestamp;
use phalanx_actors::projection::{ColumnType, ProjectionError, Table, Value, moment};
use phalanx_actors::views::ProjectionDefinition;
use sqlx::encode::IsNull;
use sqlx::error::BoxDynError;
use sqlx::postgres::types::Oid;
use sqlx::postgres::{
    PgArgumentBuffer, PgArguments, PgHasArrayType, PgRow, PgTypeInfo, PgValueFormat, PgValueRef,
};
use sqlx::{AssertSqlSafe, Decode, Encode, Postgres, Row as _, Type};

/// The system columns that every PostgreSQL table has.
const SYSTEM_COLUMNS: [&str; 6] = ["cmax", "cmin", "ctid", "tableoid", "xmax", "xmin"];

/// PostgreSQL's limits on the columns of a table and of an index.
const MAX_COLUMNS: usize = 1600;
const MAX_INDEX_COLUMNS: usize = 32;

/// Refuses tables that SQLite can hold and PostgreSQL cannot. One such table would block all projections.
pub fn check_tables(definition: &ProjectionDefinition) -> Result<(), ProjectionError> {
    let problem = |table: &Table| {
        if let Some(name) = SYSTEM_COLUMNS
            .iter()
            .find(|name| table.find(name).is_some())
        {
            Some(format!("PostgreSQL reserves the column name `{name}`"))
        } else if table.columns.len() > MAX_COLUMNS {
            Some(format!("PostgreSQL allows at most {MAX_COLUMNS} columns"))
        } else if table
            .sql_indexes()
            .any(|index| index.len() > MAX_INDEX_COLUMNS)
        {
            Some(format!(
                "PostgreSQL allows at most {MAX_INDEX_COLUMNS} columns in an index"
            ))
        } else {
            None
        }
    };
    for table in &definition.tables {
        if let Some(reason) = problem(table) {
            return Err(ProjectionError::Table {
                projection: definition.name,
                table: table.name.to_string(),
                reason,
            });
        }
    }
    Ok(())
}

/// A query whose text is made of checked names and placeholders only.
pub(crate) type Query<'q> = sqlx::query::Query<'q, Postgres, PgArguments>;

/// Builds a query from trusted SQL.
pub(crate) fn query<'q>(text: impl Into<Arc<str>>) -> Query<'q> {
    sqlx::query(AssertSqlSafe(text.into()))
}

/// Binds a value. A null is typed as text, since callers bind nulls through this function only for text columns.
pub(crate) fn bind<'q>(query: Query<'q>, value: &Value) -> Query<'q> {
    match value {
        Value::Null => query.bind(None::<String>),
        Value::Text(text) => query.bind(replace_nul(text).into_owned()),
        Value::Integer(number) => query.bind(*number),
        Value::Boolean(yes) => query.bind(*yes),
        Value::Time(time) => query.bind(Micros::of(*time)),
    }
}

/// Binds the values of one column as an array.
pub(crate) fn bind_column<'q, 'v>(
    query: Query<'q>,
    column_type: ColumnType,
    values: impl Iterator<Item = &'v Value>,
) -> Query<'q> {
    match column_type {
        ColumnType::Text => query.bind(
            values
                .map(|value| match value {
                    Value::Text(text) => Some(replace_nul(text).into_owned()),
                    _ => None,
                })
                .collect::<Vec<Option<String>>>(),
        ),
        ColumnType::Integer => query.bind(
            values
                .map(|value| match value {
                    Value::Integer(number) => Some(*number),
                    _ => None,
                })
                .collect::<Vec<Option<i64>>>(),
        ),
        ColumnType::Boolean => query.bind(
            values
                .map(|value| match value {
                    Value::Boolean(yes) => Some(*yes),
                    _ => None,
                })
                .collect::<Vec<Option<bool>>>(),
        ),
        ColumnType::Time => query.bind(
            values
                .map(|value| match value {
                    Value::Time(time) => Some(Micros::of(*time)),
                    _ => None,
                })
                .collect::<Vec<Option<Micros>>>(),
        ),
    }
}

/// The value as PostgreSQL would return it.
pub(crate) fn as_stored(value: Value) -> Value {
    match value {
        Value::Text(text) => match replace_nul(&text) {
            Cow::Owned(text) => text.into(),
            Cow::Borrowed(_) => Value::Text(text),
        },
        Value::Time(time) => Value::Time(Micros::of(time).time()),
        other => other,
    }
}

/// A text's byte length in PostgreSQL.
pub(crate) fn stored_text_bytes(text: &str) -> usize {
    replace_nul(text).len()
}

fn replace_nul(text: &str) -> Cow<'_, str> {
    if text.contains('\0') {
        text.replace('\0', "\u{fffd}").into()
    } else {
        text.into()
    }
}

pub(crate) fn read(row: &PgRow, columns: &[ColumnType]) -> Result<Vec<Value>, sqlx::Error> {
    let value = |(at, column_type): (usize, &ColumnType)| {
        Ok(match column_type {
            ColumnType::Text => {
                let text: Option<&str> = row.try_get_unchecked(at)?;
                text.map_or(Value::Null, Value::from)
            }
            ColumnType::Integer => Value::from(row.try_get_unchecked::<Option<i64>, _>(at)?),
            ColumnType::Boolean => Value::from(row.try_get_unchecked::<Option<bool>, _>(at)?),
            ColumnType::Time => {
                let micros: Option<Micros> = row.try_get_unchecked(at)?;
                Value::from(micros.map(Micros::time))
            }
        })
    };
    columns.iter().enumerate().map(value).collect()
}

/// Decodes a binary `timestamptz`.
pub(crate) fn time_of(micros: i64) -> Timestamp {
    Micros(micros).time()
}

/// The PostgreSQL type name for an array of this column type.
pub(crate) fn array_type(column_type: ColumnType) -> &'static str {
    match column_type {
        ColumnType::Text => "TEXT[]",
        ColumnType::Integer => "BIGINT[]",
        ColumnType::Boolean => "BOOLEAN[]",
        ColumnType::Time => "TIMESTAMPTZ[]",
    }
}

/// The OIDs of `timestamptz` and `timestamptz[]`. They are fixed in PostgreSQL's catalogue:
/// <https://github.com/postgres/postgres/blob/master/src/include/catalog/pg_type.dat>
const TIMESTAMPTZ: (Oid, Oid) = (Oid(1184), Oid(1185));

/// PostgreSQL's epoch, 2000-01-01, in microseconds since 1970.
const EPOCH_US: i64 = 946_684_800_000_000;

/// -4712-01-01T00:00:00Z, in microseconds since 1970: a little after PostgreSQL's earliest time.
const EARLIEST_US: i64 = -210_863_520_000_000_000;

/// A PostgreSQL timestamp: microseconds since 2000.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Micros(i64);

impl Micros {
    fn of(time: Timestamp) -> Self {
        Self(time.as_microsecond().max(EARLIEST_US) - EPOCH_US)
    }

    fn time(self) -> Timestamp {
        // Other clients may have stored a time beyond `Timestamp::MAX`.
        let us = self.0.saturating_add(EPOCH_US);
        moment(us).unwrap_or(Timestamp::MAX)
    }
}

impl Type<Postgres> for Micros {
    fn type_info() -> PgTypeInfo {
        PgTypeInfo::with_oid(TIMESTAMPTZ.0)
    }
}

impl PgHasArrayType for Micros {
    fn array_type_info() -> PgTypeInfo {
        PgTypeInfo::with_oid(TIMESTAMPTZ.1)
    }
}

impl Encode<'_, Postgres> for Micros {
    fn encode_by_ref(&self, buffer: &mut PgArgumentBuffer) -> Result<IsNull, BoxDynError> {
        <i64 as Encode<'_, Postgres>>::encode_by_ref(&self.0, buffer)
    }
}

impl Decode<'_, Postgres> for Micros {
    fn decode(value: PgValueRef<'_>) -> Result<Self, BoxDynError> {
        match value.format() {
            PgValueFormat::Binary => Ok(Self(<i64 as Decode<'_, Postgres>>::decode(value)?)),
            PgValueFormat::Text => {
                Err("expected a timestamp in binary format, but received text".into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_time_is_the_one_that_it_says() {
        let earliest: Timestamp = "-004712-01-01T00:00:00Z".parse().unwrap();
        assert_eq!(earliest.as_microsecond(), EARLIEST_US);
        let epoch: Timestamp = "2000-01-01T00:00:00Z".parse().unwrap();
        assert_eq!(epoch.as_microsecond(), EPOCH_US);
    }
}
