//! The blocking HTTP client with which CLI commands query a node.
//!
//! Each request uses its own connection, with the token and the CA of [`ClientOptions`]. Redirects
//! and responses over 64 MiB are not supported.

mod node_url;
mod options;

use std::error::Error;
use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, LINK};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use tokio::time::timeout;
use tokio_rustls::rustls;

pub(crate) use self::node_url::NodeUrl;
pub(crate) use self::options::{
    ClientOptions, OptionsError, authorization, authorization_from, ca_file, drill_header,
};
use phalanx_net::http_client;

/// The largest response body.
const MAX_BYTES: usize = 64 * 1024 * 1024;

/// Why a request to a node failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    /// The URL is not a valid node address.
    #[error(
        "`{url}` is not a node's address: --url or PHALANX_URL takes http://host:port or \
         https://host:port, followed by a proxy's path prefix if there is one"
    )]
    Url { url: String },
    /// The token or the CA cannot be used.
    #[error(transparent)]
    Options(#[from] OptionsError),
    /// The TLS handshake failed.
    #[error(
        "request to {url} failed: {source}; check that the node has [http.tls] with a certificate for this host \
         name, and pass its CA with --ca"
    )]
    Tls {
        url: String,
        #[source]
        source: Box<rustls::Error>,
    },
    /// Connecting failed.
    #[error(
        "request to {url} failed: {source}; set --url or PHALANX_URL to a running node (the default is \
         http://127.0.0.1:8080)"
    )]
    Connect {
        url: String,
        #[source]
        source: std::io::Error,
    },
    /// The request was invalid or timed out, or the response was truncated or too large.
    #[error("request to {url} failed: {source}")]
    Io {
        url: String,
        #[source]
        source: std::io::Error,
    },
    /// The server does not speak HTTP/1.1, or closed the connection without responding.
    #[error(
        "request to {url} failed: {source}; check that --url is the node's `http.listen` address (by default \
         http://127.0.0.1:8080), not its `cluster.listen` address"
    )]
    NoHttp {
        url: String,
        #[source]
        source: std::io::Error,
    },
    /// The response status is not 2xx.
    #[error("{url} answers HTTP/1.1 {status}: {text}")]
    Status {
        url: String,
        status: StatusCode,
        /// The body.
        text: String,
    },
}

/// A successful response.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) body: Vec<u8>,
    /// The `Link` header, pointing to the next page.
    pub(crate) link: Option<String>,
    pub(crate) headers: http::HeaderMap,
}

/// Sends `GET path`, and returns the body unparsed.
pub(crate) fn get(url: &str, path: &str, time_limit: Duration) -> Result<Vec<u8>, RequestError> {
    Ok(send(url, Method::GET, path, &[], None, time_limit)?.body)
}

