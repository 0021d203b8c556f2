//! Protection against cross-site request forgery and DNS rebinding, and CORS for trusted origins.
//!
//! Browsers send `Origin` with every request that can change something, and `Sec-Fetch-Site` to HTTPS and
//! loopback URLs. Pages cannot forge these headers. A request with neither is not from a page, and is allowed.
//!
//! In DNS rebinding, an attacker points their own DNS name at this node. Their page is then same-origin, so `Origin`
//! equal to `Host` proves nothing. The attack works only over plain HTTP, because the node has no certificate for
//! the attacker's name. So a plain HTTP page may write only if its host is an IP address, `localhost` or a configured
//! name. Reads by such a page cannot be told from any other client's, so a node without tokens serves no other
//! name at all, unless `auth.open` says that it serves everybody.

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, ALLOW, HOST, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, request};
use phalanx_base::settings::Settings;
use phalanx_base::settings::values::public_url::PublicUrl;
use phalanx_base::settings::values::web_origin::{
    WebOrigin, is_address_or_localhost, parse_host, split_port,
};

use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::routes::Permission;

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The response headers of this API that browsers hide from other origins by default.
const EXPOSED: HeaderValue = HeaderValue::from_static(
    "ETag, Location, Link, Retry-After, Allow, Accept, Accept-Encoding, WWW-Authenticate, \
     Phalanx-Position, Idempotent-Replay, Preference-Applied, Phalanx-Timeline, Phalanx-Omitted, \
     Phalanx-Lag, Phalanx-Truncated, Phalanx-Route, Phalanx-Standby",
);

/// How long a browser may cache a preflight response, in seconds.
const PREFLIGHT_MAX_AGE_S: HeaderValue = HeaderValue::from_static("600");

const CROSS_ORIGIN: &str = "cross-origin write requests are not allowed; to trust the calling page, \
    add its origin to http.allowed_origins";
const UNKNOWN_NAME: &str = "the page was loaded over plain HTTP from an unknown host name, which could be \
    a DNS rebinding attack; to trust the page, add its host name to http.allowed_hosts \
    or its origin to http.allowed_origins";

/// Which pages and host names the node trusts.
#[derive(Debug, Clone, Default)]
pub(crate) struct BrowserPolicy {
    allowed_origins: Vec<WebOrigin>,
    allowed_hosts: Vec<String>,
    public_origin: Option<WebOrigin>,
    refuses_unknown_hosts: bool,
}

impl From<&Settings> for BrowserPolicy {
    fn from(Settings { http, auth, .. }: &Settings) -> Self {
        let (origins, hosts) = (http.allowed_origins.iter(), http.allowed_hosts.iter());
        let public_url = PublicUrl::parse(&http.public_url).unwrap_or_default();
        Self {
            allowed_origins: origins.flat_map(|text| WebOrigin::parse(text)).collect(),
            allowed_hosts: hosts.flat_map(|text| parse_host(text)).collect(),
            public_origin: public_url.origin(),
            refuses_unknown_hosts: !http.allowed_hosts.is_empty() || !(auth.is_on() || auth.open),
        }
    }
}

impl BrowserPolicy {
    /// Refuses unknown host names, and unsafe methods from untrusted pages. A request forwarded by another node
    /// passes: that node has checked it, and does not forward `Host`, `Origin` or `Sec-Fetch-Site`.
    ///
    /// # Errors
    /// 421 `misdirected-request`, 403 `forbidden`.
    pub(crate) fn check(
        &self,
        permission: Permission,
        parts: &request::Parts,
    ) -> Result<(), Box<Problem>> {
        let is_probe = permission == Permission::Probe;
        if self.refuses_unknown_hosts && !is_probe && !self.has_known_host(parts) {
            let detail = "the node does not serve the host name of the request; add it to http.allowed_hosts";
            return Err(Box::new(Problem::new(Code::MisdirectedRequest, detail)));
        }
        if parts.method.is_safe() {
            return Ok(());
        }
        match self.refusal(parts) {
            None => Ok(()),
            Some(detail) => Err(Box::new(
                Problem::new(Code::Forbidden, detail).without_challenge(),
            )),
        }
    }

