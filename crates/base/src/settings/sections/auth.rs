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
    /// Whether the node is meant to serve everybody who reaches it, without a token. It has no effect with a policy file.
    ///
    /// Default false.
    pub open: bool,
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
    /// The issuer's URL. It is the `iss` claim of the issuer's tokens, and the base URL of its OpenID Connect discovery
    /// document. Required.
    pub url: String,
    /// What the audience claim must be or contain. Required.
    pub audience: String,
    /// The claim that names the audience.
    ///
    /// Default `aud`.
    pub audience_claim: String,
    /// The claim that names the caller.
    ///
    /// Default `sub`.
    pub principal_claim: String,
    /// Prepended to the value of `principal_claim`, to keep different issuers' subjects apart.
    ///
    /// Default `None`: no prefix. Required if there are several issuers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub principal_prefix: Option<String>,
    /// The claim that lists the caller's roles; dots select nested objects.
    ///
    /// Default `roles`.
    pub roles_claim: String,
    /// Whether a string-valued roles claim is split at spaces, like OAuth's `scope`.
    ///
    /// Default true.
    pub split_roles: bool,
    /// The roles that a token may get through `roles_claim`. An empty list allows none.
    ///
    /// Default `None`: every role of the policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allowed_roles: Option<Vec<String>>,
    /// Roles that every token of this issuer has, besides those that it claims.
    ///
    /// Default none.
    pub default_roles: Vec<String>,
    /// The URL of a JSON Web Key Set to fetch in place of discovery.
    ///
    /// Default "": discovery.
    pub jwks_url: String,
    /// A JSON Web Key Set to use in place of discovery. It is reloaded when it changes.
    ///
    /// Default "": discovery.
    pub jwks_file: PathBuf,
    /// The CA of the issuer's HTTPS certificate, in PEM.
    ///
    /// Default "": the system's CAs.
    pub ca_file: PathBuf,
    /// A file with a bearer token to send when fetching the discovery document and the key set. It is reloaded when it
    /// changes.
    ///
    /// Default "": no token.
    pub token_file: PathBuf,
    /// An HTTP proxy for discovery and the key set, as `http://host:port` or `host:port`.
    ///
    /// Default "": no proxy.
    pub proxy: String,
    /// A file with the proxy's `user:password`. It is reloaded when it changes.
    ///
    /// Default "": no login.
    pub proxy_login_file: PathBuf,
}

impl IssuerSettings {
    /// The keys that every `[[auth.issuers]]` block must have.
    pub(crate) const REQUIRED_KEYS: [&str; 2] = ["url", "audience"];

    /// `url` without its trailing slash, which only some providers include.
    #[doc(hidden)]
    pub fn name(&self) -> &str {
        self.url.trim().trim_end_matches('/')
    }

    #[doc(hidden)]
    pub fn prefix(&self) -> &str {
        self.principal_prefix.as_deref().unwrap_or_default()
    }

    #[doc(hidden)]
    pub fn proxy_url(&self) -> Option<String> {
        match self.proxy.trim() {
            "" => None,
            url if url.contains("://") => Some(url.to_owned()),
            address => Some(format!("http://{address}")),
        }
    }

    /// Every setting that is a file path, with its key.
    pub(crate) fn paths(&mut self) -> [(&'static str, &mut PathBuf); 4] {
        [
            ("jwks_file", &mut self.jwks_file),
            ("ca_file", &mut self.ca_file),
            ("token_file", &mut self.token_file),
            ("proxy_login_file", &mut self.proxy_login_file),
        ]
    }

    /// An example issuer, from which the valid setting keys are derived. Every list has an element.
    pub(crate) fn example() -> Self {
        Self {
            principal_prefix: Some(String::new()),
            allowed_roles: Some(vec![String::new()]),
            default_roles: vec![String::new()],
            ..Self::default()
        }
    }
}

impl Default for IssuerSettings {
    fn default() -> Self {
        Self {
            url: String::new(),
            audience: String::new(),
            audience_claim: "aud".to_owned(),
            principal_claim: "sub".to_owned(),
            principal_prefix: None,
            roles_claim: "roles".to_owned(),
            split_roles: true,
            allowed_roles: None,
            default_roles: Vec::new(),
            jwks_url: String::new(),
            jwks_file: PathBuf::new(),
            ca_file: PathBuf::new(),
            token_file: PathBuf::new(),
            proxy: String::new(),
            proxy_login_file: PathBuf::new(),
        }
    }
}
