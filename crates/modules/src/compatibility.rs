//! Checks that a new module version is compatible with the active modules, using only their manifests.
//!
//! Each active version passed these checks against its predecessor, so it can read every stored event. The new version
//! therefore needs to be compared only with the active one, not with all earlier ones.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_actors::format::effects::transactions::TRANSACTION_TYPE;
use phalanx_actors::hidden::CALL_TYPE;
use phalanx_actors::modules::contracts::Kind;
use phalanx_actors::modules::manifest::{AggregateManifest, Source, Variant};
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_actors::views::DEFAULT_STORE;
use phalanx_answers::modules::{Reason, ReasonCode};

use super::loader::Installed;
use super::schemas::{self, fields};
use super::search::{Query, Wanted};

pub(super) const ACCEPT_LOSS: &str = "deploy with `--accept-loss` (`?accept_loss=true`)";

/// Whether a module reverts to an earlier version.
pub(super) fn is_rollback(active: &Installed, next: &Installed, module: &str) -> bool {
    (active.index.modules.get(module))
        .is_some_and(|it| next.entry(module).active_number() < it.active_number())
}

pub(super) fn lost_in_upcast(kind: &str, event: &str, path: &str) -> String {
    format!(
        "upcasting the event `{event}` of `{kind}` loses the field `{path}`; include that field in the converted event"
    )
}

/// Warns of event fields that become unreadable through `--accept-loss`.
pub(super) fn unread_fields(active: &Installed, next: &Installed) -> Vec<String> {
    let warnings = edited_events(active, next).filter_map(|(kind, old, new)| {
        let paths = fields::removed(&old.schema, &new.schema);
        (!paths.is_empty()).then(|| format!(
            "this version cannot read the field `{}` in the event `{}` of `{kind}`; states and views will ignore the stored values",
            paths.join("`, `"),
            old.name
        ))
    });
    warnings.collect()
}

/// Finds incompatible event changes, and returns two lists of reasons to refuse the deployment. The first list always
/// applies. A reason in the second applies only if a stored event matches its `Query`.
pub(super) fn check_events(
    active: &Installed,
    next: &Installed,
    accepts_loss: bool,
) -> (Vec<Reason>, Vec<(Query, Reason)>) {
    let (mut reasons, mut if_stored) = (Vec::new(), Vec::new());
    for (_, before) in active.aggregates() {
        let kind = &before.name;
        let mut refuse_if_stored = |wanted, reason| {
            if_stored.push((
                Query {
                    kind: kind.clone(),
                    wanted,
                },
                reason,
            ))
        };
        let Some((module, after)) = next.aggregate(kind) else {
            let detail = format!(
                "the type `{kind}` is missing, but its stored events must stay readable; to move the type to another \
                 module, deploy both modules in one command"
            );
            refuse_if_stored(Wanted::Any, ReasonCode::EventUnreadable.because(detail));
            continue;
        };
        for old in &before.events {
            let (name, version) = (old.name.clone(), old.version);
            let event = format!("the event `{name}` of `{kind}`");
            let Some(new) = after.event(&name).filter(|it| it.version >= version) else {
                let above = after.event(&name).map_or(0, |it| it.version);
                let detail = match above {
                    0 => format!("{event} is missing; keep it, or retire it with `replace`"),
                    _ => format!(
                        "{event} has already been deployed at version {version}, but this module knows only versions up to {above}"
                    ),
                };
                refuse_if_stored(
                    Wanted::Event { name, above },
                    ReasonCode::EventUnreadable.because(detail),
                );
                continue;
            };
            if new.version > version || new.is_retired || old.is_retired || old.schema == new.schema
            {
                continue;
            }
            // A wider schema is safe, unless this event's schema was narrowed earlier. In that case
            // it may reintroduce a field, which must fit the values stored before the narrowing.
            let widens = schemas::widens(&old.schema, &new.schema);
            if widens
                && !active
                    .index
                    .narrowed
                    .contains(&(kind.clone(), name.clone()))
            {
                continue;
            }
            let remedy = format!("give it `version: {}` and an `upcast`", version + 1);
            let changed = |detail| ReasonCode::SchemaChanged.because(detail);
            let misfit = |counts_loss| Wanted::Misfit {
                name: name.clone(),
                schemas: [old.schema.clone(), new.schema.clone()],
                counts_loss,
            };
            let difference = schemas::difference(&old.schema, &new.schema).filter(|_| !widens);
            match (difference, is_rollback(active, next, module)) {
                (Some(what), false) => {
                    let reason = changed(format!("{event}: {what}; {remedy}"));
                    if schemas::only_requires_more(&old.schema, &new.schema) {
                        // The stored events may well fit, as when a library begins to list keys that it always required.
                        refuse_if_stored(misfit(!accepts_loss), reason);
                    } else if before.events.iter().any(|it| it.is_retired) {
                        // A retired event may be replaced by this one, which is then read without having been stored.
                        reasons.push(reason);
                    } else {
                        refuse_if_stored(Wanted::Event { name, above: 0 }, reason);
                    }
                }
                (Some(what), true) => refuse_if_stored(
                    misfit(!accepts_loss),
                    changed(format!(
                        "{event}: {what}; if stored events only lose a field or a value, {ACCEPT_LOSS}"
                    )),
                ),
                (None, _) if accepts_loss => {}
                (None, is_rollback) => {
                    let remedy = match is_rollback {
                        true => "if that is intended,".to_owned(),
                        false => format!("{remedy}, or"),
                    };
                    let detail = format!(
                        "{event}: the new schema would lose or misread stored values; {remedy} {ACCEPT_LOSS}"
                    );
                    refuse_if_stored(misfit(true), changed(detail));
                }
            }
        }
    }
    (reasons, if_stored)
}

