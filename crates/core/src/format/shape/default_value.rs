//! A field's recorded default, and whether new code has changed it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Shape;

/// A default this close to the present is assumed to be clock-derived, like "a year from today".
const CLOCK_RANGE_S: f64 = 400.0 * 86_400.0;
/// A float may change slightly in a `serde_json` round trip.
const FLOAT_TOLERANCE: f64 = 1e-13;

/// A field's default in this binary.
#[derive(Debug, Clone)]
pub struct FieldDefault {
    /// The path of the struct that contains the field, in every spelling that serde aliases allow.
    pub(super) parents: Vec<String>,
    /// The field's path, in every alias spelling.
    pub(crate) paths: Vec<String>,
    pub(crate) shape: Shape,
    pub(crate) value: DefaultValue,
    /// Whether serialization omits the field at its default.
    pub(super) is_omitted: bool,
}

impl FieldDefault {
    /// Whether stored events may lack the field, and so depend on this default. `stored` lists the field paths in the
    /// layout of those events.
    pub(crate) fn is_needed(&self, stored: &BTreeSet<String>) -> bool {
        let has = |paths: &[String]| paths.iter().any(|path| stored.contains(path));
        has(&self.parents) && (self.is_omitted || !has(&self.paths))
    }
}

/// The field defaults found in a JSON Schema, by field path.
pub(super) type Described = BTreeMap<String, FieldDefault>;

/// What is known about a field's default. Stored in the catalog: never rename a variant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DefaultValue {
    Value(Value),
    /// `skip_serializing_if` omits the default, so its value is unknown.
    Hidden,
    /// The default differs between calls.
    Unstable,
    /// The field is required.
    Missing,
}

impl fmt::Display for DefaultValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Value(value) => value.fmt(f),
            Self::Hidden => f.write_str("a value that `skip_serializing_if` omits"),
            Self::Unstable => f.write_str("different at each call"),
            Self::Missing => f.write_str("missing"),
        }
    }
}

impl DefaultValue {
    /// Returns this default if it is stable, meaning that the same binary would produce it again after a restart.
    pub(crate) fn stable(&self) -> Option<Self> {
        match self {
            Self::Value(value) if is_recent_time(value) => None,
            Self::Value(_) | Self::Hidden => Some(self.clone()),
            Self::Unstable | Self::Missing => None,
        }
    }

    /// Merges `self`, the default recorded in the catalog, with `declared`, the default in this binary. Returns
    /// `None` if they conflict.
    pub(crate) fn merged(&self, declared: &Self, shape: &Shape) -> Option<Self> {
        match (self, declared) {
            (Self::Unstable | Self::Missing, _) => declared.stable().or(Some(Self::Unstable)),
            (_, Self::Unstable | Self::Missing) => None,
            (_, Self::Hidden) => Some(self.clone()),
            (Self::Hidden, Self::Value(value)) => {
                let empty = ["null", "false", "0", "0.0", "\"\"", "[]", "{}"];
                empty
                    .contains(&&*value.to_string())
                    .then(|| declared.clone())
            }
            (Self::Value(recorded), Self::Value(value)) => {
                let mut recorded = recorded.clone();
                merge(&mut recorded, value, shape).then_some(Self::Value(recorded))
            }
        }
    }
}

/// Adds the new fields of `declared` to `recorded`. Returns whether the two are otherwise equal, allowing for aliases.
fn merge(recorded: &mut Value, declared: &Value, shape: &Shape) -> bool {
    let shape = shape.unrestricted();
    let members = match shape {
        Shape::Option(inner) => return merge(recorded, declared, inner),
        Shape::Struct(members) | Shape::Enum(members) | Shape::Tagged(members) => &members[..],
        _ => &[],
    };
    let member = |name: &String| members.iter().find(|it| it.names.contains(name));
    let is_same =
        |a: &String, b: &String| a == b || member(a).is_some_and(|it| it.names.contains(b));
    let item = |index: usize| match shape {
        Shape::List(inner) | Shape::Map(_, inner) => &**inner,
        Shape::Tuple(elements) => elements.get(index).unwrap_or(&Shape::Any),
        // Keep the enum's shape, to resolve its tag's aliases.
        Shape::Tagged(_) => shape,
        _ => &Shape::Any,
    };
    match (recorded, declared) {
        (Value::String(old), Value::String(new)) => is_same(old, new),
        (Value::Number(old), Value::Number(new)) if old.is_f64() || new.is_f64() => {
            let pair = old.as_f64().zip(new.as_f64());
            pair.is_some_and(|(old, new)| (old - new).abs() <= old.abs() * FLOAT_TOLERANCE)
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            let mut pairs = old.iter_mut().zip(new).enumerate();
            pairs.all(|(index, (old, new))| merge(old, new, item(index)))
        }
        (Value::Object(old), Value::Object(new)) => {
            let is_struct = match shape {
                Shape::Struct(_) => true,
                Shape::Map(..) | Shape::Enum(_) => false,
                _ => old.keys().any(|name| new.contains_key(name)),
            };
            (is_struct || old.len() == new.len())
                && new.iter().all(|(name, new)| {
                    let Some((_, old)) = old.iter_mut().find(|(key, _)| is_same(key, name)) else {
                        old.insert(name.clone(), new.clone());
                        return is_struct;
                    };
                    merge(old, new, member(name).map_or(item(0), |it| &it.shape))
                })
        }
        (old, new) => old == new,
    }
}

/// Whether the value holds a date or Unix time near the present. Detects clock-derived defaults that change too slowly
/// for repeated evaluation to notice.
fn is_recent_time(value: &Value) -> bool {
    let seconds = |time: Timestamp| time.as_duration().as_secs_f64();
    let is_recent = |time_s: f64| (time_s - seconds(Timestamp::now())).abs() < CLOCK_RANGE_S;
    match value {
        Value::Number(number) => (number.as_f64()).is_some_and(|time| {
            [1.0, 1e3, 1e6, 1e9]
                .iter()
                .any(|unit| is_recent(time / unit))
        }),
        Value::String(text) => (text.get(..10))
            .and_then(|date| date.parse::<Date>().ok()?.to_zoned(TimeZone::UTC).ok())
            .is_some_and(|date| is_recent(seconds(date.timestamp()))),
        Value::Array(items) => items.iter().any(is_recent_time),
        Value::Object(fields) => fields.values().any(is_recent_time),
        Value::Null | Value::Bool(_) => false,
    }
}
