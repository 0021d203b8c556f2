//! Parses a view query (filters, sort, limit and cursor) and validates it against the view's columns.
//!
//! Unknown names and values of the wrong type are rejected before any SQL is built. Invariant: the sort always includes
//! the key, so the order is total. Paging therefore neither repeats nor skips a row whose sort values stay unchanged.

mod index_choice;
mod options;
mod order;
mod terms;
mod values;
mod words;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use phalanx_actors::projection::{Column, ColumnType, Table, Value, moment};
use phalanx_actors::views::quoted;

use self::index_choice::Candidate;
pub use self::options::MAX_OFFSET;
use self::options::PageOptions;
use self::terms::Terms;
pub(super) use self::values::{comparable, is_text, parse_key, parse_typed, parse_value};
use super::row_filter::{Keys, Predicate, upper_bound};
use crate::state::build::{BuildId, stored_as};
use crate::state::error::ViewError;
use crate::store::sql::placeholders;

/// The default page size.
pub(super) const DEFAULT_LIMIT: u32 = 50;
/// The maximum number of rows in a page.
pub const MAX_LIMIT: u32 = 1000;
/// The maximum length of a cursor. It has to fit in the HTTP request line along with the rest of the query.
const MAX_CURSOR_BYTES: usize = 4096;
/// The maximum number of values in one `[in]` or `[any]` filter.
pub const MAX_IN_VALUES: usize = 100;
/// The maximum number of filters prefixed like `and1.`.
const MAX_PREFIXED: usize = 32;
/// Marks a filter in which a member of protocol 11 forwards the reader's permissions. These may change between pages, so
/// it is left out of the cursor's fingerprint. A client gains nothing by sending one: any filter only narrows the result.
pub(super) const GRANTED_PREFIX: &str = "granted.";

/// How a column is compared with one value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Greater,
    GreaterOrEqual,
    Less,
    LessOrEqual,
    IsNull,
    IsNotNull,
}

impl Operator {
    fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "ne" => Self::NotEqual,
            "gt" => Self::Greater,
            "gte" => Self::GreaterOrEqual,
            "lt" => Self::Less,
            "lte" => Self::LessOrEqual,
            _ => return None,
        })
    }

    fn sql(self) -> &'static str {
        match self {
            Self::Equal => "= ?",
            // Unlike `<>`, this also matches `NULL`.
            Self::NotEqual => "IS DISTINCT FROM ?",
            Self::Greater => "> ?",
            Self::GreaterOrEqual => ">= ?",
            Self::Less => "< ?",
            Self::LessOrEqual => "<= ?",
            Self::IsNull => "IS NULL",
            Self::IsNotNull => "IS NOT NULL",
        }
    }
}

/// A condition on one column. Its `Debug` text is hashed into cursors, so it must not change between releases.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Filter {
    column: usize,
    operator: Operator,
    /// `Null` for `IsNull` and `IsNotNull`, which take no SQL parameter.
    value: Value,
}

/// A sort column and whether it descends.
type Sort = (usize, bool);

/// A validated view query: filters, sort, limit and cursor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Selection {
    filters: Vec<Filter>,
    /// For each column with `[in]` or `[any]` filters, the intersection of the values that those filters allow.
    one_of: BTreeMap<usize, BTreeSet<Value>>,
    terms: Terms,
    /// Not part of the cursor fingerprint.
    pub(super) options: PageOptions,
    /// The rows that the reader may see; `None` for all rows. Not part of the cursor fingerprint.
    pub(crate) visible: Option<Predicate>,
    /// The sort order. The key is appended as a tie-breaker, unless the query already sorts by it.
    sort: Vec<Sort>,
    pub(crate) limit: u32,
    /// From the cursor: the sort values of the previous page's last row. `None` if the query has no cursor.
    after: Option<Vec<Value>>,
    /// A hash of the query. Each cursor contains it, so that a cursor from a different query is refused.
    fingerprint: u32,
    /// The index that SQLite must use; `None` leaves the choice to the store.
    index: Option<Candidate>,
}

pub(super) fn refused(parameter: &str, reason: impl Into<String>) -> ViewError {
    ViewError::Query {
        parameter: parameter.to_owned(),
        reason: reason.into(),
    }
}

