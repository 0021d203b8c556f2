//! The generic schemas of problems, command replies, transactions and events, which are not specific to any aggregate type.

use phalanx_actors::transaction::MAX_ITEMS;
use serde_json::{Value, json};

use crate::docs::asyncapi;
use crate::docs::schema::Components;
use crate::response::code::Code;
use crate::routes::operation::{any_object, array, at_least, object, reference, string};

pub(super) fn add(components: &mut Components) {
    // Without `additionalProperties`, TypeScript generators take an object to be empty.
    let any = json!({"type": "object", "additionalProperties": true});
    let mut any_rejection = rejection();
    any_rejection["additionalProperties"] = true.into();
    // These fields get no `type`, because outside a transaction a rejection may have its own fields with the
    // same names.
    for (name, description) in [
        (
            "index",
            "In a transaction: the number of the rejected command, from 0.",
        ),
        (
            "aggregate_type",
            "In a named transaction: the type of the aggregate that rejected.",
        ),
        (
            "aggregate_id",
            "In a named transaction: the id of the aggregate that rejected.",
        ),
    ] {
        any_rejection["properties"][name] = json!({"description": description});
    }
    components.add("AnyObject", any);
    components.add("Problem", problem());
    components.add("Rejection", any_rejection);
    components.add("CommandReply", command_reply(&reply_event()));
    components.add("CloudEvent", cloud_event());
    components.add("JsonPatch", json_patch());
    add_transactions(components);
    components.add(
        "PublicEvent",
        asyncapi::cloud_event(&string(), &any_object()),
    );
    components.add(
        "NullFilter",
        json!({"type": "string", "enum": ["null", "notnull"]}),
    );
    components.add("Group", group());
}

fn group() -> Value {
    let numbers = json!({"type": "object", "additionalProperties": {"type": ["number", "null"]}});
    json!({
        "type": "object",
        "description": "One group of rows: its key values, and the results of `group[select]` by column.",
        "required": ["by"],
        "properties": {
            "by": any_object(),
            "count": at_least(0),
            "sum": numbers,
            "min": any_object(),
            "max": any_object(),
            "avg": numbers,
            "distinct": {"type": "object", "additionalProperties": at_least(0)},
        },
    })
}

/// The fields that every problem has.
fn problem_base(description: &str, code: &Value, outcome: &Value) -> Value {
    json!({
        "type": "object",
        "description": description,
        "required": [
            "type", "title", "status", "detail", "instance", "code", "retryable", "outcome",
            "trace_id",
        ],
        "properties": {
            "type": {"type": "string", "description": "`/problems/<code>`, a page."},
            "title": {"type": "string"},
            "status": {"type": "integer"},
            "detail": {"type": "string"},
            "instance": {"type": "string", "description": "The path of the request."},
            "code": code,
            "retryable": {"type": "boolean"},
            "outcome": outcome,
            "trace_id": {"type": "string", "pattern": "^[0-9a-f]{32}$"},
        },
    })
}

/// The schema of all problems except `command-rejected`. That code is left out so that a client can tell
/// `Problem` from `Rejection` by `code`.
fn problem() -> Value {
    let codes = Code::ALL.iter().filter(|c| **c != Code::CommandRejected);
    let codes: Vec<&str> = codes.map(|code| code.describe().name).collect();
    let mut problem = problem_base(
        "An error response in RFC 9457 format. Some error codes add extra properties. The code `command-rejected` is \
         described by separate schemas.",
        &json!({"type": "string", "enum": codes}),
        &json!({"type": "string", "enum": ["not_applied", "applied", "unknown"]}),
    );
    let text = |description| json!({"type": "string", "description": description});
    for (name, member) in [
        ("pointer", text("JSON pointer into the body.")),
        ("parameter", text("The query parameter.")),
        ("header", text("The request header.")),
        ("rejection", text("Why a membership change is refused.")),
        ("current_sequence_number", json!({"type": "integer"})),
        (
            "index",
            json!({"type": "integer", "description": "The zero-based index of the transaction item that failed."}),
        ),
        (
            "justifications",
            json!({"type": "array", "items": reference("AnyObject")}),
        ),
        (
            "views",
            json!({"type": "array", "items": {"type": "string"}}),
        ),
        (
            "row_url",
            text("Where the aggregate can be read without a justification."),
        ),
        ("lag", reference("Lag")),
    ] {
        problem["properties"][name] = member;
    }
    problem
}

/// The problem `command-rejected`, without the fields of any one rejection.
pub(crate) fn rejection() -> Value {
    let code = Code::CommandRejected.describe();
    let mut problem = problem_base(
        "The aggregate rejected the command. The rejection's fields are included as additional properties.",
        &json!({"type": "string", "const": code.name}),
        &json!({"type": "string", "const": code.outcome.as_str()}),
    );
    problem["properties"]["rejection"] =
        json!({"type": "string", "description": "The application's rejection code."});
    if let Some(required) = problem["required"].as_array_mut() {
        required.push("rejection".into());
    }
    problem
}

