//! Runs all futures of an HTTP/2 connection in one task.
//!
//! hyper would spawn the connection and its bodies as separate tasks. Here an incoming frame is
//! read, handled and answered in one poll of one task, with no wake-up from task to task. Futures
//! that remain when the connection ends are dropped with it.
//!
//! The futures wake one another constantly while the task is running. Such a wake-up only causes
//! one more polling pass and bypasses the runtime's queue (`CoalescingWaker`). Invariant: a wake-up
//! that arrives after the last pass began causes another pass.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};

use futures_util::stream::FuturesUnordered;
use futures_util::task::AtomicWaker;
use futures_util::{FutureExt, StreamExt};
use hyper::rt::Executor;
use tokio::sync::mpsc;

type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The maximum number of polling passes before yielding to other tasks.
const MAX_POLLS: usize = 8;

/// Queues the futures of one connection. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct InlineExecutor(mpsc::UnboundedSender<Work>);

/// Receives and runs the futures that an `InlineExecutor` queues.
pub(crate) struct TaskSet(mpsc::UnboundedReceiver<Work>);

/// The next wake-up must schedule the task.
const IDLE: u8 = 0;
/// The task is polling the connection's futures.
const POLLING: u8 = 1;
/// A wake-up has arrived, so the futures must be polled again.
const NOTIFIED: u8 = 2;

/// Wakes a connection's task only if it is idle.
#[derive(Debug, Default)]
struct CoalescingWaker {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for CoalescingWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // Swap even if already `NOTIFIED`, so that the next poll sees this thread's earlier writes.
        if self.state.swap(NOTIFIED, Ordering::AcqRel) == IDLE {
            self.task.wake();
        }
    }
}

impl CoalescingWaker {
    /// Calls `poll` repeatedly until no wake-up arrives during a call, at most [`MAX_POLLS`] times.
    fn poll_until_idle<T>(&self, mut poll: impl FnMut() -> Poll<T>) -> Poll<T> {
        for _ in 0..MAX_POLLS {
            self.state.swap(POLLING, Ordering::AcqRel);
            if let Poll::Ready(done) = poll() {
                return Poll::Ready(done);
            }
            let quiet =
                self.state
                    .compare_exchange(POLLING, IDLE, Ordering::AcqRel, Ordering::Acquire);
            if quiet.is_ok() {
                break;
            }
        }
        Poll::Pending
    }

    /// Returns `Ready` if a wake-up has arrived since the last polling pass began.
    fn poll_notified(&self, context: &Context<'_>) -> Poll<()> {
        self.task.register(context.waker());
        match self.state.load(Ordering::Acquire) {
            NOTIFIED => Poll::Ready(()),
            _ => Poll::Pending,
        }
    }
}

impl<F> Executor<F> for InlineExecutor
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, work: F) {
        // Fails only after the connection has ended.
        let _ended = self.0.send(Box::pin(work));
    }
}

impl InlineExecutor {
    /// An executor and the set that runs its futures.
    pub(crate) fn new() -> (Self, TaskSet) {
        let (sender, new) = mpsc::unbounded_channel();
        (Self(sender), TaskSet(new))
    }
}

