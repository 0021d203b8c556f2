//! Keeps the connection of one lane to one peer open, and reports its state. This covers reconnection, backoff and the
//! client side of the handshake.
//!
//! Calls are not queued while there is no connection. Invariant: after a peer comes back, the next connection attempt
//! starts within [`TransportOptions::reconnect_max`] plus the timeout of one attempt.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use http::{Method, Request, StatusCode};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use phalanx_base::cluster_facts::Inheritance;
use phalanx_base::util::Backoff;
use tokio::net::TcpStream;
use tonic::Streaming;
use tonic::codec::EncodeBody;
use tonic::metadata::GRPC_CONTENT_TYPE;

use super::calls::{Calls, Outgoing, text};
use super::inline_executor::InlineExecutor;
use super::mtu_probe::MtuProbe;
use super::transport::{Lane, PATH, TransportOptions};
use crate::NodeId;
use crate::handshake::duplicate_nodes::{DuplicateFlag, PresenceGuard};
use crate::handshake::frame::{Frame, FrameDecoder, FrameEncoder, Tag};
use crate::handshake::{
    AnnouncedSettings, DUPLICATE_NODE, FOUNDERS, FROM_OTHER_CLUSTER, Identity, PROBE_LANE,
    UPGRADE_REMEDY, facts_in, is_from_outdated_release,
};
use crate::tls::{Proof, SecurityError};

type Body = UnsyncBoxBody<bytes::Bytes, tonic::Status>;

/// The HTTP/2 flow-control window; fits a whole catch-up message.
pub(crate) const WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// The maximum HTTP/2 frame size. A keepalive ping can be sent only between frames, so larger frames would delay it.
pub(crate) const HTTP2_FRAME_BYTES: u32 = 32 * 1024;
/// HTTP/2's send buffer, on top of the socket's. Buffered data is sent even if its caller gives up.
pub(crate) const BUFFER_BYTES: usize = 256 * 1024;
/// The first pause before a reconnection.
const MIN_BACKOFF: Duration = Duration::from_millis(10);
/// The longest pause before a reconnection, even if [`TransportOptions::reconnect_max`] is higher.
const MAX_BACKOFF: Duration = Duration::from_millis(5120);
/// The pause before reconnecting after a refused handshake. It is long because only an operator can fix the cause.
const REFUSED_BACKOFF: Duration = Duration::from_secs(1);
/// The DNS timeout when there is no cached result. It is long because resolvers wait five seconds before
/// trying the next server.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);

/// Logged after falling back to small TCP segments. A stalled peer can also trigger the fallback.
const SMALL_PACKETS: &str = "using small TCP segments because the previous connection stalled on a large one; if this \
     repeats for every connection, the link drops large packets: look at its MTU";

/// A lane's connection state.
#[derive(Debug, Clone)]
pub(crate) enum LaneState {
    Open(Arc<Calls>),
    Refused(String),
    Down { since: Instant, reason: String },
}

/// Why an attempt or a connection ended.
#[derive(Debug, thiserror::Error)]
enum LaneError {
    #[error("{0}")]
    Refused(String),
    /// Refused because another process with this node's id is connected. That process may exit before the retry.
    #[error("{0}")]
    Duplicate(String),
    #[error("{0}")]
    Broken(String),
}

impl LaneError {
    /// Converts the peer's refusal frame.
    fn refused(frame: &Frame) -> Self {
        let reason = text(&frame.payload);
        if frame.id == DUPLICATE_NODE {
            Self::Duplicate(reason)
        } else {
            Self::Refused(reason)
        }
    }
}

fn broken(what: &str) -> impl FnOnce(&dyn std::error::Error) -> LaneError + '_ {
    move |error| {
        // Report the root cause, which is more informative than the errors that wrap it.
        let mut cause = error;
        while let Some(deeper) = cause.source() {
            cause = deeper;
        }
        LaneError::Broken(format!("{what}: {cause}"))
    }
}

