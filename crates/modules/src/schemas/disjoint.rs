//! Decides whether no value matches both of two JSON Schemas. It may deny a true answer.

use serde_json::Value;

use super::{has_type, listed, referred, texts};

/// How many references and unions are followed.
const MAX_DEPTH: usize = 6;

/// A schema, with the one at which its references start.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rooted<'a> {
    pub(super) root: &'a Value,
    pub(super) schema: &'a Value,
}

impl<'a> Rooted<'a> {
    fn at(self, schema: &'a Value) -> Self {
        Self { schema, ..self }
    }

    fn field(self, name: &str) -> &'a Value {
        let field = &self.schema["properties"][name];
        referred(self.root, field).unwrap_or(field)
    }
}

/// Whether two schemas differ in type, in listed values or in a tag. `may_step` limits the work.
pub(super) fn are_disjoint<'a>(
    one: Rooted<'a>,
    other: Rooted<'a>,
    depth: usize,
    may_step: &mut dyn FnMut() -> bool,
) -> bool {
    if depth > MAX_DEPTH || !may_step() {
        return false;
    }
    let orders = [(one, other), (other, one)];
    if orders
        .iter()
        .any(|&(a, b)| excludes_values(a.schema, b.schema) || excludes_tag(a, b))
    {
        return true;
    }
    for (a, b) in orders {
        let mut is_apart = |part: &'a Value| are_disjoint(a.at(part), b, depth + 1, &mut *may_step);
        if referred(a.root, a.schema).is_some_and(&mut is_apart) {
            return true;
        }
        for keyword in ["anyOf", "oneOf"] {
            if let Some(members) = a.schema[keyword].as_array()
                && members.iter().all(&mut is_apart)
            {
                return true;
            }
        }
    }
    false
}

/// The types that a schema names. Integers count as numbers.
fn kinds(schema: &Value) -> Vec<&str> {
    let names = texts(&[schema], "type").into_iter();
    names
        .map(|it| if it == "integer" { "number" } else { it })
        .collect()
}

/// Whether `other` allows none of the listed values of `one`, or none of its types.
fn excludes_values(one: &Value, other: &Value) -> bool {
    let (own, allowed) = (kinds(one), kinds(other));
    // JSON Schema takes 1.0 for 1, also within an array or an object.
    let may_equal = |a: &Value, b: &Value| match (a, b) {
        (Value::Number(_), Value::Number(_)) => a.as_f64() == b.as_f64(),
        (Value::Array(_), Value::Array(_)) | (Value::Object(_), Value::Object(_)) => true,
        _ => a == b,
    };
    let allows = |value: &Value| {
        (allowed.is_empty() || allowed.iter().any(|it| has_type(value, it)))
            && listed(other).is_none_or(|all| all.iter().any(|it| may_equal(it, value)))
    };
    match listed(one) {
        Some(values) => !values.iter().any(allows),
        None => {
            !own.is_empty() && !allowed.is_empty() && !own.iter().any(|it| allowed.contains(it))
        }
    }
}

/// Whether `one` requires a field that `other` refuses, as the variants of a Rust enum do, or gives other values.
fn excludes_tag(one: Rooted<'_>, other: Rooted<'_>) -> bool {
    let is_closed = other.schema["additionalProperties"].as_bool() == Some(false)
        && other.schema.get("patternProperties").is_none();
    let is_tag = |name: &str| match other.field(name) {
        Value::Null => is_closed,
        field => excludes_values(one.field(name), field),
    };
    (kinds(one.schema) == ["object"] || kinds(other.schema) == ["object"])
        && texts(&[one.schema], "required").into_iter().any(is_tag)
}
