//! Runs a statement whose result types are not known beforehand, on either database.
//!
//! Invariant: results are never truncated, and a bad statement is never mistaken for store corruption.

use futures_util::TryStreamExt as _;
use phalanx_actors::projection::{ColumnType, Value, moment};
use sqlx::postgres::{PgConnection, PgRow};
use sqlx::sqlite::{SqliteColumn, SqliteConnection, SqliteRow};
use sqlx::{Column, Row as _, TypeInfo as _, ValueRef as _};

use super::rows::{SqlRows, SqlValue};
use crate::query::snapshot::Builds;
use crate::store::database::{self, Connection, answered};
use crate::store::postgres;

/// The maximum number of rows in a result.
const MAX_ROWS: usize = 10_000;
/// The maximum result size.
const MAX_BYTES: usize = 4 << 20;
/// The bytes that each value counts towards `MAX_BYTES`, in addition to the length of its text.
const VALUE_BYTES: usize = 8;

#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error("the database refused the statement: {0}")]
    Refused(String),
    #[error("the result has more than {MAX_ROWS} rows or {MAX_BYTES} bytes; add a LIMIT")]
    TooLarge,
    #[error("the column `{0}` is not a number, text, boolean or time; cast it to one")]
    Unsupported(String),
    #[error(transparent)]
    Store(sqlx::Error),
}

impl FetchError {
    fn of_sqlite(error: sqlx::Error) -> Self {
        // These result codes mean that the statement is at fault: generic error, attempted write, value too big, type
        // mismatch, and parameter out of range.
        Self::classify(error, |code| ["1", "8", "18", "20", "25"].contains(&code))
    }

    fn of_postgres(error: sqlx::Error) -> Self {
        // These SQLSTATE prefixes mean that the statement is at fault: unsupported feature, cardinality violation, bad
        // data, attempted write, invalid schema, bad syntax or name, and exceeded limit.
        const CLASSES: [&str; 7] = ["0A", "21", "22", "25006", "3F", "42", "54"];
        Self::classify(error, |code| {
            CLASSES.iter().any(|class| code.starts_with(class))
        })
    }

    fn classify(error: sqlx::Error, is_statement: fn(&str) -> bool) -> Self {
        if let Some(cause) = error.as_database_error()
            && cause.code().is_some_and(|code| is_statement(&code))
        {
            return Self::Refused(cause.message().to_owned());
        }
        Self::Store(error)
    }
}

/// The rows collected so far.
#[derive(Debug, Default)]
struct Collected {
    result: SqlRows,
    bytes: usize,
}

impl Collected {
    fn push<C: Column>(
        &mut self,
        columns: &[C],
        read: impl Fn(usize) -> Option<SqlValue>,
    ) -> Result<(), FetchError> {
        if self.result.rows.is_empty() {
            self.result.columns = columns.iter().map(|it| it.name().to_owned()).collect();
        }
        let mut row = Vec::with_capacity(columns.len());
        for (at, column) in columns.iter().enumerate() {
            let value =
                read(at).ok_or_else(|| FetchError::Unsupported(column.name().to_owned()))?;
            self.bytes += VALUE_BYTES;
            if let SqlValue::Text(text) = &value {
                self.bytes += text.len();
            }
            row.push(value);
        }
        if self.result.rows.len() == MAX_ROWS || self.bytes > MAX_BYTES {
            return Err(FetchError::TooLarge);
        }
        self.result.rows.push(row);
        Ok(())
    }
}

pub(super) async fn fetch(
    connection: Connection<'_>,
    text: String,
    values: &[&SqlValue],
    builds: &Builds,
) -> Result<SqlRows, FetchError> {
    match connection {
        Connection::Sqlite(connection) => {
            Box::pin(from_sqlite(connection, text, values, builds)).await
        }
        Connection::Postgres(connection) => Box::pin(from_postgres(connection, text, values)).await,
    }
}

async fn from_sqlite(
    connection: &mut SqliteConnection,
    text: String,
    values: &[&SqlValue],
    builds: &Builds,
) -> Result<SqlRows, FetchError> {
    let mut query = database::query(text);
    for value in values {
        query = match value {
            SqlValue::Null => database::bind(query, &Value::Null),
            SqlValue::Boolean(yes) => database::bind(query, &Value::Boolean(*yes)),
            SqlValue::Integer(number) => query.bind(*number),
            SqlValue::Float(number) => query.bind(*number),
            SqlValue::Text(text) => database::bind(query, &Value::from(text)),
            SqlValue::Time(time) => database::bind(query, &Value::time(*time)),
        };
    }
    let mut found = query.fetch(connection);
    let (mut collected, mut types) = (Collected::default(), Vec::<Option<ColumnType>>::new());
    while let Some(row) = found.try_next().await.map_err(FetchError::of_sqlite)? {
        if types.is_empty() {
            types.extend(
                row.columns()
                    .iter()
                    .map(|column| declared_type(builds, column)),
            );
        }
        collected.push(row.columns(), |at| sqlite_value(&row, at, *types.get(at)?))?;
    }
    restore_repeated_names(&mut collected.result.columns);
    Ok(collected.result)
}

/// Restores duplicate column names, so that results match PostgreSQL's. SQLite renames a subquery's second `id` column
/// to `id:1`.
fn restore_repeated_names(columns: &mut [String]) {
    for at in 1..columns.len() {
        if let Some((stem, number)) = columns[at].rsplit_once(':')
            && number.parse::<u32>().is_ok()
            && let Some(first) = columns[..at]
                .iter()
                .find(|it| it.eq_ignore_ascii_case(stem))
        {
            let name = first.clone();
            columns[at] = name;
        }
    }
}

