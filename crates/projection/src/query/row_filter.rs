//! Limits a reader to some rows of a view, whatever its query says.
//!
//! Invariant: pages (in SQL) and change streams (in memory) accept the same rows. A value matches only as its canonical
//! text, which is the one that an answer shows.

use std::collections::BTreeSet;

use phalanx_actors::projection::{
    ColumnKind, ROW_COLUMN, TERM_COLUMN, Table, Value, float_from_stored, terms_table,
};
use phalanx_actors::views::quoted;
use serde::{Deserialize, Serialize};

use super::selection::{column_at, is_text, parse_value};
use crate::state::build::{BuildId, stored_as};
use crate::state::changes::{Noted, Visibility};
use crate::state::error::ViewError;
use crate::store::sql::placeholders;

/// Accepts the rows that match any of these column filters. Sent between nodes as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowFilter(pub Vec<ColumnFilter>);

/// Matches the rows in which `column` equals one of `values` or starts with one of `prefixes`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ColumnFilter {
    pub column: String,
    /// The values, each as its canonical text.
    pub values: Vec<String>,
    pub prefixes: Vec<String>,
    /// Whether the column is a list, in which case a row matches if any item does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_list: bool,
}

/// A [`RowFilter`] for the columns of one table. The default accepts no row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Predicate(Vec<Condition>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Condition {
    column: usize,
    is_key: bool,
    is_list: bool,
    values: BTreeSet<Value>,
    /// Each prefix with its exclusive upper bound. A range is equivalent to the prefix because SQLite and PostgreSQL
    /// both compare the text bytewise.
    ranges: Vec<(Value, Option<Value>)>,
}

/// The keys that one filter accepts.
#[derive(Debug, Default)]
pub(super) struct Keys {
    pub(super) values: Vec<Value>,
    pub(super) prefixes: Vec<Value>,
}

impl RowFilter {
    /// Resolves the filter against `table`. A missing or hidden column matches no row, and neither does a text that is
    /// not canonical for its column.
    pub(crate) fn predicate(&self, table: &Table) -> Predicate {
        let conditions = self.0.iter().filter_map(|filter| filter.condition(table));
        Predicate(conditions.collect())
    }

    /// [`Self::predicate`] after [`Self::require_column`].
    pub(crate) fn resolve(&self, table: &Table) -> Result<Predicate, ViewError> {
        self.require_column(table)?;
        Ok(self.predicate(table))
    }

    /// Fails if `table` shows none of the filter's columns, lest the reader take an empty answer for the truth.
    pub(crate) fn require_column(&self, table: &Table) -> Result<(), ViewError> {
        let is_shown = |it: &ColumnFilter| column_at(table, &it.column).is_some();
        match self.0.first() {
            Some(ColumnFilter { column, .. }) if !self.0.iter().any(is_shown) => {
                Err(ViewError::Away {
                    reason: format!(
                        "the caller's permission is on the column `{column}`, which the present rows of `{}` do not \
                         show; a rebuild or a deployment may be under way",
                        table.name
                    ),
                })
            }
            _ => Ok(()),
        }
    }
}

/// The value of a column whose canonical text is `text`. So `007` gives no integer, although a query may spell 7 so.
fn canonical_value(table: &Table, column: usize, text: &str) -> Option<Value> {
    let name = &table.columns.get(column)?.name;
    let value = parse_value(table, column, name, text).ok()?;
    let canonical = match &value {
        Value::Integer(stored) if table.kind(name) == ColumnKind::Float => {
            serde_json::to_string(&float_from_stored(*stored)).ok()?
        }
        Value::Integer(number) => number.to_string(),
        Value::Time(time) => time.to_string(),
        Value::Text(_) | Value::Boolean(_) | Value::Null => return Some(value),
    };
    (canonical == text).then_some(value)
}

impl ColumnFilter {
    /// Drops the values and prefixes that cannot match a value of the column's type. What remains can be compared as
    /// text, and means the same to a member of protocol 11.
    #[must_use]
    pub fn fitted_to(mut self, table: &Table) -> Self {
        if let Some(column) = column_at(table, &self.column)
            && !self.is_list
            && !table
                .columns
                .get(column)
                .is_some_and(|it| is_text(table, it))
        {
            self.prefixes.clear();
            self.values
                .retain(|text| canonical_value(table, column, text).is_some());
        }
        self
    }

    /// Whether `text` is one of the values, or begins with one of the prefixes.
    #[must_use]
    pub fn contains(&self, text: &str) -> bool {
        self.values.iter().any(|value| value == text)
            || self.prefixes.iter().any(|prefix| text.starts_with(prefix))
    }

    fn condition(&self, table: &Table) -> Option<Condition> {
        let column = column_at(table, &self.column)?;
        let is_list = self.is_list && table.kind(&self.column) == ColumnKind::List;
        let is_text = is_list || is_text(table, table.columns.get(column)?);
        let values = self.values.iter();
        let values = values.filter_map(|text| match is_list {
            true => Some(Value::from(text)),
            false => canonical_value(table, column, text),
        });
        let prefixes = self.prefixes.iter().filter(|_| is_text);
        let ranges = prefixes.map(|text| (Value::from(text), upper_bound(text).map(Value::from)));
        Some(Condition {
            column,
            is_key: column == table.key_at(),
            is_list,
            values: values.collect(),
            ranges: ranges.collect(),
        })
    }
}

/// The items of a list column's value.
pub(super) fn list_items(list: &Value) -> Vec<String> {
    match list {
        Value::Text(json) => serde_json::from_str(json).unwrap_or_default(),
        _ => Vec::new(),
    }
}

