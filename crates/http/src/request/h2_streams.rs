//! Runs each HTTP/2 stream as a task, and resets a stream whose client stops reading.
//!
//! When the client grants no flow-control window, hyper holds one chunk of the response and stops polling the body.
//! The body therefore cannot time itself out, so the stream's task does it. Invariant: only the stalled stream is
//! reset, because the connection may be a proxy's and carry other clients' requests.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use hyper::rt::Executor;
use parking_lot::Mutex;
use tokio::time::Instant;

/// When the pending response chunk was passed to hyper; `None` while hyper is ready for more.
pub(crate) type PendingSince = Mutex<Option<Instant>>;

tokio::task_local! {
    static PENDING_SINCE: Arc<PendingSince>;
}

/// The [`PendingSince`] of the current stream's task.
pub(crate) fn pending_since() -> Arc<PendingSince> {
    // The task-local is not set for HTTP/1.1, where a stall is detected as a blocked socket write instead.
    PENDING_SINCE.try_with(Arc::clone).unwrap_or_default()
}

/// Spawns the tasks of HTTP/2 streams and ends those whose client stops reading.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Streams {
    stall_timeout: Duration,
}

impl Streams {
    pub(crate) fn new(stall_timeout: Duration) -> Self {
        Self { stall_timeout }
    }
}

impl<F> Executor<F> for Streams
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, stream: F) {
        let pending_since = Arc::<PendingSince>::default();
        let stalled = stalled(Arc::clone(&pending_since), self.stall_timeout);
        tokio::spawn(PENDING_SINCE.scope(pending_since, async move {
            tokio::select! {
                biased;
                () = stream => {}
                // Dropping the stream resets it.
                () = stalled => {}
            }
        }));
    }
}

/// Completes once a chunk has been pending for `stall_timeout`.
async fn stalled(pending_since: Arc<PendingSince>, stall_timeout: Duration) {
    loop {
        let since = *pending_since.lock();
        let left = since.map_or(stall_timeout, |since| {
            stall_timeout.saturating_sub(since.elapsed())
        });
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(left).await;
    }
}
