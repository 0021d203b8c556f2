//! Builds the SQL that reads one page of a view. Rows are ordered by the sort columns, and ties by ascending key.
//!
//! Indexes end with the key, so a forward index scan gives that order. A backward scan yields ties by descending key,
//! so the database would have to read and sort all tied rows. To avoid this, a page with a descending sort is built as
//! a union of subqueries that each read at most one page.

use phalanx_actors::projection::{Table, Value};
use phalanx_actors::views::{Dialect, quoted};

use super::{Operator, Selection, column_name};
use crate::state::build::BuildId;
use crate::store::sql::{placeholders, read_columns};

/// The largest page offset for which the union of subqueries (see `parts`) is used. Beyond it, sorting the union
/// likely costs more than letting the store sort all rows with equal sort values.
const MAX_PARTED_OFFSET: u32 = 10_000;

impl Selection {
    /// Returns the page's SQL and its parameters. The caller binds the limit after them.
    pub(crate) fn statement(
        &self,
        table: &Table,
        dialect: Dialect,
        build: BuildId,
    ) -> (String, Vec<&Value>) {
        self.statement_for(&read_columns(table, dialect), table, build)
    }

    /// Like [`Self::statement`], with a select list that includes the sort columns.
    pub(super) fn statement_for(
        &self,
        columns: &str,
        table: &Table,
        build: BuildId,
    ) -> (String, Vec<&Value>) {
        let name = |column: usize| column_name(table, column);
        let (mut text, bound) = match self.descending_by_index(table) {
            Some(column) => {
                let (parts, bound) = self.parts(table, columns, build, column);
                (format!("SELECT * FROM ({parts}) AS parts"), bound)
            }
            None => {
                let (matching, mut bound) = self.matching(table, build);
                let mut text = format!("SELECT {columns} {matching}");
                if let Some(after) = &self.after {
                    text.push_str(" AND ");
                    self.keyset(table, after, &name, &mut text, &mut bound);
                }
                (text, bound)
            }
        };
        text.push_str(" ORDER BY ");
        for (at, (column, descends)) in self.sort.iter().enumerate() {
            let comma = if at == 0 { "" } else { ", " };
            let nullable = table.columns.get(*column).is_some_and(|c| c.nullable);
            let order = match (*descends, nullable) {
                (false, false) => "",
                (false, true) => " NULLS FIRST",
                (true, false) => " DESC",
                (true, true) => " DESC NULLS LAST",
            };
            text.push_str(&format!("{comma}{}{order}", name(*column)));
        }
        // Without `+ 0`, SQLite plans by the limit's value and recompiles the statement at each use.
        text.push_str(" LIMIT ? + 0");
        (text, bound)
    }

