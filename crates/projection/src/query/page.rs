//! Reads a page of a view, with its total and its linked rows.
//!
//! Invariant: all three come from one snapshot of the store, and obey the reader's row filters.

use std::sync::Arc;

use phalanx_actors::projection::{Table, Value};
use phalanx_actors::views::Dialect;
use serde_json::json;

use super::json::Layout;
use super::links::{LinkGrants, LinkedRows, followed};
use super::live::LiveCursor;
use super::row_filter::RowFilter;
use super::selection::Selection;
use super::views::{Freshness, Page, Pairs, Views, view_table};
use crate::state::build::Build;
use crate::state::entry::Entry;
use crate::state::error::ViewError;
use crate::state::lag::HeldBack;
use crate::store::database::{Connection, Interruptible};
use crate::store::sql::read_types;
use crate::store::sqlite::checksums::RowChecksums;

/// A page ends early once its rows exceed this size.
pub(super) const MAX_PAGE_BYTES: usize = 4 << 20;

/// The cap on a page's `total`.
pub const MAX_TOTAL: u32 = 100_000;

/// Linked rows are loaded for this many rows of a page at a time.
const LINK_BATCH_ROWS: usize = 32;

/// What a reader may see. The default is everything.
#[derive(Debug, Clone, Copy, Default)]
pub struct Access<'a> {
    pub rows: Option<&'a RowFilter>,
    pub links: Option<&'a LinkGrants>,
}

/// A page, and the number of rows on all pages if that was asked for.
#[derive(Debug)]
pub struct CountedPage {
    pub(crate) page: Page,
    total: Total,
    /// What is held back from the view and its linked views.
    pub(super) held: HeldBack,
    pub(super) is_outdated: bool,
}

/// The number of matching rows.
#[derive(Debug, Clone, Copy)]
enum Total {
    NotWanted,
    /// Held-back events may change it.
    Unknown,
    /// Counting stops at one more than [`MAX_TOTAL`].
    Counted(i64),
}

impl CountedPage {
    /// Serializes the page as a response body.
    pub fn to_json(&self) -> Vec<u8> {
        let lag = self
            .page
            .lag
            .to_json(self.held.aggregates, self.is_outdated);
        let mut tail = json!({"next_cursor": self.page.next_cursor, "lag": lag});
        match self.total {
            Total::NotWanted => {}
            Total::Unknown => (tail["total"], tail["total_capped"]) = (json!(null), json!(false)),
            Total::Counted(counted) => {
                tail["total"] = counted.min(i64::from(MAX_TOTAL)).into();
                tail["total_capped"] = (counted > i64::from(MAX_TOTAL)).into();
            }
        }
        let mut body = Vec::with_capacity(self.page.rows.len() + 160);
        body.extend_from_slice(b"{\"rows\":");
        body.extend_from_slice(&self.page.rows);
        body.push(b',');
        // Append the tail without its opening brace.
        body.extend_from_slice(tail.to_string().as_bytes().get(1..).unwrap_or_default());
        body
    }
}

impl Views {
    /// [`Self::list`] with its total, for a reader who may not see everything. Dropping the future stops the query.
    #[doc(hidden)]
    pub async fn page(
        &self,
        view: &str,
        pairs: &Pairs<'_>,
        fresh: &Freshness,
        access: Access<'_>,
    ) -> Result<CountedPage, ViewError> {
        Ok(self.read_page(view, pairs, fresh, access, false).await?.0)
    }

