//! The state that a connection shares with the requests on it.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::framing::Violation;
use super::h2_streams::{self, PendingSince};
use super::timer::LazyTimer;

/// The maximum number of unread request bytes to drain before closing a connection. Closing a socket with unread
/// input sends a TCP reset, which can make the client lose the response.
pub(crate) const LINGER_BYTES: usize = 4 * 1024 * 1024;

/// A request head (request line and headers) that was refused. The service must still send the error response.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) violation: Violation,
    /// The path, if it could be parsed.
    pub(crate) path: String,
}

/// State shared by a connection's socket wrapper (`Guard`) and the service that handles its requests.
#[derive(Debug, Default)]
pub(crate) struct ConnectionState {
    /// The address of the client.
    pub(crate) peer: OnceLock<SocketAddr>,
    /// Whether the connection was accepted above the connection limit. If so, it serves only health probes.
    pub(crate) is_surplus: bool,
    /// Why a request head was invalid. The socket wrapper (`Guard`) sets this, and then passes a placeholder request
    /// to the service, which responds with the error.
    pub(crate) refusal: Mutex<Option<Refusal>>,
    /// The timer that enforces the current request's timeouts.
    timer: Mutex<LazyTimer>,
    /// Responses in progress that suspend the idle timeout.
    answers: Mutex<Vec<Weak<()>>>,
}

/// A connection's timer, lent to one request. Dropping this gives the timer back to the connection.
#[derive(Debug)]
pub(crate) struct BorrowedTimer<'a> {
    timer: LazyTimer,
    shared_timer: &'a Mutex<LazyTimer>,
}

impl Deref for BorrowedTimer<'_> {
    type Target = LazyTimer;

    fn deref(&self) -> &LazyTimer {
        &self.timer
    }
}

impl DerefMut for BorrowedTimer<'_> {
    fn deref_mut(&mut self) -> &mut LazyTimer {
        &mut self.timer
    }
}

impl Drop for BorrowedTimer<'_> {
    fn drop(&mut self) {
        *self.shared_timer.lock() = std::mem::take(&mut self.timer);
    }
}

impl ConnectionState {
    pub(crate) fn new(peer: SocketAddr, is_surplus: bool) -> Arc<Self> {
        Arc::new(Self {
            peer: peer.into(),
            is_surplus,
            ..Self::default()
        })
    }

    /// Lends the connection's timer to a request. If another HTTP/2 request already has it, returns a new timer.
    pub(crate) fn borrow_timer(&self) -> BorrowedTimer<'_> {
        BorrowedTimer {
            timer: std::mem::take(&mut *self.timer.lock()),
            shared_timer: &self.timer,
        }
    }

    /// Suspends the connection's idle timeout until the returned guard is dropped.
    pub(crate) fn answering(&self) -> Answering {
        let answering = Answering {
            alive: Arc::default(),
            pending_since: h2_streams::pending_since(),
        };
        let mut answers = self.answers.lock();
        answers.retain(|answer| answer.strong_count() > 0);
        answers.push(Arc::downgrade(&answering.alive));
        answering
    }

    /// Whether a long-running response is in progress.
    pub(crate) fn is_answering(&self) -> bool {
        let answers = self.answers.lock();
        answers.iter().any(|answer| answer.strong_count() > 0)
    }
}

/// A guard that suspends the connection's idle timeout during a response. See [`ConnectionState::answering`].
#[derive(Debug)]
pub(crate) struct Answering {
    /// The response counts as in progress while this `Arc` exists. The `Arc` in `pending_since` cannot be used for
    /// that, because the HTTP/2 stream's task keeps a clone after the response ends.
    alive: Arc<()>,
    pending_since: Arc<PendingSince>,
}

impl Answering {
    /// Starts the stall timer: a chunk was passed to hyper.
    pub(crate) fn chunk_pending(&self) {
        *self.pending_since.lock() = Some(Instant::now());
    }

    /// Stops the stall timer: hyper is ready for another chunk.
    pub(crate) fn chunk_consumed(&self) {
        *self.pending_since.lock() = None;
    }
}
