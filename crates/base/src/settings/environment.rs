//! Reads overrides from the environment: `PHALANX__HTTP__LISTEN` sets `http.listen`.
//!
//! Two underscores separate levels, because keys contain single ones. Strings need no quotes, and
//! lists of scalars need no brackets; other values are written as in the file.
//!
//! Invariant: a variable that starts with `PHALANX__` but names no key is an error, because it is a misspelt override.
//! A variable that resembles a key but lacks that exact prefix gets a warning; see also [`super::protections`].

use std::ffi::OsString;

use super::StoreSettings;
use super::check::Layer;
use super::declaration::{Key, Setting as _, Type};
use super::error::ProblemKind;
use super::origin::Origin;
use super::schema::{self, HIDDEN, VARIABLE_PREFIX, type_of, variable_of};
use super::tree::{self, Node, Tree};

/// The overrides among the given variables.
pub(crate) fn read(variables: impl Iterator<Item = (OsString, OsString)>) -> Layer {
    let (mut overrides, others): (Vec<(String, OsString)>, Vec<_>) = variables
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value))
        .partition(|(name, _)| name.starts_with(VARIABLE_PREFIX));
    overrides.sort();
    let mut keys = schema::keys();
    let names = overrides.iter().chain(&others);
    keys.extend(names.filter_map(|(name, _)| store_keys(name)).flatten());
    keys.extend(overrides.iter().filter_map(|(name, _)| boundary_key(name)));
    let mut layer = Layer::default();
    for (name, _) in &others {
        let meant = key_meant_by(name, &keys).map(|key| variable_of(&key));
        // Do not warn if the correctly spelled variable is set too. A script may use the other name on purpose, to
        // pass the value along.
        if let Some(meant) = meant.filter(|meant| overrides.iter().all(|(set, _)| set != meant)) {
            layer.warnings.push(format!(
                "environment variable {} is ignored; did you mean {meant}?",
                name.escape_debug()
            ));
        }
    }
    layer.warnings.sort();
    for (variable, value) in overrides {
        let origin = Origin::Environment {
            variable: variable.clone(),
        };
        match keys.iter().find(|key| variable_of(key) == variable) {
            Some(key) => take(key, value, origin, &mut layer),
            None => {
                let key = nearest_key(&variable, &keys);
                let nearest = variable_of(&key);
                layer.refuse(&key, origin, ProblemKind::UnknownVariable { nearest });
            }
        }
    }
    layer
}

/// The setting keys of `[stores.NAME]`, given a `PHALANX__STORES__NAME__*` variable.
fn store_keys(variable: &str) -> Option<Vec<String>> {
    let rest = variable.strip_prefix("PHALANX")?.trim_start_matches('_');
    let (name, _) = rest.strip_prefix("STORES__")?.rsplit_once("__")?;
    let Type::Section(store) = StoreSettings::TYPE else {
        return None;
    };
    let key = |key: &Key| format!("stores.{}.{}", name.to_lowercase(), key.name);
    Some(store.keys.iter().map(key).collect())
}

/// The setting key for a `PHALANX__CLUSTER__BOUNDARIES__NAME` variable.
fn boundary_key(variable: &str) -> Option<String> {
    let name = variable.strip_prefix("PHALANX__CLUSTER__BOUNDARIES__")?;
    Some(format!("cluster.boundaries.{}", name.to_lowercase()))
}

fn take(key: &str, value: OsString, origin: Origin, layer: &mut Layer) {
    let text = match value.into_string() {
        Ok(text) => text,
        Err(value) => {
            let kind = ProblemKind::BadValue {
                found: if matches!(type_of(key), Some(Type::Secret) | None) {
                    HIDDEN.to_owned()
                } else {
                    format!("{value:?}")
                },
                reason: "it is not valid UTF-8".to_owned(),
                default: schema::default_text(key),
            };
            return layer.refuse(key, origin, kind);
        }
    };
    let value = toml_edit::Item::Value(parse(key, &text));
    let mut tree = tree::from_item(&value, origin.clone(), &|_| origin.clone());
    let mut parts: Vec<&str> = key.split('.').collect();
    let root = parts.remove(0);
    for part in parts.into_iter().rev() {
        let node = Node::Section(vec![(part.to_owned(), tree)]);
        tree = Tree {
            origin: origin.clone(),
            node,
        };
    }
    layer.add(vec![(root.to_owned(), tree)]);
}

/// Parses a variable's text as the key's value.
fn parse(key: &str, text: &str) -> toml_edit::Value {
    let bare = unquoted(text);
    match (type_of(key), bare.parse()) {
        // `paths::resolve` unquotes paths later.
        (Some(Type::Path), _) => text.into(),
        (Some(Type::Text | Type::Secret), _) => bare.into(),
        (_, Ok(list @ toml_edit::Value::Array(_))) => list,
        (Some(Type::List(holds)), _) if holds.is_value() => {
            // Parse a comma-separated list. Allow brackets, because a shell turns `["a", "b"]` into `[a, b]`.
            let inner = bare.strip_prefix('[').and_then(|s| s.strip_suffix(']'));
            let items = inner.unwrap_or(bare).split(',').map(unquoted);
            let value = |item: &str| match (holds, item.parse::<i64>()) {
                (Type::Number, Ok(number)) => toml_edit::Value::from(number),
                _ => item.into(),
            };
            items.filter(|item| !item.is_empty()).map(value).collect()
        }
        (_, Ok(value)) => value,
        (_, Err(_)) => bare.into(),
    }
}

/// The text without surrounding white space and one pair of quotes. `docker run --env-file` and
/// Compose's list syntax leave quotes on, and a file saved on Windows leaves a carriage return.
pub(crate) fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let inside = |quote: char| {
        let inner = text.strip_prefix(quote)?.strip_suffix(quote)?;
        // Strip the outer quotes of `"["a"]"`, which enclose a list. Keep those of `"a","b"`, which are not a pair.
        (!inner.contains(quote) || inner.starts_with('[')).then_some(inner)
    };
    inside('"').or_else(|| inside('\'')).unwrap_or(text)
}

/// Guesses which key a variable was meant to set, if its name has wrong separators or case, or omits the section.
/// Returns `None` for the variables that Kubernetes injects for a service named `phalanx`, such as `PHALANX_PORT` and
/// `PHALANX_NODE_1_SERVICE_HOST`.
fn key_meant_by(variable: &str, keys: &[String]) -> Option<String> {
    let letters = |text: &str| text.to_lowercase().replace(['_', '.', '-'], "");
    let written = letters(variable);
    let written = written.strip_prefix("phalanx")?;
    let spells = |key: &&String| {
        let name = key.rsplit('.').next().unwrap_or(key);
        // A key also matches without its section, except for a few generic names: Docker's links inject
        // `PHALANX_NAME`, and the command-line client reads `PHALANX_URL`.
        letters(key) == written
            || (letters(name) == written && !matches!(name, "name" | "url" | "nodes"))
    };
    let spelt: Vec<String> = keys.iter().filter(spells).cloned().collect();
    let rest = variable.get("phalanx".len()..)?.trim_start_matches('_');
    if !spelt.is_empty() {
        Some(nearest_key(rest, &spelt))
    } else if rest.contains("__") {
        Some(nearest_key(rest, keys))
    } else {
        None
    }
}

/// The member of `keys` that a misspelt variable probably means.
fn nearest_key(variable: &str, keys: &[String]) -> String {
    let written = variable
        .trim_start_matches(VARIABLE_PREFIX)
        .to_lowercase()
        .replace("__", ".");
    schema::nearest(&written, &|known, _| keys.iter().any(|key| key == known))
}