/// Sends a request. `headers` may override the token and the content type. `time_limit` applies separately to the wait
/// for the response headers and to each chunk of the body.
pub(crate) fn send(
    url: &str,
    method: Method,
    path: &str,
    headers: &[(&str, &str)],
    body: Option<String>,
    time_limit: Duration,
) -> Result<Page, RequestError> {
    let base = base(url).ok_or_else(|| RequestError::Url {
        url: url.to_owned(),
    })?;
    let mut request = Request::builder()
        .method(method)
        .uri(format!("{base}{path}"))
        .header(CONNECTION, "close");
    for (name, value) in headers.iter().chain(&drill_header()) {
        if value.contains(['\r', '\n']) {
            let text = format!("{name} has a line break");
            return Err(failed(url, ErrorKind::InvalidInput, text));
        }
        request = request.header(*name, *value);
    }
    if !headers.iter().any(|(name, _)| AUTHORIZATION == *name)
        && let Some(value) = authorization()?
    {
        request = request.header(AUTHORIZATION, value);
    }
    if let Some(body) = &body {
        if !headers.iter().any(|(name, _)| CONTENT_TYPE == *name) {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        request = request.header(CONTENT_LENGTH, body.len());
    }
    let request = request.body(Full::from(body.unwrap_or_default()));
    let request = request.map_err(|error| failed(url, ErrorKind::InvalidInput, error))?;
    let run = || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build();
        let runtime = runtime.map_err(|error| failed(url, error.kind(), error))?;
        let page = runtime.block_on(exchange(url, request, time_limit));
        // Dropping the runtime would wait for a timed-out DNS lookup.
        runtime.shutdown_background();
        page
    };
    // On a thread of its own, because the caller may be inside another runtime.
    let page = std::thread::scope(|scope| scope.spawn(run).join());
    page.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns the prefix of every request URL: the origin of `url`, followed by its path (a proxy's prefix) without a
/// trailing slash. `None` if `url` is invalid, or its path starts with the API's own `/v1`.
fn base(url: &str) -> Option<String> {
    let (scheme, rest) = url.trim().split_once("://")?;
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let prefix = path.trim_end_matches('/');
    let is_prefix = !prefix.contains(['?', '#', ' ']) && prefix.split('/').nth(1) != Some("v1");
    let origin = http_client::origin(&format!("{scheme}://{authority}"))?;
    is_prefix.then(|| origin + prefix)
}

fn failed(
    url: &str,
    kind: ErrorKind,
    cause: impl Into<Box<dyn Error + Send + Sync>>,
) -> RequestError {
    RequestError::Io {
        url: url.to_owned(),
        source: io::Error::new(kind, cause),
    }
}

async fn exchange(
    url: &str,
    request: Request<Full<Bytes>>,
    time_limit: Duration,
) -> Result<Page, RequestError> {
    let late = |_| {
        failed(
            url,
            ErrorKind::TimedOut,
            format!("no answer within {time_limit:?}"),
        )
    };
    let client = http_client::build(ca_file().as_deref(), time_limit).map_err(OptionsError::Ca)?;
    let response = timeout(time_limit, client.request(request)).await;
    let response = response.map_err(late)?;
    let (head, mut rest) = response
        .map_err(|error| unanswered(url, &error))?
        .into_parts();
    let mut body = Vec::new();
    while let Some(frame) = timeout(time_limit, rest.frame()).await.map_err(late)? {
        let cut = |_| failed(url, ErrorKind::UnexpectedEof, "the response is truncated");
        body.extend_from_slice(&frame.map_err(cut)?.into_data().unwrap_or_default());
        if body.len() > MAX_BYTES {
            return Err(failed(
                url,
                ErrorKind::InvalidData,
                "the answer is over 64 MiB",
            ));
        }
    }
    if !head.status.is_success() {
        return Err(RequestError::Status {
            url: url.to_owned(),
            status: head.status,
            text: String::from_utf8_lossy(&body).into_owned(),
        });
    }
    let link = head.headers.get(LINK).and_then(|link| link.to_str().ok());
    let link = link.map(str::to_owned);
    let headers = head.headers;
    Ok(Page {
        body,
        link,
        headers,
    })
}

/// Classifies an error that occurred before the response head.
fn unanswered(url: &str, error: &hyper_util::client::legacy::Error) -> RequestError {
    let url = url.to_owned();
    let mut cause: &(dyn Error + 'static) = error;
    // Find the root cause. `wrapped` is needed because `io::Error::source` skips the error that it wraps.
    while let Some(next) = wrapped(cause).or_else(|| cause.source()) {
        cause = next;
    }
    if let Some(source) = cause.downcast_ref::<rustls::Error>() {
        let source = Box::new(source.clone());
        return RequestError::Tls { url, source };
    }
    let kind = cause.downcast_ref::<io::Error>().map(io::Error::kind);
    let io_error = |text: String| io::Error::new(kind.unwrap_or(ErrorKind::Other), text);
    if error.is_connect() {
        let source = io_error(cause.to_string());
        return RequestError::Connect { url, source };
    }
    let source = io_error(match cause.downcast_ref::<hyper::Error>() {
        Some(error) if error.is_parse() => "the answer is not HTTP/1.1".to_owned(),
        Some(_) => "the connection was closed without an answer".to_owned(),
        None => cause.to_string(),
    });
    RequestError::NoHttp { url, source }
}

fn wrapped<'e>(error: &'e (dyn Error + 'static)) -> Option<&'e (dyn Error + 'static)> {
    Some(error.downcast_ref::<io::Error>()?.get_ref()?)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    const TIME_LIMIT: Duration = Duration::from_secs(5);

    /// Answers one request with these bytes, and returns the URL.
    fn answering(answer: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            let mut lines = BufReader::new(socket.try_clone().unwrap()).lines();
            while lines.next().is_some_and(|line| !line.unwrap().is_empty()) {}
            socket.write_all(answer.as_bytes()).unwrap();
        });
        format!("http://{address}/")
    }

    #[test]
    fn a_body_is_taken_and_anything_but_success_is_told() {
        let url = answering("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}");
        assert_eq!(get(&url, "/x", TIME_LIMIT).unwrap(), b"{}");
        let url = answering("HTTP/1.1 404 Not Found\r\nContent-Length: 2\r\n\r\nno");
        let message = get(&url, "/x", TIME_LIMIT).unwrap_err().to_string();
        assert!(
            message.ends_with("answers HTTP/1.1 404 Not Found: no"),
            "{message}"
        );
        let url = answering("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{}");
        let message = get(&url, "/x", TIME_LIMIT).unwrap_err().to_string();
        assert!(message.ends_with("the response is truncated"), "{message}");
    }

    #[test]
    fn where_nobody_is_or_answers_it_is_told_what_to_look_at() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let message = get(&url, "/x", Duration::from_millis(50)).unwrap_err();
        assert!(
            message.to_string().ends_with("no answer within 50ms"),
            "{message}"
        );
        // Bound, but not listening. A dropped listener can live on in a child that another test has just forked.
        let bound = tokio::net::TcpSocket::new_v4().unwrap();
        bound.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let url = format!("http://{}", bound.local_addr().unwrap());
        let message = get(&url, "/x", TIME_LIMIT).unwrap_err().to_string();
        assert!(
            message.contains("refused") && message.contains("--url"),
            "{message}"
        );
    }

    /// The cluster port speaks HTTP/2 or TLS, and closes other connections.
    #[test]
    fn where_no_http_is_spoken_the_address_for_members_is_suspected() {
        let settings_of_http2 = "\0\0\0\u{4}\0\0\0\0\0";
        let alert_of_tls = "\u{15}\u{3}\u{3}\0\u{2}\u{2}\u{a}";
        for greeting in ["", settings_of_http2, alert_of_tls] {
            let message = get(&answering(greeting), "/x", TIME_LIMIT).unwrap_err();
            let message = message.to_string();
            assert!(message.contains("`cluster.listen`"), "{message}");
            assert!(message.contains("the node's `http.listen`"), "{message}");
        }
        // Closing a socket with unread data resets the connection.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let (socket, _) = listener.accept().unwrap();
            socket.peek(&mut [0]).unwrap();
        });
        let message = get(&url, "/x", TIME_LIMIT).unwrap_err().to_string();
        assert!(message.contains("`cluster.listen`"), "{message}");
    }

    #[test]
    fn a_path_is_a_prefix_unless_it_leads_into_the_api() {
        assert_eq!(base("http://a:81/").as_deref(), Some("http://a:81"));
        assert_eq!(base("https://a/b/c/").as_deref(), Some("https://a/b/c"));
        for bad in ["http://a/v1", "http://a/v1/cluster", "http://a/b?c", "a/b"] {
            assert_eq!(base(bad), None, "{bad}");
        }
    }
}
