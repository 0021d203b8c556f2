//! The reusable parts of the OpenAPI document: parameters, responses and problems.

use phalanx_actors::replay::history::MAX_EVENTS_BETWEEN;
use phalanx_actors::runtime::types::TypeDescription;
use serde_json::{Map, Value, json};

use super::schemas::{
    cloud_event, command_reply, drained, json_patch, member_change, moved, problem, rejection,
    reply_event, undrained,
};
use super::variants::TypeSchemas;
use crate::http::docs::schema::{Components, reference};
use crate::http::request::callers::{Callers, MAX_BYTES};
use crate::http::response::code::Code;
use crate::http::routes::Route;

/// The schemas that do not depend on what is registered. They come first, so they keep their names.
pub(crate) fn fixed_schemas() -> Components {
    let mut schemas = Components::default();
    // Without `additionalProperties`, TypeScript generators take an object to be empty.
    let any = json!({"type": "object", "additionalProperties": true});
    let mut any_rejection = rejection();
    any_rejection["additionalProperties"] = true.into();
    schemas.add("AnyObject", any);
    schemas.add("Problem", problem());
    schemas.add("Rejection", any_rejection);
    schemas.add("CommandReply", command_reply(&reply_event()));
    schemas.add("CloudEvent", cloud_event());
    schemas.add("JsonPatch", json_patch());
    schemas.add("Moved", moved());
    schemas.add("Drained", drained());
    schemas.add("Undrained", undrained());
    super::views::components(&mut schemas);
    schemas.add("Cluster", super::cluster::schema());
    schemas.add("MemberChange", member_change());
    for (name, schema) in super::effects::schemas() {
        schemas.add(name, schema);
    }
    schemas
}

/// `components`, around the schemas.
pub(crate) fn components(schemas: Components) -> Value {
    json!({
        "schemas": schemas.into_schemas(),
        "parameters": {"id": {
            "name": "id",
            "in": "path",
            "required": true,
            "description": "The aggregate's id; neither `.` nor `..`.",
            "schema": {"type": "string", "pattern": "^[A-Za-z0-9._~:@+|=-]{1,200}$"},
            "example": "example-1",
        }},
        "responses": problem_responses(),
    })
}

/// One answer for each status that problems have.
fn problem_responses() -> Map<String, Value> {
    let mut responses = Map::new();
    for code in Code::ALL {
        let status = code.describe().status.as_u16();
        let codes: Vec<&str> = Code::ALL
            .iter()
            .filter(|code| **code != Code::CommandRejected)
            .map(|code| code.describe())
            .filter(|text| text.status.as_u16() == status)
            .map(|text| text.name)
            .collect();
        let mut response = answer(&codes.join(", "), PROBLEM_JSON, &reference("Problem"));
        if status == 401 {
            response["headers"] = json!({"WWW-Authenticate": {
                "description": "`Bearer`, or a challenge that the proxy in front of the node has to meet.",
                "required": true,
                "schema": {"type": "string"},
            }});
        }
        if matches!(status, 429 | 503) {
            response["headers"] = json!({"Retry-After": {
                "description": "Whole seconds.",
                "required": true,
                "schema": {"type": "integer", "minimum": 1},
            }});
        }
        responses.insert(format!("Problem{status}"), response);
    }
    responses
}

/// References to the problems of these statuses.
pub(crate) fn problems(statuses: &[&str]) -> Map<String, Value> {
    let reference = |status: &&str| {
        let target = format!("#/components/responses/Problem{status}");
        ((*status).to_owned(), json!({ "$ref": target }))
    };
    statuses.iter().map(reference).collect()
}

/// An answer with a body.
pub(crate) fn answer(description: &str, media_type: &str, schema: &Value) -> Value {
    json!({"description": description, "content": {media_type: {"schema": schema}}})
}

/// The body of a command.
pub(crate) fn body(schema: &Value) -> Value {
    json!({"required": true, "content": {"application/json": {"schema": schema}}})
}

