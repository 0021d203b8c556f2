//! Compares the JSON Schemas of events with each other and with data, by their fields and types. Constraints such as
//! `maxLength` are ignored, because a module may tighten them even though older stored events violate them.

mod disjoint;
pub(crate) mod fields;
pub(crate) mod fit;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// The maximum depth of properties and references, which bounds recursive schemas.
const MAX_DEPTH: usize = 12;

/// Describes the first difference between the two schemas in a `required` or `type` keyword.
pub(super) fn difference(old: &Value, new: &Value) -> Option<String> {
    compare([old, new], [old, new], "", 0, true)
}

/// Whether each [`difference`] is a field that only `new` requires.
pub(super) fn only_requires_more(old: &Value, new: &Value) -> bool {
    compare([old, new], [old, new], "", 0, false).is_none()
}

/// Describes the first difference at or below `path`, among the fields that both `schemas` have. A `$ref` is resolved
/// against the corresponding entry of `roots`.
fn compare(
    roots: [&Value; 2],
    schemas: [&Value; 2],
    path: &str,
    depth: usize,
    counts_required: bool,
) -> Option<String> {
    let [old, new] = [0, 1].map(|side| alternatives(roots[side], schemas[side], depth));
    changed_shape(&old, &new, path, counts_required).or_else(|| {
        let new = children(&new);
        children(&old).into_iter().find_map(|(name, old)| {
            let path = format!("{path}/{name}");
            compare(
                roots,
                [old, new.get(name)?],
                &path,
                depth + 1,
                counts_required,
            )
        })
    })
}

fn changed_shape(
    old: &[&Value],
    new: &[&Value],
    path: &str,
    counts_required: bool,
) -> Option<String> {
    let [old_types, new_types] = [old, new].map(|it| texts(it, "type"));
    if old_types != new_types && !path.is_empty() {
        let show = |types: BTreeSet<&str>| match types.is_empty() {
            true => "any".to_owned(),
            false => Vec::from_iter(types).join(" or "),
        };
        return Some(format!(
            "the type of `{path}` has changed from {} to {}",
            show(old_types),
            show(new_types)
        ));
    }
    let [old_required, new_required] = [old, new].map(|it| texts(it, "required"));
    let mut fields = new_required.symmetric_difference(&old_required);
    let field = fields.find(|it| counts_required || old_required.contains(*it))?;
    Some(match new_required.contains(field) {
        true => format!("`{path}/{field}` is now required"),
        false => format!("`{path}/{field}` is no longer required"),
    })
}

/// Whether `new` keeps every field and listed value of `old`, and adds only optional fields, values or union members.
pub(super) fn widens(old: &Value, new: &Value) -> bool {
    old == new || widens_at([old, new], [old, new], 0)
}

fn widens_at(roots: [&Value; 2], schemas: [&Value; 2], depth: usize) -> bool {
    let [old, new] = [0, 1].map(|side| alternatives(roots[side], schemas[side], depth));
    let keeps = |old: &Value, new: &Value| {
        let inner: BTreeMap<_, _> = inner_schemas(new).collect();
        texts(&[old], "type").is_subset(&texts(&[new], "type"))
            && texts(&[old], "required") == texts(&[new], "required")
            && keeps_values(old, new)
            && keeps_values(&old["propertyNames"], &new["propertyNames"])
            && inner_schemas(old).all(|(at, old)| {
                inner
                    .get(&at)
                    .is_some_and(|new| widens_at(roots, [old, new], depth + 1))
            })
    };
    // Require the same number of `allOf` members, because an extra one narrows the schema. An extra
    // `anyOf` or `oneOf` member widens it.
    let conditions = |all: &[&Value]| {
        all.iter()
            .filter_map(|it| it["allOf"].as_array())
            .flatten()
            .count()
    };
    let is_wrapper = |it: &Value| {
        ["type", "properties", "required", "const", "enum"]
            .iter()
            .all(|key| it.get(key).is_none())
    };
    conditions(&old) == conditions(&new)
        && texts(&old, "type").is_empty() == texts(&new, "type").is_empty()
        && old
            .iter()
            .all(|old| is_wrapper(old) || new.iter().any(|new| keeps(old, new)))
}

/// The values of a schema's `enum` or `const`.
fn listed(schema: &Value) -> Option<&[Value]> {
    let values = schema["enum"].as_array().map(Vec::as_slice);
    values.or_else(|| schema.get("const").map(std::slice::from_ref))
}

