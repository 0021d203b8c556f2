//! Determines which event versions a retired event's `replace` function returns.
//!
//! A `replace` returns other events, in the versions that were current when it was written. When a deployment raises
//! the version of such an event, the author may or may not have updated `replace` to match. The function's source does
//! not show whether they have, because the change may be in a helper function. So both the old and the new code are run
//! on stored events. If their output is equal, the manifest records that `replace` still returns the old version. That
//! record is called a *pin*.

use std::collections::BTreeMap;
use std::sync::Arc;

use phalanx_actors::modules::ScriptError;
use phalanx_actors::modules::manifest::{Manifest, Pins};
use phalanx_answers::modules::ReasonCode;
use phalanx_base::util::blocking;
use serde_json::Value;

use crate::Modules;
use crate::error::{DeployError, LoadError, not_ready};
use crate::loader::{Installed, NewVersion};
use crate::search::{Query, Search, Wanted};

/// Maps an event's name to a version of that event.
type Versions = BTreeMap<String, u16>;

/// An event that is retired both in the active module version and in the version being deployed.
struct Retired<'a> {
    /// The active module that defines the event.
    module: &'a str,
    kind: &'a str,
    name: &'a str,
    has_same_text: bool,
    /// The event versions that the active manifest records for the output of this event's `replace` function.
    pinned: Versions,
    /// The event versions that the new `replace` function returns if it behaves like the active one. Lists only events
    /// that have a higher version in the module being deployed.
    unchanged: Versions,
}

fn retired<'a>(before: &'a Installed, candidate: &'a Manifest) -> Vec<Retired<'a>> {
    let mut all = Vec::new();
    for (module, manifest) in before.manifests() {
        for old in &manifest.aggregates {
            let Some(new) = candidate.aggregate(&old.name) else {
                continue;
            };
            for event in old.events.iter().filter(|it| it.is_retired) {
                let Some(kept) = new.event(&event.name).filter(|it| it.is_retired) else {
                    continue;
                };
                let pinned = manifest
                    .pins
                    .get(&old.name)
                    .and_then(|it| it.get(&event.name));
                let pinned = pinned.cloned().unwrap_or_default();
                let mut unchanged: Versions = old
                    .events
                    .iter()
                    .map(|it| (it.name.clone(), it.version))
                    .collect();
                unchanged.extend(pinned.clone());
                unchanged.retain(|name, version| {
                    new.event(name).is_some_and(|it| it.version > *version)
                });
                let has_same_text = event.code_hash == kept.code_hash;
                all.push(Retired {
                    module,
                    kind: &old.name,
                    name: &event.name,
                    has_same_text,
                    pinned,
                    unchanged,
                });
            }
        }
    }
    all
}

/// Infers which event versions each `replace` function in `candidate` returns, by comparing source texts instead of
/// running the code. The result is keyed by aggregate type.
pub(crate) fn assumed(before: &Installed, candidate: &Manifest) -> BTreeMap<String, Pins> {
    let mut pins = BTreeMap::<String, Pins>::new();
    for mut event in retired(before, candidate) {
        event
            .unchanged
            .retain(|name, _| event.has_same_text || event.pinned.contains_key(name));
        pins.entry(event.kind.to_owned())
            .or_default()
            .insert(event.name.to_owned(), event.unchanged);
    }
    pins
}

/// Adds `pins`, the event versions that `replace` functions return, to a manifest's JSON.
pub(crate) fn add(manifest: &str, pins: BTreeMap<String, Pins>) -> serde_json::Result<Arc<str>> {
    if pins.values().flat_map(Pins::values).all(Versions::is_empty) {
        return Ok(manifest.into());
    }
    let fields = manifest.trim_start_matches('{');
    let stated = fields
        .split_once(',')
        .filter(|(first, _)| first.starts_with(r#""format":"#));
    let (format, fields) = stated.unwrap_or((r#""format":4"#, fields));
    Ok(format!(
        r#"{{{format},"pins":{},{fields}"#,
        serde_json::to_string(&pins)?
    )
    .into())
}

impl Modules {
    /// Records in the new manifest which event versions its `replace` functions return. Returns warnings.
    pub(super) async fn pin(
        &self,
        before: &Installed,
        new: &mut NewVersion,
    ) -> Result<Vec<String>, DeployError> {
        let manifest: Manifest = serde_json::from_str(&new.manifest).map_err(LoadError::from)?;
        let (mut all, mut warnings) = (assumed(before, &manifest), Vec::new());
        for event in retired(before, &manifest) {
            let is_settled = event.unchanged.is_empty()
                || (event.has_same_text && event.unchanged == event.pinned);
            if is_settled {
                continue;
            }
            let (parts, Retired { kind, name, .. }) =
                (self.replacements(before, new, &event).await?, &event);
            let pins = all
                .entry((*kind).to_owned())
                .or_default()
                .entry((*name).to_owned())
                .or_default();
            for (target, version) in &event.unchanged {
                let is_unstated =
                    |part: &&Value| part["type"] == **target && part["version"].is_null();
                let [old, new] = parts
                    .each_ref()
                    .map(|it| Vec::from_iter(it.iter().filter(is_unstated)));
                let subject = format!("the `replace` function of the `{kind}` event `{name}`");
                if new.is_empty() {
                    continue;
                } else if old == new {
                    pins.insert(target.clone(), *version);
                    warnings.push(format!(
                        "{subject} still returns version {version} of `{target}`, which the node will upcast. Add \
                         `version: {version}` to the returned event so that the test kit upcasts it too"
                    ));
                } else if event.pinned.contains_key(target) {
                    return Err(DeployError::Incompatible(vec![ReasonCode::SchemaChanged.because(format!(
                        "{subject} used to return version {version} of `{target}`, but its output has changed. Add \
                         a `version` field to the returned event to declare which version it is now"
                    ))], None));
                } else {
                    pins.remove(target);
                }
            }
        }
        new.manifest = add(&new.manifest, all).map_err(LoadError::from)?;
        Ok(warnings)
    }

    /// Runs the active and the new `replace` function on some stored instances of `event`. Returns their output as
    /// `[active, new]`.
    async fn replacements(
        &self,
        before: &Installed,
        new: &NewVersion,
        event: &Retired<'_>,
    ) -> Result<[Vec<Value>; 2], DeployError> {
        let (kind, name, base) = (
            event.kind.to_owned(),
            event.name.to_owned(),
            before.index.revision,
        );
        let query = Query {
            kind: kind.clone(),
            wanted: Wanted::Event {
                name: name.clone(),
                above: 0,
            },
        };
        let hits = Search::new(&self.router, vec![query], base, 0)
            .run()
            .await?;
        let records: Vec<_> = hits.into_iter().map(|hit| hit.record).collect();
        let (index, texts) = self
            .loader
            .propose(before, base + 1, std::slice::from_ref(new))?;
        let next = self.loader.quiet().load_index(&index, texts, before)?;
        let modules = [&before.active[event.module], &next.active[&new.name]].map(Arc::clone);
        let run = move || {
            modules.map(|module| match module.replacements(&kind, &name, &records) {
                Err(ScriptError::Unavailable(reason)) => Err(not_ready(reason)),
                // Ignore errors here; the later replay check reports them.
                parts => Ok(parts.unwrap_or_default()),
            })
        };
        let [old, new] = blocking::run(run).await;
        Ok([old?, new?])
    }
}
