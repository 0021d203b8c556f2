//! The state that a connection shares with the requests on it.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::framing::Violation;
use super::h2_streams::{self, Given};
use super::timer::LazyTimer;

/// Bytes that are read and thrown away before a connection with unread input is closed: closing
/// at once would reset it, and the client might never see the answer.
pub(crate) const LINGER_BYTES: usize = 4 * 1024 * 1024;

/// A head that was refused, left for the service to answer.
#[derive(Debug)]
pub(crate) struct Refusal {
    /// Why.
    pub(crate) violation: Violation,
    /// The path, as far as it could be read.
    pub(crate) path: String,
}

/// What guard and service of one connection share.
#[derive(Debug, Default)]
pub(crate) struct ConnectionState {
    /// The address of the client.
    pub(crate) peer: OnceLock<SocketAddr>,
    /// Whether it was accepted over the limit of connections, only to tell a probe from a client.
    pub(crate) is_surplus: bool,
    /// Set before the request that stands for it is handed on.
    pub(crate) refusal: Mutex<Option<Refusal>>,
    /// The time limits of the request in progress.
    timer: Mutex<LazyTimer>,
    /// Answers in progress that may take any time.
    answers: Mutex<Vec<Weak<()>>>,
}

/// A connection's timer, which goes back to it in the end.
#[derive(Debug)]
pub(crate) struct BorrowedTimer<'a> {
    timer: LazyTimer,
    home: &'a Mutex<LazyTimer>,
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
        *self.home.lock() = std::mem::take(&mut self.timer);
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

    /// Gives the connection's timer to a request. Over HTTP/2 those that come meanwhile get new ones.
    pub(crate) fn borrow_timer(&self) -> BorrowedTimer<'_> {
        BorrowedTimer {
            timer: std::mem::take(&mut *self.timer.lock()),
            home: &self.timer,
        }
    }

    /// As long as it lives, a client that says nothing is not idle: it listens.
    pub(crate) fn answering(&self) -> Answering {
        let answering = Answering {
            listens: Arc::default(),
            given: h2_streams::given(),
        };
        let mut answers = self.answers.lock();
        answers.retain(|answer| answer.strong_count() > 0);
        answers.push(Arc::downgrade(&answering.listens));
        answering
    }

    /// Whether the client listens to an answer that may take any time.
    pub(crate) fn is_answering(&self) -> bool {
        let answers = self.answers.lock();
        answers.iter().any(|answer| answer.strong_count() > 0)
    }
}

/// See [`ConnectionState::answering`].
#[derive(Debug)]
pub(crate) struct Answering {
    /// The stream that carries the answer outlives this.
    listens: Arc<()>,
    given: Arc<Given>,
}

impl Answering {
    /// A piece is on its way.
    pub(crate) fn given(&self) {
        *self.given.lock() = Some(Instant::now());
    }

    /// There is room for another piece.
    pub(crate) fn taken(&self) {
        *self.given.lock() = None;
    }
}
