//! `POST /v1/unique/{type}/{name}`: the aggregate that has a unique value.
//!
//! The value is in the body because paths are logged. No problem quotes it.

use axum::extract::State;
use http::request;
use phalanx_actors::format::variant;
use phalanx_actors::runtime::unique::IdFilter;
use phalanx_answers::aggregates::Holder;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::api::access::holders;
use crate::api::app::App;
use crate::api::extract::{AppState, JsonText, NoQuery, Segments};
use crate::api::{Endpoint, segments};
use crate::response::answers::timed_out;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::Tag;
use crate::routes::{NodeRole, Permission};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::post("/v1/unique/{type}/{name}", answer)
            .access(Permission::Holder, NodeRole::Gateway)
            .describe(
                "findHolder",
                Tag::AGGREGATES,
                "Find the aggregate that has a unique value",
            )
            .details(
                "Send the value exactly as the unique function `name` returns it. The answer reflects every command \
                 that was answered before the request began. It considers only aggregates that the caller may read, \
                 and is 404 `aggregate-not-found` if none of them has the value.",
            )
            .read_only()
            .body::<Question>()
            .reply::<Holder>(200, "The holder.")
            .problems(&[404, 409, 500, 503]),
    ]
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
struct Question {
    value: String,
}

async fn answer(
    State(app): AppState,
    Segments([kind, name]): Segments<2>,
    _: NoQuery,
    parts: request::Parts,
    JsonText(body): JsonText,
) -> Answered {
    let kind = segments::type_name(&app, &kind)?;
    let name = segments::decode(&name).unwrap_or_default();
    // The parser's own message may quote the value, and `phalanx dev` prints problems.
    let Ok(Question { value }) = variant::parse_object::<Question>(&body) else {
        let detail = "expected an object whose only field is the string `value`";
        let problem = Problem::new(Code::MalformedBody, detail);
        return Err(Box::new(problem.with("pointer", "")));
    };
    let is_visible = |id: &str| holders::may_find(&app, &parts, kind, id);
    let aggregate_id = find(&app, kind, &name, &value, &is_visible).await?;
    rendered(&Holder { aggregate_id })
}

/// The id of the one visible aggregate for which the unique function `name` gives `value`.
pub(crate) async fn find(
    app: &App,
    kind: &str,
    name: &str,
    value: &str,
    is_visible: IdFilter<'_>,
) -> Result<String, Box<Problem>> {
    let names = app.router.with_type(kind, |it| it.unique.clone());
    let names = names.unwrap_or_default();
    if !names.contains(&name) {
        let detail = format!("`{kind}` has no unique function of this name; it has {names:?}");
        let problem = Problem::new(Code::UnknownUniqueFunction, detail);
        return Err(Box::new(problem.by_local_modules()));
    }
    let limit = app.limits.request_timeout();
    let asked = app.router.unique_holders(kind, name, value, is_visible);
    let answered = tokio::time::timeout(limit, asked).await;
    let mut ids = (answered.map_err(|_| timed_out(false, limit))?).map_err(Problem::from)?;
    if ids.len() > 1 {
        ids.sort();
        let detail = format!("several aggregates of `{kind}` have this value of `{name}`");
        let problem = Problem::new(Code::UniqueDuplicates, detail);
        return Err(Box::new(problem.with("aggregate_ids", ids)));
    }
    ids.pop().ok_or_else(|| {
        let detail = format!("no `{kind}` that the caller may read has this value of `{name}`");
        let problem = Problem::new(Code::AggregateNotFound, detail);
        // A function that this node has not loaded yet may give the value to an existing state.
        Box::new(match app.router.compiled_types().get(kind) {
            Some(_) => problem,
            None => problem.by_local_modules(),
        })
    })
}
