//! The HTTP/1.1 guard: a socket wrapper that passes only complete, unambiguous request heads (request line and headers)
//! to hyper, and enforces timeouts.
//!
//! An invalid head is replaced by a synthetic request (method [`REFUSED`]), so that its error response is sent after
//! the responses to earlier requests. Nothing more is read after that. An incomplete head is held back from hyper. So
//! all waiting for bytes happens here, with separate timeouts for an idle connection, a head and a body.
//!
//! ```text
//! socket -> [head scanner | body counter] -> library -> service
//! ```

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::chunks::ChunkTracker;
use crate::request::connection_state::{ConnectionState, LINGER_BYTES, Refusal};
use crate::request::framing::{Framing, HeadScanner, Scanned, Violation, target_of};
use crate::request::limits::GuardLimits;
use crate::request::timer::{LazyTimer, Stall};

/// The method of the synthetic request that hyper receives in place of a rejected HTTP request head.
pub(crate) const REFUSED: &str = "PHALANX-REFUSED";
const REFUSED_REQUEST: &[u8] =
    b"PHALANX-REFUSED / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";

/// How long unread input is drained before closing.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
enum Phase {
    Head(HeadScanner),
    Body(u64),
    Chunked(ChunkTracker),
    /// Nothing more is read.
    Refused,
    /// The chunked encoding is malformed, so reads fail.
    Broken,
}

/// What to do with the received bytes that `Guard::admit` did not pass to hyper.
enum Rest {
    Nothing,
    Hold,
    Refuse(Violation),
}

/// A socket that can detect a disconnect without consuming input.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// Ready once the other side has closed and everything it sent was read.
    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()>;
}

impl Socket for TcpStream {
    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut first = [0];
        match ready!(self.poll_peek(cx, &mut ReadBuf::new(&mut first))) {
            // The client has pipelined another request, so peeking cannot tell whether an EOF follows.
            Ok(1..) => Poll::Pending,
            Ok(0) | Err(_) => Poll::Ready(()),
        }
    }
}

/// The socket of an HTTP/1.1 connection, wrapped to validate request heads and enforce timeouts.
#[derive(Debug)]
pub(crate) struct Guard<S> {
    io: S,
    limits: GuardLimits,
    shared: Arc<ConnectionState>,
    phase: Phase,
    /// Whether a complete head was seen. Until then, the header timeout replaces the idle timeout.
    seen_head: bool,
    /// The bytes received so far of an incomplete HTTP request head.
    held: BytesMut,
    /// Validated bytes that hyper has yet to read.
    checked: BytesMut,
    waiting_since: Option<Instant>,
    timer: LazyTimer,
    stall: Stall,
    linger: Option<(Instant, usize)>,
}

impl<S: Socket> Guard<S> {
    /// Wraps a socket. `received` holds the bytes already read from it.
    pub(crate) fn new(
        io: S,
        received: BytesMut,
        limits: GuardLimits,
        shared: Arc<ConnectionState>,
    ) -> Self {
        let mut guard = Self {
            io,
            limits,
            shared,
            phase: Phase::Head(HeadScanner::default()),
            seen_head: false,
            held: BytesMut::new(),
            checked: BytesMut::new(),
            waiting_since: None,
            timer: LazyTimer::default(),
            stall: Stall::default(),
            linger: None,
        };
        if !received.is_empty() {
            guard.held = received;
            guard.check_held();
        }
        guard
    }

