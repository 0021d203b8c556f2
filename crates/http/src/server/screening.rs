//! The checks that run before a client's request is dispatched. They cover its headers, its origin, its token, the
//! cluster's mode (serving, standby or sealed) and the node's roles.

use http::header::HOST;
use http::{HeaderName, HeaderValue, Method, Version, request};
use phalanx_base::cluster_facts::LACKS_POLICY;

use crate::api::admin::health::RESTART_PROBES;
use crate::api::app::App;
use crate::api::{access, inbox, roles, timeline};
use crate::request::connection_state::ConnectionState;
use crate::request::framing::{MAX_FIELDS, MAX_TARGET_BYTES, Violation, is_authority};
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::routes::{Permission, Rules};

/// Runs the checks that precede every handler.
pub(super) async fn screen(
    app: &App,
    connection: &ConnectionState,
    rules: &Rules,
    parts: &mut request::Parts,
) -> Result<(), Box<Problem>> {
    if connection.is_surplus && !RESTART_PROBES.contains(&parts.uri.path()) {
        return Err(Box::new(too_many_connections()));
    }
    check_http2(app, parts)?;
    app.callers.browsers.check(rules.permission, parts)?;
    check_policy(app, rules)?;
    access::admit(app, connection, rules, parts).await?;
    if parts.method == Method::OPTIONS {
        return timeline::check(app, &parts.headers);
    }
    timeline::mode::check(app, rules)?;
    timeline::drill::check(app, rules, parts)?;
    timeline::check(app, &parts.headers)?;
    roles::check(app, rules.role)?;
    if inbox::checks_signature(app, rules, parts) {
        return Ok(());
    }
    app.callers.check(rules.permission, &parts.headers)
}

/// Refuses what would need a token, if this node lacks the policy that protects its data. That includes operating
/// the cluster, by which a caller could get at the data too.
fn check_policy(app: &App, rules: &Rules) -> Result<(), Box<Problem>> {
    let is_protected = rules.permission.needs_token() && rules.permission != Permission::Metrics;
    if app.timeline.facts().lacks_policy() && is_protected {
        return Err(Box::new(Problem::new(Code::NotReady, LACKS_POLICY)));
    }
    Ok(())
}

pub(super) fn too_many_connections() -> Problem {
    Problem::new(Code::Overloaded, "the node has too many open connections")
}

/// Checks an HTTP/2 request head. For HTTP/1.1, the socket wrapper `Guard` makes these checks.
fn check_http2(app: &App, parts: &request::Parts) -> Result<(), Box<Problem>> {
    if parts.version != Version::HTTP_2 {
        return Ok(());
    }
    let target = parts.uri.path().len() + parts.uri.query().map_or(0, str::len);
    if target > MAX_TARGET_BYTES {
        return Err(Box::new(violation(Violation::UriTooLong)));
    }
    let bytes = |(name, value): (&HeaderName, &HeaderValue)| name.as_str().len() + value.len();
    let head: usize = target + parts.headers.iter().map(bytes).sum::<usize>();
    if parts.headers.len() > MAX_FIELDS || head > app.limits.max_header_bytes {
        return Err(Box::new(violation(Violation::HeadTooLarge)));
    }
    check_authority(parts).map_err(|reason| Box::new(violation(Violation::Malformed(reason))))
}

/// Requires `:authority` or `Host`. If both are present, they must be equal.
fn check_authority(parts: &request::Parts) -> Result<(), &'static str> {
    let authority = parts.uri.authority().map(|a| a.as_str().as_bytes());
    let mut hosts = parts.headers.get_all(HOST).iter();
    let host = hosts.next().map(HeaderValue::as_bytes);
    if hosts.next().is_some() {
        return Err("Host appears twice");
    }
    match (authority, host) {
        (None, None) => Err("the request has neither :authority nor a Host header"),
        (Some(one), Some(other)) if !one.eq_ignore_ascii_case(other) => {
            Err("Host and :authority differ")
        }
        (Some(named), _) | (None, Some(named)) if is_authority(named) => Ok(()),
        _ => Err(":authority or Host is not a valid host[:port]"),
    }
}

/// The error response for an invalid HTTP request head.
pub(super) fn violation(violation: Violation) -> Problem {
    match violation {
        Violation::Malformed(reason) => Problem::new(Code::MalformedRequest, reason),
        Violation::HeadTooLarge => Problem::new(
            Code::HeaderTooLarge,
            "the request head has too many bytes or too many fields",
        ),
        Violation::UriTooLong => {
            Problem::new(Code::UriTooLong, "the request line is longer than 8 KiB")
        }
        Violation::Timeout => Problem::new(
            Code::RequestTimeout,
            "the request head did not arrive in time",
        ),
    }
}
