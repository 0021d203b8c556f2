//! Compares a candidate with the active modules, by their manifests alone.
//!
//! Each active version has passed these checks against the one before, so it knows every event that was ever
//! active, and is all that a candidate has to be compared with.

use std::collections::BTreeMap;
use std::fmt;

use phalanx_actors::modules::manifest::{Manifest, Source, Variant};
use phalanx_actors::runtime::types::TypeRegistry;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::loader::Installed;
use super::schemas;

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
pub struct Reason {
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
                Some(new) => schemas::difference(&old.schema, &new.schema).map(|what| {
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
    let mut warnings = Vec::from_iter(removals(active, next));
    warnings.extend(narrowed_events(active, next));
    for (kind, new) in next.readers() {
        let name = &new.name;
        let old = active
            .readers()
            .find(|(it, old)| *it == kind && old.name == *name);
        match old.filter(|(_, old)| old.code_hash != new.code_hash) {
            Some(("view", _)) if !is_rebuilt(name) => warnings.push(stale_rows(name)),
            Some(("publication", old)) if old.version == new.version => warnings.push(format!(
                "the handlers of the publication `{name}` have changed within one `version`; a message that is \
                 delivered again may differ from its first delivery"
            )),
            _ => {}
        }
    }
    warnings
}

/// The warning for a view whose code has changed without a rebuild.
pub(super) fn stale_rows(view: &str) -> String {
    format!(
        "the code behind the view `{view}` has changed, but its existing rows stay unless it has skips, and a \
         node that catches up later may get other ones; raise its `version` to rebuild them"
    )
}

/// No check can tell whether a client, or an effect of another module, still uses these.
fn removals(active: &Manifest, next: &Manifest) -> Option<String> {
    let mut removed = Vec::new();
    for (kind, old) in active.readers() {
        if !next
            .readers()
            .any(|(it, new)| it == kind && new.name == old.name)
        {
            removed.push(format!("the {kind} `{}`", old.name));
        }
    }
    for old in &active.aggregates {
        let new = next.aggregate(&old.name);
        for command in &old.commands {
            if new.and_then(|it| it.command(&command.name)).is_none() {
                removed.push(format!("the command `{}` of `{}`", command.name, old.name));
            }
        }
    }
    (!removed.is_empty()).then(|| {
        let removed = removed.join(", ");
        format!("this version removes {removed}; a client or module that still uses one will fail")
    })
}

/// Stored events may hold what their schema no longer has, as after the renaming of an optional field.
fn narrowed_events(active: &Manifest, next: &Manifest) -> Vec<String> {
    let mut warnings = Vec::new();
    for (kind, old, new) in kept_events(active, next) {
        if old.version == new.version
            && !new.is_retired
            && let Some(what) = schemas::loss(&old.schema, &new.schema)
        {
            warnings.push(format!(
                "the event `{}` of `{kind}` no longer has {what}, which stored events may hold; if that was renamed, \
                 give the event `version: {}` and an `upcast`",
                old.name,
                old.version + 1
            ));
        }
    }
    warnings
}

/// Whether the text of a function that folds this type's stored events has changed under one `stateVersion`.
pub(super) fn may_fold_differently(active: &Manifest, next: &Manifest, kind: &str) -> bool {
    let [old, new] = [active, next].map(|it| it.aggregate(kind).map(|it| it.state_version));
    old == new
        && kept_events(active, next)
            .any(|(it, old, new)| it == kind && old.code_hash != new.code_hash)
}

/// The events that both versions have, each after its type.
fn kept_events<'a>(
    active: &'a Manifest,
    next: &'a Manifest,
) -> impl Iterator<Item = (&'a str, &'a Variant, &'a Variant)> {
    active.aggregates.iter().flat_map(move |aggregate| {
        let kind = aggregate.name.as_str();
        (aggregate.events.iter())
            .filter_map(move |old| Some((kind, old, next.aggregate(kind)?.event(&old.name)?)))
    })
}
