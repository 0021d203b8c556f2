//! Checks the values that an application's own code makes, for what their Rust types do not guarantee: the constraints
//! in their JSON Schemas, and that JSON can hold them. What a type needs is found out once, and most need nothing.

pub mod validator;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use self::validator::Validator;
use super::per_type;
use crate::format::shape::{Shape, trace};
use crate::format::{finite, variant};

/// The formats that an attribute declares. The others describe a Rust type, such as `Timestamp`.
const DECLARED_FORMATS: [&str; 5] = ["email", "uri", "ip", "ipv4", "ipv6"];

/// The name of a type's schema as a whole, as opposed to that of a variant.
const WHOLE: &str = "";

/// What is wrong with a value. It does not quote the value, which the caller may not be allowed to see.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    #[error("violates its schema's `{keyword}` at `{pointer}`")]
    Constraint {
        keyword: &'static str,
        /// The URL of the subschema that has the keyword.
        schema: String,
        pointer: String,
    },
    #[error("cannot be written as JSON: {0}")]
    NotFinite(String),
    #[error("cannot be written as JSON: {0}")]
    Unwritable(String),
}

impl Violation {
    /// The broken rule, without the place. An item that has moved within its list breaks the same one.
    fn rule(&self) -> (&str, &str) {
        match self {
            Self::Constraint {
                keyword, schema, ..
            } => (*keyword, schema.as_str()),
            Self::NotFinite(_) => ("finite", ""),
            Self::Unwritable(_) => ("writable", ""),
        }
    }
}

/// What must be checked in the values of one type.
#[derive(Debug)]
pub struct Constraints {
    /// The schemas that have a constraint: those of an enum's variants by name, or else [`WHOLE`].
    validator: Option<Validator>,
    has_float: bool,
    /// Whether a map has keys that JSON may be unable to hold.
    has_compound_key: bool,
}

impl Constraints {
    pub fn of<T: DeserializeOwned + JsonSchema + 'static>() -> &'static Self {
        per_type::cached::<T, _>(|| {
            let generator = SchemaSettings::draft2020_12().for_serialize();
            let root = generator.into_generator().into_root_schema_for::<T>();
            let root = root.to_value();
            let shape = &trace::cached::<T>().shape;
            let mut parts: Vec<_> = match (shape, root["oneOf"].as_array()) {
                (Shape::Enum(_), Some(variants)) => variants.iter().filter_map(named).collect(),
                _ => vec![(WHOLE.to_owned(), serde_json::json!({"$ref": "#"}))],
            };
            parts.retain(|(_, schema)| reaches(&root, schema, is_constrained));
            Self {
                has_float: shape.contains(|it| matches!(it, Shape::F32 | Shape::F64))
                    || reaches(&root, &root, is_float),
                has_compound_key: shape.contains(has_compound_key),
                validator: Validator::of_parts(root, parts),
            }
        })
    }

    /// Checks an event, a command or a transaction against its schema.
    pub fn check<T: Serialize>(&self, value: &T) -> Result<(), Violation> {
        let mut violations = self.of_schema(value).unwrap_or_default();
        violations.pop().map_or(Ok(()), Err)
    }

    /// Whether [`Self::check_change`] can fail.
    pub fn restrict_states(&self) -> bool {
        self.validator.is_some() || self.has_float || self.has_compound_key
    }

    /// Checks that a state breaks no rule more often than it did before a command. What was wrong already, by default
    /// or under earlier code, must not block the aggregate.
    pub fn check_change<S: Serialize>(&self, before: &S, after: &S) -> Result<(), Violation> {
        let violations = self.of_state(after);
        if violations.is_empty() {
            return Ok(());
        }
        let earlier = self.of_state(before);
        let mut excused: BTreeMap<_, usize> = BTreeMap::new();
        for violation in &earlier {
            *excused.entry(violation.rule()).or_default() += 1;
        }
        for violation in &violations {
            let count = excused.entry(violation.rule()).or_default();
            *count = count.checked_sub(1).ok_or_else(|| violation.clone())?;
        }
        Ok(())
    }

