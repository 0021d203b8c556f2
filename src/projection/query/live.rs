//! The store's part of live queries: it reports which rows have changed (`updates`), and runs a query so that the
//! caller can tell which later changes concern it (`interest`).
//!
//! These types travel between nodes as JSON. Invariant: the offsets of a result are those of the snapshot that its rows
//! come from.

mod interest;
mod offsets;
mod updates;

use std::borrow::Cow;
use std::time::Duration;

use phalanx_actors::projection::{Table, Value};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

pub use self::interest::{Interest, Term};
pub use self::offsets::{LiveCursor, Offsets};
pub use self::updates::{Health, Mark, ViewUpdate};
use super::json::Layout;
use super::links::LinkGrants;
use super::page::Access;
use super::report::ReportKind;
use super::row_filter::RowFilter;
use super::selection::parse_key;
use super::views::{Freshness, Views, view_table};
use crate::state::coverage::Coverage;
use crate::state::error::ViewError;
use crate::store::sql::TableSql;

/// A query with its reader's permissions.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LiveQuery {
    pub view: String,
    /// For a single row.
    pub key: Option<String>,
    pub pairs: Vec<(Cow<'static, str>, Cow<'static, str>)>,
    pub rows: Option<RowFilter>,
    pub links: Option<LinkGrants>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct LiveResult {
    /// A JSON object, whose `lag` the caller replaces. Empty if the reader has no such row. It travels separately.
    #[serde(skip)]
    pub body: Vec<u8>,
    pub cursor: LiveCursor,
    pub interest: Interest,
}

/// The share of a store's read connections that live queries may use.
#[derive(Debug)]
pub(crate) struct LiveSlots {
    all: Semaphore,
    /// Reports and unfiltered lists may be slow, and must leave slots to the others.
    scans: Semaphore,
}

impl LiveSlots {
    pub(crate) fn new(read_connections: u32) -> Self {
        let share = |divisor: u32| Semaphore::new((read_connections / divisor).max(1) as usize);
        Self {
            all: share(2),
            scans: share(4),
        }
    }
}

impl LiveQuery {
    fn row_body(&self, table: &Table, row: Option<Vec<Value>>) -> Vec<u8> {
        let visible = self.rows.as_ref().map(|filter| filter.predicate(table));
        let Some(row) = row.filter(|row| visible.is_none_or(|it| it.accepts(row))) else {
            return Vec::new();
        };
        let mut body = vec![b'{'];
        Layout::of(table).append_members(&mut body, &row);
        body.extend_from_slice(br#","lag":{}}"#);
        body
    }
}

impl Views {
    /// Runs a query once a slot is free. `None` if it then takes longer than `timeout`.
    #[doc(hidden)]
    pub async fn run_live(
        &self,
        query: &LiveQuery,
        timeout: Duration,
    ) -> Result<Option<LiveResult>, ViewError> {
        let interest = self.register_interest(query)?;
        let slots = &self.0.live_slots;
        let _scan = match interest.is_broad() || ReportKind::of(&query.pairs).is_some() {
            true => slots.scans.acquire().await.ok(),
            false => None,
        };
        let _slot = slots.all.acquire().await;
        let read = tokio::time::timeout(timeout, Box::pin(self.read_live(query))).await;
        Ok(read.ok().transpose()?.map(|(body, cursor)| LiveResult {
            body,
            cursor,
            interest,
        }))
    }

    async fn read_live(&self, query: &LiveQuery) -> Result<(Vec<u8>, LiveCursor), ViewError> {
        let LiveQuery { view, pairs, .. } = query;
        let (fresh, rows) = (&Freshness::default(), query.rows.as_ref());
        match (&query.key, self.0.on_demand.get(view)) {
            (Some(key), Some(definition)) => {
                let table = definition.tables.first().ok_or(ViewError::Unknown)?;
                let mut offsets = self.committed();
                let (row, until) = Box::pin(self.fold_values(&definition, key, fresh)).await?;
                offsets.extend(until);
                Ok((query.row_body(table, row), LiveCursor::spanning([offsets])))
            }
            (Some(key), None) => Box::pin(self.read_live_row(query, key)).await,
            (None, _) if ReportKind::of(pairs).is_some() => {
                Box::pin(self.read_report(view, pairs, fresh, rows)).await
            }
            (None, _) => {
                let links = query.links.as_ref();
                let page = self.read_page(view, pairs, fresh, Access { rows, links }, true);
                let (page, cursor) = Box::pin(page).await?;
                Ok((page.to_json(), cursor))
            }
        }
    }

    async fn read_live_row(
        &self,
        query: &LiveQuery,
        key: &str,
    ) -> Result<(Vec<u8>, LiveCursor), ViewError> {
        let (entries, fresh) = ([self.entry(&query.view)?], Freshness::default());
        let is_stale = || self.coverage(&query.view) == Some(Coverage::Stale);
        let was_stale = is_stale();
        let mut session = Box::pin(self.session(&entries, &fresh, &self.patience(&fresh))).await?;
        let (reader, build) = (&mut session.reader, session.builds.get(&query.view)?);
        let table = view_table(build)?;
        if !self.is_shared() {
            self.run(reader.connection(), "BEGIN").await?;
        }
        let cursor = session.builds.cursor(self, reader.connection()).await?;
        let keys = Vec::from_iter(parse_key(table, key).map(|key| self.as_stored(key)));
        let sql = TableSql::new(table, self.dialect(), &build.stored_as(&table.name));
        let mut loaded = Vec::new();
        let read = sql.load(reader.connection(), 0, &keys, &mut loaded).await;
        read.map_err(|error| self.failed(error))?;
        if !self.is_shared() {
            self.run(reader.connection(), "ROLLBACK").await?;
        }
        session.reader.finish();
        let body = query.row_body(table, loaded.pop().and_then(|row| row.values));
        if body.is_empty() && (was_stale || is_stale()) {
            return Err(ViewError::stale(&query.view));
        }
        Ok((body, cursor))
    }

    fn committed(&self) -> Offsets {
        let ends = (0..self.0.shards).map(|shard| self.0.feed.committed_position(shard));
        Offsets(ends.collect())
    }
}
