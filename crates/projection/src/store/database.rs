//! One connection interface over SQLite and PostgreSQL, hiding how each sends statements and reads
//! rows.
//!
//! Statements are written once with `?` placeholders; row values are always bound, never
//! interpolated. Invariant: a bound value reads back unchanged on both databases, with the
//! exceptions listed in `postgres.rs`.

use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::TryStreamExt as _;
use parking_lot::Mutex;
use phalanx_actors::projection::{ColumnType, Value, moment};
use sqlx::pool::PoolConnection;
use sqlx::postgres::PgConnection;
use sqlx::sqlite::{SqliteArguments, SqliteConnectOptions, SqliteConnection, SqliteRow};
use sqlx::{AssertSqlSafe, Row as _, Sqlite, SqlitePool};
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use super::postgres;
use super::postgres::readers::{ReaderPool, Snapshot};
use crate::state::build::Build;
use crate::state::error::StoreError;
use crate::state::lag::Reached;

/// An unresponsive server counts as gone after this long; TCP would wait fifteen minutes.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// A connection that does not answer a ping within this time is dropped.
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// SQLite VM steps between cancellation checks: well under a millisecond.
pub(crate) const INTERRUPT_STEPS: i32 = 10_000;

/// An owned connection.
#[derive(Debug)]
pub(crate) enum Database {
    Sqlite(SqliteConnection),
    Postgres(PgConnection),
}

impl Database {
    pub(crate) fn connection(&mut self) -> Connection<'_> {
        match self {
            Self::Sqlite(connection) => Connection::Sqlite(connection),
            Self::Postgres(connection) => Connection::Postgres(connection),
        }
    }

    /// Closes the connection gracefully.
    pub(crate) async fn close(self) -> Result<(), sqlx::Error> {
        match self {
            Self::Sqlite(connection) => sqlx::Connection::close(connection).await,
            Self::Postgres(connection) => sqlx::Connection::close(connection).await,
        }
    }
}

/// Idle connections that are kept outside the pool, with their interrupt flags. Reusing one saves two round trips to
/// the connection's thread: one to install the flag, and one for the pool's ping.
type Spares = Mutex<Vec<(PoolConnection<Sqlite>, Arc<AtomicBool>)>>;

/// The connections that read.
#[derive(Debug)]
pub(crate) enum Readers {
    Sqlite {
        pool: Mutex<SqlitePool>,
        /// Idle connections taken from `pool`. When the pool is replaced, this list is dropped and its connections
        /// return to the old pool.
        spares: Mutex<Arc<Spares>>,
        /// Each reader holds the read lock. Replacing the database file takes the write lock.
        gate: Arc<RwLock<()>>,
    },
    Postgres(Box<ReaderPool>),
}