/// The connection of one lane to one peer, and its state.
#[derive(Debug)]
pub(crate) struct LaneLink {
    pub(crate) to: NodeId,
    pub(crate) lane: Lane,
    state: Mutex<LaneState>,
    duplicate_flag: DuplicateFlag,
    /// The peer's last successful DNS lookup.
    resolved: Mutex<Option<(String, Vec<SocketAddr>)>>,
    segments: MtuProbe,
    /// The lane number sent in the `Hello`.
    announced: u8,
    /// Whether the peer reported belonging to a cluster that excludes this node.
    met_other_cluster: AtomicBool,
}

impl LaneLink {
    pub(crate) fn new(to: NodeId, lane: Lane, duplicate_flag: DuplicateFlag) -> Self {
        let state = LaneState::Down {
            since: Instant::now(),
            reason: "no connection has been made yet".to_owned(),
        };
        Self {
            to,
            lane,
            state: Mutex::new(state),
            duplicate_flag,
            resolved: Mutex::default(),
            segments: MtuProbe::default(),
            announced: lane as u8,
            met_other_cluster: AtomicBool::new(false),
        }
    }

    pub(crate) fn state(&self) -> LaneState {
        self.state.lock().clone()
    }

    /// Fails the calls in flight because the peer was removed.
    pub(crate) fn end(&self) {
        let reason = "it is no longer a member";
        let mut state = self.state.lock();
        if let LaneState::Open(calls) = &*state {
            calls.end(reason);
        }
        *state = LaneState::Refused(reason.to_owned());
    }

