//! Serves *reports*: groupings and graph walks, without pagination.
//!
//! Invariant: a report is read from one database snapshot, and only from rows that the reader may see. Each view
//! that it reads has either caught up or is outdated (its rows were written by other code than the current one).

mod buckets;
mod group;
mod having;
mod join;
mod measure;
mod tally;
mod walk;

use std::sync::Arc;

use phalanx_actors::projection::Table;

use self::group::Grouping;
pub use self::group::group_choices;
use self::join::{Join, joined_links, joined_rows};
pub use self::join::{filtered_link, named_links};
pub use self::walk::MAX_DEPTH;
use self::walk::Walk;
use super::links::LinkGrants;
use super::live::Reading;
use super::page::{Access, MAX_PAGE_BYTES};
use super::selection::{DEFAULT_LIMIT, Selection, parse_limit, refused};
use super::views::{Deadlines, Freshness, Pairs, Views, view_table};
use crate::state::coverage::Coverage;
use crate::state::entry::Entry;
use crate::state::error::ViewError;

/// The query parameters of a grouping. They cannot be confused with filters on a column named `group`, because
/// `by`, `select`, `having` and `zone` are not filter operators. The same holds for `WALK`.
const GROUP: &[&str] = &["group[by]", "group[select]", "group[having]", "group[zone]"];
const WALK: &[&str] = &["walk[edge]", "walk[from]", "walk[depth]"];
const PAGING: [&str; 5] = [
    "cursor",
    "page[offset]",
    "page[count]",
    "page[fields]",
    "page[with]",
];

/// What a query asks for in place of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReportKind {
    Groups,
    Walk,
}

impl ReportKind {
    /// Returns `None` if the query asks for an ordinary page.
    pub fn of(pairs: &Pairs<'_>) -> Option<Self> {
        pairs.iter().find_map(|(name, _)| match &**name {
            name if GROUP.contains(&name) => Some(Self::Groups),
            name if WALK.contains(&name) => Some(Self::Walk),
            _ => None,
        })
    }
}

enum Shape {
    Groups(Grouping),
    Walk(Walk),
}

struct Report {
    shape: Shape,
    selection: Selection,
    joins: Vec<Join>,
    /// `None` for `limit=all`.
    limit: Option<u32>,
}

impl Report {
    /// `table_of` looks up the table of `view` and those of its linked views.
    fn parse(
        view: &str,
        pairs: &Pairs<'_>,
        grants: &LinkGrants,
        table_of: impl Fn(&str) -> Result<Table, ViewError>,
    ) -> Result<Self, ViewError> {
        let table = &table_of(view)?;
        let is_walk = ReportKind::of(pairs) == Some(ReportKind::Walk);
        let (own, other, what) = if is_walk {
            (WALK, GROUP, "a walk")
        } else {
            (GROUP, WALK, "a grouping")
        };
        let mut filters = Vec::new();
        for pair in pairs {
            let name = &*pair.0;
            if PAGING.contains(&name) || other.contains(&name) || (is_walk && name == "sort") {
                return Err(refused(name, format!("{what} does not take `{name}`")));
            }
            if !own.contains(&name) && !matches!(name, "sort" | "limit") {
                filters.push(pair.clone());
            }
        }
        let mut joins = Vec::new();
        for link in joined_links(table, pairs)? {
            let permitted = grants.filter(link.view)?;
            joins.push(Join::parse(
                table,
                link,
                table_of(link.view)?,
                permitted,
                pairs,
            )?);
            filters.retain(|(name, _)| filtered_link(name) != Some(link.name));
        }
        let shape = if is_walk {
            Shape::Walk(Walk::parse(table, pairs)?)
        } else {
            Shape::Groups(Grouping::parse(table, &joins, pairs)?)
        };
        let limit = match single(pairs, "limit")? {
            None => Some(DEFAULT_LIMIT),
            Some("all") => None,
            Some(limit) => Some(parse_limit(limit)?),
        };
        Ok(Self {
            shape,
            // Pass 0 as the view's version: it matters only to page cursors, which reports do not have.
            selection: Selection::parse(table, 0, &filters)?,
            joins,
            limit,
        })
    }
}

/// The value of a parameter that may not be repeated.
fn single<'a>(pairs: &'a Pairs<'_>, name: &str) -> Result<Option<&'a str>, ViewError> {
    let mut found = pairs.iter().filter(|(it, _)| it == name);
    match (found.next(), found.next()) {
        (first, None) => Ok(first.map(|(_, value)| &**value)),
        _ => Err(refused(
            name,
            format!("query parameter `{name}` appears twice"),
        )),
    }
}

