//! A server that records what is posted to it, and reads the spans of OTLP requests.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use crate::ports;

#[derive(Debug, Clone)]
pub struct Posted {
    pub path: String,
    /// With names in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

#[derive(Default)]
struct State {
    /// The response status. With `None`, requests get no response.
    status: Option<u16>,
    posted: Vec<Posted>,
}

/// It takes any path, so it serves as a webhook as well.
pub struct Recorder {
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Recorder {
    pub fn start() -> Self {
        let address = ports::free_address();
        let listener = TcpListener::bind(address).expect("the port is free");
        let recorder = Self {
            address,
            state: Arc::default(),
        };
        recorder.answer(Some(200));
        let state = Arc::downgrade(&recorder.state);
        std::thread::spawn(move || {
            let sockets = listener.incoming().flatten();
            for socket in sockets.take_while(|_| state.strong_count() > 0) {
                let state = state.clone();
                std::thread::spawn(move || serve(&socket, &state));
            }
        });
        recorder
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Sets the status of later requests. With `None` they are read and never answered.
    pub fn answer(&self, status: Option<u16>) {
        self.state().status = status;
    }

    pub fn posted(&self, path: &str) -> Vec<Posted> {
        let mut posted = self.state().posted.clone();
        posted.retain(|it| it.path == path);
        posted
    }

    /// The spans that were posted to `/v1/traces`.
    pub fn spans(&self) -> Vec<Span> {
        let posted = self.posted("/v1/traces");
        posted.iter().flat_map(|it| spans(&it.body)).collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread has panicked")
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.state = Arc::default();
        // Wakes the accepting thread, which then ends.
        drop(TcpStream::connect(self.address));
    }
}

/// Returns when the connection ends.
fn serve(mut socket: &TcpStream, state: &Weak<Mutex<State>>) -> Option<()> {
    let mut reader = BufReader::new(socket);
    loop {
        let mut lines = reader.by_ref().lines();
        let path = lines.next()?.ok()?.split(' ').nth(1)?.to_owned();
        let mut headers = BTreeMap::new();
        while let Some((name, value)) = lines.next()?.ok()?.split_once(": ") {
            headers.insert(name.to_lowercase(), value.to_owned());
        }
        let mut body = vec![0; headers.get("content-length")?.parse().ok()?];
        reader.read_exact(&mut body).ok()?;
        let state = state.upgrade()?;
        let mut state = state.lock().ok()?;
        state.posted.push(Posted {
            path,
            headers,
            body,
        });
        if let Some(status) = state.status {
            let response = format!("HTTP/1.1 {status} -\r\ncontent-length: 0\r\n\r\n");
            socket.write_all(response.as_bytes()).ok()?;
        }
    }
}

/// A span with ids in hexadecimal. The parent of a root is empty.
#[derive(Debug, Clone)]
pub struct Span {
    pub trace: String,
    pub id: String,
    pub parent: String,
    pub name: String,
    pub is_error: bool,
    /// The attributes of the span and of its resource, as text.
    pub attributes: BTreeMap<String, String>,
}

impl Span {
    /// The `traceparent` of its children.
    pub fn traceparent(&self) -> String {
        format!("00-{}-{}-01", self.trace, self.id)
    }
}

/// Reads an `ExportTraceServiceRequest`. The field numbers are those of OTLP's `trace.proto`.
fn spans(request: &[u8]) -> Vec<Span> {
    let hex = |bytes: &[u8]| bytes.iter().map(|b| format!("{b:02x}")).collect::<String>();
    let mut spans = Vec::new();
    for of_resource in fields(request, 1) {
        for span in (fields(of_resource, 2).into_iter()).flat_map(|of_scope| fields(of_scope, 2)) {
            let pairs = [fields(field(of_resource, 1), 1), fields(span, 9)].concat();
            spans.push(Span {
                trace: hex(field(span, 1)),
                id: hex(field(span, 2)),
                parent: hex(field(span, 4)),
                name: text(field(span, 5)),
                is_error: field(field(span, 15), 3) == [2],
                attributes: pairs.into_iter().map(attribute).collect(),
            });
        }
    }
    spans
}

fn attribute(pair: &[u8]) -> (String, String) {
    let value = field(pair, 2);
    let value = match (field(value, 2), field(value, 3)) {
        ([], []) => text(field(value, 1)),
        ([], mut number) => varint(&mut number).to_string(),
        (flag, _) => (flag == [1]).to_string(),
    };
    (text(field(pair, 1)), value)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Empty if the message lacks it.
fn field(message: &[u8], number: u64) -> &[u8] {
    fields(message, number).pop().unwrap_or_default()
}

/// The bytes of each occurrence of a field in a protobuf message.
fn fields(mut message: &[u8], number: u64) -> Vec<&[u8]> {
    let mut found = Vec::new();
    while !message.is_empty() {
        let tag = varint(&mut message);
        let length = match tag & 7 {
            0 => message.iter().take_while(|b| **b >= 0x80).count() + 1,
            1 => 8,
            2 => usize::try_from(varint(&mut message)).expect("a length"),
            5 => 4,
            other => panic!("wire type {other}"),
        };
        let (value, rest) = message.split_at(length);
        if tag >> 3 == number {
            found.push(value);
        }
        message = rest;
    }
    found
}

fn varint(bytes: &mut &[u8]) -> u64 {
    let length = bytes.iter().take_while(|b| **b >= 0x80).count() + 1;
    let (digits, rest) = bytes.split_at(length);
    *bytes = rest;
    (digits.iter().rev()).fold(0, |value, digit| (value << 7) | u64::from(digit & 0x7f))
}
