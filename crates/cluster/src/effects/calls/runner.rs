//! Runs a call's handler on dedicated threads, so that a blocking handler stalls neither the node nor other calls.

use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::effects::Attempt;
use phalanx_actors::effects::calls::Returned;
use phalanx_actors::runtime::types::CallHandler;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

const THREADS: usize = 2;

/// Why a handler produced no result.
#[derive(Debug, thiserror::Error)]
pub(super) enum RunError {
    #[error("this node has no handler for the call; deploy a binary or a module that has one")]
    NoHandler,
    #[error("failed to start the handler's threads: {0}")]
    Threads(#[from] io::Error),
    #[error("the handler did not return within {0:?}")]
    Timeout(Duration),
    #[error("the handler panicked")]
    Panic,
}

#[derive(Debug, Default)]
pub(super) struct Runner {
    /// Started by the first attempt.
    runtime: Mutex<Option<Runtime>>,
}

impl Runner {
    /// Runs the handler once. It is cancelled after `timeout`, or when this future is dropped.
    pub(super) async fn run(
        &self,
        handler: Option<CallHandler>,
        input: String,
        attempt: Attempt,
        timeout: Duration,
    ) -> Result<Returned, RunError> {
        let handler = handler.ok_or(RunError::NoHandler)?;
        let mut task = JoinSet::new();
        task.spawn_on(handler.run(input, attempt), &self.handle()?);
        let ended = tokio::time::timeout(timeout, task.join_next()).await;
        let ended = ended.map_err(|_| RunError::Timeout(timeout))?;
        ended.and_then(Result::ok).ok_or(RunError::Panic)
    }

    fn handle(&self) -> io::Result<Handle> {
        let mut runtime = self.runtime.lock();
        if let Some(runtime) = &*runtime {
            return Ok(runtime.handle().clone());
        }
        let started = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("call")
            .enable_all()
            .build()?;
        Ok(runtime.insert(started).handle().clone())
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        // An ordinary drop would wait for a handler that blocks.
        if let Some(runtime) = self.runtime.get_mut().take() {
            runtime.shutdown_background();
        }
    }
}