/// The values of a parameter that may be repeated.
fn repeated<'a>(pairs: &'a Pairs<'_>, name: &str) -> Vec<&'a str> {
    let found = pairs.iter().filter(|(it, _)| it == name);
    found.map(|(_, value)| &**value).collect()
}

/// The items of a comma-separated parameter. Some generated clients repeat the parameter instead.
pub fn listed<'a>(pairs: &'a Pairs<'_>, name: &str) -> Vec<&'a str> {
    let lists = pairs.iter().filter(|(it, _)| it == name);
    lists.flat_map(|(_, list)| list.split(',')).collect()
}

/// The items of the JSON array of an answer.
struct Items {
    json: Vec<u8>,
    /// The remaining capacity, in items.
    room: u32,
    is_truncated: bool,
}

impl Items {
    /// The buffer for the next item; `None` if full.
    fn add(&mut self) -> Option<&mut Vec<u8>> {
        if self.room == 0 || self.json.len() > MAX_PAGE_BYTES {
            self.is_truncated = true;
            return None;
        }
        self.room -= 1;
        if !self.json.is_empty() {
            self.json.push(b',');
        }
        Some(&mut self.json)
    }
}

/// Fails at the first view that has not caught up. An outdated view does not count: its rows are served while it is
/// rebuilt, because otherwise every deployment would take dashboards down.
pub(super) fn require_whole(entries: &[Arc<Entry>]) -> Result<(), ViewError> {
    let found = entries.iter().find(|entry| match entry.coverage() {
        Coverage::Whole => false,
        Coverage::Stale => !entry.live().is_outdated(),
        Coverage::Partial => true,
    });
    let Some(view) = found.map(|entry| entry.name) else {
        return Ok(());
    };
    let reason = format!(
        "the view `{view}` has not caught up, so the result of a grouping, a walk or a statement would be incomplete; \
         /v1/projections/{view} shows its state"
    );
    Err(ViewError::Away { reason })
}

impl Views {
    /// Runs a grouping or a graph walk, and returns the response body. Dropping the future stops the query. Fails if
    /// held-back events may concern it, unless the reader `allows_parked`.
    #[doc(hidden)]
    pub async fn report(
        &self,
        view: &str,
        pairs: &Pairs<'_>,
        fresh: &Freshness,
        access: Access<'_>,
        allows_parked: bool,
    ) -> Result<Vec<u8>, ViewError> {
        let read = self.read_report(view, pairs, fresh, access, allows_parked);
        Ok(Box::pin(read).await?.body)
    }

    /// Returns the report's view and the linked views that it reads, once they are available. It also validates the
    /// query, so that a bad one is refused without first waiting for the position in `after`.
    async fn report_entries(
        &self,
        view: &str,
        pairs: &Pairs<'_>,
        grants: &LinkGrants,
        deadlines: &Deadlines,
    ) -> Result<Vec<Arc<Entry>>, ViewError> {
        let entry = self.entry(view)?;
        self.wait_until_available(&entry, deadlines).await;
        let (build, _) = self.shown(&entry)?;
        let mut entries = vec![entry];
        for link in joined_links(view_table(&build)?, pairs)? {
            grants.filter(link.view)?;
            if entries.iter().all(|it| it.name != link.view) {
                // The tables of an outdated view may link to another view that has since been removed or moved to a
                // different store.
                let linked = self.entry(link.view).map_err(|_| ViewError::Away {
                    reason: format!(
                        "the linked view `{}` is not in the same store as `{view}`",
                        link.view
                    ),
                })?;
                self.wait_until_available(&linked, deadlines).await;
                self.shown(&linked)?;
                entries.push(linked);
            }
        }
        self.parse_report(view, pairs, grants, |name| {
            let live = self.entry(name)?.live();
            view_table(&live).cloned()
        })?;
        Ok(entries)
    }

    /// Parses a grouping or graph walk against the tables that currently serve queries. During a rebuild, those tables
    /// may lack a column, a search, a link or an index that the code declares.
    fn parse_report(
        &self,
        view: &str,
        pairs: &Pairs<'_>,
        grants: &LinkGrants,
        live_table: impl Fn(&str) -> Result<Table, ViewError>,
    ) -> Result<Report, ViewError> {
        Report::parse(view, pairs, grants, live_table).map_err(|error| {
            let declared = Report::parse(view, pairs, grants, |name| {
                let definition = self.entry(name)?.definition();
                definition.tables.first().cloned().ok_or(ViewError::Unknown)
            });
            let others = match declared {
                Ok(report) if report.joins.is_empty() => "",
                Ok(_) => " or a linked view",
                Err(_) => return error,
            };
            let reason = format!(
                "the view `{view}`{others} is being rebuilt and cannot serve this query yet: {error}"
            );
            ViewError::Away { reason }
        })
    }

