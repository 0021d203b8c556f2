//! Rewrites the JSON Schemas of a module into those of its contract.

use serde_json::{Map, Value, json};

use crate::api::projection::{ColumnKind, ColumnType, Table};

type Keywords = Map<String, Value>;

/// Calls `action` on a schema, and on each of its parts that describes a value.
fn visit(schema: &mut Value, action: &mut dyn FnMut(&mut Keywords)) {
    let Value::Object(keywords) = schema else {
        return;
    };
    action(keywords);
    for (keyword, value) in keywords.iter_mut() {
        let parts: Vec<&mut Value> = match (keyword.as_str(), value) {
            (
                "properties" | "patternProperties" | "$defs" | "definitions",
                Value::Object(named),
            ) => named.values_mut().collect(),
            ("anyOf" | "oneOf" | "allOf" | "prefixItems", Value::Array(listed)) => {
                listed.iter_mut().collect()
            }
            ("items" | "additionalProperties" | "propertyNames", one) => vec![one],
            _ => Vec::new(),
        };
        for part in parts {
            visit(part, action);
        }
    }
}

/// A body's schema that says what a receiver does anyway: it refuses the fields that an object does not declare. A
/// schema that declares one object's fields in several places stays as it is, because each would refuse the others'.
pub(super) fn closed(schema: &Value) -> Value {
    let (mut schema, mut is_composed) = (schema.clone(), false);
    visit(&mut schema, &mut |keywords| {
        let has_any = |names: &[&str]| names.iter().any(|it| keywords.contains_key(*it));
        is_composed |= has_any(&["allOf", "if", "dependentSchemas", "unevaluatedProperties"])
            || (has_any(&["properties"]) && has_any(&["$ref", "anyOf", "oneOf"]));
    });
    if !is_composed {
        visit(&mut schema, &mut |keywords| {
            if keywords.contains_key("properties") {
                let others = keywords.entry("additionalProperties");
                others.or_insert(Value::Bool(false));
            }
        });
    }
    schema
}

/// Lets each object have further fields.
pub(super) fn open(schema: &mut Value) {
    visit(schema, &mut |keywords| {
        if keywords.get("additionalProperties") == Some(&Value::Bool(false)) {
            keywords.remove("additionalProperties");
        }
    });
}

pub(super) fn without_patterns(schema: &Value) -> Value {
    let mut schema = schema.clone();
    visit(&mut schema, &mut |keywords| {
        keywords.remove("pattern");
    });
    schema
}

/// The schema of an object that has only these of its fields.
pub(super) fn pick(schema: &Value, fields: &[String]) -> Value {
    let described = |name: &String| {
        let field = schema["properties"].get(name).cloned();
        (name.clone(), field.unwrap_or_else(|| json!({})))
    };
    let properties: Keywords = fields.iter().map(described).collect();
    let mut required = schema["required"].as_array().cloned().unwrap_or_default();
    required.retain(|name| name.as_str().is_some_and(|it| properties.contains_key(it)));
    let mut picked = json!({"type": "object", "properties": properties, "required": required});
    let mut has_reference = false;
    visit(&mut picked, &mut |keywords| {
        has_reference |= keywords.contains_key("$ref");
    });
    if has_reference && let Some(definitions) = schema.get("$defs") {
        picked["$defs"] = definitions.clone();
    }
    picked
}

/// A state's schema. If the module declares none, the state has at least the fields of its `initial` one.
pub(super) fn of_state(declared: &Value, initial: &str) -> Value {
    let is_undeclared = declared.as_object().is_some_and(Map::is_empty);
    match serde_json::from_str::<Keywords>(initial) {
        Ok(initial) if is_undeclared => {
            let fields: Vec<String> = initial.keys().cloned().collect();
            pick(&json!({"required": fields}), &fields)
        }
        _ => declared.clone(),
    }
}

/// The schema of a view's rows, as clients get them.
pub(super) fn of_rows(table: &Table) -> Value {
    let mut properties = Keywords::new();
    for column in &table.columns {
        let name = match (table.kind(&column.name), column.column_type) {
            _ if column.hidden || column.name.starts_with('_') => continue,
            (ColumnKind::Json, _) => None,
            (ColumnKind::List, _) => Some("array"),
            (ColumnKind::Float, _) => Some("number"),
            (ColumnKind::Plain, ColumnType::Text | ColumnType::Time) => Some("string"),
            (ColumnKind::Plain, ColumnType::Integer) => Some("integer"),
            (ColumnKind::Plain, ColumnType::Boolean) => Some("boolean"),
        };
        let schema = match name {
            Some(name) if column.nullable => json!({"type": [name, "null"]}),
            Some(name) => json!({"type": name}),
            None => json!({}),
        };
        properties.insert(column.name.to_string(), schema);
    }
    let required: Vec<String> = properties.keys().cloned().collect();
    json!({"type": "object", "properties": properties, "required": required})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_objects_that_list_their_fields_in_one_place_are_closed() {
        let line = json!({"properties": {"pattern": {"type": "string"}}});
        let schema = json!({"properties": {"lines": {"items": line}, "notes": {"type": "object"}}});
        let mut strict = closed(&schema);
        for object in ["", "/properties/lines/items"] {
            let others = strict.pointer(&format!("{object}/additionalProperties"));
            assert_eq!(others, Some(&json!(false)));
        }
        assert_eq!(strict["properties"]["notes"], json!({"type": "object"}));
        open(&mut strict);
        assert_eq!(strict, schema);
        assert_eq!(without_patterns(&schema), schema);

        let composed = json!({"allOf": [line, {"properties": {"count": {}}}]});
        assert_eq!(closed(&composed), composed);
    }
}
