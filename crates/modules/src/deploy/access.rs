//! What a deployment may do with its caller's permissions. `deploy:NAME` gives that module's own data and what others
//! export. Anything more takes the consent of a section of the settings, or `deploy:*`.

use std::sync::Arc;

use phalanx_actors::modules::contracts::listings::{Listing, Resource};
use phalanx_actors::modules::contracts::{Kind, Part};
use phalanx_actors::modules::manifest::Manifest;
use phalanx_answers::modules::ReasonCode;
use phalanx_base::claim_source::ClaimSource;
use phalanx_base::settings::Settings;

use super::Deployment;
use super::checks::refuse;
use crate::Modules;
use crate::error::DeployError;
use crate::loader::Installed;

/// A section of the settings or the policy, which gives secrets, messages or authority to whoever uses a name.
#[derive(Debug, Clone)]
pub(crate) struct Section {
    title: String,
    pub(crate) listing: Listing,
}

impl Section {
    fn new(title: String, resource: Resource, name: &str, modules: &[String]) -> Self {
        let listing = Listing {
            resource,
            name: name.to_owned(),
            modules: modules.to_vec(),
        };
        Self { title, listing }
    }

    pub(crate) fn all_in(settings: &Settings) -> Vec<Self> {
        let mut all = Vec::new();
        for (name, it) in &settings.endpoints {
            let title = format!("[endpoints.{name}]");
            all.push(Self::new(title, Resource::Endpoint, name, &it.modules));
        }
        for (name, it) in &settings.inboxes {
            let title = format!("[inboxes.{name}]");
            all.push(Self::new(title, Resource::Inbox, name, &it.modules));
        }
        for (name, it) in &settings.sources {
            let title = format!("[sources.{name}]");
            all.push(Self::new(title, Resource::Inbox, &it.inbox, &it.modules));
        }
        all
    }

    /// Says that the section lists other modules.
    fn exclusion(&self, module: &str) -> Option<String> {
        let is_excluded = self.listing.excludes(module);
        let title = &self.title;
        is_excluded
            .then(|| format!("the module `{module}` uses {title}, whose `modules` do not list it"))
    }
}

impl Deployment {
    /// Whether the caller may deploy a module, and so may learn of its data.
    pub(super) fn may_deploy(&self, module: &str) -> bool {
        self.candidates.contains_key(module)
            || (self.permitted.as_ref()).is_none_or(|all| all.contains(module))
    }

    /// Whether a view belongs to a module that the caller may not deploy.
    pub(super) fn hides_view(&self, modules: &Installed, view: &str) -> bool {
        let mut views = modules.views();
        views.any(|(module, it)| it.reader.name == view && !self.may_deploy(module))
    }
}

impl Modules {
    /// The sections that a module uses.
    fn sections_of(&self, manifest: &Manifest, claims: &[Arc<ClaimSource>]) -> Vec<Section> {
        let mut all = self.sections.clone();
        for claim in claims {
            let title = format!("[claims.{}] of the policy", claim.name);
            all.push(Section::new(
                title,
                Resource::View,
                &claim.view,
                &claim.modules,
            ));
        }
        // Another member may have an endpoint that this one lacks.
        for name in manifest.calls.iter().map(|it| &it.endpoint) {
            if !(all.iter()).any(|it| it.listing.is_of(Resource::Endpoint, name)) {
                let title = format!("[endpoints.{name}]");
                all.push(Section::new(title, Resource::Endpoint, name, &[]));
            }
        }
        all.retain(|it| it.listing.is_used_by(manifest));
        all
    }

    /// Each active module, with what is wrong, that uses a section which lists only other modules.
    pub fn unlisted(&self, claims: &[Arc<ClaimSource>]) -> Vec<(String, String)> {
        let (installed, mut found) = (self.installed(), Vec::new());
        for (name, manifest) in installed.manifests() {
            for section in self.sections_of(manifest, claims) {
                found.extend(section.exclusion(name).map(|it| (name.to_owned(), it)));
            }
        }
        found
    }

    /// Checks that the caller may activate this version of the module `name`. It must precede every check that runs the
    /// version's code on stored events.
    pub(super) fn check_access(
        &self,
        deployment: &Deployment,
        name: &str,
        manifest: &Manifest,
        before: &Installed,
    ) -> Result<(), DeployError> {
        let active = before.module(name).map(|it| it.manifest());
        let needs_all = |what: String| match deployment.permitted {
            None => Ok(()),
            Some(_) => Err(DeployError::Forbidden(format!(
                "{what} needs the permission `deploy:*`"
            ))),
        };
        for section in self.sections_of(manifest, &deployment.claims) {
            if let Some(exclusion) = section.exclusion(name) {
                return Err(DeployError::Forbidden(exclusion));
            }
            let listing = &section.listing;
            if listing.modules.is_empty() && !active.is_some_and(|it| listing.is_used_by(it)) {
                needs_all(format!(
                    "{} lacks `modules = [\"{name}\"]`, so beginning to use it",
                    section.title
                ))?;
            }
        }
        if manifest.is_unbounded() && !active.is_some_and(Manifest::is_unbounded) {
            needs_all(format!(
                "this version of `{name}` is from an earlier release and reaches every module's data, so going back to it"
            ))?;
        }
        if let Some(claim) = self.doubtful_claim(name, manifest, before) {
            needs_all(format!(
                "the Rust program or a module of an earlier release may use the claim `{claim}` without declaring it, so \
                 beginning to use it"
            ))?;
        }
        check_others(deployment, name, manifest, before)
    }

    /// A claim that the version newly uses and that has no owner, if other code uses claims that nobody knows.
    fn doubtful_claim(
        &self,
        name: &str,
        manifest: &Manifest,
        before: &Installed,
    ) -> Option<String> {
        let mut modules = before.manifests();
        let has_unknown = self.router.compiled_types().has_private_types()
            || modules.any(|(other, it)| other != name && it.is_unbounded());
        let (types, active) = (self.model.current_types(), before.module(name));
        let is_new = |part: Part<'_>| {
            types.contracts().owner(part).is_none()
                && active.is_none_or(|it| it.manifest().import(part).is_none())
        };
        let imported = manifest.imports.iter().map(|it| it.part());
        let mut parts = manifest.subjects().chain(imported);
        let claim = parts.find(|it| has_unknown && it.kind == Kind::Claim && is_new(*it))?;
        Some(claim.subject.to_owned())
    }
}

/// Keeps a deployment away from the types and the rows of the modules that its caller may not deploy.
fn check_others(
    deployment: &Deployment,
    name: &str,
    manifest: &Manifest,
    before: &Installed,
) -> Result<(), DeployError> {
    let mut reasons = Vec::new();
    for (other, foreign) in before.manifests() {
        if deployment.may_deploy(other) {
            continue;
        }
        for kind in manifest.aggregates.iter().map(|it| it.name.as_str()) {
            if foreign.aggregate(kind).is_some() {
                reasons.push(ReasonCode::NameTaken.because(format!(
                    "the module `{name}` declares the aggregate type `{kind}`, which already belongs to the module \
                     `{other}` (to move it between the modules, deploy both in one command)"
                )));
            }
            let reads = (foreign.views.iter()).any(|it| it.reader.source(kind).is_some());
            if reads && deployment.options.keep_rows {
                return Err(DeployError::Forbidden(format!(
                    "the module `{other}` has a view of `{kind}`, so keeping rows needs the permission `deploy:{other}`"
                )));
            }
        }
    }
    refuse(reasons)
}
