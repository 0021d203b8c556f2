//! Joins the rows of a grouping to the rows that they link to.
//!
//! A link refers to the linked view's primary key, so a join never repeats a row. Invariant: a linked row that the
//! reader may not see is treated as missing, so all of its columns read as null.

use std::borrow::Cow;
use std::collections::BTreeSet;

use phalanx_actors::projection::{Link, Table, Value};
use phalanx_actors::views::quoted;

use super::group::BY;
use super::having::HAVING;
use super::measure::SELECT;
use super::{PAGING, ReportKind, listed, repeated};
use crate::query::row_filter::RowFilter;
use crate::query::selection::{
    GRANTED_PREFIX, Selection, filtered_column, refused, without_prefix,
};
use crate::query::snapshot::Builds;
use crate::query::views::{Pairs, view_table};
use crate::state::build::Build;
use crate::state::error::ViewError;
use crate::store::sqlite::update::MAX_VARIABLES;

/// The maximum number of links that one grouping follows.
const MAX_LINKS: usize = 4;

/// The link that a filter refers to, such as `customer` in `customer.country[ne]`. The prefixes `granted.` and
/// `and1.` are never read as link names, even if such a link exists, so a permission is never applied to the wrong
/// view.
pub fn filtered_link(parameter: &str) -> Option<&str> {
    let (link, _) = without_prefix(parameter).split_once('.')?;
    (!parameter.starts_with(GRANTED_PREFIX)).then_some(link)
}

/// The names of the links that a page or a grouping uses. They are not checked against any view.
pub fn named_links<'a>(pairs: &'a Pairs<'_>) -> BTreeSet<&'a str> {
    if ReportKind::of(pairs) != Some(ReportKind::Groups) {
        return listed(pairs, "page[with]").into_iter().collect();
    }
    let measures = listed(pairs, SELECT)
        .into_iter()
        .chain(repeated(pairs, HAVING));
    let columns = measures
        .filter_map(|it| it.split(':').nth(1))
        .chain(listed(pairs, BY));
    let links = columns.filter_map(|it| it.split_once('.').map(|(link, _)| link));
    let filtered = pairs.iter().filter_map(|(name, _)| filtered_link(name));
    links.chain(filtered).collect()
}

/// The links of `table` that a report follows.
pub(super) fn joined_links<'t>(
    table: &'t Table,
    pairs: &Pairs<'_>,
) -> Result<Vec<Link<'t>>, ViewError> {
    let names = named_links(pairs);
    let links: Vec<Link<'t>> = table.links().filter(|it| names.contains(it.name)).collect();
    if links.len() > MAX_LINKS {
        return Err(refused(
            BY,
            format!("a grouped query can follow at most {MAX_LINKS} links"),
        ));
    }
    Ok(links)
}

/// A link that a grouping follows.
pub(super) struct Join {
    pub(super) link: String,
    /// The column of the grouped view that holds the linked row's key.
    column: String,
    pub(super) view: String,
    pub(super) table: Table,
    /// Selects the linked rows that the reader may see.
    visible: Selection,
    /// Selects the linked rows that pass the query's filters; `None` if this link has no filters.
    ///
    /// It includes the reader's row filter, unless the query's filters also match a missing row (as `ne` does). In
    /// that case the linked columns are read through `visible`, which applies the row filter.
    pub(super) filtered: Option<Selection>,
}

impl Join {
    /// `table` belongs to the linked view, and `permitted` is the reader's row filter for that view.
    pub(super) fn parse(
        own: &Table,
        link: Link<'_>,
        table: Table,
        permitted: Option<&RowFilter>,
        pairs: &Pairs<'_>,
    ) -> Result<Self, ViewError> {
        let Link {
            name, column, view, ..
        } = link;
        // The types can differ after a key's type was changed, while only one of the two views has been rebuilt.
        if own.find(column).map(|it| it.column_type)
            != table.find(&table.key).map(|it| it.column_type)
        {
            let reason = format!(
                "the link `{name}` cannot be followed until both views are rebuilt, because the key of `{view}` has \
                 a different type than the column that refers to it"
            );
            return Err(ViewError::Away { reason });
        }
        let mut filtered = parse_filters(name, &table, pairs).map_err(|error| match error {
            ViewError::Query { parameter, reason } => refused(
                &format!("{name}.{}", without_prefix(&parameter)),
                format!("in the link `{name}`, {reason}"),
            ),
            error => error,
        })?;
        let mut visible = Selection::parse(&table, 0, &[])?;
        visible.visible = permitted.map(|it| it.resolve(&table)).transpose()?;
        if let Some(filtered) = filtered.as_mut().filter(|it| !it.accepts_missing_row()) {
            filtered.visible.clone_from(&visible.visible);
        }
        Ok(Self {
            link: name.to_owned(),
            column: column.to_owned(),
            view: view.to_owned(),
            table,
            visible,
            filtered,
        })
    }
}

