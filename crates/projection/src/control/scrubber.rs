//! Scrubs the read-model file while it is in use.
//!
//! Each row is verified when it is read. But if a row is missing from a table or an index, only a full check like the
//! one at startup detects it. The scrubber does that check for one view build or table at a time, each in its own read
//! transaction. An open read transaction keeps the WAL from being reset, so the scrub is aborted if writes make the WAL
//! too large. Invariant: scrubbing never grows the WAL beyond [`LOG_BYTES`].

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use phalanx_actors::projection::ColumnType;
use phalanx_actors::views::quoted;
use sqlx::ConnectOptions as _;

use crate::state::error::StoreError;
use crate::state::stored::BuildState;
use crate::store::database::{Connection, Database};
use crate::store::fields::Fields;
use crate::store::list;
use crate::store::sqlite::check::{check_build, check_trees};
use crate::store::sqlite::file::{connect_options, log_length, log_of};

/// The WAL size at which a scrub is aborted. If the WAL file is already larger, its current size is the limit.
pub(crate) const LOG_BYTES: u64 = 256 << 20;

/// SQLite VM steps between WAL size checks: a few milliseconds.
const STEPS: i32 = 50_000;

/// The conditions that abort a scrub. SQLite's progress handler checks them while a statement runs.
#[derive(Debug)]
struct Limits {
    log: PathBuf,
    log_bytes: u64,
    /// The scrub was cancelled.
    cancelled: AtomicBool,
    /// The WAL exceeded its limit.
    outgrown: AtomicBool,
}

impl Limits {
    fn of(path: &Path, log_bytes: u64) -> Self {
        let mut limits = Self {
            log: log_of(path),
            log_bytes,
            cancelled: AtomicBool::new(false),
            outgrown: AtomicBool::new(false),
        };
        limits.log_bytes = log_length(&limits.log).max(log_bytes);
        limits
    }

    fn may_go_on(&self) -> bool {
        if log_length(&self.log) > self.log_bytes {
            self.outgrown.store(true, Ordering::Relaxed);
        }
        !self.cancelled.load(Ordering::Relaxed) && !self.outgrown.load(Ordering::Relaxed)
    }
}

/// Cancels the scrub when dropped.
struct Scrubbing(Arc<Limits>);

impl Drop for Scrubbing {
    fn drop(&mut self) {
        self.0.cancelled.store(true, Ordering::Relaxed);
    }
}

/// Scrubs a file that is in use. Returns its row count, or `None` if rows change too fast.
///
/// # Errors
/// If the file is corrupt or unreadable.
pub(crate) async fn scrub(path: &Path) -> Result<Option<u64>, StoreError> {
    scrub_within(path, LOG_BYTES, STEPS).await
}

pub(crate) async fn scrub_within(
    path: &Path,
    log_bytes: u64,
    steps: i32,
) -> Result<Option<u64>, StoreError> {
    let limits = Arc::new(Limits::of(path, log_bytes));
    let scrubbing = Scrubbing(Arc::clone(&limits));
    let options = connect_options(path).pragma("query_only", "ON");
    let mut connection = options.connect().await?;
    let mut handle = connection.lock_handle().await?;
    handle.set_progress_handler(steps, move || limits.may_go_on());
    drop(handle);
    let mut database = Database::Sqlite(connection);
    let checked = check_parts(&mut database.connection()).await;
    if let Err(error) = database.close().await {
        phalanx_base::debug!(%error, "failed to close a connection");
    }
    if checked.is_err() && scrubbing.0.outgrown.load(Ordering::Relaxed) {
        return Ok(None);
    }
    checked.map(Some)
}

async fn check_parts(connection: &mut Connection<'_>) -> Result<u64, StoreError> {
    let mut rows = 0;
    for build in list(connection.reborrow()).await? {
        connection.execute("BEGIN", &[]).await?;
        // The build may have been dropped meanwhile.
        let mut builds = list(connection.reborrow()).await?.into_iter();
        let build = builds.find(|now| now.id == build.id && now.state != BuildState::Dropped);
        if let Some(build) = build {
            rows += check_build(connection, &build).await?;
        }
        connection.execute("COMMIT", &[]).await?;
    }
    check_trees(connection, SCHEMA, "PRAGMA integrity_check(sqlite_schema)").await?;
    let text = "SELECT name FROM sqlite_schema WHERE type = 'table'";
    for row in connection.rows(text, &[], &[ColumnType::Text]).await? {
        let table = Fields::of(row).text()?;
        connection.execute("BEGIN", &[]).await?;
        if table_exists(connection, &table).await? {
            let text = format!("PRAGMA integrity_check({})", quoted(&table));
            check_trees(connection, &table, text).await?;
        }
        connection.execute("COMMIT", &[]).await?;
    }
    Ok(rows)
}

const SCHEMA: &str = "sqlite_schema";

async fn table_exists(connection: &mut Connection<'_>, table: &str) -> Result<bool, StoreError> {
    let text = "SELECT 1 FROM sqlite_schema WHERE type = 'table' AND name = ?";
    let types = [ColumnType::Integer];
    let found = connection.rows(text, &[table.into()], &types).await?;
    Ok(!found.is_empty())
}

#[cfg(test)]
mod tests;
