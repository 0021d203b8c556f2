//! The OpenAPI description of effects, scheduled commands and batches.

use serde_json::{Map, Value, json};

use super::parts::{answer, body, problems, query};
use super::{JSON, path, with};
use crate::http::api::effects::batch::MAX_COMMANDS;
use crate::http::docs::schema::reference;

/// What a command's query may say about effects and time.
pub(super) fn command_parameters() -> Vec<Value> {
    let text = json!({"type": "string"});
    vec![
        query(
            "wait",
            "Answer when the commands that this one set off have their outcomes, or after this time, \
             such as `2s`. `settled` in the reply says which.",
            &text,
        ),
        query(
            "at",
            "Send the command at this RFC 3339 time, and answer 202 now.",
            &text,
        ),
        query(
            "delay",
            "Send the command after this time, such as `10s` or `30d`, and answer 202 now.",
            &text,
        ),
    ]
}

/// The answer to a command with `at` or `delay`. It has no schema, which would change the type of every command's
/// reply in generated clients.
pub(super) fn scheduled_answer() -> Value {
    json!({
        "description": "The command is scheduled. The body is JSON with `schedule_id` and `due`.",
        "headers": {"Location": {"description": "The schedule.", "schema": {"type": "string"}}},
    })
}

/// The named schemas of these routes.
pub(super) fn schemas() -> [(&'static str, Value); 6] {
    let text = json!({"type": "string"});
    let optional = json!({"type": ["string", "null"]});
    let integer = json!({"type": "integer"});
    let object = |required: &[&str], properties: Value| json!({"type": "object", "required": required, "properties": properties});
    let list = |name: &str| json!({"type": "array", "items": reference(name)});
    let schedule = json!({
        "schedule_id": text,
        "status": {"type": "string", "enum": ["pending", "done", "rejected", "cancelled"]},
        "due": text,
        "aggregate_type": text,
        "aggregate_id": text,
        "command": text,
        "reply": {
            "description": "The command's reply or problem, once it has one.",
            "oneOf": [reference("AnyObject"), {"type": "null"}],
        },
    });
    let effect = json!({
        "id": text,
        "state": {"type": "string", "enum": ["pending", "parked"]},
        "source": {"type": "string", "description": "The aggregate that set it off, as `type/id`."},
        "sequence_number": integer,
        "target": text,
        "command": text,
        "body": reference("AnyObject"),
        "timer": optional,
        "due": optional,
        "time": text,
        "correlationid": text,
        "reason": {"type": ["string", "null"], "description": "Why it is parked."},
    });
    let page = json!({
        "effects": list("Effect"),
        "next_cursor": optional,
        "totals": {"type": "object", "additionalProperties": integer},
        "paused": {"type": "boolean"},
    });
    let item = json!({
        "aggregate_type": text,
        "aggregate_id": text,
        "command": text,
        "body": reference("AnyObject"),
        "idempotency_key": text,
        "if_match": {"type": ["integer", "string"], "description": "A sequence number, or as in `If-Match`."},
        "occurred_at": text,
    });
    let result =
        json!({"status": integer, "body": reference("AnyObject"), "replayed": {"type": "boolean"}});
    [
        (
            "Schedule",
            object(&["schedule_id", "status", "due"], schedule),
        ),
        (
            "Effect",
            object(&["id", "state", "source", "target", "command"], effect),
        ),
        ("EffectPage", object(&["effects", "next_cursor"], page)),
        (
            "BatchCommand",
            object(&["aggregate_type", "aggregate_id", "command", "body"], item),
        ),
        (
            "BatchResult",
            object(&["status", "body", "replayed"], result),
        ),
        (
            "BatchResults",
            object(&["results"], json!({"results": list("BatchResult")})),
        ),
    ]
}

fn operation(
    (id, tag): (&str, &str),
    summary: &str,
    parameters: Vec<Value>,
    schema: &str,
    statuses: &[&str],
) -> Value {
    let mut responses: Map<String, Value> = problems(statuses);
    responses.insert("200".to_owned(), answer("OK", JSON, &reference(schema)));
    json!({
        "operationId": id,
        "tags": [tag],
        "summary": summary,
        "parameters": parameters,
        "responses": responses,
    })
}

fn paging() -> Vec<Value> {
    let limit = json!({"type": "integer", "minimum": 1, "maximum": 1000, "default": 100});
    vec![
        query("limit", "The most effects in a page.", &limit),
        query(
            "cursor",
            "The `next_cursor` of the page before.",
            &json!({"type": "string"}),
        ),
    ]
}

pub(super) fn batch() -> Value {
    let fields = json!({
        "type": "object",
        "required": ["commands"],
        "properties": {
            "commands": {"type": "array", "maxItems": MAX_COMMANDS, "items": reference("BatchCommand")},
            "keys": {
                "type": "string",
                "enum": ["lasting"],
                "description": "The keys, and the rejections under them, never expire.",
            },
        },
        "additionalProperties": false,
    });
    let statuses = ["400", "408", "413", "415", "503"];
    let summary = "Send many commands, with a result for each";
    let mut post = operation(
        ("sendBatch", "aggregates"),
        summary,
        vec![],
        "BatchResults",
        &statuses,
    );
    post["description"] =
        "Not atomic. The commands of one aggregate run in order; after one that fails, \
        its later ones are 424 `skipped`."
            .into();
    post["requestBody"] = body(&fields);
    json!({ "post": post })
}

pub(super) fn scheduled() -> Value {
    let of = |id, summary, statuses| {
        operation(
            (id, "aggregates"),
            summary,
            path(&["schedule_id"]),
            "Schedule",
            statuses,
        )
    };
    json!({
        "get": of("readSchedule", "What became of a scheduled command", &["400", "404", "503"]),
        "delete": of(
            "cancelSchedule",
            "Cancel a scheduled command that has not been sent",
            &["400", "404", "409", "503", "504", "507"],
        ),
    })
}

pub(super) fn of_aggregate() -> Value {
    json!({"get": operation(
        ("listAggregateEffects", "aggregates"),
        "The commands and timers of an aggregate that have no outcome yet",
        with(path(&["type", "id"]), paging()),
        "EffectPage",
        &["400", "404", "503"],
    )})
}

pub(super) fn all() -> Value {
    let states = json!({"type": "string", "enum": ["pending", "parked"], "default": "pending"});
    json!({"get": operation(
        ("listEffects", "operation"),
        "The effects of all aggregates that have no outcome yet",
        with(vec![query("state", "Which ones.", &states)], paging()),
        "EffectPage",
        &["400", "503"],
    )})
}

/// An operator's action; `parameters` are those of its path.
pub(super) fn action(id: &str, summary: &str, parameters: &[&str]) -> Value {
    let statuses: &[&str] = match parameters {
        [] => &["400", "503", "504", "507"],
        _ => &["400", "404", "409", "503", "504", "507"],
    };
    json!({"post": operation((id, "operation"), summary, path(parameters), "AnyObject", statuses)})
}
