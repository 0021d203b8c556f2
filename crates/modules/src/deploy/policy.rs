//! The parts of a deployment's checks that depend on the access policy of the deploying node.

use std::collections::BTreeMap;

use phalanx_auth::Catalog;

use super::Deployment;
use crate::Modules;
use crate::error::LoadError;
use crate::loader::Installed;
use crate::sample::Reader;

impl Deployment {
    /// Who may read the states of each aggregate type that has a `present` function in `next`.
    pub(super) fn readers(&self, next: &Installed) -> BTreeMap<String, Vec<Reader>> {
        let of_type = |kind: &str| match &self.authenticator {
            Some(authenticator) => (authenticator.readers(kind).into_iter())
                .map(|(role, claims)| Reader {
                    role: Some(role),
                    claims,
                })
                .collect(),
            None => vec![Reader::default()],
        };
        let presented = next.aggregates().filter(|(_, it)| it.presented.is_some());
        presented
            .map(|(_, it)| (it.name.clone(), of_type(&it.name)))
            .collect()
    }
}

impl Modules {
    /// The warnings that the policy gains through the deployment.
    pub(super) fn policy_warnings(
        &self,
        deployment: &Deployment,
        before: &Installed,
        next: &Installed,
    ) -> Result<Vec<String>, LoadError> {
        let Some(authenticator) = &deployment.authenticator else {
            return Ok(Vec::new());
        };
        // A deployment changes none of the application's own routes, so both catalogs can leave them out.
        let [old, new] = [before, next].map(|installed| {
            let revision = installed.assemble(self.model.revisions());
            revision.map(|it| Catalog::new(&it.types, &it.projections, Vec::new()))
        });
        let warnings = authenticator.new_warnings(&old?, &new?).into_iter();
        Ok(warnings
            .map(|it| format!("with this version, the policy has a new warning: {it}"))
            .collect())
    }
}
