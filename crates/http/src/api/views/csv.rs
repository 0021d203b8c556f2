//! `Accept: text/csv`: returns a view's rows, groups or edges as CSV (RFC 4180).
//!
//! The node that received the request fetches JSON pages and converts them one at a time. So any member can supply the
//! rows, and a slow client holds no database connection. Invariant: an incomplete download ends in an error.

mod form;
mod sorted;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, ETAG, IF_NONE_MATCH, VARY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_answers::projections::Lag;
use phalanx_projection::{MAX_LIMIT, Pairs, ReportKind, ViewError, listed};
use serde::Deserialize;
use serde_json::value::RawValue;

use self::form::Form;
use self::sorted::Sorted;
use super::source::view_of;
use super::{max_lag, set_parameter};
use crate::api::access::Download;
use crate::api::app::App;
use crate::request::connection_state::{Answering, ConnectionState};
use crate::request::query;
use crate::response::Answered;
use crate::response::code::Code;
use crate::response::problem::Problem;

/// Fetches one page as JSON.
pub(crate) type Fetch = Box<dyn Fn(Parts) -> BoxFuture<'static, Answered> + Send + Sync>;

/// A JSON object whose values stay unparsed, so that numbers keep every digit.
type Object<'a> = BTreeMap<&'a str, &'a RawValue>;

#[derive(Deserialize)]
struct Page<'a> {
    #[serde(borrow)]
    rows: Vec<Object<'a>>,
    #[serde(borrow, default)]
    groups: Vec<Object<'a>>,
    next_cursor: Option<String>,
    #[serde(default)]
    truncated: bool,
    #[serde(borrow)]
    lag: Object<'a>,
}

/// Whether a request prefers CSV to JSON.
pub(crate) fn is_wanted(headers: &HeaderMap) -> bool {
    wanted_range(headers).is_some()
}

/// The entry of `Accept` that asks for CSV, with its parameters; `None` unless the client prefers CSV to JSON. At equal
/// quality, a named type beats `*/*`, and otherwise the first entry wins.
fn wanted_range(headers: &HeaderMap) -> Option<&str> {
    let lines = headers
        .get_all(ACCEPT)
        .iter()
        .filter_map(|it| it.to_str().ok());
    let (mut best, mut csv) = ((0.0, true), None);
    for range in lines.flat_map(|line| line.split(',')) {
        let mut parts = range.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default();
        let is = |known: &str| name.eq_ignore_ascii_case(known);
        let quality = parts.find_map(|it| it.strip_prefix("q=")?.parse::<f32>().ok());
        let rank = (quality.unwrap_or(1.0), !is("*/*"));
        if rank > best && (is("text/csv") || is("application/json") || is("*/*")) {
            (best, csv) = (rank, is("text/csv").then_some(range));
        }
    }
    csv
}

fn wanted_form(headers: &HeaderMap) -> Result<Form, Problem> {
    let parameters = wanted_range(headers).unwrap_or_default().split(';');
    let form = parameters
        .filter_map(|it| it.split_once('='))
        .find(|(name, _)| name.trim().eq_ignore_ascii_case("form"));
    form.map_or(Some(Form::Default), |(_, name)| Form::named(name.trim()))
        .ok_or_else(|| Problem::header("Accept", "`form` must be `spreadsheet` or `exact`"))
}

