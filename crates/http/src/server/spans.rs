//! The server span of a request, by OpenTelemetry's semantic conventions for HTTP.

use http::{HeaderValue, Method, StatusCode, Version, request};
use phalanx_base::http_values::trace::{TRACEPARENT, TraceParent};
use phalanx_base::telemetry::trace::{Span, SpanKind, TraceContext};

use crate::api::app::App;

/// Longer paths are truncated, to bound the memory of queued spans.
const MAX_PATH_CHARS: usize = 512;

static KNOWN_METHODS: [(Method, &str); 7] = [
    (Method::GET, "GET"),
    (Method::POST, "POST"),
    (Method::HEAD, "HEAD"),
    (Method::PUT, "PUT"),
    (Method::DELETE, "DELETE"),
    (Method::OPTIONS, "OPTIONS"),
    (Method::PATCH, "PATCH"),
];

/// Starts the span of a request, and writes it into the request's `traceparent` header, so that commands, forwarded
/// queries and problems refer to it. Paths outside `/v1/`, such as probes, metrics and pages, get no span.
pub(super) fn start(app: &App, template: &'static str, parts: &mut request::Parts) -> Option<Span> {
    let template = Some(template).filter(|template| template.starts_with("/v1/"))?;
    start_always(app, template, parts)
}

/// Like [`start`], for any path, such as an application's own.
pub(super) fn start_always(
    app: &App,
    template: &'static str,
    parts: &mut request::Parts,
) -> Option<Span> {
    let tracer = app.router.tracer()?;
    let parent = TraceParent::of(&parts.headers).and_then(|it| TraceContext::parse(it.as_str()));
    let known = KNOWN_METHODS.iter().find(|(it, _)| *it == parts.method);
    let method = known.map(|(_, name)| *name);
    let verb = method.unwrap_or("HTTP");
    let mut span = tracer.start(SpanKind::Server, parent, format_args!("{verb} {template}"))?;
    let path: String = parts.uri.path().chars().take(MAX_PATH_CHARS).collect();
    let is_tls = app.callers.certificate.is_some();
    let version = match parts.version {
        Version::HTTP_10 => "1.0",
        Version::HTTP_2 => "2",
        _ => "1.1",
    };
    span.set("http.request.method", method.unwrap_or("_OTHER"));
    span.set("http.route", template);
    span.set("url.path", path);
    span.set("url.scheme", if is_tls { "https" } else { "http" });
    span.set("network.protocol.version", version);
    if let Ok(traceparent) = HeaderValue::try_from(span.context().to_string()) {
        parts.headers.insert(TRACEPARENT, traceparent);
    }
    Some(span)
}

/// Ends the span once the response's status is known. Only a 5xx marks the span as failed.
pub(super) fn end(span: Option<Span>, status: StatusCode) {
    let Some(mut span) = span else { return };
    span.set("http.response.status_code", i64::from(status.as_u16()));
    if status.is_server_error() {
        span.fail(status.as_str().to_owned());
    }
}
