//! `GET /v1/views/{view}` and `GET /v1/views/{view}/{key}`: the rows of a read model.
//!
//! Translates requests for the read side, and its errors into problems. The read side validates
//! columns and values.

pub(crate) mod changes;
pub(crate) mod csv;
pub(crate) mod etag;
pub(crate) mod live;
pub(crate) mod max_lag;
pub(crate) mod source;

use std::borrow::Cow;
use std::time::Duration;

use axum::extract::State;
use http::{HeaderMap, HeaderValue, StatusCode, request};
use phalanx_actors::names::Position;
use phalanx_answers::projections::Lag;
use phalanx_projection::{
    Access, Freshness, MAX_DEPTH, MAX_OFFSET, MAX_TOTAL, ReportKind, ViewError, Views,
};
use serde_json::Value;
use serde_json::json;

use super::app::App;
use super::query_proxy::{Forwarded, link_grants, row_filter};
use super::segments::decode;
use crate::api::Endpoint;
use crate::api::extract::{AppState, Segments};
use crate::api::positions::require_not_lost;
use crate::api::timeline::inherited;
use crate::request::headers::{PREFER, PREFERENCE_APPLIED};
use crate::request::query;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Reply, typed};
use crate::routes::operation::{
    JSON, Response, Tag, array, cursor, header, limit, object, query, reference, slot, string,
};
use crate::routes::{NodeRole, Permission};

const PAGE_PATH: &str = "/v1/views/{view}";
const ROW_PATH: &str = "/v1/views/{view}/{key}";
/// How long a view may take to reach `after` when the query does not say.
const DEFAULT_WAIT: Duration = Duration::from_secs(1);

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let tagged = |status, description| {
        Response::new(status, description).header("ETag", "A weak tag, for `If-None-Match`.")
    };
    let next = "To get the next page, repeat the query with this value as `cursor`. More pages may follow even if \
     this one has fewer rows than `limit`.";
    let page = object(
        &["rows", "next_cursor", "lag"],
        json!({
            "rows": array(slot("row")),
            "next_cursor": {"type": ["string", "null"], "description": next},
            "lag": reference("Lag"),
            "total": {"type": ["integer", "null"], "description": "With `page[count]`: the number of rows across all \
                pages, or null if parked events may change it."},
            "total_capped": {"type": "boolean", "description": "Whether there are more rows than `total`."},
            "groups": array(reference("Group")),
            "truncated": {"type": "boolean", "description": "For a `group[...]` or `walk[...]` query: whether \
                groups or rows were left out. Rows beyond a walk's maximum depth count as left out."},
        }),
    );
    let sort = "Comma-separated columns; `-` before a column sorts it in descending order. Groups can also \
     be sorted by a value from `group[select]`, as in `-sum:cents`.";
    vec![
        Endpoint::get(PAGE_PATH, list)
            .access(Permission::ViewPage, NodeRole::Views)
            .describe("listRows", Tag::VIEWS, "Read rows of a view")
            .details(
                "Filter with `column=value`, `column[gte|gt|lte|lt|ne]=value`, `column[in]=a,b,c`, \
                 `column[any]=value`, `column[is]=null|notnull`, `column[prefix]=text`, `column[has|lacks]=item` or \
                 `column[search|match]=words`. To repeat a filter, add a prefix, as in `and1.column[in]`. \
                 `page[fields]=a,b` chooses columns, and `page[with]=link` adds linked rows. `group[...]` returns \
                  `groups` instead of rows. `walk[...]` traverses a graph in which each row is an edge. With \
                  `Accept: text/csv`, all results are returned as CSV unless `limit` is set. Values that look like \
                  spreadsheet formulas are escaped. `text/csv; form=spreadsheet` also adds a byte order mark, and \
                  `text/csv; form=exact` leaves all values unchanged.",
            )
            .specialized_as("list")
            .parameters([slot("filters"), query("sort", sort, string()), limit(50), cursor()])
            .parameters(page_parameters())
            .parameters(report_parameters())
            .parameters(freshness_parameters())
            // CSV is not declared as a media type: generated clients would then give every response the union type
            // `page | string`.
            .response(
                tagged(200, "A page of rows, groups or edges; as `text/csv` if `Accept` prefers that.")
                    .header("Phalanx-Lag", "With CSV: `events=N, seconds=N, dead_letters=N, outdated=BOOLEAN`.")
                    .header("Phalanx-Truncated", "With CSV: `true` if `limit` has left something out.")
                    .content(JSON, page),
            )
            .response(tagged(304, "The rows are unchanged."))
            .problems(&[400, 404, 500, 503, 504]),
        Endpoint::get(ROW_PATH, row)
            .access(Permission::ViewRow, NodeRole::Views)
            .describe("readRow", Tag::VIEWS, "Read one row by its key")
            .specialized_as("row")
            .parameters(freshness_parameters())
            .response(tagged(200, "The row, with the view's lag.").content(JSON, slot("row")))
            .response(tagged(304, "The row is unchanged."))
            .problems(&[400, 404, 500, 503, 504]),
    ]
}

