//! `GET /v1/aggregates/{type}`: lists the aggregates of a type by id prefix. Only those that the caller may read are
//! included.

use axum::extract::State;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::try_join_all;
use http::request;
use phalanx_actors::names::{StreamName, is_valid_id};
use phalanx_actors::request::Failure;
use phalanx_answers::aggregates::{AggregatePage, ListedAggregate};
use phalanx_auth::{Match, Need, Scope};
use phalanx_cluster::listing::{self, Found, Search};
use serde_json::json;

use crate::api::app::App;
use crate::api::extract::{AppState, TypePath};
use crate::api::{Endpoint, access};
use crate::request::query;
use crate::response::answers::timed_out;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::{Tag, cursor, limit, query, string};
use crate::routes::{NodeRole, Permission};

const DEFAULT_LIMIT: u64 = 100;
const MAX_LIMIT: u64 = 1000;
/// How many of a caller's granted ids and prefixes one request searches concurrently.
const CONCURRENT_SEARCHES: usize = 4;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let prefix = query("prefix", "Only ids with this prefix.", string());
    let complete = query(
        "complete",
        "Answer 403 unless the caller may list every id with the prefix.",
        json!({"type": "boolean"}),
    );
    vec![
        Endpoint::get("/v1/aggregates/{type}", answer)
            .access(Permission::AggregateList, NodeRole::Gateway)
            .describe(
                "listAggregates",
                Tag::AGGREGATES,
                "List aggregates by id prefix",
            )
            .details(
                "Reads the journal's index, so it loads no aggregate and needs no justification. A caller \
                 whose permissions cover only some ids gets only those.",
            )
            .parameters([prefix, limit(DEFAULT_LIMIT), cursor(), complete])
            .reply::<AggregatePage>(200, "A page, ordered by id.")
            .problems(&[400, 404, 503, 504]),
    ]
}

/// Answers with a page, in the byte order of the ids.
async fn answer(
    State(app): AppState,
    TypePath(aggregate_type): TypePath,
    parts: request::Parts,
) -> Answered {
    let names = ["prefix", "limit", "cursor", "complete"];
    let [prefix, limit, cursor, complete] = query::parse(parts.uri.query(), names)?;
    let prefix = prefix.unwrap_or_default();
    if !can_begin_id(&prefix) {
        let detail = "`prefix` must be at most 200 characters out of A-Z a-z 0-9 . _ ~ : @ + | = - and one `!` \
                      after a partition";
        return Err(Box::new(Problem::query("prefix", detail)));
    }
    if complete.map_or(Ok(false), |value| query::boolean("complete", &value))? {
        // No id has a `*`, so only a permission for this prefix or a shorter one matches.
        let pattern = format!("{prefix}*");
        access::require(&app, &parts, Need::History(aggregate_type, Some(&pattern)))?;
    }
    let limit = limit.map_or(Ok(DEFAULT_LIMIT), |text| {
        query::number("limit", &text, 1..=MAX_LIMIT)
    })?;
    let limit = usize::try_from(limit).unwrap_or_default();
    let cursor = cursor.filter(|text| !text.is_empty());
    let after = cursor.map(|text| read_cursor(aggregate_type, &text));
    let search = Search {
        aggregate_type: aggregate_type.to_owned(),
        prefix: prefix.into_owned(),
        after: after.transpose()?,
        limit: limit + 1,
    };
    let time = app.limits.request_timeout();
    let ids = match access::caller(&parts) {
        Some(caller) => caller.history_ids(aggregate_type),
        None => Scope::from_iter([Match::Any]),
    };
    let found = Box::pin(find(&app, &search, &ids));
    let found = tokio::time::timeout(time, found).await;
    let mut found = (found.map_err(|_| timed_out(false, time))?).map_err(Problem::from)?;
    let has_more = found.len() > limit;
    found.truncate(limit);
    let last = found.last().filter(|_| has_more);
    let next_cursor = last.map(|(stream, _)| URL_SAFE_NO_PAD.encode(stream.id()));
    let show = |(stream, sequence_number): Found| ListedAggregate {
        aggregate_id: stream.id().to_owned(),
        sequence_number,
    };
    rendered(&AggregatePage {
        aggregates: found.into_iter().map(show).collect(),
        next_cursor,
    })
}

/// Runs `search` over the ids in `ids`, and returns the aggregates found, ordered by id. Stops once it has
/// found at least `search.limit`.
async fn find(app: &App, search: &Search, ids: &Scope) -> Result<Vec<Found>, Failure> {
    let mut found = Vec::new();
    // The scope's ids and prefixes are disjoint and sorted, so their concatenated results are sorted too.
    for parts in ids.matches().chunks(CONCURRENT_SEARCHES) {
        let mut searches = Vec::new();
        for part in parts {
            searches.push(find_in(app, search, part));
        }
        found.extend(try_join_all(searches).await?.into_iter().flatten());
        if found.len() >= search.limit {
            break;
        }
    }
    Ok(found)
}

async fn find_in(app: &App, search: &Search, ids: &Match) -> Result<Vec<Found>, Failure> {
    let (asked, within) = (search.prefix.as_str(), app.limits.answer_within());
    let after = search.after.as_ref().map_or("", StreamName::id);
    let granted = match ids {
        Match::Any => "",
        Match::Prefix(prefix) => prefix.as_str(),
        Match::Exactly(id) => {
            let is_wanted = id.starts_with(asked) && id.as_str() > after;
            let stream = StreamName::new(&search.aggregate_type, id).ok();
            let Some(stream) = stream.filter(|_| is_wanted) else {
                return Ok(Vec::new());
            };
            let last = listing::last_sequence(&app.router, &stream, within).await?;
            return Ok(Vec::from_iter(last.map(|last| (stream, last))));
        }
    };
    // An id can match both prefixes only if one prefix starts with the other. Then the longer one, which also
    // sorts last, is the prefix to search.
    let prefix = granted.max(asked);
    let has_ids = prefix.starts_with(granted.min(asked)) && can_begin_id(prefix);
    let is_passed = after > prefix && !after.starts_with(prefix);
    if !has_ids || is_passed {
        return Ok(Vec::new());
    }
    let search = Search {
        aggregate_type: search.aggregate_type.clone(),
        prefix: prefix.to_owned(),
        after: search.after.clone(),
        limit: search.limit,
    };
    listing::search(&app.router, &search, within).await
}

fn can_begin_id(prefix: &str) -> bool {
    matches!(prefix, "" | "." | "..") || is_valid_id(prefix) || is_valid_id(&format!("{prefix}x"))
}

fn read_cursor(aggregate_type: &'static str, text: &str) -> Result<StreamName, Problem> {
    let id = URL_SAFE_NO_PAD.decode(text).ok();
    let id = id.and_then(|bytes| String::from_utf8(bytes).ok());
    let stream = id.and_then(|id| StreamName::new(aggregate_type, &id).ok());
    stream.ok_or_else(|| {
        Problem::query(
            "cursor",
            "`cursor` must be the `next_cursor` of an earlier page",
        )
    })
}
