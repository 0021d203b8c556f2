//! An authenticated caller with its roles, and the reasons for which a token is refused.

use std::sync::{Arc, Weak};
use std::time::Duration;

use jiff::Timestamp;

use super::issuer::Key;
use super::permission::{Grant, Need};
use super::policy::{Digest, Role};
use crate::util::rate_limit::{Bucket, now_ns};

/// The longest principal, in bytes.
const MAX_PRINCIPAL_BYTES: usize = 255;

/// Why a request is not authenticated. No variant holds any part of the token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denial {
    #[error("the request needs the header `Authorization: Bearer <token>`")]
    NoToken,
    #[error("the token is not known to this node")]
    UnknownToken,
    #[error("the token has expired")]
    Expired,
    #[error("the token is not valid yet")]
    NotYetValid,
    #[error("the token is not from an issuer in auth.issuers")]
    Issuer,
    #[error("the token is meant for another audience")]
    Audience,
    #[error("the token is not signed with an asymmetric algorithm that its key allows")]
    Algorithm,
    #[error("the token is signed with a key that its issuer does not publish")]
    UnknownKey,
    #[error("the token's signature is wrong")]
    Signature,
    #[error("the token needs the claims iss, aud, exp, and a sub of at most 255 bytes")]
    Claims,
    #[error("this node has not been able to fetch the keys of the token's issuer")]
    KeysUnavailable,
}

/// What a caller has presented.
#[derive(Debug)]
pub(super) enum Credential {
    ApiToken(Digest),
    /// The key that verified it, which lives for as long as its issuer publishes it.
    Jwt(Weak<Key>),
}

impl Credential {
    pub(super) fn is_withdrawn(&self) -> bool {
        matches!(self, Self::Jwt(key) if key.strong_count() == 0)
    }
}

/// Who sends a request, and what they may do under one version of the policy.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(super) principal: String,
    pub(super) roles: Vec<Arc<Role>>,
    pub(super) expires: Option<Timestamp>,
    pub(super) credential: Credential,
    pub(super) bucket: Arc<Bucket>,
}

impl Caller {
    pub(crate) fn principal(&self) -> &str {
        &self.principal
    }

    /// Its roles that the policy defines.
    pub(crate) fn role_names(&self) -> Vec<&str> {
        self.roles.iter().map(|role| role.name.as_str()).collect()
    }

    /// What its roles allow, as the policy has it.
    pub(crate) fn permissions(&self) -> Vec<String> {
        self.grants().map(Grant::to_string).collect()
    }

    /// Whether one of its roles allows this.
    pub(crate) fn may(&self, need: Need<'_>) -> bool {
        self.grants()
            .any(|grant| grant.allows(need, &self.principal))
    }

    /// The columns of a view in which the principal marks the rows that the caller may read.
    pub(crate) fn row_filters(&self, view: &str) -> Vec<&str> {
        let filters = self
            .grants()
            .filter_map(|grant| grant.row_filter(view, &self.principal));
        let mut columns: Vec<&str> = filters.collect();
        columns.sort_unstable();
        columns.dedup();
        columns
    }

    /// Counts a request against the highest rate limit that one of its roles sets. The error is that
    /// limit and the time to wait.
    pub(crate) fn admit(&self) -> Result<(), (u32, Duration)> {
        let limits = self.roles.iter().filter_map(|role| role.rate_limit);
        match limits.max() {
            Some(rate) => self
                .bucket
                .take(rate, now_ns())
                .map_err(|wait| (rate, wait)),
            None => Ok(()),
        }
    }

    pub(super) fn grants(&self) -> impl Iterator<Item = &Grant> {
        self.roles.iter().flat_map(|role| &role.grants)
    }

    pub(super) fn is_expired(&self) -> bool {
        self.expires.is_some_and(|at| at <= Timestamp::now())
    }
}

/// Whether a text can be stored with events and shown as a CloudEvents attribute.
pub(crate) fn is_fit_for_principal(text: &str) -> bool {
    let is_fit = |character: char| {
        let code = u32::from(character);
        let noncharacter = (0xfdd0..=0xfdef).contains(&code) || code & 0xfffe == 0xfffe;
        !character.is_control() && !noncharacter
    };
    (1..=MAX_PRINCIPAL_BYTES).contains(&text.len()) && text.chars().all(is_fit)
}
