//! The reasons for which a token is refused.

use super::issuer::KeyDefect;
use super::pattern::TooManyValues;

/// Why a request is not authenticated. No variant holds any part of the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    #[error("the request needs the header `Authorization: Bearer <token>`")]
    NoToken,
    #[error(
        "the token is not known to this node: it is not a JWT, and the policy file does not list it as an API token"
    )]
    UnknownToken,
    #[error("the token has expired")]
    Expired,
    #[error("the token is not valid yet")]
    NotYetValid,
    #[error("the token is not from an issuer in auth.issuers")]
    Issuer,
    #[error("the token is meant for another audience")]
    Audience,
    #[error(
        "the token's signing algorithm is not allowed: it must be an asymmetric algorithm that matches the key"
    )]
    Algorithm,
    #[error("the token is signed with a key that its issuer does not publish")]
    UnknownKey,
    #[error("the token is signed with a key that cannot be used: {0}")]
    UnusableKey(KeyDefect),
    #[error("the token's signature is invalid")]
    Signature,
    #[error("the token lacks the claim `{0}`")]
    MissingClaim(String),
    #[error("the token's claim `{name}` must be {expected}")]
    InvalidClaim {
        name: String,
        expected: &'static str,
    },
    #[error(
        "the token's subject is also the name of an API token; give its issuer a `principal_prefix`, which may be \"\" \
         if equal names are the same caller"
    )]
    NameOfApiToken,
    #[error(transparent)]
    TooManyValues(#[from] TooManyValues),
    #[error("this node does not have the token's key, and cannot fetch the keys of its issuer")]
    KeysUnavailable,
}

impl Denial {
    /// Whether another key might verify the token.
    pub(super) fn depends_on_keys(&self) -> bool {
        matches!(
            self,
            Self::Algorithm
                | Self::UnknownKey
                | Self::UnusableKey(_)
                | Self::Signature
                | Self::KeysUnavailable
        )
    }
}
