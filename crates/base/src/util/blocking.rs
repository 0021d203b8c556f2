//! Runs blocking work on another thread, and passes any panic on to the calling task.

use std::any::Any;

type Output = Box<dyn Any + Send>;

/// Runs `work` on a blocking thread. Panics propagate to the caller and its supervisor.
pub async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    // With the closure and its result boxed, Tokio's task code is compiled once.
    match run_boxed(Box::new(|| Box::new(work()))).await.downcast() {
        Ok(value) => *value,
        Err(_) => unreachable!("the work returns a `T`"),
    }
}

async fn run_boxed(work: Box<dyn FnOnce() -> Output + Send>) -> Output {
    match spawn(work).await {
        Ok(value) => value,
        Err(error) => match error.try_into_panic() {
            Ok(payload) => std::panic::resume_unwind(payload),
            // The runtime is shutting down and is about to drop the calling task.
            Err(_cancelled) => std::future::pending().await,
        },
    }
}

/// Not part of `run_boxed`, because an async function is compiled in each crate that awaits it.
#[inline(never)]
fn spawn(work: Box<dyn FnOnce() -> Output + Send>) -> tokio::task::JoinHandle<Output> {
    tokio::task::spawn_blocking(work)
}
