//! `GET /v1/cluster/survey`: which aggregate types share transactions. `phalanx cluster plan`
//! derives boundaries from this.

use axum::extract::State;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::request;
use phalanx_cluster::survey::{self, Cursor, SurveyPage};
use serde_json::json;

use crate::api::Endpoint;
use crate::api::extract::AppState;
use crate::request::query;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::{self, Tag};
use crate::routes::{NodeRole, Permission};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/cluster/survey", answer)
            .access(Permission::Operate, NodeRole::Any)
            .describe("surveyTransactions", Tag::OPERATION, "Find the types that share transactions")
            .details("Each request scans a shard's pending effects or its log for up to a second, and returns one page. \
                `phalanx cluster plan` combines all pages.")
            .parameters([operation::cursor()])
            .reply::<SurveyPage>(200, "One page of results.")
            .problems(&[400, 503]),
    ]
}

async fn answer(State(app): AppState, parts: request::Parts) -> Answered {
    let [cursor] = query::parse(parts.uri.query(), ["cursor"])?;
    let cursor = match cursor.filter(|text| !text.is_empty()) {
        None => Cursor::default(),
        Some(text) => read_cursor(&text, app.router.shards()).ok_or_else(|| {
            Problem::query(
                "cursor",
                "`cursor` must be the `next_cursor` of an earlier page",
            )
        })?,
    };
    let page = survey::page(&app.router, &cursor, app.limits.answer_within());
    let (summary, next) = page.await.map_err(Problem::from)?;
    let next_cursor = next.map(|next| URL_SAFE_NO_PAD.encode(json!(next).to_string()));
    let types = app.router.current_types();
    let deployed = types.transactions().map(|it| it.name.to_owned()).collect();
    rendered(&SurveyPage {
        summary,
        deployed,
        next_cursor,
    })
}

fn read_cursor(text: &str, shards: u32) -> Option<Cursor> {
    let cursor: Cursor = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()?;
    (cursor.shard < shards).then_some(cursor)
}
