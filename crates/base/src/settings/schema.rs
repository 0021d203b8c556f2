//! Looks up the declared keys, and finds the nearest match for an unknown key.

use figment::value::{Dict, Value};

use super::declaration::{Key, Section, Setting as _, Type, join};
use super::error::SettingsError;
use super::{Settings, tree};

/// The prefix of environment variables that override keys.
pub const VARIABLE_PREFIX: &str = "PHALANX__";

/// The placeholder for user-chosen section names.
pub(crate) const ANY_NAME: &str = "NAME";

/// The placeholder for a hidden value.
pub(crate) const HIDDEN: &str = "(not shown)";

/// Whether a name stands for a section (or a list of blocks) or for a single value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    Section,
    Value,
}

impl Type {
    /// Whether this is written after `=`, and not under a header of its own.
    pub(super) fn is_value(self) -> bool {
        match self {
            Self::List(item) => item.is_value(),
            Self::Named(_) | Self::Section(_) | Self::App => false,
            Self::Flag | Self::Number | Self::Text | Self::Secret | Self::Path => true,
        }
    }

    /// What `name` holds in this section, and its declaration unless the user chooses the name.
    pub(super) fn child(self, name: &str) -> Option<(Self, Option<&'static Key>)> {
        match self {
            Self::Section(section) => {
                let key = section.keys.iter().find(|key| key.name == name)?;
                Some((key.holds, Some(key)))
            }
            Self::Named(item) => Some((*item, None)),
            _ => None,
        }
    }
}

impl Section {
    pub(super) fn default_of(self, name: &str) -> Option<Value> {
        (self.defaults)()?.into_dict()?.remove(name)
    }
}

/// What a dotted key outside `[[blocks]]` holds.
pub(super) fn type_of(key: &str) -> Option<Type> {
    key.split('.')
        .try_fold(Settings::TYPE, |parent, name| Some(parent.child(name)?.0))
}

/// Every key that has a default, sorted; a list counts as one key.
pub(super) fn keys() -> Vec<String> {
    let mut keys = Vec::new();
    let defaults = to_dict(&Settings::default()).unwrap_or_default();
    collect_values(&defaults, "", &mut |key, _| keys.push(key));
    keys
}

/// A key's default in TOML syntax; `None` for keys inside `[[blocks]]` and named sections.
pub(super) fn default_text(key: &str) -> Option<String> {
    let defaults = to_dict(&Settings::default()).ok()?;
    value_at(&defaults, key).map(|value| tree::to_toml(value).to_string())
}

/// Every section and key with what it holds, sorted, as in `http`, `sinks.NAME.url` and `cluster.peers[].id`.
fn names() -> Vec<(String, Type)> {
    let mut names = Vec::new();
    let mut parents = vec![(String::new(), Settings::TYPE)];
    while let Some((path, parent)) = parents.pop() {
        let children = match parent {
            Type::Section(section) => {
                let child = |key: &Key| (join(&path, key.name), key.holds);
                section.keys.iter().map(child).collect()
            }
            Type::Named(item) => vec![(join(&path, ANY_NAME), *item)],
            Type::List(item) => {
                parents.push((format!("{path}[]"), *item));
                continue;
            }
            _ => continue,
        };
        parents.extend_from_slice(&children);
        names.extend(children);
    }
    names.sort_by(|one, other| one.0.cmp(&other.0));
    names
}

/// Returns the known name most similar to `key`, among those that `admits` accepts. The last component
/// has the most weight, so that a key in the wrong section is still matched. The section breaks ties.
pub(super) fn nearest(key: &str, admits: &dyn Fn(&str, Shape) -> bool) -> String {
    let key = without_indexes(key);
    let (section, name) = split(&key);
    let named = section.split_once('.');
    let named = named.filter(|(kind, _)| matches!(type_of(kind), Some(Type::Named(_))));
    let candidate = |(known, holds): (String, Type)| {
        let known = match named {
            Some((kind, name)) => (known.starts_with(kind) && known.contains(ANY_NAME))
                .then(|| known.replace(ANY_NAME, name))?,
            None => (!known.contains(ANY_NAME)).then_some(known)?,
        };
        let shape = match holds {
            Type::App => return None,
            _ if holds.is_value() => Shape::Value,
            _ => Shape::Section,
        };
        admits(&known, shape).then_some(known)
    };
    names()
        .into_iter()
        .filter_map(candidate)
        .min_by_key(|known| {
            let (known_section, known_name) = split(known);
            let section_distance = strsim::osa_distance(section, known_section);
            let distance = 2 * strsim::osa_distance(name, known_name) + section_distance.min(4);
            (distance, section_distance)
        })
        .unwrap_or_default()
}

/// The variable that overrides a key: `http.listen` becomes `PHALANX__HTTP__LISTEN`.
pub(crate) fn variable_of(key: &str) -> String {
    format!("{VARIABLE_PREFIX}{}", key.to_uppercase().replace('.', "__"))
}

/// The value of a dotted key.
pub(crate) fn value_at<'a>(dict: &'a Dict, key: &str) -> Option<&'a Value> {
    match key.split_once('.') {
        None => dict.get(key),
        Some((section, rest)) => value_at(dict.get(section)?.as_dict()?, rest),
    }
}

/// Calls `visit` with every dotted key and its value, sorted; a list counts as one value.
pub(crate) fn collect_values<'a>(
    dict: &'a Dict,
    path: &str,
    visit: &mut dyn FnMut(String, &'a Value),
) {
    for (name, value) in dict {
        let key = join(path, name);
        match value.as_dict() {
            Some(section) => collect_values(section, &key, visit),
            None => visit(key, value),
        }
    }
}

/// The settings as a dictionary, nested as in the file.
pub(crate) fn to_dict(settings: &Settings) -> Result<Dict, SettingsError> {
    let value =
        Value::serialize(settings).map_err(|error| SettingsError::BrokenDefaults(error.into()))?;
    Ok(value.into_dict().unwrap_or_default())
}

/// The reverse of [`to_dict`]; a key that is left out has its default.
pub(crate) fn from_dict(values: Dict) -> Result<Settings, Box<figment::Error>> {
    Ok(Value::from(values).deserialize()?)
}

fn split(key: &str) -> (&str, &str) {
    key.rsplit_once('.').unwrap_or(("", key))
}

/// `cluster.peers[12].id` becomes `cluster.peers[].id`.
fn without_indexes(key: &str) -> String {
    let mut text = String::with_capacity(key.len());
    let mut inside = false;
    for letter in key.chars() {
        match letter {
            '[' => inside = true,
            ']' => inside = false,
            _ if inside => continue,
            _ => {}
        }
        text.push(letter);
    }
    text
}