pub(crate) fn header(name: &str, description: &str, schema: &Value) -> Value {
    json!({"name": name, "in": "header", "description": description, "schema": schema})
}

/// Adds the header in which a proxy names the caller to the operations that read it, and what is
/// answered without it.
pub(crate) fn name_callers(paths: &mut Map<String, Value>, callers: &Callers) {
    let Some((name, required)) = callers.header() else {
        return;
    };
    let of_data = [
        "/v1/aggregates/",
        "/v1/views/",
        "/v1/events",
        Route::Export.template(),
        Route::Pull.template(),
        Route::Ack.template(),
        "/v1/commands",
        "/v1/scheduled/",
    ];
    let operations = paths
        .iter_mut()
        .filter(|(path, _)| {
            *path == Route::Effects.template()
                || of_data.iter().any(|prefix| path.starts_with(prefix))
        })
        .filter_map(|(_, item)| item.as_object_mut())
        .flat_map(|item| item.values_mut());
    for operation in operations {
        let mut parameter = header(
            name.as_str(),
            "Who sends the request. Set by the proxy in front of the node, never by a client.",
            &json!({"type": "string", "maxLength": MAX_BYTES}),
        );
        parameter["required"] = required.into();
        if let Some(parameters) = operation["parameters"].as_array_mut() {
            parameters.push(parameter);
        } else {
            operation["parameters"] = json!([parameter]);
        }
        if required && let Some(responses) = operation["responses"].as_object_mut() {
            responses.append(&mut problems(&["401"]));
        }
    }
}

/// Adds what is answered before a route is reached: 421 to a host name that is not allowed, and 403 to a
/// change that a page of another site asks for.
pub(crate) fn add_origin_problems(paths: &mut Map<String, Value>) {
    let probes = [Route::Live, Route::Ready, Route::Started].map(Route::template);
    for (path, item) in paths {
        if probes.contains(&path.as_str()) {
            continue;
        }
        for (method, operation) in item.as_object_mut().into_iter().flatten() {
            let statuses: &[&str] = match method.as_str() {
                "get" => &["421"],
                _ => &["403", "421"],
            };
            if let Some(responses) = operation["responses"].as_object_mut() {
                responses.append(&mut problems(statuses));
            }
        }
    }
}

/// Gives a parameter the value that the examples of `/docs` send.
fn with_example(mut parameter: Value, example: impl Into<Value>) -> Value {
    parameter["example"] = example.into();
    parameter
}

pub(crate) fn query(name: &str, description: &str, schema: &Value) -> Value {
    json!({"name": name, "in": "query", "description": description, "schema": schema})
}

/// `*`, or entity tags with commas between them.
fn entity_tags() -> Value {
    let tag = "(W/)?\"[!#-~]*\"";
    json!({"type": "string", "pattern": format!("^(\\*|{tag}( *, *{tag})*)$")})
}

/// What a command may carry beside its body. Headers have neither `const` nor `format`: Python generators
/// drop an operation that has such a header.
pub(crate) fn command_parameters() -> Vec<Value> {
    let own = vec![
        query(
            "dry_run",
            "Decide and answer without storing anything. A reply with events then has no `ETag`.",
            &json!({"type": "boolean", "default": false}),
        ),
        header(
            "Idempotency-Key",
            "Makes a retry recognisable: same key, same command, same JSON value gives the stored \
             reply. 1 to 255 visible ASCII characters; a value in double quotes is the same key as \
             its content.",
            &json!({"type": "string", "pattern": "^([!-~]{1,255}|\"([!-~]|\\\\[\"\\\\]){1,255}\")$"}),
        ),
        header(
            "If-Match",
            "Run only at this sequence number, as in `\"7\"`; `*`: only if the aggregate exists.",
            &entity_tags(),
        ),
        header(
            "If-None-Match",
            "`*`: run only if the aggregate does not exist.",
            &json!({"type": "string", "pattern": "^\\*$"}),
        ),
        header(
            "Prefer",
            "`return=representation`: the reply carries each event's data.",
            &json!({"type": "string"}),
        ),
        header(
            "traceparent",
            "W3C trace context; stored with the events.",
            &json!({"type": "string"}),
        ),
        header(
            "Phalanx-Occurred-At",
            "When it happened in the world: an RFC 3339 time from 1900 to 2199. Stored with the events, \
             which show it as `occurredat`. Their `time` stays that of the decision.",
            &json!({"type": "string"}),
        ),
    ];
    super::with(own, super::effects::command_parameters())
}

