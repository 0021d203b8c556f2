//! Section `[auth]`: where the roles, the API tokens and the keys of token issuers come from.

use std::path::PathBuf;

use crate::settings::declaration::section;

section! {
    /// Authentication and authorisation. Without a policy file, every request is allowed.
    #[non_exhaustive]
    pub struct AuthSettings {
        /// The file with the roles and the hashes of API tokens, reloaded when it changes. With it, every request but
        /// the health probes and the console's files needs a bearer token. If empty, there is no authentication.
        pub policy_file: PathBuf,
        /// Whether the node is meant to serve everybody who reaches it, without a token. A node without `policy_file`
        /// needs this to listen beyond loopback, and to serve data that has been under a policy. It has no effect with
        /// `policy_file`. True lets every client read, write and operate everything, under any host name unless
        /// `http.allowed_hosts` lists some.
        pub open: bool,
        /// One block for each OpenID Connect provider whose JWTs are accepted; an issuer may have a block for each
        /// audience. `docs/security/jwt.md` has the blocks for common providers. The files are read again when they
        /// change, and `HTTPS_PROXY` is ignored.
        /// ```toml
        /// [[auth.issuers]]
        /// url = "https://id.example.com"
        /// audience = "phalanx"
        /// allowed_roles = ["customer"]
        /// ```
        pub issuers: Vec<IssuerSettings>,
    }
}

impl AuthSettings {
    /// Whether requests need a token.
    #[must_use]
    pub fn is_on(&self) -> bool {
        !self.policy_file.as_os_str().is_empty()
    }
}

section! {
    /// One issuer of JWTs.
    #[non_exhaustive]
    pub struct IssuerSettings {
        /// The `iss` claim. The keys are found by discovery at this URL.
        #[key(required)]
        pub url: String,
        /// What the audience claim must be or contain.
        #[key(required)]
        pub audience: String,
        /// The claim that names the audience.
        pub audience_claim: String = "aud".to_owned(),
        /// The claim that names the caller: a text or a whole number, of at most 255 bytes with its prefix. With
        /// "email", a token whose `email_verified` is false is refused.
        pub principal_claim: String = "sub".to_owned(),
        /// Put before that claim, to keep the issuers' subjects apart; required if there are several issuers.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub principal_prefix: Option<String>,
        /// The claim with the roles: a list, a text, or an object whose keys count if their value is true or a
        /// non-empty object. Dots select nested objects, as in "realm_access.roles", and may also be part of a key.
        pub roles_claim: String = "roles".to_owned(),
        /// Whether a single text holds several roles, with spaces between.
        pub split_roles: bool = true,
        /// The only roles that the claim can give; without this key, all, and with an empty list, none. It does not
        /// limit `default_roles`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub allowed_roles: Option<Vec<String>>,
        /// Roles of every token of this issuer, besides those that it claims.
        pub default_roles: Vec<String>,
        /// A key set to fetch in place of discovery.
        pub jwks_url: String,
        /// A key set to read in place of discovery.
        pub jwks_file: PathBuf,
        /// The issuer's CA, in PEM, in place of the system's.
        pub ca_file: PathBuf,
        /// A bearer token for fetching the discovery document and the keys.
        pub token_file: PathBuf,
        /// An HTTP proxy for fetching them, as `http://host:port` or `host:port`.
        pub proxy: String,
        /// The proxy's `user:password`.
        pub proxy_login_file: PathBuf,
    }
}

impl IssuerSettings {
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
}