    fn of_state<S: Serialize>(&self, state: &S) -> Vec<Violation> {
        let written = match self.has_compound_key {
            true => serde_json::to_writer(std::io::sink(), state),
            false => Ok(()),
        };
        let mut violations = (written.and_then(|()| self.of_schema(state)))
            .unwrap_or_else(|error| vec![Violation::Unwritable(error.to_string())]);
        if self.has_float
            && let Err(error) = finite::check(state)
        {
            violations.push(Violation::NotFinite(error.to_string()));
        }
        violations
    }

    fn of_schema<T: Serialize>(&self, value: &T) -> serde_json::Result<Vec<Violation>> {
        let Some(validator) = &self.validator else {
            return Ok(Vec::new());
        };
        let mut names = variant::variant_name(value).into_iter().chain([WHOLE]);
        let Some(name) = names.find(|it| validator.has(it)) else {
            return Ok(Vec::new());
        };
        // `to_value` would refuse a large `u128`, and widen an `f32` of 0.1 beyond a maximum of 0.1.
        let json = serde_json::from_slice::<Value>(&serde_json::to_vec(value)?);
        Ok(json.map_or_else(|_| Vec::new(), |json| validator.violations(name, &json)))
    }
}

/// The schema of an externally tagged variant that has fields, with its name.
fn named(variant: &Value) -> Option<(String, Value)> {
    let name = variant["properties"].as_object()?.keys().next()?;
    Some((name.clone(), variant.clone()))
}

/// Whether `is_wanted` holds for `schema`, or for an object that it contains or refers to.
fn reaches(root: &Value, schema: &Value, is_wanted: fn(&Map<String, Value>) -> bool) -> bool {
    let (mut open, mut followed) = (vec![schema], Vec::new());
    while let Some(value) = open.pop() {
        match value {
            Value::Object(object) if is_wanted(object) => return true,
            Value::Object(object) => open.extend(object.values()),
            Value::Array(items) => open.extend(items),
            _ => {}
        }
        if let Some(reference) = value["$ref"].as_str()
            && !followed.contains(&reference)
        {
            followed.push(reference);
            // A name with escapes is not found, and then the whole document counts.
            let target = root.pointer(reference.trim_start_matches('#'));
            open.push(target.unwrap_or(root));
        }
    }
    false
}

fn is_constrained(schema: &Map<String, Value>) -> bool {
    let format = schema.get("format").and_then(Value::as_str);
    let of_type: &[i64] = match format.unwrap_or_default() {
        "int8" => &[-128, 127],
        "uint8" => &[0, 255],
        "int16" => &[-32_768, 32_767],
        "uint16" => &[0, 65_535],
        unsigned if unsigned.starts_with("uint") => &[0],
        _ => &[],
    };
    schema.iter().any(|(keyword, argument)| {
        let is_bound = |index: usize| of_type.get(index).is_some_and(|it| *argument == *it);
        // An object is the schema of a field that is named like a keyword.
        !argument.is_object()
            && match keyword.as_str() {
                "minimum" => !is_bound(0),
                "maximum" => !is_bound(1),
                "minItems" | "maxItems" => !schema.contains_key("prefixItems"),
                "format" => DECLARED_FORMATS.iter().any(|it| *argument == *it),
                "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf" | "minLength"
                | "maxLength" | "minProperties" | "maxProperties" | "pattern" => true,
                _ => false,
            }
    })
}

/// Sees the floats within `flatten` and tagged enums, which have no shape.
fn is_float(schema: &Map<String, Value>) -> bool {
    let format = schema.get("format").and_then(Value::as_str);
    matches!(format, Some("float" | "double"))
}

fn has_compound_key(shape: &Shape) -> bool {
    let is_compound = |part: &Shape| {
        use Shape::{Any, List, Map, Option, Struct, Tagged, Tuple};
        matches!(
            part,
            Any | Option(_) | List(_) | Map(..) | Tuple(_) | Struct(_) | Tagged(_)
        )
    };
    matches!(shape, Shape::Map(key, _) if key.contains(is_compound))
}