/// Whether a schema that lists no values allows `value` by itself, and not through its [`alternatives`].
fn allows_unlisted(schema: &Value, value: &Value) -> bool {
    let types = texts(&[schema], "type");
    (["anyOf", "oneOf", "allOf", "$ref"].iter()).all(|key| schema.get(key).is_none())
        && (types.is_empty() || types.iter().any(|it| has_type(value, it)))
}

fn keeps_values(old: &Value, new: &Value) -> bool {
    match (listed(old), listed(new)) {
        (Some(old), Some(new)) => old.iter().all(|it| new.contains(it)),
        (Some(old), None) => old.iter().all(|it| allows_unlisted(new, it)),
        (None, new) => new.is_none(),
    }
}

/// The subschemas, keyed by keyword and by property name or index.
fn inner_schemas(schema: &Value) -> impl Iterator<Item = ((&str, String), &Value)> {
    let named = ["properties", "patternProperties"]
        .into_iter()
        .flat_map(|keyword| {
            (schema[keyword].as_object().into_iter().flatten())
                .map(move |(name, it)| ((keyword, name.clone()), it))
        });
    let tuple = schema["prefixItems"]
        .as_array()
        .into_iter()
        .flatten()
        .enumerate();
    let rest = ["items", "additionalProperties"]
        .map(|keyword| ((keyword, String::new()), &schema[keyword]));
    named
        .chain(tuple.map(|(at, it)| (("prefixItems", at.to_string()), it)))
        .chain(rest.into_iter().filter(|(_, it)| is_non_empty(it)))
}

fn is_non_empty(schema: &Value) -> bool {
    schema.as_object().is_some_and(|it| !it.is_empty())
}

/// The first field of `data` that `old` describes and `new` does not.
pub(super) fn lost_field(old: &Value, new: &Value, data: &Value) -> Option<String> {
    let is_lost = |[_, new]: &[Vec<&Value>; 2], _: &Value| new.is_empty().then_some(());
    find_in([old, new], &[vec![old], vec![new]], data, &is_lost).map(|(path, ())| path)
}

/// The path of the first value or key in `data` that `old` lists and `new` no longer allows, with that value.
pub(super) fn lost_value<'a>(
    old: &'a Value,
    new: &'a Value,
    data: &Value,
) -> Option<(String, Value)> {
    let roots = [old, new];
    let members = |schemas: &[Vec<&'a Value>; 2]| {
        [0, 1].map(|side| {
            Vec::from_iter(
                schemas[side]
                    .iter()
                    .flat_map(|it| alternatives(roots[side], it, 0)),
            )
        })
    };
    let is_lost = |[old, new]: &[Vec<&Value>; 2], value: &Value| {
        let allows = |schema: &&Value| match listed(schema) {
            Some(values) => values.contains(value),
            None => allows_unlisted(schema, value),
        };
        old.iter()
            .filter_map(|it| listed(it))
            .any(|it| it.contains(value))
            && new.iter().any(|it| listed(it).is_some())
            && !new.iter().any(allows)
    };
    find_in(roots, &[vec![old], vec![new]], data, &|schemas, value| {
        let own = members(schemas);
        let Value::Object(entries) = value else {
            return is_lost(&own, value).then(|| value.clone());
        };
        let names =
            own.map(|all| Vec::from_iter(all.iter().filter_map(|it| it.get("propertyNames"))));
        let names = members(&names);
        entries
            .keys()
            .map(|it| Value::from(&**it))
            .find(|it| is_lost(&names, it))
    })
}

