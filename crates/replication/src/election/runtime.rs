//! openraft's Tokio runtime, with two differences:
//!
//! - Its tasks run under the node's [`Tasks`], so that a panic stops the node.
//! - openraft sleeps for a microsecond to batch consecutive syncs. Tokio would make that a millisecond, and so delay
//!   a shard's commits by several times the duration of a sync. Such a sleep is a busy wait here.

use std::future::Future;
use std::sync::LazyLock;
use std::time::Duration;

use openraft::OptionalSend;
use openraft::impls::TokioRuntime;
use openraft::rt::{AsyncRuntime, Instant as _};
use phalanx_actors::runtime::tasks::Tasks;

type Instant = <TokioRuntime as AsyncRuntime>::Instant;

/// Shorter sleeps begin with a busy wait.
const MAX_BUSY_WAIT: Duration = Duration::from_micros(100);
/// How many times a busy wait reads the clock. The reads take a little over a microsecond in total.
const CLOCK_READS: usize = 100;

/// A deadline that Tokio's timer has long passed. It would still wait for its next tick for one that has just passed.
static LONG_AGO: LazyLock<Instant> = LazyLock::new(Instant::now);

#[derive(Debug)]
pub(crate) struct SupervisedRuntime(TokioRuntime);

impl AsyncRuntime for SupervisedRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        Tasks::current().spawn("raft", future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Instant) -> Self::Sleep {
        let has_passed = deadline.saturating_duration_since(Instant::now()) < MAX_BUSY_WAIT
            && (0..CLOCK_READS).any(|_| Instant::now() >= deadline);
        TokioRuntime::sleep_until(if has_passed { *LONG_AGO } else { deadline })
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_deadline_that_has_just_passed_needs_no_tick_of_the_timer() {
        LazyLock::force(&LONG_AGO);
        tokio::time::sleep(Duration::from_millis(5)).await;
        let sleep = |time| SupervisedRuntime::sleep_until(Instant::now() + time).now_or_never();
        assert!(sleep(Duration::ZERO).is_some());
        assert!(sleep(Duration::from_secs(60)).is_none());
    }
}
