//! The caller identity passed to an aggregate type's `present`.

use std::sync::Arc;

use phalanx_actors::presentation::Identity;

use super::Authenticator;
use super::caller::{Caller, Credential};
use super::pattern::Claims;
use super::policy::Role;

impl Caller {
    /// The caller's principal, roles and claims. It has a claim from a view only once that has been looked up.
    pub fn identity(&self) -> Arc<Identity> {
        let identity = || Arc::new(self.identity_with(&self.roles, self.claims()));
        Arc::clone(self.identity.get_or_init(identity))
    }

    fn identity_with(&self, roles: &[Arc<Role>], claims: &Claims) -> Identity {
        let mut identity = Identity::named(&self.principal);
        for role in roles {
            identity = identity.role(&role.name);
        }
        for (name, values) in claims {
            identity = identity.claim(name, values);
        }
        identity
    }
}

impl Authenticator {
    /// Returns [`Caller::identity`] under the current policy. The result can change during a stream, because a caller
    /// that loses a role but none of its permissions keeps its streams open.
    ///
    /// Returns `None` if the roles reference a claim from a view that has not been looked up for `caller`.
    pub fn current_identity(&self, caller: &Caller) -> Option<Arc<Identity>> {
        let snapshot = self.snapshot();
        let (roles, claims) = match &caller.credential {
            Credential::ApiToken(digest) => match snapshot.tokens.get(digest) {
                Some(current) => (current.roles.clone(), current.claims()),
                None => (Vec::new(), caller.claims()),
            },
            Credential::Jwt(_) => {
                let roles = snapshot.policy.roles_named(&caller.role_names());
                (roles, caller.claims())
            }
        };
        let mut claims = claims.clone();
        claims.retain(|name, _| caller.view_claim(name).is_none());
        for source in snapshot.policy.claims_of(&roles) {
            let values = caller.view_claim(&source.name)?.values()?;
            claims.insert(source.name.clone(), values.to_vec());
        }
        Some(Arc::new(caller.identity_with(&roles, &claims)))
    }
}
