//! Commands that are sent with `?at=` or `?delay=`, and `/v1/scheduled/{schedule_id}`.

mod key;
mod list;

use std::time::Duration;

use axum::extract::State;
use http::header::LOCATION;
use http::{HeaderValue, StatusCode, request};
use jiff::Timestamp;
use phalanx_actors::Aggregate as _;
use phalanx_actors::format::erasure::ERASE_COMMAND;
use phalanx_actors::format::lasting::Outcome;
use phalanx_actors::format::variant;
use phalanx_actors::metadata::MetadataBuf;
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Accepted, Answer, CommandRequest, Origin};
use phalanx_actors::text::as_utf8;
use phalanx_answers::schedules::{self, ScheduleStatus};
use phalanx_auth::Need;
use phalanx_base::http_values::time;
use phalanx_base::util::duration;
use phalanx_cluster::effects::client::{Cursor, Listing};
use phalanx_cluster::effects::schedule::{
    Schedule, ScheduleCommand, ScheduleState, ScheduledCommand, When,
};
use serde::Deserialize;

use super::batch::{accepted, command_reply};
use super::client;
use crate::api::Endpoint;
use crate::api::access;
use crate::api::aggregates::erasure::{refuse_erased, scheduled_reply};
use crate::api::app::App;
use crate::api::extract::{AppState, Segments};
use crate::api::segments::decode;
use crate::request::headers::IDEMPOTENT_REPLAY;
use crate::request::query;
use crate::response::answers::{refusal, timed_out};
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::Tag;
use crate::routes::{NodeRole, Permission};

/// A hundred years.
const MAX_DELAY: Duration = Duration::from_hours(36_500 * 24);
/// The start of the year 2200, in seconds since the Unix epoch.
const MAX_TIME_S: i64 = 7_258_118_400;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        list::endpoint(),
        Endpoint::get("/v1/scheduled/{schedule_id}", show)
            .access(Permission::OperateOrOwn, NodeRole::Gateway)
            .describe("readSchedule", Tag::AGGREGATES, "Show a scheduled command")
            .reply::<schedules::Schedule>(200, "The command's status, and its reply if it has run.")
            .problems(&[400, 404, 410, 503]),
        Endpoint::delete("/v1/scheduled/{schedule_id}", cancel)
            .access(Permission::OperateOrOwn, NodeRole::Gateway)
            .describe(
                "cancelSchedule",
                Tag::AGGREGATES,
                "Cancel a pending scheduled command",
            )
            .reply::<schedules::Schedule>(200, "The command is cancelled.")
            .problems(&[400, 404, 409, 410, 503, 504, 507]),
    ]
}

/// Reads `?at=` and `?delay=`; `None` without either.
pub(crate) fn when(at: Option<&str>, delay: Option<&str>) -> Result<Option<When>, Problem> {
    match (at, delay) {
        (None, None) => Ok(None),
        (Some(at), None) => {
            let at = time::rfc3339(at).filter(|at| at.as_second() < MAX_TIME_S);
            let detail =
                "`at` must be an RFC 3339 time before the year 2200, such as 2030-01-01T08:30:00Z";
            let at = at.ok_or_else(|| Problem::query("at", detail))?;
            // Round up to whole microseconds, so that a command is never sent early.
            let rest = i64::from(at.subsec_nanosecond() % 1000 > 0);
            Ok(Some(When::At(at.as_microsecond() + rest)))
        }
        (None, Some(delay)) => {
            let delay = duration::parse(delay).filter(|delay| *delay <= MAX_DELAY);
            let delay_us = delay.and_then(|delay| i64::try_from(delay.as_micros()).ok());
            let detail =
                "`delay` must be a duration of at most 36500d, such as 250ms, 10s, 5m, 2h or 30d";
            let delay_us = delay_us.ok_or_else(|| Problem::query("delay", detail))?;
            Ok(Some(When::After(delay_us)))
        }
        (Some(_), Some(_)) => Err(Problem::query("delay", "specify `at` or `delay`, not both")),
    }
}

