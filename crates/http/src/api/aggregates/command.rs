//! `POST /v1/aggregates/{type}/{id}/commands/{command}`.
//!
//! Validates, in order, the aggregate type, the id, the command name, the query, the headers and the body's
//! size. The fields of the body are decoded later, by the aggregate runtime.

use std::error::Error;
use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, ETAG, LOCATION};
use http::{HeaderValue, StatusCode, request};
use hyper::body::Body;
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{
    Accepted, Answer, CommandRequest, Failure, FailureKind, Precondition,
};
use phalanx_auth::Need;
use phalanx_base::util::failpoints::crash_point;
use phalanx_cluster::effects::outcome::Settlement;
use phalanx_cluster::effects::schedule::When;
use serde_json::Value;
use serde_json::json;
use tokio::time::Instant;

use super::{entity_tags, route_hint, state, versioned};
use crate::api::Endpoint;
use crate::api::access;
use crate::api::access::event_data::{self, Sender};
use crate::api::app::App;
use crate::api::body;
use crate::api::effects::{scheduled, wait};
use crate::api::extract::{AggregatePath, AppState, Connection, Segments};
use crate::api::problem_reply::trace_id;
use crate::api::segments::decode;
use crate::api::timeline;
use crate::request::connection_state::ConnectionState;
use crate::request::headers::{
    CommandHeaders, IDEMPOTENCY_KEY, IDEMPOTENT_REPLAY, POSITION, PREFERENCE_APPLIED, Return,
};
use crate::request::{metadata, query};
use crate::response::answers::{refusal, timed_out};
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Content, Reply, activity, render, reply};
use crate::routes::operation::{JSON, Response, Tag, header, query, reference, slot, string};
use crate::routes::{NodeRole, Permission};

pub(crate) const PATH: &str = "/v1/aggregates/{type}/{id}/commands/{command}";

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let accepted = |status, description| {
        versioned(status, description)
            .header(
                "Idempotent-Replay",
                "`true` if the request is a retry, and this is the stored reply to an earlier attempt.",
            )
            .content(JSON, slot("reply"))
    };
    // The 202 declares no schema, because that would change the return type of every command in generated clients.
    let scheduled = Response::new(
        202,
        "Scheduled. The body is JSON with `schedule_id` and `due`. If the schedule for this idempotency key was \
         cancelled, `status` is `cancelled`.",
    );
    let refused = json!({"oneOf": [slot("rejection"), reference("Problem")]});
    vec![
        Endpoint::post(PATH, handler)
            .access(Permission::Command, NodeRole::Gateway)
            .describe("sendCommand", Tag::AGGREGATES, "Send a command")
            .details("The reply is sent once the command's events are on a quorum's disks.")
            .specialized_as("command")
            .parameters(parameters())
            .body_schema(slot("command"))
            .response(accepted(200, "The events are stored, or none were needed."))
            .response(
                accepted(201, "The command created the aggregate.")
                    .header("Location", "The aggregate."),
            )
            .response(scheduled.header("Location", "The schedule."))
            .response(
                Response::new(422, "command-rejected, idempotency-key-reused")
                    .content("application/problem+json", refused),
            )
            .problems(&[404, 410, 412, 500, 503, 504, 507]),
    ]
}

