//! A small HTTP/1.1 server on loopback for mocks of object stores and token services, with a thread per connection.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use crate::http::{Request, Response};

pub struct Received {
    pub method: String,
    /// The path and the query, still percent-encoded.
    pub(super) target: String,
    pub path: String,
    pub query: Vec<(String, String)>,
    headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Received {
    /// `name` is in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        value(&self.headers, name)
    }

    pub fn parameter(&self, name: &str) -> Option<&str> {
        value(&self.query, name)
    }

    /// A field of a body that is a form.
    pub fn field(&self, name: &str) -> Option<String> {
        value(&pairs(&String::from_utf8_lossy(&self.body)), name).map(str::to_owned)
    }

    /// Copies the method, the headers and the body into a request for another server.
    pub(super) fn to_request(&self, target: &str) -> Request {
        let mut request = Request::new(&self.method, target).body(self.body.clone());
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        request.without("host").without("content-length")
    }
}

pub struct Reply {
    pub(super) status: u16,
    error_code: Option<String>,
    headers: String,
    body: Vec<u8>,
}

impl Reply {
    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        let response = Response {
            status,
            headers: Vec::new(),
            body: body.into(),
        };
        Self::from_response(response)
            .with_header("etag", "\"0\"")
            .with_header("last-modified", "Wed, 01 Jan 2020 00:00:00 GMT")
    }

    /// Keeps the response's headers, except that a chunked body is sent with its length.
    pub(super) fn from_response(response: Response) -> Self {
        let headers = match response.header("content-length") {
            Some(_) => String::new(),
            None => format!("content-length: {}\r\n", response.body.len()),
        };
        let mut reply = Self {
            status: response.status,
            error_code: None,
            headers,
            body: response.body,
        };
        for (name, value) in &response.headers {
            if !name.eq_ignore_ascii_case("transfer-encoding") {
                reply = reply.with_header(name, value);
            }
        }
        reply
    }

    /// An error in the form of S3 and Azure.
    pub fn error(status: u16, code: &str) -> Self {
        let body = format!("<Error><Code>{code}</Code><Message>Refused.</Message></Error>");
        Self {
            error_code: Some(code.to_owned()),
            ..Self::new(status, body)
        }
    }

    /// Repeats an error's code in a header, as Azure does.
    pub(super) fn with_azure_error_code(mut self) -> Self {
        match self.error_code.take() {
            Some(code) => self.with_header("x-ms-error-code", &code),
            None => self,
        }
    }

    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }
}

/// Dropping it closes the port, and each connection at its next request.
pub struct Server {
    pub address: SocketAddr,
    is_stopped: Arc<AtomicBool>,
    acceptor: Option<JoinHandle<()>>,
}

impl Server {
    pub fn start(answer: impl Fn(&Received) -> Reply + Send + Sync + 'static) -> Self {
        let address = crate::ports::free_address();
        let listener = TcpListener::bind(address).expect("the port is free");
        let is_stopped = Arc::new(AtomicBool::new(false));
        let (answer, stop) = (Arc::new(answer), Arc::clone(&is_stopped));
        let acceptor = thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if stop.load(Ordering::SeqCst) {
                    return;
                }
                let (answer, stop) = (Arc::clone(&answer), Arc::clone(&stop));
                thread::spawn(move || serve(&stream, &*answer, &stop).ok());
            }
        });
        Self {
            address,
            is_stopped,
            acceptor: Some(acceptor),
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        // Wakes the acceptor.
        if TcpStream::connect(self.address).is_ok() {
            self.acceptor.take().map(JoinHandle::join);
        }
    }
}

fn serve(
    mut stream: &TcpStream,
    answer: &dyn Fn(&Received) -> Reply,
    is_stopped: &AtomicBool,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut reader = BufReader::new(stream);
    loop {
        let request = read(&mut reader)?;
        if is_stopped.load(Ordering::SeqCst) {
            return Ok(());
        }
        let reply = answer(&request);
        let head = format!("HTTP/1.1 {} \r\n{}\r\n", reply.status, reply.headers);
        let mut bytes = head.into_bytes();
        if request.method != "HEAD" {
            bytes.extend(reply.body);
        }
        stream.write_all(&bytes)?;
    }
}

fn read(reader: &mut BufReader<&TcpStream>) -> io::Result<Received> {
    let mut lines = reader.by_ref().lines();
    let first = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    let mut words = first.split(' ');
    let (method, target) = (words.next(), words.next().unwrap_or_default());
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut headers = Vec::new();
    for line in lines {
        let line = line?;
        let Some((name, value)) = line.split_once(':') else {
            break;
        };
        headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
    }
    let length = value(&headers, "content-length").and_then(|length| length.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    Ok(Received {
        method: method.unwrap_or_default().to_owned(),
        target: target.to_owned(),
        path: decode(path),
        query: pairs(query),
        headers,
        body,
    })
}

fn value<'a>(pairs: &'a [(String, String)], name: &str) -> Option<&'a str> {
    let found = pairs.iter().find(|(key, _)| key == name);
    found.map(|(_, value)| value.as_str())
}

fn pairs(form: &str) -> Vec<(String, String)> {
    let pairs = form.split('&').filter_map(|pair| pair.split_once('='));
    let decoded = |(name, value): (&str, &str)| (decode(name), decode(&value.replace('+', " ")));
    pairs.map(decoded).collect()
}

fn decode(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let (hex, rest) = part.split_at(2);
        bytes.push(u8::from_str_radix(hex, 16).expect("a percent-encoded byte"));
        bytes.extend(rest.bytes());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