/// Finds the handlers of unbounded modules that would receive a newer event version than they were written for.
pub(super) fn check_readers(
    active: &Installed,
    next: &Installed,
    types: &TypeRegistry,
) -> Vec<Reason> {
    let mut reasons = Vec::new();
    for (name, manifest) in next.manifests().filter(|(_, it)| it.is_unbounded()) {
        let sources = manifest.readers().flat_map(|(_, reader)| &reader.sources);
        for source in sources.filter(|it| manifest.aggregate(&it.name).is_none()) {
            let kind = &source.name;
            let owner = next.aggregate(kind).map(|(owner, _)| owner);
            if !next.is_deployed(name) && !owner.is_some_and(|it| next.is_deployed(it)) {
                continue;
            }
            for event in &source.events {
                let current = types.event_version(kind, event);
                let accepted = (manifest.accepts.iter().filter(|it| it.name == *kind))
                    .flat_map(|it| &it.events)
                    .find_map(|it| (it.name == *event).then_some(it.version));
                let recorded = (next.entry(name).active())
                    .and_then(|it| it.reads.get(&format!("{kind}/{event}")).copied());
                let former = active.aggregate(kind).and_then(|(_, it)| it.event(event));
                let known = accepted.max(recorded.or(former.map(|it| it.version)));
                if let Some(known) = known.filter(|it| *it < current) {
                    reasons.push(ReasonCode::InUse.because(format!(
                        "the module `{name}` handles version {known} of the `{kind}` event `{event}`, but would receive \
                         version {current}; first deploy that module with an import of both versions"
                    )));
                }
            }
        }
    }
    reasons
}

/// Compares the manifests to find the views that a deployment makes outdated. A view is outdated if a handler, an
/// upcaster or `api` has changed, or if it is built from the states of a module whose active version is refolded. The
/// states of a new version are compared instead, with `--refold` as without, so that both give one plan.
pub(super) fn changed_views(active: &Installed, next: &Installed) -> BTreeSet<String> {
    let mut changed = BTreeSet::new();
    for (new_module, new) in next.views() {
        let name = &new.reader.name;
        let Some((old_module, old)) = active.views().find(|(_, it)| it.reader.name == *name) else {
            continue;
        };
        let has_changed = |source: &Source| {
            let (Some((_, before)), Some((module, after))) =
                (active.aggregate(&source.name), next.aggregate(&source.name))
            else {
                return false;
            };
            let is_read = |event: &Variant| {
                new.is_of_state || event.is_retired || source.events.contains(&event.name)
            };
            let entry = next.entry(module);
            let is_refolded = entry.refolded == Some(next.index.revision)
                && (active.index.modules.get(module))
                    .is_some_and(|it| it.active_number() == entry.active_number());
            (new.is_of_state && is_refolded) || changed_upcasters(before, after).any(is_read)
        };
        // Views run alike under `api: 2` and `api: 3`.
        let api = |modules: &Installed, name| Some(modules.module(name)?.manifest().api.min(2));
        if old.reader.code_hash != new.reader.code_hash
            || api(active, old_module) != api(next, new_module)
            || new.reader.sources.iter().any(has_changed)
        {
            changed.insert(name.clone());
        }
    }
    changed
}

