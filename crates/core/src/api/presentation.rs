//! The form of a state that HTTP clients see.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

type Render<S> = dyn Fn(&S, &Viewer<'_>) -> serde_json::Result<Box<RawValue>> + Send + Sync;

/// Turns a state `S` into what a caller sees: the result of [`Aggregate::present`](crate::api::aggregate::Aggregate::present).
///
/// ```
/// use phalanx_actors::prelude::*;
///
/// struct Wallet { balance: i64, risk: u8 }
///
/// #[derive(Serialize, JsonSchema)]
/// struct PublicWallet { balance: i64, risk: Option<u8> }
///
/// fn present() -> Option<Presenter<Wallet>> {
///     Some(Presenter::new(|state: &Wallet, caller| PublicWallet {
///         balance: state.balance,
///         risk: caller.has_role("support").then_some(state.risk),
///     }))
/// }
/// ```
pub struct Presenter<S> {
    #[doc(hidden)]
    pub render: Box<Render<S>>,
    #[doc(hidden)]
    pub schema: fn() -> Value,
}

impl<S: 'static> Presenter<S> {
    /// Wraps a pure function. OpenAPI describes the state with the schema of `P`.
    #[must_use]
    pub fn new<P: Serialize + JsonSchema + 'static>(
        present: impl Fn(&S, &Viewer<'_>) -> P + Send + Sync + 'static,
    ) -> Self {
        Self {
            render: Box::new(move |state: &S, caller: &Viewer<'_>| {
                to_raw_value(&present(state, caller))
            }),
            schema: || schemars::schema_for!(P).to_value(),
        }
    }
}

impl<S> fmt::Debug for Presenter<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Presenter").finish_non_exhaustive()
    }
}

/// What a presenter knows about a read: who the caller is, and which aggregate is read.
#[derive(Debug, Clone, Copy)]
pub struct Viewer<'a> {
    #[doc(hidden)]
    pub id: &'a str,
    #[doc(hidden)]
    pub identity: &'a Identity,
}

impl Viewer<'_> {
    /// The aggregate's id, as in the URL.
    #[must_use]
    pub fn id(&self) -> &str {
        self.id
    }

    /// The name in the caller's token. Without `[auth]`, the value of `http.principal_header`, if there is one.
    #[must_use]
    pub fn principal(&self) -> Option<&str> {
        self.identity.principal.as_deref()
    }

    /// The caller's roles, limited to those that the policy defines. Empty without `[auth]`.
    #[must_use]
    pub fn roles(&self) -> &[String] {
        &self.identity.roles
    }

    /// Whether [`Self::roles`] contains `role`.
    #[must_use]
    pub fn has_role(&self, role: &str) -> bool {
        self.roles().iter().any(|own| own == role)
    }

    /// The values of the caller's claims, by name. Of a JWT's claims and of claims from views, it includes only those that
    /// the caller's roles reference as `{claim:NAME}`.
    #[must_use]
    pub fn claims(&self) -> &BTreeMap<String, Vec<String>> {
        &self.identity.claims
    }
}

/// A caller's principal, roles and claims. The default is anonymous.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Identity {
    // Sent between nodes: a change needs a new protocol version.
    principal: Option<String>,
    roles: Vec<String>,
    claims: BTreeMap<String, Vec<String>>,
}

impl Identity {
    /// A principal without roles or claims.
    #[must_use]
    pub fn named(principal: &str) -> Self {
        Self {
            principal: Some(principal.to_owned()),
            ..Self::default()
        }
    }

    /// Adds a role.
    #[must_use]
    pub fn role(mut self, role: &str) -> Self {
        self.roles.push(role.to_owned());
        self
    }

    /// Sets the values of the token claim `name`.
    #[must_use]
    pub fn claim(
        mut self,
        name: &str,
        values: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        let values = values.into_iter().map(Into::into).collect();
        self.claims.insert(name.to_owned(), values);
        self
    }
}
