//! Checks a whole read-model file for corruption, without repairing anything.
//!
//! It reads one snapshot on its own connection, so the writer can continue. SQLite checks the
//! trees, indexes and value types; row checksums show that each row is as written; commit digests
//! show that all rows and offsets belong to the same commit. The WAL cannot be reset meanwhile;
//! `disk_quota.rs` bounds its growth.
//!
//! `scrubber.rs` does the same incrementally while the file is in use.

use std::path::Path;
use std::sync::Arc;

use phalanx_actors::projection::{ColumnType, Table};
use phalanx_actors::views::{Dialect, quoted};
use sqlx::ConnectOptions as _;

use super::checksums::{RowChecksums, TableDigest};
use super::commit_digest;
use super::file::connect_options;
use crate::state::build::stored_as;
use crate::state::error::StoreError;
use crate::state::stored::{BuildState, StoredBuild};
use crate::store::database::{Connection, Database};
use crate::store::fields::Fields;
use crate::store::sql::{read_columns, read_types};
use crate::store::{dead_letters, list};

/// Checks a file and returns its row count.
///
/// # Errors
/// If the file is corrupt or unreadable.
pub(crate) async fn check(path: &Path) -> Result<u64, StoreError> {
    let options = connect_options(path).pragma("query_only", "ON");
    let mut database = Database::Sqlite(options.connect().await?);
    let checked = check_all(&mut database.connection()).await;
    if let Err(error) = database.close().await {
        phalanx_base::debug!(%error, "failed to close a connection");
    }
    checked
}

async fn check_all(connection: &mut Connection<'_>) -> Result<u64, StoreError> {
    connection.execute("BEGIN", &[]).await?;
    let mut rows = 0;
    for build in list(connection.reborrow()).await? {
        // Skip dropped view builds, whose tables may already be partly deleted.
        if build.state != BuildState::Dropped {
            rows += check_build(connection, &build).await?;
        }
    }
    check_trees(connection, "(the file)", "PRAGMA integrity_check(1)").await?;
    connection.execute("COMMIT", &[]).await?;
    Ok(rows)
}

/// Runs SQLite's check of trees, indexes and types.
pub(crate) async fn check_trees(
    connection: &mut Connection<'_>,
    of: &str,
    text: impl Into<Arc<str>>,
) -> Result<(), StoreError> {
    // SQLite returns one row per problem, or a single "ok".
    let found = connection.rows(text, &[], &[ColumnType::Text]).await?;
    let found = found.into_iter().next().unwrap_or_default();
    let found = Fields::of(found).text()?;
    if found == "ok" {
        return Ok(());
    }
    Err(StoreError::Damaged {
        table: of.to_owned(),
        what: found,
    })
}

/// Verifies a build's rows and dead letters against its commit digest, and returns the row count.
pub(crate) async fn check_build(
    connection: &mut Connection<'_>,
    build: &StoredBuild,
) -> Result<u64, StoreError> {
    let sealed = commit_digest::open(connection, build.id).await?;
    let mut tally = TableDigest::default();
    for table in &build.tables {
        let stored_as = stored_as(build.id, &table.name);
        check_table(connection, table, &stored_as, &mut tally).await?;
    }
    let letters = dead_letters::digest(connection.reborrow(), build.id, &mut |_| {}).await?;
    if tally == sealed.rows && letters.sum == sealed.letters {
        return Ok(tally.rows);
    }
    Err(StoreError::Build {
        build: build.id,
        reason: format!(
            "the view's {} rows and {} dead letters do not match the checksums stored by the last commit",
            tally.rows, letters.rows
        ),
    })
}

async fn check_table(
    connection: &mut Connection<'_>,
    table: &Table,
    stored_as: &str,
    tally: &mut TableDigest,
) -> Result<(), StoreError> {
    let sums = RowChecksums::new(stored_as, table.key_at());
    let columns = read_columns(table, Dialect::Sqlite);
    let text = format!("SELECT {columns} FROM {}", quoted(stored_as));
    let types = read_types(table, Dialect::Sqlite);
    let mut damage = None;
    let mut take = |row| match sums.open(row) {
        Ok((_, sum)) => {
            tally.add(sum);
            true
        }
        Err(error) => {
            damage = Some(error);
            false
        }
    };
    connection.each(text, &[], &types, &mut take).await?;
    damage.map_or(Ok(()), Err)
}
