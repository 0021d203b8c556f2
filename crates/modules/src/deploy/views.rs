//! Checks that a view's links point to existing targets, and that the view handles the erasure of its aggregates.
//!
//! These checks run on deployment but not on load, so that a binary with different compiled-in views or aggregate types
//! can still load the stored modules.

use phalanx_actors::modules::Revision;
use phalanx_actors::modules::contracts::{Kind, Part};
use phalanx_actors::modules::manifest::{LinkManifest, Manifest, ViewManifest};
use phalanx_answers::modules::{Reason, ReasonCode};

use crate::error::DeployError;
use crate::loader::Installed;

/// Fails if a view of a module being deployed is invalid. Otherwise returns a reason to refuse the deployment for each
/// view of another module that it would break.
pub(super) fn check(
    next: &Installed,
    revision: &Revision,
    current: Option<&Revision>,
    is_deployed: impl Fn(&str) -> bool,
) -> Result<Vec<Reason>, DeployError> {
    let mut reasons = Vec::new();
    for (module, manifest) in next.manifests() {
        for view in &manifest.views {
            let Some(found) = problem(manifest, view, revision) else {
                continue;
            };
            if is_deployed(module) {
                return Err(DeployError::Invalid(found));
            }
            if current.and_then(|it| problem(manifest, view, it)).as_ref() != Some(&found) {
                reasons
                    .push(ReasonCode::InUse.because(format!("in the module `{module}`, {found}")));
            }
        }
    }
    Ok(reasons)
}

fn problem(manifest: &Manifest, view: &ViewManifest, revision: &Revision) -> Option<String> {
    let (name, views) = (&view.reader.name, &revision.projections);
    // Only an import leads to a view that is absent. Its links are checked once their owner is deployed.
    let is_absent = |link: &LinkManifest| {
        views.get(&link.view).is_none() && manifest.needs_import(Part::new(Kind::View, &link.view))
    };
    if let Err(error) = views.check_links(views.get(name)?)
        && !view.links.iter().any(is_absent)
    {
        return Some(error.to_string());
    }
    if manifest.api == 1 || view.is_scoped || view.keeps_erased {
        return None;
    }
    let mut without_handler = view.reader.sources.iter().filter(|it| !it.handles_erasure);
    let kind = &without_handler
        .find(|it| revision.types.is_erasable(&it.name))?
        .name;
    Some(format!(
        "the view `{name}` would keep the rows of an erased `{kind}` aggregate until the next purge; give the view \
         `scope: \"aggregate\"`, `onErased.{kind}` or `keepsErased: true`"
    ))
}
