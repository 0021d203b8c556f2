//! Runs blocking work on another thread, and passes any panic on to the calling task.

/// Runs `work` on a blocking thread. Panics propagate to the caller and its supervisor.
pub async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    // Boxing avoids monomorphizing Tokio's task code per closure.
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    match tokio::task::spawn_blocking(work).await {
        Ok(value) => value,
        Err(error) => match error.try_into_panic() {
            Ok(payload) => std::panic::resume_unwind(payload),
            // The runtime is shutting down and is about to drop the calling task.
            Err(_cancelled) => std::future::pending().await,
        },
    }
}
