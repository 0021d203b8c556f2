//! Uses a live query's key and equality filters to decide which row changes can affect its result.
//!
//! Invariant: a query may be rerun needlessly, but a change that affects it is never missed.

use std::collections::BTreeSet;
use std::hash::{Hash as _, Hasher as _};

use phalanx_actors::projection::{ColumnKind, Table, Value};
use phalanx_actors::views::owner_of;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use super::LiveQuery;
use crate::query::report::{ReportKind, filtered_link};
use crate::query::row_filter::{RowFilter, list_items};
use crate::query::selection::{Selection, column_at, parse_key, parse_value};
use crate::query::views::{Views, view_table};
use crate::state::changes::Noted;
use crate::state::error::ViewError;

/// The hash of a column together with one of its values or list items. Two terms are comparable only if the same
/// process computed them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Term(u64);

impl Term {
    /// A wildcard that matches every changed row.
    pub(super) const ANY: Self = Self(0);

    pub(super) fn of_aggregate(id: &str) -> Self {
        Self(xxh3_64(id.as_bytes()))
    }
}

/// Describes the rows that can affect a live query. Such a row matches at least one `Term` (a hashed column value) in
/// each list. The default has no lists, so every row matches.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interest(Vec<Vec<Term>>);

impl Interest {
    pub fn is_broad(&self) -> bool {
        self.0.is_empty()
    }

    /// The terms to index this query by. Every change that [matches](Self::matches) has at least one of them.
    pub fn index_terms(&self) -> &[Term] {
        self.0.first().map_or(&[Term::ANY], Vec::as_slice)
    }

    pub fn matches(&self, changed: &BTreeSet<Term>) -> bool {
        (self.0.iter()).all(|terms| terms.iter().any(|term| changed.contains(term)))
    }
}

/// Column-value pairs, one of which a row must match.
type Alternatives = Vec<(usize, Value)>;

impl Views {
    /// Computes a query's `Interest`, and starts tracking changes to its filter columns.
    pub(super) fn register_interest(&self, query: &LiveQuery) -> Result<Interest, ViewError> {
        if let (Some(key), Some(_)) = (&query.key, self.0.on_demand.get(&query.view)) {
            return Ok(Interest(vec![vec![Term::of_aggregate(owner_of(key))]]));
        }
        let build = self.entry(&query.view)?.live();
        let table = view_table(&build)?;
        let conditions = conditions(table, query);
        let columns = conditions.iter().flatten().map(|(column, _)| *column);
        let columns: Vec<usize> = columns.filter(|it| *it != table.key_at()).collect();
        build.changes.track(&columns);
        let term = |(column, value): &(usize, Value)| self.term(*column, value);
        let terms = conditions.iter().map(|it| it.iter().map(term).collect());
        Ok(Interest(terms.collect()))
    }

    /// Returns the terms for the changed rows: their keys, and the old and new values of their `tracked` columns.
    /// Returns `None` if any of those values was not recorded.
    pub(super) fn changed_terms(
        &self,
        table: &Table,
        rows: &[Noted],
        tracked: &[usize],
    ) -> Option<BTreeSet<Term>> {
        let mut terms = BTreeSet::new();
        for row in rows {
            terms.extend([Term::ANY, self.term(table.key_at(), &row.key)]);
            for &column in tracked {
                let transition = row.transition(column)?;
                for value in [&transition.before, &transition.after] {
                    if is_list(table, column) {
                        let items = list_items(value);
                        terms.extend(items.iter().map(|it| self.term(column, &it.into())));
                    } else {
                        terms.insert(self.term(column, value));
                    }
                }
            }
        }
        Some(terms)
    }

    fn term(&self, column: usize, value: &Value) -> Term {
        let mut hasher = Xxh3Default::new();
        (column, self.as_stored(value.clone())).hash(&mut hasher);
        Term(hasher.finish())
    }
}

fn conditions(table: &Table, query: &LiveQuery) -> Vec<Alternatives> {
    if let Some(key) = &query.key {
        let key = parse_key(table, key).map(|key| (table.key_at(), key));
        return vec![Vec::from_iter(key)];
    }
    let mut filters = query.pairs.clone();
    filters.retain(|pair| {
        ReportKind::of(std::slice::from_ref(pair)).is_none()
            && filtered_link(&pair.0).is_none()
            && !matches!(&*pair.0, "sort" | "limit" | "cursor")
    });
    // Ignore an invalid query here. The error is reported when the query runs.
    let Ok(selection) = Selection::parse(table, 0, &filters) else {
        return Vec::new();
    };
    let items = filters.iter().filter_map(|(name, item)| {
        let column = column_at(table, name.strip_suffix("[has]")?)?;
        Some(vec![(column, Value::from(&**item))])
    });
    let granted = query.rows.as_ref().and_then(|it| granted(table, it));
    selection.equalities().chain(items).chain(granted).collect()
}

/// The column values that `filter` permits. `None` if the filter matches by prefix, or has a column or value that is
/// invalid for the table.
fn granted(table: &Table, filter: &RowFilter) -> Option<Alternatives> {
    let mut alternatives = Vec::new();
    for filter in &filter.0 {
        let column = column_at(table, &filter.column).filter(|_| filter.prefixes.is_empty())?;
        for text in &filter.values {
            let value = match is_list(table, column) {
                true => Value::from(text),
                false => parse_value(table, column, &filter.column, text).ok()?,
            };
            alternatives.push((column, value));
        }
    }
    Some(alternatives)
}

fn is_list(table: &Table, column: usize) -> bool {
    (table.columns.get(column)).is_some_and(|it| table.kind(&it.name) == ColumnKind::List)
}
