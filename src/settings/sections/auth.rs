//! Section `[auth]`: where the roles, the API tokens and the keys of token issuers come from.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Authentication and authorisation. Without a policy file, every request is allowed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct AuthSettings {
    /// The file with the roles and the hashes of API tokens. It is reloaded when it changes.
    ///
    /// Default "": no authentication.
    pub policy_file: PathBuf,
    /// The OpenID Connect providers whose JWTs are accepted, as `[[auth.issuers]]` blocks.
    ///
    /// Default none.
    pub issuers: Vec<IssuerSettings>,
}

impl AuthSettings {
    /// Whether requests need a token.
    #[must_use]
    pub fn is_on(&self) -> bool {
        !self.policy_file.as_os_str().is_empty()
    }
}

/// One issuer of JWTs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct IssuerSettings {
    /// The `iss` claim of its tokens, and the base of its discovery document. Required.
    pub url: String,
    /// What the `aud` claim must contain. Required.
    pub audience: String,
    /// The claim that lists the caller's roles; dots select nested objects.
    ///
    /// Default `roles`.
    pub roles_claim: String,
    /// Prefix for the `sub` claim in the principal, which keeps the subjects of different issuers apart.
    ///
    /// Default "".
    pub principal_prefix: String,
    /// A JSON Web Key Set to use in place of discovery. It is reloaded when it changes.
    ///
    /// Default "": discovery.
    pub jwks_file: PathBuf,
    /// The CA of the issuer's HTTPS certificate, in PEM.
    ///
    /// Default "": the system's CAs.
    pub ca_file: PathBuf,
}

impl IssuerSettings {
    /// The keys that a block may leave out.
    pub(crate) const OPTIONAL_KEYS: [&str; 4] =
        ["roles_claim", "principal_prefix", "jwks_file", "ca_file"];
}

impl Default for IssuerSettings {
    fn default() -> Self {
        Self {
            url: String::new(),
            audience: String::new(),
            roles_claim: "roles".to_owned(),
            principal_prefix: String::new(),
            jwks_file: PathBuf::new(),
            ca_file: PathBuf::new(),
        }
    }
}
