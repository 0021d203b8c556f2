//! Rewrites the JSON Schemas of a module into those of its contract.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use crate::api::projection::{ColumnKind, ColumnType, Table};

type Keywords = Map<String, Value>;

const DEFINITIONS: [&str; 2] = ["$defs", "definitions"];

/// The keywords whose schemas describe the same value as the schema that has them.
const MEMBERS: [&str; 7] = [
    "allOf",
    "anyOf",
    "oneOf",
    "if",
    "then",
    "else",
    "dependentSchemas",
];

/// The keywords whose schemas describe a value's fields or items.
const CHILDREN: [&str; 5] = [
    "properties",
    "patternProperties",
    "additionalProperties",
    "prefixItems",
    "items",
];

/// The JSON pointers from a schema to the schemas under some of its keywords.
fn parts(schema: &Value, keywords: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    for &keyword in keywords {
        let has_names = DEFINITIONS.contains(&keyword)
            || matches!(
                keyword,
                "properties" | "patternProperties" | "dependentSchemas"
            );
        match &schema[keyword] {
            Value::Object(named) if has_names => {
                let names = named
                    .keys()
                    .map(|it| it.replace('~', "~0").replace('/', "~1"));
                found.extend(names.map(|name| format!("/{keyword}/{name}")));
            }
            Value::Object(_) => found.push(format!("/{keyword}")),
            Value::Array(listed) => {
                found.extend((0..listed.len()).map(|at| format!("/{keyword}/{at}")));
            }
            _ => {}
        }
    }
    found
}

/// The JSON pointers to a schema, and to each of its parts that describes a value.
fn pointers(schema: &Value) -> Vec<String> {
    let others = ["allOf", "anyOf", "oneOf", "propertyNames"];
    let keywords = [&DEFINITIONS[..], &CHILDREN[..], &others[..]].concat();
    let mut found = vec![String::new()];
    for part in parts(schema, &keywords) {
        let inner = schema.pointer(&part).map(pointers).unwrap_or_default();
        found.extend(inner.iter().map(|it| format!("{part}{it}")));
    }
    found
}

/// Calls `action` on what each of a schema's [`pointers`] leads to.
fn visit(schema: &mut Value, mut action: impl FnMut(&str, &mut Keywords)) {
    for at in pointers(schema) {
        if let Some(Value::Object(keywords)) = schema.pointer_mut(&at) {
            action(&at, keywords);
        }
    }
}

