//! Serves *reports*: groupings and graph walks, without pagination.
//!
//! Invariant: a report comes from one snapshot of a caught-up or outdated view, and only from rows that the
//! reader may see.

mod buckets;
mod group;
mod measure;
mod tally;
mod walk;

use phalanx_actors::projection::Table;

use self::group::Grouping;
pub use self::group::group_choices;
pub use self::walk::MAX_DEPTH;
use self::walk::Walk;
use super::live::LiveCursor;
use super::page::{MAX_PAGE_BYTES, parse_with};
use super::row_filter::RowFilter;
use super::selection::{DEFAULT_LIMIT, Selection, parse_limit, refused};
use super::views::{Freshness, Pairs, Views, view_table};
use crate::state::coverage::Coverage;
use crate::state::error::ViewError;
use crate::store::dead_letters;

/// No filter has one of these operators, so a column may be named `group` or `walk`.
const GROUP: [&str; 3] = ["group[by]", "group[select]", "group[zone]"];
const WALK: [&str; 3] = ["walk[edge]", "walk[from]", "walk[depth]"];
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
    /// `None` for `limit=all`.
    limit: Option<u32>,
}

impl Report {
    fn parse(table: &Table, version: u32, pairs: &Pairs<'_>) -> Result<Self, ViewError> {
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
        let shape = if is_walk {
            Shape::Walk(Walk::parse(table, pairs)?)
        } else {
            Shape::Groups(Grouping::parse(table, pairs)?)
        };
        let limit = match single(pairs, "limit")? {
            None => Some(DEFAULT_LIMIT),
            Some("all") => None,
            Some(limit) => Some(parse_limit(limit)?),
        };
        Ok(Self {
            shape,
            selection: Selection::parse(table, version, &filters)?,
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

impl Views {
    /// Runs a grouping or a graph walk, and returns the response body. Dropping the future stops the query.
    #[doc(hidden)]
    pub async fn report(
        &self,
        view: &str,
        pairs: &Pairs<'_>,
        fresh: &Freshness,
        rows: Option<&RowFilter>,
    ) -> Result<Vec<u8>, ViewError> {
        Ok(self.read_report(view, pairs, fresh, rows).await?.0)
    }

    /// Returns the response body, its cursor, and whether the rows are outdated.
    pub(super) async fn read_report(
        &self,
        view: &str,
        pairs: &Pairs<'_>,
        fresh: &Freshness,
        rows: Option<&RowFilter>,
    ) -> Result<(Vec<u8>, LiveCursor, bool), ViewError> {
        let entry = &self.entry(view)?;
        let deadlines = self.deadlines(fresh);
        self.wait_until_available(entry, &deadlines).await;
        let parse = |table: &Table, version: u32| Report::parse(table, version, pairs);
        // A bad query is refused before it waits for `after`.
        parse_with(entry, &self.shown(entry)?.0, parse)?;
        // Serve outdated rows during their rebuild, or each deployment would take dashboards down.
        let can_report = || match entry.coverage() {
            Coverage::Whole => true,
            Coverage::Stale => entry.live().is_outdated(),
            Coverage::Partial => false,
        };
        let could_report = can_report();
        let mut session =
            Box::pin(self.session(std::slice::from_ref(entry), fresh, &deadlines)).await?;
        if !could_report || !can_report() {
            session.reader.finish();
            let reason = format!(
                "the view `{view}` has not caught up, so a grouping or a walk would be incomplete; \
                 /v1/projections/{view} shows its state"
            );
            return Err(ViewError::Away { reason });
        }
        let (reader, build) = (&mut session.reader, session.builds.get(view)?);
        let Report {
            shape,
            mut selection,
            limit,
        } = parse_with(entry, build, parse)?;
        let table = view_table(build)?;
        selection.visible = rows.map(|filter| filter.predicate(table));

        // A PostgreSQL session is already in a transaction, and does not sort large results in memory.
        if !self.is_shared() {
            Box::pin(self.run(reader.connection(), "PRAGMA temp_store = FILE; BEGIN")).await?;
        }
        let cursor = session.builds.cursor(self, reader.connection()).await?;
        // Count in this snapshot: the cached count may lag another node's writes.
        let letters = Box::pin(dead_letters::count(reader.connection(), build.id)).await;
        let letters = letters.map_err(|error| self.failed(error))?;
        Box::pin(self.find_spellings(reader.connection(), build, &mut selection)).await?;
        let mut items = Items {
            json: Vec::new(),
            room: limit.unwrap_or(u32::MAX),
            is_truncated: false,
        };
        let mut is_too_deep = false;
        // The released schema of the route requires `rows` and `next_cursor`.
        let head = match shape {
            Shape::Groups(grouping) => {
                Box::pin(grouping.run(self, reader.connection(), build, &selection, &mut items))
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
        let lag = session.builds.lag(self).to_json(letters, is_outdated);
        let tail = format!(r#"],"next_cursor":null,"truncated":{truncated},"lag":{lag}}}"#);
        let body = [head.as_bytes(), &items.json, tail.as_bytes()].concat();
        Ok((body, cursor, is_outdated))
    }
}