/// The OpenAPI parameters of a command. Header schemas avoid `const` and `format`, because Python generators drop any
/// operation whose headers use them.
pub(super) fn parameters() -> Vec<Value> {
    vec![
        query(
            "dry_run",
            "Decide and reply without storing anything. A reply with events then has no `ETag`.",
            json!({"type": "boolean", "default": false}),
        ),
        header(
            "Idempotency-Key",
            "Makes a retry safe: a request with the same key, command and JSON body gets the stored reply. The key \
             has 1 to 255 visible ASCII characters. Surrounding double quotes are ignored.",
            json!({"type": "string", "pattern": "^([!-~]{1,255}|\"([!-~]|\\\\[\"\\\\]){1,255}\")$"}),
        ),
        header(
            "If-Match",
            "Run only if the aggregate still has this `ETag`, or is at this sequence number, such as `\"7\"`. With \
             `*`, run only if the aggregate exists.",
            entity_tags(),
        ),
        header(
            "If-None-Match",
            "`*`: run only if the aggregate does not exist.",
            json!({"type": "string", "pattern": "^\\*$"}),
        ),
        header(
            "Prefer",
            "`return=representation` adds each event's data to the reply. If the type filters its state with a \
             `present` function, the caller needs the `history:` permission to see that data.",
            string(),
        ),
        header(
            "traceparent",
            "W3C trace context; stored with the events.",
            string(),
        ),
        header(
            "Phalanx-Occurred-At",
            "When the reported fact happened in the real world, as an RFC 3339 time from 1900 to 2199. Events show \
             it as `occurredat`. Their `time` remains the time at which the command was decided.",
            string(),
        ),
        header(
            metadata::NAME,
            "Your own text, such as `reason=refund,device=ios`, with percent-encoded values. Events show it as \
             `metareason` and `metadevice`. At most 16 keys of 1 to 16 characters from a-z and 0-9, and 1 KiB.",
            string(),
        ),
        query(
            "wait",
            "Wait up to this long, such as `2s`, for the command's effects to finish. `settled` in the reply says \
             whether they did, and `outcome` gives their result.",
            string(),
        ),
        query(
            "state",
            "Add `state` to the reply: the aggregate's state as of this command. It needs the \
             permission to read the aggregate.",
            json!({"type": "boolean", "default": false}),
        ),
        query(
            "at",
            "Schedule the command for this RFC 3339 time.",
            string(),
        ),
        query(
            "delay",
            "Schedule the command to run after a delay, such as `10s` or `30d`.",
            string(),
        ),
    ]
}

/// A validated command, which may be submitted more than once.
pub(crate) struct Command {
    pub(crate) stream: StreamName,
    /// The command, with the first `If-Match` sequence number as its precondition.
    pub(crate) request: CommandRequest,
    /// The sequence numbers in `If-Match` after the first, which is in `request`.
    pub(crate) others: Vec<u64>,
    /// Whether this node's code lacks the command, so that it can only get the stored reply of its idempotency key.
    pub(crate) is_unknown: bool,
}

impl Command {
    pub(super) fn new(
        stream: StreamName,
        name: String,
        body: Bytes,
        headers: CommandHeaders,
        dry_run: bool,
    ) -> Self {
        Self {
            stream,
            request: CommandRequest {
                idempotency_key: headers.idempotency_key,
                precondition: headers.condition.first,
                representation: headers.prefer == Some(Return::Representation),
                dry_run,
                traceparent: headers.trace.map(|trace| trace.as_str().into()),
                origin: headers.origin,
                ..CommandRequest::new(name, body)
            },
            others: headers.condition.others,
            is_unknown: false,
        }
    }

    /// Schedules the command, and answers 202.
    pub(super) async fn schedule(self, app: &App, parts: &request::Parts, when: When) -> Answered {
        if !self.others.is_empty() {
            let detail = "If-Match must have only one entity tag for a scheduled command";
            return Err(Problem::header("If-Match", detail).into());
        }
        let shard = self.stream.shard_in(app.router.layout());
        let mut reply =
            scheduled::create(app, parts, self.stream.clone(), self.request, when).await?;
        route_hint::add_for(app, &self.stream, shard, &mut reply);
        Ok(reply)
    }

