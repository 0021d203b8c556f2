//! State reads for clients. The shard's leader applies the type's `present` function.

use std::time::Duration;

use phalanx_actors::format::record::Record;
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::history::At;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::request::{Answer, Failure, StateView};
use phalanx_actors::runtime::audience::Audience;
use phalanx_actors::runtime::unique::IdFilter;
use tokio::sync::SemaphorePermit;

use super::forwarding::Span;
use super::{Router, wrong_response_type};
use crate::protocol::OperationRef;

impl Router {
    /// Whether this node's code defines a `present` function for the aggregate type. For Rust types, the lookup
    /// writes no shared memory, so threads do not contend.
    #[doc(hidden)]
    #[must_use]
    pub fn presents(&self, kind: &str) -> bool {
        let compiled = self.compiled_types().presents(kind);
        compiled.or_else(|| self.current_types().presents(kind)) == Some(true)
    }

    /// Whether clients may send the aggregate a command of this name.
    #[doc(hidden)]
    #[must_use]
    pub fn is_public(&self, stream: &StreamName, command: &str) -> bool {
        let kind = stream.aggregate_type();
        self.with_type(kind, |it| it.commands.iter().any(|c| c.name == command)) == Some(true)
    }

    /// See [`CommandModel::unique_holders`](phalanx_actors::CommandModel::unique_holders).
    #[doc(hidden)]
    pub fn unique_holders<'a>(
        &'a self,
        kind: &'a str,
        name: &'a str,
        value: &'a str,
        is_visible: IdFilter<'a>,
    ) -> BoxFuture<'a, Result<Vec<String>, Failure>> {
        Box::pin(self.0.model.unique_holders(kind, name, value, is_visible))
    }

    /// Waits for a reader's turn at the engines, if decoding the record needs one.
    #[doc(hidden)]
    pub async fn turn_to_read(&self, record: &Record) -> Option<SemaphorePermit<'_>> {
        let revisions = self.revisions();
        let is_needed = revisions.current()?.types.reads_in_engine(record);
        match is_needed {
            true => revisions.reader_turn().await,
            false => None,
        }
    }

    /// Like [`Self::read_past`], but returns the state as the type's `present` function shows it to `audience`.
    #[doc(hidden)]
    pub async fn read_past_for(
        &self,
        stream: &StreamName,
        sequence: u64,
        audience: &Audience,
        within: Duration,
    ) -> Result<Option<StateView>, Failure> {
        let Some(cluster) = &self.0.cluster else {
            let at = At::Sequence(sequence);
            return self.0.model.state_for(stream, at, Some(audience)).await;
        };
        let operation = OperationRef::ClientRead(audience, Some(sequence));
        let span = Span::from_now(within);
        let (result, _) = self
            .answer_elsewhere(cluster, stream, operation, span)
            .await;
        match result? {
            Answer::State(view) => Ok(Some(view)),
            Answer::NotFound => Ok(None),
            _ => Err(wrong_response_type()),
        }
    }
}
