//! Derives the known keys from the settings types, and finds the nearest match for an unknown key.
//!
//! There is no hand-written list: the keys are those of the serialized defaults, plus one example
//! for each list that is empty by default.

use figment::value::{Dict, Value};

use super::error::SettingsError;
use super::sections::auth::IssuerSettings;
use super::sections::cluster::Peer;
use super::{
    CallSettings, EndpointSettings, InboxSettings, Settings, SinkSettings, SourceSettings,
    StoreSettings, tree,
};

/// The prefix of environment variables that override keys.
pub const VARIABLE_PREFIX: &str = "PHALANX__";

/// The placeholder for user-chosen section names.
pub(crate) const ANY_NAME: &str = "NAME";

/// The placeholder for a hidden value.
pub(crate) const HIDDEN: &str = "(not shown)";

/// The known keys and their defaults.
#[derive(Debug)]
pub(crate) struct Schema {
    /// The default of every key.
    pub(super) defaults: Dict,
    /// The defaults, plus one example item in each list or named section that is empty by default. The examples show
    /// which keys and types are allowed there.
    pub(super) example: Dict,
}

/// Whether a name stands for a section (or a list of blocks) or for a single value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    Section,
    Value,
}

impl Schema {
    pub(super) fn new() -> Result<Self, SettingsError> {
        let defaults = Settings::default();
        let mut example = defaults.clone();
        example.cluster.peers.push(Peer {
            id: 2,
            address: "127.0.0.1:7081".to_owned(),
        });
        example.http.allowed_origins.push(String::new());
        example.http.allowed_hosts.push(String::new());
        example.auth.issuers.push(IssuerSettings::example());
        example
            .sinks
            .insert(ANY_NAME.to_owned(), SinkSettings::example());
        example.cluster.leader_zones.push(String::new());
        example
            .cluster
            .boundaries
            .insert(ANY_NAME.to_owned(), [String::new()].into());
        let secret_files = vec!["x".into()];
        let inbox = InboxSettings {
            signature: Some(super::SignatureScheme::Standard),
            secret_files,
            retryable: vec![String::new()],
            modules: vec![String::new()],
        };
        example.inboxes.insert(ANY_NAME.to_owned(), inbox);
        let source = SourceSettings::example();
        example.sources.insert(ANY_NAME.to_owned(), source);
        let store = StoreSettings {
            nodes: vec![1],
            ..StoreSettings::default()
        };
        example.stores.insert(ANY_NAME.to_owned(), store);
        let endpoint = EndpointSettings {
            url: "x".into(),
            headers_file: Some("x".into()),
            proxy: "x".into(),
            ca_file: Some("x".into()),
            modules: vec![String::new()],
        };
        example.endpoints.insert(ANY_NAME.to_owned(), endpoint);
        let call = CallSettings::default();
        example.calls.insert(ANY_NAME.to_owned(), call);
        Ok(Self {
            defaults: to_dict(&defaults)?,
            example: to_dict(&example)?,
        })
    }

    /// Every key that has a default, sorted; a list counts as one key.
    pub(super) fn keys(&self) -> Vec<String> {
        let mut keys = Vec::new();
        collect_values(&self.defaults, "", &mut |key, _| keys.push(key));
        keys
    }

    /// A key's default in TOML syntax; `None` for keys inside `[[blocks]]`.
    pub(super) fn default_text(&self, key: &str) -> Option<String> {
        value_at(&self.defaults, key).map(|value| tree::to_toml(value).to_string())
    }

    /// The known key or section name that has the given `shape` and is most similar to `key`.
    pub(super) fn nearest(&self, key: &str, shape: Shape) -> String {
        self.nearest_of(key, |_, known| known == shape)
    }

    /// Returns the known name most similar to `key`, among those that `admits` accepts. The last component
    /// has the most weight, so that a key in the wrong section is still matched. The section breaks ties.
    pub(super) fn nearest_of(&self, key: &str, admits: impl Fn(&str, Shape) -> bool) -> String {
        let key = without_indexes(key);
        let (section, name) = split(&key);
        let named = section.split_once('.');
        let named = named.filter(|(kind, _)| {
            [
                "sinks",
                "sources",
                "calls",
                "endpoints",
                "inboxes",
                "stores",
            ]
            .contains(kind)
        });
        let mut names = Vec::new();
        collect_names(&self.example, "", &mut names);
        names
            .into_iter()
            .filter_map(|(known, shape)| match named {
                Some((kind, name)) => (known.starts_with(kind) && known.contains(ANY_NAME))
                    .then(|| (known.replace(ANY_NAME, name), shape)),
                None => (!known.contains(ANY_NAME)).then_some((known, shape)),
            })
            .filter(|(known, shape)| admits(known, *shape))
            .map(|(known, _)| known)
            .min_by_key(|known| {
                let (known_section, known_name) = split(known);
                let section_distance = strsim::osa_distance(section, known_section);
                let distance = 2 * strsim::osa_distance(name, known_name) + section_distance.min(4);
                (distance, section_distance)
            })
            .unwrap_or_default()
    }
}

/// Whether a key's value may hold a password, and must be masked.
pub(crate) fn is_secret(key: &str) -> bool {
    key == "projections.store" || (key.starts_with("stores.") && split(key).1 == "url")
}

/// The variable that overrides a key: `http.listen` becomes `PHALANX__HTTP__LISTEN`.
pub(crate) fn variable_of(key: &str) -> String {
    format!("{VARIABLE_PREFIX}{}", key.to_uppercase().replace('.', "__"))
}

/// The value of a dotted key; [`ANY_NAME`] stands for any name.
pub(crate) fn value_at<'a>(dict: &'a Dict, key: &str) -> Option<&'a Value> {
    match key.split_once('.') {
        None => dict.get(key).or_else(|| dict.get(ANY_NAME)),
        Some((section, rest)) => {
            let section = dict.get(section).or_else(|| dict.get(ANY_NAME))?;
            value_at(section.as_dict()?, rest)
        }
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

/// Joins a section's path and a name into a dotted key. `section` is empty for the top level.
pub(crate) fn join(section: &str, name: &str) -> String {
    if section.is_empty() {
        name.to_owned()
    } else {
        format!("{section}.{name}")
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

fn collect_names(dict: &Dict, path: &str, names: &mut Vec<(String, Shape)>) {
    for (name, value) in dict {
        let key = join(path, name);
        match value {
            Value::Dict(_, section) => {
                collect_names(section, &key, names);
                names.push((key, Shape::Section));
            }
            Value::Array(_, blocks) => {
                let shape = match blocks.first() {
                    Some(Value::Dict(_, block)) => {
                        collect_names(block, &format!("{key}[]"), names);
                        Shape::Section
                    }
                    Some(_) => Shape::Value,
                    None => Shape::Section,
                };
                names.push((key, shape));
            }
            Value::String(..)
            | Value::Char(..)
            | Value::Bool(..)
            | Value::Num(..)
            | Value::Empty(..) => {
                names.push((key, Shape::Value));
            }
        }
    }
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
