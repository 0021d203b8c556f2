//! `POST /v1/aggregates/{type}/{id}/commands/{command}`.
//!
//! Validates, in order, the type, id, command, query, headers and size. The command model
//! interprets the fields.

use std::time::Duration;

use http::header::{CONTENT_TYPE, ETAG, LOCATION};
use http::{HeaderValue, StatusCode, request};
use hyper::body::Incoming;
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Accepted, Answer, CommandRequest, Precondition};
use tokio::time::Instant;

use crate::cluster::effects::schedule::When;
use crate::http::api::app::App;
use crate::http::api::body;
use crate::http::api::effects::{self, scheduled};
use crate::http::api::segments::{decode, stream};
use crate::http::request::connection_state::ConnectionState;
use crate::http::request::headers::{
    CommandHeaders, IDEMPOTENT_REPLAY, POSITION, PREFERENCE_APPLIED, Return,
};
use crate::http::request::query;
use crate::http::response::answers::{refusal, timed_out};
use crate::http::response::code::Code;
use crate::http::response::problem::Problem;
use crate::http::response::{Answered, Reply, render, reply};
use crate::util::failpoints::crash_point;

/// The parameters of the path, still percent-encoded.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Address<'p> {
    pub(crate) aggregate_type: &'p str,
    pub(crate) id: &'p str,
    pub(crate) command: &'p str,
}

/// A command that is ready to be sent, once or more often.
pub(crate) struct Command {
    pub(crate) stream: StreamName,
    /// With the first sequence number that the condition allows.
    pub(crate) request: CommandRequest,
    /// The others.
    pub(crate) others: Vec<u64>,
}

impl Command {
    /// Sends it under each sequence number that its condition allows.
    pub(crate) async fn route(&self, app: &App, within: Duration) -> Answer {
        let Self {
            stream,
            request,
            others,
        } = self;
        let mut answer = app.router.command(stream, request, within).await;
        // A sequence number never comes back, so each is tried at most once.
        for _ in others {
            match answer {
                Answer::SequenceMismatch {
                    current_sequence_number: current,
                } if others.contains(&current) => {
                    let request = CommandRequest {
                        precondition: Precondition::AtSequence(current),
                        ..request.clone()
                    };
                    answer = app.router.command(stream, &request, within).await;
                }
                _ => break,
            }
        }
        answer
    }
}

/// What a command's query says.
struct Options {
    dry_run: bool,
    /// Until when to wait for its effects.
    wait_until: Option<Instant>,
    when: Option<When>,
}

impl Options {
    fn read(app: &App, parts: &request::Parts) -> Result<Self, Problem> {
        let names = ["dry_run", "wait", "at", "delay"];
        let [dry_run, wait, at, delay] = query::parse(parts.uri.query(), names)?;
        let dry_run = dry_run.map_or(Ok(false), |value| query::boolean("dry_run", &value))?;
        let wait = wait.map(|text| query::duration("wait", &text));
        let most = app.limits.answer_within();
        let wait_until = wait
            .transpose()?
            .map(|wait| Instant::now() + wait.min(most));
        let when = scheduled::when(at.as_deref(), delay.as_deref())?;
        if when.is_some() && (dry_run || wait_until.is_some()) {
            let name = if dry_run { "dry_run" } else { "wait" };
            let detail = format!("`{name}` does not go with `at` or `delay`");
            return Err(Problem::query(name, detail));
        }
        Ok(Self {
            dry_run,
            wait_until,
            when,
        })
    }
}

/// Answers a command.
pub(crate) async fn answer(
    app: &App,
    connection: &ConnectionState,
    parts: &request::Parts,
    address: Address<'_>,
    body: &mut Incoming,
) -> Answered {
    let stream = stream(app, address.aggregate_type, address.id)?;
    let name = command_name(app, &stream, address.command)?;
    let Options {
        dry_run,
        wait_until,
        when,
    } = Options::read(app, parts)?;
    let headers = CommandHeaders::read(&parts.headers, app.callers.principal(parts)?)?;
    let mut timer = connection.borrow_timer();
    let body = body::read(app, &parts.headers, body, &mut timer).await;
    let prefer = headers.prefer;
    let command = Command {
        stream,
        request: CommandRequest {
            command: name,
            body: body?,
            idempotency_key: headers.idempotency_key,
            key_is_new: false,
            request_id: None,
            precondition: headers.condition.first,
            representation: prefer == Some(Return::Representation),
            dry_run,
            traceparent: headers.trace.map(|trace| trace.as_str().into()),
            origin: headers.origin,
        },
        others: headers.condition.others,
    };
    if let Some(when) = when {
        if !command.others.is_empty() {
            let detail = "If-Match takes one entity tag on a scheduled command";
            return Err(Problem::header("If-Match", detail).into());
        }
        return Box::pin(scheduled::create(
            app,
            command.stream,
            command.request,
            when,
        ))
        .await;
    }
    let limit = app.limits.request_timeout();
    let answered = timer
        .within(limit, command.route(app, app.limits.answer_within()))
        .await;
    crash_point!("http::before_reply");
    let accepted = match answered {
        Ok(Answer::Accepted(accepted)) => accepted,
        Ok(other) => return Err(Box::new(refusal(other))),
        Err(_) => return Err(Box::new(timed_out(!dry_run, limit))),
    };
    let settled = match wait_until {
        None => None,
        Some(_) if dry_run && !accepted.replayed => Some(true),
        Some(until) => {
            let wait = until.saturating_duration_since(Instant::now());
            Some(Box::pin(effects::settled(app, &accepted, wait)).await)
        }
    };
    let reply = render_accepted(app, &accepted, prefer, dry_run);
    Ok(match settled {
        None => reply,
        Some(settled) => reply.map(|body| {
            let members = body.strip_suffix(b"}").unwrap_or(&body);
            [members, format!(",\"settled\":{settled}}}").as_bytes()]
                .concat()
                .into()
        }),
    })
}

fn command_name(app: &App, stream: &StreamName, segment: &str) -> Result<String, Problem> {
    let name = decode(segment).unwrap_or_default();
    check_name(app, stream, &name).map(|()| name.into_owned())
}

/// Checks that clients may send the aggregate a command of this name.
pub(crate) fn check_name(app: &App, stream: &StreamName, name: &str) -> Result<(), Problem> {
    let described = app.router.types().get(stream.aggregate_type());
    if described.is_some_and(|d| d.commands.iter().any(|c| c.name == name)) {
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
    let rendered = render::accepted(accepted);
    let mut reply = reply(status_of(accepted), rendered.body);
    let headers = reply.headers_mut();
    headers.reserve(6);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    // A dry run's sequence number is of a state that was never stored; a replay's is real.
    if !dry_run || accepted.replayed {
        app.after_write.note(accepted);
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
    // A stored reply keeps the form that the first request asked for.
    let has_data = accepted.events.iter().any(|event| event.data.is_some());
    let honoured = match prefer {
        Some(Return::Representation) => has_data || accepted.events.is_empty(),
        Some(Return::Minimal) => !has_data,
        None => false,
    };
    if let Some(prefer) = prefer.filter(|_| honoured) {
        headers.insert(PREFERENCE_APPLIED, prefer.applied());
    }
    reply
}
