//! The OpenAPI document must stay compatible with clients generated from the last release.

use std::collections::BTreeSet;

use harness::http::Request;
use serde_json::{Value, json};

use crate::cases::Fixture;

/// The last release's `/openapi.json` for the sample node, without descriptions.
const RELEASED: &str = include_str!("../../fixtures/openapi-0.6.0.json");

const COMPONENTS: &str = "#/components/schemas/";

/// Collects the names of the components that a request refers to, directly or not.
fn collect_requests(
    document: &Value,
    value: &Value,
    in_request: bool,
    names: &mut BTreeSet<String>,
) {
    for item in value.as_array().into_iter().flatten() {
        collect_requests(document, item, in_request, names);
    }
    for (key, member) in value.as_object().into_iter().flatten() {
        let target = member.as_str().and_then(|it| it.strip_prefix(COMPONENTS));
        if let Some(name) = target
            && in_request
            && names.insert(name.to_owned())
        {
            collect_requests(
                document,
                &document["components"]["schemas"][name],
                true,
                names,
            );
        }
        let in_request = in_request || key == "requestBody" || key == "parameters";
        collect_requests(document, member, in_request, names);
    }
}

/// The schema without null, if it allows null.
fn without_null(schema: &Value) -> Option<Value> {
    let mut unions = ["anyOf", "oneOf"].map(|it| &schema[it]).into_iter();
    if let Some(union) = unions.find(|it| it[1] == json!({"type": "null"})) {
        return Some(union[0].clone());
    }
    (schema["type"][1] == "null").then(|| {
        let mut rest = schema.clone();
        rest["type"] = schema["type"][0].clone();
        if let Some(Value::Array(values)) = rest.get_mut("enum") {
            values.retain(|it| !it.is_null());
        }
        rest
    })
}

/// Collects the places where `present` lacks something that `released` has, or requires more of a client.
///
/// A schema that is only ever a reply may become more exact, since that asks nothing of a client: it may require more
/// fields, exclude null, and describe an `AnyObject`. `requests` has the other components.
fn compare(
    at: &str,
    released: &Value,
    present: &Value,
    requests: &BTreeSet<String>,
    breaks: &mut Vec<String>,
) {
    let is_reply = match at.strip_prefix(&COMPONENTS[1..]) {
        Some(rest) => !requests.contains(rest.split('/').next().unwrap()),
        None => at.contains("/responses/"),
    };
    if is_reply && let Some(released) = without_null(released) {
        let present = without_null(present).unwrap_or_else(|| present.clone());
        return compare(at, &released, &present, requests, breaks);
    }
    let is_object = present["type"] == "object" || present["$ref"].is_string();
    if is_reply && is_object && released["$ref"] == format!("{COMPONENTS}AnyObject") {
        return;
    }
    match (released, present) {
        (Value::Object(members), Value::Object(_)) => {
            for (name, member) in members {
                compare(
                    &format!("{at}/{name}"),
                    member,
                    &present[name],
                    requests,
                    breaks,
                );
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
                compare(
                    &at,
                    parameter,
                    same.unwrap_or(&Value::Null),
                    requests,
                    breaks,
                );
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
            if !has_all || (at.ends_with("/required") && !is_reply && now.len() > before.len()) {
                breaks.push(format!("{at}: {released} became {present}"));
            }
        }
        (Value::Array(before), Value::Array(_)) => {
            for (index, item) in before.iter().enumerate() {
                compare(
                    &format!("{at}/{index}"),
                    item,
                    &present[index],
                    requests,
                    breaks,
                );
            }
        }
        (Value::Array(before), Value::Null) if before.is_empty() && at.ends_with("/required") => {}
        _ if released == present => {}
        _ => breaks.push(format!("{at}: {released} became {present}")),
    }
}

fn breaks(released: &Value, present: &Value) -> Vec<String> {
    let (mut requests, mut breaks) = (BTreeSet::new(), Vec::new());
    collect_requests(released, &released["paths"], false, &mut requests);
    compare("", released, present, &requests, &mut breaks);
    breaks
}

#[test]
fn the_document_keeps_every_released_operation_and_schema() {
    let present = Fixture::new().send(&Request::get("/openapi.json")).json();
    let mut breaks = breaks(&serde_json::from_str(RELEASED).unwrap(), &present);
    // The changelog has the upgrade steps.
    breaks.retain(|it| !it.ends_with("/checkpoints/schema/default: false became true"));
    breaks.retain(|it| !it.ends_with(r#"/total/type: "integer" became ["integer","null"]"#));
    // A batch may hold `transactions` instead, so a request needs less than before.
    breaks.retain(|it| {
        !(it.starts_with("/paths//v1/commands/")
            && it.ends_with(r#"/required: ["commands"] became null"#))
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
        (
            "/components/schemas/BatchCommand/required".to_owned(),
            json!([
                "aggregate_type",
                "aggregate_id",
                "command",
                "body",
                "if_match"
            ]),
        ),
        (
            "/components/schemas/Lag/required".to_owned(),
            json!(["events"]),
        ),
        (
            "/components/schemas/Lag/properties/events/type".to_owned(),
            json!(["integer", "null"]),
        ),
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
