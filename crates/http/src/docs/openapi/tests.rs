//! Checks the document against the endpoint declarations and OpenAPI 3.1.

use phalanx_domain::move_money::MoveMoney;
use phalanx_domain::{Account, Order, Prescription, WorkshopDay};
use serde_json::Map;

use super::*;

fn sample() -> Value {
    let mut registry = TypeRegistry::default();
    registry.register::<Account>().unwrap();
    registry.register::<Order>().unwrap();
    registry.register::<Prescription>().unwrap();
    registry.register::<WorkshopDay>().unwrap();
    registry.register_transaction::<MoveMoney>().unwrap();
    document(&registry, &[], &Callers::default(), &PublicUrl::default())
}

#[test]
fn the_header_that_names_callers_appears_where_it_is_read() {
    let mut settings = phalanx_base::settings::Settings::default();
    settings.http.principal_header = "X-Forwarded-User".to_owned();
    settings.http.require_principal = true;
    let document = document(
        &TypeRegistry::default(),
        &[],
        &Callers::from(&settings),
        &PublicUrl::default(),
    );
    for (path, method, is_read) in [
        ("/v1/aggregates/{type}/{id}", "get", true),
        ("/v1/views/{view}", "get", true),
        ("/v1/effects", "get", true),
        ("/v1/subscriptions/{subscription}/ack", "post", true),
        ("/v1/effects/pause", "post", false),
        ("/v1/types", "get", false),
        ("/livez", "get", false),
    ] {
        let operation = &document["paths"][path][method];
        let parameters = operation["parameters"].as_array().unwrap().iter();
        let named = parameters.filter(|p| p["name"] == "x-forwarded-user");
        assert_eq!(named.count(), usize::from(is_read), "{path}");
        assert_eq!(operation["responses"]["401"].is_object(), is_read, "{path}");
    }
}

/// Calls `check` for every object in a value.
fn walk(value: &Value, check: &mut impl FnMut(&Map<String, Value>)) {
    match value {
        Value::Object(object) => {
            check(object);
            object.values().for_each(|v| walk(v, check));
        }
        Value::Array(items) => items.iter().for_each(|v| walk(v, check)),
        _ => {}
    }
}

#[test]
fn every_endpoint_declares_a_successful_reply() {
    for endpoint in crate::endpoints() {
        let mut statuses = endpoint.operation.responses.iter().map(|it| it.status);
        assert!(
            statuses.any(|status| (200..300).contains(&status)),
            "{}",
            endpoint.operation.id
        );
    }
}

#[test]
fn every_slot_is_filled() {
    walk(&sample(), &mut |object| assert_eq!(object.get(SLOT), None));
}

#[test]
fn no_two_fixed_schemas_share_a_name() {
    let (types, callers) = (TypeRegistry::default(), Callers::default());
    let document = document(&types, &[], &callers, &PublicUrl::default());
    for name in document["components"]["schemas"]
        .as_object()
        .unwrap()
        .keys()
    {
        // A duplicate name gets a numeric suffix.
        assert!(!name.ends_with(|c: char| c.is_ascii_digit()), "{name}");
    }
}

#[test]
fn every_reference_resolves() {
    let document = sample();
    let mut seen = 0;
    walk(&document, &mut |object| {
        if let Some(Value::String(reference)) = object.get("$ref") {
            let pointer = reference.strip_prefix('#').unwrap_or(reference);
            assert!(document.pointer(pointer).is_some(), "{reference}");
            seen += 1;
        }
        assert!(!object.contains_key("$defs") && !object.contains_key("$schema"));
    });
    assert!(seen > 100, "{seen}");
}

#[test]
fn operations_have_unique_ids_and_declare_their_path_parameters() {
    let document = sample();
    let mut ids = std::collections::BTreeSet::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        for operation in item.as_object().unwrap().values() {
            let id = operation["operationId"].as_str().unwrap();
            assert!(ids.insert(id.to_owned()), "{id}");
            let parameters = operation["parameters"].as_array();
            let declared: Vec<&str> = parameters
                .into_iter()
                .flatten()
                .map(|p| match p["$ref"].as_str() {
                    Some(reference) => document.pointer(&reference[1..]).unwrap(),
                    None => p,
                })
                .filter(|p| p["in"] == "path")
                .map(|p| p["name"].as_str().unwrap())
                .collect();
            let wanted: Vec<&str> = path
                .split('/')
                .filter_map(|s| s.strip_prefix('{')?.strip_suffix('}'))
                .collect();
            assert_eq!(declared, wanted, "{path}");
            for tag in operation["tags"].as_array().unwrap() {
                let known = document["tags"].as_array().unwrap();
                assert!(known.iter().any(|t| t["name"] == *tag), "{tag}");
            }
            for (status, response) in operation["responses"].as_object().unwrap() {
                assert!(status.parse::<u16>().is_ok());
                assert!(response["$ref"].is_string() || response["description"].is_string());
            }
        }
    }
}

#[test]
fn component_names_have_the_allowed_characters() {
    let document = sample();
    for name in document["components"]["schemas"]
        .as_object()
        .unwrap()
        .keys()
    {
        let allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        assert!(name.chars().all(allowed), "{name}");
    }
}
