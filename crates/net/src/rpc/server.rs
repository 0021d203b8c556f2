//! Accepts peer connections: the server side of the handshake, per-connection call limits and
//! deadlines.
//!
//! A connection has a single stream, which starts with the handshake, so no call can precede the handshake.
//! Invariants:
//!
//! - The calls of a connection reach their service in the order in which they began. The future of
//!   each call is polled once before the next call is dispatched, so the service can keep that order.
//! - Once a peer has opened a newer connection on the same lane, its older connection dispatches no
//!   more calls. So a call on the older connection never arrives after one on the newer.
//! - One task per connection reads frames, starts calls, awaits them and writes the responses.
//!   Calls that may run long between awaits get their own task (`CallKind::is_brief`).
//! - A connection that does not complete the handshake is closed soon and uses few resources until
//!   then (`unauthenticated.rs`).

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_base::cluster_facts::Inheritance;
use phalanx_base::util::log_throttle::LogThrottle;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::codec::EncodeBody;
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::{Code, Status, Streaming};

use super::calls::text;
use super::inline_executor::InlineExecutor;
use super::lanes::{BUFFER_BYTES, HTTP2_FRAME_BYTES, WINDOW_BYTES, tune};
use super::transport::{CallKind, PATH, PAUSED_AS_DUPLICATE, Services, TransportOptions};
use crate::NodeId;
use crate::handshake::frame::{Frame, FrameDecoder, FrameEncoder, Tag};
use crate::handshake::unauthenticated::{
    ConnectionSlot, Eviction, LimitedBody, UnauthenticatedConnections,
};
use crate::handshake::{AnnouncedSettings, Caller, FOUNDERS, Identity, Refusal, facts_in};
use crate::tls::{Proof, SecurityError, Socket, refused_from};

type Body = http_body_util::combinators::UnsyncBoxBody<bytes::Bytes, Status>;

/// Logged when an unauthenticated connection is evicted.
const TOO_MANY_UNAUTHENTICATED: &str = "too many unauthenticated connections, so the oldest is being closed; only \
     members should be able to reach cluster.listen";
const TOO_LONG: &str =
    "a peer's message exceeds transport.max_message_bytes, which must be the same on every member";
/// The maximum length of a refusal's text in the log. The text may come from an unauthenticated client.
const MAX_LOGGED_CHARS: usize = 1000;

/// What every connection shares.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) identity: Arc<Identity>,
    pub(crate) options: TransportOptions,
    pub(crate) services: Services,
    pub(crate) throttle: LogThrottle,
    pub(crate) generations: LaneGenerations,
    pub(crate) unauthenticated: Arc<UnauthenticatedConnections>,
}

/// Numbers each peer's successive connections on each lane. Only the newest connection may dispatch calls.
#[derive(Debug, Default)]
pub(crate) struct LaneGenerations(Mutex<HashMap<(NodeId, u8), Newest>>);

type Newest = Arc<Mutex<u64>>;

/// One connection's number among those that a peer has opened on a lane. The connection compares it with `newest` to
/// tell whether it has been replaced.
struct LaneGeneration {
    newest: Newest,
    number: u64,
}

impl LaneGenerations {
    fn open(&self, from: NodeId, lane: u8) -> LaneGeneration {
        let newest = Arc::clone(self.0.lock().entry((from, lane)).or_default());
        let number = {
            let mut newest = newest.lock();
            *newest += 1;
            *newest
        };
        LaneGeneration { newest, number }
    }
}

impl LaneGeneration {
    /// Runs `act` unless the peer has a newer connection on this lane. No newer connection can register while `act`
    /// runs.
    fn if_newest<T>(&self, act: impl FnOnce() -> T) -> Option<T> {
        let newest = self.newest.lock();
        (*newest == self.number).then(act)
    }
}

/// Truncates untrusted text and flattens it to one line.
fn truncate_for_log(text: &str) -> String {
    let line = |c: char| if c.is_control() { ' ' } else { c };
    text.chars().take(MAX_LOGGED_CHARS).map(line).collect()
}

