//! Endpoints: the HTTP services that modules call.
//!
//! Invariant: a request's URL is always under its endpoint's base URL, whatever path a module asks for.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, SET_COOKIE};
use http::{HeaderValue, Request, Uri};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use phalanx_actors::effects::Attempt;
use phalanx_actors::modules::calls::{
    Endpoint, Endpoints, ExchangeError, HttpReply, HttpRequest, MAX_REPLY_BYTES,
};
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_base::settings::EndpointSettings;
use phalanx_net::http_client;

use crate::sink::SetupError;
use crate::sink::sender::{Sender, retry_after};

/// Excludes `TRACE`, which echoes credentials, and `CONNECT`, which reaches other hosts.
const METHODS: [&str; 5] = ["GET", "POST", "PUT", "PATCH", "DELETE"];
const RESERVED_HEADERS: [&str; 10] = [
    "host",
    "content-length",
    "transfer-encoding",
    "connection",
    "upgrade",
    "te",
    "trailer",
    "expect",
    "accept-encoding",
    "proxy-authorization",
];
const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// Header values at least this long are masked as secrets in replies. Shorter ones could match ordinary
/// data, such as words or dates.
const MIN_HEADER_SECRET_BYTES: usize = 12;
const MIN_URL_SECRET_BYTES: usize = 20;

/// An endpoint whose settings name a file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("`endpoints.{name}`: {source}")]
pub struct EndpointError {
    name: String,
    source: SetupError,
}

impl EndpointError {
    /// The name of this endpoint's `url` setting. Every endpoint has one, so it can be used to find where
    /// the endpoint is configured.
    pub fn key(&self) -> String {
        format!("endpoints.{}.url", self.name)
    }
}

/// Reads the files that the settings name. Nothing connects until a call is made.
pub fn open(settings: &BTreeMap<String, EndpointSettings>) -> Result<Endpoints, EndpointError> {
    let mut endpoints = Endpoints::new();
    for (name, endpoint) in settings {
        let name = name.clone();
        match Sender::new(&endpoint.as_sink()) {
            Ok(sender) => endpoints.insert(name, Arc::new(sender)),
            Err(source) => return Err(EndpointError { name, source }),
        };
    }
    Ok(endpoints)
}

impl Endpoint for Sender {
    fn exchange<'a>(
        &'a self,
        request: HttpRequest,
        attempt: &'a Attempt,
    ) -> BoxFuture<'a, Result<HttpReply, ExchangeError>> {
        Box::pin(exchange(self, request, attempt))
    }
}

async fn exchange(
    sender: &Sender,
    request: HttpRequest,
    attempt: &Attempt,
) -> Result<HttpReply, ExchangeError> {
    let mut request = build(&sender.url, request, attempt)?;
    let secrets = secrets(&sender.url, &sender.add_headers(request.headers_mut()));
    let response = sender.client.request(request).await;
    let (head, body) = response
        .map_err(|error| connection_error(&error))?
        .into_parts();
    let status = head.status.as_u16();
    if matches!(status, 429 | 500..)
        && let Some(wait) = retry_after(&head.headers)
    {
        return Err(ExchangeError::Deferred(status, wait));
    }
    // These statuses leave the call's outcome unknown. Even after a 401 or a redirect, an earlier attempt may have
    // succeeded before the credentials expired or the service moved.
    if matches!(status, 100..=199 | 300..=399 | 401 | 407 | 408 | 429 | 500..) {
        return Err(ExchangeError::Status(status));
    }
    let body = match Limited::new(body, MAX_REPLY_BYTES).collect().await {
        Ok(body) => body.to_bytes(),
        Err(error) if error.is::<LengthLimitError>() => return Err(ExchangeError::TooLarge),
        Err(error) => return Err(connection_error(&*error)),
    };
    let masked = |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes).into_owned();
        secrets
            .iter()
            .fold(text, |text, secret| text.replace(secret, "***"))
    };
    let names = head.headers.keys().filter(|name| **name != SET_COOKIE);
    let headers = names.map(|name| {
        let values = head
            .headers
            .get_all(name)
            .iter()
            .map(|it| masked(it.as_bytes()));
        (name.to_string(), Vec::from_iter(values).join(", "))
    });
    Ok(HttpReply::new(status, headers.collect(), masked(&body)))
}

