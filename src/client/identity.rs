//! Principals, idempotency keys, and the ids and digests derived from them.
//!
//! Invariant: the way that ids and digests are derived never changes, because a retry may reach a node that runs a
//! later release.

use axum::extract::FromRequestParts;
use http::request::Parts;
use phalanx_actors::format::idempotency::unquote;
use phalanx_http::{Caller, check_idempotency_key, read_idempotency_key};
use ring::hmac;
use serde_json::Value;

use super::Error;

/// The sender of a command: a [`Caller`], a name, or an application's own user type.
pub trait Principal {
    /// The name that `decide` sees and that is stored with the events, or `None` for an anonymous sender.
    fn principal(&self) -> Option<&str>;
}

impl Principal for Caller {
    fn principal(&self) -> Option<&str> {
        // Calls the inherent method, so this does not recurse.
        Self::principal(self)
    }
}

impl Principal for str {
    fn principal(&self) -> Option<&str> {
        Some(self)
    }
}

impl Principal for String {
    fn principal(&self) -> Option<&str> {
        Some(self)
    }
}

impl<T: Principal + ?Sized> Principal for &T {
    fn principal(&self) -> Option<&str> {
        T::principal(self)
    }
}

impl<T: Principal> Principal for Option<T> {
    fn principal(&self) -> Option<&str> {
        self.as_ref().and_then(T::principal)
    }
}

/// An optional key that makes a command safe to retry. It has 1 to 255 visible ASCII characters.
///
/// As an extractor, it reads the optional `Idempotency-Key` header.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IdempotencyKey(Option<String>);

impl IdempotencyKey {
    /// The key, if there is one.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        self.0.as_deref()
    }

    pub(super) fn checked(self) -> Result<Self, Error> {
        if let Some(key) = &self.0 {
            check_idempotency_key(key).map_err(Error::new)?;
        }
        Ok(self)
    }

    pub(super) fn into_inner(self) -> Option<String> {
        self.0
    }

    pub(super) fn new_id(&self, principal: Option<&str>) -> String {
        let id = match self.derive("id", principal.unwrap_or_default()) {
            Some(bytes) => uuid::Builder::from_custom_bytes(bytes).into_uuid(),
            None => uuid::Uuid::new_v4(),
        };
        id.to_string()
    }

    /// Returns a hash of this key and an HMAC of `request`, for storage. The HMAC's secret is the original key,
    /// which is never stored, so the journal cannot be used to guess a password in the request.
    pub(super) fn for_request(&self, mut request: Value) -> Option<(String, [u8; 16])> {
        request.sort_all_objects();
        let stored = u128::from_be_bytes(self.derive("key", "")?);
        let digest = self.derive("request", &request.to_string())?;
        Some((format!("{stored:032x}"), digest))
    }

    fn derive(&self, purpose: &str, text: &str) -> Option<[u8; 16]> {
        let key = self.0.as_deref()?;
        let unquoted = unquote(key);
        let key = unquoted.as_deref().unwrap_or(key);
        let key = hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes());
        let tag = hmac::sign(&key, format!("{purpose}\0{text}").as_bytes());
        tag.as_ref().first_chunk().copied()
    }
}

impl From<&Self> for IdempotencyKey {
    fn from(key: &Self) -> Self {
        key.clone()
    }
}

impl From<String> for IdempotencyKey {
    fn from(key: String) -> Self {
        Self(Some(key))
    }
}

impl From<&String> for IdempotencyKey {
    fn from(key: &String) -> Self {
        Self(Some(key.clone()))
    }
}

impl From<&str> for IdempotencyKey {
    fn from(key: &str) -> Self {
        Self(Some(key.to_owned()))
    }
}

impl From<Option<&str>> for IdempotencyKey {
    fn from(key: Option<&str>) -> Self {
        Self(key.map(str::to_owned))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for IdempotencyKey {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Error> {
        read_idempotency_key(&parts.headers)
            .map(Self)
            .map_err(Error::new)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The values are from Python's `hmac`.
    #[test]
    fn derivations_are_stable() {
        let key = IdempotencyKey::from("k-1");
        assert_eq!(
            key.new_id(Some("ada")),
            "87c79909-81ac-8bfc-beee-f3ced524d5b4"
        );
        let (stored, digest) = key.for_request(json!({"b": 1, "a": "x"})).unwrap();
        assert_eq!(stored, "84e1d7eedeef306406b70e28a1dec162");
        assert_eq!(
            u128::from_be_bytes(digest),
            0x68ad604c_7f2da633_e1b08856_77932220
        );
    }

    #[test]
    fn an_id_depends_on_principal_and_key_but_not_on_quotes() {
        let id = |principal, key: Option<&str>| IdempotencyKey::from(key).new_id(principal);
        let first = id(Some("ada"), Some("k"));
        assert_eq!(id(Some("ada"), Some("\"k\"")), first);
        assert_ne!(id(Some("bob"), Some("k")), first);
        assert_ne!(id(None, Some("k")), first);
        assert_ne!(id(Some("ada"), Some("l")), first);
        assert_ne!(id(Some("ada"), None), id(Some("ada"), None));
    }
}
