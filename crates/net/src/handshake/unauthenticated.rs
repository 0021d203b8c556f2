//! Limits the number of connections that have not finished the handshake, and the bytes each may
//! send.
//!
//! Invariant: their sockets and memory are bounded, whatever they send and however often they
//! connect. At the limit the oldest one is evicted, so a member, whose handshake is quick, still
//! gets in during a connection flood.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// The limit on concurrent unauthenticated connections.
pub(crate) const MAX_CONNECTIONS: usize = 256;
/// The maximum number of evicted connections that are still closing. At this limit, no new connection is accepted.
const MAX_CLOSING: usize = 64;
/// Bytes allowed per connection before authentication; a `Hello` needs under 200.
const MAX_BYTES: usize = 16 * 1024;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// An unauthenticated connection exceeded [`MAX_BYTES`].
#[derive(Debug, thiserror::Error)]
#[error("the peer sent more than {MAX_BYTES} bytes before completing the handshake")]
struct TooLong;

/// The unauthenticated connections, in arrival order.
#[derive(Debug)]
pub(crate) struct UnauthenticatedConnections {
    waiting: Mutex<Waiting>,
    room: Arc<Semaphore>,
}

impl Default for UnauthenticatedConnections {
    fn default() -> Self {
        Self {
            waiting: Mutex::default(),
            room: Arc::new(Semaphore::new(MAX_CONNECTIONS + MAX_CLOSING)),
        }
    }
}

#[derive(Debug, Default)]
struct Waiting {
    last: u64,
    slots: BTreeMap<u64, oneshot::Sender<()>>,
}

/// Resolves to `Ok` when the connection is evicted.
pub(crate) type Eviction = oneshot::Receiver<()>;

impl UnauthenticatedConnections {
    /// Waits until there is room for another connection.
    pub(crate) async fn room(&self) -> Option<OwnedSemaphorePermit> {
        // The semaphore is never closed.
        Arc::clone(&self.room).acquire_owned().await.ok()
    }

    /// Registers a new connection. Also returns whether that evicted another.
    pub(crate) fn enter(
        self: &Arc<Self>,
        room: Option<OwnedSemaphorePermit>,
    ) -> (Arc<ConnectionSlot>, Eviction, bool) {
        let (sender, eviction) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        waiting.last += 1;
        let number = waiting.last;
        waiting.slots.insert(number, sender);
        let oldest = (waiting.slots.len() > MAX_CONNECTIONS)
            .then(|| waiting.slots.pop_first())
            .flatten();
        drop(waiting);
        let evicted = oldest.is_some_and(|(_, oldest)| oldest.send(()).is_ok());
        let slot = ConnectionSlot {
            number,
            unauthenticated: Arc::clone(self),
            known: AtomicBool::new(false),
            room: Mutex::new(room),
        };
        (Arc::new(slot), eviction, evicted)
    }
}

/// A connection's slot, held until it closes or authenticates.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    number: u64,
    unauthenticated: Arc<UnauthenticatedConnections>,
    known: AtomicBool,
    room: Mutex<Option<OwnedSemaphorePermit>>,
}

impl ConnectionSlot {
    /// Marks the connection as authenticated.
    pub(crate) fn welcome(&self) {
        self.known.store(true, Ordering::Release);
        self.leave();
    }

    /// Whether the connection is authenticated.
    pub(crate) fn is_known(&self) -> bool {
        self.known.load(Ordering::Acquire)
    }

    /// Releases the slot.
    pub(crate) fn leave(&self) {
        self.unauthenticated
            .waiting
            .lock()
            .slots
            .remove(&self.number);
        drop(self.room.lock().take());
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.leave();
    }
}

/// A request body, limited to [`MAX_BYTES`] until authentication.
#[derive(Debug)]
pub(crate) struct LimitedBody {
    body: Incoming,
    slot: Arc<ConnectionSlot>,
    left: usize,
}

impl LimitedBody {
    pub(crate) fn new(body: Incoming, slot: Arc<ConnectionSlot>) -> Self {
        Self {
            body,
            slot,
            left: MAX_BYTES,
        }
    }
}

impl Body for LimitedBody {
    type Data = Bytes;
    type Error = Failure;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Failure>>> {
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)) else {
            return Poll::Ready(None);
        };
        let frame = frame?;
        if let Some(data) = frame.data_ref()
            && !self.slot.is_known()
        {
            self.left = self.left.checked_sub(data.len()).ok_or(TooLong)?;
        }
        Poll::Ready(Some(Ok(frame)))
    }
}
