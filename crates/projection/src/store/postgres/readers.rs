//! The pool of PostgreSQL sessions that answer queries.
//!
//! After a failover, a session may still be connected to the former primary. It may then return older rows than the
//! node has seen through other sessions. Invariant: a session is handed out inside a transaction, with the offsets of
//! that transaction's snapshot.

use std::time::Duration;

use sqlx::pool::PoolConnection;
use sqlx::postgres::{PgConnection, PgPoolOptions};
use sqlx::{AssertSqlSafe, Connection as _, PgPool, Postgres, Row as _};

use super::session::{Connector, is_wrong_password, set_up_reader};
use crate::state::build::{Build, BuildId};
use crate::state::error::StoreError;
use crate::state::lag::Reached;
use crate::store::database::{PING_TIMEOUT, answered};

/// A connection idle for less than this is not pinged.
pub(crate) const PING_AFTER_IDLE: Duration = Duration::from_millis(500);

/// The sessions that answer queries.
#[derive(Debug)]
pub(crate) struct ReaderPool {
    pool: PgPool,
    connector: Connector,
}

impl ReaderPool {
    pub(crate) fn new(connector: Connector, size: u32, acquire_timeout: Duration) -> Self {
        let pool = PgPoolOptions::new()
            .max_connections(size)
            .acquire_timeout(acquire_timeout)
            .test_before_acquire(false)
            .after_connect(|connection, _| Box::pin(set_up_reader(connection)))
            .before_acquire(|connection, meta| {
                Box::pin(async move {
                    if meta.idle_for < PING_AFTER_IDLE {
                        return Ok(true);
                    }
                    // Bound the ping, to leave time for another connection if this one is dead.
                    let works = tokio::time::timeout(PING_TIMEOUT, connection.ping());
                    Ok(matches!(works.await, Ok(Ok(()))))
                })
            })
            .after_release(|connection, _| Box::pin(end_snapshot(connection)))
            .idle_timeout(None)
            .max_lifetime(None)
            .connect_lazy_with(connector.initial_options());
        Self { pool, connector }
    }

    /// Opens a database snapshot in which the view's offsets are at least those that this node has already seen. Closes
    /// any session that returns older offsets.
    pub(crate) async fn snapshot(&self, build: Option<&Build>) -> Result<Snapshot, StoreError> {
        let seen = build.map_or(Reached::at(Vec::new(), false), Reached::now);
        // Every pooled session may be stale. Allow one attempt for each of them, plus one for a new session.
        for _ in 0..=self.pool.size() {
            let mut session = Box::pin(self.session()).await?;
            let reached = session.begin_snapshot(build.map_or(0, |it| it.id)).await?;
            if reached.covers(&seen) {
                return Ok(Snapshot { session, reached });
            }
            session.is_reusable = false;
        }
        Err(StoreError::Away(
            "the database server has older rows than this node has already seen, possibly because of a failover"
                .to_owned(),
        ))
    }

    async fn session(&self) -> Result<Session, sqlx::Error> {
        let connection = match Box::pin(self.pool.acquire()).await {
            Err(error) if is_wrong_password(&error) => {
                let (options, _) = self.connector.current_options().await;
                self.pool.set_connect_options(options);
                Box::pin(self.pool.acquire()).await?
            }
            // The pool retries refused connections until it times out, which looks like all connections being busy.
            // An empty pool means that none could be opened.
            Err(sqlx::Error::PoolTimedOut) if self.pool.size() == 0 => {
                return Err(std::io::Error::other("timed out opening a connection").into());
            }
            acquired => acquired?,
        };
        Ok(Session {
            connection,
            is_reusable: true,
        })
    }

    pub(crate) async fn close(&self) {
        self.pool.close().await;
    }
}

/// A session whose statements all see the database at one moment.
#[derive(Debug)]
pub(crate) struct Snapshot {
    session: Session,
    /// How far the view had processed each shard when this snapshot was taken.
    pub(crate) reached: Reached,
}

impl Snapshot {
    pub(crate) fn connection(&mut self) -> &mut PgConnection {
        &mut self.session.connection
    }
}

#[derive(Debug)]
struct Session {
    connection: PoolConnection<Postgres>,
    is_reusable: bool,
}

impl Session {
    async fn begin_snapshot(&mut self, build: BuildId) -> Result<Reached, sqlx::Error> {
        // Without bound values, both statements share a round trip.
        let text = format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_is_in_recovery(), \
             ARRAY(SELECT position FROM phalanx_offsets WHERE build = {build} ORDER BY shard), \
             EXISTS (SELECT 1 FROM phalanx_dead_letters WHERE build = {build})"
        );
        let found = sqlx::raw_sql(AssertSqlSafe(text)).fetch_one(&mut *self.connection);
        let row = answered(found).await;
        let row = row.inspect_err(|_| self.is_reusable = false)?;
        // A session on a PostgreSQL standby may serve this query, but is not reused, so that the next connection
        // can reach the primary.
        self.is_reusable = !row.try_get::<bool, _>(0)?;
        let offsets: Vec<i64> = row.try_get(1)?;
        let offsets = offsets.into_iter().map(|at| u64::try_from(at).unwrap_or(0));
        Ok(Reached::at(offsets.collect(), row.try_get(2)?))
    }
}

impl Drop for Session {
    /// Returns the connection to the pool with a timeout. The pool pings a returned connection, and would otherwise
    /// wait for a dead one until TCP gives up, perhaps fifteen minutes, leaving its slot unusable.
    fn drop(&mut self) {
        if self.is_reusable {
            let returned = self.connection.return_to_pool();
            tokio::spawn(tokio::time::timeout(PING_TIMEOUT, returned));
        } else {
            self.connection.close_on_drop();
        }
    }
}

async fn end_snapshot(connection: &mut PgConnection) -> Result<bool, sqlx::Error> {
    sqlx::raw_sql("ROLLBACK").execute(connection).await?;
    Ok(true)
}
