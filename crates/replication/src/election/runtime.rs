//! A Tokio runtime for openraft that makes the timers of all Raft groups fire together, to reduce CPU wake-ups.
//!
//! A group without a leader checks its clock twelve times a second, independently of the others. With many
//! groups, nearly every check would wake a processor. Deadlines are therefore rounded up to a
//! process-wide grid, so that one wake-up serves many groups.
//!
//! There are two other differences from openraft's stock runtime:
//!
//! - openraft sleeps for a microsecond to batch consecutive writes. Such a sleep is not rounded up, because that would
//!   delay a shard's commits by many times the duration of a disk sync.
//! - openraft times out a vote request after the minimum election timeout, which is too short for a slow disk to
//!   persist the vote. So openraft's RPC timeouts are extended, and the timeouts in `network.rs` apply instead.
//!
//! Invariant: a sleep ends at most [`TIMER_GRANULARITY`] after its deadline and never before it,
//! because a group that wakes early would spin on the same deadline.

use std::future::Future;
use std::sync::LazyLock;
use std::time::Duration;

use openraft::OptionalSend;
use openraft::impls::TokioRuntime;
use openraft::rt::{AsyncRuntime, Instant as _};
use phalanx_actors::runtime::tasks::Tasks;

type Instant = <TokioRuntime as AsyncRuntime>::Instant;

/// Deadlines are rounded up to multiples of this. The added delay is harmless: it is smaller than openraft's tick (81
/// ms by default) and than the random variation of election timeouts.
const TIMER_GRANULARITY: Duration = Duration::from_millis(20);

/// Shorter sleeps are not rounded up.
const MIN_COALESCED_SLEEP: Duration = Duration::from_micros(100);
/// How many times the clock is polled to busy-wait for an imminent deadline. The polls take a little over a microsecond
/// in total, whereas Tokio's shortest sleep is a millisecond.
const CLOCK_READS: usize = 100;

/// openraft's call timeouts are multiplied by this factor, so that our own timeouts in `network.rs` fire first. For
/// votes, that holds as long as the maximum election timeout is at most three times the minimum.
const TIMEOUT_FACTOR: u32 = 16;

/// The instant from which rounded deadlines are measured.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// openraft's Tokio runtime with timers aligned to a shared grid.
#[derive(Debug)]
pub struct CoalescingRuntime(TokioRuntime);

/// Rounds `moment` up to the next multiple of `TIMER_GRANULARITY` since `origin`. An imminent `moment` is not
/// rounded. If it has already passed, returns `origin`, so that the timer fires at once.
fn round_up_to_grid(origin: Instant, now: impl Fn() -> Instant, moment: Instant) -> Instant {
    if moment.saturating_duration_since(now()) < MIN_COALESCED_SLEEP {
        let has_come = (0..CLOCK_READS).any(|_| now() >= moment);
        return if has_come { origin } else { moment };
    }
    // A `moment` before `origin` is in the past, and was handled above.
    let since = moment.saturating_duration_since(origin);
    let beyond = Duration::from_nanos((since.as_nanos() % TIMER_GRANULARITY.as_nanos()) as u64);
    if beyond.is_zero() {
        return moment;
    }
    moment + (TIMER_GRANULARITY - beyond)
}

impl AsyncRuntime for CoalescingRuntime {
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
        TokioRuntime::sleep_until(round_up_to_grid(*ORIGIN, Instant::now, deadline))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration.saturating_mul(TIMEOUT_FACTOR), future)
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
    use super::*;

    #[test]
    fn a_wait_ends_on_a_line_that_is_not_before_its_moment() {
        let origin = Instant::now();
        for micros in [100, 999, 19_999, 20_000, 20_001, 81_000, 99_999, 1_000_003] {
            let moment = origin + Duration::from_micros(micros);
            let line = round_up_to_grid(origin, || origin, moment);
            let since = line.saturating_duration_since(origin);
            assert!(
                line >= moment && line < moment + TIMER_GRANULARITY,
                "{micros}"
            );
            assert_eq!(
                since.as_micros() % TIMER_GRANULARITY.as_micros(),
                0,
                "{micros}"
            );
        }
    }

    #[test]
    fn a_moment_long_ago_is_not_waited_for() {
        let origin = Instant::now();
        let now = origin + Duration::from_secs(5);
        for behind in [Duration::ZERO, Duration::from_secs(4)] {
            assert_eq!(round_up_to_grid(origin, || now, origin + behind), origin);
        }
    }

    /// As when a group's timer resumes just before it fires.
    #[test]
    fn a_moment_that_is_about_to_come_is_waited_for() {
        let origin = Instant::now();
        for nanos in [1, 1_000, 99_999] {
            let moment = origin + Duration::from_nanos(nanos);
            assert_eq!(round_up_to_grid(origin, || origin, moment), moment);
        }
    }

    /// As after two back-to-back syncs.
    #[tokio::test]
    async fn a_microsecond_is_no_time() {
        let _origin = *ORIGIN;
        tokio::time::sleep(TIMER_GRANULARITY / 2).await;
        let began = std::time::Instant::now();
        for _ in 0..50 {
            CoalescingRuntime::sleep_until(Instant::now() + Duration::from_micros(1)).await;
        }
        // Rounded up to the grid, this would take a second.
        assert!(
            began.elapsed() < TIMER_GRANULARITY * 25,
            "{:?}",
            began.elapsed()
        );
    }
}
