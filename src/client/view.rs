//! Queries of one view, built and validated as HTTP API queries.

pub(super) mod report;

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use phalanx_actors::format::variant::exact;
use phalanx_http::Code;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use self::report::ViewLag;
use super::{Client, Error, Positions};

/// A query of one view, run by [`page`](Self::page) or [`row`](Self::row). All of its conditions must hold. Values
/// need no escaping.
#[derive(Debug, Clone)]
#[must_use = "a query runs only when `page` or `row` is awaited"]
pub struct ViewQuery<'a> {
    client: &'a Client,
    view: &'static str,
    pairs: Vec<(String, String)>,
    after: Positions,
    wait: Duration,
    matches_nothing: bool,
    counts: bool,
    headers: Vec<(&'static str, String)>,
}

/// A page of rows.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct Page<T> {
    /// The rows. There may be further pages even if this one has fewer rows than the limit.
    pub rows: Vec<T>,
    /// Pass this to [`cursor`](ViewQuery::cursor) on the same query to get the next page. `None` on the last page.
    pub next_cursor: Option<String>,
    /// The number of rows on all pages together, or `None` if the query did not call [`count`](ViewQuery::count) or
    /// parked events may change it.
    pub total: Option<u64>,
    /// Whether counting stopped at its limit, so that there are more rows than `total`.
    #[serde(default)]
    pub total_capped: bool,
    /// How far the rows were behind.
    pub lag: ViewLag,
}

impl<'a> ViewQuery<'a> {
    pub(super) fn new(client: &'a Client, view: &'static str) -> Self {
        Self {
            client,
            view,
            pairs: Vec::new(),
            after: Positions::default(),
            wait: Duration::MAX,
            matches_nothing: false,
            counts: false,
            headers: Vec::new(),
        }
    }

    /// The column equals the value.
    pub fn eq(self, column: &str, value: impl Display) -> Self {
        let name = self.unused(column);
        self.set(&name, &value)
    }

    /// The column does not equal the value.
    pub fn ne(self, column: &str, value: impl Display) -> Self {
        self.filter(column, "ne", &value)
    }

    /// The column is greater than the value.
    pub fn gt(self, column: &str, value: impl Display) -> Self {
        self.filter(column, "gt", &value)
    }

    /// The column is at least the value.
    pub fn gte(self, column: &str, value: impl Display) -> Self {
        self.filter(column, "gte", &value)
    }

    /// The column is less than the value.
    pub fn lt(self, column: &str, value: impl Display) -> Self {
        self.filter(column, "lt", &value)
    }

    /// The column is at most the value.
    pub fn lte(self, column: &str, value: impl Display) -> Self {
        self.filter(column, "lte", &value)
    }

    /// The column equals one of at most 100 values. With no values, no row matches.
    pub fn one_of(mut self, column: &str, values: impl IntoIterator<Item: Display>) -> Self {
        let values: Vec<String> = values.into_iter().map(|it| it.to_string()).collect();
        if values.is_empty() {
            self.matches_nothing = true;
            return self.is_null(column).is_not_null(column);
        }
        // `[in]` separates values with commas, so a value that contains one needs `[any]`.
        if !values.iter().any(|value| value.contains(',')) {
            return self.filter(column, "in", &values.join(","));
        }
        let name = self.unused(&format!("{column}[any]"));
        values
            .iter()
            .fold(self, |query, value| query.set(&name, value))
    }

    /// The column is null.
    pub fn is_null(self, column: &str) -> Self {
        self.filter(column, "is", &"null")
    }

    /// The column is not null.
    pub fn is_not_null(self, column: &str) -> Self {
        self.filter(column, "is", &"notnull")
    }

    /// The text column starts with this text, in the same letter case.
    pub fn prefix(self, column: &str, text: impl Display) -> Self {
        self.filter(column, "prefix", &text)
    }