impl Selection {
    /// Parses the URL-decoded query parameters `pairs`. `version` is the view's, and goes into the cursor fingerprint.
    pub(crate) fn parse(
        table: &Table,
        version: u32,
        pairs: &[(Cow<'_, str>, Cow<'_, str>)],
    ) -> Result<Self, ViewError> {
        let mut selection = Self {
            filters: Vec::new(),
            one_of: BTreeMap::new(),
            terms: Terms::default(),
            options: PageOptions::default(),
            visible: None,
            sort: Vec::new(),
            limit: DEFAULT_LIMIT,
            after: None,
            fingerprint: 0,
            index: None,
        };
        let mut cursor = None;
        let mut granted = Vec::new();
        let mut seen: Vec<&str> = Vec::new();
        let mut lists: BTreeMap<(&str, usize), BTreeSet<Value>> = BTreeMap::new();
        let mut prefixed: BTreeSet<&str> = BTreeSet::new();
        for (parameter, value) in pairs {
            let name = without_prefix(parameter);
            if name != parameter && prefixed.insert(parameter) && prefixed.len() > MAX_PREFIXED {
                let reason = format!(
                    "a query takes at most {MAX_PREFIXED} filters with a prefix such as `and1.`"
                );
                return Err(refused(parameter, reason));
            }
            // Some generated clients send an array by repeating its parameter.
            if let Some(column) = listed_column(name) {
                let column = filtered_column(table, name, column)?;
                let values = lists.entry((parameter, column)).or_default();
                add_values(table, column, name, value, values)?;
                continue;
            }
            if selection.terms.add(table, name, value)?
                || selection.options.add(table, parameter, value)?
            {
                continue;
            }
            if seen.contains(&&**parameter) {
                let reason = format!("query parameter `{parameter}` appears twice");
                return Err(refused(parameter, reason));
            }
            seen.push(parameter);
            if let Some(column) = parameter.strip_prefix(GRANTED_PREFIX) {
                granted.push(parse_filter(table, column, value)?);
                continue;
            }
            match &**parameter {
                "sort" => selection.sort = parse_sort(table, value)?,
                "limit" => selection.limit = parse_limit(value)?,
                "cursor" => cursor = Some(value),
                _ if name.ends_with("[prefix]") => {
                    selection.filters.extend(parse_prefix(table, name, value)?);
                }
                _ => selection.filters.push(parse_filter(table, name, value)?),
            }
        }
        for ((_, column), values) in lists {
            selection.narrow(column, values);
        }
        let key = table.key_at();
        if !selection.sort.iter().any(|(column, _)| *column == key) {
            selection.sort.push((key, false));
        }
        selection.fingerprint = selection.fingerprint(table, version);
        granted.append(&mut selection.filters);
        selection.filters = granted;
        if let Some(cursor) = cursor {
            let after = selection.parse_cursor(table, cursor);
            let after = after.ok_or_else(|| {
                refused(
                    "cursor",
                    "the cursor does not belong to this query; use it with the same view, filters and sort order",
                )
            })?;
            selection.after = Some(after);
        }
        Ok(selection)
    }

    /// Restricts the selection to the rows whose `column` has one of `values`.
    pub(super) fn narrow(&mut self, column: usize, mut values: BTreeSet<Value>) {
        if let Some(allowed) = self.one_of.get(&column) {
            values.retain(|value| allowed.contains(value));
        }
        self.one_of.insert(column, values);
    }

    /// Yields one list per equality, `[in]` or `[any]` filter: the (column, value) pairs that the filter allows.
    pub(super) fn equalities(&self) -> impl Iterator<Item = Vec<(usize, Value)>> {
        let equal = self
            .filters
            .iter()
            .filter(|it| it.operator == Operator::Equal);
        let listed = self
            .one_of
            .iter()
            .map(|(column, values)| values.iter().map(|it| (*column, it.clone())).collect());
        equal
            .map(|it| vec![(it.column, it.value.clone())])
            .chain(listed)
    }

    /// The keys that each equality, `[in]`, `[any]` or `[prefix]` filter on the column `key` accepts.
    pub(super) fn key_filters(&self, key: usize) -> Vec<Keys> {
        let mut found = Vec::new();
        for allowed in self.equalities() {
            if allowed.iter().all(|(column, _)| *column == key) {
                let values = allowed.into_iter().map(|(_, value)| value).collect();
                let prefixes = Vec::new();
                found.push(Keys { values, prefixes });
            }
        }
        let bounds = |operator| {
            let filters = self.filters.iter();
            filters.filter(move |it| it.column == key && it.operator == operator)
        };
        for from in bounds(Operator::GreaterOrEqual) {
            if let Value::Text(prefix) = &from.value
                && let Some(end) = upper_bound(prefix).map(Value::from)
                && bounds(Operator::Less).any(|to| to.value == end)
            {
                let (values, prefixes) = (Vec::new(), vec![from.value.clone()]);
                found.push(Keys { values, prefixes });
            }
        }
        found
    }