/// What a read may carry.
pub(crate) fn state_parameters(description: Option<&TypeDescription>) -> Vec<Value> {
    let names: Option<Vec<&str>> =
        description.map(|d| d.justifications.iter().map(|j| j.name).collect());
    let justification = match names {
        Some(names) if !names.is_empty() => json!({"type": "string", "enum": names}),
        _ => json!({"type": "string"}),
    };
    let mut justification = header(
        "Phalanx-Justification",
        "Why the state has to be fresh: a name that the type declares.",
        &justification,
    );
    let mut at_sequence = query(
        "at_sequence",
        "The state after this many events; 404 `sequence-not-reached` when there are fewer.",
        &json!({"type": "integer", "minimum": 1}),
    );
    let mut declared = description.into_iter().flat_map(|d| &d.justifications);
    match declared.find(|j| j.rate_limit_per_second > 0) {
        Some(usable) => justification = with_example(justification, usable.name),
        None => at_sequence = with_example(at_sequence, 1),
    }
    let mut parameters = vec![
        query(
            "after",
            "The position of a command reply for this aggregate; 409 `position-unknown` when the \
             shard has not reached it.",
            &json!({"type": "string", "pattern": "^[0-9]+:[0-9]+$"}),
        ),
        at_sequence,
        query(
            "as_of",
            "The state at this time.",
            &json!({"type": "string", "format": "date-time"}),
        ),
        justification,
    ];
    parameters.extend(read_conditions());
    parameters
}

/// The conditions of a read, on the sequence number in its `ETag`.
fn read_conditions() -> [Value; 2] {
    [
        header(
            "If-None-Match",
            "304 when the answer has this `ETag`.",
            &entity_tags(),
        ),
        header(
            "If-Match",
            "412 unless the answer has this `ETag`; a weak tag never matches.",
            &entity_tags(),
        ),
    ]
}

/// The conditions of a what-if question, on the sequence number of the actual state.
pub(crate) fn what_if_parameters() -> Vec<Value> {
    let (unless, when) = (
        "412 unless the aggregate is at this sequence number.",
        "412 when the aggregate is at this sequence number.",
    );
    vec![
        header("If-Match", unless, &entity_tags()),
        header("If-None-Match", when, &entity_tags()),
    ]
}

fn not_modified() -> Value {
    json!({"description": "Still at this sequence number.", "headers": versioned()})
}

/// What a history may carry.
pub(crate) fn events_parameters() -> Vec<Value> {
    vec![
        query(
            "from_sequence",
            "The first event wanted: by default the oldest, or with `order=desc` the newest.",
            &json!({"type": "integer", "minimum": 1}),
        ),
        query(
            "order",
            "`desc` reads from the newest event backwards.",
            &json!({"type": "string", "enum": ["asc", "desc"]}),
        ),
        query(
            "limit",
            "The most events wanted.",
            &json!({"type": "integer", "minimum": 1, "maximum": 1000, "default": 100}),
        ),
    ]
}

/// Which two moments are compared.
pub(crate) fn diff_parameters() -> Vec<Value> {
    let number = json!({"type": "integer", "minimum": 1});
    let needed = |name, description| {
        let mut parameter = query(name, description, &number);
        parameter["required"] = true.into();
        with_example(parameter, 1)
    };
    let mut parameters = vec![
        needed("from", "The state after this many events."),
        needed(
            "to",
            "The state after this many events, not fewer than `from`.",
        ),
    ];
    parameters.extend(read_conditions());
    parameters
}

