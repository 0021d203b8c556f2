//! Compares two states of an aggregate as a JSON Patch: `GET .../diff` for two points in its history, and
//! `POST .../what-if` for its actual state and the state with hypothetical events inserted.
//!
//! Neither needs a `Phalanx-Justification` header, because both replay from the journal and never use the
//! actor. Nothing is stored. Invariant: applying the returned patch to the first state gives the second.

use axum::Extension;
use axum::extract::State;
use http::Uri;
use http::header::{ETAG, LINK};
use http::{HeaderMap, HeaderValue, StatusCode};
use phalanx_actors::format::json_patch::{Operation, diff as patch};
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::history::{Compared, Comparison, MAX_EVENTS_BETWEEN};
use phalanx_actors::request::StateView;
use phalanx_answers::aggregates::{Diff, EventBetween, Moment, WhatIf};
use serde::Serialize;
use serde_json::Value;
use serde_json::json;
use serde_json::value::RawValue;

use super::{entity_tags, read_conditions, versioned};
use crate::api::Endpoint;
use crate::api::app::App;
use crate::api::extract::{AggregatePath, AppState, Connection, JsonText, NoQuery};
use crate::api::positions::may_be_refolded;
use crate::api::timeline;
use crate::request::conditions::Tags;
use crate::request::headers::{POSITION, ReadHeaders};
use crate::request::query;
use crate::request::timer::LazyTimer;
use crate::response::answers::{not_found, not_reached, sequence_mismatch, timed_out};
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Reply, json, render, reply};
use crate::routes::operation::{
    JSON, Tag, array, at_least, header, integer, object, query, reference, slot, string,
};
use crate::routes::{NodeRole, Permission};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let required = |name, description| {
        let mut parameter = query(name, description, at_least(1));
        parameter["required"] = true.into();
        parameter["example"] = 1.into();
        parameter
    };
    let mut insert = array(slot("inserted_event"));
    insert["maxItems"] = 1000.into();
    insert["description"] =
        "Events with the same `after_sequence` are inserted in the order given.".into();
    let mut body_schema = object(&["insert"], json!({"insert": insert}));
    body_schema["additionalProperties"] = false.into();
    let states = object(
        &["actual", "hypothetical", "difference"],
        json!({"actual": slot("state"), "hypothetical": slot("state"), "difference": reference("JsonPatch")}),
    );
    vec![
        Endpoint::get("/v1/aggregates/{type}/{id}/diff", diff)
            .access(Permission::History, NodeRole::Gateway)
            .describe("compareStates", Tag::AGGREGATES, "Compare two past states")
            .details("Both states are replayed from the journal, so the request needs no justification.")
            .specialized_as("diff")
            .parameters([
                required("from", "The state after this many events."),
                required("to", "The state after this many events; at least `from`."),
            ])
            .parameters(read_conditions())
            .response(versioned(200, "Both states and their difference.").content(JSON, diff_schema()))
            .response(versioned(304, "The `ETag` matches `If-None-Match`."))
            .problems(&[400, 404, 410, 412, 500, 503]),
        Endpoint::post("/v1/aggregates/{type}/{id}/what-if", what_if)
            .access(Permission::History, NodeRole::Gateway)
            .describe("askWhatIf", Tag::AGGREGATES, "Replay with hypothetical events")
            .details(
                "Replays the aggregate's history with hypothetical events inserted, and stores nothing. Each is \
                 inserted after the event numbered `after_sequence`, or at the start for 0. Event data that the \
                 aggregate derives from its state, such as interest, is recomputed. The request needs no \
                 justification.",
            )
            .read_only()
            .specialized_as("whatIf")
            .parameters([
                header("If-Match", "Fails with 412 unless the aggregate is at this sequence number.", entity_tags()),
                header("If-None-Match", "Fails with 412 if the aggregate is at this sequence number.", entity_tags()),
            ])
            .body_schema(body_schema)
            .response(versioned(200, "The actual and the hypothetical state.").content(JSON, states))
            .problems(&[404, 410, 412, 422, 500, 503]),
    ]
}

fn diff_schema() -> Value {
    let moment =
        json!({"sequence_number": integer(), "position": string(), "state": slot("state")});
    let moment = object(&["sequence_number", "position", "state"], moment);
    let event = json!({"type": string(), "sequence_number": integer()});
    let mut events = array(object(&["type", "sequence_number"], event));
    events["description"] = json!(format!(
        "The events between the two states, up to {MAX_EVENTS_BETWEEN}. If an upcaster splits the last one, all its \
         parts are included. `Link` with `rel=\"next\"` leads to the rest."
    ));
    object(
        &[
            "aggregate_type",
            "aggregate_id",
            "from",
            "to",
            "difference",
            "events",
        ],
        json!({
            "aggregate_type": string(),
            "aggregate_id": string(),
            "from": moment,
            "to": moment,
            "difference": reference("JsonPatch"),
            "events": events,
        }),
    )
}

/// Answers with the actual and the hypothetical state.
async fn what_if(
    State(app): AppState,
    Extension(connection): Connection,
    AggregatePath(stream): AggregatePath,
    _: NoQuery,
    headers: HeaderMap,
    JsonText(body): JsonText,
) -> Answered {
    let headers = ReadHeaders::read(&headers, timeline::accepts(&app))?;
    let mut timer = connection.borrow_timer();
    let found = compare(&app, &mut timer, &stream, &Comparison::WhatIf(body)).await;
    let Compared { before, after, .. } = found?;
    // Answer 412, because 304 is allowed only for GET and HEAD (RFC 9110, section 13.1.2).
    if is_unmodified(&headers, before.sequence_number)? {
        return Err(sequence_mismatch(before.sequence_number).into());
    }
    let answer = WhatIf {
        actual: &*before.state,
        hypothetical: &*after.state,
        difference: difference(&before, &after)?,
    };
    rendered(&app, &before, &answer)
}

