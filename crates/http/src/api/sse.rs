//! The machinery shared by all server-sent event streams: the limit on their number, heartbeats and
//! message formatting. A stream ends at its [`EndSignal`], or at the first heartbeat at which the
//! node is cut off from its cluster.
//!
//! Nothing is buffered for a reader: the next chunk is produced when the client has taken the
//! previous one. A client that stops reading is disconnected by its connection's limits and resumes
//! with the last `id`. Invariant: a stream holds one chunk in memory, however slow its reader.

mod end;
mod options;

use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::FutureExt as _;
use futures_util::stream::unfold;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName};
use http::{HeaderValue, Method, Response};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, Interval, interval_at};

pub(crate) use self::end::EndSignal;
pub(crate) use self::options::{LastEventId, Options, is_polyfill_parameter, resume_parameters};
use phalanx_cluster::routing::Router;

use super::app::App;
use crate::request::connection_state::{Answering, ConnectionState};
use crate::response::code::Code;
use crate::response::problem::Problem;

pub(crate) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// `no` disables nginx's response buffering.
const ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");
/// The interval of keepalive comments.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);
/// The SSE line that sets the client's reconnection delay, in milliseconds.
const RETRY: &[u8] = b"retry: 1000\n\n";

/// Why a stream woke up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wakeup {
    /// The awaited future completed.
    Ready,
    Heartbeat,
    Stopping,
}

/// One of the `http.max_event_streams` slots, held by an open stream together with its heartbeat timer and
/// end signal.
#[derive(Debug)]
pub(crate) struct StreamSlot {
    beat: Interval,
    end: EndSignal,
    router: Router,
    /// Whether a heartbeat found this node cut off from its cluster. The stream then ends, so that its client
    /// reconnects to a ready node.
    is_cut_off: bool,
    answering: Answering,
    _slot: OwnedSemaphorePermit,
}

impl StreamSlot {
    /// Acquires a slot.
    ///
    /// # Errors
    /// 503 `overloaded` when there is none.
    pub(crate) fn take(app: &App, connection: &ConnectionState) -> Result<Self, Problem> {
        let slot = Arc::clone(&app.streams).try_acquire_owned();
        let slot = slot.map_err(|_| {
            let detail = "too many event streams (http.max_event_streams)";
            Problem::new(Code::Overloaded, detail)
        })?;
        Ok(Self {
            beat: interval_at(Instant::now() + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL),
            end: EndSignal::new(&app.stop_signal, &app.timeline),
            router: app.router.clone(),
            is_cut_off: false,
            answering: connection.answering(),
            _slot: slot,
        })
    }

    /// Whether the stream must end.
    pub(crate) fn is_over(&self) -> bool {
        self.is_cut_off || self.end.is_set()
    }

    /// Returns whether a heartbeat is due. If so, consumes it and checks again for a network partition.
    pub(crate) fn heartbeat_due(&mut self) -> bool {
        let heartbeat_due = self.beat.tick().now_or_never().is_some();
        self.is_cut_off |= heartbeat_due && self.router.is_cut_off();
        heartbeat_due
    }

    /// Waits for `ready`, the next heartbeat or the end signal.
    pub(crate) async fn wait(&mut self, ready: impl Future<Output = ()>) -> Wakeup {
        tokio::select! {
            () = ready => Wakeup::Ready,
            _ = self.beat.tick() => {
                self.is_cut_off |= self.router.is_cut_off();
                Wakeup::Heartbeat
            }
            () = Box::pin(self.end.wait()) => Wakeup::Stopping,
        }
    }

    /// Awaits the future; `None` if the end signal comes first.
    pub(crate) async fn unless_stopping<T>(
        &mut self,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            value = future => Some(value),
            () = Box::pin(self.end.wait()) => None,
        }
    }
}

/// Produces the chunks of a stream.
pub(crate) trait Reader: Send + 'static {
    fn stream_slot(&self) -> &StreamSlot;

    /// The next chunk; `None` ends the stream.
    fn next(&mut self) -> impl Future<Output = Option<Bytes>> + Send;
}

/// A response that streams a reader's chunks.
pub(crate) fn respond(method: &Method, reader: impl Reader) -> Response<Body> {
    let body = if method == Method::HEAD {
        // `Body::empty()` would add `Content-Length: 0`, but a stream has no length.
        Body::from_stream(futures_util::stream::empty::<Result<Bytes, Infallible>>())
    } else {
        let hello = futures_util::stream::iter([Ok(Bytes::from_static(RETRY))]);
        // Start the timeout for stalled clients now, in case the client never reads the initial `retry` line.
        reader.stream_slot().answering.chunk_pending();
        let pieces = unfold(reader, |mut reader| async move {
            reader.stream_slot().answering.chunk_consumed();
            let piece = reader.next().await?;
            reader.stream_slot().answering.chunk_pending();
            Some((Ok::<_, Infallible>(piece), reader))
        });
        Body::from_stream(futures_util::StreamExt::chain(hello, pieces))
    };
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    let media_type = HeaderValue::from_static("text/event-stream");
    headers.insert(CONTENT_TYPE, media_type);
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(ACCEL_BUFFERING, HeaderValue::from_static("no"));
    response
}

/// Renders a keepalive comment. `id` lets the client's position advance although no message was sent. With
/// `checkpoint`, the id is sent in a message with data, because some clients ignore a bare id.
pub(crate) fn heartbeat(id: Option<&str>, checkpoint: bool) -> Bytes {
    let mut out = BytesMut::new();
    out.put_slice(b": alive\n");
    if let Some(id) = id {
        put_line(&mut out, b"id: ", id);
        if checkpoint {
            let data = serde_json::json!({ "id": id });
            put_line(&mut out, b"event: ", "checkpoint");
            put_line(&mut out, b"data: ", &data.to_string());
        }
    }
    out.put_u8(b'\n');
    out.freeze()
}

/// Appends one line of an SSE message. `value` must not contain a line break. Ids, names and compact JSON
/// never do.
pub(crate) fn put_line(out: &mut BytesMut, name: &[u8], value: &str) {
    out.put_slice(name);
    out.put_slice(value.as_bytes());
    out.put_u8(b'\n');
}

/// Appends the final `error` message, which tells the client why the stream ends.
pub(crate) fn put_error(out: &mut BytesMut, code: &str, reason: &str) {
    put_problem(out, &serde_json::json!({ "code": code, "detail": reason }));
}

/// Like [`put_error`], with arbitrary JSON.
pub(crate) fn put_problem(out: &mut BytesMut, problem: &serde_json::Value) {
    out.put_slice(format!("event: error\ndata: {problem}\n\n").as_bytes());
}