/// The events whose upcaster or `replace` source has changed.
pub(super) fn changed_upcasters<'a>(
    before: &'a AggregateManifest,
    after: &'a AggregateManifest,
) -> impl Iterator<Item = &'a Variant> {
    after.events.iter().filter(|new| {
        before.event(&new.name).is_some_and(|old| {
            let has_any = [old, new].iter().any(|it| it.version > 1 || it.is_retired);
            let hashes = old
                .upcast_hash
                .zip(new.upcast_hash)
                .unwrap_or((old.code_hash, new.code_hash));
            has_any && hashes.0 != hashes.1
        })
    })
}

/// Returns the type and name of each command and transaction that `next` removes or changes. Also includes every
/// outgoing call of the modules being replaced, and whatever was imported from an owner that now arrives.
pub(super) fn changed_commands<'a>(
    active: &'a Installed,
    next: &Installed,
) -> BTreeSet<(&'a str, &'a str)> {
    let mut changed = BTreeSet::new();
    for (_, aggregate) in active.aggregates() {
        for old in &aggregate.commands {
            if command(next, &aggregate.name, &old.name).is_none_or(|new| new.schema != old.schema)
            {
                changed.insert((aggregate.name.as_str(), old.name.as_str()));
            }
        }
    }
    for (module, manifest) in active.manifests() {
        if active.entry(module).active_number() != next.entry(module).active_number() {
            changed.extend(
                manifest
                    .calls
                    .iter()
                    .map(|it| (CALL_TYPE, it.input.name.as_str())),
            );
        }
    }
    for old in active.manifests().flat_map(|(_, it)| &it.transactions) {
        let name = old.body.name.as_str();
        if input(next, TRANSACTION_TYPE, name).is_none_or(|(_, new)| new.schema != old.body.schema)
        {
            changed.insert((TRANSACTION_TYPE, name));
        }
    }
    for import in active.manifests().flat_map(|(_, it)| it.needed_imports()) {
        let (kind, name) = match import.kind {
            Kind::Command => (import.subject.as_str(), import.member.as_str()),
            Kind::Transaction => (TRANSACTION_TYPE, import.subject.as_str()),
            Kind::Call => (CALL_TYPE, import.subject.as_str()),
            _ => continue,
        };
        if input(active, kind, name).is_none() && input(next, kind, name).is_some() {
            changed.insert((kind, name));
        }
    }
    changed
}

fn command<'a>(modules: &'a Installed, kind: &str, name: &str) -> Option<&'a Variant> {
    modules.aggregate(kind)?.1.command(name)
}

/// Finds the input definition of a command, call or transaction, and the name of the module that defines it.
pub(super) fn input<'a>(
    modules: &'a Installed,
    kind: &str,
    name: &str,
) -> Option<(&'a str, &'a Variant)> {
    modules.manifests().find_map(|(module, manifest)| {
        let input = match kind {
            CALL_TYPE => manifest
                .calls
                .iter()
                .map(|it| &it.input)
                .find(|it| it.name == name),
            TRANSACTION_TYPE => manifest
                .transactions
                .iter()
                .map(|it| &it.body)
                .find(|it| it.name == name),
            _ => manifest.aggregate(kind)?.command(name),
        };
        Some((module, input?))
    })
}