/// Answers with everything that matches, or with one page if the query has a `limit`.
pub(crate) async fn respond(
    app: &Arc<App>,
    asked: &Parts,
    fetch: Fetch,
) -> Result<Response, Box<Problem>> {
    let form = wanted_form(&asked.headers)?;
    let pairs = query::pairs(asked.uri.query())?;
    if listed(&pairs, "page[count]") == ["true"] {
        return Err(Box::new(Problem::query(
            "page[count]",
            "CSV does not support `page[count]`",
        )));
    }
    let mut parts = asked.clone();
    parts.headers.remove(IF_NONE_MATCH);
    let has_limit = !listed(&pairs, "limit").is_empty();
    if !has_limit {
        let limit = ReportKind::of(&pairs).map_or(MAX_LIMIT.to_string(), |_| "all".to_owned());
        set_parameter(&mut parts, "limit", &limit)?;
    }
    let view = view_of(asked.uri.path()).unwrap_or_default();
    let mut sorted = Sorted::of(app, &view, &pairs, &mut parts)?;
    let reply = fetch(parts.clone()).await?;
    if reply.status() != StatusCode::OK {
        return Ok(reply.map(Body::new));
    }
    let (mut head, json) = reply.into_parts();
    let mut page = Page::parse(&json)?;
    page.refuse_parked(&parts.headers)?;
    if let Some(sorted) = &mut sorted {
        sorted.retain_new(&mut page.rows)?;
    }
    let is_truncated = page.truncated || (has_limit && page.next_cursor.is_some());
    describe(&mut head.headers, form, &page.lag, is_truncated);
    let columns = match page.rows.first() {
        Some(row) => columns_of(row),
        None => declared_columns(app, &view, &pairs),
    };
    // Column names are identifiers, so they need no escaping.
    let first = Bytes::from(format!(
        "{}{}\r\n{}",
        form.byte_order_mark(),
        columns.join(","),
        page.lines(&columns, form)?
    ));
    let cursor = page.next_cursor.filter(|_| !has_limit);
    if cursor.is_none() {
        return Ok(Response::from_parts(head, first.into()));
    }

    let first = app.buffers.answer(first)?;
    let answering = parts
        .extensions
        .get_or_insert_default::<Arc<ConnectionState>>()
        .answering();
    answering.chunk_pending();
    let rest = RemainingPages {
        app: Arc::clone(app),
        parts,
        fetch,
        form,
        columns,
        cursor,
        sorted,
        answering,
    };
    let rest = stream::try_unfold(rest, |mut rest| async move {
        let lines = rest.next().await.map_err(|problem| {
            phalanx_base::warn!(
                code = problem.code().describe().name,
                "aborted a CSV download"
            );
            io::Error::other("failed to read the next page of the CSV download")
        })?;
        io::Result::Ok(lines.map(|lines| (lines, rest)))
    });
    head.extensions.insert(Download);
    Ok(Response::from_parts(
        head,
        Body::from_stream(stream::iter([Ok(first)]).chain(rest)),
    ))
}

/// The pages after the first.
struct RemainingPages {
    app: Arc<App>,
    parts: Parts,
    fetch: Fetch,
    form: Form,
    columns: Vec<String>,
    cursor: Option<String>,
    sorted: Option<Sorted>,
    answering: Answering,
}

impl RemainingPages {
    async fn next(&mut self) -> Result<Option<Bytes>, Box<Problem>> {
        if let Some(cursor) = self.cursor.take() {
            set_parameter(&mut self.parts, "cursor", &cursor)?;
        } else if let Some(parts) = self.sorted.as_mut().and_then(|it| it.second_pass.take()) {
            self.parts = parts;
        } else {
            return Ok(None);
        }
        self.answering.chunk_consumed();
        let reply = (self.fetch)(self.parts.clone()).await?;
        if reply.status() != StatusCode::OK {
            return Err(Box::new(Problem::parse(reply.body())));
        }
        let mut page = Page::parse(reply.body())?;
        page.refuse_parked(&self.parts.headers)?;
        if let Some(sorted) = &mut self.sorted {
            sorted.retain_new(&mut page.rows)?;
        }
        let lines = page.lines(&self.columns, self.form)?;
        let lines = self.app.buffers.answer(lines.into())?;
        self.cursor = page.next_cursor;
        self.answering.chunk_pending();
        Ok(Some(lines))
    }
}

/// Converts a JSON response's headers for CSV, and adds the lag, which CSV cannot carry.
fn describe(headers: &mut HeaderMap, form: Form, lag: &Object<'_>, is_truncated: bool) {
    headers.remove(ETAG);
    headers.remove(CONTENT_LENGTH);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(form.media_type()));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.append(VARY, HeaderValue::from_static("Accept"));
    let member = |name: &str| Some(format!("{name}={}", lag.get(name)?));
    let lag: Vec<String> = ["events", "seconds", "dead_letters", "outdated"]
        .into_iter()
        .filter_map(member)
        .collect();
    for (name, value) in [
        ("phalanx-lag", lag.join(", ")),
        ("phalanx-truncated", is_truncated.to_string()),
    ] {
        if let Ok(value) = HeaderValue::try_from(value) {
            headers.insert(name, value);
        }
    }
}

