//! The filters `[has]` and `[search]`, which look terms up in a column's side table.
//!
//! A search is split into words as the stored text was, and each word is bound. It has no syntax.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_actors::projection::{
    ColumnKind, ROW_COLUMN, TERM_COLUMN, Table, Value, quoted, terms_table,
};

use super::{filtered_column, refused};
use crate::state::build::{BuildId, stored_as};
use crate::state::error::ViewError;
use crate::store::sql::placeholders;
use crate::store::terms::search_terms;

/// Items and words of one query, at most. Each costs a range of an index.
const MAX_TERMS: usize = 256;
/// Up to this many get a subquery each, so that the planner can start with the rarest. More would be slow to plan.
const MAX_SUBQUERIES: usize = 32;

/// What a row must have, all of it. Its `Debug` text goes into cursors.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Terms {
    /// Column and term.
    required: BTreeSet<(String, Value)>,
    /// Whether a search has only signs, which no row has as a word.
    is_unmatchable: bool,
}

impl Terms {
    /// Takes a parameter if it is one of these filters, which may be repeated.
    pub(super) fn add(
        &mut self,
        table: &Table,
        name: &str,
        value: &str,
    ) -> Result<bool, ViewError> {
        let (column, terms) = if let Some(column) = name.strip_suffix("[has]") {
            filtered_column(table, name, column)?;
            if table.kind(column) != ColumnKind::List {
                return Err(refused(name, format!("`{column}` is not a list column")));
            }
            (column, BTreeSet::from([value.to_string()]))
        } else if let Some(column) = name.strip_suffix("[search]") {
            filtered_column(table, name, column)?;
            if !table.is_searchable(column) {
                return Err(refused(
                    name,
                    format!("`{column}` is not declared searchable"),
                ));
            }
            let words = search_terms(value);
            // An empty search box filters nothing.
            self.is_unmatchable |= words.is_empty() && !value.trim().is_empty();
            (column, words)
        } else {
            return Ok(false);
        };
        for term in terms {
            self.required.insert((column.to_owned(), term.into()));
        }
        if self.required.len() > MAX_TERMS {
            let reason = format!(
                "a query takes at most {MAX_TERMS} list items, search words and pairs of characters"
            );
            return Err(refused(name, reason));
        }
        Ok(true)
    }

    /// As SQL conditions. Their values are appended to `bound`.
    pub(super) fn sql<'a>(
        &'a self,
        table: &Table,
        build: BuildId,
        bound: &mut Vec<&'a Value>,
    ) -> Vec<String> {
        if self.is_unmatchable {
            return vec!["FALSE".to_owned()];
        }
        let mut by_column: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
        for (column, value) in &self.required {
            by_column.entry(column.as_str()).or_default().push(value);
        }
        let mut conditions = Vec::new();
        for (column, values) in by_column {
            let side = stored_as(build, &terms_table(column));
            let [key, row, side, term] =
                [&*table.key, ROW_COLUMN, side.as_str(), TERM_COLUMN].map(quoted);
            let lookup = format!("{key} IN (SELECT {row} FROM {side} WHERE {term}");
            let count = values.len();
            if self.required.len() <= MAX_SUBQUERIES {
                conditions.extend(std::iter::repeat_n(format!("{lookup} = ?)"), count));
            } else {
                // A row has each of its terms once.
                let places = placeholders(count);
                conditions.push(format!(
                    "{lookup} IN ({places}) GROUP BY {row} HAVING count(*) = {count})"
                ));
            }
            bound.extend(values);
        }
        conditions
    }
}
