//! Bounds the states that a cluster returns.
//!
//! A state that does not fit into a message cannot be forwarded. The leader applies the same limit to its
//! own clients, so that the answer does not depend on which node is asked.

use phalanx_actors::request::{Answer, Failure, FailureKind};

use super::Cluster;
use crate::cluster::protocol::Response;

/// Distinguishes this failure from other internal ones. [`FailureKind`] is exhaustive in the released API and
/// on the wire, so it cannot get a variant.
const POINTER: &str = "/state";
/// An upper bound for what a message holds besides its states, and for each event of a comparison.
const ENVELOPE_BYTES: usize = 1024;

/// Whether a read failed because the state exceeds the limit.
pub(crate) fn is_state_too_large(failure: &Failure) -> bool {
    failure.kind == FailureKind::Internal && failure.pointer.as_deref() == Some(POINTER)
}

impl Cluster {
    /// The answer, or a failure if its state is too large.
    pub(super) fn limit_answer(&self, answer: Answer) -> Answer {
        let Answer::State(view) = &answer else {
            return answer;
        };
        let failure = self.refuse_state(view.state.get().len());
        failure.map_or(answer, Answer::Failed)
    }

    /// The same for any response.
    pub(super) fn limit_response(&self, response: Response) -> Response {
        match response {
            Response::Answer(answer) => Response::Answer(self.limit_answer(answer)),
            Response::Compared(compared) => {
                let states = compared.before.state.get().len() + compared.after.state.get().len();
                match self.refuse_state(states + compared.events.len() * ENVELOPE_BYTES) {
                    Some(failure) => Response::Answer(Answer::Failed(failure)),
                    None => Response::Compared(compared),
                }
            }
            Response::History(_) | Response::NotHere { .. } => response,
        }
    }

    fn refuse_state(&self, bytes: usize) -> Option<Failure> {
        let limit = self.limits.answer_bytes.saturating_sub(ENVELOPE_BYTES);
        (bytes > limit).then(|| {
            let detail = format!(
                "the answer holds {bytes} bytes of state; transport.max_message_bytes allows {limit}"
            );
            Failure {
                pointer: Some(POINTER.to_owned()),
                ..Failure::new(FailureKind::Internal, detail)
            }
        })
    }
}
