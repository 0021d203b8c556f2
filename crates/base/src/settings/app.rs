//! Section `[app]`: the application's own settings, whose keys and types only the program knows.
//!
//! Invariant: any value may be a secret, so none appears in a report, an error or `Debug`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;

use figment::error::Kind;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::check::Layer;
use super::declaration::{Setting, Type, join};
use super::environment::unquoted;
use super::error::ProblemKind;
use super::origin::Origin;
use super::schema::{HIDDEN, variable_of};
use super::tree::{Node, Tree};

#[cfg(test)]
mod tests;

const SECTION: &str = "app";
const VARIABLE_PREFIX: &str = "PHALANX__APP__";

/// `[app]` and the variables `PHALANX__APP__*`: the application's own settings.
///
/// Routes and tasks read them with `Client::settings`, and the handler of a
/// call gets them through `NodeBuilder::call_with`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct AppSettings(Map<String, Value>);

/// `[app]` does not match the requested type. The message names the key, never its value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{key}` {problem}")]
pub struct AppSettingsError {
    key: String,
    problem: String,
}

impl AppSettings {
    /// Deserializes the section. Environment values are parsed as numbers, booleans or lists where `T` requires.
    ///
    /// # Errors
    /// A key is missing or has another type, or `T` refuses it.
    pub fn get<T: DeserializeOwned>(&self) -> Result<T, AppSettingsError> {
        let mut values = Value::Object(self.0.clone());
        loop {
            let error = match figment::value::Value::serialize(&values) {
                Ok(converted) => match converted.deserialize::<T>() {
                    Ok(settings) => return Ok(settings),
                    Err(error) => error,
                },
                Err(error) => error,
            };
            retype(&mut values, &error)?;
        }
    }

    /// Sets a key, typically in a test. Dots separate nested sections.
    pub fn set(&mut self, key: &str, value: impl Into<Value>) {
        insert(&mut self.0, key, value.into());
    }
}

impl Setting for AppSettings {
    const TYPE: Type = Type::App;
}

impl fmt::Debug for AppSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

fn insert(section: &mut Map<String, Value>, key: &str, value: Value) {
    let Some((name, rest)) = key.split_once('.') else {
        section.insert(key.to_owned(), value);
        return;
    };
    let mut inner = match section.remove(name) {
        Some(Value::Object(inner)) => inner,
        _ => Map::new(),
    };
    insert(&mut inner, rest, value);
    section.insert(name.to_owned(), Value::Object(inner));
}

/// Tries to fix a deserialization error in `values`. If a string was found where another type was expected, reparses
/// that string as JSON or as a list. This is needed because environment variables are untyped: `12345` may be a number
/// or a password. Any other error is returned.
fn retype(values: &mut Value, error: &figment::Error) -> Result<(), AppSettingsError> {
    let found = error
        .path
        .iter()
        .try_fold(values, |value, name| match value {
            Value::Array(items) => items.get_mut(name.parse::<usize>().ok()?),
            other => other.get_mut(name.as_str()),
        });
    let Some(found) = found else {
        return Err(explain(error, None));
    };
    let text = found.as_str();
    let Some(text) = text.filter(|_| matches!(error.kind, Kind::InvalidType(..))) else {
        return Err(explain(error, Some(found)));
    };
    *found = serde_json::from_str(text).unwrap_or_else(|_| {
        // Not JSON, so parse it as a comma-separated list. Allow brackets: a shell turns `["a", "b"]` into `[a, b]`.
        let inner = text.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        let items = inner.unwrap_or(text).split(',').map(unquoted);
        items.filter(|item| !item.is_empty()).collect()
    });
    Ok(())
}

