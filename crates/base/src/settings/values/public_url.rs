//! The public base URL of the nodes, used to build absolute URIs.
//!
//! It comes from a setting, or is a placeholder name if none is set. It never depends on the
//! request, so every node describes an event identically.
//!
//! Invariant: appending a path gives an absolute URI, and the text needs no JSON escaping.

use std::borrow::Cow;

use phalanx_actors::names::StreamName;

use super::web_origin::WebOrigin;

/// The default base: a custom scheme, so appending a path gives an absolute URI (RFC 3986, section 4.3).
const DEFAULT_BASE: &str = "phalanx:";

/// The public base URL of the nodes.
#[derive(Debug, Clone)]
pub struct PublicUrl(String);

impl Default for PublicUrl {
    fn default() -> Self {
        Self(DEFAULT_BASE.to_owned())
    }
}

impl PublicUrl {
    /// Parses the value of `http.public_url`; an empty text means that none is set.
    ///
    /// # Errors
    /// Why the text is invalid.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let refused = Err("is not a URL such as https://orders.example.com");
        let rest = text.strip_prefix("https://");
        let Some(rest) = rest.or_else(|| text.strip_prefix("http://")) else {
            return refused;
        };
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/[]%".contains(&byte);
        let host = rest.split('/').next().unwrap_or_default();
        if host.parse::<http::uri::Authority>().is_err() || !rest.bytes().all(allowed) {
            return refused;
        }
        Ok(Self(text.trim_end_matches('/').to_owned()))
    }

    /// The base for appending paths.
    #[doc(hidden)]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The path prefix under which a proxy serves the nodes, without a trailing slash; empty if none.
    /// It needs no escaping in JSON, HTML or a header.
    #[doc(hidden)]
    pub fn path(&self) -> &str {
        let rest = self.0.split_once("://").map_or("", |(_, rest)| rest);
        let mut path = rest.find('/').and_then(|at| rest.get(at..)).unwrap_or("");
        // A link that starts with two slashes would name a host.
        while let Some(rest) = path.strip_prefix('/').filter(|rest| rest.starts_with('/')) {
            path = rest;
        }
        path
    }

    /// The URL's web origin; `None` if no URL is set.
    #[doc(hidden)]
    pub fn origin(&self) -> Option<WebOrigin> {
        let (scheme, rest) = self.0.split_once("://")?;
        WebOrigin::new(scheme, rest.split('/').next()?).ok()
    }

    /// The URL path at which clients read an aggregate, including the proxy's path prefix.
    #[doc(hidden)]
    pub fn aggregate_path(&self, stream: &StreamName) -> String {
        let (kind, id) = (stream.aggregate_type(), id_in_url(stream.id()));
        format!("{}/v1/aggregates/{kind}/{id}", self.path())
    }
}

/// Escapes an aggregate id for a URL path. Only `|` needs escaping (RFC 3986).
pub fn id_in_url(id: &str) -> Cow<'_, str> {
    if id.contains('|') {
        id.replace('|', "%7C").into()
    } else {
        id.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_what_the_setting_says() {
        let url = |text: &str| PublicUrl::parse(text).map(|url| url.0);
        let orders = "https://orders.example.com/api";
        assert_eq!(url(&format!("{orders}/")).as_deref(), Ok(orders));
        assert_eq!(url("http://[::1]:8080").as_deref(), Ok("http://[::1]:8080"));
        assert_eq!(url("").as_deref(), Ok("phalanx:"));
    }

    #[test]
    fn what_is_no_url_is_refused() {
        for bad in [
            "orders.example.com",
            "ftp://h",
            "http://",
            "https:///x",
            "http://h/a?b=c",
            "http://h/\"",
            "http://h h",
        ] {
            assert!(PublicUrl::parse(bad).is_err(), "{bad}");
        }
    }
}
