//! Supervises a node's background tasks: names each, and records the first one that panics.
//!
//! Nothing is restarted, because a panic may leave shared state half changed. The node stops instead, and
//! recovers from its log like after a crash.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::replay::ports::BoxFuture;

tokio::task_local! {
    static CURRENT: Tasks;
}

/// A background task of a node has panicked. The node must be stopped and started again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the background task `{task}` panicked")]
#[non_exhaustive]
pub struct TaskPanic {
    /// The task's name, such as `backup`.
    pub task: &'static str,
}

/// The supervisor of one node's tasks. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Tasks(watch::Sender<Option<TaskPanic>>);

impl Tasks {
    /// The supervisor of the calling task or [scope](Self::scope). If there is none, returns a new supervisor,
    /// which logs panics but does not stop the node.
    ///
    /// Request handlers and actors run without a supervisor. A component that spawns tasks on their behalf must call
    /// this when it is constructed, and keep the result.
    #[must_use]
    pub fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Makes this supervisor the [current](Self::current) one while `future` runs.
    pub fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), Box::pin(future))
    }

    /// Spawns a supervised task. Only a panic is recorded as a failure; the task may return or be aborted.
    pub fn spawn<F>(&self, name: &'static str, future: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        // Boxed, since Tokio's task code is monomorphized per future type.
        let future: BoxFuture<'static, F::Output> = Box::pin(future);
        tokio::spawn(self.supervise(name, future))
    }

    /// Supervises a future that something else runs, such as a `JoinSet`. Panics still propagate.
    pub fn supervise<F: Future>(
        &self,
        name: &'static str,
        future: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let (tasks, mut future) = (self.clone(), Box::pin(future));
        CURRENT.scope(self.clone(), async move {
            tasks.record_panic(name, || failpoint(name));
            poll_fn(|context| tasks.record_panic(name, || future.as_mut().poll(context))).await
        })
    }

    /// Supervises the work of a thread. Panics still propagate.
    pub fn run<T>(&self, name: &'static str, work: impl FnOnce() -> T) -> T {
        self.record_panic(name, || {
            failpoint(name);
            CURRENT.sync_scope(self.clone(), work)
        })
    }

    /// The first panic, if there was one.
    #[must_use]
    pub fn first_panic(&self) -> Option<TaskPanic> {
        self.0.borrow().clone()
    }

    /// Waits for the first panic. Safe to cancel.
    pub async fn panicked(&self) -> TaskPanic {
        let mut changes = self.0.subscribe();
        loop {
            if let Some(panic) = self.first_panic() {
                return panic;
            }
            // `changed` cannot fail, because `self` holds the sender.
            let _open = changes.changed().await;
        }
    }

    fn record_panic<T>(&self, task: &'static str, work: impl FnOnce() -> T) -> T {
        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|payload| {
            self.note_panic(task);
            resume_unwind(payload)
        })
    }

    fn note_panic(&self, task: &'static str) {
        self.0.send_modify(|first| {
            first.get_or_insert(TaskPanic { task });
        });
        tracing::error!(task, "a background task panicked");
    }
}

fn failpoint(_task: &str) {
    #[cfg(feature = "failpoints")]
    fail::fail_point!(&format!("task::{_task}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first(tasks: &Tasks) -> Option<&'static str> {
        tasks.first_panic().map(|panic| panic.task)
    }

    #[tokio::test]
    async fn the_panic_of_a_nested_task_reaches_its_own_supervisor_only() {
        let (ours, other) = (Tasks::default(), Tasks::default());
        let parent = other.scope(async {
            ours.spawn("parent", async {
                Tasks::current().spawn("child", async {
                    tokio::task::yield_now().await;
                    panic!("a bug");
                });
            })
            .await
        });
        parent.await.unwrap();
        assert_eq!(ours.panicked().await.task, "child");
        assert_eq!(first(&other), None);
    }

    #[tokio::test]
    async fn the_first_panic_is_kept_and_every_one_unwinds() {
        let tasks = Tasks::default();
        let of_thread = tasks.clone();
        let thread = std::thread::spawn(move || of_thread.run("thread", || panic!("a bug")));
        assert!(thread.join().is_err());
        let task = tasks.spawn("task", async { panic!("a consequence") });
        assert!(task.await.unwrap_err().is_panic());
        assert_eq!(first(&tasks), Some("thread"));
    }

    #[tokio::test]
    async fn a_return_an_abort_and_a_caught_panic_do_not_count() {
        let tasks = Tasks::default();
        let catches = tasks.spawn("catches", async { catch_unwind(|| panic!("a domain's")) });
        assert!(catches.await.unwrap().is_err());
        let aborted = tasks.spawn("aborted", std::future::pending::<()>());
        tokio::task::yield_now().await;
        aborted.abort();
        assert!(aborted.await.unwrap_err().is_cancelled());
        assert_eq!(first(&tasks), None);
    }
}
