//! Handlers for commands, transactions, states, histories, erasures and types of aggregates.

pub(crate) mod after_write;
pub(crate) mod command;
pub(crate) mod compare;
pub(crate) mod erasure;
pub(crate) mod history;
pub(crate) mod holder;
pub(crate) mod list;
pub(crate) mod route_hint;
pub(crate) mod state;
pub(crate) mod transaction;
pub(crate) mod types;

use serde_json::{Value, json};

use crate::routes::operation::{Response, header};

/// The JSON Schema of an `If-Match` or `If-None-Match` header: `*`, or a list of entity tags.
fn entity_tags() -> Value {
    let tag = "(W/)?\"[!#-~]*\"";
    json!({"type": "string", "pattern": format!("^(\\*|{tag}( *, *{tag})*)$")})
}

/// The conditional headers of a read.
fn read_conditions() -> [Value; 2] {
    let strong = "The request fails with 412 unless the current `ETag` is listed here. A weak tag never matches.";
    [
        header(
            "If-None-Match",
            "The response is 304 if the current `ETag` is listed here.",
            entity_tags(),
        ),
        header("If-Match", strong, entity_tags()),
    ]
}

/// A response with the headers that identify an aggregate's version.
fn versioned(status: u16, description: &'static str) -> Response {
    Response::new(status, description)
        .header(
            "ETag",
            "The aggregate's version, for `If-Match` and `If-None-Match`. Treat it as opaque.",
        )
        .header(
            "Phalanx-Position",
            "The log position. Send it as `after=` in a later read.",
        )
}
