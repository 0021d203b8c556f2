//! Support for live queries in the view store. The `updates` module reports which rows have changed. The `interest`
//! module describes which changes can affect a query's result.
//!
//! The public types in these modules are sent between nodes as JSON. Invariant: a result's offsets and its rows come
//! from the same snapshot of the store.

mod interest;
mod offsets;
mod updates;

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

pub use self::interest::{Interest, Term};
pub use self::offsets::{LiveCursor, Offsets};
pub use self::updates::{Health, Mark, ViewUpdate};
use super::json::Layout;
use super::links::LinkGrants;
use super::lookup_batcher::LookupOptions;
use super::page::Access;
use super::report::ReportKind;
use super::row_filter::RowFilter;
use super::views::{Freshness, Views};
use crate::state::coverage::Coverage;
use crate::state::error::ViewError;
use crate::state::lag::HeldBack;

/// A query with its reader's permissions.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LiveQuery {
    pub view: String,
    /// Set if the query is for a single row.
    pub key: Option<String>,
    pub pairs: Vec<(Cow<'static, str>, Cow<'static, str>)>,
    pub rows: Option<RowFilter>,
    /// The linked views that the query may read, all of which the requesting node watches for changes.
    pub links: LinkGrants,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct LiveResult {
    /// The result as a JSON object, or empty if the requested row is missing or not visible. The caller replaces the
    /// object's `lag` field. Between nodes, the body is sent separately from the other fields of this struct.
    #[serde(skip)]
    pub body: Vec<u8>,
    pub cursor: LiveCursor,
    pub interest: Interest,
    /// Whether the rows are outdated.
    pub is_outdated: bool,
    /// `None` from a member of protocol 11.
    #[serde(default)]
    pub held: Option<HeldBack>,
}

/// A response body, and what is known of the snapshot that it was read from.
#[derive(Debug)]
pub(super) struct Reading {
    pub(super) body: Vec<u8>,
    pub(super) cursor: LiveCursor,
    pub(super) is_outdated: bool,
    pub(super) held: HeldBack,
}

/// The share of a store's read connections that live queries may use. A query first queues within its view, so views
/// take turns, and the slow queries of one cannot occupy all of the share.
#[derive(Debug)]
pub(crate) struct LiveSlots {
    read_connections: u32,
    all: Semaphore,
    views: Mutex<HashMap<String, Arc<ViewSlots>>>,
}

#[derive(Debug)]
struct ViewSlots {
    all: Semaphore,
    /// A stricter limit for queries that may be slow: `group[...]`, `walk[...]` and unfiltered lists.
    scans: Semaphore,
}

impl LiveSlots {
    pub(crate) fn new(read_connections: u32) -> Self {
        Self {
            read_connections,
            all: Semaphore::new((read_connections * 3 / 4).max(1) as usize),
            views: Mutex::default(),
        }
    }

    fn of(&self, view: &str) -> Arc<ViewSlots> {
        let share =
            |divisor: u32| Semaphore::new(u32::max(self.read_connections / divisor, 1) as usize);
        let new = || ViewSlots {
            all: share(2),
            scans: share(4),
        };
        let mut views = self.views.lock();
        let slots = views.entry(view.to_owned());
        Arc::clone(slots.or_insert_with(|| Arc::new(new())))
    }
}

fn row_body(members: &[u8]) -> Vec<u8> {
    [b"{", members, br#","lag":{}}"#].concat()
}

impl Views {
    /// Runs a live query once it has a permit from `LiveSlots`. Returns `None` if the query takes longer than
    /// `timeout`, not counting the wait for the permit.
    #[doc(hidden)]
    pub async fn run_live(
        &self,
        query: &LiveQuery,
        timeout: Duration,
    ) -> Result<Option<LiveResult>, ViewError> {
        let interest = self.register_interest(query)?;
        let slots = self.0.live_slots.of(&query.view);
        let _scan = match interest.is_broad() || ReportKind::of(&query.pairs).is_some() {
            true => slots.scans.acquire().await.ok(),
            false => None,
        };
        // Key lookups in stored views need no permit: they are batched on one connection per view.
        let _slots = match query.key.is_some() && self.0.on_demand.get(&query.view).is_none() {
            true => None,
            false => Some((
                slots.all.acquire().await,
                self.0.live_slots.all.acquire().await,
            )),
        };
        let read = tokio::time::timeout(timeout, Box::pin(self.read_live(query))).await;
        Ok(read.ok().transpose()?.map(|read| LiveResult {
            body: read.body,
            cursor: read.cursor,
            interest,
            is_outdated: read.is_outdated,
            held: Some(read.held),
        }))
    }

    /// Reads even a misleading result, since each of its subscribers has a bound on the lag of its own.
    async fn read_live(&self, query: &LiveQuery) -> Result<Reading, ViewError> {
        let LiveQuery { view, pairs, .. } = query;
        let (fresh, rows) = (&Freshness::default(), query.rows.as_ref());
        let links = Some(&query.links);
        match (&query.key, self.0.on_demand.get(view)) {
            (Some(key), Some(definition)) => {
                let table = definition.tables.first().ok_or(ViewError::Unknown)?;
                let mut offsets = self.committed();
                let (row, until) = Box::pin(self.fold_values(&definition, key, fresh)).await?;
                offsets.extend(until);
                let row = row.filter(|row| rows.is_none_or(|it| it.predicate(table).accepts(row)));
                let body = row.map_or_else(Vec::new, |row| {
                    let mut members = Vec::new();
                    Layout::of(table).append_members(&mut members, &row);
                    row_body(&members)
                });
                Ok(Reading {
                    body,
                    cursor: LiveCursor::spanning([offsets]),
                    is_outdated: false,
                    held: HeldBack::default(),
                })
            }
            (Some(key), None) => Box::pin(self.read_live_row(query, key)).await,
            (None, _) if ReportKind::of(pairs).is_some() => {
                Box::pin(self.read_report(view, pairs, fresh, Access { rows, links }, true)).await
            }
            (None, _) => {
                let page = self.read_page(view, pairs, fresh, Access { rows, links }, true);
                let (page, cursor) = Box::pin(page).await?;
                Ok(Reading {
                    body: page.to_json(),
                    cursor,
                    is_outdated: page.is_outdated,
                    held: page.held,
                })
            }
        }
    }

    async fn read_live_row(&self, query: &LiveQuery, key: &str) -> Result<Reading, ViewError> {
        let (entry, fresh) = (&self.entry(&query.view)?, &Freshness::default());
        let is_stale = || entry.coverage() == Coverage::Stale;
        let was_stale = is_stale();
        self.reach(entry, fresh, &self.deadlines(fresh)).await?;
        let options = LookupOptions {
            after: Vec::new(),
            visible: query.rows.clone().map(Arc::new),
            hides_later: false,
            wants_offsets: true,
        };
        let found = entry.rows.row(self, entry, key, options).await?;
        let body = found.members.as_deref().map_or_else(Vec::new, row_body);
        if body.is_empty() && (was_stale || is_stale()) {
            return Err(ViewError::stale(&query.view));
        }
        Ok(Reading {
            body,
            cursor: LiveCursor::spanning([found.offsets]),
            is_outdated: found.is_outdated,
            held: found.held,
        })
    }

    fn committed(&self) -> Offsets {
        let ends = (0..self.0.shards).map(|shard| self.0.feed.committed_position(shard));
        Offsets(ends.collect())
    }
}
