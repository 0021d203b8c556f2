//! Compares a candidate with the active modules, by their manifests alone.
//!
//! Each active version has passed these checks against the one before, so it knows every event that was ever
//! active, and is all that a candidate has to be compared with.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use phalanx_actors::modules::manifest::{Manifest, Source};
use phalanx_actors::runtime::types::TypeRegistry;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::loader::Installed;

/// Levels of properties and references that are compared. It ends a recursive schema.
const MAX_DEPTH: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ReasonCode {
    NameTaken,
    EventUnreadable,
    SchemaChanged,
    ReplayDiverged,
    PendingCommand,
    InUse,
}

/// One way in which a version does not fit the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Reason {
    pub(super) code: ReasonCode,
    pub(super) detail: String,
}

impl ReasonCode {
    pub(super) fn because(self, detail: String) -> Reason {
        Reason { code: self, detail }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

/// Why `next` could not read what `active` may have stored.
pub(super) fn of_events(active: &Manifest, next: &Manifest) -> Vec<Reason> {
    let mut reasons = Vec::new();
    for before in &active.aggregates {
        let kind = &before.name;
        let Some(after) = next.aggregate(kind) else {
            let detail = format!("the type `{kind}` is missing, and its events must stay readable");
            reasons.push(ReasonCode::EventUnreadable.because(detail));
            continue;
        };
        for old in &before.events {
            let (name, version) = (&old.name, old.version);
            reasons.extend(match after.event(name) {
                None => Some(ReasonCode::EventUnreadable.because(format!(
                    "the event `{name}` of `{kind}` is missing; keep it, or retire it with `replace`"
                ))),
                Some(new) if new.version < version => Some(ReasonCode::EventUnreadable.because(format!(
                    "the event `{name}` of `{kind}` has had version {version}, and this module knows only {}",
                    new.version
                ))),
                Some(new) if new.version > version || new.is_retired || old.is_retired => None,
                Some(new) => difference([&old.schema, &new.schema], [&old.schema, &new.schema], "", 0).map(|what| {
                    ReasonCode::SchemaChanged.because(format!(
                        "the event `{name}` of `{kind}`: {what}; give it `version: {}` and an `upcast`",
                        version + 1
                    ))
                }),
            });
        }
    }
    reasons
}

/// The first change of a `required` or a `type` between two schemas, which lie within `roots`.
fn difference(
    roots: [&Value; 2],
    schemas: [&Value; 2],
    path: &str,
    depth: usize,
) -> Option<String> {
    let [old, new] = [0, 1].map(|side| alternatives(roots[side], schemas[side], depth));
    let [old_types, new_types] = [&old, &new].map(|it| texts(it, "type"));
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
    let [old_required, new_required] = [&old, &new].map(|it| texts(it, "required"));
    if let Some(field) = new_required.symmetric_difference(&old_required).next() {
        let change = if new_required.contains(field) {
            "is now required"
        } else {
            "is no longer required"
        };
        return Some(format!("`{path}/{field}` {change}"));
    }
    let new = children(&new);
    children(&old).into_iter().find_map(|(name, old)| {
        difference(
            roots,
            [old, new.get(name)?],
            &format!("{path}/{name}"),
            depth + 1,
        )
    })
}

/// A schema, what it refers to, and the members of its unions.
fn alternatives<'a>(root: &'a Value, schema: &'a Value, depth: usize) -> Vec<&'a Value> {
    if depth > MAX_DEPTH {
        return Vec::new();
    }
    let referred = (schema["$ref"].as_str()).and_then(|it| root.pointer(it.strip_prefix('#')?));
    let members = ["anyOf", "oneOf", "allOf"]
        .into_iter()
        .filter_map(|key| schema[key].as_array());
    let inner = referred.into_iter().chain(members.flatten());
    // Several levels at once, or a recursive schema with many members would take for ever.
    let inner = inner.flat_map(|it| alternatives(root, it, depth + 3));
    std::iter::once(schema).chain(inner).collect()
}

/// The values of a keyword that holds a text or a list of them.
fn texts<'a>(schemas: &[&'a Value], keyword: &str) -> BTreeSet<&'a str> {
    let values = schemas.iter().flat_map(|schema| match &schema[keyword] {
        Value::Array(items) => items.as_slice(),
        one => std::slice::from_ref(one),
    });
    values.filter_map(Value::as_str).collect()
}

