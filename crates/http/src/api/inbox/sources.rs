//! `/v1/sources`: the status of the topics and streams that feed inboxes, and their parked messages.

use axum::extract::State;
use http::request::Parts;
use phalanx_answers::sources::{
    ParkedMessageList, ResolvedMessage, SeekBody, SourceList, SourceMoves, SourceStatus,
};
use phalanx_outbox::{SeekError, SeekTarget, SourceAction, SourceError, SourceRefusal, Sources};
use serde_json::json;

use crate::api::Endpoint;
use crate::api::app::App;
use crate::api::extract::{AppState, JsonBody, NoQuery, RequestBody, Segments};
use crate::api::segments::decode;
use crate::request::query;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::{Tag, query};
use crate::routes::{NodeRole, Permission};

const PROBLEMS: &[u16] = &[400, 404, 409, 500, 503, 504];

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let accept_gap = "If the broker has deleted unread messages, skips them and continues at its first available \
        offset.";
    let all = [
        Endpoint::get("/v1/sources", list)
            .access(Permission::Operate, NodeRole::Any)
            .describe("listSources", Tag::INBOXES, "List the sources")
            .reply::<SourceList>(200, "All sources."),
        Endpoint::get("/v1/sources/{source}", show)
            .access(Permission::Operate, NodeRole::Any)
            .describe("readSource", Tag::INBOXES, "Show a source")
            .reply::<SourceStatus>(200, "The source's state and lag."),
        Endpoint::post("/v1/sources/{source}/pause", pause)
            .access(Permission::Operate, NodeRole::Any)
            .describe("pauseSource", Tag::INBOXES, "Pause a source")
            .reply::<SourceStatus>(200, "The source's new state."),
        Endpoint::post("/v1/sources/{source}/resume", resume)
            .access(Permission::Operate, NodeRole::Any)
            .describe("resumeSource", Tag::INBOXES, "Resume a source")
            .parameters([query("accept_gap", accept_gap, json!({"type": "boolean"}))])
            .reply::<SourceStatus>(200, "The source's new state."),
        Endpoint::post("/v1/sources/{source}/seek", seek)
            .access(Permission::Operate, NodeRole::Any)
            .describe("seekSource", Tag::INBOXES, "Move a paused source to other offsets")
            .details("The source stays paused, and its parked messages stay parked.")
            .body::<SeekBody>()
            .reply::<SourceMoves>(200, "What the source will skip or repeat."),
        Endpoint::get("/v1/sources/{source}/parked", parked)
            .access(Permission::Operate, NodeRole::Any)
            .describe("listSourceMessages", Tag::INBOXES, "List the parked messages")
            .reply::<ParkedMessageList>(200, "All parked messages, by partition and offset."),
        Endpoint::post("/v1/sources/{source}/parked/{message}/retry", retry)
            .access(Permission::Operate, NodeRole::Any)
            .describe("retrySourceMessage", Tag::INBOXES, "Retry a parked message")
            .details("Reads the message from the broker again. If it still fails, the 409 has the full error.")
            .reply::<ResolvedMessage>(200, "The inbox has handled the message."),
        Endpoint::post("/v1/sources/{source}/parked/{message}/skip", skip)
            .access(Permission::Operate, NodeRole::Any)
            .describe("skipSourceMessage", Tag::INBOXES, "Skip a parked message")
            .reply::<ResolvedMessage>(200, "The message is no longer parked."),
    ];
    all.map(|endpoint| endpoint.problems(PROBLEMS)).into()
}

impl RequestBody for SeekBody {
    const EXPECTED: &str = r#"{"to": "<start, end, offsets or a time>"}"#;
}

fn sources(app: &App) -> Result<&Sources, Problem> {
    let sources = app.outbox.as_ref().map(|outbox| &*outbox.sources);
    sources.ok_or_else(|| Problem::new(Code::NotFound, "this server runs without sources"))
}

/// Invalid UTF-8 decodes to an empty name, which matches nothing.
fn decoded(segment: &str) -> String {
    decode(segment).unwrap_or_default().into_owned()
}

async fn list(State(app): AppState, _: NoQuery) -> Answered {
    let sources = sources(&app)?.list().await?;
    rendered(&SourceList { sources })
}

async fn show(State(app): AppState, Segments([name]): Segments<1>, _: NoQuery) -> Answered {
    rendered(&sources(&app)?.get(&decoded(&name)).await?)
}

async fn pause(State(app): AppState, Segments([name]): Segments<1>, _: NoQuery) -> Answered {
    let (sources, name) = (sources(&app)?, decoded(&name));
    sources.act(&name, SourceAction::Pause).await?;
    rendered(&sources.get(&name).await?)
}

async fn resume(State(app): AppState, Segments([name]): Segments<1>, parts: Parts) -> Answered {
    let (sources, name) = (sources(&app)?, decoded(&name));
    let [accept_gap] = query::parse(parts.uri.query(), ["accept_gap"])?;
    let accept_gap = accept_gap.map_or(Ok(false), |it| query::boolean("accept_gap", &it))?;
    sources
        .act(&name, SourceAction::Resume { accept_gap })
        .await?;
    rendered(&sources.get(&name).await?)
}

async fn seek(
    State(app): AppState,
    Segments([name]): Segments<1>,
    _: NoQuery,
    JsonBody(SeekBody { to }): JsonBody<SeekBody>,
) -> Answered {
    let to = to.trim().parse::<SeekTarget>();
    let to = to.map_err(|error| {
        Problem::new(Code::MalformedBody, error.to_string()).with("pointer", "/to")
    })?;
    match sources(&app)?.seek(&decoded(&name), to).await {
        Ok(partitions) => rendered(&SourceMoves { partitions }),
        Err(SeekError::Source(error)) => Err(error.into()),
        Err(refusal) => Err(Problem::new(Code::SourceConflict, refusal.to_string()).into()),
    }
}

async fn parked(State(app): AppState, Segments([name]): Segments<1>, _: NoQuery) -> Answered {
    let parked = sources(&app)?.parked(&decoded(&name)).await?;
    rendered(&ParkedMessageList { parked })
}

async fn retry(State(app): AppState, Segments([name, id]): Segments<2>, _: NoQuery) -> Answered {
    let action = SourceAction::Retry(decoded(&id));
    sources(&app)?.act(&decoded(&name), action).await?;
    rendered(&ResolvedMessage { id: decoded(&id) })
}

async fn skip(State(app): AppState, Segments([name, id]): Segments<2>, _: NoQuery) -> Answered {
    let action = SourceAction::Skip(decoded(&id));
    sources(&app)?.act(&decoded(&name), action).await?;
    rendered(&ResolvedMessage { id: decoded(&id) })
}

impl From<SourceError> for Box<Problem> {
    fn from(error: SourceError) -> Self {
        let refusal = match error {
            SourceError::Refused(refusal) => refusal,
            SourceError::Failed(failure) => return Self::new(failure.into()),
        };
        let code = match &refusal {
            SourceRefusal::UnknownSource | SourceRefusal::UnknownMessage => Code::NotFound,
            SourceRefusal::Stopped(_)
            | SourceRefusal::StaysParked(_)
            | SourceRefusal::TooManyParked => Code::SourceConflict,
        };
        Self::new(Problem::new(code, refusal.to_string()))
    }
}