    /// Keeps the lane connected until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>, identity: Arc<Identity>, options: TransportOptions) {
        let mut backoff = Backoff::new(MIN_BACKOFF, options.reconnect_max.min(MAX_BACKOFF));
        loop {
            let Some(address) = identity.members.read().get(&self.to).cloned() else {
                self.record_failure(LaneError::Refused("it is no longer a member".to_owned()));
                return;
            };
            let began = Instant::now();
            let ended = self.connect(&identity, &address, &options).await;
            self.segments.end(options.keepalive_timeout);
            if began.elapsed() > options.connect_timeout {
                backoff.reset();
            }
            self.duplicate_flag
                .set(matches!(ended, LaneError::Duplicate(_)));
            let refused = matches!(ended, LaneError::Refused(_));
            self.record_failure(ended);
            let pause = backoff.next_jittered();
            tokio::time::sleep(if refused { REFUSED_BACKOFF } else { pause }).await;
        }
    }

    /// Attempts one handshake with a non-member. Returns whether that peer belongs to a cluster that excludes this
    /// node.
    pub(crate) async fn probe(
        mut self,
        identity: &Identity,
        address: &str,
        options: &TransportOptions,
    ) -> bool {
        self.announced = PROBE_LANE;
        let attempt = Box::pin(self.connect(identity, address, options));
        let _ended = tokio::time::timeout(2 * options.connect_timeout, attempt).await;
        self.met_other_cluster.into_inner()
    }

    /// Updates the lane's state after a failure, logging only changes.
    fn record_failure(&self, ended: LaneError) {
        let (to, lane) = (self.to, self.lane);
        let mut state = self.state.lock();
        *state = match (ended, &*state) {
            (LaneError::Refused(reason), LaneState::Refused(before)) if *before == reason => return,
            (LaneError::Refused(reason), before) => {
                if let LaneState::Open(calls) = before {
                    calls.end(&reason);
                }
                phalanx_base::error!(peer = to, ?lane, %reason, "a peer connection was refused");
                LaneState::Refused(reason)
            }
            (
                LaneError::Broken(reason) | LaneError::Duplicate(reason),
                LaneState::Down { since, .. },
            ) => LaneState::Down {
                since: *since,
                reason,
            },
            (LaneError::Broken(reason) | LaneError::Duplicate(reason), LaneState::Refused(_)) => {
                LaneState::Down {
                    since: Instant::now(),
                    reason,
                }
            }
            (LaneError::Broken(reason) | LaneError::Duplicate(reason), LaneState::Open(calls)) => {
                calls.end(&reason);
                phalanx_base::warn!(peer = to, ?lane, %reason, "the connection is lost");
                LaneState::Down {
                    since: Instant::now(),
                    reason,
                }
            }
        };
    }

    /// Resolves an address. If the lookup fails or times out, returns the result of the last successful one, so that a
    /// DNS outage does not partition the cluster.
    async fn resolve(&self, address: &str, within: Duration) -> std::io::Result<Vec<SocketAddr>> {
        let mut lookup = std::pin::pin!(tokio::net::lookup_host(address));
        let known = self.resolved.lock().clone();
        let known = known.filter(|(name, _)| name == address);
        let within = if known.is_some() {
            within
        } else {
            LOOKUP_TIMEOUT
        };
        let found = tokio::time::timeout(within, &mut lookup).await;
        match (
            found.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into())),
            known,
        ) {
            (Ok(found), _) => {
                let found: Vec<SocketAddr> = found.collect();
                *self.resolved.lock() = Some((address.to_owned(), found.clone()));
                Ok(found)
            }
            (Err(_), Some((_, before))) => Ok(before),
            (Err(error), None) => Err(error),
        }
    }

    /// Connects, and runs the connection until it ends.
    async fn connect(
        &self,
        identity: &Identity,
        address: &str,
        options: &TransportOptions,
    ) -> LaneError {
        let resolved = match self.resolve(address, options.connect_timeout).await {
            Ok(resolved) => resolved,
            Err(error) => return broken(&format!("failed to resolve {address}"))(&error),
        };
        let dialled = tokio::time::timeout(options.connect_timeout, async {
            let socket = dial(&self.segments, &resolved, options.connect_timeout).await?;
            let security = &identity.security;
            security
                .connect(self.to, &identity.me.cluster, socket)
                .await
        });
        let socket = match dialled.await {
            Ok(Ok(socket)) => socket,
            Ok(Err(SecurityError::Refused(clause))) => return self.refused(&clause),
            Ok(Err(SecurityError::Broken(error))) => return broken("failed to connect")(&error),
            Err(_) => {
                self.segments.timed_out();
                return LaneError::Broken(format!("{address} does not answer"));
            }
        };
        let (proof, refusal) = (socket.proof(), socket.refusal());
        let (beside, task_set) = InlineExecutor::new();
        let opened = http2::Builder::new(beside)
            .timer(TokioTimer::new())
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .max_frame_size(HTTP2_FRAME_BYTES)
            .max_send_buf_size(BUFFER_BYTES)
            .keep_alive_interval(options.keepalive_interval)
            .keep_alive_timeout(options.keepalive_timeout)
            .keep_alive_while_idle(true)
            .handshake(TokioIo::new(socket))
            .await;
        let (sender, connection) = match opened {
            Ok(opened) => opened,
            Err(error) => return broken("failed to open HTTP/2")(&error),
        };
        let (calls, outgoing) = Calls::new(self.to, options.calls_in_flight);
        let exchange = self.exchange(identity, &proof, sender, &calls, outgoing, options);
        let ended = task_set.follow(async {
            tokio::select! {
                biased;
                ended = connection => match ended {
                    Ok(()) => LaneError::Broken("the peer closed the connection".to_owned()),
                    Err(error) => broken("the connection broke")(&error),
                },
                ended = exchange => ended,
            }
        });
        let ended = ended.await;
        let ended = match refusal.get() {
            Some(clause) => self.refused(clause),
            None => ended,
        };
        calls.end(&ended.to_string());
        ended
    }

    /// Builds the error for a connection that either side refused during TLS setup. `clause` completes a sentence that
    /// begins with "node N".
    fn refused(&self, clause: &str) -> LaneError {
        LaneError::Refused(format!("node {} {clause}", self.to))
    }

    async fn exchange(
        &self,
        identity: &Identity,
        proof: &Proof,
        mut sender: http2::SendRequest<Body>,
        calls: &Arc<Calls>,
        outgoing: Outgoing,
        options: &TransportOptions,
    ) -> LaneError {
        let hello = match identity.hello(self.to, self.announced) {
            Ok(hello) => hello,
            Err(error) => return broken("failed to send the handshake")(&error),
        };
        let unproven = identity.check_certificate(self.to, proof).err();
        calls.send_control(match &unproven {
            None => identity.introduction(Tag::Hello, hello),
            // The peer's certificate does not name it. Send a refusal instead of the `Hello`, so that the peer
            // learns why this node disconnects.
            Some(refusal) => Frame::plain(Tag::Refusal, 0, refusal.to_string()),
        });
        let limit = Some(options.max_message_bytes);
        let body = EncodeBody::new_client(FrameEncoder, outgoing, None, limit).boxed_unsync();
        let welcomed = tokio::time::timeout(options.connect_timeout, async {
            let (mut frames, told) = open_stream(&mut sender, identity, body, options).await?;
            if let Some(refusal) = unproven {
                // The stream ends once the peer has read the refusal.
                let _ended = frames.message().await;
                return Err(LaneError::Refused(refusal.to_string()));
            }
            let presence = self.welcomed(identity, calls, &mut frames).await?;
            identity.inherit(told);
            Ok((frames, presence))
        });
        let (mut frames, _presence) = match welcomed.await {
            Ok(Ok(frames)) => frames,
            Ok(Err(error)) => return error,
            Err(_) => {
                return LaneError::Broken("the peer did not answer the handshake".to_owned());
            }
        };
        self.duplicate_flag.set(false);
        let protocol = identity.peer_protocols.read().get(&self.to).copied();
        calls.send_control(self.segments.echo());
        *self.state.lock() = LaneState::Open(Arc::clone(calls));
        phalanx_base::info!(peer = self.to, lane = ?self.lane, protocol, "connected");
        loop {
            match frames.message().await {
                Ok(Some(frame)) if frame.has_corrupt_tag() => {
                    return LaneError::Broken("a frame has a corrupt tag".to_owned());
                }
                Ok(Some(frame)) if frame.tag == Tag::Refusal => {
                    identity.refused(self.to, frame.id);
                    return LaneError::refused(&frame);
                }
                Ok(Some(frame)) if frame.tag == Tag::GoAway => {
                    calls.go_away(frame.id, &text(&frame.payload));
                }
                Ok(Some(frame)) if frame.tag == Tag::Echo => {
                    if self.segments.echoed() {
                        phalanx_base::warn!(peer = self.to, lane = ?self.lane, "{SMALL_PACKETS}");
                    }
                }
                Ok(Some(frame)) => calls.answered(frame),
                Ok(None) => return LaneError::Broken("the peer closed the connection".to_owned()),
                Err(status) => return LaneError::Broken(status.message().to_owned()),
            }
        }
    }

    async fn welcomed(
        &self,
        identity: &Identity,
        calls: &Calls,
        frames: &mut Streaming<Frame>,
    ) -> Result<PresenceGuard, LaneError> {
        let first = frames
            .message()
            .await
            .map_err(|status| LaneError::Broken(status.message().to_owned()))?;
        match first {
            Some(frame) if frame.tag == Tag::Welcome => {
                match identity.reached(self.to, &frame.payload, frame.id) {
                    Ok(presence) => {
                        identity.record_peer_settings(self.to, AnnouncedSettings::of(&frame));
                        Ok(presence)
                    }
                    Err(refusal) => {
                        let reason = refusal.to_string();
                        // The peer has accepted this node, but this node refuses the peer. Tell the peer why.
                        calls.send_control(Frame::plain(
                            Tag::Refusal,
                            refusal.code(),
                            reason.clone(),
                        ));
                        // Keep the connection running until the refusal has been sent and the peer ends the
                        // stream. No response is expected.
                        let _ended = frames.message().await;
                        Err(if refusal.code() == DUPLICATE_NODE {
                            // Treat this as temporary, because the other process with the peer's node id may exit
                            // before the next attempt.
                            LaneError::Broken(reason)
                        } else {
                            LaneError::Refused(reason)
                        })
                    }
                }
            }
            Some(frame) if frame.tag == Tag::Refusal => {
                identity.refused(self.to, frame.id);
                let is_other = frame.kind == FROM_OTHER_CLUSTER;
                self.met_other_cluster.store(is_other, Ordering::Relaxed);
                let reason = text(&frame.payload);
                if is_from_outdated_release(frame.id, &reason) {
                    identity.outdated.write().insert(self.to);
                    return Err(LaneError::Refused(format!("{reason}: {UPGRADE_REMEDY}")));
                }
                Err(LaneError::refused(&frame))
            }
            Some(_) => Err(LaneError::Refused(
                "the peer does not speak the Phalanx cluster protocol".to_owned(),
            )),
            None => Err(LaneError::Broken(
                "the peer closed the connection before the handshake".to_owned(),
            )),
        }
    }
}