    /// Reads one page of a view. Computes the `LiveCursor` only if `wants_cursor` is set, since that needs a
    /// transaction.
    pub(super) async fn read_page(
        &self,
        view: &str,
        pairs: &Pairs<'_>,
        fresh: &Freshness,
        access: Access<'_>,
        wants_cursor: bool,
    ) -> Result<(CountedPage, LiveCursor), ViewError> {
        let entry = &self.entry(view)?;
        let grants = access.links.unwrap_or(&LinkGrants::All);
        let deadlines = self.deadlines(fresh);
        self.wait_until_available(entry, &deadlines).await;
        let entries = self.involved(entry, pairs, grants)?;
        let mut session = Box::pin(self.session(&entries, fresh, &deadlines)).await?;
        let (reader, builds) = (&mut session.reader, &session.builds);
        let build = builds.get(view)?;
        let table = view_table(build)?;
        let mut selection = parse(entry, build, pairs)?;
        selection.visible = access.rows.map(|it| it.resolve(table)).transpose()?;
        let mut links = Vec::new();
        for link in followed(table, &selection) {
            links.push(LinkedRows::new(self, builds, table, link, grants)?);
        }

        // A PostgreSQL session is already in a transaction.
        let wants_total = selection.options.wants_total();
        let needs_transaction = !self.is_shared()
            && (wants_cursor || wants_total || !links.is_empty() || selection.needs_spellings());
        if needs_transaction {
            Box::pin(self.run(reader.connection(), "BEGIN")).await?;
        }
        let cursor = match wants_cursor {
            true => builds.cursor(self, reader.connection()).await?,
            false => LiveCursor::default(),
        };
        if selection.needs_spellings() {
            Box::pin(self.find_spellings(reader.connection(), build, &mut selection)).await?;
        }
        let (mut own, mut held) = (HeldBack::default(), HeldBack::default());
        if builds.with_letters().next().is_some() {
            let linked = followed(table, &selection).into_iter().map(|it| it.view);
            let (rows, linked) = ((view, &selection), (linked.collect(), grants));
            let found = self.held_back_from_query(reader.connection(), builds, rows, linked);
            (own, held) = Box::pin(found).await?;
            (session.set_aside).map_or(Ok(()), |it| it.refuse(held, builds.lag(self) + held))?;
        }
        let total = match wants_total {
            false => Total::NotWanted,
            true if own.aggregates > 0 => Total::Unknown,
            true => {
                Total::Counted(Box::pin(self.count(reader.connection(), build, &selection)).await?)
            }
        };
        let mut writer = PageWriter::new(table, &selection);
        if links.is_empty() {
            let mut take = |row: Vec<Value>| writer.push(row, &[]);
            Box::pin(self.select(reader.connection(), build, &selection, &mut take)).await?;
        } else {
            Box::pin(self.select_linked(reader, build, &mut writer, &mut links)).await?;
        }
        // If the size limit cut the page short, the statement is still running.
        let has_ended = !writer.is_cut || writer.count == selection.limit;
        if has_ended && needs_transaction {
            Box::pin(self.run(reader.connection(), "ROLLBACK")).await?;
        }
        if has_ended {
            session.reader.finish();
        }
        let (rows, next_cursor) = writer.finish()?;
        let page = Page {
            rows,
            next_cursor,
            lag: builds.lag(self) + held,
        };
        let page = CountedPage {
            page,
            total,
            held,
            is_outdated: builds.is_outdated(),
        };
        Ok((page, cursor))
    }

    /// Validates a query, so that an invalid one fails without waiting for views to catch up. Returns the queried view
    /// and the linked views that the query uses.
    fn involved(
        &self,
        entry: &Arc<Entry>,
        pairs: &Pairs<'_>,
        grants: &LinkGrants,
    ) -> Result<Vec<Arc<Entry>>, ViewError> {
        let (build, _) = self.shown(entry)?;
        let selection = parse(entry, &build, pairs)?;
        let mut entries = vec![Arc::clone(entry)];
        for link in followed(view_table(&build)?, &selection) {
            grants.filter(link.view)?;
            if entries.iter().all(|it| it.name != link.view) {
                entries.push(self.entry(link.view)?);
            }
        }
        Ok(entries)
    }

    /// Runs a statement that has no parameters and returns no rows, such as `BEGIN`.
    pub(crate) async fn run(
        &self,
        mut connection: Connection<'_>,
        text: &'static str,
    ) -> Result<(), ViewError> {
        let done = connection.execute(text, &[]).await;
        done.map(drop).map_err(|error| self.store_error(error))
    }

    async fn count(
        &self,
        mut connection: Connection<'_>,
        build: &Build,
        selection: &Selection,
    ) -> Result<i64, ViewError> {
        let chosen = self.with_best_index(connection.reborrow(), build, selection, false);
        let selection = Box::pin(chosen).await?;
        let statement = selection.count_statement(view_table(build)?, build.id);
        let [counted] = (self.counts(&mut connection, statement, MAX_TOTAL + 1)).await?;
        Ok(counted.into())
    }

    /// Passes the page's rows to `take` until it returns `false`. Includes one extra row if there is a next page.
    pub(crate) async fn select(
        &self,
        mut connection: Connection<'_>,
        build: &Build,
        selection: &Selection,
        take: &mut (dyn FnMut(Vec<Value>) -> bool + Send),
    ) -> Result<(), ViewError> {
        let (table, dialect) = (view_table(build)?, self.dialect());
        let chosen = self.with_best_index(connection.reborrow(), build, selection, true);
        let selection = Box::pin(chosen).await?;
        // Read one extra row to find out whether there is a next page.
        let limit = Value::from(selection.limit + 1);
        let offset = selection.offset().map(Value::from);
        let (mut text, mut bound) = selection.statement(table, dialect, build.id);
        bound.push(&limit);
        if let Some(offset) = &offset {
            text.push_str(" OFFSET ?");
            bound.push(offset);
        }
        let sums = match dialect {
            Dialect::Sqlite => Some(RowChecksums::new(
                &build.stored_as(&table.name),
                table.key_at(),
            )),
            Dialect::Postgres => None,
        };
        let mut damage = None;
        let mut open = |row: Vec<Value>| {
            let Some(sums) = &sums else {
                return take(row);
            };
            match sums.open(row) {
                Ok((values, _)) => take(values),
                Err(error) => {
                    damage = Some(error);
                    false
                }
            }
        };
        let types = read_types(table, dialect);
        let found = connection.each(text, bound, &types, &mut open).await;
        found.map_err(|error| self.store_error(error))?;
        damage.map_or(Ok(()), |error| Err(self.failed(error)))
    }

