//! One blocking HTTP request to a test node, and its response.

use std::error::Error;
use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, request};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use super::{or_panic, outside_runtime};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

type AnyError = Box<dyn Error + Send + Sync>;

/// A request that has not been sent yet.
#[derive(Debug)]
#[must_use = "a request does nothing until `send` is called"]
pub struct TestRequest {
    address: SocketAddr,
    head: request::Builder,
    json: Option<String>,
}

impl TestRequest {
    pub(super) fn new(address: SocketAddr, method: &str, path: &str) -> Self {
        Self {
            address,
            head: Request::builder().method(method).uri(path),
            json: None,
        }
    }

    /// Adds a header.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.head = self.head.header(name, value);
        self
    }

    /// Sets the body: JSON, as text or as a `serde_json::Value`.
    pub fn json(mut self, body: impl Display) -> Self {
        self.json = Some(body.to_string());
        self
    }

    /// Sends the request and returns the response, whatever its status.
    ///
    /// # Panics
    /// When the request is invalid HTTP, or the response takes over a minute. Event streams always
    /// time out.
    #[must_use]
    #[track_caller]
    pub fn send(self) -> TestResponse {
        let response = outside_runtime(|| -> Result<TestResponse, AnyError> {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            runtime.block_on(async {
                let response = tokio::time::timeout(RESPONSE_TIMEOUT, self.exchange()).await;
                response.map_err(|_| format!("no complete response in {RESPONSE_TIMEOUT:?}"))?
            })
        });
        or_panic(response, "the request to the test node failed")
    }

    async fn exchange(self) -> Result<TestResponse, AnyError> {
        let has_body = self.json.is_some();
        let body = Full::new(Bytes::from(self.json.unwrap_or_default()));
        let mut request = self.head.body(body)?;
        let headers = request.headers_mut();
        let host = self.address.to_string().parse()?;
        headers.entry("host").or_insert(host);
        if has_body {
            let json = "application/json".parse()?;
            headers.entry("content-type").or_insert(json);
        }
        let socket = TokioIo::new(TcpStream::connect(self.address).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(socket).await?;
        tokio::spawn(connection);
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = body.collect().await?.to_bytes();
        Ok(TestResponse {
            status: head.status.as_u16(),
            body: String::from_utf8(body.into())?,
            headers: head.headers,
        })
    }
}

/// A complete response.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TestResponse {
    /// The status code.
    pub status: u16,
    /// The body.
    pub body: String,
    headers: HeaderMap,
}

impl TestResponse {
    /// The first header with this name, ignoring case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The body as JSON.
    ///
    /// # Panics
    /// When it is not JSON.
    #[must_use]
    #[track_caller]
    pub fn json(&self) -> serde_json::Value {
        let Self { status, body, .. } = self;
        match serde_json::from_str(body) {
            Ok(json) => json,
            Err(error) => panic!("the body of a {status} response is not JSON ({error}): {body}"),
        }
    }
}
