//! The OpenAPI description of bearer tokens, `/v1/whoami` and `/v1/audit`.

use serde_json::{Value, json};

use super::JSON;
use super::parts::{answer, problems};
use crate::http::routes::{Permission, Route};

/// Declares the scheme, and adds it with its refusals to every operation that is not public.
pub(super) fn require_tokens(document: &mut Value) {
    document["components"]["securitySchemes"] = json!({"bearer": {
        "type": "http",
        "scheme": "bearer",
        "description": "An API token of the policy file, or a JWT of a configured issuer.",
    }});
    document["security"] = json!([{"bearer": []}]);
    let is_public = |path: &str| {
        let mut routes = Route::ALL.into_iter();
        routes.any(|route| route.template() == path && route.permission() == Permission::Public)
    };
    for (path, item) in document["paths"].as_object_mut().into_iter().flatten() {
        for (_, operation) in item.as_object_mut().into_iter().flatten() {
            if is_public(path) {
                operation["security"] = json!([]);
                continue;
            }
            // Some generators do not apply the document's default.
            operation["security"] = json!([{"bearer": []}]);
            if let Some(responses) = operation["responses"].as_object_mut() {
                for (status, problem) in problems(&["401", "403", "429", "503"]) {
                    responses.entry(status).or_insert(problem);
                }
            }
        }
    }
}

pub(super) fn whoami() -> Value {
    let schema = json!({
        "type": "object",
        "required": ["principal", "roles"],
        "properties": {
            "principal": {"type": ["string", "null"]},
            "roles": {"type": "array", "items": {"type": "string"}},
            "permissions": {"type": "array", "items": {"type": "string"}},
        },
    });
    let mut responses = problems(&["400"]);
    responses.insert("200".to_owned(), answer("OK", JSON, &schema));
    json!({"get": {
        "operationId": "whoAmI",
        "parameters": [{
            "name": "permissions",
            "in": "query",
            "description": "Also list what the roles allow; `*` without `[auth]`.",
            "schema": {"type": "boolean"},
        }],
        "tags": ["description"],
        "summary": "The caller's principal and roles",
        "parameters": [],
        "responses": responses,
    }})
}

pub(super) fn audit() -> Value {
    let entry = json!({
        "type": "object",
        "required": ["number", "time", "principal", "node", "method", "path", "body", "status"],
        "properties": {
            "number": {"type": "integer"},
            "time": {"type": "string", "format": "date-time"},
            "principal": {"type": "string"},
            "node": {"type": "integer", "description": "The member that received the request."},
            "method": {"type": "string"},
            "path": {"type": "string"},
            "body": {"description": "The request's JSON, up to 4 KiB, unless it was refused."},
            "status": {
                "type": ["integer", "null"],
                "description": "Of the answer; null if the client left before it.",
            },
        },
    });
    let page = json!({
        "type": "object",
        "required": ["entries", "next_cursor"],
        "properties": {
            "entries": {"type": "array", "items": entry},
            "next_cursor": {"type": ["string", "null"]},
        },
    });
    let mut responses = problems(&["400", "500", "503"]);
    responses.insert("200".to_owned(), answer("Oldest first.", JSON, &page));
    json!({"get": {
        "operationId": "readAudit",
        "tags": ["operation"],
        "summary": "Who has operated the cluster, and when",
        "parameters": [
            {
                "name": "cursor",
                "in": "query",
                "description": "A `next_cursor`, or the `number` of the last entry seen.",
                "schema": {"type": "string"},
            },
            {
                "name": "limit",
                "in": "query",
                "schema": {"type": "integer", "minimum": 1, "maximum": 1000, "default": 100},
            },
        ],
        "responses": responses,
    }})
}
