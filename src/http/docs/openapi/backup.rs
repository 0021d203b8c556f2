//! The OpenAPI description of the backup routes and of the export.

use serde_json::{Value, json};

use super::JSON;
use super::parts::{answer, body, problems, query};

/// The path item of the backup's status.
pub(crate) fn status() -> Value {
    let count = json!({"type": "integer", "minimum": 0});
    let lag = |kind: Value| {
        json!({
            "type": kind,
            "description": "Committed events that are not in the store, and the age of the oldest.",
            "required": ["events", "seconds"],
            "properties": {"events": count, "seconds": {"type": "number"}},
        })
    };
    let shard = json!({
        "type": "object",
        "required": ["shard", "leader", "committed", "stored", "lag", "error"],
        "properties": {
            "shard": count,
            "leader": count,
            "committed": count,
            "stored": {"type": ["integer", "null"]},
            "lag": lag(json!("object")),
            "error": {"type": ["string", "null"]},
        },
    });
    let schema = json!({
        "type": "object",
        "required": ["state", "url", "timeline", "interval_s", "lag", "shards"],
        "properties": {
            "state": {"type": "string", "enum": ["off", "running", "failing"]},
            "url": {"type": ["string", "null"]},
            "timeline": count,
            "interval_s": count,
            "lag": lag(json!(["object", "null"])),
            "shards": {"type": "array", "items": shard},
        },
    });
    let mut responses = problems(&["400", "503"]);
    responses.insert("200".to_owned(), answer("OK", JSON, &schema));
    json!({"get": {
        "operationId": "readBackup",
        "tags": ["operation"],
        "summary": "How far the backup of each shard is",
        "parameters": [],
        "responses": responses,
    }})
}

/// The path item of named points.
pub(crate) fn points() -> Value {
    let name = json!({"type": "string", "pattern": "^[A-Za-z0-9][A-Za-z0-9._:-]{0,99}$"});
    let fields = json!({
        "type": "object",
        "required": ["name"],
        "properties": {"name": name},
        "additionalProperties": false,
    });
    let point = json!({
        "type": "object",
        "required": ["name", "timeline", "time", "positions"],
        "properties": {
            "name": {"type": "string"},
            "timeline": {"type": "integer"},
            "time": {"type": "string", "format": "date-time"},
            "positions": {"type": "array", "items": {"type": "integer"}},
        },
    });
    let mut responses = problems(&["400", "408", "409", "413", "415", "503", "504"]);
    let made = "Everything that was acknowledged before the request is in the store.";
    responses.insert("201".to_owned(), answer(made, JSON, &point));
    json!({"post": {
        "operationId": "makeBackupPoint",
        "tags": ["operation"],
        "summary": "Name the present state, for `phalanx restore --point`",
        "parameters": [],
        "requestBody": body(&fields),
        "responses": responses,
    }})
}

/// The path item of the export.
pub(crate) fn export() -> Value {
    let text = json!({"type": "string"});
    let from_link = "From the link to the next page.";
    let mut responses = problems(&["400", "409", "500", "503"]);
    // Without `content`: client generators drop a response of this media type.
    let page = json!({"description": "A page of `application/x-ndjson`, possibly empty."});
    responses.insert("200".to_owned(), page);
    json!({"get": {
        "operationId": "exportEvents",
        "tags": ["events"],
        "summary": "Read all events as CloudEvents, one to a line",
        "description": "Follow `Link: <...>; rel=\"next\"` until a page has none.",
        "parameters": [
            query("aggregate_type", "Only these types, with commas between.", &text),
            query("after", from_link, &text),
            query("until", from_link, &json!({"type": "integer", "minimum": 0})),
        ],
        "responses": responses,
    }})
}
