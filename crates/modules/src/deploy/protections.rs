//! Finds the protections that a deployment removes: whatever hides data, or keeps a command from running or from running
//! twice. Each needs `--accept-loss`, also in a rollback.

use std::collections::BTreeSet;
use std::sync::Arc;

use phalanx_actors::modules::manifest::{AggregateManifest, InboxManifest, Manifest};
use phalanx_base::util::blocking;
use phalanx_engine::EngineError;

use crate::Modules;
use crate::error::LoadError;
use crate::loader::Installed;

impl Modules {
    /// Describes each protection that `before` has and `next` lacks, as far as their definitions show.
    pub(super) async fn removed_protections(
        &self,
        before: &Installed,
        next: &Installed,
    ) -> Result<Vec<String>, LoadError> {
        let mut removed = Vec::new();
        for (_, old) in before.aggregates() {
            if let Some((_, new)) = next.aggregate(&old.name) {
                removed.extend(of_aggregate(old, new));
            }
        }
        removed.extend(of_views(before, next));
        let changed = next.index.modules.iter();
        let changed = changed.filter(|(_, it)| it.revision == next.index.revision);
        let changed = BTreeSet::from_iter(changed.map(|(name, _)| name.as_str()));
        let old_inboxes = self.inboxes(before, &changed).await?;
        if old_inboxes.is_empty() {
            return Ok(removed);
        }
        for new in self.inboxes(next, &changed).await? {
            if let Some(old) = old_inboxes.iter().find(|it| it.name == new.name) {
                removed.extend(of_inbox(old, &new));
            }
        }
        Ok(removed)
    }

    /// The inboxes of some modules. Their code describes them anew, because earlier releases stored less of them.
    async fn inboxes(
        &self,
        installed: &Installed,
        modules: &BTreeSet<&str>,
    ) -> Result<Vec<InboxManifest>, LoadError> {
        let mut inboxes = Vec::new();
        for (name, module) in &installed.active {
            let is_wanted = modules.contains(&**name) && !module.manifest().inboxes.is_empty();
            let Some(source) = installed.source(name).filter(|_| is_wanted).cloned() else {
                continue;
            };
            let (loader, name, module) = (self.loader.quiet(), name.clone(), Arc::clone(module));
            let evaluate = move || loader.evaluate_stored(&name, &source, module.manifest());
            match blocking::run(evaluate).await {
                Ok(it) => inboxes.extend(serde_json::from_str::<Manifest>(&it.manifest)?.inboxes),
                // A version that does not load must not block its own replacement.
                Err(EngineError::Script(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(inboxes)
    }
}

fn of_aggregate(old: &AggregateManifest, new: &AggregateManifest) -> Vec<String> {
    let (kind, mut removed) = (&old.name, Vec::new());
    if old.presented.is_some() && new.presented.is_none() {
        removed.push(format!(
            "this version removes the `present` function of `{kind}`, so callers with `read:` permission will see its \
             whole state"
        ));
    }
    for function in &old.unique {
        // The same code under another name is the same constraint.
        let mut kept = new.unique.iter();
        if !kept.any(|it| it.name == function.name || it.code_hash == function.code_hash) {
            removed.push(format!(
                "this version removes `unique.{}` from `{kind}`, so that uniqueness constraint is no longer enforced",
                function.name
            ));
        }
    }
    for command in old.commands.iter().filter(|it| it.is_internal) {
        if new.command(&command.name).is_some_and(|it| !it.is_internal) {
            removed.push(format!(
                "this version lets clients send the internal command `{}` of `{kind}`",
                command.name
            ));
        }
    }
    removed
}

fn of_views(before: &Installed, next: &Installed) -> Vec<String> {
    let mut removed = Vec::new();
    for old in before.manifests().flat_map(|(_, it)| &it.views) {
        let name = &old.reader.name;
        let views = next.manifests().flat_map(|(_, it)| &it.views);
        let columns = views
            .filter(|it| it.reader.name == *name)
            .flat_map(|it| &it.columns);
        for column in columns.filter(|it| !it.is_hidden) {
            if (old.columns.iter()).any(|it| it.name == column.name && it.is_hidden) {
                removed.push(format!(
                    "callers of the view `{name}` would newly see its hidden column `{}`",
                    column.name
                ));
            }
        }
    }
    removed
}

fn of_inbox(old: &InboxManifest, new: &InboxManifest) -> Vec<String> {
    let (name, mut removed) = (&old.name, Vec::new());
    if old.has_decode && !new.has_decode {
        removed.push(format!(
            "the inbox `{name}` loses its `decode`, so its sources will ignore tombstones and park records that are \
             not JSON"
        ));
    }
    if old.id_hash != new.id_hash {
        removed.push(format!(
            "the `id` function of the inbox `{name}` changes, so an event that it has handled may get another id, and \
             be applied twice if it arrives again"
        ));
    }
    if let Some(target) = new.targets.difference(&old.targets).next() {
        removed.push(format!(
            "the `map` of the inbox `{name}` gains the target `{target}`, so an event that it has handled may be \
             applied there too if it arrives again"
        ));
    }
    removed
}
