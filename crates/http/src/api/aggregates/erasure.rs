//! Endpoints to erase an aggregate, start a purge, show the progress of both, and release the unique values that
//! erased aggregates still hold.
//!
//! An erasure is a built-in command, so it takes a command's query parameters and headers.

use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode, Uri, request};
use phalanx_actors::format::erasure::{ERASE_COMMAND, NOT_ERASABLE};
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::request::{Accepted, Answer, CommandRequest, FailureKind, Precondition};
use phalanx_actors::text::as_utf8;
use phalanx_answers::erasure::{Erased, ErasureStatus, PurgeProgress, PurgeStarted, ReleaseBatch};
use phalanx_base::util::failpoints::crash_point;
use phalanx_cluster::effects::outcome::Settlement;
use phalanx_erasure::ClaimCursor;
use serde_json::{Map, Value, json};

use super::command::{self, Command, Options};
use crate::api::Endpoint;
use crate::api::app::App;
use crate::api::effects::wait;
use crate::api::extract::{AggregatePath, AppState, NoQuery};
use crate::api::problem_reply::problem_reply;
use crate::api::timeline;
use crate::request::headers::{CommandHeaders, IDEMPOTENT_REPLAY, POSITION};
use crate::request::query;
use crate::response::answers::{erasure_refusal, timed_out};
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Reply, json, rendered};
use crate::routes::operation::{self, JSON, Response, Schema, Tag, string};
use crate::routes::{NodeRole, Permission};

/// The time limit for releasing one batch of claims; shorter than the CLI's timeout.
const MAX_RELEASE_DURATION: Duration = Duration::from_secs(10);

/// The command parameters that also apply to erasures.
const COMMAND_PARAMETERS: [&str; 8] = [
    "dry_run",
    "Idempotency-Key",
    "If-Match",
    "traceparent",
    "Phalanx-Metadata",
    "wait",
    "at",
    "delay",
];

