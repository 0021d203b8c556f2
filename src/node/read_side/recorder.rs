//! Writes the retries and skips of dead letters into the log.

use std::time::Duration;

use phalanx_actors::format::retries::{Retry, RetryEvent};
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::request::{Answer, Failure, Precondition};
use phalanx_cluster::routing::Router;
use phalanx_cluster::routing::calls::internal;
use phalanx_projection::RetryRecorder;

/// Timeout for recording the retry of a dead letter. The projector is blocked until the recording ends.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Recorder(pub(crate) Router);

impl RetryRecorder for Recorder {
    fn record<'a>(&'a self, retry: &'a Retry) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            // No precondition is needed, because recording the same retry twice does no harm.
            let (stream, command) = (
                retry.log_stream(self.0.layout()),
                RetryEvent::Retried(retry.clone()),
            );
            match self
                .0
                .send(&stream, &command, Precondition::Any, TIMEOUT)
                .await?
            {
                Answer::Accepted(_) => Ok(()),
                Answer::Failed(failure) => Err(failure),
                _ => Err(internal(
                    "failed to record the retry of a dead letter: the internal command was rejected",
                )),
            }
        })
    }
}