/// What a comparison may be answered with.
pub(crate) fn diff_answers(state: &Value) -> Value {
    let moment = json!({
        "type": "object",
        "required": ["sequence_number", "position", "state"],
        "properties": {
            "sequence_number": {"type": "integer"},
            "position": {"type": "string"},
            "state": state,
        },
    });
    let view = json!({
        "type": "object",
        "required": ["aggregate_type", "aggregate_id", "from", "to", "difference", "events"],
        "properties": {
            "aggregate_type": {"type": "string"},
            "aggregate_id": {"type": "string"},
            "from": moment,
            "to": moment,
            "difference": {"$ref": "#/components/schemas/JsonPatch"},
            "events": {
                "type": "array",
                "description": format!("What happened between the two: {MAX_EVENTS_BETWEEN} events, \
                    and no more but for the parts of one that was split. Where there is more, the \
                    header `Link` with `rel=\"next\"` leads to the rest."),
                "items": {
                    "type": "object",
                    "required": ["type", "sequence_number"],
                    "properties": {
                        "type": {"type": "string"},
                        "sequence_number": {"type": "integer"},
                    },
                },
            },
        },
    });
    let mut found = answer(
        "Both states and what turns the one into the other.",
        JSON,
        &view,
    );
    found["headers"] = versioned();
    let mut responses = problems(&["400", "404", "412", "500", "503"]);
    responses.insert("200".to_owned(), found);
    responses.insert("304".to_owned(), not_modified());
    responses.into()
}

/// Which events are inserted where.
pub(crate) fn what_if_body(event: &Value) -> Value {
    json!({
        "type": "object",
        "required": ["insert"],
        "properties": {"insert": {
            "type": "array",
            "maxItems": 1000,
            "description": "Events at one place stay in this order.",
            "items": event,
        }},
        "additionalProperties": false,
    })
}

/// What a what-if question may be answered with.
pub(crate) fn what_if_answers(state: &Value) -> Value {
    let view = json!({
        "type": "object",
        "required": ["actual", "hypothetical", "difference"],
        "properties": {
            "actual": state,
            "hypothetical": state,
            "difference": {"$ref": "#/components/schemas/JsonPatch"},
        },
    });
    let mut found = answer("The state as it is and as it would be.", JSON, &view);
    found["headers"] = versioned();
    let mut responses = problems(&[
        "400", "404", "408", "412", "413", "415", "422", "500", "503",
    ]);
    responses.insert("200".to_owned(), found);
    responses.into()
}

/// Where an event stream begins and what it shows.
pub(crate) fn stream_parameters() -> Vec<Value> {
    let text = json!({"type": "string"});
    let mut parameters = vec![
        query(
            "after",
            "Where to begin: `start` (the default), `now`, or positions with commas between, one \
             for each shard; a shard that is not named begins at its start.",
            &text,
        ),
        query(
            "aggregate_type",
            "Types wanted, with commas between.",
            &text,
        ),
        query("event_type", "Events wanted, with commas between.", &text),
    ];
    parameters.extend(resume_parameters());
    parameters
}

/// How a stream resumes for a client that was cut off.
pub(crate) fn resume_parameters() -> Vec<Value> {
    let text = json!({"type": "string"});
    vec![
        header(
            "Last-Event-ID",
            "The last `id` that was received; the stream resumes after it, whatever `after` says.",
            &text,
        ),
        query(
            "lastEventId",
            "Stands for `Last-Event-ID`, for clients that cannot set headers. The header wins.",
            &text,
        ),
        query(
            "checkpoints",
            "Send an `id` that has no event of its own as a message `checkpoint` with data, for \
             clients that ignore an `id` alone. On a watch, ids then carry a checksum, so that one of \
             another history is refused.",
            &json!({"type": "boolean", "default": false}),
        ),
    ]
}