fn page_parameters() -> [Value; 2] {
    let offset = json!({"type": "integer", "minimum": 0, "maximum": MAX_OFFSET});
    let count = format!("Add `total`, which counts up to {MAX_TOTAL} rows.");
    [
        query(
            "page[offset]",
            "Skip this many rows. A `cursor` overrides it.",
            offset,
        ),
        query("page[count]", &count, json!({"type": "boolean"})),
    ]
}

fn report_parameters() -> [Value; 7] {
    let list = |name: &str, description: &str, items: Value| {
        let mut parameter = query(name, description, array(items));
        parameter["explode"] = false.into();
        parameter
    };
    let by = "Up to three columns, each written as `column` or `link.column`. To group a time column into \
     buckets, append `:minute`, `:hour`, `:day`, `:week`, `:month`, `:quarter` or `:year`.";
    let select = "`count` (the default), `sum:column`, `min:column`, `max:column`, `avg:column` or `distinct:column`.";
    let having = "Keeps the groups that meet a condition, such as `count:gte:22` or `sum:cents:lt:0`. The operators are \
        `eq`, `ne`, `gt`, `gte`, `lt` and `lte`. Repeat the parameter for each condition.";
    let edge = "Treats each row as an edge of a graph, from the first of these two columns to the second. The \
        first must be the view's key or the first column of an index.";
    let depth = json!({"type": "integer", "minimum": 1, "maximum": MAX_DEPTH});
    [
        list("group[by]", by, slot("dimension")),
        list("group[select]", select, slot("measure")),
        query("group[having]", having, array(string())),
        query(
            "group[zone]",
            "The IANA zone of time buckets; UTC by default.",
            string(),
        ),
        list("walk[edge]", edge, string()),
        query(
            "walk[from]",
            "Start at the rows whose first `walk[edge]` column has this value.",
            string(),
        ),
        query(
            "walk[depth]",
            "The maximum number of hops; 1 by default.",
            depth,
        ),
    ]
}

fn freshness_parameters() -> [Value; 4] {
    let positions = json!({"type": "string", "pattern": "^[0-9]+:[0-9]+(,[0-9]+:[0-9]+)*$"});
    let wait = "How long to wait for the view to reach `after`, such as `2s`. If it takes longer, the response is \
        504 `view-behind`. The default is one second, unless `Prefer` sets another.";
    [
        query(
            "after",
            "Wait until the view includes the events at these comma-separated positions.",
            positions,
        ),
        // No `default`: generated clients would send it, and it would override `Prefer`.
        query("wait", wait, string()),
        header(
            "Prefer",
            "An alternative to the `wait` parameter, in seconds, such as `wait=2`.",
            string(),
        ),
        header(
            max_lag::HEADER,
            "The maximum lag, such as `5s`. If the result may be older, the response is 504 `view-behind`.",
            string(),
        ),
    ]
}

/// Answers with a page of rows, with groups, or with the edges of a graph walk.
async fn list(
    State(app): AppState,
    Segments([view]): Segments<1>,
    parts: request::Parts,
) -> Answered {
    let (view, views) = find(&app, &view)?;
    let (fresh, rest, applied) = freshness(&app, &parts)?;
    check_positions(&app, &fresh).await?;
    let limit = app.limits.request_timeout();
    let access = Access {
        rows: row_filter(&parts).map(|filter| &**filter),
        links: link_grants(&parts),
    };
    let page = Box::pin(async {
        if ReportKind::of(&rest).is_some() {
            let allows_parked = max_lag::is_sent(&parts.headers);
            return Box::pin(views.report(&view, &rest, &fresh, access, allows_parked)).await;
        }
        Ok(views.page(&view, &rest, &fresh, access).await?.to_json())
    });
    let listed = tokio::time::timeout(limit, page).await;
    let listed = listed.map_err(|_| crate::response::answers::timed_out(false, limit))?;
    let page = listed
        .map_err(|error| problem(error, views.count_letters(&view), views.is_outdated(&view)))?;
    Ok(rendered(page, applied))
}

