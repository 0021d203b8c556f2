//! Validates `[auth]` and `[http.tls]`. The files are read later, by `serve` and `check-config`.

use std::net::IpAddr;

use http::Uri;

use super::Violation;
use crate::settings::Settings;

/// Adds every broken rule of the two sections.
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
        let mut refuse = |name: &str, rule: &str| {
            let key = format!("auth.issuers[{index}].{name}");
            found.push(Violation::new(&[&key], format!("`{key}` {rule}")));
        };
        for (name, value) in [
            ("url", &issuer.url),
            ("audience", &issuer.audience),
            ("roles_claim", &issuer.roles_claim),
        ] {
            if value.trim().is_empty() {
                refuse(name, "must not be empty");
            }
        }
        let url = issuer.url.trim();
        let discovers = issuer.jwks_file.as_os_str().is_empty();
        if discovers && !url.is_empty() && !is_protected_url(url) {
            let rule =
                "must be an https:// URL (http:// only on loopback), unless `jwks_file` is set";
            refuse("url", rule);
        }
    }
}

/// Whether nobody on the network can alter what is fetched from a URL: it is HTTPS, or loopback.
pub(crate) fn is_protected_url(url: &str) -> bool {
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
