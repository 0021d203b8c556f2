//! Web origins (RFC 6454) and host names, normalised so that configured values can be compared with request
//! headers.

use std::net::{IpAddr, Ipv6Addr};

use thiserror::Error;

/// Why a text is not an origin or a host name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum InvalidOrigin {
    #[error("has a wildcard; list each name explicitly")]
    Wildcard,
    #[error("must start with a scheme, as in https://app.example.com")]
    NoScheme,
    #[error("must not have a path, a query or a fragment")]
    Path,
    #[error("must be ASCII; write an international name in its xn-- form")]
    NotAscii,
    #[error("has no valid host name or IP address")]
    Host,
    #[error("has a port that is not a number from 0 to 65535")]
    Port,
}

/// The scheme, host and port of a page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebOrigin {
    /// In lower case.
    pub scheme: String,
    /// In lower case; an IPv6 address in its shortest form, in brackets.
    pub host: String,
    /// `None` for the scheme's default port.
    pub port: Option<u16>,
}

impl WebOrigin {
    /// Parses `scheme://host[:port]`. Tolerates upper case, surrounding spaces, a trailing slash and an explicit
    /// default port.
    pub fn parse(text: &str) -> Result<Self, InvalidOrigin> {
        if text.contains('*') {
            return Err(InvalidOrigin::Wildcard);
        }
        let in_scheme = |byte: u8| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte);
        match text.trim().split_once("://") {
            Some((scheme, authority)) if !scheme.is_empty() && scheme.bytes().all(in_scheme) => {
                Self::new(scheme, authority.trim_end_matches('/'))
            }
            _ => Err(InvalidOrigin::NoScheme),
        }
    }

    /// The origin of `host[:port]` under a scheme.
    pub fn new(scheme: &str, authority: &str) -> Result<Self, InvalidOrigin> {
        if authority.contains(['/', '?', '#']) {
            return Err(InvalidOrigin::Path);
        }
        let (host, port) = split_port(authority);
        let host = normalised_host(host)?;
        let port = port.map(str::parse::<u16>).transpose();
        let port = port.map_err(|_| InvalidOrigin::Port)?;
        let scheme = scheme.to_ascii_lowercase();
        let is_default = matches!((&*scheme, port), ("http", Some(80)) | ("https", Some(443)));
        let port = port.filter(|_| !is_default);
        Ok(Self { scheme, host, port })
    }
}

/// The host of an entry of `http.allowed_hosts`, which may be written with a scheme and a port.
pub fn parse_host(text: &str) -> Result<String, InvalidOrigin> {
    let text = text.trim();
    let origin = if let Ok(address) = text.parse::<Ipv6Addr>() {
        return Ok(format!("[{address}]"));
    } else if text.contains("://") {
        WebOrigin::parse(text)?
    } else {
        WebOrigin::parse(&format!("http://{text}"))?
    };
    Ok(origin.host.trim_end_matches('.').to_owned())
}

/// Splits `host[:port]`.
pub fn split_port(authority: &str) -> (&str, Option<&str>) {
    match authority.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, Some(port)),
        _ => (authority, None),
    }
}

/// Whether a host is an IP address, `localhost` or a subdomain of `localhost` (RFC 6761). Browsers do not ask
/// DNS for these, so they are safe from DNS rebinding.
pub fn is_address_or_localhost(host: &str) -> bool {
    let last_label = host.rsplit('.').next().unwrap_or(host);
    last_label.eq_ignore_ascii_case("localhost")
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

fn normalised_host(host: &str) -> Result<String, InvalidOrigin> {
    let in_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    if let Some(address) = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')) {
        let address: Ipv6Addr = address.parse().map_err(|_| InvalidOrigin::Host)?;
        Ok(format!("[{address}]"))
    } else if !host.is_ascii() {
        Err(InvalidOrigin::NotAscii)
    } else if host.starts_with('.') {
        // Other servers read `.example.com` as "every subdomain".
        Err(InvalidOrigin::Wildcard)
    } else if host.is_empty() || !host.bytes().all(in_name) {
        Err(InvalidOrigin::Host)
    } else {
        Ok(host.to_ascii_lowercase())
    }
}
