//! Checks what the node relies on in a manifest. `crates/engine/runtime/manifest.js` has checked that too, with better
//! messages, but a module's code can forge its result.

use super::Manifest;
use crate::format::variant::brief;
use crate::modules::module::InvalidModule;

/// Higher versions mark special records.
const MAX_EVENT_VERSION: u16 = 60_000;

/// Whether a name cannot be taken for a hidden type, an erasure, a transaction or one of the node's own claims.
fn is_plain(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'_' || b == b'-';
    name.starts_with(|it: char| it.is_ascii_alphanumeric())
        && name.len() <= 64
        && name.bytes().all(is_allowed)
}

pub(in crate::modules) fn check(manifest: &Manifest) -> Result<(), InvalidModule> {
    let refuse = |name: &str| Err(InvalidModule::Malformed(brief(name.to_owned())));
    let mut names: Vec<&str> = manifest.subjects().map(|it| it.subject).collect();
    names.extend(manifest.entry_points().map(|(_, name)| name));
    for import in &manifest.imports {
        names.extend([import.module.as_str(), import.subject.as_str()]);
        names.extend(Some(import.member.as_str()).filter(|it| !it.is_empty()));
    }
    for (_, reader) in manifest.readers() {
        names.push(&reader.name);
        for source in &reader.sources {
            names.push(&source.name);
        }
    }
    for aggregate in &manifest.aggregates {
        for variant in aggregate.commands.iter().chain(&aggregate.events) {
            names.push(&variant.name);
            if variant.version > MAX_EVENT_VERSION {
                return refuse(&variant.name);
            }
        }
    }
    // The code of its first source would fold the events of the others.
    let mut of_state = manifest.views.iter().filter(|it| it.is_of_state);
    if let Some(view) = of_state.find(|it| it.reader.sources.len() != 1) {
        return refuse(&view.reader.name);
    }
    match names.into_iter().find(|it| !is_plain(it)) {
        Some(name) => refuse(name),
        None => Ok(()),
    }
}
