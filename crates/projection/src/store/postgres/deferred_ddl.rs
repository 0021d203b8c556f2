//! PostgreSQL DDL that is deferred until its lock is free: dropping the tables of obsolete builds, and pointing the SQL
//! view that external tools read at a projection's live tables.
//!
//! Both need an exclusive lock, so they must wait for every open transaction that has read the table or view. With a
//! backup or a forgotten transaction, that can take hours. So the DDL runs outside the writer's transactions, with a
//! short lock timeout, and is retried later. It never drops objects that users have defined on top of a table or view;
//! it fails instead, and the log names those objects.
//!
//! Invariant: deferred DDL never blocks a read model for longer than that timeout.

use std::time::Duration;

use phalanx_actors::projection::{Table, Value};
use phalanx_actors::views::quoted;
use sqlx::postgres::PgDatabaseError;
use tokio::time::Instant;

use super::server::qualified;
use crate::state::build::{Build, BuildId, stored_as};
use crate::state::error::StoreError;
use crate::store::sql::shown_columns;
use crate::store::{Backend, Store};

/// How long DDL waits for its lock. This is short because PostgreSQL blocks new readers while the DDL is waiting.
const LOCK_TIMEOUT_MS: u32 = 50;

const RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// A persistent failure is logged again after this many attempts: hourly.
const LOG_EVERY_ATTEMPTS: u32 = 720;

/// Asks whether the SQL view in the first parameter selects from the table in the second.
const SHOWS: &str = "SELECT EXISTS (SELECT 1 FROM pg_rewrite JOIN pg_depend \
     ON classid = 'pg_rewrite'::regclass AND objid = pg_rewrite.oid \
     WHERE ev_class = to_regclass(?) \
     AND refclassid = 'pg_class'::regclass AND refobjid = to_regclass(?))";

/// One DDL operation that is waiting for its lock, and when to retry it.
#[derive(Debug)]
pub(crate) struct DeferredDdl {
    task: Task,
    due: Instant,
    refusals: u32,
}

#[derive(Debug)]
enum Task {
    /// Point a view at these columns of a table.
    Show {
        view: String,
        table: String,
        columns: String,
    },
    /// Drop the SQL view of a projection that is no longer registered in this store.
    Hide { view: String },
    /// Drop a build's tables, then its metadata.
    Remove { build: BuildId, tables: Vec<String> },
}

impl DeferredDdl {
    fn new(task: Task) -> Self {
        Self {
            task,
            due: Instant::now(),
            refusals: 0,
        }
    }

    fn changes_view(&self, name: &str) -> bool {
        matches!(&self.task, Task::Show { view, .. } | Task::Hide { view } if view == name)
    }

    fn removes(&self, id: BuildId) -> bool {
        matches!(&self.task, Task::Remove { build, .. } if *build == id)
    }

    /// Schedules a retry, and logs persistent failures.
    fn refused(&mut self, error: &StoreError) {
        self.due = Instant::now() + RETRY_BACKOFF;
        self.refusals += 1;
        // The first failure may be transient, and is not logged.
        if self.refusals % LOG_EVERY_ATTEMPTS != 2 {
            return;
        }
        let cause = server_error(error);
        let detail = cause.and_then(PgDatabaseError::detail).unwrap_or_default();
        let remedy = remedy(cause.map(PgDatabaseError::code));
        match &self.task {
            Task::Show { view, .. } => phalanx_base::warn!(
                view, %error, detail, remedy,
                "a projection's SQL view cannot be updated yet, so direct SQL queries return old rows; HTTP queries \
                 are not affected"
            ),
            Task::Hide { view } => phalanx_base::warn!(
                view, %error, detail, remedy,
                "the SQL view of an unregistered projection cannot be dropped yet, which keeps purges of erased data \
                 from finishing"
            ),
            Task::Remove { tables, .. } => phalanx_base::warn!(
                ?tables, %error, detail, remedy,
                "obsolete tables cannot be dropped yet"
            ),
        }
    }
}

/// The error that the PostgreSQL server returned; `None` if `error` is of another kind.
fn server_error(error: &StoreError) -> Option<&PgDatabaseError> {
    match error {
        StoreError::Sql(sqlx::Error::Database(error)) => error.try_downcast_ref(),
        _ => None,
    }
}

/// Operator advice for this SQLSTATE.
fn remedy(code: Option<&str>) -> &'static str {
    match code {
        // `lock_not_available`.
        Some("55P03") => "end the transactions that have read the table or view; see pg_locks",
        // `dependent_objects_still_exist`.
        Some("2BP01") => {
            "drop the dependent objects, wait a few seconds for the retry, then recreate them"
        }
        _ => "no action is needed unless the automatic retries keep failing",
    }
}