/// Blocks all readers until dropped.
#[derive(Debug)]
pub(crate) struct Closed(#[expect(dead_code, reason = "it is held")] OwnedRwLockWriteGuard<()>);

/// A new pool of `size` connections to the same file as `pool`.
fn resized(pool: &SqlitePool, size: u32) -> SqlitePool {
    let options = SqliteConnectOptions::clone(&pool.connect_options());
    pool.options()
        .clone()
        .max_connections(size)
        .connect_lazy_with(options)
}

impl Readers {
    pub(crate) fn of_file(pool: SqlitePool) -> Self {
        Self::Sqlite {
            pool: Mutex::new(pool),
            spares: Mutex::default(),
            gate: Arc::default(),
        }
    }

    /// Acquires a connection for reading a view's tables. The SQLite file is not replaced while the connection is in
    /// use.
    pub(crate) async fn acquire(&self, build: &Build) -> Result<Reader, StoreError> {
        self.acquire_for(Some(build)).await
    }

    /// Like `acquire`. Pass `None` to read only metadata tables.
    pub(crate) async fn acquire_for(&self, build: Option<&Build>) -> Result<Reader, StoreError> {
        Ok(match self {
            Self::Sqlite { pool, spares, gate } => {
                let open = Arc::clone(gate).read_owned().await;
                let spares = Arc::downgrade(&spares.lock());
                let spare = spares.upgrade().and_then(|it| it.lock().pop());
                let (connection, abandoned) = match spare {
                    Some((connection, abandoned)) => (connection, Some(abandoned)),
                    None => {
                        let acquiring = pool.lock().acquire();
                        (acquiring.await?, None)
                    }
                };
                Reader::Sqlite(
                    connection,
                    Checkout {
                        abandoned,
                        spares,
                        _open: open,
                    },
                )
            }
            Self::Postgres(pool) => Reader::Postgres(Box::pin(pool.snapshot(build)).await?),
        })
    }

    /// Grows the SQLite pool to at least `size` by replacing it. The old pool's connections close once their queries
    /// end.
    pub(crate) fn grow(&self, size: u32) {
        if let Self::Sqlite { pool, spares, .. } = self {
            let mut pool = pool.lock();
            if pool.options().get_max_connections() < size {
                *pool = resized(&pool, size);
                *spares.lock() = Arc::default();
            }
        }
    }

    /// Waits for the SQLite file's active readers to finish, and blocks new ones until the guard is dropped. Returns
    /// `None` on timeout, and for PostgreSQL.
    pub(crate) async fn hold(&self, at_most: Duration) -> Option<Closed> {
        let Self::Sqlite { gate, .. } = self else {
            return None;
        };
        let ended = Arc::clone(gate).write_owned();
        tokio::time::timeout(at_most, ended).await.ok().map(Closed)
    }

    /// Prepares for replacing the SQLite file: waits for active readers, closes all connections, and blocks new readers
    /// until the guard is dropped. Later readers reopen the path. Returns `None` for PostgreSQL.
    pub(crate) async fn replace(&self) -> Option<Closed> {
        let Self::Sqlite { pool, spares, gate } = self else {
            return None;
        };
        let closed = Closed(Arc::clone(gate).write_owned().await);
        let old = pool.lock().clone();
        *pool.lock() = resized(&old, old.options().get_max_connections());
        *spares.lock() = Arc::default();
        old.close().await;
        Some(closed)
    }

    pub(crate) async fn close(&self) {
        match self {
            Self::Sqlite { pool, spares, .. } => {
                let pool = pool.lock().clone();
                // `close` marks the pool as closed before it is awaited, so no connection can be added to `spares`
                // afterwards.
                let closing = pool.close();
                *spares.lock() = Arc::default();
                closing.await;
            }
            Self::Postgres(pool) => pool.close().await,
        }
    }
}

/// A pooled read connection.
#[derive(Debug)]
pub(crate) enum Reader {
    Sqlite(PoolConnection<Sqlite>, Checkout),
    Postgres(Snapshot),
}

/// The state of a checked-out SQLite connection.
#[derive(Debug)]
pub(crate) struct Checkout {
    /// The connection's interrupt flag, once installed.
    abandoned: Option<Arc<AtomicBool>>,
    spares: Weak<Spares>,
    _open: OwnedRwLockReadGuard<()>,
}

impl Reader {
    pub(crate) fn connection(&mut self) -> Connection<'_> {
        match self {
            Self::Sqlite(connection, _) => Connection::Sqlite(connection),
            Self::Postgres(snapshot) => Connection::Postgres(snapshot.connection()),
        }
    }

    /// The view's position in each shard, as of a PostgreSQL reader's snapshot. `None` for SQLite.
    pub(crate) fn reached(&self) -> Option<&Reached> {
        match self {
            Self::Sqlite(..) => None,
            Self::Postgres(snapshot) => Some(&snapshot.reached),
        }
    }

    /// Makes the reader interruptible, for a statement that may take a long time.
    pub(crate) async fn interruptible(mut self) -> Result<Interruptible, sqlx::Error> {
        if let Self::Sqlite(connection, checkout) = &mut self
            && checkout.abandoned.is_none()
        {
            let abandoned = Arc::clone(checkout.abandoned.insert(Arc::default()));
            let is_wanted = move || !abandoned.load(Ordering::Relaxed);
            let mut handle = connection.lock_handle().await?;
            handle.set_progress_handler(INTERRUPT_STEPS, is_wanted);
        }
        Ok(Interruptible(Some(self)))
    }
}

