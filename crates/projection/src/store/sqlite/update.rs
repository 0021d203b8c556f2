//! Builds SQLite `UPDATE` statements that set only the changed columns.
//!
//! SQLite updates every index on an assigned column, even if the value is unchanged. One statement
//! is cached per column set and row count; once the cache is full, all columns are set. Invariant:
//! a statement sets at least the requested columns.

use std::collections::HashMap;
use std::sync::Arc;

use phalanx_actors::projection::Table;
use phalanx_actors::views::{Columns, SUM_COLUMN, quoted};

/// The row counts for which statements are prepared. Rows are batched because waking the writer after each statement
/// costs more than changing a row.
const CHUNKS: [usize; 5] = [256, 64, 16, 4, 1];

/// The maximum number of values that one statement can bind (`SQLITE_MAX_VARIABLE_NUMBER`).
pub(crate) const MAX_VARIABLES: usize = 32_766;

/// The maximum number of column sets with cached statements. Projections use few.
const MAX_COLUMN_SETS: usize = 16;

/// Pairs of a row count and the SQL statement for that many rows, with the largest count first.
pub(crate) type Texts = Vec<(usize, Arc<str>)>;

/// The cached `UPDATE` statements of one table.
#[derive(Debug)]
pub(crate) struct Updates {
    name: String,
    key: String,
    key_at: usize,
    /// The names of all columns.
    columns: Vec<String>,
    texts: HashMap<Columns, Texts>,
}

impl Updates {
    pub(crate) fn new(table: &Table, stored_as: &str) -> Self {
        Self {
            name: quoted(stored_as),
            key: quoted(&table.key),
            key_at: table.key_at(),
            columns: table.columns.iter().map(|c| quoted(&c.name)).collect(),
            texts: HashMap::new(),
        }
    }

    /// The columns to assign when `differing` have changed.
    pub(crate) fn set_for(&self, differing: Columns) -> Columns {
        if self.texts.contains_key(&differing) || self.texts.len() < MAX_COLUMN_SETS {
            differing
        } else {
            Columns::ALL
        }
    }

    /// The indexes of the assigned columns, in bind order. The checksum and key follow.
    pub(crate) fn places(&self, set: Columns) -> Vec<usize> {
        let all = 0..self.columns.len();
        all.filter(|at| *at != self.key_at && set.contains(*at))
            .collect()
    }

    /// The statements that set these columns.
    pub(crate) fn texts(&mut self, set: Columns) -> &Texts {
        let places = self.places(set);
        let Self { columns, texts, .. } = self;
        texts.entry(set).or_insert_with(|| {
            let names = places.iter().filter_map(|at| columns.get(*at));
            let sum = quoted(SUM_COLUMN);
            let names = names.chain(std::iter::once(&sum));
            let names: Vec<&str> = names.map(String::as_str).collect();
            let fits = |rows: &usize| rows * (names.len() + 1) <= MAX_VARIABLES;
            let of = |rows| (rows, statement(&self.name, &self.key, &names, rows).into());
            CHUNKS.into_iter().filter(fits).map(of).collect()
        })
    }
}

/// Builds an `UPDATE` of `rows` rows, whose parameters are each row's columns followed by its key. `OR FAIL` avoids
/// SQLite's statement journal, which is unnecessary: after an error the writer rolls back the whole transaction.
fn statement(table: &str, key: &str, columns: &[&str], rows: usize) -> String {
    let set = |(number, name): (usize, &&str)| match rows {
        1 => format!("{name} = ?"),
        _ => format!("{name} = changed.column{number}"),
    };
    let sets: Vec<String> = (1..).zip(columns).map(set).collect();
    let update = format!("UPDATE OR FAIL {table} SET {}", sets.join(", "));
    if rows == 1 {
        return format!("{update} WHERE {key} = ?");
    }
    let width = columns.len() + 1;
    let row = format!("({})", vec!["?"; width].join(", "));
    let values = vec![&*row; rows].join(", ");
    format!(
        "{update} FROM (VALUES {values}) AS changed WHERE {table}.{key} = changed.column{width}"
    )
}

#[cfg(test)]
mod tests {
    use phalanx_actors::views::{Dialect, create_table};
    use sqlx::{Connection as _, Row as _, SqliteConnection};

    use super::*;
    use crate::store::database::query;

    #[tokio::test]
    async fn every_statement_finds_its_rows_by_key() {
        // SQLite gives these names to the columns of `VALUES`.
        let table = Table::new("t", "column1").text("column1").text("column2");
        let mut connection = SqliteConnection::connect("sqlite::memory:").await.unwrap();
        for text in create_table(&table, Dialect::Sqlite, "b1_t") {
            query(text).execute(&mut connection).await.unwrap();
        }
        for (rows, text) in Updates::new(&table, "b1_t").texts(Columns::ALL) {
            let plan = query(format!("EXPLAIN QUERY PLAN {text}"));
            let plan = plan.fetch_all(&mut connection).await.unwrap();
            let steps: Vec<&str> = plan.iter().map(|step| step.get("detail")).collect();
            let is_by_key = |step: &&str| step.starts_with("SEARCH b1_t USING PRIMARY KEY");
            assert!(steps.iter().any(is_by_key), "{rows} rows: {steps:?}");
        }
    }
}