    /// Submits the command. After a sequence mismatch, retries with the aggregate's current sequence number if
    /// `If-Match` lists that number too.
    pub(crate) async fn route(&self, app: &App, within: Duration) -> Result<Answer, Failure> {
        let Self {
            stream,
            request,
            others,
            is_unknown,
        } = self;
        if *is_unknown {
            // Boxed, so that this rare path does not enlarge every command's future.
            return Box::pin(self.stored_reply(app, within)).await;
        }
        let mut answer = app.router.submit(stream, request, within).await?;
        // The aggregate's sequence number only grows, so each `If-Match` value needs at most one attempt.
        for _ in others {
            match answer {
                Answer::SequenceMismatch {
                    current_sequence_number: current,
                } if others.contains(&current) => {
                    // Boxed, so that this rare path does not enlarge every command's future.
                    let mut request = Box::new(request.clone());
                    request.precondition = Precondition::AtSequence(current);
                    answer = Box::pin(app.router.submit(stream, &request, within)).await?;
                }
                _ => break,
            }
        }
        Ok(answer)
    }

    /// Looks up the idempotency key by a dry run. The leader refuses the unknown name if the key has no reply.
    async fn stored_reply(&self, app: &App, within: Duration) -> Result<Answer, Failure> {
        let request = CommandRequest {
            dry_run: true,
            ..self.request.clone()
        };
        match app.router.submit(&self.stream, &request, within).await? {
            Answer::Accepted(reply) if reply.replayed => Ok(Answer::Accepted(reply)),
            answer @ (Answer::KeyReused | Answer::Failed(_)) => Ok(answer),
            _ => Err(Failure::new(
                FailureKind::NotReady,
                "the leader's code has this command, and this node's has not",
            )),
        }
    }

    /// Like [`Self::route`], but with a deadline that several commands can share. The outer `Err` means that
    /// the deadline has passed.
    pub(crate) async fn route_by(
        &self,
        app: &App,
        deadline: Instant,
    ) -> Result<Result<Answer, Failure>, Box<Problem>> {
        let limit = app.limits.request_timeout();
        let within = deadline.saturating_duration_since(Instant::now());
        if within.is_zero() {
            return Err(Box::new(timed_out(false, limit)));
        }
        // Wait slightly past the deadline, so that the router can return its own, more specific error.
        let end = deadline + (limit - app.limits.answer_within());
        let answer = tokio::time::timeout_at(end, self.route(app, within)).await;
        answer.map_err(|_| Box::new(timed_out(true, limit)))
    }
}

/// The query parameters of a command.
pub(super) struct Options {
    pub(super) dry_run: bool,
    /// With `?wait=`, the deadline for the command's effects to finish.
    pub(super) wait_until: Option<Instant>,
    /// The deadline for reading the state, with `?state=true`.
    pub(super) state_until: Option<Instant>,
    pub(super) when: Option<When>,
}

impl Options {
    pub(super) fn read(app: &App, parts: &request::Parts) -> Result<Self, Problem> {
        let names = ["dry_run", "wait", "state", "at", "delay"];
        let [dry_run, wait, state, at, delay] = query::parse(parts.uri.query(), names)?;
        let dry_run = dry_run.map_or(Ok(false), |value| query::boolean("dry_run", &value))?;
        let wait = wait.map(|text| query::duration("wait", &text));
        let most = app.limits.answer_within();
        let wait_until = wait
            .transpose()?
            .map(|wait| Instant::now() + wait.min(most));
        let when = scheduled::when(at.as_deref(), delay.as_deref())?;
        if when.is_some() && (dry_run || wait_until.is_some()) {
            let name = if dry_run { "dry_run" } else { "wait" };
            let detail = format!("`{name}` cannot be combined with `at` or `delay`");
            return Err(Problem::query(name, detail));
        }
        let state = state.map_or(Ok(false), |value| query::boolean("state", &value))?;
        if state && (dry_run || when.is_some()) {
            let detail = "`state` cannot be combined with `dry_run`, `at` or `delay`";
            return Err(Problem::query("state", detail));
        }
        Ok(Self {
            dry_run,
            wait_until,
            state_until: state.then(|| Instant::now() + most),
            when,
        })
    }
}

