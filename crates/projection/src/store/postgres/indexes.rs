//! Drops a PostgreSQL index when a row is too long for it.
//!
//! A PostgreSQL B-tree entry is limited to about a third of a page, and a row whose indexed columns exceed that cannot
//! be stored. SQLite has no such limit. One long text would thus block all later events. So the index is dropped in
//! the transaction that stores the row, and queries then sort without it. A rebuild recreates the index if no such row
//! remains.
//!
//! The primary key's index cannot be dropped, so an event that produces too long a key is dead-lettered before it gets
//! here. An open transaction that has read the table blocks the drop. Until it ends, nothing can be stored, and the
//! error says why.
//!
//! Invariant: every row sent to the server fits every existing index.

use phalanx_actors::projection::{ColumnType, Table, Value};
use phalanx_actors::views::{index_name, quoted};
use sqlx::AssertSqlSafe;
use sqlx::postgres::PgConnection;

use super::stored_text_bytes;
use crate::state::error::StoreError;
use crate::store::database::answered;

/// The maximum size of an index entry. PostgreSQL's limit is 2704 including overhead, on all versions.
pub(crate) const MAX_BYTES: usize = 2600;

/// The bytes counted for a non-text value, including alignment, and as the overhead of a text value.
const NUMBER_BYTES: usize = 16;

/// How long dropping an index waits for the table lock. It is short, because new readers are blocked during the wait.
/// But it exceeds `deadlock_timeout` (one second), so that PostgreSQL has time to cancel an autovacuum that holds the
/// lock.
const LOCK_TIMEOUT_MS: u32 = 2_000;

/// The indexes of a table, against which the size of each row is checked.
#[derive(Debug)]
pub(crate) struct Indexes(Vec<Index>);

#[derive(Debug)]
struct Index {
    name: String,
    /// Column numbers in the table.
    columns: Vec<usize>,
}

impl Indexes {
    pub(crate) fn new(table: &Table, stored_as: &str) -> Self {
        let place = |name: &str| table.columns.iter().position(|column| column.name == name);
        let has_text = |columns: &Vec<usize>| {
            let mut columns = columns.iter().filter_map(|at| table.columns.get(*at));
            columns.any(|column| column.column_type == ColumnType::Text)
        };
        let indexes = (1..).zip(table.sql_indexes()).map(|(number, names)| Index {
            name: index_name(stored_as, number),
            // Always count the key's size. The key is the last column of every index, except for indexes created by
            // an earlier release.
            columns: (names.iter().filter(|name| **name != table.key))
                .chain([&table.key])
                .filter_map(|name| place(name))
                .collect(),
        });
        Self(indexes.filter(|index| has_text(&index.columns)).collect())
    }

    /// Drops each index that one of `rows` is too long for, in the connection's open transaction.
    pub(crate) async fn drop_outgrown(
        &mut self,
        connection: &mut PgConnection,
        rows: &[&[Value]],
    ) -> Result<(), StoreError> {
        let (fitting, outgrown) = std::mem::take(&mut self.0)
            .into_iter()
            .partition(|index| rows.iter().all(|row| index.bytes_of(row) <= MAX_BYTES));
        self.0 = fitting;
        for Index { name, .. } in outgrown {
            let drop = format!("DROP INDEX IF EXISTS {}", quoted(&name));
            let text = format!("SET LOCAL lock_timeout = {LOCK_TIMEOUT_MS}; {drop}");
            let done = sqlx::raw_sql(AssertSqlSafe(text)).execute(&mut *connection);
            let done = Box::pin(answered(done)).await;
            done.map_err(|error| explained(error, &name))?;
            phalanx_base::warn!(
                index = name,
                "dropping an index because a row's text is too long for it"
            );
        }
        Ok(())
    }
}

/// Explains a lock timeout caused by other transactions.
fn explained(error: sqlx::Error, index: &str) -> StoreError {
    let cause = error.as_database_error();
    if cause.is_none_or(|cause| cause.code().as_deref() != Some("55P03")) {
        return error.into();
    }
    StoreError::Away(format!(
        "a row's text is too long for the index {index}, so the index is being dropped; the drop must wait for open \
         transactions on its table to finish"
    ))
}

impl Index {
    fn bytes_of(&self, row: &[Value]) -> usize {
        let bytes = |at: &usize| match row.get(*at) {
            Some(Value::Text(text)) => stored_text_bytes(text) + NUMBER_BYTES,
            _ => NUMBER_BYTES,
        };
        self.columns.iter().map(bytes).sum()
    }
}
