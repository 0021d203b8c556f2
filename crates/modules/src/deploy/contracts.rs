//! The rule between an import and its export, which every deployment and rollback of either side must keep: the owner
//! accepts every body that the import allows, and the import describes whatever the owner gives.
//!
//! That an import has an export at all is a condition of every revision, so `Revisions::assemble` checks it. The
//! exception is an event whose beginning or end a contract announces.

pub(crate) mod next;

use phalanx_actors::modules::contracts::{Contracts, Item, Kind, Part};
use phalanx_actors::modules::manifest::Manifest;
use phalanx_answers::modules::{Reason, ReasonCode};

use crate::Modules;
use crate::loader::Installed;
use crate::schemas::fit::fits;

/// What an owner and an importer do about a breach.
pub(super) fn remedy(importer: &str, owner: &str) -> String {
    format!(
        "deploy `{importer}` first with a contract that fits both versions of its owner, from `phalanx modules contract \
         {owner} --next FILE`"
    )
}

/// Returns a reason for each breach between a module that is being deployed and any other. `active` has the exports
/// before the deployment. `is_restored` says whether a module returns to a stored version.
pub(super) fn check(
    next: &Installed,
    contracts: &Contracts,
    active: &Contracts,
    is_restored: impl Fn(&str) -> bool,
) -> Vec<Reason> {
    let mut reasons = Vec::new();
    for (importer, manifest) in next.manifests() {
        for import in manifest.needed_imports() {
            let (part, named) = (import.part(), &import.module);
            let owner = contracts.owner(part).unwrap_or(named.as_str());
            if !next.is_deployed(importer) && !next.is_deployed(owner) {
                continue;
            }
            // An import follows its subject to another module, until its own module is deployed again.
            let detail = match next.is_deployed(importer) && owner != named.as_str() {
                true => Some(format!(
                    "the module `{importer}` imports {part} from `{named}`, but it belongs to `{owner}`"
                )),
                false => breach(importer, import, contracts),
            };
            // The import of a private event does not bind the event's owner.
            let is_binding = next.is_deployed(importer) || active.export(part).is_some();
            let unhandled = unhandled_successor(importer, manifest, import, next, contracts)
                .filter(|_| is_binding);
            let early = unhandled_predecessor(importer, manifest, import, contracts);
            let is_present = contracts.owner(part).is_some() || next.module(owner).is_some();
            let is_withdrawn = active.export(part).is_some() && !is_restored(owner);
            let missing = missing_event(importer, owner, import, contracts, is_withdrawn)
                .filter(|_| is_present);
            let details = [detail, unhandled, early, missing].into_iter().flatten();
            reasons.extend(details.map(|it| ReasonCode::InUse.because(it)));
        }
    }
    reasons
}

/// Describes why an import does not fit its export, if it has one.
fn breach(importer: &str, import: &Item, contracts: &Contracts) -> Option<String> {
    let export = contracts.export(import.part())?;
    let given = export.forms.first()?;
    let mut cause = match given.version {
        Some(version) => format!("the import does not describe version {version}"),
        None => "the import has no schema".to_owned(),
    };
    for form in import.forms.iter().filter(|it| it.version == given.version) {
        let fit = match import.is_sent() {
            true => fits(&form.schema, &given.schema),
            false => fits(&given.schema, &form.schema),
        };
        cause = fit.err()?.to_string();
    }
    let (part, owner) = (import.part(), &export.module);
    Some(format!(
        "the module `{importer}` imports {part} in a form that does not fit `{owner}`: {cause}; {}",
        remedy(importer, owner)
    ))
}

/// Finds a view or a publication that handles an event, but not an exported one that takes its place.
fn unhandled_successor(
    importer: &str,
    manifest: &Manifest,
    import: &Item,
    next: &Installed,
    contracts: &Contracts,
) -> Option<String> {
    let (kind, event) = (import.subject.as_str(), import.member.as_str());
    if import.kind != Kind::Event {
        return None;
    }
    let declared = next.aggregate(kind).and_then(|(_, it)| it.event(event));
    let mut successors = declared
        .map(|it| it.replaced_by.clone())
        .unwrap_or_default();
    successors.retain(|it| exports_event(contracts, kind, it));
    successors.extend_from_slice(&import.replaced_by);
    let successor = first_unhandled(manifest, import, &successors)?;
    Some(format!(
        "the module `{importer}` handles {}, but not `{successor}`, which takes its place; give each of its readers \
         handlers for both",
        import.part()
    ))
}