impl Server {
    /// Accepts connections until dropped. The future is boxed so that it is compiled as part of this crate,
    /// which is optimised for speed.
    #[inline(never)]
    pub(crate) fn run(self, listener: TcpListener) -> BoxFuture<'static, ()> {
        Box::pin(self.accept_all(listener))
    }

    async fn accept_all(self, listener: TcpListener) {
        let this = Arc::new(self);
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((socket, address)) => {
                        let room = this.unauthenticated.room().await;
                        let (slot, eviction, evicted) = this.unauthenticated.enter(room);
                        if evicted && this.throttle.should_log(TOO_MANY_UNAUTHENTICATED) {
                            phalanx_base::warn!("{TOO_MANY_UNAUTHENTICATED}");
                        }
                        let this = Arc::clone(&this);
                        connections.spawn(this.connection(socket, address, slot, eviction));
                    }
                    Err(error) => {
                        if this.throttle.should_log(&error.to_string()) {
                            phalanx_base::warn!(%error, "failed to accept a peer connection");
                        }
                        // Back off, for example until file descriptors are freed.
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                },
                Some(_) = connections.join_next() => {}
            }
        }
    }

    async fn connection(
        self: Arc<Self>,
        socket: TcpStream,
        address: SocketAddr,
        slot: Arc<ConnectionSlot>,
        eviction: Eviction,
    ) {
        tokio::select! {
            () = self.secure(socket, address, &slot) => {}
            Ok(()) = eviction => phalanx_base::debug!(%address, "closed an unauthenticated connection to make room for a newer one"),
        }
        slot.leave();
    }

    async fn secure(
        self: Arc<Self>,
        socket: TcpStream,
        address: SocketAddr,
        slot: &Arc<ConnectionSlot>,
    ) {
        let secured = tokio::time::timeout(self.options.connect_timeout, async {
            tune(&socket)?;
            self.identity.security.accept(socket).await
        });
        match secured.await {
            Ok(Ok(socket)) => self.serve(socket, slot).await,
            Ok(Err(SecurityError::Refused(clause))) => {
                let refusal = refused_from(address, &clause);
                if self.throttle.should_log(&refusal) {
                    phalanx_base::error!(%refusal, "a peer connection was refused during TLS setup");
                }
            }
            Ok(Err(SecurityError::Broken(error))) => {
                phalanx_base::debug!(%error, "a peer's connection ended early");
            }
            Err(_) => {
                phalanx_base::debug!(%address, "a peer connection timed out before the handshake")
            }
        }
    }

    async fn serve(self: Arc<Self>, socket: Socket, slot: &Arc<ConnectionSlot>) {
        let proof = socket.proof();
        let options = &self.options;
        let (beside, task_set) = InlineExecutor::new();
        let builder = {
            let mut builder = http2::Builder::new(beside);
            builder
                .timer(TokioTimer::new())
                .initial_stream_window_size(WINDOW_BYTES)
                .initial_connection_window_size(WINDOW_BYTES)
                .max_frame_size(HTTP2_FRAME_BYTES)
                .max_send_buf_size(BUFFER_BYTES)
                .max_concurrent_streams(1)
                .keep_alive_interval(options.keepalive_interval)
                .keep_alive_timeout(options.keepalive_timeout);
            builder
        };
        let this = Arc::clone(&self);
        let opened = Arc::clone(slot);
        let service = service_fn(move |request| {
            let (this, proof) = (Arc::clone(&this), proof.clone());
            let slot = Arc::clone(&opened);
            async move { Ok::<_, Infallible>(this.open(request, proof, slot)) }
        });
        // Close the connection if it has not completed the handshake in time. Otherwise a client that
        // stalls or sends nothing could keep it open for ever.
        let handshake_timeout = async {
            tokio::time::sleep(options.connect_timeout * 2).await;
            if slot.is_known() {
                std::future::pending::<()>().await;
            }
        };
        let served = async {
            tokio::select! {
                ended = builder.serve_connection(TokioIo::new(socket), service) => {
                    if let Err(error) = ended {
                        phalanx_base::debug!(%error, "a peer's connection ended early");
                    }
                }
                () = handshake_timeout => phalanx_base::debug!("closed a connection that is not from a peer"),
            }
        };
        task_set.follow(served).await;
    }

    /// Handles the HTTP/2 request that carries all of a connection's frames.
    fn open(
        self: Arc<Self>,
        request: Request<Incoming>,
        proof: Proof,
        slot: Arc<ConnectionSlot>,
    ) -> Response<Body> {
        if request.uri().path() != PATH {
            let mut response = Response::new(Empty::new().map_err(|no| match no {}).boxed_unsync());
            *response.status_mut() = StatusCode::NOT_FOUND;
            return response;
        }
        let limit = Some(self.options.max_message_bytes);
        let founders = request.headers().get(FOUNDERS);
        let founders = founders
            .and_then(|count| count.to_str().ok()?.parse().ok())
            .unwrap_or(0);
        let (told, identity) = (facts_in(request.headers()), Arc::clone(&self.identity));
        let body = LimitedBody::new(request.into_body(), Arc::clone(&slot));
        let frames = Streaming::new_request(FrameDecoder, body, None, limit);
        let (out, mut queue) = mpsc::channel(self.options.calls_in_flight + 2);
        // `exchange` is not spawned. It runs in the connection's task whenever hyper polls the response body.
        let mut exchange = Box::pin(
            self.exchange(frames, proof, founders, told, out, slot)
                .fuse(),
        );
        let answers = futures_util::stream::poll_fn(move |context| {
            let _goes_on = exchange.as_mut().poll(context);
            queue.poll_recv(context).map(|frame| frame.map(Ok))
        });
        let body = EncodeBody::new_server(FrameEncoder, answers, None, Default::default(), limit);
        let mut response = Response::new(body.boxed_unsync());
        response
            .headers_mut()
            .insert(http::header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
        identity.tell_facts(response.headers_mut());
        response
    }

    async fn exchange(
        self: Arc<Self>,
        mut frames: Streaming<Frame>,
        proof: Proof,
        founders: usize,
        told: Option<Inheritance>,
        out: mpsc::Sender<Frame>,
        slot: Arc<ConnectionSlot>,
    ) {
        let first = tokio::time::timeout(self.options.connect_timeout, frames.message()).await;
        let announced = match &first {
            Ok(Ok(Some(hello))) => AnnouncedSettings::of(hello),
            _ => AnnouncedSettings::default(),
        };
        let received = match first {
            Ok(Ok(Some(hello))) => match hello.tag {
                Tag::Hello => self.identity.receive(&hello.payload, hello.id, &proof),
                Tag::Refusal => return self.refused_by(&hello.payload),
                _ => self.identity.receive(&[], 0, &proof),
            },
            Ok(Err(status)) => Err(Refusal::Unreadable(status.message().to_owned())),
            // Closed or timed out.
            Ok(Ok(None)) | Err(_) => return,
        };
        let Caller {
            hello,
            welcome,
            presence: _presence,
        } = match received.and_then(|caller| self.identity.check_origin(caller, founders)) {
            Ok(caller) => caller,
            Err(refusal) => {
                let text = truncate_for_log(&refusal.to_string());
                if self.throttle.should_log(&text) {
                    phalanx_base::error!(refusal = %text, "refused a connection from a peer");
                }
                let frame = self.identity.refusal_frame(&refusal, text);
                let _gone = out.send(frame).await;
                return;
            }
        };
        slot.welcome();
        self.identity.inherit(told);
        let (from, lane) = (hello.from.node, hello.lane);
        self.identity.record_peer_settings(from, announced);
        let welcome = match phalanx_actors::format::codec::to_bytes(&welcome) {
            Ok(welcome) => self.identity.introduction(Tag::Welcome, welcome.into()),
            Err(error) => {
                phalanx_base::error!(%error, "failed to encode the handshake response");
                return;
            }
        };
        if out.send(welcome).await.is_err() {
            return;
        }
        phalanx_base::debug!(peer = from, lane, "a peer connected");
        let generation = self.generations.open(from, lane);
        let mut calls = FuturesUnordered::new();
        loop {
            let message = tokio::select! {
                biased;
                Some(answer) = calls.next() => {
                    // Wait for room in `out` before reading more requests, so that responses cannot pile up
                    // for a peer that does not read them.
                    let Some(answer) = answer else { continue };
                    if out.send(answer).await.is_err() {
                        return;
                    }
                    continue;
                }
                message = frames.message() => message,
            };
            match message {
                Ok(Some(frame)) if frame.tag == Tag::Request => {
                    if let Err(refusal) = self.identity.admits(from) {
                        return drain_and_close(&refusal, frame.id, calls, &out).await;
                    }
                    match self.call(from, &generation, frame, calls.len()).await {
                        Call::Answered(answer) => {
                            if out.send(answer).await.is_err() {
                                return;
                            }
                        }
                        Call::Running(call) => calls.push(call),
                        Call::Superseded => {
                            phalanx_base::debug!(
                                peer = from,
                                lane,
                                "a peer replaced its connection with a newer one"
                            );
                            return;
                        }
                    }
                }
                Ok(Some(frame)) if frame.tag == Tag::Echo => {
                    if out.send(frame).await.is_err() {
                        return;
                    }
                }
                Ok(Some(frame)) if frame.tag == Tag::Refusal => {
                    self.identity.refused(from, frame.id);
                    return self.refused_by(&frame.payload);
                }
                Ok(Some(_)) | Ok(None) => return,
                Err(status) => {
                    // Log an oversized message as an error. It closes the connection, so the peer's other
                    // calls on this lane fail too.
                    if status.code() == Code::OutOfRange && self.throttle.should_log(TOO_LONG) {
                        phalanx_base::error!(peer = from, reason = status.message(), "{TOO_LONG}");
                    }
                    phalanx_base::debug!(
                        peer = from,
                        reason = status.message(),
                        "a peer disconnected"
                    );
                    return;
                }
            }
        }
    }

    fn refused_by(&self, reason: &[u8]) {
        let reason = truncate_for_log(&text(reason));
        if self.throttle.should_log(&reason) {
            phalanx_base::error!(%reason, "a peer refused to connect with this node");
        }
    }

    /// Dispatches a call to its service. `in_flight` counts the connection's other calls.
    async fn call(
        &self,
        from: NodeId,
        generation: &LaneGeneration,
        frame: Frame,
        in_flight: usize,
    ) -> Call {
        let id = frame.id;
        let busy = |reason: String| Call::Answered(Frame::plain(Tag::Busy, id, reason));
        let Some(kind) = CallKind::from_byte(frame.kind) else {
            return busy(format!(
                "this release does not support calls of kind {}",
                frame.kind
            ));
        };
        if self.identity.duplicates.is_reported() {
            return busy(PAUSED_AS_DUPLICATE.to_owned());
        }
        if in_flight >= self.options.calls_in_flight {
            return busy("too many calls are in flight".to_owned());
        }
        let service = if kind.is_raft() {
            &self.services.raft
        } else {
            &self.services.command
        };
        // Calls are first polled here, in their order of arrival, and then run concurrently.
        let mut payload = Some(frame.payload);
        let begun = poll_fn(|context| {
            let begun = generation.if_newest(|| {
                let mut answer = service.handle(from, kind, payload.take().unwrap_or_default());
                let result = answer.as_mut().poll(context);
                (answer, result)
            });
            Poll::Ready(begun)
        });
        let Some((answer, result)) = begun.await else {
            return Call::Superseded;
        };
        if let Poll::Ready(result) = result {
            return Call::Answered(answered(id, result));
        }
        let timeout = Duration::from_millis(u64::from(frame.timeout_ms));
        let answer = async move {
            let answer = tokio::time::timeout(timeout, answer).await;
            // Send no response after the timeout, because the caller has given up.
            answer.ok().map(|result| answered(id, result))
        };
        Call::Running(if kind.is_brief() {
            Box::pin(answer)
        } else {
            let answer = tokio::spawn(answer);
            Box::pin(async move { answer.await.unwrap_or_default() })
        })
    }
}

