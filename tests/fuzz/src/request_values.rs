//! Query strings and header values. Nothing may panic, and every refusal must render as a 4xx
//! problem in JSON.

use http::{HeaderMap, HeaderName, HeaderValue};
use phalanx_actors::names::Position;

use crate::http::request::headers::{self, CommandHeaders, ReadHeaders};
use crate::http::request::query;
use crate::http::response::problem::Problem;
use crate::http_values::time;
use crate::http_values::trace::TraceParent;
use crate::settings::values::web_origin::WebOrigin;

/// The first line is a query, and the others are `name:value`.
pub fn check(input: &[u8]) {
    let mut lines = input.split(|byte| *byte == b'\n');
    if let Some(Ok(text)) = lines.next().map(std::str::from_utf8) {
        query_string(text);
    }
    let fields: HeaderMap = lines.filter_map(field).collect();
    if let Some(command) = accepted(CommandHeaders::read(&fields, None, |_| Ok(true))) {
        assert!(command.idempotency_key.is_none_or(|key| key.is_ascii()));
    }
    accepted(ReadHeaders::read(&fields, |_| Ok(true)));
    accepted(headers::check_media_type(&fields));
    if let Some(trace) = TraceParent::of(&fields) {
        assert_eq!(trace.trace_id().len(), 32);
    }
    if let Some(Ok(origin)) = fields.get("origin").map(HeaderValue::to_str) {
        drop(WebOrigin::parse(origin));
    }
}

fn field(line: &[u8]) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
    let value = HeaderValue::from_bytes(&value[1..]).ok()?;
    Some((HeaderName::from_bytes(name).ok()?, value))
}

fn query_string(text: &str) {
    accepted(query::pairs(Some(text)));
    let names = ["after", "as_of", "limit", "dry_run", "wait"];
    let Some([after, as_of, limit, dry_run, wait]) = accepted(query::parse(Some(text), names)) else {
        return;
    };
    query::by_shard(&after.unwrap_or_default(), |text| {
        let position: Position = text.parse().ok()?;
        assert_eq!(position.to_string().parse().ok(), Some(position));
        Some((position.shard, position))
    });
    time::rfc3339(&as_of.unwrap_or_default());
    if let Some(limit) = limit.and_then(|text| accepted(query::number("limit", &text, 1..=1000))) {
        assert!((1..=1000).contains(&limit));
    }
    accepted(query::duration("wait", &wait.unwrap_or_default()));
    if let Some(text) = dry_run {
        accepted(query::boolean("dry_run", &text));
    }
}

fn accepted<T>(result: Result<T, Problem>) -> Option<T> {
    let render = |problem: Problem| {
        let (head, body) = problem.render("", "/", "trace");
        assert!(head.status().is_client_error());
        serde_json::from_slice::<serde_json::Value>(&body).expect("a problem is JSON");
    };
    result.map_err(render).ok()
}
