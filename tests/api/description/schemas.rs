//! A running node's responses match its OpenAPI document.
//!
//! Required fields must be present with the right type, and every field must be declared.
//! Only the JSON Schema keywords that these routes use are supported; any other fails the test.

use harness::client;
use harness::http::Request;
use harness::wait;
use serde_json::{Value, json};

use crate::cases::Fixture;

/// JSON Schema keywords that this check ignores.
const SILENT: [&str; 5] = ["description", "format", "default", "minimum", "maximum"];

/// Collects schema violations, with their paths, in `found`.
fn wrong(document: &Value, schema: &Value, value: &Value, at: &str, found: &mut Vec<String>) {
    if let Some(reference) = schema["$ref"].as_str() {
        let target = document.pointer(&reference[1..]).expect("it resolves");
        return wrong(document, target, value, at, found);
    }
    for (word, said) in schema.as_object().expect("a schema") {
        match word.as_str() {
            "type" => {
                let types = said
                    .as_array()
                    .cloned()
                    .unwrap_or_else(|| vec![said.clone()]);
                if !types.iter().any(|name| is_of(value, name)) {
                    found.push(format!("{at}: {value} is no {said}"));
                }
            }
            "enum" if !said.as_array().is_some_and(|all| all.contains(value)) => {
                found.push(format!("{at}: {value} is none of {said}"));
            }
            "const" if said != value => found.push(format!("{at}: {value} is not {said}")),
            "required" => {
                for name in said
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter_map(Value::as_str)
                {
                    if !value.is_null() && value.get(name).is_none() {
                        found.push(format!("{at}: lacks {name}"));
                    }
                }
            }
            "properties" => {
                for (name, part) in value.as_object().into_iter().flatten() {
                    let at = format!("{at}/{name}");
                    match said.get(name) {
                        Some(schema) => wrong(document, schema, part, &at, found),
                        None => found.push(format!("{at}: is not described")),
                    }
                }
            }
            "anyOf" | "oneOf" => {
                let fits = |schema: &Value| {
                    let mut found = Vec::new();
                    wrong(document, schema, value, at, &mut found);
                    found.is_empty()
                };
                if !said.as_array().into_iter().flatten().any(fits) {
                    found.push(format!("{at}: {value} fits none of {said}"));
                }
            }
            "additionalProperties" if said == true => {}
            "additionalProperties" => {
                for (name, part) in value.as_object().into_iter().flatten() {
                    wrong(document, said, part, &format!("{at}/{name}"), found);
                }
            }
            "uniqueItems" => {
                let items = value.as_array().cloned().unwrap_or_default();
                if (1..items.len()).any(|end| items[..end].contains(&items[end])) {
                    found.push(format!("{at}: {value} repeats an item"));
                }
            }
            "items" => {
                for (number, part) in value.as_array().into_iter().flatten().enumerate() {
                    wrong(document, said, part, &format!("{at}/{number}"), found);
                }
            }
            "enum" | "const" => {}
            silent => assert!(SILENT.contains(&silent), "{at}: what is {silent}?"),
        }
    }
}

fn is_of(value: &Value, name: &Value) -> bool {
    match name.as_str().expect("a type") {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "integer" => value.is_i64() || value.is_u64(),
        "number" => value.is_number(),
        "boolean" => value.is_boolean(),
        "null" => value.is_null(),
        other => panic!("no type: {other}"),
    }
}

#[test]
fn answers_about_the_cluster_and_its_projections_are_as_described() {
    let fixture = Fixture::new();
    let http = &mut fixture.node.client();
    let document = http.get("/openapi.json").json();
    // The total overflows, so one deposit becomes a dead letter.
    for (id, amount) in [("s-1", i64::MAX), ("s-2", 7)] {
        client::expect_success(http, &client::open(id));
        client::expect_success(http, &client::deposit(id, amount));
    }
    let letters = "/v1/projections/account_totals/dead-letters";
    let letter = wait::until("a dead letter", std::time::Duration::from_secs(60), || {
        http.get(letters).json()["dead_letters"][0]["id"].as_i64()
    });
    let one = "/v1/projections/{projection}";
    let post = |target: &str| Request::post(target, "");
    let asked = [
        ("/v1/doctor", "get", Request::get("/v1/doctor")),
        ("/v1/standby", "get", Request::get("/v1/standby")),
        (
            "/v1/cluster/survey",
            "get",
            Request::get("/v1/cluster/survey"),
        ),
        ("/v1/cluster", "get", Request::get("/v1/cluster")),
        ("/v1/projections", "get", Request::get("/v1/projections")),
        (one, "get", Request::get("/v1/projections/accounts?node=1")),
        (&format!("{one}/dead-letters"), "get", Request::get(letters)),
        (
            &format!("{one}/pause"),
            "post",
            post("/v1/projections/orders/pause"),
        ),
        (
            &format!("{one}/resume"),
            "post",
            post("/v1/projections/orders/resume"),
        ),
        (
            &format!("{one}/rebuild"),
            "post",
            post("/v1/projections/orders/rebuild"),
        ),
        (
            &format!("{one}/dead-letters/{{letter}}/retry"),
            "post",
            post(&format!("{letters}/{letter}/retry")),
        ),
        (
            &format!("{one}/dead-letters/retry"),
            "post",
            post(&format!("{letters}/retry")),
        ),
    ];
    for (path, method, request) in asked {
        let answer = http.send(&request);
        assert_eq!(answer.status, 200, "{request:?}: {}", answer.text());
        let described = &document["paths"][path][method]["responses"]["200"];
        let schema = &described["content"]["application/json"]["schema"];
        assert!(schema.is_object(), "{path} has no schema: {described}");
        let mut found = Vec::new();
        wrong(&document, schema, &answer.json(), path, &mut found);
        assert_eq!(found, [""; 0], "{}", answer.text());
    }
    let cluster = http.get("/v1/cluster").json();
    assert_eq!(
        cluster["members"][0]["roles"],
        json!(["command", "query", "gateway"])
    );
}
