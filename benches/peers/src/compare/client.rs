//! A minimal HTTP/1.1 client, for probes and for the loads that `phalanx bench` cannot send.
//!
//! It keeps its connection open, and reads only bodies that have a `Content-Length`.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::CompareError;

/// The request timeout, which is longer than a node's own `http.request_timeout_ms`.
const TIMEOUT: Duration = Duration::from_secs(15);

/// A client of one server. It connects on first use, and again after its connection has closed.
#[derive(Debug)]
pub(super) struct Client {
    address: SocketAddr,
    /// The `Authorization` header line, or empty.
    authorization: String,
    connection: Option<BufReader<TcpStream>>,
}

/// A request with a JSON body or none.
#[derive(Debug, Clone, Copy)]
pub(super) struct Request<'a> {
    method: &'static str,
    path: &'a str,
    body: &'a str,
    key: Option<&'a str>,
}

/// A response of any status.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Reply {
    pub(super) status: u16,
    body: Vec<u8>,
    /// Whether the connection can take another request.
    keep_alive: bool,
}

impl<'a> Request<'a> {
    pub(super) fn get(path: &'a str) -> Self {
        Self {
            method: "GET",
            ..Self::post(path, "")
        }
    }

    pub(super) fn post(path: &'a str, body: &'a str) -> Self {
        Self {
            method: "POST",
            path,
            body,
            key: None,
        }
    }

    /// Sets the `Idempotency-Key`.
    pub(super) fn with_key(self, key: Option<&'a str>) -> Self {
        Self { key, ..self }
    }
}

impl Reply {
    /// The body of a 2xx; any other status is an error.
    pub(super) fn success(self, request: Request<'_>) -> Result<Vec<u8>, CompareError> {
        if (200..300).contains(&self.status) {
            return Ok(self.body);
        }
        Err(CompareError::Refused {
            path: request.path.to_owned(),
            status: self.status,
            body: String::from_utf8_lossy(&self.body).into_owned(),
        })
    }
}

impl Client {
    pub(super) fn new(address: SocketAddr, token: Option<&str>) -> Self {
        let header = token.map(|token| format!("Authorization: Bearer {token}\r\n"));
        Self {
            address,
            authorization: header.unwrap_or_default(),
            connection: None,
        }
    }

    /// Sends a request once.
    pub(super) async fn send(&mut self, request: Request<'_>) -> Result<Reply, CompareError> {
        let reply = tokio::time::timeout(TIMEOUT, self.exchange(request)).await;
        let reply = reply.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        reply.map_err(|source| CompareError::System {
            action: format!("{} http://{}{}", request.method, self.address, request.path),
            source,
        })
    }

    /// Sends a request that must succeed, and decodes its reply.
    pub(super) async fn json<T: DeserializeOwned>(
        &mut self,
        request: Request<'_>,
    ) -> Result<T, CompareError> {
        let body = self.send(request).await?.success(request)?;
        serde_json::from_slice(&body).map_err(|error| {
            CompareError::Measure(format!("unreadable reply to {}: {error}", request.path))
        })
    }

    /// Reads counters from `/metrics` by name and labels. Missing counters are 0.
    pub(super) async fn counters<const COUNT: usize>(
        &mut self,
        series: [&str; COUNT],
    ) -> Result<[u64; COUNT], CompareError> {
        let request = Request::get("/metrics");
        let body = self.send(request).await?.success(request)?;
        let page = String::from_utf8_lossy(&body);
        Ok(series.map(|series| counter(&page, series).unwrap_or(0)))
    }

    async fn exchange(&mut self, request: Request<'_>) -> io::Result<Reply> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => BufReader::new(TcpStream::connect(self.address).await?),
        };
        let text = self.render(request);
        connection.write_all(text.as_bytes()).await?;
        let reply = read_reply(&mut connection).await?;
        self.connection = reply.keep_alive.then_some(connection);
        Ok(reply)
    }

    fn render(&self, request: Request<'_>) -> String {
        let (method, path, body) = (request.method, request.path, request.body);
        let mut text = format!("{method} {path} HTTP/1.1\r\nHost: {}\r\n", self.address);
        text += &self.authorization;
        if let Some(key) = request.key {
            text += &format!("Idempotency-Key: {key}\r\n");
        }
        if !body.is_empty() {
            text += "Content-Type: application/json\r\n";
        }
        text += &format!("Content-Length: {}\r\n\r\n{body}", body.len());
        text
    }
}

async fn read_reply(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Reply> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    head.make_ascii_lowercase();
    let status = head
        .split(' ')
        .nth(1)
        .and_then(|text| text.parse::<u16>().ok());
    let status = status.ok_or(io::ErrorKind::InvalidData)?;
    let length = header(&head, "content-length:").and_then(|text| text.parse::<usize>().ok());
    let keep_alive = length.is_some() && header(&head, "connection:") != Some("close");
    let mut body = vec![0; length.unwrap_or(0)];
    stream.read_exact(&mut body).await?;
    Ok(Reply {
        status,
        body,
        keep_alive,
    })
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let value = head.lines().find_map(|line| line.strip_prefix(name))?;
    Some(value.trim())
}

fn counter(page: &str, series: &str) -> Option<u64> {
    page.lines()
        .find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn replies_are_read_one_by_one() {
        let mut stream: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 2\r\n\r\n{}\
            HTTP/1.1 200 OK\r\ncontent-length: 0\r\nConnection: Close\r\n\r\n\
            HTTP/1.1 200 OK\r\n";
        for (status, body, keep_alive) in [(503, "{}", true), (200, "", false)] {
            let expected = Reply {
                status,
                body: body.into(),
                keep_alive,
            };
            assert_eq!(read_reply(&mut stream).await.unwrap(), expected);
        }
        let error = read_reply(&mut stream).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn a_request_carries_the_token_and_the_key() {
        let client = Client::new(SocketAddr::from(([127, 0, 0, 1], 8)), Some("t"));
        assert_eq!(
            client.render(Request::post("/x", "{}").with_key(Some("k"))),
            "POST /x HTTP/1.1\r\nHost: 127.0.0.1:8\r\nAuthorization: Bearer t\r\n\
             Idempotency-Key: k\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}"
        );
    }

    #[test]
    fn a_counter_is_found_by_its_whole_name() {
        let page = "# TYPE a counter\na_total 1\na{x=\"y\"} 2\na 3\n";
        assert_eq!(counter(page, "a"), Some(3));
        assert_eq!(counter(page, "a{x=\"y\"}"), Some(2));
        assert_eq!(counter(page, "b"), None);
    }
}
