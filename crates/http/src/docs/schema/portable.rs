//! Brings the schemas derived from the node's own request and reply types into the form of the OpenAPI document.

use std::collections::BTreeMap;

use schemars::generate::Contract;
use serde_json::{Map, Value, json};

use super::simplify::{simplified, subschemas};
use crate::routes::operation::any_object;

/// Removes what only concerns Rust, and reduces the rest to the subset that client generators understand.
pub(crate) fn portable(mut schema: Value, contract: &Contract) -> Value {
    rewrite(&mut schema, contract.is_serialize());
    simplified(&schema, &BTreeMap::new())
}

fn rewrite(schema: &mut Value, is_reply: bool) {
    let Some(keywords) = schema.as_object_mut() else {
        return;
    };
    if keywords.get("format").is_some_and(|it| it != "date-time") {
        keywords.remove("format");
    }
    if is_reply {
        // A default only tells how the command line reads the reply of an older node.
        keywords.remove("default");
        let required = keywords.get("required").cloned().unwrap_or_default();
        let is_required = |name: &str| {
            required
                .as_array()
                .is_some_and(|all| all.iter().any(|it| it == name))
        };
        let properties = keywords
            .get_mut("properties")
            .and_then(Value::as_object_mut);
        for (name, property) in properties.into_iter().flatten() {
            // A field is optional because it is left out when it is `None`, so it is never null.
            if !is_required(name)
                && let Some(property) = property.as_object_mut()
            {
                remove_null(property);
            }
        }
    }
    name_any_object(keywords);
    for (_, child) in subschemas(schema) {
        rewrite(child, is_reply);
    }
}

fn remove_null(keywords: &mut Map<String, Value>) {
    if let Some(Value::Array(values)) = keywords.get_mut("enum") {
        values.retain(|it| !it.is_null());
    }
    if let Some(types) = keywords.get_mut("type")
        && types[1] == "null"
    {
        *types = types[0].take();
    }
    if keywords
        .get("anyOf")
        .is_some_and(|it| it[1] == json!({"type": "null"}))
        && let Some(Value::Object(inner)) = keywords.remove("anyOf").map(|mut it| it[0].take())
    {
        for (keyword, value) in inner {
            keywords.entry(keyword).or_insert(value);
        }
    }
}

/// Refers to the component `AnyObject` for a `Map<String, Value>`.
fn name_any_object(keywords: &mut Map<String, Value>) {
    if keywords.contains_key("properties")
        || keywords.get("additionalProperties") != Some(&json!(true))
    {
        return;
    }
    keywords.remove("additionalProperties");
    match keywords.remove("type") {
        Some(Value::Array(_)) => {
            keywords.insert("oneOf".to_owned(), json!([any_object(), {"type": "null"}]))
        }
        _ => keywords.insert("$ref".to_owned(), any_object()["$ref"].take()),
    };
}

#[cfg(test)]
mod tests {
    use schemars::JsonSchema;
    use schemars::generate::SchemaSettings;
    use serde::Serialize;

    use super::*;

    #[derive(Serialize, JsonSchema)]
    struct Reply {
        #[serde(default)]
        count: u64,
        nullable: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        optional: Option<String>,
        body: Map<String, Value>,
    }

    #[test]
    fn a_reply_tells_absent_fields_from_null_ones() {
        let mut generator = SchemaSettings::draft2020_12()
            .for_serialize()
            .into_generator();
        let derived = Reply::json_schema(&mut generator).to_value();
        assert_eq!(
            portable(derived, generator.contract()),
            json!({"type": "object", "required": ["count", "nullable", "body"], "properties": {
                "count": {"type": "integer", "minimum": 0},
                "nullable": {"type": ["string", "null"]},
                "optional": {"type": "string"},
                "body": any_object(),
            }})
        );
    }
}
