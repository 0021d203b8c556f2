//! The caller identity passed to an aggregate type's `present`.

use std::sync::Arc;

use phalanx_actors::presentation::Identity;

use super::Authenticator;
use super::caller::{Caller, Credential};
use super::policy::Role;

impl Caller {
    /// The caller's principal, roles and token claims.
    pub fn identity(&self) -> Arc<Identity> {
        Arc::clone(
            self.identity
                .get_or_init(|| self.identity_with(&self.roles)),
        )
    }

    fn identity_with(&self, roles: &[Arc<Role>]) -> Arc<Identity> {
        let mut identity = Identity::named(&self.principal);
        for role in roles {
            identity = identity.role(&role.name);
        }
        // Omit claims from views. They are loaded on demand, so only some requests would have them.
        for (name, values) in self.claims() {
            if self.view_claim(name).is_none() {
                identity = identity.claim(name, values);
            }
        }
        Arc::new(identity)
    }
}

impl Authenticator {
    /// Returns [`Caller::identity`] under the current policy. The result can change during a stream, because a caller
    /// that loses a role but none of its permissions keeps its streams open.
    pub fn current_identity(&self, caller: &Caller) -> Arc<Identity> {
        let snapshot = self.snapshot();
        match &caller.credential {
            Credential::ApiToken(digest) => match snapshot.tokens.get(digest) {
                Some(current) => current.identity(),
                None => caller.identity_with(&[]),
            },
            Credential::Jwt(_) => {
                caller.identity_with(&snapshot.policy.roles_named(&caller.role_names()))
            }
        }
    }
}
