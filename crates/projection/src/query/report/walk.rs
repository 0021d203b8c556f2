//! Follows the rows of a view as the edges of a graph, breadth first.
//!
//! Each hop runs as an ordinary page query with the request's filters and permissions, so those apply to every edge.

use std::collections::BTreeSet;

use phalanx_actors::projection::{Table, Value};

use super::{Items, listed, single};
use crate::query::json::Layout;
use crate::query::selection::{Selection, comparable, filtered_column, parse_value, refused};
use crate::query::views::{Pairs, Views, view_table};
use crate::state::build::Build;
use crate::state::error::ViewError;
use crate::store::database::Connection;

/// The maximum number of hops in a walk.
pub const MAX_DEPTH: u32 = 32;
/// The maximum number of edges per walk. Each edge's target can become an SQL parameter in the next hop.
pub(super) const MAX_EDGES: u32 = 10_000;

pub(super) struct Walk {
    /// The column indexes of an edge's two ends.
    source: usize,
    target: usize,
    start: Value,
    depth: u32,
}

impl Walk {
    pub(super) fn parse(table: &Table, pairs: &Pairs<'_>) -> Result<Self, ViewError> {
        const EDGE: &str = "walk[edge]";
        let [from, to] = listed(pairs, EDGE)[..] else {
            return Err(refused(
                EDGE,
                "`walk[edge]` must name two columns, as in follower,author",
            ));
        };
        let source = filtered_column(table, EDGE, from)?;
        let target = filtered_column(table, EDGE, to)?;
        let type_of = |name: &str| table.find(name).map(|column| column.column_type);
        if comparable(table, source, EDGE)? != comparable(table, target, EDGE)?
            || type_of(from) != type_of(to)
        {
            return Err(refused(
                EDGE,
                format!("`{from}` and `{to}` must have the same type"),
            ));
        }
        let mut indexed = table.sql_indexes().filter_map(|index| index.first());
        if source != table.key_at() && !indexed.any(|name| name == from) {
            return Err(refused(
                EDGE,
                format!("`{from}` must be the key, or the first column of an index"),
            ));
        }
        let start = single(pairs, "walk[from]")?;
        let start = start.ok_or_else(|| {
            refused(
                "walk[from]",
                "a walk needs a starting point in `walk[from]`",
            )
        })?;
        let depth = single(pairs, "walk[depth]")?.map_or(Some(1), |text| text.parse().ok());
        let depth = depth
            .filter(|depth| (1..=MAX_DEPTH).contains(depth))
            .ok_or_else(|| {
                refused(
                    "walk[depth]",
                    format!("`walk[depth]` must be a whole number from 1 to {MAX_DEPTH}"),
                )
            })?;
        Ok(Self {
            source,
            target,
            start: parse_value(table, source, "walk[from]", start)?,
            depth,
        })
    }

    /// Writes the edges, ordered by depth and then by key. Returns whether the walk reached [`MAX_DEPTH`] with edges
    /// still to follow.
    pub(super) async fn run(
        &self,
        views: &Views,
        mut connection: Connection<'_>,
        build: &Build,
        selection: &Selection,
        items: &mut Items,
    ) -> Result<bool, ViewError> {
        let layout = Layout::of(view_table(build)?);
        items.room = items.room.min(MAX_EDGES);
        let mut visited = BTreeSet::from([views.as_stored(self.start.clone())]);
        let mut frontier = visited.clone();
        for depth in 1..=self.depth {
            let mut hop = selection.clone();
            hop.narrow(self.source, std::mem::take(&mut frontier));
            hop.limit = items.room;
            let end = format!(r#","_depth":{depth}}}"#);
            let mut take = |row: Vec<Value>| {
                let Some(out) = items.add() else {
                    return false;
                };
                out.push(b'{');
                layout.append_members(out, &row);
                out.extend_from_slice(end.as_bytes());
                if let Some(next) = row.get(self.target).filter(|it| **it != Value::Null)
                    && visited.insert(next.clone())
                {
                    frontier.insert(next.clone());
                }
                true
            };
            views
                .select(connection.reborrow(), build, &hop, &mut take)
                .await?;
            if frontier.is_empty() || items.is_truncated {
                return Ok(false);
            }
        }
        let mut is_too_deep = false;
        if self.depth == MAX_DEPTH {
            let mut hop = selection.clone();
            hop.narrow(self.source, frontier);
            // Probe for one more edge: `select` reads `limit + 1` rows.
            hop.limit = 0;
            let mut take = |_: Vec<Value>| {
                is_too_deep = true;
                true
            };
            views.select(connection, build, &hop, &mut take).await?;
        }
        Ok(is_too_deep)
    }
}
