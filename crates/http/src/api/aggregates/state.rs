//! `GET /v1/aggregates/{type}/{id}`: the current state from memory, or a past state.
//!
//! A fresh read needs `after=` or a `Phalanx-Justification` header. A read of a past state needs neither,
//! because it never uses the actor.

use axum::Extension;
use axum::extract::State;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG};
use http::{HeaderValue, StatusCode, request};
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::replay::history::At;
use phalanx_actors::request::{Accepted, Answer, StateView};
use phalanx_actors::runtime::audience::Audience;
use phalanx_auth::Caller;
use phalanx_base::http_values::time::rfc3339;
use phalanx_base::settings::values::public_url::id_in_url;
use serde_json::json;
use tokio::time::Instant;

use super::{read_conditions, route_hint, versioned};
use crate::api::Endpoint;
use crate::api::access::{self, audience};
use crate::api::app::App;
use crate::api::extract::{AggregatePath, AppState, Connection};
use crate::api::positions::{may_be_refolded, require_not_lost, require_reached};
use crate::api::timeline::{self, inherited, mode};
use crate::request::conditions::Tags;
use crate::request::connection_state::ConnectionState;
use crate::request::headers::{POSITION, ReadHeaders};
use crate::request::query;
use crate::response::answers::{not_found, not_reached, refusal, sequence_mismatch, timed_out};
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Reply, render, reply};
use crate::routes::operation::{JSON, Tag, at_least, header, integer, object, query, slot, string};
use crate::routes::{NodeRole, Permission};

pub(crate) const PATH: &str = "/v1/aggregates/{type}/{id}";

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let served_by = json!({"node": integer(), "shard": integer(), "term": integer()});
    let view = object(
        &[
            "aggregate_type",
            "aggregate_id",
            "sequence_number",
            "position",
            "state",
            "served_by",
        ],
        json!({
            "aggregate_type": string(),
            "aggregate_id": string(),
            "sequence_number": integer(),
            "position": string(),
            "state": slot("presented"),
            "served_by": {"type": "object", "properties": served_by},
        }),
    );
    let after = "The position that a command on this aggregate returned; 409 `position-unknown` if the \
        shard has not reached it.";
    let at_sequence =
        "The state after this many events; 404 `sequence-not-reached` if there are fewer.";
    let mut at_sequence = query("at_sequence", at_sequence, at_least(1));
    at_sequence["example"] = slot("at_sequence_example");
    let reason =
        "Why the state must be fresh. Use a justification that the aggregate type declares.";
    let mut justification = header("Phalanx-Justification", reason, slot("justification"));
    justification["example"] = slot("justification_example");
    vec![
        Endpoint::get(PATH, handler)
            .access(Permission::State, NodeRole::Gateway)
            .describe(
                "readState",
                Tag::AGGREGATES,
                "Read the current or a past state",
            )
            .details(
                "Reading the current state needs `after` or a justification. Reading a past state, with \
                 `at_sequence` or `as_of`, needs neither. If the type defines a `present` function, the current \
                 state is returned as that function renders it. A past state is always the full state, with the \
                 same schema as in `diff`.",
            )
            .specialized_as("read")
            .parameters([
                query(
                    "after",
                    after,
                    json!({"type": "string", "pattern": "^[0-9]+:[0-9]+$"}),
                ),
                at_sequence,
                query(
                    "as_of",
                    "The state at this time.",
                    json!({"type": "string", "format": "date-time"}),
                ),
                justification,
            ])
            .parameters(read_conditions())
            .response(versioned(200, "The state.").content(JSON, view))
            .response(versioned(304, "The `ETag` matches `If-None-Match`."))
            .problems(&[400, 403, 404, 409, 410, 412, 428, 429, 500, 503]),
    ]
}

async fn handler(
    State(app): AppState,
    Extension(connection): Connection,
    AggregatePath(stream): AggregatePath,
    parts: request::Parts,
) -> Answered {
    answer(&app, &connection, &parts, stream).await
}