    /// Reads a page and its linked rows. The whole page is read first, because a connection runs one statement at a
    /// time.
    async fn select_linked(
        &self,
        reader: &mut Interruptible,
        build: &Build,
        writer: &mut PageWriter<'_>,
        links: &mut [LinkedRows<'_>],
    ) -> Result<(), ViewError> {
        let selection = writer.selection;
        let (mut rows, mut bytes, mut is_cut) = (Vec::<Vec<Value>>::new(), 0, false);
        let mut take = |row: Vec<Value>| {
            is_cut = rows.len() == selection.limit as usize || bytes > MAX_PAGE_BYTES;
            if !is_cut {
                bytes += text_bytes(&row);
                rows.push(row);
            }
            !is_cut
        };
        self.select(reader.connection(), build, selection, &mut take)
            .await?;
        'page: for batch in rows.chunks_mut(LINK_BATCH_ROWS) {
            for link in &mut *links {
                link.load(self, reader.connection(), batch).await?;
            }
            for row in batch {
                if !writer.push(std::mem::take(row), links) {
                    break 'page;
                }
            }
        }
        writer.is_cut |= is_cut;
        Ok(())
    }
}

/// Parses a query against the tables of the live build. During a rebuild, those may still lack a column, search, link
/// or index that the view's current code declares. A query that needs one of these fails with `ViewError::Away`.
fn parse(entry: &Entry, build: &Build, pairs: &Pairs<'_>) -> Result<Selection, ViewError> {
    Selection::parse(view_table(build)?, build.version, pairs).map_err(|error| {
        let definition = entry.definition();
        let declared = definition.tables.first();
        if declared.is_some_and(|table| Selection::parse(table, build.version, pairs).is_ok()) {
            let view = &build.name;
            let reason = format!(
                "the view `{view}` is being rebuilt and cannot serve this query yet: {error}"
            );
            return ViewError::Away { reason };
        }
        error
    })
}

fn text_bytes(row: &[Value]) -> usize {
    let bytes = row.iter().map(|value| match value {
        Value::Text(text) => text.len(),
        _ => 0,
    });
    bytes.sum()
}

/// Writes rows as a JSON array, up to the limits of a page.
#[derive(Debug)]
struct PageWriter<'a> {
    selection: &'a Selection,
    layout: Layout<'a>,
    json: Vec<u8>,
    count: u32,
    /// The last row whose sort values fit in a cursor, and the length of `json` after that row.
    last: Option<(Vec<Value>, usize)>,
    /// Whether a row was left for the next page.
    is_cut: bool,
}

impl<'a> PageWriter<'a> {
    fn new(table: &'a Table, selection: &'a Selection) -> Self {
        let mut layout = Layout::of(table);
        if !selection.options.fields.is_empty() {
            layout.retain(&selection.options.fields);
        }
        Self {
            selection,
            layout,
            json: vec![b'['],
            count: 0,
            last: None,
            is_cut: false,
        }
    }

    /// Appends a row, or returns `false` if the page is full.
    fn push(&mut self, row: Vec<Value>, links: &[LinkedRows<'_>]) -> bool {
        if self.count == self.selection.limit || self.json.len() > MAX_PAGE_BYTES {
            self.is_cut = true;
            return false;
        }
        if self.count > 0 {
            self.json.push(b',');
        }
        self.json.push(b'{');
        self.layout.append_members(&mut self.json, &row);
        for link in links {
            link.append_member(&mut self.json, &row);
        }
        self.json.push(b'}');
        if self.selection.can_end_at(&row) {
            self.last = Some((row, self.json.len()));
        }
        self.count += 1;
        true
    }

    /// Returns the finished JSON array, and the cursor of the next page if there is one.
    fn finish(mut self) -> Result<(Vec<u8>, Option<String>), ViewError> {
        let mut next_cursor = None;
        if self.is_cut {
            let (last, end) = self.last.ok_or_else(|| self.selection.cursor_too_long())?;
            self.json.truncate(end);
            next_cursor = Some(self.selection.cursor_after(&last));
        }
        self.json.push(b']');
        Ok((self.json, next_cursor))
    }
}

#[cfg(test)]
mod tests {
    use phalanx_answers::projections::Lag;

    use super::*;

    #[test]
    fn a_total_says_whether_it_was_capped() {
        for (counted, is_capped) in [(100_000, false), (100_001, true)] {
            let page = Page {
                rows: b"[]".to_vec(),
                next_cursor: None,
                lag: Lag::default(),
            };
            let body = CountedPage {
                page,
                total: Total::Counted(counted),
                held: HeldBack::default(),
                is_outdated: false,
            }
            .to_json();
            let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
            assert_eq!(body["total"], 100_000);
            assert_eq!(body["total_capped"], is_capped);
        }
    }
}
