//! Spreads projection work over the commit interval while nobody is reading the views, and speeds up a backlog.
//!
//! Handling a whole second's events in one burst would occupy the runtime's threads long enough to delay commands.
//! Pauses are used because they can end as soon as a query arrives. A lowered thread priority could not be raised
//! again.

use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::{Instant, timeout};

use crate::state::reader_activity::ReaderActivity;

/// The events that a projector handles between two pauses.
pub(super) const CHUNK_EVENTS: usize = 256;
/// How long the writer runs between two pauses. The timer rounds this up, so the writer runs until the next tick.
const SLICE: Duration = Duration::from_micros(1);
const PAUSE: Duration = Duration::from_millis(2);

/// The times at which the projector and the writer stop throttling a batch. The last fifth of the commit interval is
/// left for finishing at full speed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Deadlines {
    pub(super) projector: Instant,
    pub(super) writer: Instant,
}

impl Deadlines {
    pub(super) fn within(interval: Duration) -> Self {
        let now = Instant::now();
        Self {
            projector: now + interval * 3 / 10,
            writer: now + interval * 8 / 10,
        }
    }
}

/// Pauses briefly. Returns `false` instead if the deadline has passed, or as soon as a view is read.
pub(super) async fn pause(deadline: Instant, readers: &ReaderActivity) -> bool {
    let mut returned = readers.returned();
    Instant::now() < deadline
        && readers.is_idle()
        && timeout(PAUSE, returned.changed()).await.is_err()
}

/// Runs `work`, with pauses between its steps for as long as [`pause`] allows them.
pub(super) async fn paced<F: Future + Unpin>(
    mut work: F,
    deadline: Option<Instant>,
    readers: &ReaderActivity,
) -> F::Output {
    let Some(deadline) = deadline else {
        return work.await;
    };
    loop {
        if let Ok(output) = timeout(SLICE, &mut work).await {
            return output;
        }
        if !pause(deadline, readers).await {
            return work.await;
        }
    }
}

/// Runs `work`, on a thread of its own if `is_long` is set. Each SQLite statement wakes the writer, which otherwise
/// queues behind the tasks of all commands: under load, that takes ten times as long as the statement.
pub(super) async fn unqueued<F: Future + Unpin>(work: F, is_long: bool) -> F::Output {
    let runtime = Handle::current();
    match is_long && runtime.runtime_flavor() == RuntimeFlavor::MultiThread {
        true => tokio::task::block_in_place(|| runtime.block_on(work)),
        false => work.await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The simulated time for 100 steps of 2 ms each. A view is read before the step `read_at`.
    async fn elapsed_ms(deadline_ms: Option<u64>, read_at: Option<u32>) -> u128 {
        let (readers, began) = (ReaderActivity::new(false), Instant::now());
        let work = Box::pin(async {
            for step in 0..100 {
                if read_at == Some(step) {
                    readers.record_read();
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        });
        let deadline = deadline_ms.map(|ms| began + Duration::from_millis(ms));
        paced(work, deadline, &readers).await;
        began.elapsed().as_millis()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn long_work_goes_on_while_another_task_holds_the_only_worker() {
        let (wake, woken) = tokio::sync::oneshot::channel();
        let (end, ended) = std::sync::mpsc::channel();
        let work = Box::pin(async move {
            let command = tokio::spawn(async move {
                wake.send(()).unwrap();
                ended.recv_timeout(Duration::from_secs(60))
            });
            woken.await.unwrap();
            end.send(()).unwrap();
            command.await.unwrap()
        });
        tokio::spawn(unqueued(work, true)).await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_end_at_the_deadline_or_with_the_first_read() {
        assert_eq!(elapsed_ms(None, None).await, 200);
        assert_eq!(elapsed_ms(Some(1000), None).await, 300);
        assert_eq!(elapsed_ms(Some(60), None).await, 220);
        assert_eq!(elapsed_ms(Some(1000), Some(10)).await, 210);
    }
}