/// The JSON pointer in a schema's `$ref`, which is percent-encoded there.
fn target(schema: &Value) -> Option<String> {
    let mut pieces = schema["$ref"].as_str()?.strip_prefix('#')?.split('%');
    let mut bytes = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (code, rest) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(code, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

/// The [`target`] of each reference, under any keyword.
fn targets(value: &Value) -> Vec<String> {
    let fields = value.as_object().into_iter().flat_map(|it| it.values());
    let inner = fields.chain(value.as_array().into_iter().flatten());
    inner.flat_map(targets).chain(target(value)).collect()
}

/// Removes the definitions that a schema does not reach. They may describe what its owner keeps private.
fn prune(schema: &mut Value) {
    let Some(keywords) = schema.as_object_mut() else {
        return;
    };
    let removed = DEFINITIONS
        .iter()
        .filter_map(|it| keywords.remove_entry(*it));
    let mut unreached: Keywords = removed.collect();
    let mut pending = targets(schema);
    while let Some(pointer) = pending.pop() {
        let mut keys = pointer.split('/').skip(1);
        let (Some(keyword), Some(name)) = (keys.next(), keys.next()) else {
            continue;
        };
        let name = name.replace("~1", "/").replace("~0", "~");
        let named = unreached.get_mut(keyword).and_then(Value::as_object_mut);
        if let Some(definition) = named.and_then(|it| it.remove(&name)) {
            pending.extend(targets(&definition));
            schema[keyword][name] = definition;
        }
    }
}

/// Whether a schema may declare one object's fields in several places.
fn is_composed(schema: &Value) -> bool {
    let count = |names: &[&str]| names.iter().filter_map(|it| schema.get(*it)).count();
    count(&["allOf", "if", "dependentSchemas", "unevaluatedProperties"]) > 0
        || count(&["properties", "$ref", "anyOf", "oneOf"]) > 1
}

/// The pointers to a composed schema, its members, their targets, and the fields that several of these describe.
fn composition(root: &Value, start: String) -> BTreeSet<String> {
    let (mut found, mut pending) = (BTreeSet::new(), vec![start]);
    let mut first_children: BTreeMap<String, String> = BTreeMap::new();
    while let Some(at) = pending.pop() {
        let Some(schema) = root.pointer(&at).filter(|_| !found.contains(&at)) else {
            continue;
        };
        pending.extend(target(schema));
        pending.extend(parts(schema, &MEMBERS).iter().map(|it| format!("{at}{it}")));
        for part in parts(schema, &CHILDREN) {
            let child = format!("{at}{part}");
            let first = first_children.entry(part).or_insert_with(|| child.clone());
            if *first != child {
                pending.extend([first.clone(), child]);
            }
        }
        found.insert(at);
    }
    found
}

/// A body's schema for a contract. It says what a receiver does anyway: it refuses the fields that an object does not
/// declare. The parts of a [`composition`] stay open, because each would refuse the others' fields.
pub(super) fn closed(schema: &Value) -> Value {
    let mut schema = schema.clone();
    prune(&mut schema);
    let shared: BTreeSet<String> = pointers(&schema)
        .into_iter()
        .filter(|at| schema.pointer(at).is_some_and(is_composed))
        .flat_map(|at| composition(&schema, at))
        .collect();
    visit(&mut schema, |at, keywords| {
        if keywords.contains_key("properties") && !shared.contains(at) {
            let others = keywords.entry("additionalProperties");
            others.or_insert(Value::Bool(false));
        }
    });
    schema
}

/// Prepares the schema of an owner's data for a contract. Each object may have further fields.
pub(super) fn open(schema: &mut Value) {
    prune(schema);
    visit(schema, |_, keywords| {
        if keywords.get("additionalProperties") == Some(&Value::Bool(false)) {
            keywords.remove("additionalProperties");
        }
    });
}

pub(super) fn without_patterns(schema: &Value) -> Value {
    let mut schema = schema.clone();
    visit(&mut schema, |_, keywords| {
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
    for keyword in DEFINITIONS {
        picked[keyword] = schema[keyword].clone();
    }
    prune(&mut picked);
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

    #[test]
    fn a_composed_object_leaves_only_its_own_parts_open() {
        let object = |field: &str| json!({"properties": {field: {}}});
        let schema = json!({
            "properties": {
                "plain": {"$ref": "#/$defs/plain"},
                "a/b": {"allOf": [
                    {"$ref": "#/$defs/base"},
                    {"properties": {"own": object("x"), "both": object("y")}},
                ]},
            },
            "$defs": {"plain": object("x"), "base": {"properties": {"both": object("z")}}},
        });
        let mut expected = schema.clone();
        for at in [
            "",
            "/$defs/plain",
            "/properties/a~1b/allOf/1/properties/own",
        ] {
            expected.pointer_mut(at).unwrap()["additionalProperties"] = json!(false);
        }
        assert_eq!(closed(&schema), expected);
    }

    #[test]
    fn picked_fields_keep_only_the_definitions_that_they_reach() {
        let list = json!({"items": {"$ref": "#/$defs/list"}, "contains": {"$ref": "#/definitions/%C3%A9~1"}});
        let state = json!({
            "properties": {"shown": {"$ref": "#/$defs/list"}, "hidden": {"$ref": "#/$defs/secret"}, "count": {}},
            "$defs": {"list": list, "secret": {"$ref": "#/definitions/key"}},
            "definitions": {"é/": {"type": "string"}, "key": {}},
        });
        let picked = pick(&state, &["shown".to_owned()]);
        assert_eq!(picked["$defs"], json!({"list": list}));
        assert_eq!(picked["definitions"], json!({"é/": {"type": "string"}}));
        assert_eq!(
            pick(&state, &["count".to_owned()]),
            json!({"type": "object", "properties": {"count": {}}, "required": []})
        );
    }

    #[test]
    fn a_variant_loses_the_definitions_of_the_others() {
        let mut variant =
            json!({"items": {"$ref": "#/$defs/own"}, "$defs": {"own": {}, "other": {}}});
        assert_eq!(closed(&variant)["$defs"], json!({"own": {}}));
        open(&mut variant);
        assert_eq!(variant["$defs"], json!({"own": {}}));
    }
}
