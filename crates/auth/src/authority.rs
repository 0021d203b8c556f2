//! The sender's roles and claims, which are stored with a scheduled command. They are needed to authorize the command
//! when it is due, because the sender's token may have expired by then.

use std::sync::{Arc, Weak};

use serde::{Deserialize, Serialize};

use super::Authenticator;
use super::caller::{Caller, Credential};
use super::pattern::Claims;

/// Role names and token claims. Stored as JSON: never rename its fields.
#[derive(Debug, Serialize, Deserialize)]
pub struct Authority {
    roles: Vec<String>,
    claims: Claims,
    pub is_api_token: bool,
}

impl Caller {
    /// The roles and claims to store with a scheduled command: the caller's roles that may schedule, and its token's
    /// claims.
    pub fn scheduling_authority(&self) -> Authority {
        let roles = self.roles.iter().filter(|role| role.may_schedule);
        let mut claims = self.claims().clone();
        claims.retain(|name, _| self.view_claim(name).is_none());
        Authority {
            roles: roles.map(|role| role.name.clone()).collect(),
            claims,
            is_api_token: matches!(self.credential, Credential::ApiToken(_)),
        }
    }

    /// Whether all the caller's roles may schedule commands.
    pub fn may_schedule_freely(&self) -> bool {
        self.roles.iter().all(|role| role.may_schedule)
    }
}

impl Authenticator {
    /// Builds a caller from stored roles and claims, under the current policy. The caller has no valid credential, so
    /// use it only for permission checks. Returns `None` if filling the claims into the current permissions yields too
    /// many values.
    pub fn caller_with(&self, principal: &str, authority: &Authority) -> Option<Arc<Caller>> {
        let snapshot = self.snapshot();
        let caller = Caller::new(
            &snapshot.policy,
            principal.to_owned(),
            snapshot.policy.roles_named(&authority.roles),
            authority.claims.clone(),
            None,
            Credential::Jwt(Weak::new()),
            Arc::default(),
        );
        caller.ok().map(Arc::new)
    }

    /// One `Caller` per API token of this principal.
    pub fn token_callers(&self, principal: &str) -> Vec<Arc<Caller>> {
        let snapshot = self.snapshot();
        let callers = snapshot.tokens.values();
        callers
            .filter(|it| it.principal == principal)
            .cloned()
            .collect()
    }
}
