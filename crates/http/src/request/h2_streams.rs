//! Runs each HTTP/2 stream as a task, and resets a stream whose client stops reading.
//!
//! When the client grants no flow-control window, the library holds one chunk of the response and
//! polls for no more, so the timeout has to be enforced here. Invariant: only that stream is reset,
//! because the connection may be a proxy's and carry other clients' requests.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use hyper::rt::Executor;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Since when a client has not taken the last piece of an answer; `None` while there is room for more.
pub(crate) type Given = Mutex<Option<Instant>>;

tokio::task_local! {
    static GIVEN: Arc<Given>;
}

/// Where it is noted for the answer that is made now.
pub(crate) fn given() -> Arc<Given> {
    // Over HTTP/1.1 there is none: its socket shows what a client takes.
    GIVEN.try_with(Arc::clone).unwrap_or_default()
}

/// Spawns the tasks of HTTP/2 streams and ends those whose client stops reading.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Streams {
    patience: Duration,
}

impl Streams {
    /// `patience` is how long a client may take nothing of an answer.
    pub(crate) fn new(patience: Duration) -> Self {
        Self { patience }
    }
}

impl<F> Executor<F> for Streams
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, stream: F) {
        let given = Arc::<Given>::default();
        let stalled = stalled(Arc::clone(&given), self.patience);
        tokio::spawn(GIVEN.scope(given, async move {
            tokio::select! {
                biased;
                () = stream => {}
                // Dropped, the stream is reset.
                () = stalled => {}
            }
        }));
    }
}

/// Ready when the client has taken nothing for this long.
async fn stalled(given: Arc<Given>, patience: Duration) {
    loop {
        let since = *given.lock();
        let left = since.map_or(patience, |since| patience.saturating_sub(since.elapsed()));
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(left).await;
    }
}