/// The result of dispatching a call.
enum Call {
    /// Answered immediately.
    Answered(Frame),
    /// Still running; yields `None` if the call times out.
    Running(BoxFuture<'static, Option<Frame>>),
    /// Not dispatched: the peer has a newer connection.
    Superseded,
}

/// Closes the connection of a peer that is no longer admitted, so that the peer learns each call's outcome. A `GoAway`
/// tells it that the calls from id `first` onwards were not dispatched. Earlier calls still get their responses.
async fn drain_and_close(
    refusal: &Refusal,
    first: u64,
    mut calls: FuturesUnordered<BoxFuture<'static, Option<Frame>>>,
    out: &mpsc::Sender<Frame>,
) {
    phalanx_base::info!(%refusal, "closing a peer connection");
    let send_control = |tag, id| out.send(Frame::plain(tag, id, refusal.to_string()));
    let _gone = send_control(Tag::GoAway, first).await;
    while let Some(answer) = calls.next().await {
        if let Some(answer) = answer {
            let _gone = out.send(answer).await;
        }
    }
    let _gone = send_control(Tag::Refusal, refusal.code()).await;
}

fn answered(id: u64, result: Result<Bytes, String>) -> Frame {
    match result {
        Ok(payload) => Frame::plain(Tag::Answer, id, payload),
        Err(reason) => Frame::plain(Tag::Failure, id, reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_strangers_say_is_logged_shortly_in_one_line() {
        let result = truncate_for_log(&"a\nb\u{1b}".repeat(MAX_LOGGED_CHARS));
        assert_eq!(result.chars().count(), MAX_LOGGED_CHARS);
        assert!(!result.chars().any(char::is_control));
    }
}