    pub(super) async fn read_report(
        &self,
        view: &str,
        pairs: &Pairs<'_>,
        fresh: &Freshness,
        access: Access<'_>,
        allows_parked: bool,
    ) -> Result<Reading, ViewError> {
        let grants = access.links.unwrap_or(&LinkGrants::All);
        let deadlines = self.deadlines(fresh);
        let entries = Box::pin(self.report_entries(view, pairs, grants, &deadlines)).await?;
        let was_whole = require_whole(&entries);
        let mut session = Box::pin(self.session(&entries, fresh, &deadlines)).await?;
        if let Err(error) = was_whole.and(require_whole(&entries)) {
            session.reader.finish();
            return Err(error);
        }
        let (reader, builds) = (&mut session.reader, &session.builds);
        let build = builds.get(view)?;
        let Report {
            shape,
            mut selection,
            mut joins,
            limit,
        } = self.parse_report(view, pairs, grants, |name| {
            view_table(builds.get(name)?).cloned()
        })?;
        let table = view_table(build)?;
        selection.visible = access.rows.map(|it| it.resolve(table)).transpose()?;

        // SQLite only: begin a transaction, and let large sorts spill to disk. A PostgreSQL session already does both.
        if !self.is_shared() {
            Box::pin(self.run(reader.connection(), "PRAGMA temp_store = FILE; BEGIN")).await?;
        }
        let cursor = builds.cursor(self, reader.connection()).await?;
        let linked = (joins.iter().map(|it| &*it.view).collect(), grants);
        let held =
            self.held_back_from_query(reader.connection(), builds, (view, &selection), linked);
        let held = Box::pin(held).await?.1.misleads_if(true);
        (session.set_aside).map_or(Ok(()), |it| it.refuse(held, builds.lag(self) + held))?;
        if !allows_parked {
            held.refuse_misleading(builds.lag(self) + held)?;
        }
        Box::pin(self.find_spellings(reader.connection(), build, &mut selection)).await?;
        for join in &mut joins {
            if let Some(filtered) = &mut join.filtered {
                let linked = builds.get(&join.view)?;
                Box::pin(self.find_spellings(reader.connection(), linked, filtered)).await?;
            }
        }
        let mut items = Items {
            json: Vec::new(),
            room: limit.unwrap_or(u32::MAX),
            is_truncated: false,
        };
        let mut is_too_deep = false;
        // Include `rows` and `next_cursor`, because the published response schema of this route requires them.
        let head = match shape {
            Shape::Groups(grouping) => {
                let chosen = self.with_best_index(reader.connection(), build, &selection, false);
                let selection = Box::pin(chosen).await?;
                let (matching, bound) = joined_rows(builds, build, &selection, &joins)?;
                Box::pin(grouping.run(self, reader.connection(), &matching, bound, &mut items))
                    .await?;
                r#"{"rows":[],"groups":["#
            }
            Shape::Walk(walk) => {
                is_too_deep =
                    Box::pin(walk.run(self, reader.connection(), build, &selection, &mut items))
                        .await?;
                r#"{"rows":["#
            }
        };
        if !self.is_shared() {
            Box::pin(self.run(reader.connection(), "ROLLBACK; PRAGMA temp_store = MEMORY")).await?;
        }
        session.reader.finish();

        let truncated = items.is_truncated || is_too_deep;
        if items.is_truncated && limit.is_none() {
            let (mib, edges) = (MAX_PAGE_BYTES >> 20, walk::MAX_EDGES);
            let reason = format!(
                "the whole result exceeds {mib} MiB or {edges} edges: add a filter, or set a numeric `limit`"
            );
            return Err(refused("limit", reason));
        }
        let is_outdated = session.builds.is_outdated();
        let lag = session.builds.lag(self) + held;
        let lag = lag.to_json(held.aggregates, is_outdated);
        let tail = format!(r#"],"next_cursor":null,"truncated":{truncated},"lag":{lag}}}"#);
        let body = [head.as_bytes(), &items.json, tail.as_bytes()].concat();
        Ok(Reading {
            body,
            cursor,
            is_outdated,
            held,
        })
    }
}