/// Headers of every answer that shows an aggregate.
fn versioned() -> Value {
    json!({
        "ETag": {
            "description": "The sequence number in quotes.",
            "schema": {"type": "string"},
        },
        "Phalanx-Position": {
            "description": "The position, for reads after this one.",
            "schema": {"type": "string"},
        },
    })
}

/// What a command may be answered with.
pub(crate) fn command_answers(schemas: &TypeSchemas) -> Value {
    let reply = &schemas.reply;
    let mut accepted = answer("The events are stored, or none were needed.", JSON, reply);
    let mut headers = versioned();
    headers["Idempotent-Replay"] = json!({
        "description": "`true` on the stored reply of an earlier attempt.",
        "schema": {"type": "string"},
    });
    accepted["headers"] = headers;
    let mut created = accepted.clone();
    created["description"] = "The command created the aggregate.".into();
    created["headers"]["Location"] =
        json!({"description": "The aggregate.", "schema": {"type": "string"}});
    let mut responses = problems(&[
        "400", "404", "408", "412", "413", "415", "500", "503", "504", "507",
    ]);
    let codes = [Code::CommandRejected, Code::IdempotencyKeyReused];
    let codes = codes.map(|code| code.describe().name).join(", ");
    let refused = json!({"oneOf": [schemas.rejection, reference("Problem")]});
    responses.insert("422".to_owned(), answer(&codes, PROBLEM_JSON, &refused));
    responses.insert("200".to_owned(), accepted);
    responses.insert("201".to_owned(), created);
    responses.insert("202".to_owned(), super::effects::scheduled_answer());
    responses.into()
}

const JSON: &str = "application/json";
const PROBLEM_JSON: &str = "application/problem+json";

/// What a read may be answered with.
pub(crate) fn state_answers(state: &Value) -> Value {
    let view = json!({
        "type": "object",
        "required": [
            "aggregate_type", "aggregate_id", "sequence_number", "position", "state", "served_by",
        ],
        "properties": {
            "aggregate_type": {"type": "string"},
            "aggregate_id": {"type": "string"},
            "sequence_number": {"type": "integer"},
            "position": {"type": "string"},
            "state": state,
            "served_by": {"type": "object", "properties": {
                "node": {"type": "integer"},
                "shard": {"type": "integer"},
                "term": {"type": "integer"},
            }},
        },
    });
    let mut found = answer("The state.", JSON, &view);
    found["headers"] = versioned();
    let mut responses = problems(&[
        "400", "403", "404", "409", "412", "428", "429", "500", "503",
    ]);
    responses.insert("200".to_owned(), found);
    responses.insert("304".to_owned(), not_modified());
    responses.into()
}

/// What a history may be answered with.
pub(crate) fn events_answers(event: &Value) -> Value {
    let batch = json!({"type": "array", "items": event});
    let media_type = "application/cloudevents-batch+json";
    let mut page = answer(
        "Events in the order of their sequence numbers.",
        media_type,
        &batch,
    );
    page["headers"] = json!({"Link": {
        "description": "`rel=\"next\"` when there is more.",
        "schema": {"type": "string"},
    }});
    let mut responses = problems(&["400", "404", "500", "503"]);
    responses.insert("200".to_owned(), page);
    responses.into()
}

/// What a stream of events is answered with.
pub(crate) fn stream_answers() -> Value {
    let stream = answer(
        "Server-sent events, each a CloudEvent in JSON.",
        "text/event-stream",
        &json!({"type": "string"}),
    );
    let mut responses = problems(&["400", "409", "503"]);
    responses.insert("200".to_owned(), stream);
    responses.into()
}

/// What a watch is answered with.
pub(crate) fn watch_answers() -> Value {
    let stream = answer(
        "Server-sent events with an aggregate's state.",
        "text/event-stream",
        &json!({"type": "string"}),
    );
    let mut responses = problems(&["400", "404", "409", "500", "503"]);
    responses.insert("200".to_owned(), stream);
    responses.into()
}
