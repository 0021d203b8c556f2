//! A reader of server-sent events, as strict as a browser's.

use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::http::Request;

/// The stream's heartbeat interval, plus room for a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long to wait for an event, even on a busy machine.
const TOLD_WITHIN: Duration = Duration::from_secs(60);

/// An open stream.
#[derive(Debug)]
pub struct Stream {
    lines: BufReader<TcpStream>,
    pub head: String,
    /// Received bytes that are not parsed yet. A chunk may end inside a UTF-8 character.
    bytes: Vec<u8>,
    pub last_id: String,
}

/// One block of lines, ended by an empty line.
#[derive(Debug, Default)]
pub struct Message {
    /// Its `event` field; empty when it has none.
    pub kind: String,
    /// Empty for a `checkpoint`, which moves only the id.
    pub data: String,
    /// The data of a `checkpoint`.
    pub checkpoint: Option<String>,
    pub comments: usize,
}

impl Message {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.data).unwrap_or_else(|error| panic!("{error}: {}", self.data))
    }
}

impl Stream {
    pub fn open(address: SocketAddr, target: &str, last_id: Option<&str>) -> Self {
        Self::try_open(address, target, last_id).expect("the node answers")
    }

    /// Like `open`, but returns an error if the node is down.
    pub fn try_open(
        address: SocketAddr,
        target: &str,
        last_id: Option<&str>,
    ) -> std::io::Result<Self> {
        Self::try_open_with(address, target, last_id, "")
    }

    /// Opens a stream with a bearer token.
    pub fn open_as(address: SocketAddr, target: &str, token: &str) -> Self {
        let header = format!("Authorization: Bearer {token}\r\n");
        Self::try_open_with(address, target, None, &header).expect("the node answers")
    }

    fn try_open_with(
        address: SocketAddr,
        target: &str,
        last_id: Option<&str>,
        headers: &str,
    ) -> std::io::Result<Self> {
        let resume = last_id.map_or(String::new(), |id| format!("Last-Event-ID: {id}\r\n"));
        let request = format!(
            "GET {target} HTTP/1.1\r\nHost: {address}\r\nAccept: text/event-stream\r\n{headers}{resume}\r\n"
        );
        Self::connect(address, request.as_bytes(), last_id)
    }

    /// Sends an arbitrary request and reads its response as a stream.
    pub fn try_send(address: SocketAddr, request: &Request) -> std::io::Result<Self> {
        Self::connect(address, &request.to_bytes(address), None)
    }

    fn connect(
        address: SocketAddr,
        request: &[u8],
        last_id: Option<&str>,
    ) -> std::io::Result<Self> {
        let mut socket = TcpStream::connect(address)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.write_all(request)?;
        let mut lines = BufReader::new(socket);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if lines.read_line(&mut head)? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        if !head.starts_with("HTTP/1.1 200 ") {
            return Err(std::io::Error::other(format!("no stream: {head}")));
        }
        Ok(Self {
            lines,
            head: head.to_ascii_lowercase(),
            bytes: Vec::new(),
            last_id: last_id.unwrap_or_default().to_owned(),
        })
    }

    /// Reads one more chunk; `false` at the end of the stream.
    fn read_chunk(&mut self) -> std::io::Result<bool> {
        let mut size = String::new();
        self.lines.read_line(&mut size)?;
        let size = usize::from_str_radix(size.trim(), 16).unwrap_or(0);
        if size == 0 {
            return Ok(false);
        }
        let mut chunk = vec![0; size + 2];
        self.lines.read_exact(&mut chunk)?;
        chunk.truncate(size);
        self.bytes.extend(chunk);
        Ok(true)
    }

    /// The next block of lines; `None` at the end of the stream.
    pub fn message(&mut self) -> Option<Message> {
        loop {
            if let Some(message) = self.block() {
                return Some(message);
            }
            if !self.read_chunk().expect("a whole chunk in time") {
                return None;
            }
        }
    }

    /// Like `message`, but treats a broken connection as the end of the stream.
    pub fn try_message(&mut self) -> Option<Message> {
        loop {
            if let Some(message) = self.block() {
                return Some(message);
            }
            if !self.read_chunk().unwrap_or(false) {
                return None;
            }
        }
    }

    /// The next whole block of lines, if it has come.
    fn block(&mut self) -> Option<Message> {
        let end = self.bytes.windows(2).position(|two| two == b"\n\n")?;
        let rest = self.bytes.split_off(end + 2);
        let mut block = std::mem::replace(&mut self.bytes, rest);
        block.truncate(end);
        let block = String::from_utf8(block).expect("UTF-8");
        let mut message = Message::default();
        for line in block.lines() {
            match line.split_once(':') {
                Some(("", _)) => message.comments += 1,
                Some(("id", id)) => self.last_id = id.trim_start().to_owned(),
                Some(("event", kind)) => message.kind = kind.trim_start().to_owned(),
                Some(("data", data)) => message.data.push_str(data.trim_start()),
                Some(("retry", _)) => {}
                other => panic!("{other:?} in {block}"),
            }
        }
        if message.kind == "checkpoint" {
            message.checkpoint = Some(std::mem::take(&mut message.data));
        }
        Some(message)
    }

    /// The sequence number in a watch's last id.
    pub fn last_sequence_number(&self) -> u64 {
        let (number, _checksum) = self.last_id.split_once('.').unwrap_or((&self.last_id, ""));
        number.parse().expect("a sequence number")
    }

    /// Reads until the stream ends.
    ///
    /// # Panics
    /// When it goes on for longer than this.
    pub fn drain(&mut self, within: Duration) -> Vec<Message> {
        let began = Instant::now();
        let mut messages = Vec::new();
        while let Some(message) = self.try_message() {
            messages.push(message);
            assert!(began.elapsed() < within, "the stream does not end");
        }
        messages
    }

    /// The next message that has data.
    pub fn told(&mut self) -> Message {
        let began = Instant::now();
        loop {
            assert!(began.elapsed() < TOLD_WITHIN, "nothing but comments");
            let message = self.message().expect("the stream goes on");
            if !message.data.is_empty() {
                return message;
            }
        }
    }

    /// The data of the next message.
    pub fn event(&mut self) -> Value {
        self.told().json()
    }

    pub fn events(&mut self, count: usize) -> Vec<Value> {
        (0..count).map(|_| self.event()).collect()
    }
}
