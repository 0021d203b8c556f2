//! `GET /v1/aggregates/{type}`: the aggregates of a type, by id prefix.

use axum::extract::State;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::Uri;
use phalanx_actors::names::{StreamName, is_valid_id};
use serde_json::{Value, json};

use crate::cluster::listing::{self, Search};
use crate::http::api::Endpoint;
use crate::http::api::extract::{AppState, TypePath};
use crate::http::request::query;
use crate::http::response::answers::timed_out;
use crate::http::response::problem::Problem;
use crate::http::response::{Answered, rendered};
use crate::http::routes::operation::{
    Tag, array, cursor, integer, limit, nullable_string, object, query, string,
};
use crate::http::routes::{NodeRole, Permission};

const DEFAULT_LIMIT: u64 = 100;
const MAX_LIMIT: u64 = 1000;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let aggregate = json!({"aggregate_id": string(), "sequence_number": integer()});
    let aggregate = object(&["aggregate_id", "sequence_number"], aggregate);
    let page = json!({"aggregates": array(aggregate), "next_cursor": nullable_string()});
    let prefix = query("prefix", "Only ids with this prefix.", string());
    vec![
        Endpoint::get("/v1/aggregates/{type}", answer)
            .access(Permission::History, NodeRole::Gateway)
            .describe(
                "listAggregates",
                Tag::AGGREGATES,
                "List aggregates by id prefix",
            )
            .details(
                "Reads the journal's index, so it loads no aggregate and needs no justification.",
            )
            .parameters([prefix, limit(DEFAULT_LIMIT), cursor()])
            .reply_schema(
                200,
                "A page, ordered by id.",
                object(&["aggregates", "next_cursor"], page),
            )
            .problems(&[400, 404, 503, 504]),
    ]
}

/// Answers with a page, in the byte order of the ids.
async fn answer(State(app): AppState, TypePath(aggregate_type): TypePath, uri: Uri) -> Answered {
    let [prefix, limit, cursor] = query::parse(uri.query(), ["prefix", "limit", "cursor"])?;
    let prefix = prefix.unwrap_or_default();
    // Ids may begin with these, although they are none.
    if !matches!(&*prefix, "" | "." | "..") && !is_valid_id(&prefix) {
        let detail = "`prefix` is at most 200 characters out of A-Z a-z 0-9 . _ ~ : @ + | = -";
        return Err(Box::new(Problem::query("prefix", detail)));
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
    let found = listing::search(&app.router, &search, app.limits.answer_within());
    let found = tokio::time::timeout(time, found).await;
    let mut found = (found.map_err(|_| timed_out(false, time))?).map_err(Problem::from)?;
    let has_more = found.len() > limit;
    found.truncate(limit);
    let last = found.last().filter(|_| has_more);
    let next_cursor = last.map(|(stream, _)| URL_SAFE_NO_PAD.encode(stream.id()));
    let aggregates: Vec<Value> = found
        .iter()
        .map(|(stream, last)| json!({"aggregate_id": stream.id(), "sequence_number": last}))
        .collect();
    rendered(&json!({"aggregates": aggregates, "next_cursor": next_cursor}))
}

fn read_cursor(aggregate_type: &'static str, text: &str) -> Result<StreamName, Problem> {
    let id = URL_SAFE_NO_PAD.decode(text).ok();
    let id = id.and_then(|bytes| String::from_utf8(bytes).ok());
    let stream = id.and_then(|id| StreamName::new(aggregate_type, &id).ok());
    stream.ok_or_else(|| Problem::query("cursor", "`cursor` is the `next_cursor` of a page"))
}