/// Handles a state read, from either the axum route or the fast path.
pub(crate) async fn answer(
    app: &App,
    connection: &ConnectionState,
    parts: &request::Parts,
    stream: StreamName,
) -> Answered {
    let known = ["after", "at_sequence", "as_of"];
    let [after, at_sequence, as_of] = query::parse(parts.uri.query(), known)?;
    let mut headers = ReadHeaders::read(&parts.headers, timeline::accepts(app))?;
    let past = match (after.is_some(), at_sequence, as_of) {
        (_, None, None) => None,
        (false, Some(number), None) => {
            let number = query::number("at_sequence", &number, 1..=u64::MAX)?;
            Some(At::Sequence(number))
        }
        (false, None, Some(time)) => Some(At::Time(timestamp(&time)?)),
        (_, at_sequence, _) => {
            let one = if at_sequence.is_some() {
                "at_sequence"
            } else {
                "as_of"
            };
            let detail = "after, at_sequence and as_of are mutually exclusive";
            return Err(Box::new(Problem::query(one, detail)));
        }
    };
    let caller = access::caller(parts).map(|caller| &**caller);
    let after = match past {
        None => justify(
            app,
            &stream,
            after.as_deref(),
            headers.justification,
            caller,
        )?,
        Some(_) => None,
    };
    let audience = past.is_none().then(|| audience::of(app, parts, &stream));
    let audience = audience.transpose()?;
    let is_presented = audience.as_ref().is_some_and(|it| it.must_present);
    let mut timer = connection.borrow_timer();
    let limit = app.limits.request_timeout();
    let read = async {
        match past {
            None => {
                let (view, node) = fresh(app, &stream, audience.as_ref(), after).await?;
                if after.is_some() {
                    justify_by_write(app, &view, headers.justification, caller).await?;
                }
                Ok((view, node))
            }
            Some(at) => read_past_state(app, &stream, at).await,
        }
    };
    let view = timer.within(limit, read).await;
    let (view, node) = view.unwrap_or_else(|_| Err(Box::new(timed_out(false, limit))))?;
    let names_it =
        |tags: &Tags| !matches!(tags, Tags::Star) && tags.matches(view.sequence_number, true);
    // The ETag names only the events, because `If-Match` needs that form. But the returned state can also
    // vary by caller (through `present`) or change with a deployment. In those cases a matching ETag does not
    // prove that the client has this state, so do not answer 304.
    if headers.if_none_match.as_ref().is_some_and(names_it)
        && (is_presented || Box::pin(may_be_refolded(app, &view)).await)
    {
        headers.if_none_match = None;
    }
    let mut reply = render_state(app, node, &view, &headers)?;
    route_hint::add_for(app, &view.stream, view.position.shard, &mut reply);
    if is_presented {
        let never_stored = HeaderValue::from_static(audience::PRIVATE_NO_STORE);
        reply.headers_mut().insert(CACHE_CONTROL, never_stored);
    }
    Ok(reply)
}

/// Checks that the cluster is serving and a fresh read is justified. Returns the position that the read must
/// reflect.
fn justify(
    app: &App,
    stream: &StreamName,
    after: Option<&str>,
    justification: Option<&str>,
    caller: Option<&Caller>,
) -> Result<Option<Position>, Problem> {
    mode::require_serving(app)?;
    let served = app.served();
    let Some(justifications) = served.justifications.of(stream.aggregate_type()) else {
        let detail = "this node has no such aggregate type";
        return Err(Problem::new(Code::UnknownAggregateType, detail));
    };
    let Some(after) = after else {
        let admitted = justifications.admit(justification, caller).map(|()| None);
        return admitted.map_err(|problem| with_way_to_read(app, stream, problem));
    };
    let position: Position = after.parse().map_err(|_| {
        Problem::query(
            "after",
            "a position has the form shard:number, as in 12:90817",
        )
    })?;
    let shard = stream.shard_in(app.router.layout());
    let Some(position) = inherited::for_fresh_read(app, position, shard)? else {
        return Err(Problem::query(
            "after",
            "the position does not belong to this aggregate's shard",
        ));
    };
    if app.after_write.window().is_none() {
        justifications.admit_after_write();
    }
    Ok(Some(position))
}

/// Checks that a read with `after=` comes within `http.after_write_window_s` of the aggregate's last write. Otherwise
/// the read needs a declared justification.
async fn justify_by_write(
    app: &App,
    view: &StateView,
    justification: Option<&str>,
    caller: Option<&Caller>,
) -> Result<(), Problem> {
    let within = app.limits.answer_within();
    let is_timely = app.after_write.admits(&app.router, view, within).await?;
    let served = app.served();
    let justifications = served.justifications.of(view.stream.aggregate_type());
    let (Some(window), Some(justifications)) = (app.after_write.window(), justifications) else {
        return Ok(());
    };
    if is_timely {
        justifications.admit_after_write();
        return Ok(());
    }
    justifications
        .admit(justification, caller)
        .map_err(|problem| {
            with_way_to_read(app, &view.stream, problem).and(&format!(
                "`after=` justifies a read only within {} s of the aggregate's last write",
                window.as_secs()
            ))
        })
}

