//! Read-only SQL over the views.

use std::marker::PhantomData;
use std::pin::Pin;
use std::time::Duration;

use jiff::Timestamp;
use phalanx_projection::{Freshness, SqlQuery, SqlRows, SqlValue};
use serde::de::DeserializeOwned;

use super::view::row_decode_error;
use super::{Client, Error, Positions};

/// A `SELECT` over views. Awaiting it returns all of its rows.
///
/// A statement that the store refuses fails with `internal`. The error's `Display` gives the reason; its HTTP
/// response does not.
#[derive(Debug)]
#[must_use = "a statement runs only when it is awaited"]
pub struct Sql<'a, T> {
    statement: Statement<'a>,
    row: PhantomData<fn() -> T>,
}

#[derive(Debug)]
struct Statement<'a> {
    client: &'a Client,
    query: SqlQuery,
    after: Positions,
    wait: Duration,
}

impl<'a, T: DeserializeOwned> Sql<'a, T> {
    pub(super) fn new(client: &'a Client, text: &str) -> Self {
        let statement = Statement {
            client,
            query: SqlQuery {
                text: text.to_owned(),
                values: Vec::new(),
                allows_parked: false,
            },
            after: Positions::default(),
            wait: Duration::MAX,
        };
        Self {
            statement,
            row: PhantomData,
        }
    }

    /// Binds a value to the next placeholder: each `?` in order, or `$1`, `$2` and so on.
    pub fn bind(mut self, value: impl Into<Parameter>) -> Self {
        let Parameter(value) = value.into();
        self.statement.query.values.push(value);
        self
    }

    /// Waits until every view in the statement reflects these writes, usually `&sent`.
    pub fn after(mut self, writes: impl Into<Positions>) -> Self {
        self.statement.after.include(writes);
        self
    }

    /// Limits how long the statement waits for the writes given to `after`. On timeout it fails with `view-behind`.
    /// `projections.max_wait_ms` is both the default and the maximum.
    pub fn wait(mut self, timeout: Duration) -> Self {
        self.statement.wait = timeout;
        self
    }

    /// Runs the statement even if one of its views has parked events, so that the rows may lack those aggregates'
    /// newest events. Otherwise it then fails with `view-behind`.
    pub fn allow_parked(mut self) -> Self {
        self.statement.query.allows_parked = true;
        self
    }

    /// The first row, if there is one.
    ///
    /// # Errors
    /// When the statement is refused or too slow, a view is behind or unavailable, or the row does not fit `T`.
    pub async fn first(self) -> Result<Option<T>, Error> {
        let mut found = self.statement.fetch().await?;
        found.rows.truncate(1);
        Ok(found.decode::<T>().map_err(row_decode_error)?.pop())
    }
}

impl<'a, T: DeserializeOwned + 'a> IntoFuture for Sql<'a, T> {
    type Output = Result<Vec<T>, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        let statement = self.statement;
        Box::pin(async move {
            let found = statement.fetch().await;
            found.and_then(|rows| rows.decode::<T>().map_err(row_decode_error))
        })
    }
}

impl Statement<'_> {
    async fn fetch(self) -> Result<SqlRows, Error> {
        // Refuse NaN, which SQLite would bind as NULL. Infinities are allowed, because they compare correctly.
        let is_nan = |value: &SqlValue| matches!(value, SqlValue::Float(it) if it.is_nan());
        if let Some(at) = self.query.values.iter().position(is_nan) {
            let cause = format!("parameter {} is NaN", at + 1);
            return Err(Error::internal("the SQL statement failed", &cause));
        }
        let api = self.client.api();
        let fresh = Freshness {
            after: self.after.to_vec(),
            wait: api.view_wait(self.wait),
        };
        let read = Box::pin(api.sql(&self.query, &fresh));
        let found = self.client.run(read).await;
        found.map_err(|problem| {
            if problem.member("parameter").is_some_and(|it| *it == "sql") {
                Error::internal("the SQL statement failed", &problem.detail())
            } else {
                Error::new(problem)
            }
        })
    }
}

/// The value of a placeholder: text, a number, a boolean, a `Timestamp`, or an `Option` of one.
#[derive(Debug, Clone, PartialEq)]
pub struct Parameter(SqlValue);

macro_rules! parameters {
    ($($source:ty => $variant:ident),*) => {$(
        impl From<$source> for Parameter {
            fn from(value: $source) -> Self {
                Self(SqlValue::$variant(From::from(value)))
            }
        }
    )*};
}

parameters!(&str => Text, String => Text, bool => Boolean, Timestamp => Time, f64 => Float);
parameters!(i64 => Integer, i32 => Integer, u32 => Integer, u16 => Integer);

impl From<u64> for Parameter {
    fn from(value: u64) -> Self {
        // Values above `i64::MAX` become floats, which still compare greater than any SQL integer.
        Self(i64::try_from(value).map_or(SqlValue::Float(value as f64), SqlValue::Integer))
    }
}

impl From<usize> for Parameter {
    fn from(value: usize) -> Self {
        Self::from(value as u64)
    }
}

impl<T: Into<Self>> From<Option<T>> for Parameter {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self(SqlValue::Null), T::into)
    }
}

impl<T: Clone + Into<Self>> From<&T> for Parameter {
    fn from(value: &T) -> Self {
        T::into(value.clone())
    }
}