    /// Scans new bytes; returns how many may pass to hyper, and what to do with the rest.
    fn admit(&mut self, bytes: &[u8]) -> (usize, Rest) {
        let mut at = 0;
        while let Some(rest) = bytes.get(at..).filter(|rest| !rest.is_empty()) {
            match &mut self.phase {
                Phase::Refused | Phase::Broken => return (at, Rest::Nothing),
                Phase::Head(scanner) => match scanner.scan(rest, self.limits.max_header_bytes) {
                    Scanned::Partial => return (at, Rest::Hold),
                    Scanned::Refused(violation) => return (at, Rest::Refuse(violation)),
                    Scanned::Complete(length, framing) => {
                        at += length;
                        self.seen_head = true;
                        self.phase = Self::after_head(framing);
                    }
                },
                Phase::Body(left) => {
                    let here = u64::try_from(rest.len()).unwrap_or(u64::MAX).min(*left);
                    at += usize::try_from(here).unwrap_or(usize::MAX);
                    *left -= here;
                    if *left == 0 {
                        self.phase = Phase::Head(HeadScanner::default());
                    }
                }
                Phase::Chunked(tracker) => match tracker.advance(rest) {
                    Err(_) => self.phase = Phase::Broken,
                    Ok(None) => at = bytes.len(),
                    Ok(Some(length)) => {
                        at += length;
                        self.phase = Phase::Head(HeadScanner::default());
                    }
                },
            }
        }
        (at, Rest::Nothing)
    }

    fn after_head(framing: Framing) -> Phase {
        match framing {
            Framing::Length(0) => Phase::Head(HeadScanner::default()),
            Framing::Length(length) => Phase::Body(length),
            Framing::Chunked => Phase::Chunked(ChunkTracker::default()),
        }
    }

    /// Scans the incomplete request head in `held` again, after more bytes have arrived.
    fn check_held(&mut self) {
        let held = std::mem::take(&mut self.held);
        let (length, rest) = self.admit(&held);
        self.held = held;
        self.checked.unsplit(self.held.split_to(length));
        match rest {
            Rest::Nothing => self.held.clear(),
            Rest::Hold => {}
            Rest::Refuse(violation) => self.refuse(violation),
        }
    }

    /// Replaces the invalid request head in `held` with a synthetic `REFUSED` request, which gets the error response.
    fn refuse(&mut self, violation: Violation) {
        let path = target_of(&self.held).unwrap_or("/").to_owned();
        *self.shared.refusal.lock() = Some(Refusal { violation, path });
        self.held.clear();
        self.checked.extend_from_slice(REFUSED_REQUEST);
        self.phase = Phase::Refused;
    }

    /// Polls the current phase's timeout while the socket has no data.
    fn poll_wait(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<TimeoutOutcome>> {
        let limit = match &self.phase {
            Phase::Head(_) if self.held.is_empty() && self.seen_head => self.limits.idle_timeout,
            Phase::Head(_) => self.limits.header_timeout,
            // This is only a fallback, because the service enforces its own timeout for the whole body.
            Phase::Body(_) | Phase::Chunked(_) => self.limits.body_timeout * 2,
            Phase::Refused | Phase::Broken => return Poll::Pending,
        };
        let since = *self.waiting_since.get_or_insert_with(Instant::now);
        ready!(self.timer.poll(since + limit, cx));
        self.waiting_since = None;
        if self.shared.is_answering() && self.held.is_empty() {
            // The client is only waiting for a long-running response, so restart the timeout.
            return self.poll_wait(cx);
        }
        Poll::Ready(match &self.phase {
            Phase::Head(_) if !self.held.is_empty() => {
                self.refuse(Violation::Timeout);
                Ok(TimeoutOutcome::Refused)
            }
            Phase::Head(_) | Phase::Refused | Phase::Broken => Ok(TimeoutOutcome::IdleTimeout),
            Phase::Body(_) | Phase::Chunked(_) => Err(io::ErrorKind::TimedOut.into()),
        })
    }

    /// Reads more bytes of an incomplete request head.
    fn poll_more(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut scratch = [0; 4096];
        let mut more = ReadBuf::new(&mut scratch);
        ready!(Pin::new(&mut self.io).poll_read(cx, &mut more))?;
        let length = more.filled().len();
        self.held.extend_from_slice(more.filled());
        self.check_held();
        Poll::Ready(Ok(length))
    }

    /// Reads directly into hyper's buffer; returns how many bytes arrived.
    fn poll_direct(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<usize>> {
        let start = buf.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
        let fresh = buf.filled().get(start..).unwrap_or_default();
        let arrived = fresh.len();
        let (length, rest) = self.admit(fresh);
        let back = fresh.get(length..).unwrap_or_default();
        match rest {
            Rest::Nothing => {}
            Rest::Hold => {
                self.held.extend_from_slice(back);
                self.waiting_since = None;
            }
            Rest::Refuse(violation) => {
                self.held.extend_from_slice(back);
                self.refuse(violation);
            }
        }
        buf.set_filled(start + length);
        Poll::Ready(Ok(arrived))
    }

    /// Whether the client may still be sending a request.
    fn has_unread_input(&self) -> bool {
        !matches!(self.phase, Phase::Head(_)) || !self.held.is_empty()
    }
}

enum TimeoutOutcome {
    /// The connection was idle for too long.
    IdleTimeout,
    /// The request head timed out, and a synthetic `REFUSED` request is ready in its place.
    Refused,
}

fn bad_chunk() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "malformed chunked body")
}