pub(crate) fn command_reply(event: &Value) -> Value {
    json!({
        "type": "object",
        "required": ["aggregate_type", "aggregate_id", "sequence_number", "position", "events"],
        "properties": {
            "aggregate_type": {"type": "string"},
            "aggregate_id": {"type": "string"},
            "sequence_number": {"type": "integer"},
            "position": {"type": "string", "description": "`shard:number`; treat it as opaque."},
            "events": {
                "type": "array",
                "description": "The command's events. They include `data` only with `Prefer: return=representation`.",
                "items": event,
            },
            "settled": {"type": "boolean", "description": "With `wait`: whether the command's effects have finished."},
            "outcome": reference("SagaOutcome"),
            "state": {"description": "With `state=true`: the state as of this command; null if the aggregate has no events."},
            "state_error": {
                "type": "object",
                "description": "Replaces `state` if the state could not be read. The command was still stored.",
                "required": ["code", "detail"],
                "properties": {"code": {"type": "string"}, "detail": {"type": "string"}, "trace_id": {"type": "string"}},
            },
        },
    })
}

fn add_transactions(components: &mut Components) {
    let item = json!({
        "aggregate_type": string(),
        "aggregate_id": string(),
        "command": described(string(), "The command's name. An item without a command only checks a condition, and \
            must have `if_match`."),
        "body": any_object(),
        "if_match": described(at_least(0), "The sequence number that the aggregate must have after the earlier \
            items; 0 if the aggregate must not exist."),
    });
    let mut item = object(&["aggregate_type", "aggregate_id"], item);
    item["additionalProperties"] = false.into();
    let mut items = array(components.add("TransactionItem", item));
    items["minItems"] = 1.into();
    items["maxItems"] = MAX_ITEMS.into();
    let mut list = object(&["commands"], json!({"commands": items}));
    list["additionalProperties"] = false.into();
    components.add("TransactionList", list);
    let reply = json!({
        "position": described(string(), "A log position that covers the whole transaction; treat it as opaque."),
        "results": described(array(reference("CommandReply")), "One reply for each item or command, in order."),
        "settled": described(json!({"type": "boolean"}), "With `wait`: whether all effects have finished."),
    });
    components.add("TransactionReply", object(&["position", "results"], reply));
}

fn described(mut schema: Value, description: &str) -> Value {
    schema["description"] = description.into();
    schema
}

/// An event in the reply to a command.
pub(crate) fn reply_event() -> Value {
    json!({
        "type": "object",
        "required": ["type", "sequence_number"],
        "properties": {
            "type": {"type": "string"},
            "sequence_number": {"type": "integer"},
            "data": {},
        },
    })
}

/// An event in a what-if request.
pub(crate) fn inserted_event() -> Value {
    json!({
        "type": "object",
        "required": ["after_sequence", "type", "data"],
        "properties": {
            "after_sequence": {
                "type": "integer",
                "minimum": 0,
                "description": "Insert after this many recorded events.",
            },
            "type": {"type": "string", "description": "The name of one of the aggregate's event types."},
            "data": reference("AnyObject"),
        },
        "additionalProperties": false,
    })
}

fn json_patch() -> Value {
    json!({
        "type": "array",
        "description": "A JSON Patch (RFC 6902) that turns the first state into the second.",
        "items": {
            "type": "object",
            "required": ["op", "path"],
            "properties": {
                "op": {"type": "string", "enum": ["add", "remove", "replace"]},
                "path": {"type": "string", "description": "A JSON pointer."},
                "value": {},
            },
        },
    })
}

pub(crate) fn cloud_event() -> Value {
    let text = json!({"type": "string"});
    json!({
        "type": "object",
        "description": "Each key of the command's metadata is a further attribute: `meta` and the key, as in `metareason`.",
        "required": ["specversion", "id", "source", "type", "time", "sequence", "position", "data"],
        "properties": {
            "specversion": {"const": "1.0"},
            "id": {"type": "string", "description": "`type/id/sequence`. If an upcaster splits a stored event, every \
             part after the first has the suffix `.part`."},
            "source": text,
            "type": text,
            "subject": text,
            "time": {"type": "string", "format": "date-time"},
            "datacontenttype": text,
            "dataschema": {"type": "string", "format": "uri", "description": "Ends with the \
                path of the event's JSON Schema, which includes its version."},
            "sequence": {"type": "string", "pattern": "^[0-9]{20}$", "description": "The sequence \
                number, zero-padded to 20 digits so that it sorts as text."},
            "position": text,
            "part": {"type": "string", "description": "If an upcaster splits a stored event, the number of this \
                part. Absent for the first part. All parts share the event's sequence number and position."},
            "storedversion": {"type": "string", "description": "If an upcaster made this event, the version of the \
                stored one."},
            "stored": {"type": "string", "description": "`true` if the event was requested as it was written."},
            "command": {"type": "string", "description": "The name of the command that caused the event."},
            "causationid": {"type": "string", "description": "If an effect sent the command, the id of the event \
                that caused the effect. Otherwise, the command's idempotency key."},
            "correlationid": text,
            "traceparent": text,
            "authtype": {"const": "unknown", "description": "Always `unknown`, because the kind of principal is not \
             recorded. Present whenever `authid` is present."},
            "authid": {"type": "string", "description": "The principal who sent the command."},
            "occurredat": {"type": "string", "format": "date-time", "description": "The business \
                time, from the header Phalanx-Occurred-At."},
            "moduleversion": {"type": "string", "description": "The version of the module that decided the event. \
                Absent for a Rust type and for an imported event."},
            "data": reference("AnyObject"),
        },
    })
}