/// Searches `data` and its parts that the old schema describes. `test` gets each with its old and new schemas. Returns
/// the first result with its path.
fn find_in<'a, T>(
    roots: [&'a Value; 2],
    schemas: &[Vec<&'a Value>; 2],
    data: &Value,
    test: &impl Fn(&[Vec<&'a Value>; 2], &Value) -> Option<T>,
) -> Option<(String, T)> {
    if let Some(found) = test(schemas, data) {
        return Some((String::new(), found));
    }
    let (own, parts): (_, Vec<(String, &Value)>) = match data {
        Value::Object(fields) => (
            "properties",
            fields.iter().map(|(name, it)| (name.clone(), it)).collect(),
        ),
        Value::Array(items) => (
            "prefixItems",
            (0_usize..).map(|at| at.to_string()).zip(items).collect(),
        ),
        _ => return None,
    };
    let inner = [0, 1].map(|side| {
        let members = schemas[side]
            .iter()
            .flat_map(|it| alternatives(roots[side], it, 0));
        Vec::from_iter(
            members
                .filter(|it| has_tag(it, data))
                .flat_map(inner_schemas),
        )
    });
    parts.into_iter().find_map(|(name, value)| {
        let is_named = |(keyword, at): &(&str, String)| *keyword == own && *at == name;
        let is_any =
            |(keyword, _): &(&str, String)| !["properties", "prefixItems"].contains(keyword);
        let schemas = inner.each_ref().map(|all| {
            Vec::from_iter(
                all.iter()
                    .filter(|(at, _)| is_named(at) || is_any(at))
                    .map(|(_, it)| *it),
            )
        });
        if schemas[0].is_empty() {
            return None;
        }
        let (rest, found) = find_in(roots, &schemas, value, test)?;
        Some((format!("/{name}{rest}"), found))
    })
}

/// Describes the first field that is required but missing from `data`, or that has the wrong type.
pub(super) fn misfit(schema: &Value, data: &Value) -> Option<String> {
    misfit_at(schema, schema, data, "", 0)
}

fn misfit_at(
    root: &Value,
    schema: &Value,
    data: &Value,
    path: &str,
    depth: usize,
) -> Option<String> {
    if depth > MAX_DEPTH {
        return None;
    }
    let types = texts(&[schema], "type");
    if !types.is_empty() && !types.iter().any(|it| has_type(data, it)) {
        return Some(format!("`{path}` has the wrong type"));
    }
    let is_missing = |field: &&str| data.is_object() && data.get(field).is_none();
    if let Some(field) = texts(&[schema], "required").into_iter().find(is_missing) {
        return Some(format!("`{path}/{field}` is missing"));
    }
    let against = |other: &Value| misfit_at(root, other, data, path, depth + 2);
    let members = |keyword: &str| schema[keyword].as_array();
    let fits_none = |union: &Vec<Value>| {
        let is_known = union.iter().any(|it| has_tag(it, data));
        union
            .iter()
            .filter(|it| !is_known || has_tag(it, data))
            .all(|it| against(it).is_some())
    };
    if ["anyOf", "oneOf"]
        .into_iter()
        .filter_map(members)
        .any(fits_none)
    {
        return Some(format!(
            "`{path}` matches none of the schemas in its `anyOf` or `oneOf`"
        ));
    }
    let mut also = referred(root, schema)
        .into_iter()
        .chain(members("allOf").into_iter().flatten());
    let within = |schema: &Value, data: &Value, name: &str| {
        misfit_at(root, schema, data, &format!("{path}/{name}"), depth + 1)
    };
    also.find_map(against).or_else(|| match data {
        Value::Object(fields) => {
            let others = schema
                .get("additionalProperties")
                .filter(|_| schema.get("patternProperties").is_none());
            (fields.iter())
                .find_map(|(name, it)| within(schema["properties"].get(name).or(others)?, it, name))
        }
        Value::Array(items) => {
            let prefix = members("prefixItems").map_or(0, Vec::len);
            (items.iter().enumerate().skip(prefix))
                .find_map(|(index, it)| within(schema.get("items")?, it, &index.to_string()))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => None,
    })
}

/// Whether `data` could belong to this member of a tagged union: none of its fields contradicts a `const` property of
/// `member`.
fn has_tag(member: &Value, data: &Value) -> bool {
    let mut properties = member["properties"].as_object().into_iter().flatten();
    properties.all(|(name, it)| {
        it.get("const")
            .zip(data.get(name))
            .is_none_or(|(tag, value)| tag == value)
    })
}

fn has_type(data: &Value, name: &str) -> bool {
    match data {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || (name == "integer" && !number.is_f64()),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}

fn referred<'a>(root: &'a Value, schema: &Value) -> Option<&'a Value> {
    root.pointer(schema["$ref"].as_str()?.strip_prefix('#')?)
}

/// Returns `schema` and, recursively, its `$ref` target and the members of its `anyOf`, `oneOf` and `allOf`.
fn alternatives<'a>(root: &'a Value, schema: &'a Value, depth: usize) -> Vec<&'a Value> {
    if depth > MAX_DEPTH {
        return Vec::new();
    }
    let members = ["anyOf", "oneOf", "allOf"]
        .into_iter()
        .filter_map(|key| schema[key].as_array());
    let inner = referred(root, schema).into_iter().chain(members.flatten());
    // Each expansion counts as three levels towards `MAX_DEPTH`. Otherwise large recursive unions would
    // take too long.
    let inner = inner.flat_map(|it| alternatives(root, it, depth + 3));
    std::iter::once(schema).chain(inner).collect()
}

/// The values of a keyword that holds a string or string array.
fn texts<'a>(schemas: &[&'a Value], keyword: &str) -> BTreeSet<&'a str> {
    let values = schemas.iter().flat_map(|schema| match &schema[keyword] {
        Value::Array(items) => items.as_slice(),
        one => std::slice::from_ref(one),
    });
    values.filter_map(Value::as_str).collect()
}

