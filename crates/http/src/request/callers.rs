//! Identifies the caller: by its token or, without `[auth]`, by a header that a reverse proxy sets.
//!
//! A client that bypasses the proxy can claim any identity, so the header is read only if the
//! settings name one. Invariant: its value is stored with events and never appears in a log or a
//! problem.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderName, request};
use phalanx_auth::{Authenticator, Caller, is_valid_principal};
use phalanx_base::settings::Settings;
use phalanx_base::settings::values::principal_header::principal_header;
use phalanx_net::tls::HttpsCertificate;

use super::browsers::BrowserPolicy;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::routes::Permission;

/// The longest name of a principal, in bytes.
pub(crate) const MAX_BYTES: usize = 255;

/// How callers connect and are identified, and which web pages may call.
#[derive(Debug, Clone, Default)]
pub struct Callers {
    header: Option<HeaderName>,
    required: bool,
    pub(crate) browsers: BrowserPolicy,
    pub(crate) authenticator: Option<Arc<Authenticator>>,
    pub certificate: Option<Arc<HttpsCertificate>>,
    pub(crate) after_write_window: Option<Duration>,
}

impl From<&Settings> for Callers {
    fn from(settings: &Settings) -> Self {
        let http = &settings.http;
        Self {
            // The header name was validated when the settings were loaded.
            header: principal_header(&http.principal_header).unwrap_or_default(),
            required: http.require_principal,
            browsers: BrowserPolicy::from(settings),
            authenticator: None,
            certificate: None,
            after_write_window: (http.after_write_window_s > 0)
                .then(|| Duration::from_secs(http.after_write_window_s)),
        }
    }
}

impl Callers {
    /// Makes callers authenticate with tokens. Disables the proxy's principal header, so that it cannot override
    /// a token.
    pub fn authenticate_with(&mut self, authenticator: Arc<Authenticator>) {
        self.authenticator = Some(authenticator);
        self.header = None;
        self.required = false;
    }

    /// The principal of a request, which is stored with its events.
    ///
    /// # Errors
    /// 400 `invalid-header`.
    pub(crate) fn principal(&self, parts: &request::Parts) -> Result<Option<String>, Problem> {
        match parts.extensions.get::<Arc<Caller>>() {
            Some(caller) => Ok(Some(caller.principal().to_owned())),
            None => self.read(&parts.headers),
        }
    }

    /// The principal header, if configured, and whether it is required.
    pub(crate) fn header(&self) -> Option<(&HeaderName, bool)> {
        self.header.as_ref().map(|name| (name, self.required))
    }

    /// Reads the principal header. A proxy may send it empty for an anonymous caller.
    ///
    /// # Errors
    /// 400 `invalid-header`.
    fn read(&self, headers: &HeaderMap) -> Result<Option<String>, Problem> {
        let Some(name) = &self.header else {
            return Ok(None);
        };
        let mut values = headers.get_all(name).iter();
        let Some(value) = values.next() else {
            return Ok(None);
        };
        let refused = |detail: &'static str| {
            Err(Problem::new(Code::InvalidHeader, detail).with("header", name.as_str()))
        };
        if values.next().is_some() {
            return refused("the principal header appears twice");
        }
        let text = std::str::from_utf8(value.as_bytes())
            .unwrap_or("\0")
            .trim_ascii();
        if text.is_empty() {
            return Ok(None);
        }
        if !is_valid_principal(text) {
            return refused(
                "the principal header must be at most 255 bytes of UTF-8, without control characters",
            );
        }
        Ok(Some(text.to_owned()))
    }

    /// Enforces `http.require_principal` on endpoints that expose aggregates, read models or streams.
    ///
    /// # Errors
    /// 401 `unauthenticated`, 400 `invalid-header`.
    pub(crate) fn check(
        &self,
        permission: Permission,
        headers: &HeaderMap,
    ) -> Result<(), Box<Problem>> {
        if !self.required || !permission.needs_principal() || self.read(headers)?.is_some() {
            return Ok(());
        }
        let detail = "the request has no principal header from a proxy (http.require_principal)";
        Err(Box::new(Problem::new(Code::Unauthenticated, detail)))
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn read(values: &[&[u8]]) -> Result<Option<String>, Problem> {
        let callers = Callers {
            header: Some(HeaderName::from_static("x-forwarded-user")),
            ..Callers::default()
        };
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append("x-forwarded-user", HeaderValue::from_bytes(value).unwrap());
        }
        callers.read(&headers)
    }

    #[test]
    fn a_name_is_text_of_a_bounded_length() {
        let longest = [b'a'; MAX_BYTES];
        for good in [&b"ada"[..], "Zo\u{eb} M\u{fc}ller".as_bytes(), &longest] {
            let text = std::str::from_utf8(good).unwrap();
            assert_eq!(read(&[good]).unwrap().as_deref(), Some(text));
        }
        assert_eq!(read(&[]).unwrap(), None);
        assert_eq!(read(&[b""]).unwrap(), None);
        for bad in [
            &[b'a'; MAX_BYTES + 1][..],
            b"a\tb",
            b"\xff",
            "\u{85}x".as_bytes(),
        ] {
            let problem = read(&[bad]).unwrap_err();
            assert_eq!(problem.code(), Code::InvalidHeader);
        }
        assert_eq!(
            read(&[b"ada", b"ada"]).unwrap_err().code(),
            Code::InvalidHeader
        );
    }

    #[test]
    fn headers_with_another_meaning_are_not_taken() {
        for name in [
            "Authorization",
            "cookie",
            "Idempotency-Key",
            "Phalanx-Position",
            "a b",
        ] {
            assert!(principal_header(name).is_err(), "{name}");
        }
        assert_eq!(principal_header(""), Ok(None));
        let found = principal_header("X-Forwarded-User").unwrap().unwrap();
        assert_eq!(found.as_str(), "x-forwarded-user");
    }
}
