//! Lists the fields of a schema by path, and generates data that has them all. In a path, `*` stands for any index of
//! an array or key of a map.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{MAX_DEPTH, alternatives, is_non_empty, texts};

/// How much each level of nesting counts towards `MAX_DEPTH`, the limit that stops recursive schemas from expanding
/// forever.
const LEVEL: usize = 2;
const MAX_FIELDS: usize = 2048;

/// The subschemas of a schema's properties, items and map values.
fn parts(schema: &Value) -> Vec<(&str, &Value)> {
    let named = schema["properties"].as_object().into_iter().flatten();
    let others = [&schema["items"], &schema["additionalProperties"]]
        .into_iter()
        .filter(|it| is_non_empty(it));
    named
        .map(|(name, it)| (name.as_str(), it))
        .chain(others.map(|it| ("*", it)))
        .collect()
}

/// Whether a schema accepts arbitrary fields, as `{type: "object"}` does.
pub(crate) fn is_open(schema: &Value) -> bool {
    alternatives(schema, schema, 0)
        .iter()
        .all(|it| it.get("properties").is_none())
}

/// Maps every field path in the schema to the JavaScript types that the field may have, excluding null.
pub(crate) fn all(root: &Value) -> BTreeMap<String, BTreeSet<&str>> {
    let mut fields = BTreeMap::<String, BTreeSet<&str>>::new();
    let mut level = vec![(String::new(), root)];
    for depth in (0..=MAX_DEPTH).step_by(LEVEL) {
        for (path, schema) in std::mem::take(&mut level).into_iter().take(MAX_FIELDS) {
            let members = alternatives(root, schema, depth);
            let inner = members.iter().copied().flat_map(parts);
            level.extend(inner.map(|(name, it)| (format!("{path}/{name}"), it)));
            let types = texts(&members, "type")
                .into_iter()
                .filter(|it| *it != "null");
            fields
                .entry(path)
                .or_default()
                .extend(types.map(|it| if it == "integer" { "number" } else { it }));
        }
    }
    fields
}

/// The paths of the fields that `old` describes and `new` does not. Fields nested in a removed field are left out.
pub(crate) fn removed(old: &Value, new: &Value) -> Vec<String> {
    if is_open(new) {
        return Vec::new();
    }
    let kept = all(new);
    let is_outermost = |path: &str| {
        path.rsplit_once('/')
            .is_some_and(|(parent, name)| name != "*" && kept.contains_key(parent))
    };
    all(old)
        .into_keys()
        .filter(|path| !kept.contains_key(path) && is_outermost(path))
        .collect()
}

/// Whether the data has a value other than null at a path.
pub(crate) fn is_set(data: &Value, path: &str) -> bool {
    let Some(path) = path.strip_prefix('/') else {
        return !data.is_null();
    };
    let (name, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
    match (name, data) {
        ("*", Value::Array(items)) => items.iter().any(|it| is_set(it, rest)),
        ("*", Value::Object(entries)) => entries.values().any(|it| is_set(it, rest)),
        _ => data.get(name).is_some_and(|it| is_set(it, rest)),
    }
}

/// Builds two schemas that accept any data. The first declares the field at `path`, and the second does not.
pub(crate) fn with_and_without(path: &str) -> [Value; 2] {
    let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
    [path, parent].map(|path| {
        let names = path.rsplit('/').filter(|it| !it.is_empty());
        names.fold(json!({"properties": {}}), |inner, name| match name {
            "*" => json!({"items": inner, "additionalProperties": inner}),
            _ => json!({"properties": {name: inner}}),
        })
    })
}

/// Synthetic data that has every field of a schema. For a union, only the first member is used. Each array or map has
/// one entry, whose index or key is `0`.
#[derive(Debug, Default)]
pub(crate) struct Example {
    pub(crate) data: Value,
    /// For each field path, values to try in place of the one in `data`. Fields with only one allowed value are absent.
    pub(crate) variations: BTreeMap<String, Vec<Value>>,
}

impl Example {
    pub(crate) fn of(schema: &Value) -> Self {
        let mut example = Self::default();
        example.data = example.value(schema, schema, "", 0);
        example
    }

    fn value(&mut self, root: &Value, schema: &Value, path: &str, depth: usize) -> Value {
        let members = alternatives(root, schema, depth);
        if members.is_empty() || self.variations.len() >= MAX_FIELDS {
            return Value::Null;
        }
        let typed = members.iter().find_map(|&it| {
            Some((
                it,
                texts(&[it], "type")
                    .into_iter()
                    .find(|name| *name != "null")?,
            ))
        });
        let fallback = if schema.get("properties").is_some() {
            "object"
        } else {
            "string"
        };
        let (member, kind) = typed.unwrap_or((schema, fallback));
        let mut values = Vec::new();
        for it in &members {
            values.extend(
                it["enum"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .chain(it.get("const"))
                    .cloned(),
            );
        }
        let is_constant = values.len() == 1;
        if values.is_empty() {
            let inner = parts(member).into_iter().map(|(name, it)| {
                (
                    name.replace('*', "0"),
                    self.value(root, it, &format!("{path}/{name}"), depth + LEVEL),
                )
            });
            values = match kind {
                "object" => vec![Value::Object(inner.collect()), json!({"0": 7})],
                "array" => vec![Value::Array(inner.map(|(_, it)| it).collect()), json!([7])],
                "boolean" => vec![json!(true), json!(false)],
                "integer" | "number" => vec![json!(7), json!(1200), json!(-1)],
                // Use strings that parse as dates, so that fewer upcasters throw.
                _ => vec![json!("2001-02-03T04:05:06Z"), json!("12")],
            };
        }
        let first = values.remove(0);
        if !is_constant {
            self.variations.insert(path.to_owned(), values);
        }
        first
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schemas::{lost_field, misfit};

    fn order(line: Value) -> Value {
        json!({"type": "object", "properties": {"lines": {"type": "array", "items": {"type": "object", "properties": line}}}})
    }

    #[test]
    fn a_nested_field_is_listed_made_up_and_found() {
        let old = order(json!({"fee": {"type": "integer"}, "sku": {"type": "integer"}}));
        let new = order(json!({"sku": {"type": "string"}}));
        assert_eq!(removed(&old, &new), ["/lines/*/fee"]);
        assert!(removed(&old, &json!({"type": "object"})).is_empty());

        let data = Example::of(&old).data;
        assert_eq!(misfit(&old, &data), None);
        assert!(is_set(&data, "/lines/*/fee") && !is_set(&data, "/lines/*/tip"));
        let [with, without] = with_and_without("/lines/*/fee");
        assert_eq!(
            lost_field(&with, &without, &data).as_deref(),
            Some("/lines/0/fee")
        );
        assert_eq!(
            lost_field(&with, &without, &json!({"lines": [{"sku": 1}]})),
            None
        );
    }
}
