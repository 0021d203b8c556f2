//! Runs an application's own `SELECT` over the views.
//!
//! A `WITH` clause is prepended to map each table name to the table that currently serves queries. The database also
//! has `CREATE VIEW` aliases for external tools, but in PostgreSQL those switch to rebuilt tables only after a delay,
//! so they are not used here.
//!
//! Invariant: the statement reads one snapshot, in which all of its views have reached the requested positions.

mod fetch;
mod rows;
mod statement;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use phalanx_actors::projection::{ColumnKind, ROW_COLUMN, TERM_COLUMN, terms_table};
use phalanx_actors::views::quoted;
use serde::{Deserialize, Serialize};

use self::fetch::{FetchError, fetch};
pub use self::rows::{SqlRows, SqlValue};
use self::statement::Statement;
use super::held_back::Reach;
use super::report::require_whole;
use super::snapshot::Builds;
use super::views::{Freshness, Views};
use crate::state::build::Build;
use crate::state::entry::Entry;
use crate::state::error::ViewError;
use crate::store::sql::shown_columns;

/// A statement and the values of its placeholders. It travels between nodes as JSON.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SqlQuery {
    pub text: String,
    pub values: Vec<SqlValue>,
    /// Whether the statement may run on views that have parked events.
    #[serde(default)]
    pub allows_parked: bool,
}

impl SqlQuery {
    /// Whether `view` appears as a word in the statement.
    pub fn names(&self, view: &str) -> bool {
        Statement::scan(&self.text).is_ok_and(|statement| statement.words().contains(view))
    }

    /// Whether the statement may read a table of this view.
    pub fn mentions(&self, view: &str) -> bool {
        let belongs = |word: &String| {
            let rest = word.strip_prefix(view);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
        };
        Statement::scan(&self.text).is_ok_and(|statement| statement.words().iter().any(belongs))
    }
}

impl Views {
    /// Runs an application's `SELECT` and returns all of its rows. Dropping the future stops the statement.
    #[doc(hidden)]
    pub async fn sql(&self, query: &SqlQuery, fresh: &Freshness) -> Result<SqlRows, ViewError> {
        let statement = Statement::scan(&query.text).map_err(refused)?;
        let (body, values) = statement
            .render(self.dialect(), &query.values)
            .map_err(refused)?;
        let words = statement.words();
        let entries = self.named(&words)?;
        let deadlines = self.deadlines(fresh);
        let mut session = Box::pin(self.session(&entries, fresh, &deadlines)).await?;
        // A result has no lag that could tell of missing rows.
        require_whole(&entries)?;
        let (reader, builds) = (&mut session.reader, &session.builds);
        for (build, reached) in builds.with_letters() {
            let held = self.held_back(reader.connection(), build, reached, Reach::default());
            let held = Box::pin(held).await?.misleads_if(!query.allows_parked);
            (session.set_aside).map_or(Ok(()), |it| it.refuse(held, builds.lag(self) + held))?;
            held.refuse_misleading(builds.lag(self) + held)?;
        }
        let tables = self.definitions(builds, &words);
        let text = format!("WITH {tables} SELECT * FROM ({body}) AS result");

        // SQLite would otherwise sort a join of any size in memory.
        if !self.is_shared() {
            Box::pin(self.run(reader.connection(), "PRAGMA temp_store = FILE")).await?;
        }
        let fetched = Box::pin(fetch(reader.connection(), text, &values, builds)).await;
        let rows = fetched.map_err(|error| match error {
            FetchError::Store(error) => self.store_error(error),
            error => refused(error),
        })?;
        if !self.is_shared() {
            Box::pin(self.run(reader.connection(), "PRAGMA temp_store = MEMORY")).await?;
        }
        session.reader.finish();
        Ok(rows)
    }

    /// The views that have a table whose name is in `words`. Fails if there are none.
    fn named(&self, words: &BTreeSet<String>) -> Result<Vec<Arc<Entry>>, ViewError> {
        let is_named = |entry: &&Arc<Entry>| !self.sql_tables(&entry.live(), words).is_empty();
        let entries = self.0.entries.all();
        let named: Vec<Arc<Entry>> = entries.iter().filter(is_named).cloned().collect();
        if named.is_empty() {
            let known: Vec<&str> = entries.iter().map(|it| it.name).collect();
            let known = known.join(", ");
            return Err(refused(format!(
                "the statement does not refer to any view; the available views are: {known}"
            )));
        }
        Ok(named)
    }

    /// Builds the common table expressions for the `WITH` clause. Both databases inline them, so queries can still use
    /// indexes.
    fn definitions(&self, builds: &Builds, words: &BTreeSet<String>) -> String {
        let sources = builds
            .iter()
            .flat_map(|build| self.sql_tables(build, words));
        let define = |(name, select): (String, String)| {
            format!("{} AS NOT MATERIALIZED ({select})", quoted(&name))
        };
        sources.map(define).collect::<Vec<String>>().join(", ")
    }

    /// Returns the name and `SELECT` of each table of `build` that appears in `words`. The main table is named `VIEW`,
    /// a private table `VIEW_TABLE`, and a list column's items `VIEW_COLUMN`. If such a name is also another view's
    /// name, it refers to that view.
    fn sql_tables(&self, build: &Build, words: &BTreeSet<String>) -> Vec<(String, String)> {
        let (Some(view), [_, others @ ..]) = (build.view(), &*build.tables) else {
            return Vec::new();
        };
        let mut sources = Vec::new();
        let mut add = |name: String, columns: &dyn Fn() -> String, table: &str| {
            let is_taken = name != build.name && self.0.entries.get(&name).is_some();
            if words.contains(&name) && !is_taken {
                let select = format!(
                    "SELECT {} FROM {}",
                    columns(),
                    quoted(&build.stored_as(table))
                );
                sources.push((name, select));
            }
        };
        add(build.name.clone(), &|| shown_columns(view), &view.name);
        // Skip the side tables that Phalanx derives, such as search indexes. Their names start with `_`.
        for table in others.iter().filter(|table| !table.name.starts_with('_')) {
            add(
                format!("{}_{}", build.name, table.name),
                &|| shown_columns(table),
                &table.name,
            );
        }
        let [row, key, term] = [ROW_COLUMN, &*view.key, TERM_COLUMN].map(quoted);
        let items = || format!("{row} AS {key}, {term} AS item");
        for column in view
            .shown()
            .filter(|it| view.kind(&it.name) == ColumnKind::List)
        {
            add(
                format!("{}_{}", build.name, column.name),
                &items,
                &terms_table(&column.name),
            );
        }
        sources
    }
}

fn refused(reason: impl Display) -> ViewError {
    ViewError::Query {
        parameter: "sql".to_owned(),
        reason: reason.to_string(),
    }
}