impl<S: Socket> AsyncRead for Guard<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            if !this.checked.is_empty() {
                let length = this.checked.len().min(buf.remaining());
                buf.put_slice(this.checked.get(..length).unwrap_or_default());
                this.checked.advance(length);
                this.waiting_since = None;
                return Poll::Ready(Ok(()));
            }
            match this.phase {
                // Read nothing more. Sending the error response will close the connection.
                Phase::Refused => return Poll::Pending,
                Phase::Broken => return Poll::Ready(Err(bad_chunk())),
                Phase::Head(_) | Phase::Body(_) | Phase::Chunked(_) => {}
            }
            let before = buf.filled().len();
            let arrived = if this.held.is_empty() {
                this.poll_direct(cx, buf)?
            } else {
                this.poll_more(cx)?
            };
            match arrived {
                Poll::Ready(0) => return Poll::Ready(Ok(())),
                Poll::Ready(_) if buf.filled().len() > before => {
                    this.waiting_since = None;
                    return Poll::Ready(Ok(()));
                }
                Poll::Ready(_) => {}
                Poll::Pending => match ready!(this.poll_wait(cx))? {
                    TimeoutOutcome::IdleTimeout => return Poll::Ready(Ok(())),
                    TimeoutOutcome::Refused => {}
                },
            }
        }
    }
}

impl<S: Socket> AsyncWrite for Guard<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.io).poll_write(cx, buf);
        this.stall.watch(this.limits.body_timeout, cx, written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.io).poll_write_vectored(cx, bufs);
        this.stall.watch(this.limits.body_timeout, cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    /// Also detects disconnects, because during a response hyper keeps flushing but does not read. If the client
    /// has closed its sending side, a long-running response such as a stream is aborted. An ordinary response is
    /// still sent.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.shared.is_answering() && this.io.poll_closed(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut this.io).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.linger.is_none() {
            ready!(Pin::new(&mut this.io).poll_shutdown(cx))?;
            if !this.has_unread_input() {
                return Poll::Ready(Ok(()));
            }
        }
        let (since, mut left) = this.linger.unwrap_or((Instant::now(), LINGER_BYTES));
        let mut scratch = [0; 4096];
        loop {
            let mut unread = ReadBuf::new(&mut scratch);
            match Pin::new(&mut this.io).poll_read(cx, &mut unread) {
                Poll::Pending => {
                    this.linger = Some((since, left));
                    ready!(this.timer.poll(since + LINGER_TIMEOUT, cx));
                    return Poll::Ready(Ok(()));
                }
                Poll::Ready(Ok(())) if !unread.filled().is_empty() => {
                    left = left.saturating_sub(unread.filled().len());
                    if left == 0 {
                        return Poll::Ready(Ok(()));
                    }
                }
                Poll::Ready(_) => return Poll::Ready(Ok(())),
            }
        }
    }
}
