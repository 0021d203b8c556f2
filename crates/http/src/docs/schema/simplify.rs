//! Rewrites a derived JSON Schema into the subset that client generators translate correctly.
//!
//! Invariant: the result accepts every value that the derived schema accepts. `/v1/types` has the exact schemas.

use serde_json::{Map, Value, json};

use super::{Definitions, target};

type Keywords = Map<String, Value>;

/// Simplifies a schema that will become a component. A `$ref` at its root is replaced by the definition.
pub(crate) fn simplified(schema: &Value, definitions: &Definitions<'_>) -> Value {
    let mut schema = schema.clone();
    simplify(&mut schema, true, definitions, &mut Vec::new());
    schema
}

/// The direct subschemas, each with a label. Boolean `additionalProperties` are left out.
pub(crate) fn subschemas(schema: &mut Value) -> Vec<(String, &mut Value)> {
    let mut found = Vec::new();
    for (keyword, value) in schema.as_object_mut().into_iter().flatten() {
        match (keyword.as_str(), value) {
            ("properties" | "patternProperties", Value::Object(members)) => {
                found.extend(members.iter_mut().map(|(name, one)| (name.clone(), one)));
            }
            ("oneOf" | "anyOf" | "allOf" | "prefixItems", Value::Array(all)) => {
                for (at, one) in all.iter_mut().enumerate() {
                    let label = variant_name(one).map_or_else(|| at.to_string(), str::to_owned);
                    found.push((label, one));
                }
            }
            ("items" | "contains", one) => found.push(("item".to_owned(), one)),
            (
                "additionalProperties"
                | "unevaluatedProperties"
                | "propertyNames"
                | "not"
                | "if"
                | "then"
                | "else",
                one @ Value::Object(_),
            ) => found.push(("value".to_owned(), one)),
            _ => {}
        }
    }
    found
}

/// The name of the enum variant that `schema` describes: the value of a `const` property, or else the name of
/// its only property.
fn variant_name(schema: &Value) -> Option<&str> {
    let members = schema["properties"].as_object()?;
    let tag = members.values().find_map(|one| one["const"].as_str());
    let only = members.keys().next().filter(|_| members.len() == 1);
    tag.or(only.map(String::as_str))
}

/// `inlined` is the stack of definitions being inlined, so that none is inlined into itself.
fn simplify(
    schema: &mut Value,
    is_root: bool,
    definitions: &Definitions<'_>,
    inlined: &mut Vec<String>,
) {
    // `serde_json::Value` derives the schema `true`, which client generators reject.
    if let Value::Bool(accepts) = *schema {
        *schema = if accepts {
            json!({})
        } else {
            json!({"not": {}})
        };
    }
    let depth = inlined.len();
    // Inline the definition, because client generators ignore properties next to a `$ref`, such as the tag of a
    // newtype variant.
    while let Some(target) = target(schema)
        && let Some(keywords) = schema.as_object_mut()
        && (is_root || keywords.contains_key("properties"))
    {
        keywords.remove("$ref");
        if let Some(Value::Object(base)) = definitions.get(&target)
            && !inlined.contains(&target)
        {
            merge(keywords, base);
            inlined.push(target);
        }
    }
    if let Some(keywords) = schema.as_object_mut() {
        keywords.remove("$schema");
        keywords.remove("$defs");
        distribute_members(keywords);
        join_constants(keywords);
        simplify_map(keywords);
        move_annotations(keywords);
        let is_list = keywords.get("type").is_some_and(|name| name == "array");
        if is_list && !keywords.contains_key("prefixItems") {
            keywords.entry("items").or_insert(json!({}));
        }
    }
    for (_, child) in subschemas(schema) {
        simplify(child, false, definitions, inlined);
    }
    inlined.truncate(depth);
}

/// Copies missing properties and keywords from `other`.
fn merge(keywords: &mut Keywords, other: &Keywords) {
    for (keyword, theirs) in other {
        match (keyword.as_str(), keywords.get_mut(keyword), theirs) {
            ("properties", Some(Value::Object(ours)), Value::Object(theirs)) => {
                for (name, member) in theirs {
                    ours.entry(name).or_insert_with(|| member.clone());
                }
            }
            ("required", Some(Value::Array(ours)), Value::Array(theirs)) => {
                ours.retain(|name| !theirs.contains(name));
                ours.extend_from_slice(theirs);
            }
            (_, Some(_), _) => {}
            (_, None, _) => drop(keywords.insert(keyword.clone(), theirs.clone())),
        }
    }
}