    /// The list column has this item.
    pub fn has(self, column: &str, item: impl Display) -> Self {
        self.set(&format!("{column}[has]"), &item)
    }

    /// The list column does not have this item, or is null.
    pub fn lacks(self, column: &str, item: impl Display) -> Self {
        self.set(&format!("{column}[lacks]"), &item)
    }

    /// The searchable column has all of these words, in any letter case.
    pub fn search(self, column: &str, words: impl Display) -> Self {
        self.set(&format!("{column}[search]"), &words)
    }

    /// Like [`search`](Self::search), but ignores accents and treats the last word as a prefix.
    pub fn matches(self, column: &str, words: impl Display) -> Self {
        self.set(&format!("{column}[match]"), &words)
    }

    /// Sorts by a comma-separated list of columns. A leading `-` means descending order, as in `-created,id`.
    pub fn sort(self, columns: &str) -> Self {
        self.set("sort", &columns)
    }

    /// The page size, from 1 to 1,000. The default is 50.
    pub fn limit(self, rows: u64) -> Self {
        self.set("limit", &rows)
    }

    /// Skips this many rows. A cursor costs less.
    pub fn offset(self, rows: u64) -> Self {
        self.set("page[offset]", &rows)
    }

    /// Continues after the page that had this [`next_cursor`](Page::next_cursor).
    pub fn cursor(self, cursor: &str) -> Self {
        self.set("cursor", &cursor)
    }

    /// Also counts the matching rows on all pages, and returns the count in [`total`](Page::total).
    pub fn count(mut self) -> Self {
        self.counts = true;
        self.set("page[count]", &true)
    }

    /// Returns only these columns.
    pub fn fields(self, columns: impl IntoIterator<Item: Display>) -> Self {
        (columns.into_iter()).fold(self, |query, column| query.append("page[fields]", &column))
    }

    /// Follows the view's link named `link`. Each row gets a field of that name, which holds the linked row or null.
    pub fn with(self, link: &str) -> Self {
        self.append("page[with]", &link)
    }

    /// Waits until the view reflects these writes, usually `&sent`. Repeated calls accumulate.
    pub fn after(mut self, writes: impl Into<Positions>) -> Self {
        self.after.include(writes);
        self
    }

    /// Limits how long the query waits for the writes given to `after`. On timeout it fails with `view-behind`.
    /// `projections.max_wait_ms` is both the default and the maximum.
    pub fn wait(mut self, timeout: Duration) -> Self {
        self.wait = timeout;
        self
    }

    /// Makes the query fail with `view-behind` if the view may lag by more than `lag`. Within that bound, it also
    /// accepts a row or a report that lacks parked events.
    pub fn max_lag(mut self, lag: Duration) -> Self {
        let millis = u32::try_from(lag.as_millis()).unwrap_or(u32::MAX);
        self.headers = vec![("phalanx-max-lag", format!("{millis}ms"))];
        self
    }

    /// Reads the matching rows as CSV with a header line: all of them, or one page if `limit` was called. Text that
    /// a spreadsheet could read as a formula is escaped with `'`.
    ///
    /// # Errors
    /// As [`page`](Self::page), or when the result exceeds 32 MiB.
    pub async fn csv(self) -> Result<String, Error> {
        self.fetch_as("text/csv").await
    }

    /// Like [`csv`](Self::csv), with the byte order mark by which Excel recognises UTF-8.
    ///
    /// # Errors
    /// As [`csv`](Self::csv).
    pub async fn csv_spreadsheet(self) -> Result<String, Error> {
        self.fetch_as("text/csv; form=spreadsheet").await
    }

    /// Like [`csv`](Self::csv), but formulas are not escaped, so the output is unsafe in a spreadsheet.
    ///
    /// # Errors
    /// As [`csv`](Self::csv).
    pub async fn csv_exact(self) -> Result<String, Error> {
        self.fetch_as("text/csv; form=exact").await
    }