async fn row(
    State(app): AppState,
    Segments([view, key]): Segments<2>,
    parts: request::Parts,
) -> Answered {
    let (view, views) = find(&app, &view)?;
    let (fresh, rest, applied) = freshness(&app, &parts)?;
    check_positions(&app, &fresh).await?;
    if let Some((name, _)) = rest.first() {
        let detail = format!("unknown query parameter `{name}`");
        return Err(Box::new(Problem::query(name, detail)));
    }
    let no_text = || Problem::new(Code::RowNotFound, "the key is not UTF-8");
    let key = decode(&key).ok_or_else(no_text)?;
    let limit = app.limits.request_timeout();
    let found = views.look_up(&view, &key, &fresh, row_filter(&parts).cloned());
    let found = tokio::time::timeout(limit, found).await;
    let found = found.map_err(|_| crate::response::answers::timed_out(false, limit))?;
    let failed = |error| problem(error, views.count_letters(&view), views.is_outdated(&view));
    let found = found.map_err(failed)?;
    let (lag, letters, is_outdated) = (found.lag, found.held.aggregates, found.is_outdated);
    // The missing row of a stale view becomes a 503, with which a client tries another node.
    let is_undecided = || found.members.is_none() && source::is_stale(&app, &view);
    if found.held.is_misleading && !max_lag::is_sent(&parts.headers) && !is_undecided() {
        found.held.refuse_misleading(lag).map_err(failed)?;
    }
    let missing = || problem(ViewError::NoRow { lag }, letters, is_outdated);
    let members = found.members.ok_or_else(missing)?;
    let mut body = Vec::with_capacity(members.len() + 96);
    body.push(b'{');
    body.extend_from_slice(&members);
    body.extend_from_slice(b",\"lag\":");
    body.extend_from_slice(lag.to_json(letters, is_outdated).to_string().as_bytes());
    body.push(b'}');
    Ok(rendered(body, applied))
}

/// Resolves a view's name and local store. The request keeps using that store even if the view moves.
fn find<'v>(app: &App, view: &'v str) -> Result<(Cow<'v, str>, Views), Problem> {
    let name = decode(view).ok_or(ViewError::Unknown)?;
    let views = app.views.of(&name)?;
    Ok((name, views))
}

/// The required freshness, the remaining query parameters, and the applied `Prefer: wait` in seconds.
type ParsedQuery<'a> = (Freshness, Vec<(Cow<'a, str>, Cow<'a, str>)>, Option<u64>);

fn freshness<'a>(app: &App, parts: &'a request::Parts) -> Result<ParsedQuery<'a>, Problem> {
    let mut rest = query::pairs(parts.uri.query())?;
    let mut take = |name: &str| -> Result<Option<Cow<'a, str>>, Problem> {
        let Some(at) = rest.iter().position(|(found, _)| found == name) else {
            return Ok(None);
        };
        let (_, value) = rest.remove(at);
        if rest.iter().any(|(found, _)| found == name) {
            let detail = format!("query parameter `{name}` appears twice");
            return Err(Problem::query(name, detail));
        }
        Ok(Some(value))
    };
    let after = take("after")?.map(|after| positions(&after)).transpose()?;
    let wait = take("wait")?.map(|wait| query::duration("wait", &wait));
    let wait = wait.transpose()?;
    let preferred = preferred_wait(&parts.headers);
    let most = app.max_wait.min(app.limits.answer_within());
    let applied = preferred.filter(|_| wait.is_none() && after.is_some());
    let applied = applied.map(|seconds| seconds.min(most.as_secs()));
    let wait = wait.or(preferred.map(Duration::from_secs));
    let wait = wait.unwrap_or(DEFAULT_WAIT).min(most);
    let forwarded = parts.extensions.get::<Forwarded>();
    let fresh = Freshness {
        after: inherited::translate(app, after.unwrap_or_default())?,
        wait: forwarded.map_or(wait, |forwarded| forwarded.remaining_wait(wait)),
    };
    Ok((fresh, rest, applied))
}

/// Sets or replaces a query parameter. `value` must need no escaping.
fn set_parameter(parts: &mut request::Parts, name: &str, value: &str) -> Result<(), Problem> {
    let mut pairs: Vec<&str> = parts.uri.query().unwrap_or_default().split('&').collect();
    pairs.retain(|pair| {
        pair.split('=')
            .next()
            .and_then(decode)
            .is_none_or(|it| it != name)
    });
    let target = format!("{}?{name}={value}&{}", parts.uri.path(), pairs.join("&"));
    let too_long = |_| Problem::new(Code::UriTooLong, "the query is longer than 64 KiB");
    parts.uri = target.parse().map_err(too_long)?;
    Ok(())
}