    /// Whether the filters accept a missing linked row, all of whose columns count as null.
    pub(super) fn accepts_missing_row(&self) -> bool {
        let accepts_null =
            |it: &Filter| matches!(it.operator, Operator::NotEqual | Operator::IsNull);
        self.filters.iter().all(accepts_null)
            && self.one_of.is_empty()
            && self.terms.accepts_no_terms()
    }

    /// A hash of the query, which a cursor must match in order to continue it.
    fn fingerprint(&self, table: &Table, version: u32) -> u32 {
        let mut text = format!(
            "{} {version} {:?} {:?}",
            table.name, self.filters, self.sort
        );
        if !self.one_of.is_empty() {
            text.push_str(&format!(" {:?}", self.one_of));
        }
        if self.terms != Terms::default() {
            text.push_str(&format!(" {:?}", self.terms));
        }
        crc32c::crc32c(text.as_bytes())
    }

    fn parse_cursor(&self, table: &Table, cursor: &str) -> Option<Vec<Value>> {
        let json = unhex(cursor)?;
        let (fingerprint, parts): (u32, Vec<serde_json::Value>) =
            serde_json::from_slice(&json).ok()?;
        if fingerprint != self.fingerprint || parts.len() != self.sort.len() {
            return None;
        }
        let value = |((column, _), part): (&Sort, serde_json::Value)| {
            let column = table.columns.get(*column)?;
            let value = match (column.column_type, part) {
                (_, serde_json::Value::Null) => Value::Null,
                (ColumnType::Text, serde_json::Value::String(text)) => Value::from(text),
                (ColumnType::Boolean, serde_json::Value::Bool(yes)) => Value::from(yes),
                (ColumnType::Integer, part) => Value::Integer(part.as_i64()?),
                (ColumnType::Time, part) => Value::Time(moment(part.as_i64()?)?),
                _ => return None,
            };
            column.fits(&value).then_some(value)
        };
        self.sort.iter().zip(parts).map(value).collect()
    }

    /// The cursor of the page that begins after `row`.
    pub(crate) fn cursor_after(&self, row: &[Value]) -> String {
        let part = |(column, _): &Sort| match row.get(*column) {
            None | Some(Value::Null) => serde_json::Value::Null,
            Some(Value::Text(text)) => text.as_ref().into(),
            Some(Value::Integer(number)) => (*number).into(),
            Some(Value::Boolean(yes)) => (*yes).into(),
            Some(Value::Time(time)) => time.as_microsecond().into(),
        };
        let parts: Vec<serde_json::Value> = self.sort.iter().map(part).collect();
        let json = serde_json::json!([self.fingerprint, parts]).to_string();
        hex(json.as_bytes())
    }

    /// Whether a cursor after `row` fits `MAX_CURSOR_BYTES`. Sort values can be arbitrarily long.
    pub(crate) fn can_end_at(&self, row: &[Value]) -> bool {
        let text = |(column, _): &Sort| match row.get(*column) {
            Some(Value::Text(text)) => text.len(),
            _ => 0,
        };
        let bytes: usize = self.sort.iter().map(text).sum();
        // JSON escaping and hex encoding turn each text byte into 2 to 12 bytes.
        let cannot = bytes * 2 > MAX_CURSOR_BYTES;
        let fits_if_escaped = bytes * 12 + self.sort.len() * 48 + 32 <= MAX_CURSOR_BYTES;
        fits_if_escaped || !cannot && self.cursor_after(row).len() <= MAX_CURSOR_BYTES
    }

    /// The error for a page in which every row's sort values are too long for a cursor.
    pub(crate) fn cursor_too_long(&self) -> ViewError {
        let most = MAX_CURSOR_BYTES / 2;
        refused(
            "sort",
            format!(
                "the values in the sort columns are too long for a cursor (the limit is about {most} bytes); \
                 sort by another column, or request more rows at once"
            ),
        )
    }

    /// The number of rows to skip. `None` if the query has a cursor, which already points past those rows.
    pub(super) fn offset(&self) -> Option<u32> {
        self.options.offset.filter(|_| self.after.is_none())
    }