/// Stores a command for later, and answers 202.
pub(crate) async fn create(
    app: &App,
    parts: &request::Parts,
    target: StreamName,
    request: CommandRequest,
    when: When,
) -> Answered {
    let authority = access::schedules::require(app, parts, &target, &request).await?;
    let types = app.router.current_types();
    let (kind, name) = (target.aggregate_type(), &request.command);
    let is_erasure = name == ERASE_COMMAND;
    if let Err(failure) = types.check_command(kind, name, &request.body, is_erasure) {
        // The body does not fit the current schema. Accept it anyway if this is a retry of a command that was
        // already scheduled under an earlier, looser schema.
        let parses = types.check_command(kind, name, &request.body, true).is_ok();
        if !(parses && Box::pin(key::has_schedule(app, &target, &request)).await?) {
            return Err(Box::new(match types.activated_by(kind) {
                Some(_) => Problem::from(failure).by_local_modules(),
                None => Problem::from(failure),
            }));
        }
    }
    let limit = app.limits.request_timeout();
    let id = tokio::time::timeout(limit, Box::pin(key::schedule_id(app, &target, &request))).await;
    let id = id.map_err(|_| timed_out(false, limit))??;
    let metadata = MetadataBuf::from(request.metadata());
    let origin = request.origin.as_deref();
    let command = ScheduledCommand {
        target,
        command: request.command,
        body: String::from_utf8_lossy(&as_utf8(&request.body)).into_owned(),
        precondition: request.precondition,
        occurred_at_us: origin
            .and_then(|o| o.occurred_at)
            .map(Timestamp::as_microsecond),
        when,
        principal: origin.and_then(|origin| origin.principal.clone()),
    };
    let sender = Sender {
        principal: command.principal.clone(),
        traceparent: request.traceparent,
        metadata,
    };
    let stream = stream_of(&id)?;
    let command = match authority {
        Some(authority) => {
            let authority = serde_json::to_string(&authority).map_err(internal)?;
            ScheduleCommand::ScheduleWithAuthority { command, authority }
        }
        None => ScheduleCommand::Schedule { command },
    };
    let accepted = match send(app, &stream, &command, sender).await? {
        Answer::Accepted(accepted) => accepted,
        Answer::Rejected { detail, .. } => {
            return Err(Problem::new(Code::IdempotencyKeyReused, detail).into());
        }
        other => return Err(refusal(other).into()),
    };
    let (due_us, is_cancelled) = match stored_due_us(&accepted) {
        Some(due_us) => (due_us, false),
        None => {
            let state = read(app, &stream).await?;
            (state.due_us, state.is_cancelled)
        }
    };
    let mut reply = rendered(&schedules::Scheduled {
        schedule_id: id.clone(),
        due: Timestamp::from_microsecond(due_us).ok(),
        status: is_cancelled.then_some(ScheduleStatus::Cancelled),
    })?;
    *reply.status_mut() = StatusCode::ACCEPTED;
    let headers = reply.headers_mut();
    if let Ok(location) = format!("{}/v1/scheduled/{id}", app.public_url.path()).try_into() {
        headers.insert(LOCATION, location);
    }
    if accepted.events.is_empty() {
        headers.insert(IDEMPOTENT_REPLAY, HeaderValue::from_static("true"));
    }
    Ok(reply)
}

/// `GET /v1/scheduled/{schedule_id}`.
async fn show(
    State(app): AppState,
    Segments([id]): Segments<1>,
    parts: request::Parts,
) -> Answered {
    let (stream, mut state) = permitted(&app, &parts, &id).await?;
    let delivery = delivery(&app, &stream, &state).await?;
    if !state.has_ended() && delivery == Delivery::None {
        // The schedule has not ended, yet it has no pending effect. Read it again in case it has just advanced. If it
        // is unchanged, its effect was discarded, so report it as cancelled.
        let later = read(&app, &stream).await?;
        state = ScheduleState {
            is_cancelled: later.is_cancelled || later == state,
            ..later
        };
    }
    render(&app, &parts, &stream, &state, delivery)
}

