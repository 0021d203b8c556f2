//! Lasting idempotency keys: they never expire, and every outcome under them is stored.
//!
//! An ordinary key remembers only commands that stored events, so a rejected command is decided again on a retry. Under
//! a lasting key, a duplicate must never be decided again, so an outcome without events is stored as a *receipt*. The
//! exception is a rejection whose code the sender has listed as *retryable*: it is not stored.
//!
//! A receipt is encoded as an `Accepted` reply, and a request to store a refusal is encoded as a command. Only this
//! file knows these encodings.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::effects::JsonCommand;
use crate::api::names::{Position, StreamName};
use crate::api::request::{Accepted, Answer, CommandRequest, EventView, Failure, FailureKind};
use crate::hidden::BOOKKEEPING_TYPE;

/// The name of [`Refusal::command`].
const REFUSE_COMMAND: &str = "_refuse";

/// The rejection of an inbox's command whose event was handled under another mapping. It is never stored.
pub const REMAPPED_CODE: &str = "_remapped";

/// Why an effect sent a command. Stored in bincode: never reorder its fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause {
    /// The id of the causing event: `type/id/sequence`.
    pub event_id: String,
    /// The correlation id of the chain's first command.
    pub correlation_id: String,
    /// The effect's depth in the chain, from 1.
    pub depth: u32,
    /// When the effect was due, if it was a timer: microseconds since the Unix epoch.
    pub timer_due_us: Option<i64>,
    /// The position of the causing record.
    pub position: Position,
}

impl Cause {
    /// The aggregate of the causing event.
    #[must_use]
    pub fn source(&self) -> Option<StreamName> {
        let (stream, _sequence) = self.event_id.rsplit_once('/')?;
        let (aggregate_type, id) = stream.split_once('/')?;
        StreamName::new(aggregate_type, id).ok()
    }
}

/// The stored outcome of a command without events. Stored in bincode: never reorder its fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The aggregate that decided the command.
    pub target: StreamName,
    /// The target's sequence number when the command was decided, or 0 if the target had no usable state.
    pub sequence_number: u64,
    /// `None` for a command that was accepted and needed no event.
    pub refusal: Option<Refusal>,
}

/// Why a command was not accepted. Stored in bincode: never reorder its variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The aggregate's rules rejected the command.
    Rejected {
        /// The rejection's code.
        code: String,
        /// The rejection's message.
        detail: String,
        /// The rejection's fields, as a JSON object.
        fields: String,
    },
    /// The command's precondition did not hold.
    SequenceMismatch,
}

impl Refusal {
    /// A rejection without fields.
    #[must_use]
    pub fn rejection(code: &str, detail: &str) -> Self {
        Self::Rejected {
            code: code.to_owned(),
            detail: detail.to_owned(),
            fields: "{}".to_owned(),
        }
    }

    /// The code reported to the effect's sender.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Rejected { code, .. } => code,
            Self::SequenceMismatch => "sequence-mismatch",
        }
    }

    /// Builds a command that stores this refusal under the command's idempotency key, unless the key already has an
    /// outcome. Any aggregate accepts the command, even if it is quarantined or the shard's leader does not know its
    /// type.
    #[must_use]
    pub fn command(&self) -> JsonCommand {
        JsonCommand {
            name: REFUSE_COMMAND.to_owned(),
            // Serialization cannot fail, because a refusal holds only strings.
            body: serde_json::to_string(self).unwrap_or_default(),
        }
    }

    /// The answer encoded in a [`Refusal::command`]; `None` for other requests.
    pub fn answer_from_request(request: &CommandRequest) -> Option<Answer> {
        let body = (request.command == REFUSE_COMMAND).then_some(&request.body)?;
        let refusal: Self = serde_json::from_slice(body).ok()?;
        Some(refusal.into_answer(0))
    }

    pub fn into_answer(self, sequence_number: u64) -> Answer {
        match self {
            Self::Rejected {
                code,
                detail,
                fields,
            } => Answer::Rejected {
                code,
                detail,
                fields: serde_json::from_str(&fields).unwrap_or_default(),
            },
            Self::SequenceMismatch => Answer::SequenceMismatch {
                current_sequence_number: sequence_number,
            },
        }
    }
}