/// Refuses `after` positions that were lost in a restore. The view's offsets are already beyond such positions, so
/// waiting for them would succeed although their events are missing.
async fn check_positions(app: &App, fresh: &Freshness) -> Result<(), Problem> {
    let deadline = tokio::time::Instant::now() + app.limits.answer_within();
    for position in &fresh.after {
        require_not_lost(app, *position, deadline).await?;
    }
    Ok(())
}

/// Parses comma-separated positions, at most one per shard.
fn positions(text: &str) -> Result<Vec<Position>, Problem> {
    let read = |text: &str| {
        let position: Position = text.parse().ok()?;
        Some((position.shard, position))
    };
    let places = query::by_shard(text, read).ok_or_else(|| {
        Problem::query(
            "after",
            "a position has the form shard:number, as in 12:90817; separate several with commas, \
             at most one per shard",
        )
    })?;
    Ok(places.into_values().collect())
}

/// `Prefer: wait=2`, in seconds. Unknown preferences are ignored (RFC 7240).
fn preferred_wait(headers: &HeaderMap) -> Option<u64> {
    let values = headers.get_all(PREFER).iter();
    let mut items = values
        .filter_map(|v| v.to_str().ok())
        .flat_map(|v| v.split(','));
    items.find_map(|item| {
        let (name, value) = item.split(';').next()?.split_once('=')?;
        let value = value.trim().trim_matches('"');
        let digits = !value.is_empty() && value.bytes().all(|b| b.is_ascii_digit());
        (name.trim().eq_ignore_ascii_case("wait") && digits)
            .then(|| value.parse().ok())
            .flatten()
    })
}

fn rendered(body: Vec<u8>, applied: Option<u64>) -> Reply {
    let mut reply = typed(StatusCode::OK, "application/json", body);
    let applied = applied.map(|seconds| HeaderValue::try_from(format!("wait={seconds}")));
    if let Some(Ok(applied)) = applied {
        reply.headers_mut().insert(PREFERENCE_APPLIED, applied);
    }
    reply
}

/// Maps a view error to a problem. `letters` is the view's dead-letter count.
fn problem(error: ViewError, letters: u64, is_outdated: bool) -> Problem {
    let detail = error.to_string();
    let with_lag = |code, lag: Lag| {
        Problem::new(code, detail.clone()).with("lag", lag.to_json(letters, is_outdated))
    };
    match error {
        ViewError::Unknown => Problem::new(Code::UnknownView, detail),
        ViewError::Query { parameter, .. } => Problem::query(&parameter, detail),
        ViewError::Behind { position, lag } | ViewError::SetAside { position, lag, .. } => {
            with_lag(Code::ViewBehind, lag).with("position", position.to_string())
        }
        // Only an operator or a deployment ends this, so clients should not spend their timeout on it.
        ViewError::Parked { lag, dead_letters } => Problem::new(Code::ViewBehind, detail)
            .with("lag", lag.to_json(dead_letters, is_outdated))
            .retryable(false),
        ViewError::NoRow { lag } => with_lag(Code::RowNotFound, lag),
        ViewError::Incomplete { .. } | ViewError::Away { .. } | ViewError::Elsewhere { .. } => {
            Problem::new(Code::NotReady, detail)
        }
        ViewError::Busy => Problem::new(Code::Overloaded, detail),
        ViewError::Store(_) => Problem::new(Code::Internal, detail),
    }
}

impl From<ViewError> for Problem {
    fn from(error: ViewError) -> Self {
        problem(error, 0, false)
    }
}

impl From<ViewError> for Box<Problem> {
    fn from(error: ViewError) -> Self {
        Self::new(error.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preferences_that_are_understood_count() {
        let wait = |value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.append(PREFER, HeaderValue::from_static(value));
            preferred_wait(&headers)
        };
        assert_eq!(wait("wait=2"), Some(2));
        assert_eq!(wait("return=minimal, Wait=\"3\"; x"), Some(3));
        assert_eq!(wait("wait=soon"), None);
        assert_eq!(wait("respond-async"), None);
    }

    #[test]
    fn several_positions_are_understood() {
        assert_eq!(positions("1:2,0:7").unwrap().len(), 2);
        for bad in ["", "1", "1:2,", "1:2;3:4", "0:5,0:1", "0:5,1:1,0:5"] {
            assert!(positions(bad).is_err(), "{bad}");
        }
    }
}