/// Warns of the fields that clients can no longer send.
fn removed_inputs(active: &Installed, next: &Installed) -> Vec<String> {
    let [old, new] = [active, next].map(|modules| {
        let mut inputs = BTreeMap::new();
        for (_, aggregate) in modules.aggregates() {
            for it in aggregate.commands.iter().filter(|it| !it.is_internal) {
                inputs.insert(
                    format!("the command `{}` of `{}`", it.name, aggregate.name),
                    &it.schema,
                );
            }
        }
        for it in modules.manifests().flat_map(|(_, it)| &it.transactions) {
            inputs.insert(
                format!("the transaction `{}`", it.body.name),
                &it.body.schema,
            );
        }
        inputs
    });
    let warnings = old.iter().filter_map(|(subject, schema)| {
        let paths = fields::removed(schema, new.get(subject)?);
        (!paths.is_empty()).then(|| format!(
            "{subject} no longer has `{}`; if a client still sends a removed field, the request is refused or the \
             field is ignored",
            paths.join("`, `")
        ))
    });
    warnings.collect()
}

/// Warnings about easily overlooked consequences of a deployment.
pub(super) fn warnings(active: &Installed, next: &Installed) -> Vec<String> {
    let (mut warnings, mut removed) = (store_change_warnings(active, next), Vec::new());
    warnings.extend(removed_inputs(active, next));
    let [old_calls, new_calls] = [active, next].map(|modules| {
        let calls = modules.manifests().flat_map(|(_, it)| &it.calls);
        BTreeSet::from_iter(calls.map(|it| format!("the call `{}`", it.input.name)))
    });
    removed.extend(&old_calls - &new_calls);
    for (kind, old) in active.manifests().flat_map(|(_, it)| it.readers()) {
        let (name, mut readers) = (&old.name, next.manifests().flat_map(|(_, it)| it.readers()));
        match readers.find(|(it, new)| *it == kind && new.name == *name) {
None => removed.push(format!("the {kind} `{name}`")),
Some(("publication", new)) if old.version == new.version && old.code_hash != new.code_hash => warnings.push(format!(
                "the handlers of the publication `{name}` have changed without a new `version`; a message that is \
                 delivered again may differ from its first delivery"
            )),
Some(_) => {}
}
    }
    let [old, new] = [active, next].map(|modules| {
        BTreeSet::from_iter(modules.manifests().flat_map(|(_, it)| it.entry_points()))
    });
    removed.extend(
        old.difference(&new)
            .map(|(kind, name)| format!("the {kind} `{name}`")),
    );
    let changed = changed_commands(active, next).into_iter();
    for (kind, name) in changed.filter(|(kind, _)| *kind != CALL_TYPE) {
        if kind != TRANSACTION_TYPE && command(next, kind, name).is_none() {
            removed.push(format!("the command `{name}` of `{kind}`"));
        }
    }
    if !removed.is_empty() {
        let removed = removed.join(", ");
        warnings.insert(
            0,
            format!(
                "this version removes {removed}; clients that depend on anything removed will fail"
            ),
        );
    }
    warnings
}

/// Warns of views that move to another store. A mistyped store name is not refused, and would otherwise go unnoticed.
fn store_change_warnings(active: &Installed, next: &Installed) -> Vec<String> {
    let warnings = active.views().filter_map(|(_, old)| {
        let name = &old.reader.name;
        let (_, new) = next.views().find(|(_, it)| it.reader.name == *name)?;
        let [from, to] = [old, new].map(|it| it.store.as_deref().unwrap_or(DEFAULT_STORE));
        (from != to).then(|| format!("the view `{name}` moves from the store `{from}` to `{to}`"))
    });
    warnings.collect()
}

/// The events whose schema changes within one version, as (aggregate type, old, new).
fn edited_events<'a>(
    active: &'a Installed,
    next: &'a Installed,
) -> impl Iterator<Item = (&'a String, &'a Variant, &'a Variant)> {
    active.aggregates().flat_map(move |(_, before)| {
        before.events.iter().filter_map(move |old| {
            let new = next.aggregate(&before.name)?.1.event(&old.name)?;
            let is_edited =
                old.version == new.version && !new.is_retired && old.schema != new.schema;
            is_edited.then_some((&before.name, old, new))
        })
    })
}

/// Returns the aggregate type and name of each event whose schema changes within one version, unless the change only
/// widens the schema.
pub(super) fn narrowed(active: &Installed, next: &Installed) -> Vec<(String, String)> {
    let narrowed = edited_events(active, next)
        .filter(|(_, old, new)| !schemas::widens(&old.schema, &new.schema));
    narrowed
        .map(|(kind, old, _)| (kind.clone(), old.name.clone()))
        .collect()
}