/// Parses the filters on one link as a query of the linked view. Returns `None` if there are none.
fn parse_filters(
    link: &str,
    table: &Table,
    pairs: &Pairs<'_>,
) -> Result<Option<Selection>, ViewError> {
    let mut filters: Vec<(Cow<'_, str>, Cow<'_, str>)> = Vec::new();
    for (parameter, value) in pairs {
        if filtered_link(parameter) != Some(link) {
            continue;
        }
        let qualified = without_prefix(parameter);
        let prefix = parameter.strip_suffix(qualified).unwrap_or_default();
        let name = &qualified[link.len() + 1..];
        // Require a column name, because `Selection::parse` would also accept other parameters, such as `limit`.
        filtered_column(table, name, name.split('[').next().unwrap_or(name))?;
        if PAGING.contains(&name) {
            return Err(refused(name, format!("`{name}` is not a filter")));
        }
        filters.push((Cow::Owned(format!("{prefix}{name}")), value.clone()));
    }
    if filters.is_empty() {
        return Ok(None);
    }
    Selection::parse(table, 0, &filters).map(Some)
}

/// Returns the `FROM` and `WHERE` clauses of a grouping, and their parameters. The grouped view has the alias `t0`, and
/// the linked views have `t1`, `t2` and so on.
pub(super) fn joined_rows<'a>(
    builds: &Builds,
    build: &Build,
    selection: &'a Selection,
    joins: &'a [Join],
) -> Result<(String, Vec<&'a Value>), ViewError> {
    let (own, mut bound) = selection.matching(view_table(build)?, build.id);
    let mut clauses = vec![format!("FROM (SELECT * {own}) AS t0")];
    let mut conditions: Vec<String> = Vec::new();
    for (number, join) in (1_usize..).zip(joins) {
        let id = builds.get(&join.view)?.id;
        let (key, column) = (quoted(&join.table.key), quoted(&join.column));
        let mut subquery = |rows: &'a Selection, alias: char| {
            let (matching, values) = rows.matching(&join.table, id);
            bound.extend(values);
            (
                format!("(SELECT * {matching}) AS {alias}{number}"),
                format!("{alias}{number}.{key} = t0.{column}"),
            )
        };
        if let Some(filtered) = join
            .filtered
            .as_ref()
            .filter(|it| !it.accepts_missing_row())
        {
            // `CROSS` fixes the join order in SQLite, which could otherwise scan the view once for each linked row.
            let (rows, on) = subquery(filtered, 't');
            clauses.push(format!("CROSS JOIN {rows}"));
            conditions.push(on);
            continue;
        }
        let (rows, on) = subquery(&join.visible, 't');
        clauses.push(format!("LEFT JOIN {rows} ON {on}"));
        if let Some(filtered) = &join.filtered {
            // The second join tells a linked row that fails the filters from one that is missing.
            let (rows, on) = subquery(filtered, 'f');
            clauses.push(format!("LEFT JOIN {rows} ON {on}"));
            conditions.push(format!(
                "(t{number}.{key} IS NULL OR f{number}.{key} IS NOT NULL)"
            ));
        }
    }
    if !conditions.is_empty() {
        clauses.push(format!("WHERE {}", conditions.join(" AND ")));
    }
    // PostgreSQL allows more parameters, but both stores must accept the same queries.
    if !joins.is_empty() && bound.len() > MAX_VARIABLES {
        let reason = format!(
            "the filters and the caller's permissions need more than {MAX_VARIABLES} SQL parameters; use fewer links \
             in the query"
        );
        return Err(refused(BY, reason));
    }
    Ok((clauses.join(" "), bound))
}