    /// Returns the `FROM` and `WHERE` clauses that select all matching rows, and their parameters.
    pub(super) fn matching(&self, table: &Table, build: BuildId) -> (String, Vec<&Value>) {
        let (conditions, bound) = self.conditions(table, build);
        let mut from = quoted(&stored_as(build, &table.name));
        if let Some(index) = &self.index {
            from = format!("{from} INDEXED BY {}", quoted(&index.name));
        }
        (format!("FROM {from} WHERE {conditions}"), bound)
    }

    fn conditions(&self, table: &Table, build: BuildId) -> (String, Vec<&Value>) {
        let (mut conditions, mut bound) = (Vec::new(), Vec::new());
        for filter in &self.filters {
            let (column, operator) = (column_name(table, filter.column), filter.operator.sql());
            conditions.push(format!("{column} {operator}"));
            if filter.value != Value::Null {
                bound.push(&filter.value);
            }
        }
        for (column, values) in &self.one_of {
            let (column, places) = (column_name(table, *column), placeholders(values.len()));
            conditions.push(match values.len() {
                0 => "FALSE".to_owned(),
                _ => format!("{column} IN ({places})"),
            });
            bound.extend(values);
        }
        conditions.extend(self.terms.sql(table, build, &mut bound));
        if let Some(visible) = &self.visible {
            conditions.push(visible.sql(table, build, &mut bound));
        }
        if conditions.is_empty() {
            conditions.push("1 = 1".to_owned());
        }
        (conditions.join(" AND "), bound)
    }

    /// Returns the SQL that counts all matching rows, and its parameters. The caller binds the limit last.
    pub(super) fn count_statement(&self, table: &Table, build: BuildId) -> (String, Vec<&Value>) {
        let (matching, bound) = self.matching(table, build);
        let text = format!("SELECT count(*) FROM (SELECT 1 {matching} LIMIT ? + 0) AS counted");
        (text, bound)
    }
}

/// Strips a prefix such as `and1.` from a filter's name. These prefixes let a query repeat a filter.
pub(super) fn without_prefix(parameter: &str) -> &str {
    let split = parameter
        .strip_prefix("and")
        .and_then(|rest| rest.split_once('.'));
    let split = split.filter(|(number, _)| number.parse::<u32>().is_ok());
    split.map_or(parameter, |(_, name)| name)
}

/// The column of an `[in]` or `[any]` filter.
fn listed_column(name: &str) -> Option<&str> {
    name.strip_suffix("[in]").or(name.strip_suffix("[any]"))
}

fn column_name(table: &Table, column: usize) -> String {
    let column = table.columns.get(column);
    column.map_or_else(String::new, |column| quoted(&column.name))
}

/// Turns a `[prefix]` filter into a range. Unlike `LIKE`, a range can always use an index and needs no escaping.
fn parse_prefix(table: &Table, parameter: &str, prefix: &str) -> Result<Vec<Filter>, ViewError> {
    let name = parameter.strip_suffix("[prefix]").unwrap_or(parameter);
    let column = filtered_column(table, parameter, name)?;
    if !table.find(name).is_some_and(|it| is_text(table, it)) {
        return Err(refused(parameter, format!("`{name}` is not a text column")));
    }
    let bound = |operator, text: String| Filter {
        column,
        operator,
        value: text.into(),
    };
    let mut range = vec![bound(Operator::GreaterOrEqual, prefix.to_owned())];
    range.extend(upper_bound(prefix).map(|end| bound(Operator::Less, end)));
    Ok(range)
}

fn parse_sort(table: &Table, value: &str) -> Result<Vec<Sort>, ViewError> {
    let mut sort: Vec<Sort> = Vec::new();
    for part in value.split(',') {
        let (name, descends) = match part.strip_prefix('-') {
            Some(name) => (name, true),
            None => (part, false),
        };
        let column = column_at(table, name)
            .ok_or_else(|| refused("sort", format!("{}; {}", no_column(name), known(table))))?;
        if sort.iter().any(|(other, _)| *other == column) {
            return Err(refused("sort", format!("`{name}` appears twice")));
        }
        comparable(table, column, "sort")?;
        sort.push((column, descends));
    }
    Ok(sort)
}