/// Answers with two past states and the events between them.
async fn diff(
    State(app): AppState,
    Extension(connection): Connection,
    AggregatePath(stream): AggregatePath,
    uri: Uri,
    headers: HeaderMap,
) -> Answered {
    let (from, to) = moments(uri.query())?;
    let headers = ReadHeaders::read(&headers, timeline::accepts(&app))?;
    let mut timer = connection.borrow_timer();
    let between = Comparison::Between { from, to };
    let found = compare(&app, &mut timer, &stream, &between).await;
    let Compared {
        before,
        after,
        events,
    } = found?;
    if before.sequence_number != from || after.sequence_number != to {
        return Err(not_reached(after.sequence_number).into());
    }
    // The ETag names only the events, and a deployment may have given them other states.
    let is_any = matches!(headers.if_none_match, Some(Tags::Star));
    if is_unmodified(&headers, to)? && (is_any || !Box::pin(may_be_refolded(&app, &after)).await) {
        return Ok(tagged(&app, &after, reply(StatusCode::NOT_MODIFIED, "")));
    }
    let named = events.last().map_or(from, |last| last.sequence_number);
    let answer = Diff {
        aggregate_type: stream.aggregate_type().to_owned(),
        aggregate_id: stream.id().to_owned(),
        difference: difference(&before, &after)?,
        from: moment(&before),
        to: moment(&after),
        events: events
            .iter()
            .map(|event| EventBetween {
                r#type: event.event_type.to_string(),
                sequence_number: event.sequence_number,
            })
            .collect(),
    };
    let mut reply = rendered(&app, &after, &answer)?;
    // Link to a next page only if the list of events is full. A shorter list is complete even if it ends before
    // `to`, because upcasters dropped the remaining events.
    if answer.events.len() >= MAX_EVENTS_BETWEEN && named < to {
        let (path, next) = (app.public_url.aggregate_path(&stream), named + 1);
        let link = format!("<{path}/events?from_sequence={next}>; rel=\"next\"");
        if let Ok(link) = HeaderValue::try_from(link) {
            reply.headers_mut().insert(LINK, link);
        }
    }
    Ok(reply)
}

/// Whether `If-None-Match` lists `etag`, the sequence number in the response's ETag.
///
/// # Errors
/// 412 if `If-Match` is present and does not list `etag`.
fn is_unmodified(headers: &ReadHeaders<'_>, etag: u64) -> Result<bool, Problem> {
    let (if_match, if_none_match) = (headers.if_match.as_ref(), headers.if_none_match.as_ref());
    if if_match.is_some_and(|tags| !tags.matches(etag, false)) {
        return Err(sequence_mismatch(etag));
    }
    Ok(if_none_match.is_some_and(|tags| tags.matches(etag, true)))
}

fn moments(query: Option<&str>) -> Result<(u64, u64), Problem> {
    let [from, to] = query::parse(query, ["from", "to"])?;
    let number = |name: &'static str, value: Option<std::borrow::Cow<'_, str>>, least: u64| {
        let missing = || Problem::query(name, "both `from` and `to` are needed");
        query::number(name, &value.ok_or_else(missing)?, least..=u64::MAX)
    };
    let from = number("from", from, 1)?;
    Ok((from, number("to", to, from)?))
}

async fn compare(
    app: &App,
    timer: &mut LazyTimer,
    stream: &StreamName,
    comparison: &Comparison,
) -> Result<Compared, Box<Problem>> {
    let limit = app.limits.request_timeout();
    let within = app.limits.answer_within();
    let work = app.router.read_comparison(stream, comparison, within);
    let found = match timer.within(limit, work).await {
        Ok(found) => found.map_err(|failure| Box::new(failure.into()))?,
        Err(_) => return Err(Box::new(timed_out(false, limit))),
    };
    let (found, _) = found;
    found.ok_or_else(|| Box::new(not_found()))
}

fn difference(before: &StateView, after: &StateView) -> Result<Vec<Operation>, Problem> {
    let read = |view: &StateView| {
        let read = serde_json::from_str(view.state.get());
        read.map_err(|error| {
            Problem::new(Code::Internal, format!("failed to parse a state: {error}"))
        })
    };
    Ok(patch(&read(before)?, &read(after)?))
}

fn moment(view: &StateView) -> Moment<&RawValue> {
    Moment {
        sequence_number: view.sequence_number,
        position: view.position.to_string(),
        state: &view.state,
    }
}

fn rendered(app: &App, newest: &StateView, answer: &impl Serialize) -> Result<Reply, Box<Problem>> {
    let body = serde_json::to_vec(answer).map_err(|error| {
        Problem::new(
            Code::Internal,
            format!("failed to serialize the response: {error}"),
        )
    })?;
    Ok(tagged(app, newest, json(body)))
}

/// Adds the ETag and the position of a state.
fn tagged(app: &App, newest: &StateView, mut reply: Reply) -> Reply {
    let etag = render::etag(newest.sequence_number, timeline::for_tags(app));
    reply.headers_mut().insert(ETAG, etag);
    if let Ok(position) = HeaderValue::try_from(newest.position.to_string()) {
        reply.headers_mut().insert(POSITION, position);
    }
    reply
}
