//! Finds the members that lack an endpoint which a module calls.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;

use super::Deployment;
use crate::Modules;
use crate::loader::Installed;
use crate::service::{Argument, Request};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

impl Modules {
    /// Warns of members that lack an endpoint which a module calls. This is not an error, because calls wait until
    /// their endpoint is configured, and one member's settings must not block a rollback.
    pub(super) async fn endpoint_warnings(
        &self,
        deployment: &Deployment,
        next: &Installed,
    ) -> Vec<String> {
        let mut needed = BTreeSet::new();
        for (name, manifest) in next.manifests() {
            if deployment.may_deploy(name) {
                needed.extend(manifest.calls.iter().map(|it| it.endpoint.clone()));
            }
        }
        if needed.is_empty() {
            return Vec::new();
        }
        let mut members = self.peers.peers();
        members.push(self.router.node_id());
        members.sort_unstable();
        let requests = members.iter().map(|&node| {
            let ask = |reply| Request::Lacks(Argument(needed.clone(), reply));
            self.router.ask_member(node, 0, ask, ANSWER_TIMEOUT)
        });
        let answers = join_all(requests).await;
        let mut warnings = Vec::new();
        for (node, answer) in members.into_iter().zip(answers) {
            let Ok(lacked) = answer else {
                warnings.push(format!("node {node} did not report its endpoints"));
                continue;
            };
            warnings.extend(lacked.iter().map(|name| {
                format!("node {node} lacks [endpoints.{name}], so calls to that endpoint will stall on the shards that the node leads")
            }));
        }
        warnings
    }

    pub(crate) fn missing_endpoints(&self, mut needed: BTreeSet<String>) -> BTreeSet<String> {
        let endpoints = self.model.revisions().endpoints.get();
        needed.retain(|name| self.may_lead && endpoints.is_none_or(|all| !all.contains_key(name)));
        needed
    }
}