/// Opens the single HTTP/2 stream that carries all of a connection's frames. Also returns the peer's facts.
async fn open_stream(
    sender: &mut http2::SendRequest<Body>,
    identity: &Identity,
    body: Body,
    options: &TransportOptions,
) -> Result<(Streaming<Frame>, Option<Inheritance>), LaneError> {
    let mut request = Request::builder()
        .method(Method::POST)
        .uri(format!("http://phalanx{PATH}"))
        .header(http::header::CONTENT_TYPE, GRPC_CONTENT_TYPE)
        .header(http::header::TE, "trailers")
        .header(FOUNDERS, identity.founders())
        .body(body)
        .map_err(|error| broken("failed to build the request")(&error))?;
    identity.tell_facts(request.headers_mut());
    let response = sender
        .send_request(request)
        .await
        .map_err(|error| broken("the connection broke")(&error))?;
    let status = response.status();
    if status != StatusCode::OK {
        return Err(LaneError::Refused(format!(
            "the address responded with HTTP status {status}; check that it is the \
             cluster.listen address of a Phalanx node"
        )));
    }
    let told = facts_in(response.headers());
    let frames = Streaming::new_response(
        FrameDecoder,
        response.into_body(),
        status,
        None,
        Some(options.max_message_bytes),
    );
    Ok((frames, told))
}