fn explain(error: &figment::Error, found: Option<&Value>) -> AppSettingsError {
    let path = error.path.iter();
    let mut key = path.fold(SECTION.to_owned(), |key, name| join(&key, name));
    let problem = match &error.kind {
        Kind::MissingField(name) => {
            key = join(&key, name);
            format!(
                "is missing; set it in the file, or set {}",
                variable_of(&key)
            )
        }
        Kind::UnknownField(_, known) => format!("is unknown; the keys are {}", known.join(", ")),
        Kind::UnknownVariant(_, known) => format!("must be {}", known.join(" or ")),
        Kind::InvalidType(_, expected)
        | Kind::InvalidValue(_, expected)
        | Kind::InvalidLength(_, expected) => format!("must be {expected}"),
        Kind::Message(message) => format!("is invalid: {}", hide(message.clone(), found)),
        _ => "is invalid".to_owned(),
    };
    AppSettingsError { key, problem }
}

/// Masks setting values in a deserialization error message.
fn hide(message: String, found: Option<&Value>) -> String {
    let hide_each = |message, value| hide(message, Some(value));
    match found {
        Some(Value::String(text)) if !text.is_empty() => message.replace(text.as_str(), HIDDEN),
        Some(Value::Array(values)) => values.iter().fold(message, hide_each),
        Some(Value::Object(values)) => values.values().fold(message, hide_each),
        _ => message,
    }
}

/// `[app]`, loaded separately from the node's keys.
#[derive(Debug, Default)]
pub(super) struct AppLayer {
    pub(super) settings: AppSettings,
    pub(super) origins: BTreeMap<String, Origin>,
}

impl AppLayer {
    /// Moves `[app]` out of `entries`, recording problems in `layer`.
    pub(super) fn take_section(&mut self, entries: &mut Vec<(String, Tree)>, layer: &mut Layer) {
        let Some(index) = entries.iter().position(|(name, _)| name == SECTION) else {
            return;
        };
        let (_, tree) = entries.remove(index);
        let origin = tree.origin.clone();
        match self.value(Some(SECTION), tree) {
            Value::Object(values) => self.settings = AppSettings(values),
            _ => {
                let expected = "a section";
                layer.refuse(SECTION, origin, ProblemKind::WrongShape { expected });
            }
        }
    }

    /// Converts a tree to JSON, recording origins. `key` is `None` for list items, which share the list's origin.
    fn value(&mut self, key: Option<&str>, Tree { origin, node }: Tree) -> Value {
        let value = match node {
            Node::Section(entries) => {
                let entry = |(name, tree): (String, Tree)| {
                    let value = self.value(key.map(|key| join(key, &name)).as_deref(), tree);
                    (name, value)
                };
                return Value::Object(entries.into_iter().map(entry).collect());
            }
            Node::List(trees) => trees.into_iter().map(|it| self.value(None, it)).collect(),
            Node::Leaf(value) => serde_json::to_value(value).unwrap_or_default(),
        };
        self.origins.extend(key.map(|key| (key.to_owned(), origin)));
        value
    }

    /// Moves `PHALANX__APP__*` out of `variables`. Empty values count as unset, because an unset `${SECRET}` expands
    /// to nothing.
    pub(super) fn take_variables(
        &mut self,
        variables: &mut Vec<(OsString, OsString)>,
        layer: &mut Layer,
    ) {
        variables.sort();
        variables.retain(|(name, value)| {
            let variable = name.to_string_lossy().into_owned();
            let rest = variable.strip_prefix(VARIABLE_PREFIX);
            let Some(rest) = rest.filter(|rest| !rest.split("__").any(str::is_empty)) else {
                return true;
            };
            let inner = rest.to_lowercase().replace("__", ".");
            let (key, origin) = (join(SECTION, &inner), Origin::Environment { variable });
            match value.to_str().map(unquoted) {
                Some("") => {}
                Some(text) => {
                    self.settings.set(&inner, text);
                    self.origins.insert(key, origin);
                }
                None => {
                    let rule = format!("`{key}` is not valid UTF-8");
                    layer.refuse(&key, origin, ProblemKind::BrokenRule { rule });
                }
            }
            false
        });
    }
}
