//! A timer that is cheap to reset, for timeouts that rarely expire.
//!
//! Registering with the runtime's timer wheel takes a lock. Every request sets new deadlines, and nearly all are met.
//! So each connection keeps one registration, and does not update it when the deadline moves later. If the timer then
//! fires before the current deadline, it is re-armed.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// A reusable timer with one registration in tokio's timer wheel. A later deadline takes effect only when the
/// earlier one fires.
#[derive(Debug, Default)]
pub(crate) struct LazyTimer(Option<Pin<Box<Sleep>>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Elapsed;

impl LazyTimer {
    /// Ready once `deadline` has passed.
    pub(crate) fn poll(&mut self, deadline: Instant, cx: &mut Context<'_>) -> Poll<()> {
        let sleep = self
            .0
            .get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if sleep.deadline() > deadline {
            sleep.as_mut().reset(deadline);
        }
        loop {
            ready!(sleep.as_mut().poll(cx));
            if sleep.deadline() >= deadline {
                return Poll::Ready(());
            }
            sleep.as_mut().reset(deadline);
        }
    }

    /// Awaits `work` with a timeout of `limit`, which starts when `work` first returns `Pending`.
    ///
    /// # Errors
    /// [`Elapsed`]; `work` is dropped then.
    pub(crate) async fn within<F: Future>(
        &mut self,
        limit: Duration,
        work: F,
    ) -> Result<F::Output, Elapsed> {
        let mut work = pin!(work);
        let mut deadline = None;
        poll_fn(|cx| {
            if let Poll::Ready(output) = work.as_mut().poll(cx) {
                return Poll::Ready(Ok(output));
            }
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + limit);
            self.poll(deadline, cx).map(|()| Err(Elapsed))
        })
        .await
    }
}

/// Detects writes that stay blocked because the client does not read.
#[derive(Debug, Default)]
pub(crate) struct Stall {
    since: Option<Instant>,
    timer: LazyTimer,
}

impl Stall {
    /// Returns the result of a write unchanged, or an error once writes have been blocked for `limit`.
    pub(crate) fn watch<T>(
        &mut self,
        limit: Duration,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.since = None;
            return written;
        }
        let since = *self.since.get_or_insert_with(Instant::now);
        ready!(self.timer.poll(since + limit, cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;

    fn run(test: impl Future<Output = ()>) {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap()
            .block_on(test);
    }

    #[test]
    fn a_limit_runs_out_no_earlier_than_it_should() {
        run(async {
            let mut timer = LazyTimer::default();
            for millis in [20, 5, 30] {
                let limit = Duration::from_millis(millis);
                let started = Instant::now();
                assert_eq!(timer.within(limit, pending::<()>()).await, Err(Elapsed));
                assert!(started.elapsed() >= limit);
            }
        });
    }

    #[test]
    fn finished_work_wins() {
        run(async {
            let mut timer = LazyTimer::default();
            assert_eq!(timer.within(Duration::ZERO, async { 7 }).await, Ok(7));
        });
    }
}