impl TaskSet {
    /// Runs `lead` together with the queued futures, until `lead` completes. Returns its output.
    pub(crate) fn follow<T>(mut self, lead: impl Future<Output = T>) -> impl Future<Output = T> {
        // `FuturesUnordered` polls only the futures that were woken. This matters because polling an idle
        // HTTP/2 connection is expensive.
        let mut parts = FuturesUnordered::new();
        parts.push(Box::pin(lead).map(Some).left_future());
        let coalescer = Arc::<CoalescingWaker>::default();
        let waker = Waker::from(Arc::clone(&coalescer));
        let mut work = move || {
            let context = &mut Context::from_waker(&waker);
            while let Poll::Ready(Some(work)) = self.0.poll_recv(context) {
                parts.push(work.map(|()| None).right_future());
            }
            // `parts` holds `lead` until `lead` completes, so it is never empty, and this loop cannot spin.
            loop {
                if let Some(Some(done)) = ready!(parts.poll_next_unpin(context)) {
                    return Poll::Ready(done);
                }
            }
        };
        async move {
            loop {
                if let Poll::Ready(done) = coalescer.poll_until_idle(&mut work) {
                    return done;
                }
                poll_fn(|context| coalescer.poll_notified(context)).await;
                // Tokio runs a woken task right after the task that woke it, so each frame would be sent
                // in a separate write. Yield, so that other ready tasks can queue their frames first.
                tokio::task::yield_now().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn work_is_done_beside_the_lead_also_what_it_brings_forth_itself() {
        let (beside, task_set) = InlineExecutor::new();
        let (first, told) = oneshot::channel();
        let (second, heard) = oneshot::channel();
        let further = beside.clone();
        beside.execute(async move {
            further.execute(async move {
                let said: u32 = told.await.unwrap();
                second.send(said + 1).unwrap();
            });
        });
        let lead = async move {
            first.send(1).unwrap();
            heard.await
        };
        let led = tokio::time::timeout(Duration::from_secs(20), task_set.follow(lead));
        assert_eq!(led.await.unwrap(), Ok(2));
    }

    #[tokio::test]
    async fn nothing_outlives_the_lead() {
        let (beside, task_set) = InlineExecutor::new();
        let held = Arc::new(());
        let mine = Arc::clone(&held);
        beside.execute(async move {
            std::future::pending::<()>().await;
            drop(mine);
        });
        task_set.follow(tokio::task::yield_now()).await;
        assert_eq!(Arc::strong_count(&held), 1);
        beside.execute(async {});
    }

    /// Two futures exchange messages in few polls of their task, and one that always wakes itself does not
    /// starve the others.
    #[tokio::test]
    async fn parts_that_wake_one_another_do_not_leave_the_task() {
        const MESSAGES: usize = 1000;
        let (beside, task_set) = InlineExecutor::new();
        let (ask, mut asked) = mpsc::channel(1);
        let (answer, mut answered) = mpsc::channel(1);
        beside.execute(async move {
            while let Some(number) = asked.recv().await {
                answer.send(number).await.unwrap();
            }
        });
        let lead = async move {
            for number in 0..MESSAGES {
                ask.send(number).await.unwrap();
                assert_eq!(answered.recv().await, Some(number));
            }
        };
        let turns = AtomicUsize::new(0);
        let mut followed = Box::pin(task_set.follow(lead));
        poll_fn(|context| {
            turns.fetch_add(1, Ordering::Relaxed);
            followed.as_mut().poll(context)
        })
        .await;
        let turns = turns.into_inner();
        assert!(turns <= MESSAGES / 2, "{turns} turns");

        let (beside, task_set) = InlineExecutor::new();
        beside.execute(async {
            loop {
                tokio::task::yield_now().await;
            }
        });
        let slept = task_set.follow(tokio::time::sleep(Duration::from_millis(20)));
        tokio::time::timeout(Duration::from_secs(20), slept)
            .await
            .unwrap();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn what_tasks_bring_that_are_ready_together_is_found_together() {
        const CALLERS: usize = 20;
        let (_beside, task_set) = InlineExecutor::new();
        let lead = async {
            let (call, mut calls) = mpsc::channel(CALLERS);
            for _ in 0..CALLERS {
                let call = call.clone();
                tokio::spawn(async move { call.send(()).await });
            }
            calls.recv_many(&mut Vec::new(), CALLERS).await
        };
        assert_eq!(tokio::spawn(task_set.follow(lead)).await.unwrap(), CALLERS);
    }

    #[tokio::test]
    async fn a_part_that_nobody_wakes_is_left_alone() {
        let (beside, task_set) = InlineExecutor::new();
        let looks = Arc::<AtomicUsize>::default();
        let counted = Arc::clone(&looks);
        beside.execute(poll_fn(move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
            Poll::Pending
        }));
        let lead = async {
            for _ in 0..10 {
                tokio::task::yield_now().await;
            }
        };
        task_set.follow(lead).await;
        assert_eq!(looks.load(Ordering::Relaxed), 1);
    }

    /// Wakes from other threads, at any moment of a pass.
    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn no_wake_up_is_lost() {
        const MESSAGES: usize = 100_000;
        let (beside, task_set) = InlineExecutor::new();
        let (ask, mut asked) = mpsc::channel(1);
        let (answer, mut answered) = mpsc::channel(1);
        let (inside, mut outside) = mpsc::channel(1);
        beside.execute(async move {
            while let Some(number) = asked.recv().await {
                inside.send(number).await.unwrap();
            }
        });
        tokio::spawn(async move {
            while let Some(number) = outside.recv().await {
                if answer.send(number).await.is_err() {
                    return;
                }
            }
        });
        let lead = async move {
            for number in 0..MESSAGES {
                ask.send(number).await.unwrap();
                assert_eq!(answered.recv().await, Some(number));
            }
        };
        let led = tokio::spawn(task_set.follow(lead));
        let led = tokio::time::timeout(Duration::from_secs(100), led);
        led.await.expect("a wake-up was lost").unwrap();
    }
}
