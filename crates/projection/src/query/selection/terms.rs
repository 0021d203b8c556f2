//! The filters `[has]`, `[lacks]`, `[search]` and `[match]`. They look up *terms* (list items or words) in a side
//! table, which indexes the terms of one column.
//!
//! Search text is split into words in the same way as stored text, and each word becomes a bound SQL parameter. There
//! are no search operators.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use phalanx_actors::projection::{ColumnKind, ROW_COLUMN, TERM_COLUMN, Table, Value, terms_table};
use phalanx_actors::views::quoted;

use super::words::{MAX_WORDS, Word};
use super::{filtered_column, refused};
use crate::state::build::{BuildId, stored_as};
use crate::state::error::ViewError;
use crate::store::sql::placeholders;
use crate::store::terms::search_terms;

/// The maximum list items and words per query. Each costs an index range scan.
const MAX_TERMS: usize = 256;
/// Up to this many terms get a subquery each, so that a query can start with the rarest term. More subqueries would
/// be slow to plan, so beyond this the terms of a column share one.
const MAX_SUBQUERIES: usize = 32;

/// List and search conditions, all of which a row must meet.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Terms {
    /// The (column, term) pairs that a row must contain.
    required: BTreeSet<(String, Value)>,
    /// Whether a search has only punctuation, and so matches no row.
    is_unmatchable: bool,
    /// For each list column, the items that it must not contain.
    lacking: BTreeMap<String, BTreeSet<Value>>,
    pub(super) words: Vec<Word>,
    /// Whether each spelling of a word gets its own `SELECT`. With `OR`, SQLite looks up every entry in the table, and
    /// takes ten times as long. With a union, PostgreSQL misjudges the number of rows.
    pub(super) spellings_as_union: bool,
    /// If set, only this required term's rows are listed, and the other terms are looked up in each of those.
    rarest: Option<(String, Value)>,
}

/// This output is hashed into cursors, so for a given query it must not change between releases.
impl fmt::Debug for Terms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = f.debug_struct("Terms");
        text.field("required", &self.required)
            .field("is_unmatchable", &self.is_unmatchable);
        if !self.lacking.is_empty() || !self.words.is_empty() {
            text.field("lacking", &self.lacking)
                .field("words", &self.words);
        }
        text.finish()
    }
}

impl Terms {
    /// Parses a list or search filter, which may be repeated. Returns `false` for any other parameter.
    pub(super) fn add(
        &mut self,
        table: &Table,
        name: &str,
        value: &str,
    ) -> Result<bool, ViewError> {
        let Some((column, operator)) = name.strip_suffix(']').and_then(|it| it.split_once('['))
        else {
            return Ok(false);
        };
        let terms: Vec<String> = match operator {
            "has" | "lacks" => {
                filtered_column(table, name, column)?;
                if table.kind(column) != ColumnKind::List {
                    return Err(refused(name, format!("`{column}` is not a list column")));
                }
                vec![value.to_owned()]
            }
            "search" | "match" => {
                filtered_column(table, name, column)?;
                if !table.is_searchable(column) {
                    return Err(refused(
                        name,
                        format!("`{column}` is not declared searchable"),
                    ));
                }
                search_terms(value)
            }
            _ => return Ok(false),
        };
        // Blank search text matches every row, but text with only punctuation matches none.
        self.is_unmatchable |= terms.is_empty() && !value.trim().is_empty();
        for (number, term) in (1..).zip(&terms) {
            if operator == "match" {
                self.words
                    .push(Word::new(column, term, number == terms.len()));
            } else if operator == "lacks" {
                self.lacking
                    .entry(column.to_owned())
                    .or_default()
                    .insert(term.into());
            } else {
                self.required.insert((column.to_owned(), term.into()));
            }
        }
        if self.words.len() > MAX_WORDS {
            let reason = format!(
                "`[match]` takes at most {MAX_WORDS} words (or character pairs, in scripts without spaces)"
            );
            return Err(refused(name, reason));
        }
        if self.required.len() + self.lacking.values().flatten().count() > MAX_TERMS {
            let reason = format!(
                "a query takes at most {MAX_TERMS} list items and search words (or character pairs, in scripts without spaces)"
            );
            return Err(refused(name, reason));
        }
        Ok(true)
    }

    /// Whether a row without any list items or words meets the conditions.
    pub(super) fn accepts_no_terms(&self) -> bool {
        !self.is_unmatchable && self.required.is_empty() && self.words.is_empty()
    }

    /// The ways to start with one of several required terms, each with the SQL that counts that term's rows. The caller
    /// binds the limit last.
    pub(super) fn starts(&self, build: BuildId) -> Vec<(Self, String, &Value)> {
        if !(2..=MAX_SUBQUERIES).contains(&self.required.len()) {
            return Vec::new();
        }
        let starts = self.required.iter().map(|pair| {
            let (side, term) = (
                quoted(&stored_as(build, &terms_table(&pair.0))),
                quoted(TERM_COLUMN),
            );
            let count =
                format!("SELECT count(*) FROM (SELECT 1 FROM {side} WHERE {term} = ? LIMIT ? + 0)");
            let rarest = Some(pair.clone());
            (
                Self {
                    rarest,
                    ..self.clone()
                },
                count,
                &pair.1,
            )
        });
        starts.collect()
    }

    /// Renders the filters as SQL conditions, and appends their parameters to `bound`.
    pub(super) fn sql<'a>(
        &'a self,
        table: &Table,
        build: BuildId,
        bound: &mut Vec<&'a Value>,
    ) -> Vec<String> {
        if *self == Self::default() {
            return Vec::new();
        }
        if self.is_unmatchable {
            return vec!["FALSE".to_owned()];
        }
        let mut by_column: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
        for (column, value) in &self.required {
            by_column.entry(column.as_str()).or_default().push(value);
        }
        let mut conditions = Vec::new();
        let [key, row, term] = [&*table.key, ROW_COLUMN, TERM_COLUMN].map(quoted);
        let side_of = |column: &str| quoted(&stored_as(build, &terms_table(column)));
        for word in &self.words {
            let select = format!("SELECT {row} FROM {} WHERE", side_of(&word.column));
            let rows = word.sql(&select, self.spellings_as_union, bound);
            conditions.push(format!("{key} IN ({rows})"));
        }
        let view = quoted(&stored_as(build, &table.name));
        for (column, items) in &self.lacking {
            let (side, places) = (side_of(column), placeholders(items.len()));
            conditions.push(format!("NOT EXISTS (SELECT 1 FROM {side} WHERE {row} = {view}.{key} AND {term} IN ({places}))"));
            bound.extend(items);
        }
        for (column, values) in by_column {
            let side = side_of(column);
            let lookup = format!("{key} IN (SELECT {row} FROM {side} WHERE {term}");
            let count = values.len();
            if self.required.len() <= MAX_SUBQUERIES {
                conditions.extend(values.iter().map(|value| match &self.rarest {
                    Some(rarest) if (&*rarest.0, &rarest.1) != (column, *value) => {
                        format!("EXISTS (SELECT 1 FROM {side} WHERE {row} = {view}.{key} AND {term} = ?)")
                    }
                    _ => format!("{lookup} = ?)"),
                }));
            } else {
                // A term is stored at most once per row, so counting the matches shows whether a row has all terms.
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