pub(super) fn parse_limit(value: &str) -> Result<u32, ViewError> {
    let digits = !value.is_empty() && value.bytes().all(|b| b.is_ascii_digit());
    let parsed = value.parse().ok();
    parsed
        .filter(|limit| digits && (1..=MAX_LIMIT).contains(limit))
        .ok_or_else(|| {
            let reason = format!("`limit` must be a whole number from 1 to {MAX_LIMIT}");
            refused("limit", reason)
        })
}

fn parse_filter(table: &Table, name: &str, value: &str) -> Result<Filter, ViewError> {
    let (column, operator) = match name.strip_suffix(']').and_then(|n| n.split_once('[')) {
        None => (name, Operator::Equal),
        Some((column, "is")) => match value {
            "null" => (column, Operator::IsNull),
            "notnull" => (column, Operator::IsNotNull),
            _ => return Err(refused(name, format!("`{name}` must be null or notnull"))),
        },
        Some((column, word)) => {
            let operator = Operator::parse(word).ok_or_else(|| {
                let known = match column {
                    "page" if column_at(table, column).is_none() => "offset, count, fields, with",
                    "group" if column_at(table, column).is_none() => "by, select, having, zone",
                    "walk" if column_at(table, column).is_none() => "edge, from, depth",
                    _ => "gte, gt, lte, lt, ne, is, in, prefix, has, search, any, lacks, match",
                };
                let reason = format!("`{word}` is not one of {known}");
                refused(name, reason)
            })?;
            (column, operator)
        }
    };
    let column = filtered_column(table, name, column)?;
    let value = match operator {
        Operator::IsNull | Operator::IsNotNull => Value::Null,
        _ => parse_value(table, column, name, value)?,
    };
    Ok(Filter {
        column,
        operator,
        value,
    })
}

pub(super) fn filtered_column(
    table: &Table,
    parameter: &str,
    name: &str,
) -> Result<usize, ViewError> {
    column_at(table, name).ok_or_else(|| {
        let hint = match name.split_once('.') {
            Some((link, _)) if table.links().any(|it| it.name == link) => {
                "columns of linked views can be used only in a grouped query of this view"
                    .to_owned()
            }
            _ => known(table),
        };
        refused(parameter, format!("{}; {hint}", no_column(name)))
    })
}

/// Adds the comma-separated values of an `[in]` filter, or the one value of an `[any]` filter.
fn add_values(
    table: &Table,
    column: usize,
    parameter: &str,
    list: &str,
    values: &mut BTreeSet<Value>,
) -> Result<(), ViewError> {
    let is_list = parameter.ends_with("[in]");
    for text in list.split(|it| is_list && it == ',') {
        values.insert(parse_value(table, column, parameter, text)?);
        if values.len() > MAX_IN_VALUES {
            let reason = format!("`{parameter}` takes at most {MAX_IN_VALUES} values");
            return Err(refused(parameter, reason));
        }
    }
    Ok(())
}

/// Parses a change stream's key filter. An empty set means all keys.
pub(crate) fn parse_key_filter(
    table: &Table,
    pairs: &[(Cow<'_, str>, Cow<'_, str>)],
) -> Result<BTreeSet<Value>, ViewError> {
    let (key, column) = (&*table.key, table.key_at());
    let mut keys = BTreeSet::new();
    for (at, (name, value)) in pairs.iter().enumerate() {
        let is_list = listed_column(name) == Some(key);
        if at > 0 && !(is_list && pairs.first().is_some_and(|(first, _)| first == name)) {
            return Err(refused(name, "a change stream takes only one filter"));
        }
        if is_list {
            add_values(table, column, name, value, &mut keys)?;
        } else if name == key {
            keys.insert(parse_value(table, column, name, value)?);
        } else {
            let reason =
                format!("changes can be filtered only by `{key}=`, `{key}[in]=` or `{key}[any]=`");
            return Err(refused(name, reason));
        }
    }
    Ok(keys)
}

pub(super) fn column_at(table: &Table, name: &str) -> Option<usize> {
    let named = |column: &Column| !column.hidden && column.name == name;
    table.columns.iter().position(named)
}

fn no_column(name: &str) -> String {
    format!("the view has no column `{name}`")
}

fn known(table: &Table) -> String {
    let names: Vec<&str> = table.shown().map(|column| &*column.name).collect();
    format!("it has {}", names.join(", "))
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() * 2);
    for byte in bytes {
        // Writing to a string cannot fail.
        let _written = write!(text, "{byte:02x}");
    }
    text
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    if !text.len().is_multiple_of(2) || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
        return None;
    }
    let pair = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(pair).collect()
}

#[cfg(test)]
mod tests;
