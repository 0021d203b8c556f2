//! A webhook receiver whose answers a test decides.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::{ports, wait};

const SOON: Duration = Duration::from_secs(90);

#[derive(Debug, Clone)]
pub struct Received {
    pub at: Instant,
    /// Such as `POST /hook HTTP/1.1`.
    pub line: String,
    /// Null if the body is no JSON.
    pub event: Value,
    /// Its `headers` and `body`.
    pub message: Value,
    pub is_accepted: bool,
}

/// Maps an event to a raw response: status, optional header lines and body. An empty string closes the
/// connection.
type Policy = Box<dyn FnMut(&Value) -> &'static str + Send>;

struct State {
    policy: Policy,
    received: Vec<Received>,
}

impl State {
    fn new() -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self {
            policy: Box::new(|_| "200 OK"),
            received: Vec::new(),
        }))
    }
}

pub struct Receiver {
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Receiver {
    /// It refuses connections until [`Self::listen`].
    pub fn absent() -> Self {
        Self {
            address: ports::free_address(),
            state: State::new(),
        }
    }

    pub fn start() -> Self {
        let receiver = Self::absent();
        receiver.listen();
        receiver
    }

    pub fn listen(&self) {
        let listener = TcpListener::bind(self.address).unwrap();
        let state = Arc::downgrade(&self.state);
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                if state.strong_count() == 0 {
                    return;
                }
                let state = state.clone();
                std::thread::spawn(move || serve(&socket, &state));
            }
        });
    }

    pub fn answer(&self, policy: impl FnMut(&Value) -> &'static str + Send + 'static) {
        self.state.lock().unwrap().policy = Box::new(policy);
    }

    pub fn received(&self) -> Vec<Received> {
        self.state.lock().unwrap().received.clone()
    }

    pub fn accepted(&self) -> Vec<Value> {
        let accepted = self.received().into_iter().filter(|it| it.is_accepted);
        accepted.map(|it| it.event).collect()
    }

    /// Waits until at least this many events are accepted, and returns all that are.
    pub fn wait_accepted(&self, count: usize) -> Vec<Value> {
        wait::until(&format!("{count} accepted events"), SOON, || {
            let state = self.state.lock().unwrap();
            (state.received.iter().filter(|it| it.is_accepted).count() >= count).then_some(())
        });
        self.accepted()
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.state = State::new();
        // Wakes the accepting thread, which then ends.
        drop(TcpStream::connect(self.address));
    }
}

/// Returns when the connection ends.
fn serve(mut socket: &TcpStream, state: &Weak<Mutex<State>>) -> Option<()> {
    let mut reader = BufReader::new(socket);
    loop {
        let mut headers = BTreeMap::new();
        let line = reader.by_ref().lines().next()?.ok()?;
        for line in reader.by_ref().lines() {
            match line.ok()?.split_once(": ") {
                Some((name, value)) => headers.insert(name.to_lowercase(), value.to_owned()),
                None => break,
            };
        }
        let mut body = vec![0; headers.get("content-length")?.parse().ok()?];
        reader.read_exact(&mut body).ok()?;
        let (at, event) = (
            Instant::now(),
            serde_json::from_slice(&body).unwrap_or_default(),
        );
        let answer = {
            let state = state.upgrade()?;
            let mut state = state.lock().ok()?;
            let answer = (state.policy)(&event);
            state.received.push(Received {
                at,
                line,
                event,
                message: json!({"headers": headers, "body": String::from_utf8(body).ok()?}),
                is_accepted: answer.starts_with('2'),
            });
            answer
        };
        if answer.is_empty() {
            return None;
        }
        let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((answer, ""));
        let length = body.len();
        let response = format!("HTTP/1.1 {head}\r\ncontent-length: {length}\r\n\r\n{body}");
        socket.write_all(response.as_bytes()).ok()?;
    }
}