/// Tries the addresses in order, and connects to the first that answers. Each address gets an equal share of the
/// timeout, so that an unresponsive one cannot use up the time for the others.
async fn dial(
    segments: &MtuProbe,
    found: &[SocketAddr],
    within: Duration,
) -> std::io::Result<TcpStream> {
    let mut last = None;
    let share = within / u32::try_from(found.len()).unwrap_or(u32::MAX).max(1);
    for address in found {
        match tokio::time::timeout(share, segments.connect(*address)).await {
            Ok(Ok(socket)) => {
                tune(&socket)?;
                return Ok(socket);
            }
            Ok(Err(error)) => last = Some(error),
            Err(_) => last = Some(std::io::ErrorKind::TimedOut.into()),
        }
    }
    Err(last.unwrap_or_else(|| std::io::Error::other("the host name resolves to no address")))
}

/// Configures a peer connection's socket, on both the client and the server side. Disables Nagle's algorithm and, on
/// Linux, limits the unsent data that the kernel buffers. By default the kernel buffers megabytes. On a slow link, a
/// keepalive ping queued after that much data would time out, which would close the connection on every large message.
pub(crate) fn tune(socket: &TcpStream) -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    if let Err(error) = socket2::SockRef::from(socket).set_tcp_notsent_lowat(HTTP2_FRAME_BYTES) {
        phalanx_base::debug!(%error, "failed to limit the socket's unsent bytes");
    }
    socket.set_nodelay(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_socket_takes_little_that_it_cannot_send() {
        let deaf = tokio::net::TcpSocket::new_v4().unwrap();
        deaf.set_recv_buffer_size(HTTP2_FRAME_BYTES).unwrap();
        deaf.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let deaf = deaf.listen(2).unwrap();
        let address = deaf.local_addr().unwrap();
        let takes = async |socket: TcpStream| -> usize {
            socket.writable().await.unwrap();
            std::iter::from_fn(|| socket.try_write(&[0; 4096]).ok()).sum()
        };
        let ours = takes(
            dial(&MtuProbe::default(), &[address], LOOKUP_TIMEOUT)
                .await
                .unwrap(),
        )
        .await;
        let plain = takes(TcpStream::connect(address).await.unwrap()).await;
        assert!(
            ours < BUFFER_BYTES,
            "{ours} bytes, and {plain} without the bound"
        );
    }
}
