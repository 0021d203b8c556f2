//! A client of `POST /v1/live`, which checks on each message that no cursor goes back and no result is repeated.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::http::Request;
use crate::sse::Stream;
use crate::wait;

const SOON: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct Live {
    pub stream: Stream,
    /// By query, the latest value of each message field. A query has a `result` or a `problem`, never both.
    pub seen: Value,
}

pub fn request(queries: &Value, cursors: &Value) -> Request {
    Request::post(
        "/v1/live",
        json!({"queries": queries, "cursors": cursors}).to_string(),
    )
}

fn offsets(cursor: &Value) -> BTreeMap<&str, u64> {
    let lower = cursor.as_str().and_then(|it| it.split('/').next());
    let positions = lower
        .unwrap_or_default()
        .split(',')
        .filter_map(|it| it.split_once(':'));
    positions
        .map(|(shard, number)| (shard, number.parse().expect("a number")))
        .collect()
}

/// Whether a cursor has reached a position, or another cursor.
pub fn covers(cursor: &Value, other: &Value) -> bool {
    let own = offsets(cursor);
    offsets(other)
        .iter()
        .all(|(shard, number)| own.get(shard).unwrap_or(&0) >= number)
}

impl Live {
    pub fn open(address: SocketAddr, queries: &Value) -> Self {
        Self::send(address, &request(queries, &json!({})))
    }

    /// Repeats the request until it gets a stream.
    pub fn send(address: SocketAddr, request: &Request) -> Self {
        let open = || Stream::try_send(address, request);
        let stream = wait::poll(SOON, || open().ok());
        Self {
            stream: stream.unwrap_or_else(|| open().expect("a stream")),
            seen: json!({}),
        }
    }

    /// Reads until `seen[name]` passes the check, and returns it.
    #[track_caller]
    pub fn until(&mut self, name: &str, mut check: impl FnMut(&Value) -> bool) -> Value {
        let deadline = Instant::now() + SOON;
        while !check(&self.seen[name]) {
            assert!(
                Instant::now() < deadline,
                "{name} stays at {}",
                self.seen[name]
            );
            let message = self.stream.message().expect("the stream goes on");
            if !message.data.is_empty() {
                self.note(message.json());
            }
        }
        self.seen[name].clone()
    }

    /// Reads until `seen[name]` has this value at a JSON pointer.
    #[track_caller]
    pub fn expect(&mut self, name: &str, pointer: &str, value: impl Into<Value>) -> Value {
        let value = value.into();
        self.until(name, |seen| seen.pointer(pointer) == Some(&value))
    }

    /// The first result, without its lag, whose cursor covers a position. `Null` for a missing row.
    #[track_caller]
    pub fn result_at(&mut self, name: &str, position: &Value) -> Value {
        let seen = self.until(name, |seen| {
            covers(&seen["cursor"], position) && seen["problem"]["status"].as_u64() < Some(500)
        });
        seen["result"].clone()
    }

    fn note(&mut self, mut data: Value) {
        let seen = &mut self.seen[data["name"].as_str().expect("a name")];
        if let Some(cursor) = data.get("cursor") {
            assert!(covers(cursor, &seen["cursor"]), "{data} after {seen}");
        }
        if let Some(Value::Object(result)) = data.get_mut("result") {
            seen["lag"] = result.remove("lag").expect("a lag");
            assert_ne!(seen["result"], data["result"], "a repeat");
            seen["problem"] = Value::Null;
        } else if data.get("problem").is_some() {
            seen["result"] = Value::Null;
        }
        for (member, value) in data.as_object().expect("an object") {
            seen[member] = value.clone();
        }
    }
}