/// The declared type of a result column taken directly from a table.
fn declared_type(builds: &Builds, column: &SqliteColumn) -> Option<ColumnType> {
    let origin = column.origin();
    let origin = origin.table_column()?;
    builds.iter().find_map(|build| {
        let mut tables = build.tables.iter();
        let table = tables.find(|table| build.stored_as(&table.name) == *origin.table)?;
        Some(table.find(&origin.name)?.column_type)
    })
}

fn sqlite_value(row: &SqliteRow, at: usize, declared: Option<ColumnType>) -> Option<SqlValue> {
    let raw = row.try_get_raw(at).ok()?;
    if raw.is_null() {
        return Some(SqlValue::Null);
    }
    let stored = raw.type_info();
    Some(match stored.name() {
        "INTEGER" => match (declared, row.try_get_unchecked::<i64, _>(at).ok()?) {
            (Some(ColumnType::Boolean), number @ (0 | 1)) => SqlValue::Boolean(number == 1),
            (Some(ColumnType::Time), us) => SqlValue::Time(moment(us)?),
            (_, number) => SqlValue::Integer(number),
        },
        "REAL" => SqlValue::Float(row.try_get_unchecked::<f64, _>(at).ok()?),
        "TEXT" => SqlValue::Text(row.try_get_unchecked::<String, _>(at).ok()?),
        _ => return None,
    })
}

async fn from_postgres(
    connection: &mut PgConnection,
    text: String,
    values: &[&SqlValue],
) -> Result<SqlRows, FetchError> {
    // Do not cache the prepared statement: it would keep the parameter types of its first execution.
    let mut query = postgres::query(text).persistent(false);
    for value in values {
        query = match value {
            SqlValue::Null => postgres::bind(query, &Value::Null),
            SqlValue::Boolean(yes) => query.bind(*yes),
            SqlValue::Integer(number) => query.bind(*number),
            SqlValue::Float(number) => query.bind(*number),
            SqlValue::Text(text) => postgres::bind(query, &Value::from(text)),
            SqlValue::Time(time) => postgres::bind(query, &Value::time(*time)),
        };
    }
    let mut found = query.fetch(connection);
    let mut collected = Collected::default();
    while let Some(row) = answered(found.try_next())
        .await
        .map_err(FetchError::of_postgres)?
    {
        collected.push(row.columns(), |at| postgres_value(&row, at))?;
    }
    Ok(collected.result)
}

/// Decodes a value from PostgreSQL's binary format.
fn postgres_value(row: &PgRow, at: usize) -> Option<SqlValue> {
    let raw = row.try_get_raw(at).ok()?;
    if raw.is_null() {
        return Some(SqlValue::Null);
    }
    let (stored, bytes) = (raw.type_info(), raw.as_bytes().ok()?);
    let text = |bytes: &[u8]| Some(SqlValue::Text(std::str::from_utf8(bytes).ok()?.to_owned()));
    Some(match stored.name() {
        "BOOL" => SqlValue::Boolean(*bytes.first()? != 0),
        "INT2" => SqlValue::Integer(i16::from_be_bytes(*bytes.first_chunk()?).into()),
        "INT4" => SqlValue::Integer(i32::from_be_bytes(*bytes.first_chunk()?).into()),
        "INT8" => SqlValue::Integer(i64::from_be_bytes(*bytes.first_chunk()?)),
        "FLOAT4" => SqlValue::Float(f32::from_be_bytes(*bytes.first_chunk()?).into()),
        "FLOAT8" => SqlValue::Float(f64::from_be_bytes(*bytes.first_chunk()?)),
        "NUMERIC" => numeric(bytes)?,
        "TIMESTAMPTZ" | "TIMESTAMP" => {
            SqlValue::Time(postgres::time_of(i64::from_be_bytes(*bytes.first_chunk()?)))
        }
        "TEXT" | "VARCHAR" | "CHAR" | "NAME" | "JSON" => text(bytes)?,
        // Skip the version byte.
        "JSONB" => text(bytes.get(1..)?)?,
        _ => return None,
    })
}

/// Decodes a `numeric`, as returned by `sum` and `avg`, to a 64-bit integer if possible, or else to the nearest float.
///
/// It consists of 16-bit words: the number of digits, the weight of the first, the sign, the scale, and the digits in
/// base 10,000.
fn numeric(bytes: &[u8]) -> Option<SqlValue> {
    let (words, _) = bytes.as_chunks::<2>();
    let [count, weight, sign, _scale, digits @ ..] = words else {
        return None;
    };
    let mut text = match u16::from_be_bytes(*sign) {
        0 => "0".to_owned(),
        0x4000 => "-0".to_owned(),
        // Not a number, or infinite.
        _ => return None,
    };
    text.extend(
        digits
            .iter()
            .map(|digit| format!("{:04}", u16::from_be_bytes(*digit))),
    );
    let exponent =
        4 * (i32::from(i16::from_be_bytes(*weight)) + 1 - i32::from(u16::from_be_bytes(*count)));
    if let Ok(zeros) = usize::try_from(exponent)
        && let Ok(whole) = format!("{text}{}", "0".repeat(zeros)).parse()
    {
        return Some(SqlValue::Integer(whole));
    }
    format!("{text}e{exponent}")
        .parse()
        .ok()
        .map(SqlValue::Float)
}
