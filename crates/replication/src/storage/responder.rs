//! Reports a proposal's outcome to the sequencer.
//!
//! Commits are reported in log order, before the entry is applied, so replies do not wait for the journal to index the
//! entry. A responder dropped without a result reports an unknown outcome, so no caller waits forever.

use std::any::Any;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use openraft::OptionalSend;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use openraft::raft::responder::Responder;
use phalanx_actors::replay::ports::{Proposed, ProposedCallback};
use phalanx_base::util::failpoints::crash_point;

use super::types::{AppendSignal, RaftLogId, TypeConfig};

/// Reports the outcome of one proposal.
pub(crate) struct ProposalResponder<T> {
    done: Option<ProposedCallback>,
    append_signal: Option<Arc<AppendSignal>>,
    _result: PhantomData<fn() -> T>,
}

impl<T> fmt::Debug for ProposalResponder<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProposalResponder").finish_non_exhaustive()
    }
}

impl<T> ProposalResponder<T> {
    pub(crate) fn new(done: ProposedCallback, append_signal: Arc<AppendSignal>) -> Self {
        Self {
            done: Some(done),
            append_signal: Some(append_signal),
            _result: PhantomData,
        }
    }

    fn report(&mut self, outcome: Proposed) {
        if let Some(done) = self.done.take() {
            done(outcome);
        }
        // Report the outcome before signalling, so that the proposer learns of a refusal before it proposes the
        // next batch.
        if let Some(append_signal) = self.append_signal.take() {
            append_signal.signal();
        }
    }
}

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for ProposalResponder<T> {
    fn on_commit(&mut self, _log_id: RaftLogId) {
        crash_point!("replication::after_commit");
        self.report(Proposed::Committed);
    }

    fn on_complete(mut self, result: T) {
        // `ForwardToLeader` is returned before anything is appended. After any other result without a commit,
        // the entry may be in the log.
        let refused = (&result as &dyn Any)
            .downcast_ref::<ClientWriteResult<TypeConfig>>()
            .is_some_and(|r| matches!(r, Err(ClientWriteError::ForwardToLeader(_))));
        self.report(if refused {
            Proposed::NotProposed
        } else {
            Proposed::Unknown
        });
    }
}

impl<T> Drop for ProposalResponder<T> {
    fn drop(&mut self) {
        self.report(Proposed::Unknown);
    }
}
