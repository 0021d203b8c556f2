//! The router's stable public API, which converts to and from the internal request and error types.

use std::time::Duration;

use phalanx_actors::names::StreamName;
use phalanx_actors::replay::history::{At, Compared, Comparison};
use phalanx_actors::request::{Answer, CommandRequest, Failure, StateView};
use phalanx_actors::runtime::envelope::CommandEnvelope;
use phalanx_net::NodeId;

use super::Router;

impl Router {
    /// Runs a command on its shard's leader, with the timeout `within`. Dropping the future does not undo the
    /// command.
    pub async fn command(
        &self,
        stream: &StreamName,
        request: &CommandRequest,
        within: Duration,
    ) -> Answer {
        let command = CommandEnvelope::from_released(request.clone());
        let result = self.submit(stream, &command, within).await;
        result.unwrap_or_else(Answer::from)
    }

    /// Reads an aggregate's state from its leader's memory. Also returns the responding node.
    pub async fn read(&self, stream: &StreamName, within: Duration) -> (Answer, NodeId) {
        let (result, node) = self.read_fresh(stream, within).await;
        (result.unwrap_or_else(Answer::from), node)
    }

    /// Reads a past state; `None` if the aggregate did not exist then. If `at` is after the aggregate's last event,
    /// returns the newest state. Also returns the responding node.
    ///
    /// # Errors
    /// When no leader is reachable, its storage fails or the events cannot be folded.
    pub async fn state_at(
        &self,
        stream: &StreamName,
        at: At,
        within: Duration,
    ) -> Result<(Option<StateView>, NodeId), Failure> {
        Ok(self.read_past(stream, at, within).await?)
    }

    /// Compares two states of an aggregate; `None` if it does not exist. See
    /// [`CommandModel::compare`](phalanx_actors::CommandModel::compare). Also returns the responding node.
    ///
    /// # Errors
    /// When no leader is reachable or supports the request, its storage fails, the events cannot be folded, or the
    /// hypothetical events are invalid.
    pub async fn compare(
        &self,
        stream: &StreamName,
        comparison: &Comparison,
        within: Duration,
    ) -> Result<(Option<Compared>, NodeId), Failure> {
        Ok(self.read_comparison(stream, comparison, within).await?)
    }
}
