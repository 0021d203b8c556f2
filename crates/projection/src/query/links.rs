//! Follows the links from a page's rows into other views, and adds the linked rows to the page.
//!
//! Invariant: a linked row that the reader may not see looks like one that does not exist.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use phalanx_actors::projection::{Key, Link, Table, Value};
use serde::{Deserialize, Serialize};

use super::json::{Layout, append_name};
use super::row_filter::{Predicate, RowFilter};
use super::selection::{Selection, column_at};
use super::snapshot::Builds;
use super::views::{Views, view_table};
use crate::state::coverage::Coverage;
use crate::state::error::ViewError;
use crate::store::database::Connection;
use crate::store::sql::TableSql;

/// The views into which a reader may follow links. It travels between nodes as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkGrants {
    All,
    /// The permitted views, each with an optional row filter.
    Only(BTreeMap<String, Option<RowFilter>>),
}

impl LinkGrants {
    /// This header is used only between nodes.
    const HEADER: &str = "phalanx-links";

    /// Encodes the grants as a header for a forwarded query.
    pub fn header(&self) -> (String, Vec<u8>) {
        let json = serde_json::to_vec(self).unwrap_or_default();
        (Self::HEADER.to_owned(), json)
    }

    /// Reads the grants from a forwarded request. If the header is missing, no link may be followed.
    pub fn from_headers(headers: &[(String, Vec<u8>)]) -> Self {
        let found = headers.iter().find(|(name, _)| name == Self::HEADER);
        let grants = found.and_then(|(_, json)| serde_json::from_slice(json).ok());
        grants.unwrap_or(Self::Only(BTreeMap::new()))
    }

    /// Returns the filter that limits which rows of the linked `view` the reader may see, or `None` if the reader may
    /// see them all. Fails if the grants do not include `view`.
    pub(super) fn filter(&self, view: &str) -> Result<Option<&RowFilter>, ViewError> {
        let Self::Only(views) = self else {
            return Ok(None);
        };
        let filter = views.get(view).ok_or_else(|| ViewError::Away {
            reason: format!(
                "the link to the view `{view}` is unknown to the node that first received the request; a \
                 deployment, a rebuild or an upgrade may be under way"
            ),
        })?;
        Ok(filter.as_ref())
    }
}

/// The links that a query follows.
pub(super) fn followed<'t>(table: &'t Table, selection: &Selection) -> Vec<Link<'t>> {
    let names = &selection.options.links;
    let links = table.links();
    links
        .filter(|link| names.iter().any(|name| name == link.name))
        .collect()
}

/// Reads the rows that one link leads to.
#[derive(Debug)]
pub(super) struct LinkedRows<'a> {
    link: Link<'a>,
    /// The index of the foreign key column.
    column: usize,
    layout: Layout<'a>,
    sql: TableSql,
    visible: Option<Predicate>,
    is_stale: bool,
    loaded: HashMap<Key, Vec<Value>>,
}

impl<'a> LinkedRows<'a> {
    pub(super) fn new(
        views: &Views,
        builds: &'a Builds,
        table: &Table,
        link: Link<'a>,
        grants: &LinkGrants,
    ) -> Result<Self, ViewError> {
        let build = builds.get(link.view)?;
        let target = view_table(build)?;
        let filter = grants.filter(link.view)?;
        Ok(Self {
            link,
            column: column_at(table, link.column).ok_or(ViewError::Unknown)?,
            layout: Layout::of(target),
            sql: TableSql::new(target, views.dialect(), &build.stored_as(&target.name)),
            visible: filter.map(|it| it.resolve(target)).transpose()?,
            is_stale: views.coverage(link.view) == Some(Coverage::Stale),
            loaded: HashMap::new(),
        })
    }

    /// Loads the rows that `rows` link to, replacing the previous batch.
    pub(super) async fn load(
        &mut self,
        views: &Views,
        connection: Connection<'_>,
        rows: &[Vec<Value>],
    ) -> Result<(), ViewError> {
        let keys = self.keys(rows);
        let mut loaded = Vec::with_capacity(keys.len());
        let read = self.sql.load(connection, 0, &keys, &mut loaded).await;
        read.map_err(|error| views.failed(error))?;
        self.loaded.clear();
        for row in loaded {
            let visible = self.visible.as_ref();
            match row.values {
                Some(values) if visible.is_none_or(|it| it.accepts(&values)) => {
                    self.loaded.insert(row.key, values);
                }
                _ if self.is_stale => return Err(ViewError::stale(self.link.view)),
                _ => {}
            }
        }
        Ok(())
    }

    fn keys(&self, rows: &[Vec<Value>]) -> Vec<Key> {
        let keys = rows.iter().filter_map(|row| row.get(self.column));
        let keys: BTreeSet<&Key> = keys.filter(|key| **key != Value::Null).collect();
        keys.into_iter().cloned().collect()
    }

    /// Appends the linked row as a member of `row`'s JSON object.
    pub(super) fn append_member(&self, out: &mut Vec<u8>, row: &[Value]) {
        out.push(b',');
        append_name(out, self.link.name);
        match row.get(self.column).and_then(|key| self.loaded.get(key)) {
            Some(linked) => {
                out.push(b'{');
                self.layout.append_members(out, linked);
                out.push(b'}');
            }
            None => out.extend_from_slice(b"null"),
        }
    }
}