impl Condition {
    fn accepts(&self, value: &Value) -> bool {
        match self.is_list {
            true => list_items(value).iter().any(|it| self.matches(&it.into())),
            false => self.matches(value),
        }
    }

    fn matches(&self, value: &Value) -> bool {
        self.values.contains(value)
            || (self.ranges.iter())
                .any(|(from, to)| value >= from && to.as_ref().is_none_or(|to| value < to))
    }
}

impl Predicate {
    /// Renders the predicate as an SQL expression, and appends its parameters to `bound`.
    pub(crate) fn sql<'a>(
        &'a self,
        table: &Table,
        build: BuildId,
        bound: &mut Vec<&'a Value>,
    ) -> String {
        let mut terms = Vec::new();
        for condition in &self.0 {
            let Some(column) = table.columns.get(condition.column) else {
                continue;
            };
            let first = terms.len();
            let name = quoted(if condition.is_list {
                TERM_COLUMN
            } else {
                &column.name
            });
            if !condition.values.is_empty() {
                let places = placeholders(condition.values.len());
                terms.push(format!("{name} IN ({places})"));
                bound.extend(&condition.values);
            }
            for (from, to) in &condition.ranges {
                terms.push(match to {
                    Some(_) => format!("({name} >= ? AND {name} < ?)"),
                    None => format!("{name} >= ?"),
                });
                bound.push(from);
                bound.extend(to.as_ref());
            }
            if condition.is_list {
                let [key, row, side] = [
                    &*table.key,
                    ROW_COLUMN,
                    &stored_as(build, &terms_table(&column.name)),
                ]
                .map(quoted);
                let items = any_of(&terms.split_off(first));
                terms.push(format!("{key} IN (SELECT {row} FROM {side} WHERE {items})"));
            }
        }
        any_of(&terms)
    }

    /// The column, if the predicate is one set of its values (`false`) or one range of it (`true`).
    pub(super) fn index_filter(&self) -> Option<(usize, bool)> {
        let [only] = self.0.as_slice() else {
            return None;
        };
        match (only.is_list, only.values.len(), only.ranges.len()) {
            (false, 1.., 0) => Some((only.column, false)),
            (false, 0, 1) => Some((only.column, true)),
            _ => None,
        }
    }

    /// Whether a reader may see this row.
    pub(super) fn accepts(&self, row: &[Value]) -> bool {
        let holds = |it: &Condition| row.get(it.column).is_some_and(|value| it.accepts(value));
        self.0.iter().any(holds)
    }

    /// The keys that a reader may see; `None` if that depends on another column.
    pub(super) fn keys(&self) -> Option<Keys> {
        let mut keys = Keys::default();
        for condition in &self.0 {
            if !condition.is_key {
                return None;
            }
            keys.values.extend(condition.values.iter().cloned());
            (keys.prefixes).extend(condition.ranges.iter().map(|(prefix, _)| prefix.clone()));
        }
        Some(keys)
    }

    /// The columns whose old and new values [`Self::visibility`] needs for each change.
    pub(crate) fn tracked_columns(&self) -> Vec<usize> {
        let others = self.0.iter().filter(|condition| !condition.is_key);
        others.map(|condition| condition.column).collect()
    }

    /// How a change appears to a reader with this filter.
    pub(crate) fn visibility(&self, row: &Noted) -> Visibility {
        let mut was_accepted = false;
        for condition in &self.0 {
            let (before, after) = match row.transition(condition.column) {
                _ if condition.is_key => (&row.key, &row.key),
                Some(transition) => (&transition.before, &transition.after),
                None => return Visibility::Unknown,
            };
            if !row.removed && condition.accepts(after) {
                return Visibility::Changed;
            }
            was_accepted |= condition.accepts(before);
        }
        if was_accepted {
            Visibility::Removed
        } else {
            Visibility::Hidden
        }
    }
}

/// Joins terms with `OR` as a balanced tree, because SQLite limits the depth of an expression.
pub(super) fn any_of(terms: &[String]) -> String {
    match terms {
        [] => "FALSE".to_owned(),
        [term] => term.clone(),
        _ => {
            let (left, right) = terms.split_at(terms.len() / 2);
            format!("({} OR {})", any_of(left), any_of(right))
        }
    }
}

/// The smallest string that sorts after every string with this prefix, if there is one.
pub(super) fn upper_bound(prefix: &str) -> Option<String> {
    let mut text = prefix.to_owned();
    while let Some(last) = text.pop() {
        if let Some(next) = (last..=char::MAX).nth(1) {
            text.push(next);
            return Some(text);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_range_of_a_prefix_holds_exactly_the_texts_that_begin_with_it() {
        let letters = ["", "a", "b", "é", "\u{d7ff}", "\u{e000}", "\u{10ffff}"];
        let texts: Vec<String> = (letters.iter())
            .flat_map(|first| letters.map(|second| format!("{first}{second}")))
            .collect();
        let table = Table::new("t", "id").text("id");
        for prefix in &texts {
            let filter = ColumnFilter {
                column: "id".to_owned(),
                values: Vec::new(),
                prefixes: vec![prefix.clone()],
                is_list: false,
            };
            let condition = filter.condition(&table).unwrap();
            assert!(!condition.accepts(&Value::Null));
            for text in &texts {
                let accepted = condition.accepts(&Value::from(text));
                assert_eq!(accepted, text.starts_with(prefix), "{prefix:?} {text:?}");
            }
        }
    }
}
