//! Tells openraft that a follower has lost entries, in order with that follower's other responses.
//!
//! openraft sends heartbeats and entries from two tasks. If the heartbeat task reported the loss, the
//! replication task could still report an earlier success afterwards, and the follower would count
//! toward a quorum for entries that it lacks. So a heartbeat's conflict is handed to the replication task.
//!
//! Invariant: only the replication task reports a conflict, and it then drops the responses to all
//! requests that it has sent.

use std::sync::Arc;
use std::task::Poll;

use futures_util::task::AtomicWaker;
use futures_util::{Stream, StreamExt as _, stream};
use openraft::base::BoxStream;
use openraft::raft::{StreamAppendError, StreamAppendResult};
use parking_lot::Mutex;

use super::RpcError;
use crate::storage::types::{RaftLogId, TypeConfig};

type Response = Result<StreamAppendResult<TypeConfig>, RpcError>;

/// Shared by the heartbeat client and the replication client of one follower, in one term.
#[derive(Debug, Default)]
pub(super) struct LogReversion {
    /// An entry that the follower acknowledged earlier but no longer has. The heartbeat task takes this lock only
    /// on a conflict.
    lost: Mutex<Option<RaftLogId>>,
    replication_task: AtomicWaker,
}

impl LogReversion {
    /// If a heartbeat's response is a log conflict, passes the conflict to the replication task and returns success
    /// instead. That is safe: a successful heartbeat only tells openraft that the follower accepts this leader.
    pub(super) fn divert(&self, response: Response) -> Response {
        let Ok(Err(StreamAppendError::Conflict(entry))) = response else {
            return response;
        };
        *self.lost.lock() = Some(entry);
        self.replication_task.wake();
        Ok(Ok(None))
    }

    /// Wraps a replication stream, so that it yields a conflict and ends as soon as a heartbeat detects one.
    ///
    /// The conflict also stays stored for the next stream to [take](Self::take). That is needed because openraft
    /// ignores conflicts on a stream once the follower has answered its initial probe.
    pub(super) fn interrupt(
        self: Arc<Self>,
        responses: BoxStream<'_, Response>,
    ) -> impl Stream<Item = Response> {
        let mut responses = Some(responses);
        stream::poll_fn(move |context| {
            let Some(open) = &mut responses else {
                return Poll::Ready(None);
            };
            self.replication_task.register(context.waker());
            let Some(entry) = *self.lost.lock() else {
                return open.poll_next_unpin(context);
            };
            responses = None;
            Poll::Ready(Some(Ok(Err(StreamAppendError::Conflict(entry)))))
        })
    }

    /// Takes the id of an entry that the follower has lost, if any. A new replication stream must report it as a
    /// conflict instead of sending entries.
    pub(super) fn take(&self) -> Option<RaftLogId> {
        self.lost.lock().take()
    }
}