/// The state of a schedule's effects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Delivery {
    None,
    Pending,
    Parked,
}

async fn delivery(
    app: &App,
    stream: &StreamName,
    state: &ScheduleState,
) -> Result<Delivery, Problem> {
    if state.has_ended() {
        return Ok(Delivery::None);
    }
    let listing = Listing::Of(stream.clone());
    // At most two effects: the timer and the command.
    let listed = client(app).list(&listing, Cursor::default(), 2).await?;
    Ok(if listed.effects.iter().any(|it| it.parked.is_some()) {
        Delivery::Parked
    } else if listed.effects.is_empty() && listed.next.is_none() {
        Delivery::None
    } else {
        Delivery::Pending
    })
}

/// `DELETE /v1/scheduled/{schedule_id}`.
async fn cancel(
    State(app): AppState,
    Segments([id]): Segments<1>,
    parts: request::Parts,
) -> Answered {
    let (stream, mut state) = permitted(&app, &parts, &id).await?;
    let sender = Sender {
        principal: app.callers.principal(&parts)?,
        metadata: MetadataBuf::default(),
        traceparent: None,
    };
    match send(&app, &stream, &ScheduleCommand::Cancel {}, sender).await? {
        Answer::Accepted(_) => state.is_cancelled = true,
        Answer::Rejected { .. } => {
            // If the lookup fails, give a generic reason.
            let detail = why_not_pending(&app, &stream).await;
            let detail = detail.unwrap_or("the command is past its due time, or was cancelled");
            return Err(Problem::new(Code::ScheduleNotPending, detail).into());
        }
        other => return Err(refusal(other).into()),
    }
    render(&app, &parts, &stream, &state, Delivery::None)
}

async fn why_not_pending(app: &App, stream: &StreamName) -> Result<&'static str, Problem> {
    let state = read(app, stream).await?;
    Ok(match delivery(app, stream, &state).await? {
        Delivery::Parked => {
            "the command is past its due time, but is parked because it could not be delivered. It may still run; \
             only an operator can stop it, by rejecting the parked effect"
        }
        Delivery::Pending => "the command is past its due time and is already being delivered",
        Delivery::None => "the command has already finished or was cancelled",
    })
}

fn stream_of(id: &str) -> Result<StreamName, Problem> {
    StreamName::new(Schedule::TYPE, id).map_err(|_| not_found())
}

fn not_found() -> Problem {
    Problem::new(
        Code::ScheduleNotFound,
        "no command is scheduled under this id",
    )
}

/// Loads a schedule if the caller may see and cancel it. The caller needs the permission to send the
/// scheduled command. Since a schedule holds the command's reply, the caller must also be its creator or an
/// operator. If the target aggregate is erased, the schedule is visible only if its command is an erasure.
async fn permitted(
    app: &App,
    parts: &request::Parts,
    id: &str,
) -> Result<(StreamName, ScheduleState), Box<Problem>> {
    let [] = query::parse(parts.uri.query(), [])?;
    let stream = stream_of(&decode(id).ok_or_else(not_found)?)?;
    let state = read(app, &stream).await?;
    let scheduled = state.command.as_ref().ok_or_else(not_found)?;
    let (target, command) = (&scheduled.target, scheduled.command.as_str());
    let body = scheduled.body.as_bytes();
    let caller = access::caller(parts).map(|caller| caller.principal());
    let is_own = scheduled.principal.is_none() || scheduled.principal.as_deref() == caller;
    if access::may(app, parts, Need::Operate) {
        // A 403 from this check may name the target aggregate. That reveals nothing, because operators can list
        // all schedules anyway.
        access::claims::decide(app, parts, |parts| {
            access::require_body(app, parts, target, command, body)
        })
        .await?;
    } else if !(is_own && access::may_send(app, parts, target, command, body)) {
        // Answer 404. A schedule's id is derived from its target and idempotency key, so a 403 would let callers
        // probe for others' schedules.
        return Err(not_found().into());
    }
    if command != ERASE_COMMAND {
        refuse_erased(app, target).await?;
    }
    Ok((stream, state))
}