/// The erasure endpoints. OpenAPI does not list them per aggregate type, because the operation id would clash with
/// that of a command named `Erase`.
pub(crate) fn endpoints() -> Vec<Endpoint> {
    let is_shared = |it: &Value| COMMAND_PARAMETERS.iter().any(|name| it["name"] == *name);
    let erased = Response::new(200, "The aggregate is erased.")
        .header(
            "Phalanx-Position",
            "The erasure's log position. Send it as `after=` in a later read.",
        )
        .header(
            "Idempotent-Replay",
            "`true` if the aggregate was erased before.",
        )
        .content(JSON, Schema::of::<Erased<'_>>());
    let scheduled = Response::new(
        202,
        "Scheduled. The body is JSON with `schedule_id` and `due`. If the schedule for this idempotency key was \
         cancelled, `status` is `cancelled`.",
    );
    vec![
        Endpoint::post("/v1/aggregates/{type}/{id}/erase", erase)
            .access(Permission::Erase, NodeRole::Gateway)
            .describe("eraseAggregate", Tag::AGGREGATES, "Erase an aggregate")
            .details(
                "Hides the aggregate permanently, if its type allows that; the next purge removes its data. \
                 A repeat gets the same reply. The request has no body.",
            )
            .parameters(command::parameters().into_iter().filter(is_shared))
            .response(erased)
            .response(scheduled.header("Location", "The schedule."))
            .problems(&[400, 404, 409, 410, 412, 415, 422, 500, 503, 504, 507]),
        Endpoint::get("/v1/aggregates/{type}/{id}/erasure", show_status)
            .access(Permission::Erase, NodeRole::Gateway)
            .describe("readErasure", Tag::AGGREGATES, "Show whether an erased aggregate is purged")
            .details("`purged` means that no file of any member or of the backup holds its data.")
            .reply::<ErasureStatus>(200, "The aggregate is erased.")
            .problems(&[400, 404, 500, 503]),
        Endpoint::get("/v1/erasures", show_progress)
            .access(Permission::Operate, NodeRole::Any)
            .describe("readPurge", Tag::OPERATION, "Show the progress of the purge")
            .details("When `waiting_for` is empty, all purges that are due have finished.")
            .reply::<PurgeProgress>(200, "Counts for the whole cluster.")
            .problems(&[400, 500, 503]),
        Endpoint::post("/v1/erasures/purge", purge)
            .access(Permission::Operate, NodeRole::Any)
            .describe("startPurge", Tag::OPERATION, "Purge the erased aggregates now")
            .details("Once an aggregate is purged, its erasure cannot be undone.")
            .reply::<PurgeStarted>(202, "The purge was requested, and runs in the background.")
            .problems(&[400, 500, 503, 504, 507]),
        release_endpoint(),
    ]
}

fn release_endpoint() -> Endpoint {
    Endpoint::post("/v1/erasures/release-claims", release_claims)
        .access(Permission::Operate, NodeRole::Any)
        .describe(
            "releaseErasedClaims",
            Tag::OPERATION,
            "Release the unique values that erased aggregates still hold",
        )
        .details("Repeat the request with `cursor` until `next_cursor` is null. A retry is safe.")
        .parameters([
            operation::query("cursor", "The last reply's `next_cursor`.", string()),
            operation::query("dry_run", "Release nothing.", json!({"type": "boolean"})),
        ])
        .reply::<ReleaseBatch>(200, "One batch is done.")
        .problems(&[400, 500, 503, 504, 507])
}

/// `POST /v1/aggregates/{type}/{id}/erase`.
async fn erase(
    State(app): AppState,
    AggregatePath(stream): AggregatePath,
    mut parts: request::Parts,
    body: Body,
) -> Answered {
    let Options {
        dry_run,
        wait_until,
        state_until,
        when,
    } = Options::read(&app, &parts)?;
    if state_until.is_some() {
        return Err(Problem::query("state", "an erased aggregate has no state").into());
    }
    let detail =
        "an erasure takes no body fields; give `dry_run`, `wait`, `at` or `delay` in the query";
    refuse_fields(body, detail).await?;
    // Some clients send a form's `Content-Type` even with an empty body.
    parts.headers.remove(CONTENT_TYPE);
    let principal = app.callers.principal(&parts)?;
    let headers = CommandHeaders::read(&parts.headers, principal, timeline::accepts(&app))?;
    let name = ERASE_COMMAND.to_owned();
    let mut command = Command::new(stream, name, Bytes::from_static(b"{}"), headers, dry_run);
    if let Some(when) = when {
        Box::pin(refuse_impossible(&app, &command)).await?;
        return Box::pin(command.schedule(&app, &parts, when)).await;
    }
    command.request = command.request.into_erasure();
    let limit = app.limits.request_timeout();
    let routed = Box::pin(command.route(&app, app.limits.answer_within()));
    let answer = tokio::time::timeout(limit, routed).await;
    crash_point!("http::before_reply");
    let answer = answer.map_err(|_| timed_out(!dry_run, limit))?;
    let accepted = match answer.map_err(Problem::from)? {
        Answer::Accepted(accepted) => accepted,
        other => return Err(erasure_refusal(other).into()),
    };
    let settled = match wait_until {
        None => None,
        Some(_) if dry_run && !accepted.replayed => Some(Settlement::Settled(None)),
        Some(until) => Some(Box::pin(wait::until(&app, &accepted, until)).await),
    };
    let body = render_erased(&accepted, settled.as_ref());
    let mut reply = at_position(json(body), accepted.position);
    if accepted.replayed {
        let replay = HeaderValue::from_static("true");
        reply.headers_mut().insert(IDEMPOTENT_REPLAY, replay);
    }
    Ok(reply)
}

/// Refuses to schedule an erasure if the aggregate does not exist, or if its type never allows erasure.
async fn refuse_impossible(app: &App, command: &Command) -> Result<(), Problem> {
    let dry_run = CommandRequest {
        dry_run: true,
        idempotency_key: None,
        precondition: Precondition::Any,
        ..command.request.clone()
    }
    .into_erasure();
    let within = app.limits.answer_within();
    match app.router.submit(&command.stream, &dry_run, within).await? {
        Answer::Accepted(_) => Ok(()),
        // Schedule it despite the rejection: the aggregate's state may change before the erasure is due.
        Answer::Rejected { detail, .. } if detail != NOT_ERASABLE => Ok(()),
        other => Err(erasure_refusal(other)),
    }
}

/// Refuses a body that has fields. If the body were ignored, a client that sent `{"dry_run": true}` would trigger a
/// real erasure or purge.
async fn refuse_fields(body: Body, detail: &'static str) -> Result<(), Problem> {
    // The middleware has already read the body within its limits.
    let body = axum::body::to_bytes(body, usize::MAX).await;
    let body = body.map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
    let text = as_utf8(&body);
    let fields = serde_json::from_slice::<Option<Map<String, Value>>>(&text);
    if text.trim_ascii().is_empty() || fields.is_ok_and(|it| it.is_none_or(|it| it.is_empty())) {
        return Ok(());
    }
    Err(Problem::new(Code::MalformedBody, detail).with("pointer", ""))
}

fn render_erased(accepted: &Accepted, settled: Option<&Settlement>) -> Vec<u8> {
    let erased = Erased {
        aggregate_type: accepted.stream.aggregate_type().to_owned(),
        aggregate_id: accepted.stream.id().to_owned(),
        position: accepted.position.to_string(),
        waited: settled.map(wait::waited),
    };
    // Serializing strings and numbers cannot fail.
    serde_json::to_vec(&erased).unwrap_or_default()
}

fn at_position(mut reply: Reply, position: Position) -> Reply {
    if let Ok(position) = HeaderValue::try_from(position.to_string()) {
        reply.headers_mut().insert(POSITION, position);
    }
    reply
}

/// Renders a scheduled erasure's outcome like the reply to an immediate erasure.
pub(crate) fn scheduled_reply(
    app: &App,
    parts: &request::Parts,
    stream: &StreamName,
    answer: Answer,
) -> Bytes {
    match answer {
        Answer::Accepted(accepted) => render_erased(&accepted, None).into(),
        other => {
            let path = format!("/v1/aggregates/{stream}/erase");
            let reply = problem_reply(app, erasure_refusal(other), &path, parts);
            reply.into_body().0
        }
    }
}

/// Fails if the aggregate is erased. It is for routes whose own reads do not detect an erasure, and it does
/// not activate the aggregate.
///
/// # Errors
/// 410 `aggregate-erased`; 503 when the shard's leader is unreachable.
pub(crate) async fn refuse_erased(app: &App, stream: &StreamName) -> Result<(), Problem> {
    // The leader checks for an erasure before it decodes any record. These decoding failures therefore imply that the
    // aggregate is not erased.
    let undecodable = [
        FailureKind::Quarantined,
        FailureKind::Internal,
        FailureKind::ModuleFailed,
        FailureKind::UnknownAggregateType,
    ];
    let within = app.limits.answer_within();
    match Box::pin(app.router.history(stream, 1, 0, 1, within)).await {
        Err(failure) if !undecodable.contains(&failure.kind) => Err(failure.into()),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// What the purge of an aggregate still waits for.
///
/// # Errors
/// 404 `not-erased`; 503 when the shard's leader is unreachable.
pub(crate) async fn status(app: &App, stream: &StreamName) -> Result<ErasureStatus, Problem> {
    let limit = app.limits.request_timeout();
    let asked = Box::pin(phalanx_erasure::status(
        &app.router,
        stream,
        app.limits.answer_within(),
    ));
    let status = tokio::time::timeout(limit, asked).await;
    let status = status.map_err(|_| timed_out(false, limit))??;
    status.ok_or_else(|| Problem::new(Code::NotErased, "the aggregate has not been erased"))
}

/// `GET /v1/aggregates/{type}/{id}/erasure`.
async fn show_status(
    State(app): AppState,
    AggregatePath(stream): AggregatePath,
    _: NoQuery,
) -> Answered {
    rendered(&status(&app, &stream).await?)
}

/// `GET /v1/erasures`.
async fn show_progress(State(app): AppState, _: NoQuery) -> Answered {
    let limit = app.limits.request_timeout();
    let (began, within) = (tokio::time::Instant::now(), app.limits.answer_within());
    let asked = Box::pin(phalanx_erasure::progress(&app.router, within));
    let progress = tokio::time::timeout(limit, asked).await;
    let progress = (progress.map_err(|_| timed_out(false, limit))?).map_err(Problem::from)?;
    let left = within.saturating_sub(began.elapsed());
    let views = phalanx_erasure::views_to_rebuild(&app.router, &progress.waiting_for, left).await;
    rendered(&PurgeProgress {
        views_to_rebuild: views,
        ..progress
    })
}

/// `POST /v1/erasures/purge`.
async fn purge(State(app): AppState, _: NoQuery, body: Body) -> Answered {
    refuse_fields(
        body,
        "a purge takes no body fields: it covers every erased aggregate",
    )
    .await?;
    let limit = app.limits.request_timeout();
    let asked = Box::pin(phalanx_erasure::purge_now(
        &app.router,
        app.limits.answer_within(),
    ));
    let count = tokio::time::timeout(limit, asked).await;
    let partly = "the purge may have begun on some shards: repeat the request";
    let count = count.map_err(|_| timed_out(true, limit).and(partly))?;
    let count = count.map_err(|failure| Problem::from(failure).and(partly))?;
    let mut reply = rendered(&PurgeStarted { aggregates: count })?;
    *reply.status_mut() = StatusCode::ACCEPTED;
    Ok(reply)
}

/// `POST /v1/erasures/release-claims`.
async fn release_claims(State(app): AppState, uri: Uri, body: Body) -> Answered {
    let [cursor, dry_run] = query::parse(uri.query(), ["cursor", "dry_run"])?;
    let dry_run = dry_run.map_or(Ok(false), |it| query::boolean("dry_run", &it))?;
    let cursor = match cursor {
        Some(text) => ClaimCursor::parse(&text, app.router.shards()).ok_or_else(|| {
            Problem::query("cursor", "the cursor is not a `next_cursor` of this route")
        })?,
        None => ClaimCursor::default(),
    };
    let detail = "this request takes no body fields; give `cursor` or `dry_run` in the query";
    refuse_fields(body, detail).await?;
    let limit = app.limits.request_timeout();
    let within = app.limits.answer_within().min(MAX_RELEASE_DURATION);
    let asked = phalanx_erasure::release_claims(&app.router, cursor, dry_run, within);
    let batch = tokio::time::timeout(limit, Box::pin(asked)).await;
    let partly = |problem: Problem| match dry_run {
        true => problem,
        false => problem.and("some claims may have been released: repeat the request"),
    };
    let batch = batch.map_err(|_| partly(timed_out(!dry_run, limit)))?;
    rendered(&batch.map_err(|failure| partly(Problem::from(failure)))?)
}
