//! A small blocking HTTP/1.1 client with full control over the bytes it sends.
//!
//! [`Client::send`] holds the tests' only rule for retries. There are no redirects, and a response is returned
//! only when it was received completely.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::wait;

/// Longer than the longest time in which a node must answer.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The limit for a complete response, so that an unexpected event stream cannot hang a test.
const WHOLE: Duration = Duration::from_secs(60);
/// For elections, and for a node that has just been started, with room for a busy machine.
const ANSWERED_WITHIN: Duration = Duration::from_secs(60);

/// A request under construction.
#[derive(Debug, Clone)]
pub struct Request {
    method: String,
    pub target: String,
    headers: Vec<(String, String)>,
    body: Option<Vec<u8>>,
}

impl Request {
    /// A request without a body.
    pub fn new(method: &str, target: &str) -> Self {
        Self {
            method: method.to_owned(),
            target: target.to_owned(),
            headers: Vec::new(),
            body: None,
        }
    }

    pub fn get(target: &str) -> Self {
        Self::new("GET", target)
    }

    /// A POST of a JSON body.
    pub fn post(target: &str, body: impl Into<Vec<u8>>) -> Self {
        Self::new("POST", target)
            .header("Content-Type", "application/json")
            .body(body)
    }

    /// A command with its fields as JSON text.
    pub fn command(kind: &str, id: &str, command: &str, body: impl Into<Vec<u8>>) -> Self {
        Self::post(&command_target(kind, id, command), body)
    }

    /// Adds a header; the same name may be added twice.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Removes a header that a constructor added.
    pub fn without(mut self, name: &str) -> Self {
        self.headers.retain(|(n, _)| !n.eq_ignore_ascii_case(name));
        self
    }

    /// Sets the body; its length is declared.
    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = Some(body.into());
        self
    }

    /// Whether it can be sent again after an unknown outcome. Commands, also through an application's own
    /// routes, need a key for that.
    fn is_repeatable(&self) -> bool {
        let is_command = self.target.contains("/commands")
            || self.target.contains("/transactions")
            || !self.target.starts_with("/v1/");
        let has_key = self.headers.iter().any(|(n, _)| n == "Idempotency-Key");
        self.method != "POST" || !is_command || has_key
    }

    /// Whether the request should be retried after this result. A health probe's 503 is final.
    pub fn is_retried_after(&self, result: &io::Result<Response>) -> bool {
        let response = match result {
            Ok(response) => response,
            Err(error) => {
                return error.kind() == io::ErrorKind::ConnectionRefused || self.is_repeatable();
            }
        };
        let is_probe = matches!(
            self.target.split('?').next(),
            Some("/livez" | "/readyz" | "/startupz")
        );
        if is_probe || !matches!(response.status, 429 | 503 | 504) {
            return false;
        }
        let problem: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        problem["retryable"] == true
            && (problem["outcome"] == "not_applied" || self.is_repeatable())
    }

    /// Adds a bearer token.
    pub fn bearer(self, token: &str) -> Self {
        self.header("Authorization", &format!("Bearer {token}"))
    }

    /// Sets the idempotency key.
    pub fn key(self, key: &str) -> Self {
        self.header("Idempotency-Key", key)
    }

    pub fn to_bytes(&self, host: SocketAddr) -> Vec<u8> {
        let mut head = format!(
            "{} {} HTTP/1.1\r\nHost: {host}\r\n",
            self.method, self.target
        );
        for (name, value) in &self.headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        if let Some(body) = &self.body {
            head.push_str(&format!("Content-Length: {}\r\n", body.len()));
        }
        head.push_str("\r\n");
        let mut bytes = head.into_bytes();
        bytes.extend_from_slice(self.body.as_deref().unwrap_or_default());
        bytes
    }
}

/// Where a command is posted.
pub fn command_target(kind: &str, id: &str, command: &str) -> String {
    format!("/v1/aggregates/{kind}/{id}/commands/{command}")
}

/// A complete response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Response {
    /// The first header of this name.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(n, _)| n.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.as_str())
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON.
    ///
    /// # Panics
    /// If the body is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{error} in status {}: {}", self.status, self.text()))
    }

    /// The `code` of a problem response; empty for any other body.
    pub fn code(&self) -> String {
        let body: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        body["code"].as_str().unwrap_or_default().to_owned()
    }
}