async fn read(app: &App, stream: &StreamName) -> Result<ScheduleState, Problem> {
    let (answer, _) = app
        .router
        .read_fresh(stream, app.limits.answer_within())
        .await;
    match answer.map_err(Problem::from) {
        Ok(Answer::State(view)) => serde_json::from_str(view.state.get()).map_err(internal),
        Ok(Answer::NotFound) => Err(not_found()),
        Ok(other) => Err(refusal(other)),
        // The schedule was purged with its target.
        Err(problem) if problem.code() == Code::AggregateErased => Err(not_found()),
        Err(problem) => Err(problem),
    }
}

struct Sender {
    principal: Option<String>,
    traceparent: Option<Box<str>>,
    /// The schedule's effects take it to the target.
    metadata: MetadataBuf,
}

async fn send(
    app: &App,
    stream: &StreamName,
    command: &ScheduleCommand,
    sender: Sender,
) -> Result<Answer, Problem> {
    let name = variant::variant_name(command).unwrap_or_default();
    let fields = variant::variant_fields(command, name).map_err(internal)?;
    let command = CommandRequest {
        representation: true,
        traceparent: sender.traceparent,
        origin: Origin::said(sender.principal, None),
        ..CommandRequest::new(name, fields.get().to_owned())
    };
    let command = command.with_metadata(sender.metadata);
    let limit = app.limits.request_timeout();
    let sent = app
        .router
        .submit(stream, &command, app.limits.answer_within());
    let answer = tokio::time::timeout(limit, Box::pin(sent)).await;
    Ok(answer.map_err(|_| timed_out(true, limit))??)
}

fn stored_due_us(accepted: &Accepted) -> Option<i64> {
    #[derive(Deserialize)]
    struct Scheduled {
        due_us: i64,
    }
    let data = accepted.events.first()?.data.as_deref()?;
    let scheduled: Scheduled = serde_json::from_str(data.get()).ok()?;
    Some(scheduled.due_us)
}

fn render(
    app: &App,
    parts: &request::Parts,
    stream: &StreamName,
    state: &ScheduleState,
    delivery: Delivery,
) -> Answered {
    let scheduled = state.command.as_ref().ok_or_else(not_found)?;
    let outcome = state
        .outcome
        .as_deref()
        .map(serde_json::from_str::<Outcome>);
    let outcome = outcome.transpose().map_err(internal)?;
    let status = match &outcome {
        Some(outcome) if outcome.refusal.is_some() => ScheduleStatus::Rejected,
        Some(_) => ScheduleStatus::Done,
        None if state.is_cancelled => ScheduleStatus::Cancelled,
        None => ScheduleStatus::Pending,
    };
    let reply = outcome.map(|outcome| {
        let answer = outcome.into_answer(false);
        let body = match scheduled.command.as_str() {
            ERASE_COMMAND => scheduled_reply(app, parts, &scheduled.target, answer),
            command => {
                command_reply(app, parts, &scheduled.target, command, accepted(Ok(answer))).1
            }
        };
        serde_json::from_slice(&body)
    });
    rendered(&schedules::Schedule {
        schedule_id: stream.id().to_owned(),
        status,
        parked: delivery == Delivery::Parked,
        due: Timestamp::from_microsecond(state.due_us).ok(),
        aggregate_type: scheduled.target.aggregate_type().to_owned(),
        aggregate_id: scheduled.target.id().to_owned(),
        command: scheduled.command.clone(),
        body: None,
        principal: scheduled.principal.clone(),
        reply: Some(reply.transpose().map_err(internal)?),
    })
}

fn internal(error: serde_json::Error) -> Problem {
    Problem::new(Code::Internal, error.to_string())
}