/// Finds a view or a publication that handles an announced event, but not an exported one whose place that takes.
fn unhandled_predecessor(
    importer: &str,
    manifest: &Manifest,
    import: &Item,
    contracts: &Contracts,
) -> Option<String> {
    let mut predecessors = import.replaces.clone()?;
    predecessors.retain(|it| exports_event(contracts, &import.subject, it));
    let predecessor = first_unhandled(manifest, import, &predecessors)?;
    Some(format!(
        "the module `{importer}` handles {}, but not `{predecessor}`, which its owner gives in its place; give each of \
         its readers handlers for both",
        import.part()
    ))
}

/// The first of `others` that some reader of the imported event does not handle.
fn first_unhandled<'a>(
    manifest: &Manifest,
    import: &Item,
    others: &'a [String],
) -> Option<&'a String> {
    manifest.readers().find_map(|(_, reader)| {
        let source = (reader.source(&import.subject)).filter(|it| it.handles(&import.member))?;
        others.iter().find(|it| !source.handles(it))
    })
}

/// Describes why an importer cannot do without an announced event that is not exported. Of a renamed event, one name must
/// be. One that has begun may not be withdrawn by a new version, which `is_withdrawn` says.
fn missing_event(
    importer: &str,
    owner: &str,
    import: &Item,
    contracts: &Contracts,
    is_withdrawn: bool,
) -> Option<String> {
    let part = import.part();
    let predecessors = import.replaces.iter().flatten();
    let others = Vec::from_iter(predecessors.chain(&import.replaced_by));
    let has_other = (others.iter()).any(|it| exports_event(contracts, &import.subject, it));
    if contracts.export(part).is_some() || has_other {
        return None;
    }
    let cause = match others.first() {
        Some(other) => format!("or `{other}` in its place, but `{owner}` exports neither"),
        None if is_withdrawn && import.replaces.is_some() => {
            format!("which `{owner}` would stop exporting")
        }
        None => return None,
    };
    Some(format!(
        "the module `{importer}` imports {part}, {cause}; {}",
        remedy(importer, owner)
    ))
}

fn exports_event(contracts: &Contracts, aggregate_type: &str, event: &str) -> bool {
    let part = Part::member(Kind::Event, aggregate_type, event);
    contracts.export(part).is_some()
}

/// Refuses to give a name to another owner than the absent one that a module imports it from. `active` has the owners
/// before the deployment.
pub(super) fn reserved_names(next: &Installed, active: &Contracts) -> Vec<Reason> {
    let mut wanted: Vec<(&str, Part<'_>)> = Vec::new();
    let mut reserved: Vec<(&str, &Item)> = Vec::new();
    for (name, manifest) in next.manifests() {
        let imports = manifest.needed_imports();
        if next.is_deployed(name) {
            wanted.extend(manifest.subjects().map(|it| (name, it)));
            wanted.extend(imports.map(|it| (it.module.as_str(), it.part())));
        } else {
            reserved.extend(imports.map(|it| (name, it)));
        }
    }
    wanted.retain(|(_, part)| active.owner(*part).is_none());
    let reasons = wanted.into_iter().filter_map(|(owner, part)| {
        let (importer, import) = (reserved.iter())
            .find(|(_, it)| part.shares_subject(it.part()) && it.module != owner)?;
        Some(ReasonCode::NameTaken.because(format!(
            "the {} `{}` is reserved for `{}`, from which the module `{importer}` imports it",
            part.noun(),
            part.subject,
            import.module
        )))
    });
    reasons.collect()
}

impl Modules {
    /// The active modules that an earlier release has stored, which reach everything.
    pub fn unbounded(&self) -> Vec<String> {
        let installed = self.installed();
        let unbounded = installed.manifests().filter(|(_, it)| it.is_unbounded());
        unbounded.map(|(name, _)| name.to_owned()).collect()
    }

    /// Each importer, with what is wrong, whose owner is absent or is a Rust program that has changed.
    pub fn unmet_imports(&self) -> Vec<(String, String)> {
        let (installed, types) = (self.installed(), self.model.current_types());
        let mut found = Vec::new();
        for (importer, manifest) in installed.manifests() {
            for import in manifest.needed_imports() {
                let owner = &import.module;
                let is_absent = types.contracts().owner(import.part()).is_none()
                    && installed.module(owner).is_none();
                let detail = match is_absent {
                    true => Some(format!(
                        "the module `{importer}` imports from `{owner}`, which is absent, so its effects for that wait, \
                         and its views of that are empty"
                    )),
                    false => breach(importer, import, types.contracts()),
                };
                found.extend(detail.map(|it| (importer.to_owned(), it)));
            }
        }
        found.sort();
        found.dedup();
        found
    }
}