    /// Why the page that sent a request is not trusted; `None` if it is, or if no page sent it.
    fn refusal(&self, parts: &request::Parts) -> Option<&'static str> {
        let site = parts.headers.get(SEC_FETCH_SITE);
        // The value `none` means that the user or a browser extension made the request.
        let same_origin = site.map(|site| site == "same-origin" || site == "none");
        let Some(origin) = parts.headers.get(ORIGIN) else {
            return (same_origin == Some(false)).then_some(CROSS_ORIGIN);
        };
        let Some(origin) = parse_origin(origin) else {
            // The origin is `null` for a sandboxed frame, a local file, or a form under `Referrer-Policy:
            // no-referrer`.
            let trusted = same_origin == Some(true) && self.has_known_host(parts);
            return (!trusted).then_some(CROSS_ORIGIN);
        };
        if self.allowed_origins.contains(&origin) || self.public_origin.as_ref() == Some(&origin) {
            return None;
        }
        // Browsers always send `Sec-Fetch-Site` over HTTPS, so a request without it may have come over plain HTTP
        // even if `Origin` says `https`. That matters only if `Origin` has an explicit port. Without one, the
        // schemes' default ports differ, so a plain HTTP request cannot go to the page's own host and port.
        let is_proxied = parts
            .headers
            .get(X_FORWARDED_PROTO)
            .is_some_and(|proto| proto == "https");
        let may_be_plain =
            origin.scheme == "http" || (site.is_none() && origin.port.is_some() && !is_proxied);
        // Prefer `Sec-Fetch-Site`: a proxy may have rewritten `Host`.
        let same_origin = same_origin.unwrap_or_else(|| {
            authority(parts)
                .is_some_and(|host| WebOrigin::new(&origin.scheme, host).as_ref() == Ok(&origin))
        });
        if !same_origin {
            return Some(CROSS_ORIGIN);
        }
        (may_be_plain && !self.is_known(&origin.host)).then_some(UNKNOWN_NAME)
    }

    /// Whether the request's host is a configured name, an IP address or `localhost`. Also true if the request has no
    /// host (HTTP/1.0, or forwarded by another node).
    fn has_known_host(&self, parts: &request::Parts) -> bool {
        authority(parts).is_none_or(|authority| self.is_known(split_port(authority).0))
    }

    fn is_known(&self, host: &str) -> bool {
        let host = host.trim_end_matches('.');
        let public = self.public_origin.iter().map(|origin| &origin.host);
        let mut names = self.allowed_hosts.iter().chain(public);
        names.any(|name| name.eq_ignore_ascii_case(host)) || is_address_or_localhost(host)
    }

    /// What CORS adds to the response to a request; `None` when CORS is off.
    pub(crate) fn cors(&self, parts: &request::Parts) -> Option<Cors> {
        if self.allowed_origins.is_empty() {
            return None;
        }
        let (method, headers) = (&parts.method, &parts.headers);
        let is_allowed = |value: &&HeaderValue| {
            parse_origin(value).is_some_and(|origin| self.allowed_origins.contains(&origin))
        };
        let Some(origin) = headers.get(ORIGIN).filter(is_allowed).cloned() else {
            return Some(Cors::NotAllowed);
        };
        if *method == Method::OPTIONS && headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD) {
            let requested = headers.get(ACCESS_CONTROL_REQUEST_HEADERS).cloned();
            return Some(Cors::Preflight { origin, requested });
        }
        Some(Cors::Allowed { origin })
    }
}

/// The CORS headers of one response.
#[derive(Debug)]
pub(crate) enum Cors {
    /// The request has no `Origin`, or one that is not in `http.allowed_origins`.
    NotAllowed,
    /// The page may read the response.
    Allowed { origin: HeaderValue },
    /// A preflight response. It allows the route's methods and every requested header, because tracing and EventSource
    /// libraries add headers of their own.
    Preflight {
        origin: HeaderValue,
        requested: Option<HeaderValue>,
    },
}

impl Cors {
    pub(crate) fn apply(self, headers: &mut HeaderMap) {
        // Set `Vary` even if the request has no `Origin`. Otherwise a cache could serve this response, which has no
        // CORS headers, to a page of an allowed origin.
        headers.append(VARY, HeaderValue::from_static("Origin"));
        match self {
            Self::NotAllowed => {}
            Self::Allowed { origin } => {
                headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
                headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED);
            }
            Self::Preflight { origin, requested } => {
                headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
                headers.insert(ACCESS_CONTROL_MAX_AGE, PREFLIGHT_MAX_AGE_S);
                if let Some(methods) = headers.get(ALLOW).cloned() {
                    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
                }
                if let Some(requested) = requested {
                    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, requested);
                }
            }
        }
    }
}

fn parse_origin(value: &HeaderValue) -> Option<WebOrigin> {
    WebOrigin::parse(value.to_str().ok()?).ok()
}

/// The host and port that the request is addressed to. `:authority`, or the authority of an absolute target, takes
/// precedence over `Host` (RFC 9112, section 3.2.2).
fn authority(parts: &request::Parts) -> Option<&str> {
    match parts.uri.authority() {
        Some(authority) => Some(authority.as_str()),
        None => Some(parts.headers.get(HOST)?.to_str().unwrap_or_default()),
    }
}
