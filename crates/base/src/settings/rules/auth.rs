//! Validates `[auth]` and `[http.tls]`. The files that they name are read later, by `serve` and `check-config`.

use std::net::IpAddr;
use std::path::Path;

use http::Uri;

use super::Violation;
use super::sinks::is_proxy;
use crate::settings::{IssuerSettings, Settings};

pub(crate) fn check(settings: &Settings, found: &mut Vec<Violation>) {
    let tls = &settings.http.tls;
    let (certificate, key) = ("http.tls.certificate_file", "http.tls.private_key_file");
    if tls.is_on() == tls.private_key_file.as_os_str().is_empty() {
        let rule = format!("`{certificate}` and `{key}` must be set together");
        found.push(Violation::new(&[certificate, key], rule));
    }
    let auth = &settings.auth;
    if !auth.is_on() && !auth.issuers.is_empty() {
        let rule = "`auth.issuers` needs `auth.policy_file`, which defines the roles".to_owned();
        found.push(Violation::new(&["auth.issuers", "auth.policy_file"], rule));
    }
    for (index, issuer) in auth.issuers.iter().enumerate() {
        let has_others = auth.issuers.iter().any(|it| it.name() != issuer.name());
        if has_others && issuer.principal_prefix.is_none() {
            let key = format!("auth.issuers[{index}].principal_prefix");
            let rule = format!(
                "`{key}` must be set, because equal subjects of several issuers would be one principal. Add a line \
                 such as `principal_prefix = \"partner.\"` to the block of {}; `principal_prefix = \"\"` keeps the \
                 names that its users have now",
                issuer.name()
            );
            found.push(Violation::new(&[&key, "auth.issuers"], rule));
        }
        for (name, _, rule) in issuer_rules(issuer).into_iter().filter(|rule| !rule.1) {
            let key = format!("auth.issuers[{index}].{name}");
            found.push(Violation::new(&[&key], format!("`{key}` {rule}")));
        }
    }
}

/// An issuer's rules, as (key, is satisfied, error message).
fn issuer_rules(issuer: &IssuerSettings) -> Vec<(&'static str, bool, &'static str)> {
    let (url, jwks_url) = (issuer.url.trim(), issuer.jwks_url.trim());
    let proxy = issuer.proxy_url();
    let is_set = |path: &Path| !path.as_os_str().is_empty();
    let fetches = !is_set(&issuer.jwks_file);
    let discovers = fetches && jwks_url.is_empty();
    let is_plain = (if discovers { url } else { jwks_url }).starts_with("http:");
    let are_named = |roles: &[String]| roles.iter().all(|role| !role.trim().is_empty());
    let filled =
        |name: &'static str, text: &str| (name, !text.trim().is_empty(), "must not be empty");
    vec![
        filled("url", url),
        filled("audience", &issuer.audience),
        filled("audience_claim", &issuer.audience_claim),
        filled("principal_claim", &issuer.principal_claim),
        filled("roles_claim", &issuer.roles_claim),
        (
            "allowed_roles",
            are_named(issuer.allowed_roles.as_deref().unwrap_or_default()),
            "must not contain an empty name",
        ),
        (
            "default_roles",
            are_named(&issuer.default_roles),
            "must not contain an empty name",
        ),
        (
            "url",
            !discovers || url.is_empty() || is_protected_url(url),
            "must be an https:// URL (http:// only on loopback), unless `jwks_url` or `jwks_file` is set",
        ),
        (
            "jwks_url",
            jwks_url.is_empty() || is_protected_url(jwks_url),
            "must be an https:// URL (http:// only on loopback)",
        ),
        (
            "jwks_url",
            fetches || jwks_url.is_empty(),
            "and `jwks_file` are mutually exclusive",
        ),
        (
            "token_file",
            fetches || !is_set(&issuer.token_file),
            "has no effect with `jwks_file`",
        ),
        (
            "proxy",
            fetches || proxy.is_none(),
            "has no effect with `jwks_file`",
        ),
        (
            "proxy",
            proxy.as_deref().is_none_or(is_proxy),
            "must be http://host:port, without a user or password; put the credentials in \
             `proxy_login_file`",
        ),
        (
            "proxy",
            !is_plain || proxy.as_deref().is_none_or(is_protected_url),
            "would send the keys over the network in plain text; fetch them from an https:// URL",
        ),
        (
            "proxy_login_file",
            proxy.is_some() || !is_set(&issuer.proxy_login_file),
            "needs `proxy`",
        ),
    ]
}

/// Whether a URL is safe from tampering in transit: HTTPS or loopback.
pub fn is_protected_url(url: &str) -> bool {
    let Ok(uri) = url.parse::<Uri>() else {
        return false;
    };
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    match uri.scheme_str() {
        Some("https") => !host.is_empty(),
        Some("http") => is_loopback,
        _ => false,
    }
}