/// A reader that interrupts its SQLite statement if the reader is dropped before [`Interruptible::finish`]. By itself,
/// sqlx would let the statement run until it produces its next row.
#[derive(Debug)]
pub(crate) struct Interruptible(Option<Reader>);

impl Interruptible {
    pub(crate) fn connection(&mut self) -> Connection<'_> {
        self.0
            .as_mut()
            .expect("the reader is present until `finish` is called")
            .connection()
    }

    /// Gives the connection back after its statement has ended.
    pub(crate) fn finish(mut self) {
        if let Some(Reader::Sqlite(connection, checkout)) = self.0.take()
            && let (Some(abandoned), Some(spares)) = (checkout.abandoned, checkout.spares.upgrade())
        {
            spares.lock().push((connection, abandoned));
        }
    }
}

impl Drop for Interruptible {
    fn drop(&mut self) {
        if let Some(Reader::Sqlite(connection, checkout)) = &mut self.0
            && let Some(abandoned) = &checkout.abandoned
        {
            abandoned.store(true, Ordering::Relaxed);
            // Close the connection. Its progress handler stays installed, and would also interrupt the next reader.
            connection.close_on_drop();
        }
    }
}

/// A borrowed connection.
#[derive(Debug)]
pub(crate) enum Connection<'c> {
    Sqlite(&'c mut SqliteConnection),
    Postgres(&'c mut PgConnection),
}

impl Connection<'_> {
    /// Reborrows the connection.
    pub(crate) fn reborrow(&mut self) -> Connection<'_> {
        match self {
            Self::Sqlite(connection) => Connection::Sqlite(connection),
            Self::Postgres(connection) => Connection::Postgres(connection),
        }
    }

    /// Runs a statement and returns the number of changed rows. If `values` is empty, PostgreSQL receives the text as
    /// raw SQL instead of a prepared statement.
    pub(crate) async fn execute<'v>(
        &mut self,
        text: impl Into<Arc<str>>,
        values: impl IntoIterator<Item = &'v Value>,
    ) -> Result<u64, sqlx::Error> {
        let text = text.into();
        match self {
            Self::Sqlite(connection) => {
                let query = values.into_iter().fold(query(text), bind);
                Ok(query.execute(&mut **connection).await?.rows_affected())
            }
            Self::Postgres(connection) => {
                let mut values = values.into_iter().peekable();
                let done = if values.peek().is_none() {
                    let text: String = String::from(&*text);
                    let done = sqlx::raw_sql(AssertSqlSafe(text)).execute(&mut **connection);
                    Box::pin(answered(done)).await?
                } else {
                    let query = postgres::query(numbered(&text));
                    let query = values.fold(query, postgres::bind);
                    Box::pin(answered(query.execute(&mut **connection))).await?
                };
                Ok(done.rows_affected())
            }
        }
    }

    /// Runs a statement and returns all its rows, decoded as the given types.
    pub(crate) async fn rows<'v>(
        &mut self,
        text: impl Into<Arc<str>>,
        values: impl IntoIterator<Item = &'v Value>,
        types: &[ColumnType],
    ) -> Result<Vec<Vec<Value>>, sqlx::Error> {
        let mut found = Vec::new();
        let mut take = |row| {
            found.push(row);
            true
        };
        self.each(text, values, types, &mut take).await?;
        Ok(found)
    }

    /// Passes each result row to `take` until it returns `false`.
    pub(crate) async fn each<'v>(
        &mut self,
        text: impl Into<Arc<str>>,
        values: impl IntoIterator<Item = &'v Value>,
        types: &[ColumnType],
        take: &mut (dyn FnMut(Vec<Value>) -> bool + Send),
    ) -> Result<(), sqlx::Error> {
        let text = text.into();
        match self {
            Self::Sqlite(connection) => {
                let query = values.into_iter().fold(query(text), bind);
                let mut found = query.fetch(&mut **connection);
                while let Some(row) = found.try_next().await? {
                    if !take(read(&row, types)?) {
                        break;
                    }
                }
            }
            Self::Postgres(connection) => {
                let query = postgres::query(numbered(&text));
                let query = values.into_iter().fold(query, postgres::bind);
                let mut found = query.fetch(&mut **connection);
                while let Some(row) = answered(found.try_next()).await? {
                    if !take(postgres::read(&row, types)?) {
                        break;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Awaits a server's response for at most `SILENCE_TIMEOUT`.
pub(crate) async fn answered<T>(
    answer: impl Future<Output = Result<T, sqlx::Error>>,
) -> Result<T, sqlx::Error> {
    match tokio::time::timeout(SILENCE_TIMEOUT, answer).await {
        Ok(answer) => answer,
        Err(_) => Err(sqlx::Error::Io(std::io::ErrorKind::TimedOut.into())),
    }
}

/// A query whose text is made of checked names and placeholders only.
pub(crate) type Query<'q> = sqlx::query::Query<'q, Sqlite, SqliteArguments>;

/// Builds a query from trusted SQL.
pub(crate) fn query<'q>(text: impl Into<Arc<str>>) -> Query<'q> {
    sqlx::query(AssertSqlSafe(text.into()))
}

pub(crate) fn bind<'q>(query: Query<'q>, value: &Value) -> Query<'q> {
    match value {
        Value::Null => query.bind(None::<i64>),
        Value::Text(text) => query.bind(Arc::clone(text)),
        Value::Integer(number) => query.bind(*number),
        Value::Boolean(yes) => query.bind(i64::from(*yes)),
        Value::Time(time) => query.bind(time.as_microsecond()),
    }
}

/// The error for an out-of-range stored integer.
fn unknown(number: i64) -> sqlx::Error {
    sqlx::Error::Decode(format!("{number} is not a valid value for its column").into())
}

pub(crate) fn read(row: &SqliteRow, columns: &[ColumnType]) -> Result<Vec<Value>, sqlx::Error> {
    let value = |(at, column_type): (usize, &ColumnType)| {
        Ok(match column_type {
            ColumnType::Text => {
                let text: Option<&str> = row.try_get_unchecked(at)?;
                text.map_or(Value::Null, Value::from)
            }
            ColumnType::Integer => Value::from(row.try_get_unchecked::<Option<i64>, _>(at)?),
            ColumnType::Boolean => {
                let number: Option<i64> = row.try_get_unchecked(at)?;
                match number {
                    None => Value::Null,
                    Some(number @ (0 | 1)) => Value::Boolean(number == 1),
                    Some(number) => return Err(unknown(number)),
                }
            }
            ColumnType::Time => {
                let number: Option<i64> = row.try_get_unchecked(at)?;
                let time = number.map(|us| moment(us).ok_or_else(|| unknown(us)));
                Value::from(time.transpose()?)
            }
        })
    };
    columns.iter().enumerate().map(value).collect()
}

/// Rewrites each `?` as `$1`, `$2` and so on for PostgreSQL. Statements use `?` only as a placeholder.
fn numbered(text: &str) -> String {
    let mut numbered = String::with_capacity(text.len() + 16);
    for (at, part) in text.split('?').enumerate() {
        if at > 0 {
            // Writing to a string cannot fail.
            let _written = write!(numbered, "${at}");
        }
        numbered.push_str(part);
    }
    numbered
}