/// Prefixes the statements with a short lock timeout.
pub(crate) fn with_lock_timeout(statements: &str) -> String {
    format!("SET LOCAL lock_timeout = {LOCK_TIMEOUT_MS}; {statements}")
}

impl Store {
    /// Schedules DDL that points the projection's SQL view at `build`. No-op for SQLite.
    pub(crate) fn show_later(&mut self, build: &Build) {
        let (Backend::Server(server), Some(table)) = (&mut self.backend, build.tables.first())
        else {
            return;
        };
        server.deferred.retain(|ddl| !ddl.changes_view(&build.name));
        server.deferred.push(DeferredDdl::new(Task::Show {
            view: build.name.clone(),
            table: build.stored_as(&table.name),
            columns: shown_columns(table),
        }));
    }

    /// Schedules dropping the SQL view of a projection that is no longer registered. No-op for SQLite.
    pub(crate) fn hide_later(&mut self, name: &str) {
        let hides = |ddl: &DeferredDdl| matches!(&ddl.task, Task::Hide { view } if view == name);
        if let Backend::Server(server) = &mut self.backend
            && !server.deferred.iter().any(hides)
        {
            server.deferred.retain(|ddl| !ddl.changes_view(name));
            let view = name.to_owned();
            server.deferred.push(DeferredDdl::new(Task::Hide { view }));
        }
    }

    /// Schedules dropping the tables of a build that is marked as dropped. No-op for SQLite.
    pub(crate) fn remove_later(&mut self, build: BuildId, tables: &[Table]) {
        if let Backend::Server(server) = &mut self.backend
            && !server.deferred.iter().any(|ddl| ddl.removes(build))
        {
            let tables = tables.iter().map(|table| stored_as(build, &table.name));
            let tables = tables.collect();
            server
                .deferred
                .push(DeferredDdl::new(Task::Remove { build, tables }));
        }
    }

    /// Runs the DDL that is due. Stops at the first failure, so that read models are delayed by at most one lock
    /// timeout.
    pub(crate) async fn run_deferred_ddl(&mut self) {
        while let Some(mut ddl) = self.next_deferred_ddl() {
            if let Err(error) = Box::pin(self.attempt(&ddl.task)).await {
                ddl.refused(&error);
                if let Backend::Server(server) = &mut self.backend {
                    server.deferred.push(ddl);
                }
                return;
            }
        }
    }

    fn next_deferred_ddl(&mut self) -> Option<DeferredDdl> {
        let Backend::Server(server) = &mut self.backend else {
            return None;
        };
        let now = Instant::now();
        let due = server.deferred.iter().position(|ddl| ddl.due <= now);
        due.map(|at| server.deferred.remove(at))
    }

    async fn attempt(&mut self, task: &Task) -> Result<(), StoreError> {
        match task {
            Task::Show {
                view,
                table,
                columns,
            } => {
                let names = [view, table].map(|name| Value::from(qualified(name)));
                if self.query_bool(SHOWS, &names).await? {
                    return Ok(());
                }
                let (view, table) = (quoted(view), quoted(table));
                let made = format!("VIEW {view} AS SELECT {columns} FROM {table}");
                // Replacing preserves dependent objects and grants.
                let replaced = self
                    .run_with_lock_timeout(&format!("CREATE OR REPLACE {made}"))
                    .await;
                match replaced {
                    // A view cannot be replaced if columns were dropped, renamed or retyped, so recreate it.
                    Err(error)
                        if server_error(&error).is_some_and(|cause| cause.code() == "42P16") =>
                    {
                        let text = format!("DROP VIEW {view}; CREATE {made}");
                        self.run_with_lock_timeout(&text).await
                    }
                    replaced => replaced,
                }
            }
            Task::Hide { view } => {
                let text = format!("DROP VIEW IF EXISTS {}", quoted(view));
                self.run_with_lock_timeout(&text).await
            }
            Task::Remove { build, tables } => {
                let drop = |table: &String| format!("DROP TABLE IF EXISTS {}", quoted(table));
                let drops: Vec<String> = tables.iter().map(drop).collect();
                self.run_with_lock_timeout(&drops.join("; ")).await?;
                let text = "DELETE FROM phalanx_builds WHERE id = ?";
                self.run(text, &[Value::from(*build)]).await?;
                Ok(())
            }
        }
    }

    /// Runs these statements atomically, with the short lock timeout. PostgreSQL runs statements that are sent together
    /// in one implicit transaction, and rolls it back on error.
    pub(crate) async fn run_with_lock_timeout(
        &mut self,
        statements: &str,
    ) -> Result<(), StoreError> {
        self.run(&with_lock_timeout(statements), &[]).await?;
        Ok(())
    }
}