/// A row's column names, in their order in the JSON text.
fn columns_of(row: &Object<'_>) -> Vec<String> {
    let mut names: Vec<&str> = row.keys().copied().collect();
    names.sort_by_key(|name| name.as_ptr());
    names.into_iter().map(str::to_owned).collect()
}

/// Derives the CSV column names from the query and the view's definition, for a result that has no row to take them
/// from. The query must be valid.
fn declared_columns(app: &App, view: &str, pairs: &Pairs<'_>) -> Vec<String> {
    let kind = ReportKind::of(pairs);
    if kind == Some(ReportKind::Groups) {
        let by = listed(pairs, "group[by]")
            .into_iter()
            .filter_map(|it| it.split(':').next());
        // Distinguish a column named `count` from the group's row count.
        let by = by.map(|name| if name == "count" { "by:count" } else { name });
        let selected = listed(pairs, "group[select]");
        let default = selected.is_empty().then_some("count");
        return by
            .chain(selected)
            .chain(default)
            .map(str::to_owned)
            .collect();
    }
    let (fields, links) = (listed(pairs, "page[fields]"), listed(pairs, "page[with]"));
    let (.., views) = app.current();
    let mut columns: Vec<&str> = Vec::new();
    if let Some(table) = views
        .iter()
        .find(|it| it.name == view)
        .and_then(|it| it.tables.first())
    {
        columns.extend(table.shown().map(|column| &*column.name));
        columns.retain(|name| fields.is_empty() || fields.contains(name));
        columns.extend(
            table
                .links()
                .map(|link| link.name)
                .filter(|name| links.contains(name)),
        );
    }
    columns.extend(kind.map(|_| "_depth"));
    columns.into_iter().map(str::to_owned).collect()
}

impl<'a> Page<'a> {
    fn parse(json: &'a [u8]) -> Result<Self, Problem> {
        serde_json::from_slice(json)
            .map_err(|error| Problem::new(Code::Internal, error.to_string()))
    }

    /// A file passes for complete, so it may lack held-back events only within the request's bound on the lag.
    fn refuse_parked(&self, request: &HeaderMap) -> Result<(), ViewError> {
        let member = |name: &str| self.lag.get(name).map_or("", |it| it.get());
        let dead_letters = member("dead_letters").parse().unwrap_or(0);
        if dead_letters == 0 || max_lag::is_sent(request) {
            return Ok(());
        }
        let lag = Lag {
            events: member("events").parse().unwrap_or(0),
            seconds: member("seconds").parse().unwrap_or(0.0),
        };
        Err(ViewError::Parked { lag, dead_letters })
    }

    fn lines(&self, columns: &[String], form: Form) -> Result<String, Problem> {
        let value = |item: &Object<'a>, column: &str| {
            if self.groups.is_empty() || column == "count" {
                return item.get(column).copied();
            }
            let (outer, inner) = column.split_once(':').unwrap_or(("by", column));
            let members: Object<'a> = serde_json::from_str(item.get(outer).copied()?.get()).ok()?;
            members.get(inner).copied()
        };
        let changed = || {
            Problem::new(
                Code::NotReady,
                "the view's columns have changed during the download",
            )
        };
        let mut lines = String::new();
        for item in self.rows.iter().chain(&self.groups) {
            let mut line = String::new();
            for column in columns {
                push_value(&mut line, value(item, column).ok_or_else(changed)?, form);
                line.push(',');
            }
            line.pop();
            // CSV readers skip blank lines, so write an empty quoted field.
            lines.push_str(if line.is_empty() { "\"\"" } else { &line });
            lines.push_str("\r\n");
        }
        Ok(lines)
    }
}

fn push_value(line: &mut String, value: &RawValue, form: Form) {
    match value.get() {
        "null" => {}
        json if json.starts_with('"') => {
            let text: String = serde_json::from_str(json).unwrap_or_else(|_| json.to_owned());
            form.push_text(line, &text);
        }
        json if json.starts_with(['[', '{']) => form.push_json(line, json),
        number_or_boolean => line.push_str(number_or_boolean),
    }
}