/// Maps each property name in `schemas` to its schema, and `*` to the schema of an array's items.
fn children<'a>(schemas: &[&'a Value]) -> BTreeMap<&'a str, &'a Value> {
    let mut children = BTreeMap::new();
    for schema in schemas.iter().rev() {
        let properties = schema["properties"].as_object().into_iter().flatten();
        children.extend(properties.map(|(name, it)| (name.as_str(), it)));
        children.extend(schema.get("items").map(|items| ("*", items)));
    }
    children
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_required_and_types_count_however_deep_they_stand() {
        let of = |item: Value| json!({"type": "object", "properties": {"a": {"type": "array", "items": item}}});
        let object = |required: &[&str], kind: &str| json!({"type": "object", "required": required, "properties": {"b": {"type": kind}}});
        let old = of(object(&["b"], "string"));
        let mut referring = of(json!({"$ref": "#/$defs/x"}));
        referring["$defs"] = json!({"x": object(&["b"], "string")});
        let mut wider = old.clone();
        wider["properties"]["optional"] = json!({"type": "string", "maxLength": 3});
        for (new, expected) in [
            (referring, None),
            (wider, None),
            (
                of(object(&[], "string")),
                Some("`/a/*/b` is no longer required"),
            ),
            (
                of(object(&["b", "c"], "string")),
                Some("`/a/*/c` is now required"),
            ),
            (
                of(object(&["b"], "integer")),
                Some("the type of `/a/*/b` has changed from string to integer"),
            ),
        ] {
            assert_eq!(difference(&old, &new).as_deref(), expected, "{new}");
        }
        let tree =
            json!({"type": "object", "properties": {"l": {"$ref": "#"}, "r": {"$ref": "#"}}});
        assert_eq!(difference(&tree, &tree), None);
    }

    #[test]
    fn a_field_is_lost_only_for_the_member_of_a_union_that_had_it() {
        let member = |tag: &str, field: &str| json!({"type": "object", "required": ["by"], "properties": {"by": {"const": tag}, field: {"type": "string"}}});
        let record = |members: &[Value]| json!({"type": "object", "additionalProperties": {"oneOf": members}});
        let old = record(&[member("card", "note"), member("cash", "note")]);
        let wider = record(&[
            member("bank", "iban"),
            member("card", "note"),
            member("cash", "note"),
        ]);
        let renamed = record(&[member("card", "memo"), member("cash", "note")]);
        assert!(widens(&old, &wider) && !widens(&wider, &old) && !widens(&old, &renamed));
        for (data, lost) in [
            (json!({"a": {"by": "card", "note": "x"}}), Some("/a/note")),
            (json!({"a": {"by": "cash", "note": "x"}}), None),
            (json!({"a": {"by": "card", "undeclared": "x"}}), None),
        ] {
            assert_eq!(lost_field(&old, &renamed, &data).as_deref(), lost, "{data}");
            assert_eq!(lost_field(&old, &wider, &data), None, "{data}");
        }
    }

    #[test]
    fn data_must_have_the_required_fields_and_types_of_one_alternative() {
        let schema = json!({"type": "object", "required": ["a"], "$defs": {"n": {"type": "number"}}, "properties": {
            "a": {"type": "array", "items": {"anyOf": [
                {"$ref": "#/$defs/n"},
                {"type": "object", "required": ["b"], "properties": {"b": {"type": ["integer", "null"], "maximum": 1}}},
            ]}},
        }});
        for (data, expected) in [
            (
                json!({"a": [1, 0.5, {"b": 7}, {"b": null}], "other": 1}),
                None,
            ),
            (json!({}), Some("`/a` is missing")),
            (json!({"a": "x"}), Some("`/a` has the wrong type")),
            (
                json!({"a": [1, {"b": 0.5}]}),
                Some("`/a/1` matches none of the schemas in its `anyOf` or `oneOf`"),
            ),
        ] {
            assert_eq!(misfit(&schema, &data).as_deref(), expected, "{data}");
        }
        assert_eq!(misfit(&json!({"allOf": [{"$ref": "#"}]}), &json!({})), None);
    }
}