fn connection_error(error: &(dyn Error + 'static)) -> ExchangeError {
    ExchangeError::Connection(http_client::describe(error.source().unwrap_or(error)))
}

fn build(
    base: &Uri,
    wanted: HttpRequest,
    attempt: &Attempt,
) -> Result<Request<Full<Bytes>>, ExchangeError> {
    if !METHODS.contains(&wanted.method.as_str()) {
        return Err(ExchangeError::Refused("method"));
    }
    let url = join_url(base, &wanted.target).ok_or(ExchangeError::Refused("path or query"))?;
    let mut request = Request::builder().method(wanted.method.as_str()).uri(url);
    let mut headers = BTreeMap::from([(IDEMPOTENCY_KEY, attempt.key())]);
    headers.extend(attempt.traceparent().map(|it| ("traceparent", it)));
    headers.extend(
        wanted
            .headers
            .iter()
            .map(|(name, value)| (&**name, &**value)),
    );
    for (name, value) in headers {
        if RESERVED_HEADERS
            .iter()
            .any(|it| it.eq_ignore_ascii_case(name))
        {
            return Err(ExchangeError::Refused("header"));
        }
        request = request.header(name, value);
    }
    let body = wanted.body.unwrap_or_default();
    // Some servers return 411 for an empty POST without `Content-Length`.
    if wanted.method != "GET" {
        request = request.header(CONTENT_LENGTH, body.len());
    }
    request
        .body(Full::from(body))
        .map_err(|_| ExchangeError::Refused("header"))
}

/// Appends a path and query to `base`; `None` if a server might resolve the result outside `base`.
fn join_url(base: &Uri, target: &str) -> Option<Uri> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let escapes = [("%25", "%"), ("%2e", "."), ("%2f", "/"), ("%5c", "/")];
    let decoded = escapes
        .iter()
        .fold(path.to_ascii_lowercase(), |it, (from, to)| {
            it.replace(from, to)
        });
    let is_dots = |segment: &str| matches!(segment.split(';').next(), Some("." | ".."));
    if path.contains("//") || target.contains(['\\', '#']) || decoded.split('/').any(is_dots) {
        return None;
    }
    let mut joined = match path {
        "" => base.path().to_owned(),
        _ => format!(
            "{}/{}",
            base.path().trim_end_matches('/'),
            path.strip_prefix('/')?
        ),
    };
    let queries = base
        .query()
        .into_iter()
        .chain([query])
        .filter(|it| !it.is_empty());
    for (separator, query) in ["?", "&"].into_iter().zip(queries) {
        joined.extend([separator, query]);
    }
    let mut parts = base.clone().into_parts();
    parts.path_and_query = Some(joined.parse().ok()?);
    Uri::from_parts(parts).ok()
}

/// The parts of the endpoint's URL and headers that may be secrets, longest first. They are masked in
/// replies.
fn secrets(url: &Uri, headers: &[HeaderValue]) -> Vec<String> {
    let target = url.path_and_query().map_or("", |it| it.as_str());
    let of_url = target
        .split(['/', '?', '&', '='])
        .filter(|it| it.len() >= MIN_URL_SECRET_BYTES);
    let values = headers
        .iter()
        .filter_map(|it| str::from_utf8(it.as_bytes()).ok());
    let words = values.flat_map(|value| value.split(' ').chain([value]));
    let all = words
        .filter(|it| it.len() >= MIN_HEADER_SECRET_BYTES)
        .chain(of_url);
    // Some writers of JSON escape slashes.
    let mut secrets = Vec::from_iter(all.flat_map(|it| [it.to_owned(), it.replace('/', "\\/")]));
    secrets.dedup();
    secrets.sort_by_key(|secret| Reverse(secret.len()));
    secrets
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn built(method: &str, target: &str, headers: Value) -> Option<String> {
        let wanted = json!({"method": method, "target": target, "headers": headers});
        let base = Uri::from_static("http://localhost/v1/?code=7");
        let request = build(
            &base,
            serde_json::from_value(wanted).unwrap(),
            &Attempt::new("k"),
        );
        Some(request.ok()?.uri().to_string())
    }

    #[test]
    fn a_request_stays_below_its_endpoint() {
        let get = |target| built("GET", target, json!({}));
        assert_eq!(get("").unwrap(), "http://localhost/v1/?code=7");
        assert_eq!(
            get("/a%2Fb..?c=/../").unwrap(),
            "http://localhost/v1/a%2Fb..?code=7&c=/../"
        );
        for target in [
            "a",
            "//a",
            "/..",
            "/a/%2E%2e/b",
            "/..%2Fa",
            "/%252e./a",
            "/..;/a",
            "/..\\a",
            "/..#",
            "/a b",
        ] {
            assert_eq!(get(target), None, "{target}");
        }
        assert_eq!(built("TRACE", "", json!({})), None);
        assert_eq!(built("GET", "", json!({"Host": "a"})), None);
        assert_eq!(built("GET", "", json!({"a": "b\r\nc: d"})), None);
    }
}
