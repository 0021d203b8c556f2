//! The caller of a request, as an application's handlers see it.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use http::request::Parts;

/// The sender of a request, as an axum extractor for the handlers passed to `NodeBuilder::routes`.
///
/// In public routes it has neither a principal nor roles.
#[derive(Clone)]
pub struct Caller {
    identity: Identity,
    roles: Vec<String>,
}

#[derive(Clone)]
enum Identity {
    Token(Arc<phalanx_auth::Caller>),
    Proxy(NamedByProxy),
    Anonymous,
}

/// A request extension that holds the principal from the header named in `http.principal_header`.
#[derive(Debug, Clone)]
pub(crate) struct NamedByProxy(pub(crate) String);

impl Caller {
    /// The name in the caller's token. Without `[auth]`, the value of the header named in `http.principal_header`,
    /// if the request has one.
    #[must_use]
    pub fn principal(&self) -> Option<&str> {
        match &self.identity {
            Identity::Token(caller) => Some(caller.principal()),
            Identity::Proxy(NamedByProxy(name)) => Some(name),
            Identity::Anonymous => None,
        }
    }

    /// The caller's roles, limited to those that the policy file defines. Empty without `[auth]`.
    #[must_use]
    pub fn roles(&self) -> &[String] {
        &self.roles
    }

    /// Whether [`Self::roles`] contains `role`.
    #[must_use]
    pub fn has_role(&self, role: &str) -> bool {
        self.roles.iter().any(|own| own == role)
    }

    /// The values of a token claim. For a JWT, only claims that the caller's roles reference as `{claim:NAME}`
    /// are kept.
    #[must_use]
    pub fn claim(&self, name: &str) -> &[String] {
        match &self.identity {
            Identity::Token(caller) => caller.claims().get(name).map_or(&[][..], Vec::as_slice),
            Identity::Proxy(_) | Identity::Anonymous => &[],
        }
    }
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Caller")
            .field("principal", &self.principal())
            .field("roles", &self.roles)
            .finish_non_exhaustive()
    }
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        if let Some(caller) = parts.extensions.get::<Arc<phalanx_auth::Caller>>() {
            return Ok(Self {
                roles: caller.role_names().into_iter().map(str::to_owned).collect(),
                identity: Identity::Token(Arc::clone(caller)),
            });
        }
        let named = parts.extensions.get::<NamedByProxy>().cloned();
        Ok(Self {
            identity: named.map_or(Identity::Anonymous, Identity::Proxy),
            roles: Vec::new(),
        })
    }
}
