//! The OpenAPI document must stay compatible with clients generated from the last release.

use harness::http::Request;
use serde_json::{Value, json};

use crate::cases::Fixture;

/// The last release's `/openapi.json` for the sample node, without descriptions.
const RELEASED: &str = include_str!("../../fixtures/openapi-0.6.0.json");

/// Collects the places where `present` lacks something that `released` has, or requires more.
fn compare(at: &str, released: &Value, present: &Value, breaks: &mut Vec<String>) {
    match (released, present) {
        (Value::Object(members), Value::Object(_)) => {
            for (name, member) in members {
                compare(&format!("{at}/{name}"), member, &present[name], breaks);
            }
            if at.starts_with("/paths")
                && !members.contains_key("required")
                && present["required"] == true
            {
                breaks.push(format!("{at} is now required"));
            }
        }
        (Value::Array(before), Value::Array(now))
            if at.ends_with("/parameters") || at == "/tags" =>
        {
            let name =
                |parameter: &Value| parameter.get("name").unwrap_or(&parameter["$ref"]).clone();
            for parameter in before {
                let same = now.iter().find(|it| name(it) == name(parameter));
                let at = format!("{at}/{}", name(parameter).as_str().unwrap());
                compare(&at, parameter, same.unwrap_or(&Value::Null), breaks);
            }
            let added = now
                .iter()
                .filter(|it| before.iter().all(|old| name(old) != name(it)));
            let required = added.filter(|it| it["required"] == true);
            breaks.extend(required.map(|it| format!("{at} now requires {}", name(it))));
        }
        (Value::Array(before), Value::Array(now))
            if at.ends_with("/enum") || at.ends_with("/required") =>
        {
            let has_all = before.iter().all(|it| now.contains(it));
            if !has_all || (at.ends_with("/required") && now.len() > before.len()) {
                breaks.push(format!("{at}: {released} became {present}"));
            }
        }
        (Value::Array(before), Value::Array(_)) => {
            for (index, item) in before.iter().enumerate() {
                compare(&format!("{at}/{index}"), item, &present[index], breaks);
            }
        }
        _ if released == present => {}
        _ => breaks.push(format!("{at}: {released} became {present}")),
    }
}

fn breaks(released: &Value, present: &Value) -> Vec<String> {
    let mut breaks = Vec::new();
    compare("", released, present, &mut breaks);
    breaks
}

#[test]
fn the_document_keeps_every_released_operation_and_schema() {
    let present = Fixture::new().send(&Request::get("/openapi.json")).json();
    let mut breaks = breaks(&serde_json::from_str(RELEASED).unwrap(), &present);
    // The changelog has the upgrade steps.
    breaks.retain(|it| !it.ends_with("/checkpoints/schema/default: false became true"));
    breaks.retain(|it| !it.ends_with(r#"/total/type: "integer" became ["integer","null"]"#));
    // It is only ever a reply, so its new field `blocked` asks nothing of a client.
    breaks.retain(|it| !it.starts_with("/components/schemas/SourceStatus/required: "));
    // A batch may hold `transactions` instead, so a request needs less than before.
    breaks.retain(|it| {
        !(it.starts_with("/paths//v1/commands/")
            && it.ends_with(r#"/required: ["commands"] became []"#))
    });
    assert!(breaks.is_empty(), "{breaks:#?}");
}

#[test]
fn the_comparison_notices_a_break() {
    let released: Value = serde_json::from_str(RELEASED).unwrap();
    let points = "/paths/~1v1~1backup~1points/post";
    let body = format!("{points}/requestBody/content/application~1json/schema");
    for (pointer, value) in [
        (format!("{points}/operationId"), json!("createPoint")),
        (format!("{points}/responses"), json!({})),
        (
            format!("{points}/parameters"),
            json!([{"name": "x", "in": "query", "required": true}]),
        ),
        (format!("{body}/required"), json!(["name", "note"])),
        (format!("{body}/properties/name/type"), json!("integer")),
        ("/paths/~1v1~1audit/get/parameters".to_owned(), json!([])),
        (
            "/components/schemas/NullFilter/enum".to_owned(),
            json!(["null"]),
        ),
    ] {
        let mut changed = released.clone();
        *changed.pointer_mut(&pointer).unwrap() = value;
        assert!(!breaks(&released, &changed).is_empty(), "{pointer}");
    }
}