    /// Appends the SQL condition that selects the rows after the cursor, whose sort values are `after`. Nulls sort
    /// first in ascending order, and last in descending order.
    fn keyset<'a>(
        &self,
        table: &Table,
        after: &'a [Value],
        name: &dyn Fn(usize) -> String,
        text: &mut String,
        bound: &mut Vec<&'a Value>,
    ) {
        let nullable = |column: usize| table.columns.get(column).is_some_and(|c| c.nullable);
        if self.sort.iter().all(|(_, descends)| !descends) && !after.contains(&Value::Null) {
            // A row-value comparison lets the index seek directly, even within ties.
            let names: Vec<String> = self.sort.iter().map(|(column, _)| name(*column)).collect();
            text.push_str(&format!(
                "({}) > ({})",
                names.join(", "),
                placeholders(after.len())
            ));
            return bound.extend(after);
        }
        // Add a redundant bound on the first sort column, because an index can use it, unlike the `OR` chain below.
        if let (Some((first, descends)), Some(value)) = (self.sort.first(), after.first())
            && *value != Value::Null
            && !(*descends && nullable(*first))
        {
            let operator = if *descends { "<=" } else { ">=" };
            text.push_str(&format!("{} {operator} ? AND ", name(*first)));
            bound.push(value);
        }
        text.push('(');
        for (at, ((column, descends), value)) in self.sort.iter().zip(after).enumerate() {
            if at > 0 {
                text.push_str(" OR ");
            }
            text.push('(');
            for ((column, _), value) in self.sort.iter().zip(after).take(at) {
                if *value == Value::Null {
                    text.push_str(&format!("{} IS NULL AND ", name(*column)));
                } else {
                    text.push_str(&format!("{} = ? AND ", name(*column)));
                    bound.push(value);
                }
            }
            let column_name = name(*column);
            match (value, descends) {
                (Value::Null, false) => text.push_str(&format!("{column_name} IS NOT NULL")),
                (Value::Null, true) => text.push_str("FALSE"),
                (value, false) => {
                    text.push_str(&format!("{column_name} > ?"));
                    bound.push(value);
                }
                (value, true) => {
                    text.push_str(&format!("({column_name} < ?"));
                    if nullable(*column) {
                        text.push_str(&format!(" OR {column_name} IS NULL"));
                    }
                    text.push(')');
                    bound.push(value);
                }
            }
            text.push(')');
        }
        text.push(')');
    }

    /// The sort column, if it is the only one and descends, so that `parts` can give the page.
    pub(super) fn parted_column(&self, table: &Table) -> Option<usize> {
        let [(column, true), (last, false)] = self.sort[..] else {
            return None;
        };
        (last == table.key_at() && self.offset().unwrap_or(0) <= MAX_PARTED_OFFSET)
            .then_some(column)
    }

    /// Returns [`Self::parted_column`] if the chosen index gives its order. Without one, some index must end with it,
    /// and equality filters must cover that index's other columns. A row filter (`visible`) is assumed to cover them.
    fn descending_by_index(&self, table: &Table) -> Option<usize> {
        let column = self.parted_column(table)?;
        if let Some(index) = &self.index {
            return index.is_ordered.then_some(column);
        }
        let is_fixed = |name: &str| {
            let mut equal = self
                .filters
                .iter()
                .filter(|it| it.operator == Operator::Equal);
            self.visible.is_some()
                || equal.any(|it| {
                    table
                        .columns
                        .get(it.column)
                        .is_some_and(|it| it.name == name)
                })
        };
        let name = &table.columns.get(column)?.name;
        let serves = table.sql_indexes().any(|index| {
            let index = index
                .strip_suffix(std::slice::from_ref(&table.key))
                .unwrap_or(index);
            index
                .split_last()
                .is_some_and(|(last, before)| last == name && before.iter().all(|it| is_fixed(it)))
        });
        let is_plain = self.terms == super::Terms::default() && self.one_of.is_empty();
        (serves && is_plain).then_some(column)
    }

    /// Builds a `UNION ALL` that is sure to contain the page, for a descending sort by `column`. Its parts are:
    ///
    /// - the rows after the cursor that have the cursor's value
    /// - the rows between the cursor's value and the lowest value on the page
    /// - the first rows, by key, that have that lowest value
    /// - the first rows, by key, in which `column` is null
    fn parts<'a>(
        &'a self,
        table: &Table,
        columns: &str,
        build: BuildId,
        column: usize,
    ) -> (String, Vec<&'a Value>) {
        let (matching, filtered) = self.matching(table, build);
        let (name, key) = (column_name(table, column), quoted(&table.key));
        let rows = self.offset().unwrap_or(0) + self.limit + 1;
        let (mut parts, mut bound) = (Vec::new(), Vec::new());
        let mut part = |condition: &str, values: &[&'a Value], order: &str| {
            let select = format!("SELECT {columns} {matching} AND {condition} {order}");
            parts.push(format!("SELECT * FROM ({select}) AS part{}", parts.len()));
            bound.extend(filtered.iter().chain(values));
        };
        let first_keys = format!("ORDER BY {key} LIMIT {rows}");
        let (below, limit) = match self.after.as_deref() {
            Some([Value::Null, last]) => {
                part(
                    &format!("{name} IS NULL AND {key} > ?"),
                    &[last],
                    &first_keys,
                );
                return (parts.concat(), bound);
            }
            Some([value, last]) => {
                part(
                    &format!("{name} = ? AND {key} > ?"),
                    &[value, last],
                    &first_keys,
                );
                (format!("{name} < ?"), vec![value])
            }
            _ => (format!("{name} IS NOT NULL"), Vec::new()),
        };
        let nullable = table.columns.get(column).is_some_and(|it| it.nullable);
        let descending = if nullable { "DESC NULLS LAST" } else { "DESC" };
        let values = format!(
            "SELECT {name} {matching} AND {below} ORDER BY {name} {descending} LIMIT {rows}"
        );
        let last = format!("(SELECT {name} FROM ({values}) AS page ORDER BY {name} LIMIT 1)");
        let of_last: Vec<&Value> = filtered.iter().chain(&limit).copied().collect();
        part(
            &format!("{below} AND {name} > {last}"),
            &[&limit[..], &of_last].concat(),
            // This part has fewer rows anyway. But PostgreSQL would expect a third of the table, and scan it.
            &format!("ORDER BY {name} {descending} LIMIT {rows}"),
        );
        part(&format!("{name} = {last}"), &of_last, &first_keys);
        if nullable && self.index.is_some() {
            // Other filters may reject all of the nulls, so read those only if the page has room.
            let room = format!("ORDER BY {key} LIMIT {rows} - (SELECT count(*) FROM ({values}))");
            part(&format!("{name} IS NULL"), &of_last, &room);
        } else if nullable {
            part(&format!("{name} IS NULL"), &[], &first_keys);
        }
        (parts.join(" UNION ALL "), bound)
    }
}
