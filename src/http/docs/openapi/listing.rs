//! The OpenAPI description of `GET /v1/aggregates/{type}`.

use serde_json::{Value, json};

use super::parts::{answer, problems, query};
use super::{JSON, path, with};

pub(super) fn list_aggregates() -> Value {
    let text = || json!({"type": "string"});
    let limit = json!({"type": "integer", "minimum": 1, "maximum": 1000, "default": 100});
    let parameters = vec![
        query("prefix", "Only ids that begin with this.", &text()),
        query("limit", "The most aggregates of one page.", &limit),
        query("cursor", "The `next_cursor` of the page before.", &text()),
    ];
    let aggregate = json!({
        "type": "object",
        "required": ["aggregate_id", "sequence_number"],
        "properties": {"aggregate_id": text(), "sequence_number": {"type": "integer"}},
    });
    let page = json!({
        "type": "object",
        "required": ["aggregates", "next_cursor"],
        "properties": {
            "aggregates": {"type": "array", "items": aggregate},
            "next_cursor": {"type": ["string", "null"]},
        },
    });
    let mut responses = problems(&["400", "404", "503", "504"]);
    responses.insert(
        "200".to_owned(),
        answer("A page, in the order of the ids.", JSON, &page),
    );
    json!({"get": {
        "operationId": "listAggregates",
        "tags": ["aggregates"],
        "summary": "Find aggregates by the front of their id",
        "description": "Read from the journal's index, so it loads no aggregate and needs no justification.",
        "parameters": with(path(&["type"]), parameters),
        "responses": responses,
    }})
}
