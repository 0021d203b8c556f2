//! What the policy would mean for code that is about to be deployed.

use std::collections::{BTreeMap, BTreeSet};

use super::permission::Grant;
use super::policy::{Policy, Role};
use super::{Authenticator, Catalog};

impl Authenticator {
    /// The roles that may read some states of an aggregate type, each with the names of the claims that its
    /// permissions or API tokens have.
    pub fn readers(&self, kind: &str) -> BTreeMap<String, BTreeSet<String>> {
        let snapshot = self.snapshot();
        let policy = &snapshot.policy;
        let reads = |grant: &Grant| match grant {
            Grant::Read([kinds, _]) => kinds.may_be(kind),
            other => *other == Grant::Everything,
        };
        let roles = policy.roles.values();
        let readers = roles.filter(|role| role.grants.iter().any(reads));
        readers
            .map(|role| (role.name.clone(), claim_names(policy, role)))
            .collect()
    }

    /// The warnings that the policy has with the names of `next`, but not with those of `active`.
    pub fn new_warnings(&self, active: &Catalog, next: &Catalog) -> Vec<String> {
        let snapshot = self.snapshot();
        let file = &self.settings.policy_file;
        let [known, mut found] =
            [active, next].map(|it| it.warnings(file, &snapshot.policy, Vec::new()));
        found.retain(|it| !known.contains(it));
        found
    }
}

fn claim_names(policy: &Policy, role: &Role) -> BTreeSet<String> {
    let patterns = role.grants.iter().flat_map(Grant::patterns);
    let referenced = patterns.flat_map(|it| it.claim_names()).map(str::to_owned);
    let tokens = (policy.tokens.iter()).filter(|it| it.roles.contains(&role.name));
    referenced
        .chain(tokens.flat_map(|it| it.claims.keys().cloned()))
        .collect()
}