/// The schemas of properties by name, and that of an array's items as `*`.
fn children<'a>(schemas: &[&'a Value]) -> BTreeMap<&'a str, &'a Value> {
    let mut children = BTreeMap::new();
    for schema in schemas.iter().rev() {
        let properties = schema["properties"].as_object().into_iter().flatten();
        children.extend(properties.map(|(name, it)| (name.as_str(), it)));
        children.extend(schema.get("items").map(|items| ("*", items)));
    }
    children
}

/// The events of other code that a module has handlers for, with the versions that they have in `types`.
pub(super) fn reads(manifest: &Manifest, types: &TypeRegistry) -> BTreeMap<String, u16> {
    let sources = manifest.readers().flat_map(|(_, reader)| &reader.sources);
    let outside = sources.filter(|source| manifest.aggregate(&source.name).is_none());
    let versions = outside.flat_map(|Source { name, events, .. }| {
        events
            .iter()
            .map(move |event| (format!("{name}/{event}"), types.event_version(name, event)))
    });
    versions.collect()
}

/// The handlers that this deployment would give an event in a later version than they were written for.
pub(super) fn of_readers(deployed: &str, next: &Installed, types: &TypeRegistry) -> Vec<Reason> {
    let mut reasons = Vec::new();
    let own = next.module(deployed).map(|module| module.manifest());
    for (name, entry) in &next.index.modules {
        let (Some(module), Some(version)) = (next.module(name), entry.active()) else {
            continue;
        };
        for (read, current) in reads(module.manifest(), types) {
            let (kind, event) = read.split_once('/').unwrap_or_default();
            let accepted = (module
                .manifest()
                .accepts
                .iter()
                .filter(|it| it.name == kind))
            .flat_map(|it| &it.events)
            .find_map(|it| (it.name == event).then_some(it.version));
            let known = accepted
                .max(version.reads.get(&read).copied())
                .unwrap_or(current);
            let is_concerned =
                name == deployed || own.is_some_and(|it| it.aggregate(kind).is_some());
            if current > known && is_concerned {
                reasons.push(ReasonCode::InUse.because(format!(
                    "the module `{name}` handles version {known} of the event `{event}` of `{kind}`, and would get \
                     version {current}; first deploy it with handlers for both, and with \
                     `accepts: {{{kind}: {{{event}: {current}}}}}`"
                )));
            }
        }
    }
    reasons
}

/// What a deployer may not expect. `is_rebuilt` tells of a view whether it gets a new version.
pub(super) fn warnings(
    active: &Manifest,
    next: &Manifest,
    is_rebuilt: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for (kind, new) in next.readers() {
        let name = &new.name;
        let old = active
            .readers()
            .find(|(it, old)| *it == kind && old.name == *name);
        match old.filter(|(_, old)| old.code_hash != new.code_hash) {
            Some(("view", _)) if !is_rebuilt(name) => warnings.push(format!(
                "the handlers of the view `{name}` have changed, and its existing rows stay as they are; raise \
                 its `version` to rebuild them"
            )),
            Some(("publication", old)) if old.version == new.version => warnings.push(format!(
                "the handlers of the publication `{name}` have changed within one `version`; a message that is \
                 delivered again may differ from its first delivery"
            )),
            _ => {}
        }
    }
    warnings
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
            assert_eq!(
                difference([&old, &new], [&old, &new], "", 0).as_deref(),
                expected,
                "{new}"
            );
        }
        let tree =
            json!({"type": "object", "properties": {"l": {"$ref": "#"}, "r": {"$ref": "#"}}});
        assert_eq!(difference([&tree, &tree], [&tree, &tree], "", 0), None);
    }
}