    async fn fetch_as(mut self, media_type: &str) -> Result<String, Error> {
        self.headers.push(("accept", media_type.to_owned()));
        Ok(String::from_utf8_lossy(&self.fetch(None).await?).into_owned())
    }

    /// Reads a page of rows. `T` has fields with the names of the columns that it needs.
    ///
    /// # Errors
    /// When the query is invalid or too costly, the view is behind or unavailable, or a row does not fit `T`.
    pub async fn page<T: DeserializeOwned>(self) -> Result<Page<T>, Error> {
        if self.matches_nothing {
            return Ok(Page {
                rows: Vec::new(),
                next_cursor: None,
                total: self.counts.then_some(0),
                total_capped: false,
                lag: ViewLag::default(),
            });
        }
        let body = self.fetch(None).await?;
        exact::from_json(&body).map_err(row_decode_error)
    }

    /// Reads the row with this key, if there is one. Of the query's options, use only `after` and `wait` with this.
    ///
    /// # Errors
    /// As [`page`](Self::page).
    pub async fn row<T: DeserializeOwned>(self, key: &str) -> Result<Option<T>, Error> {
        let row = self.fetch_row(key).await?;
        row.map(serde_json::from_value)
            .transpose()
            .map_err(row_decode_error)
    }

    async fn fetch_row(self, key: &str) -> Result<Option<Value>, Error> {
        // An empty key cannot be written as a URL path segment, so treat the row as missing.
        if key.is_empty() {
            return Ok(None);
        }
        let body = match self.fetch(Some(key)).await {
            Err(error) if error.is(Code::RowNotFound) => return Ok(None),
            body => body?,
        };
        let mut row: Map<String, Value> = exact::from_json(&body).map_err(row_decode_error)?;
        row.remove("lag");
        Ok(Some(Value::Object(row)))
    }

    async fn fetch(mut self, key: Option<&str>) -> Result<Bytes, Error> {
        let client = self.client;
        let after = self.after.to_string();
        if !after.is_empty() {
            let wait = format!("{}ms", client.api().view_wait(self.wait).as_millis());
            self = self.set("after", &after).set("wait", &wait);
        }
        let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let pair = |(name, value): &(String, String)| format!("{}={}", encode(name), encode(value));
        let query: Vec<String> = self.pairs.iter().map(pair).collect();
        let key = key.map(|key| format!("/{}", encode(key)));
        let (view, key) = (self.view, key.unwrap_or_default());
        let target = format!("/v1/views/{view}{key}?{}", query.join("&"));
        let read = Box::pin(client.api().view(target, self.headers));
        client.run(read).await.map_err(Error::new)
    }

    fn filter(self, column: &str, operator: &str, value: &dyn Display) -> Self {
        let name = self.unused(&format!("{column}[{operator}]"));
        self.set(&name, value)
    }

    /// Returns a unique query parameter name for `filter`. A repeated name would either widen the earlier filter or
    /// be refused.
    fn unused(&self, filter: &str) -> String {
        let (mut name, mut number) = (filter.to_owned(), 0);
        while self.pairs.iter().any(|(used, _)| *used == name) {
            number += 1;
            name = format!("and{number}.{filter}");
        }
        name
    }

    fn set(mut self, name: &str, value: &dyn Display) -> Self {
        self.pairs.push((name.to_owned(), value.to_string()));
        self
    }

    /// Appends `item` to the comma-separated list in the query parameter `name`, and adds the parameter if it is new.
    fn append(mut self, name: &str, item: &dyn Display) -> Self {
        if let Some((_, list)) = self.pairs.iter_mut().find(|(known, _)| known == name) {
            *list = format!("{list},{item}");
            return self;
        }
        self.set(name, item)
    }
}

pub(super) fn row_decode_error(error: serde_json::Error) -> Error {
    Error::internal("a row cannot be deserialized as the requested type", &error)
}