impl Receipt {
    /// The receipt of a transaction that stored events.
    pub fn of_group(home: &StreamName) -> Self {
        Self {
            target: home.clone(),
            sequence_number: 0,
            refusal: None,
        }
    }

    /// The receipt for an acceptance, rejection or sequence mismatch; otherwise `None`.
    pub fn of(target: &StreamName, sequence_number: u64, answer: &Answer) -> Option<Self> {
        let refusal = match answer {
            Answer::Accepted(_) => None,
            Answer::Rejected {
                code,
                detail,
                fields,
            } => Some(Refusal::Rejected {
                code: code.clone(),
                detail: detail.clone(),
                fields: serde_json::to_string(fields).ok()?,
            }),
            Answer::SequenceMismatch { .. } => Some(Refusal::SequenceMismatch),
            Answer::State(_) | Answer::NotFound | Answer::KeyReused | Answer::Failed(_) => {
                return None;
            }
        };
        Some(Self {
            target: target.clone(),
            sequence_number,
            refusal,
        })
    }

    /// The reply that carries the receipt stored at `position`; [`Outcome::of`] reads it.
    pub fn reply(&self, position: Position) -> Accepted {
        let refusal = serde_json::value::to_raw_value(&self.refusal).ok();
        Accepted {
            stream: self.target.clone(),
            sequence_number: self.sequence_number,
            position,
            created: false,
            replayed: false,
            events: [EventView {
                event_type: BOOKKEEPING_TYPE.into(),
                sequence_number: 0,
                data: refusal,
            }]
            .into(),
        }
    }
}

/// The permanent outcome of a command whose idempotency key never expires.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The aggregate that decided the command.
    pub target: StreamName,
    /// The aggregate's sequence number after the command.
    pub sequence_number: u64,
    /// Where the outcome is stored.
    pub position: Position,
    /// Whether the command created the aggregate.
    pub created: bool,
    /// The types of its events, in order.
    pub events: Vec<String>,
    /// `None` if the command was accepted.
    pub refusal: Option<Refusal>,
}

impl Outcome {
    /// Reads the reply to a command whose idempotency key never expires.
    ///
    /// # Errors
    /// When a receipt was too large to be sent from its shard's leader.
    pub fn of(reply: &Accepted) -> Result<Self, Failure> {
        let (events, refusal) = match &*reply.events {
            [receipt] if is_receipt(reply) => {
                let json = receipt.data.as_deref().map_or("", RawValue::get);
                let refusal = serde_json::from_str(json).map_err(|error| {
                    let detail = format!("failed to read the stored outcome: {error}");
                    Failure::new(FailureKind::Internal, detail)
                })?;
                (Vec::new(), refusal)
            }
            events => {
                let names = events.iter().map(|event| event.event_type.to_string());
                (names.collect(), None)
            }
        };
        Ok(Self {
            target: reply.stream.clone(),
            sequence_number: reply.sequence_number,
            position: reply.position,
            created: reply.created,
            events,
            refusal,
        })
    }

    /// Converts this to the answer that the command would have received with an ordinary, expiring idempotency key.
    #[must_use]
    pub fn into_answer(self, replayed: bool) -> Answer {
        match self.refusal {
            Some(refusal) => refusal.into_answer(self.sequence_number),
            None => {
                let first = (self.sequence_number + 1).saturating_sub(self.events.len() as u64);
                let events = (first..).zip(self.events).map(|(number, name)| EventView {
                    event_type: name.into(),
                    sequence_number: number,
                    data: None,
                });
                Answer::Accepted(Accepted {
                    stream: self.target,
                    sequence_number: self.sequence_number,
                    position: self.position,
                    created: self.created,
                    replayed,
                    events: events.collect(),
                })
            }
        }
    }
}

/// Receipts are marked by sequence number 0, which no event has.
fn is_receipt(reply: &Accepted) -> bool {
    matches!(&*reply.events, [only] if only.sequence_number == 0)
}

/// If `reply` encodes a receipt, returns the answer stored in it. Any other reply is returned as `Answer::Accepted`.
#[must_use]
pub fn open_receipt(reply: Accepted) -> Answer {
    if !is_receipt(&reply) {
        return Answer::Accepted(reply);
    }
    match Outcome::of(&reply) {
        Ok(outcome) => outcome.into_answer(reply.replayed),
        Err(failure) => Answer::Failed(failure),
    }
}