async fn handler(
    State(app): AppState,
    Extension(connection): Connection,
    AggregatePath(stream): AggregatePath,
    Segments([_, _, name]): Segments<3>,
    parts: request::Parts,
    mut body: axum::body::Body,
) -> Answered {
    answer(&app, &connection, &parts, stream, &name, &mut body).await
}

/// Handles a command request, from either the axum route or the fast path. `name` is still percent-encoded.
pub(crate) async fn answer(
    app: &App,
    connection: &ConnectionState,
    parts: &request::Parts,
    stream: StreamName,
    name: &str,
    body: &mut (impl Body<Data = Bytes, Error: Error + 'static> + Unpin),
) -> Answered {
    let name = decode(name).unwrap_or_default().into_owned();
    let Options {
        dry_run,
        wait_until,
        state_until,
        when,
    } = Options::read(app, parts)?;
    let may_be_retry = when.is_none() && parts.headers.contains_key(IDEMPOTENCY_KEY);
    let is_unknown = is_unknown(app, &stream, &name, may_be_retry)?;
    if state_until.is_some() {
        let need = Need::Read(stream.aggregate_type(), stream.id());
        access::claims::decide(app, parts, |parts| {
            access::require(app, parts, need)?;
            access::audience::of(app, parts, &stream).map(drop)
        })
        .await?;
    }
    let principal = app.callers.principal(parts)?;
    let headers = CommandHeaders::read(&parts.headers, principal, timeline::accepts(app))?;
    let mut timer = connection.borrow_timer();
    let body = body::read(app, &parts.headers, body, &mut timer).await?;
    access::claims::decide(app, parts, |parts| {
        access::require_body(app, parts, &stream, &name, &body)
    })
    .await?;
    let need = Need::Command(stream.aggregate_type(), stream.id(), &name);
    access::require_converted(app, parts, need, &body).await?;
    let prefer = headers.prefer;
    let command = Command {
        is_unknown,
        ..Command::new(stream, name, body, headers, dry_run)
    };
    if let Some(when) = when {
        return Box::pin(command.schedule(app, parts, when)).await;
    }
    let limit = app.limits.request_timeout();
    let answered = {
        // Pinned here, so that the enclosing future does not store `routed` twice.
        let routed = std::pin::pin!(command.route(app, app.limits.answer_within()));
        timer.within(limit, routed).await
    };
    crash_point!("http::before_reply");
    let mut accepted = match answered {
        Ok(Ok(Answer::Accepted(accepted))) => accepted,
        Ok(Ok(other @ Answer::SequenceMismatch { .. }))
            if command.request.precondition == Precondition::Never =>
        {
            let hint = "the condition can never hold, as with an ETag from before a restore, so read the aggregate again";
            return Err(Box::new(refusal(other).and(hint)));
        }
        Ok(Ok(other)) => return Err(Box::new(refusal(other))),
        Ok(Err(error)) => return Err(Box::new(error.into())),
        Err(_) => return Err(Box::new(timed_out(!dry_run, limit))),
    };
    let name = &command.request.command;
    activity::accepted("command", name, std::slice::from_ref(&accepted), dry_run);
    let state = match state_until {
        Some(until) => Some(Box::pin(state_member(app, parts, &accepted, until)).await),
        None => None,
    };
    let settled = match wait_until {
        None => None,
        Some(_) if dry_run && !accepted.replayed => Some(Settlement::Settled(None)),
        Some(until) => Some(Box::pin(wait::until(app, &accepted, until)).await),
    };
    event_data::withhold(app, parts, &mut accepted, Sender::Client);
    let mut reply = render_accepted(app, &accepted, prefer, dry_run);
    if let Some(member) = state {
        let body: &[u8] = reply.body();
        let open = body.strip_suffix(b"}").unwrap_or(body);
        let body = [open, b",", member.as_bytes(), b"}"].concat();
        *reply.body_mut() = Content(body.into());
    }
    Ok(match settled {
        None => reply,
        Some(settled) => reply.map(|body| Content(wait::added_to(&body, &settled).into())),
    })
}

/// Renders the `state` field of a command's JSON reply. The command is already stored, so a failed read
/// must not fail the request. It yields a `state_error` field instead.
async fn state_member(
    app: &App,
    parts: &request::Parts,
    accepted: &Accepted,
    deadline: Instant,
) -> String {
    let read = async {
        let audience = access::audience::after_command(app, parts, &accepted.stream).await?;
        state::after_command(app, accepted, &audience).await
    };
    let read = tokio::time::timeout_at(deadline, read).await;
    let late = |_| Err(Box::new(timed_out(false, app.limits.request_timeout())));
    match read.unwrap_or_else(late) {
        Ok(Some(view)) => format!("\"state\":{}", view.state.get()),
        Ok(None) => "\"state\":null".to_owned(),
        Err(problem) => {
            let problem = problem.involving([accepted.stream.aggregate_type()]);
            let is_operator = access::is_operator(app, parts);
            let error = access::failures::summary(app, problem, is_operator, &trace_id(parts));
            format!("\"state_error\":{error}")
        }
    }
}

/// Whether the command's name is unknown. That is an error unless the request `may_be_retry`, because an idempotency key
/// outlives the code that had its command.
pub(crate) fn is_unknown(
    app: &App,
    stream: &StreamName,
    name: &str,
    may_be_retry: bool,
) -> Result<bool, Problem> {
    match check_name(app, stream, name) {
        Err(_) if may_be_retry && !name.is_empty() => Ok(true),
        checked => checked.map(|()| false),
    }
}

/// Checks that clients may send the aggregate a command of this name.
pub(crate) fn check_name(app: &App, stream: &StreamName, name: &str) -> Result<(), Problem> {
    if app.router.is_public(stream, name) {
        return Ok(());
    }
    let detail = format!("{} has no such command", stream.aggregate_type());
    Err(Problem::new(Code::UnknownCommand, detail))
}

pub(crate) fn status_of(accepted: &Accepted) -> StatusCode {
    if accepted.created {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    }
}

fn render_accepted(app: &App, accepted: &Accepted, prefer: Option<Return>, dry_run: bool) -> Reply {
    let rendered = render::accepted(accepted, timeline::for_tags(app));
    let mut reply = reply(status_of(accepted), rendered.body);
    let headers = reply.headers_mut();
    headers.reserve(6);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    // A dry run gets no ETag, because its sequence number was never stored. The exception is a dry run that
    // gets the stored reply for its idempotency key, since that reply describes stored events.
    if !dry_run || accepted.replayed {
        app.after_write.record_write(&app.router, accepted);
        headers.insert(ETAG, rendered.etag);
    }
    headers.insert(POSITION, rendered.position);
    if accepted.created {
        let location = app.public_url.aggregate_path(&accepted.stream);
        if let Ok(location) = HeaderValue::try_from(location) {
            headers.insert(LOCATION, location);
        }
    }
    if accepted.replayed {
        headers.insert(IDEMPOTENT_REPLAY, HeaderValue::from_static("true"));
    }
    if let Some(applied) = applied_preference(prefer, std::slice::from_ref(accepted)) {
        headers.insert(PREFERENCE_APPLIED, applied);
    }
    route_hint::add_for(app, &accepted.stream, accepted.position.shard, &mut reply);
    reply
}

/// The value of `Preference-Applied`, or `None` unless `results` have the form that `prefer` asks for. They
/// may not: a retry gets the stored reply, in the form that the first request asked for.
pub(super) fn applied_preference(
    prefer: Option<Return>,
    results: &[Accepted],
) -> Option<HeaderValue> {
    let prefer = prefer?;
    let mut events = results.iter().flat_map(|result| result.events.iter());
    let has_data = events.any(|event| event.data.is_some());
    let honoured = match prefer {
        Return::Representation => has_data || results.iter().all(|it| it.events.is_empty()),
        Return::Minimal => !has_data,
    };
    honoured.then(|| prefer.applied())
}