#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    host: SocketAddr,
    received: Vec<u8>,
    deadline: Instant,
}

impl Connection {
    pub fn open(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self {
            stream,
            host: address,
            received: Vec::new(),
            deadline: Instant::now() + WHOLE,
        })
    }

    /// Whether the connection is still open and has no unread data.
    fn is_idle(&self) -> bool {
        let mut byte = [0];
        let peeked = self
            .stream
            .set_nonblocking(true)
            .and_then(|()| self.stream.peek(&mut byte));
        let blocking = self.stream.set_nonblocking(false);
        blocking.is_ok()
            && matches!(peeked, Err(error) if error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Changes how long a read may wait.
    pub fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.stream.set_read_timeout(Some(timeout))
    }

    /// Sends a request and reads its response.
    pub fn send(&mut self, request: &Request) -> io::Result<Response> {
        let written = self.write(&request.to_bytes(self.host));
        let response = self.read_response(request.method == "HEAD");
        match written {
            // A node may answer and close before it has read the whole request.
            Err(error) if response.is_err() => Err(error),
            _ => response,
        }
    }

    /// Writes bytes as they are.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// Says that no more bytes will come.
    pub fn finish_writing(&self) -> io::Result<()> {
        self.stream.shutdown(std::net::Shutdown::Write)
    }

    /// Reads one response; informational ones are passed over.
    pub fn read_response(&mut self, to_head: bool) -> io::Result<Response> {
        self.deadline = Instant::now() + WHOLE;
        loop {
            let (status, headers) = self.read_head()?;
            if (100..200).contains(&status) {
                continue;
            }
            let mut response = Response {
                status,
                headers,
                body: Vec::new(),
            };
            let bodiless = to_head || status == 204 || status == 304;
            if !bodiless {
                response.body = self.read_body(&response)?;
            }
            return Ok(response);
        }
    }

    /// Reads until the other side closes; returns what came.
    pub fn read_to_end(&mut self) -> io::Result<Vec<u8>> {
        self.deadline = Instant::now() + WHOLE;
        while self.receive()? > 0 {}
        Ok(std::mem::take(&mut self.received))
    }

    fn receive(&mut self) -> io::Result<usize> {
        if Instant::now() >= self.deadline {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let mut chunk = [0; 16 * 1024];
        let count = match self.stream.read(&mut chunk) {
            // The process was stopped for a while.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return self.receive(),
            read => read?,
        };
        self.received.extend_from_slice(&chunk[..count]);
        Ok(count)
    }

    fn receive_more(&mut self) -> io::Result<()> {
        match self.receive()? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    fn read_until(&mut self, end: &[u8]) -> io::Result<Vec<u8>> {
        loop {
            let found = self.received.windows(end.len()).position(|at| at == end);
            if let Some(at) = found {
                let rest = self.received.split_off(at + end.len());
                let mut taken = std::mem::replace(&mut self.received, rest);
                taken.truncate(at);
                return Ok(taken);
            }
            self.receive_more()?;
        }
    }

    fn read_exactly(&mut self, count: usize) -> io::Result<Vec<u8>> {
        while self.received.len() < count {
            self.receive_more()?;
        }
        let rest = self.received.split_off(count);
        Ok(std::mem::replace(&mut self.received, rest))
    }

    fn read_head(&mut self) -> io::Result<(u16, Vec<(String, String)>)> {
        let head = self.read_until(b"\r\n\r\n")?;
        let head = String::from_utf8_lossy(&head).into_owned();
        let mut lines = head.split("\r\n");
        let status = lines
            .next()
            .and_then(|line| line.split(' ').nth(1))
            .and_then(|status| status.parse().ok())
            .ok_or_else(|| io::Error::other(format!("no status line: {head:?}")))?;
        let headers = lines
            .filter_map(|line| line.split_once(':'))
            .map(|(name, value)| (name.to_owned(), value.trim().to_owned()))
            .collect();
        Ok((status, headers))
    }

    fn read_body(&mut self, response: &Response) -> io::Result<Vec<u8>> {
        if response.header("Transfer-Encoding") == Some("chunked") {
            return self.read_chunks();
        }
        match response.header("Content-Length") {
            Some(length) => {
                let length = length.parse().map_err(io::Error::other)?;
                self.read_exactly(length)
            }
            None => self.read_to_end(),
        }
    }

    fn read_chunks(&mut self) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        loop {
            let line = self.read_until(b"\r\n")?;
            let line = String::from_utf8_lossy(&line).into_owned();
            let length = usize::from_str_radix(line.trim(), 16).map_err(io::Error::other)?;
            body.extend(self.read_exactly(length)?);
            self.read_until(b"\r\n")?;
            if length == 0 {
                return Ok(body);
            }
        }
    }
}

/// A client that opens a new connection whenever the last one failed or was closed by the node. With
/// several nodes it stays with one until that one fails or cannot serve, then tries the next.
#[derive(Debug)]
pub struct Client {
    addresses: Vec<SocketAddr>,
    current: usize,
    connection: Option<Connection>,
    patience: Option<Duration>,
    is_in_drill: bool,
}

impl Client {
    /// A client of the node at this address; connects with its first request.
    pub fn new(address: SocketAddr) -> Self {
        Self::anywhere(&[address])
    }

    /// A client of whichever of these nodes can serve a request.
    pub fn anywhere(addresses: &[SocketAddr]) -> Self {
        assert!(!addresses.is_empty());
        Self {
            addresses: addresses.to_vec(),
            current: 0,
            connection: None,
            patience: None,
            is_in_drill: false,
        }
    }

    /// Sets the read timeout.
    pub fn patient_for(mut self, patience: Duration) -> Self {
        self.patience = Some(patience);
        self
    }

    /// Adds the header that a drill asks for to every request.
    pub fn in_drill(mut self) -> Self {
        self.is_in_drill = true;
        self
    }

    /// Sends once, to each node in turn until one does not refuse.
    pub fn try_send(&mut self, request: &Request) -> io::Result<Response> {
        let mut last = self.try_current(request);
        for _ in 1..self.addresses.len() {
            if matches!(&last, Ok(response) if response.status != 503) {
                return last;
            }
            self.connection = None;
            self.current = (self.current + 1) % self.addresses.len();
            last = self.try_current(request);
        }
        last
    }

    fn try_current(&mut self, request: &Request) -> io::Result<Response> {
        let open = self.connection.take().filter(Connection::is_idle);
        let mut connection = match open {
            Some(connection) => connection,
            None => Connection::open(self.addresses[self.current])?,
        };
        if let Some(patience) = self.patience {
            connection.set_read_timeout(patience)?;
        }
        let response = match self.is_in_drill {
            true => connection.send(&request.clone().header("Phalanx-Drill", "true"))?,
            false => connection.send(request)?,
        };
        let closing = response
            .header("Connection")
            .is_some_and(|value| value.eq_ignore_ascii_case("close"));
        if !closing {
            self.connection = Some(connection);
        }
        Ok(response)
    }

    /// Sends, and retries what is [retryable](Request::is_retried_after). Any request can meet an election or
    /// a lagging view on a busy machine.
    ///
    /// # Panics
    /// When no other answer comes in time, or a command without a key gets none.
    #[track_caller]
    pub fn send(&mut self, request: &Request) -> Response {
        self.send_while(request, |result| request.is_retried_after(result))
    }

    /// Returns the node's first answer, for tests of what [`Self::send`] would retry. It waits only for a node
    /// that does not listen yet.
    ///
    /// # Panics
    /// When no complete response comes.
    #[track_caller]
    pub fn send_once(&mut self, request: &Request) -> Response {
        let is_refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        self.send_while(request, |result| result.as_ref().is_err_and(is_refused))
    }

    #[track_caller]
    fn send_while(
        &mut self,
        request: &Request,
        is_retried: impl Fn(&io::Result<Response>) -> bool,
    ) -> Response {
        let mut last = String::new();
        let result = wait::poll(ANSWERED_WITHIN, || {
            let result = self.try_send(request);
            if !is_retried(&result) {
                return Some(result);
            }
            last = result.map_or_else(|error| error.to_string(), |response| response.text());
            None
        });
        let (method, target) = (&request.method, &request.target);
        match result {
            Some(Ok(response)) => response,
            Some(Err(error)) => panic!("no answer to {method} {target}: {error}"),
            None => panic!("{method} {target} still gets, after {ANSWERED_WITHIN:?}: {last}"),
        }
    }

    /// [Sends](Self::send) a GET.
    #[track_caller]
    pub fn get(&mut self, target: &str) -> Response {
        self.send(&Request::get(target))
    }
}
