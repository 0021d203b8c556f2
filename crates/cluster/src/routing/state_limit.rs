//! Bounds the states that a cluster returns.
//!
//! A state that does not fit into a message cannot be forwarded. The leader applies the same limit to its
//! own clients, so that the answer does not depend on which node is asked.

use phalanx_actors::request::{Answer, Failure, FailureKind};

use super::Cluster;
use crate::protocol::{OperationResult, Reply};

/// When a reply's size is estimated, this many bytes are added for everything other than aggregate states, and as many
/// again for each event in a `Reply::Compared`.
const ENVELOPE_BYTES: usize = 1024;

impl Cluster {
    /// Returns `Err` if the answer is a failure or its state is too large.
    pub(super) fn limit_answer(&self, answer: Answer) -> Result<Answer, Failure> {
        if let Answer::State(view) = &answer {
            self.check_size(view.state.get().len())?;
        }
        answer.into_result()
    }

    /// [`Self::limit_answer`] for any response.
    pub(super) fn limit_response(&self, response: Reply) -> OperationResult {
        match response {
            Reply::Answer(answer) => self.limit_answer(answer).map(Reply::Answer),
            Reply::Compared(compared) => {
                let states = compared.before.state.get().len() + compared.after.state.get().len();
                self.check_size(states + compared.events.len() * ENVELOPE_BYTES)?;
                Ok(Reply::Compared(compared))
            }
            Reply::Transaction(_) | Reply::History(_) | Reply::NotHere { .. } => Ok(response),
        }
    }

    fn check_size(&self, bytes: usize) -> Result<(), Failure> {
        let limit = self.limits.answer_bytes.saturating_sub(ENVELOPE_BYTES);
        if bytes <= limit {
            return Ok(());
        }
        let detail = format!(
            "the response has {bytes} bytes of state; transport.max_message_bytes allows {limit}"
        );
        Err(Failure::new(FailureKind::StateTooLarge, detail))
    }
}