/// Tells a caller who gave no justification where the aggregate's row is, or else what the type could declare.
fn with_way_to_read(app: &App, stream: &StreamName, problem: Problem) -> Problem {
    if problem.code() != Code::JustificationRequired {
        return problem;
    }
    let kind = stream.aggregate_type();
    let Some(view) = app.served().state_view(kind) else {
        return problem.and(&format!(
            "to read `{kind}` without a reason, declare a view of its state: `from: \"{kind}\"` in a module, or \
             `of_state` in Rust"
        ));
    };
    let (prefix, id) = (app.public_url.path(), id_in_url(stream.id()));
    let url = format!("{prefix}/v1/views/{view}/{id}");
    let problem = problem.and(&format!("if this aggregate exists, its row is at {url}"));
    problem.with("row_url", url)
}

fn timestamp(text: &str) -> Result<jiff::Timestamp, Problem> {
    rfc3339(text).ok_or_else(|| {
        Problem::query(
            "as_of",
            "`as_of` must be an RFC 3339 timestamp, as in 2026-11-21T08:30:00Z",
        )
    })
}

/// Returns the in-memory state and the id of the node that served it. Without an `audience`, the state is not
/// filtered by the type's `present` function.
pub(crate) async fn fresh(
    app: &App,
    stream: &StreamName,
    audience: Option<&Audience>,
    after: Option<Position>,
) -> Result<(StateView, u64), Box<Problem>> {
    let within = app.limits.answer_within();
    let (answer, node) = app.router.read_fresh_for(stream, audience, within).await;
    let answer = answer.map_err(Problem::from)?;
    // Usually the state's own position already proves that the shard has reached `after`.
    let unproven = after.filter(|after| match &answer {
        Answer::State(view) => view.position.number < after.number,
        other => matches!(other, Answer::NotFound),
    });
    if let Some(after) = unproven {
        Box::pin(require_reached(app, after, Instant::now() + within)).await?;
    } else if let (Some(after), Answer::State(view)) = (after, &answer)
        && after != view.position
        && after.number < app.timeline.start()
    {
        Box::pin(require_not_lost(app, after, Instant::now() + within)).await?;
    }
    match answer {
        Answer::State(view) => Ok((view, node)),
        other => Err(Box::new(refusal(other))),
    }
}

/// The state right after a command; `None` if the aggregate still has no events. Events are replayed only if a later
/// command has already changed the state.
pub(super) async fn after_command(
    app: &App,
    accepted: &Accepted,
    audience: &Audience,
) -> Result<Option<StateView>, Box<Problem>> {
    let (stream, number) = (&accepted.stream, accepted.sequence_number);
    if number == 0 {
        return Ok(None);
    }
    if let Some(justifications) = app.served().justifications.of(stream.aggregate_type()) {
        justifications.admit_after_write();
    }
    let (view, _) = fresh(app, stream, Some(audience), None).await?;
    if view.sequence_number == number {
        return Ok(Some(view));
    }
    drop(view);
    let view = audience::state_at(app, stream, audience, number).await?;
    if view.sequence_number < number {
        return Err(Box::new(not_reached(view.sequence_number)));
    }
    Ok(Some(view))
}

async fn read_past_state(
    app: &App,
    stream: &StreamName,
    at: At,
) -> Result<(StateView, u64), Box<Problem>> {
    let within = app.limits.answer_within();
    let (found, node) = app
        .router
        .read_past(stream, at, within)
        .await
        .map_err(Problem::from)?;
    let view = found.ok_or_else(|| match at {
        At::Sequence(_) => not_found(),
        At::Time(_) => {
            let detail = "the aggregate had no events at that time";
            Problem::new(Code::AggregateNotFound, detail)
        }
    })?;
    match at {
        At::Sequence(number) if view.sequence_number < number => {
            Err(Box::new(not_reached(view.sequence_number)))
        }
        At::Sequence(_) | At::Time(_) => Ok((view, node)),
    }
}

fn render_state(
    app: &App,
    node: u64,
    view: &StateView,
    headers: &ReadHeaders<'_>,
) -> Result<Reply, Problem> {
    let current = view.sequence_number;
    if headers
        .if_match
        .as_ref()
        .is_some_and(|tags| !tags.matches(current, false))
    {
        return Err(sequence_mismatch(current));
    }
    let rendered = render::state(view, node, timeline::for_tags(app));
    let unchanged = headers
        .if_none_match
        .as_ref()
        .is_some_and(|tags| tags.matches(current, true));
    let mut reply = if unchanged {
        reply(StatusCode::NOT_MODIFIED, bytes::Bytes::new())
    } else {
        let mut reply = reply(StatusCode::OK, rendered.body);
        reply
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        reply
    };
    let headers = reply.headers_mut();
    headers.reserve(3);
    headers.insert(ETAG, rendered.etag);
    headers.insert(POSITION, rendered.position);
    Ok(reply)
}