/// For a struct with a flattened enum, moves the struct's properties into each alternative of the enum. Client
/// generators cannot handle `properties` next to `oneOf` or `anyOf`.
fn distribute_members(keywords: &mut Keywords) {
    if keywords.get("type").is_none_or(|name| name != "object") {
        return;
    }
    let take = |union| keywords.remove_entry(union);
    let Some((union, mut alternatives)) = ["oneOf", "anyOf"].into_iter().find_map(take) else {
        return;
    };
    let mut common = std::mem::take(keywords);
    for annotation in ["title", "description", "default", "examples"] {
        keywords.extend(common.remove_entry(annotation));
    }
    for alternative in alternatives.as_array_mut().into_iter().flatten() {
        if *alternative == true {
            *alternative = json!({});
        }
        if let Some(alternative) = alternative.as_object_mut() {
            merge(alternative, &common);
        }
    }
    keywords.insert(union, alternatives);
}

/// Merges the `const` alternatives of documented unit variants into one `enum`, and lists their descriptions.
/// Otherwise a generated Python client would accept only the first `const`.
fn join_constants(keywords: &mut Keywords) {
    let Some(Value::Array(alternatives)) = keywords.get_mut("oneOf") else {
        return;
    };
    let (mut names, mut notes) = (Vec::new(), Vec::new());
    alternatives.retain(|one| {
        if let Some(name) = one["const"].as_str() {
            names.push(Value::from(name));
            let text = one["description"].as_str();
            notes.extend(text.map(|text| format!("- `{name}`: {text}")));
        } else if let Some(more) = one["enum"].as_array().filter(|_| one["type"] == "string") {
            names.extend_from_slice(more);
        } else {
            return true;
        }
        false
    });
    if names.is_empty() {
        return;
    }
    if alternatives.is_empty() {
        keywords.remove("oneOf");
        keywords.insert("type".to_owned(), "string".into());
        keywords.insert("enum".to_owned(), names.into());
    } else {
        alternatives.insert(0, json!({"type": "string", "enum": names}));
    }
    if !notes.is_empty() {
        describe(keywords, &notes.join("\n"));
    }
}

/// Rewrites a map to use `additionalProperties`, the only form that client generators support. If the object also has
/// named properties, any value is allowed, because TypeScript would apply the map's value type to them too.
fn simplify_map(keywords: &mut Keywords) {
    const VALUES: &str = "additionalProperties";
    // `patternProperties` is derived for a map with numeric keys.
    if let Some(Value::Object(patterns)) = keywords.remove("patternProperties") {
        let closed = keywords.get(VALUES).is_some_and(|rest| *rest == false);
        let only = patterns.values().next();
        let only = only.filter(|_| closed && patterns.len() == 1);
        keywords.insert(VALUES.to_owned(), only.cloned().unwrap_or(true.into()));
    }
    // Named properties next to a value type are derived for a struct with a flattened map.
    if keywords.contains_key("properties") {
        let rest = keywords.get("unevaluatedProperties");
        let typed = keywords.get(VALUES).is_some_and(Value::is_object);
        if typed || rest.is_some_and(|rest| *rest != false) {
            keywords.remove("unevaluatedProperties");
            keywords.insert(VALUES.to_owned(), true.into());
        }
    }
}

/// Moves `title` and `default` into the description, because both trouble client generators. They name classes by
/// `title`, so names may clash. The TypeScript generator makes a field with a `default` required, and the Python
/// generator refuses a `default` that is an object.
fn move_annotations(keywords: &mut Keywords) {
    if let Some(title) = keywords.remove("title") {
        keywords.entry("description").or_insert(title);
    }
    if let Some(default) = keywords.remove("default").filter(|value| !value.is_null()) {
        describe(keywords, &format!("Default: `{default}`."));
    }
}

/// Appends a paragraph to the description.
fn describe(keywords: &mut Keywords, paragraph: &str) {
    let text = match keywords.get("description").and_then(Value::as_str) {
        Some(text) => format!("{text}\n\n{paragraph}"),
        None => paragraph.to_owned(),
    };
    keywords.insert("description".to_owned(), text.into());
}
