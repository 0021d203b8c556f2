//! A request's reply channel, and the failures that it gets when the sequencer closes.

use tokio::sync::oneshot;

use super::Committed;
use crate::api::request::{Answer, Failure, FailureKind};
use crate::runtime::admission::Permit;

/// A request's reply channel. Dropping it unanswered reports an unknown outcome to the caller.
#[derive(Debug)]
pub struct Reply {
    sender: oneshot::Sender<Answer>,
    permit: Permit,
}

impl Reply {
    /// Creates a reply and its receiver.
    #[must_use]
    pub fn new(permit: Permit) -> (Self, oneshot::Receiver<Answer>) {
        let (sender, receiver) = oneshot::channel();
        (Self { sender, permit }, receiver)
    }

    /// The request's admission permit.
    pub fn permit(&mut self) -> &mut Permit {
        &mut self.permit
    }

    /// Whether the caller is still waiting.
    pub(crate) fn is_awaited(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Sends a failure that reveals no state, and so needs no `Committed` proof.
    pub fn fail(self, failure: Failure) {
        self.send(Answer::Failed(failure));
    }

    pub(super) fn release(self, answer: Answer, _: &Committed) {
        self.send(answer);
    }

    fn send(self, answer: Answer) {
        // Release the permit before waking the caller, so it can send again at once.
        drop(self.permit);
        // The caller may be gone.
        let _gone = self.sender.send(answer);
    }
}

pub(super) fn unknown() -> Failure {
    Failure::new(
        FailureKind::OutcomeUnknown,
        "the shard's leader changed while the command was being stored; retry with the same \
         idempotency key",
    )
}

pub(crate) fn closed() -> Failure {
    Failure::new(
        FailureKind::NoLeader,
        "the shard's leader is changing; nothing was stored",
    )
}
