//! The wire format of transaction responses.

use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::request::{Accepted, Answer, EventView};
use phalanx_actors::runtime::transaction::TransactionAnswer;
use phalanx_actors::runtime::types::InvalidTransaction;
use serde::{Deserialize, Serialize};

use super::{
    Event, Failed, Rejection, Weighed, What, events_weight, of_event, of_failure, to_event,
};
use crate::protocol::WireError;

/// The outcome of a transaction. A failure of the whole request is not a variant here. It is sent as `What::Failed`,
/// like a command's failure, so that a relaying node can report failures of both kinds of request in the same way.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Outcome<'a> {
    Accepted {
        shard: u32,
        position: u64,
        replayed: bool,
        #[serde(borrow)]
        results: Vec<ItemResult<'a>>,
    },
    Aborted {
        /// The index and stream of the item that aborted the transaction.
        #[serde(borrow)]
        item: Option<(usize, &'a str)>,
        #[serde(borrow)]
        cause: Cause<'a>,
    },
    KeyReused,
    TooLarge {
        bytes: usize,
        limit: usize,
    },
    Unknown(&'a str),
    CrossPartition(&'a str),
    InvalidId {
        index: Option<usize>,
        detail: &'a str,
    },
    Invalid {
        index: Option<usize>,
        #[serde(borrow)]
        failure: Failed<'a>,
    },
}

/// The result of one item of a transaction. It has no position or `replayed` flag, because all items share those
/// of the transaction.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ItemResult<'a> {
    stream: &'a str,
    sequence_number: u64,
    created: bool,
    #[serde(borrow)]
    events: Vec<Event<'a>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Cause<'a> {
    #[serde(borrow)]
    Rejected(Rejection<'a>),
    SequenceMismatch(u64),
    #[serde(borrow)]
    Failed(Failed<'a>),
}

pub(super) fn encode(answer: &TransactionAnswer) -> Result<Weighed<'_>, WireError> {
    let mut capacity = 128;
    let outcome = match answer {
        TransactionAnswer::Accepted {
            position,
            replayed,
            results,
        } => {
            let weight = |it: &Accepted| it.stream.as_str().len() + 16 + events_weight(&it.events);
            capacity += results.iter().map(weight).sum::<usize>();
            Outcome::Accepted {
                shard: position.shard,
                position: position.number,
                replayed: *replayed,
                results: results.iter().map(of_result).collect(),
            }
        }
        TransactionAnswer::Aborted { item, answer } => Outcome::Aborted {
            item: item.as_ref().map(|(index, it)| (*index, it.as_str())),
            cause: of_cause(answer)?,
        },
        TransactionAnswer::KeyReused => Outcome::KeyReused,
        TransactionAnswer::TooLarge { bytes, limit } => Outcome::TooLarge {
            bytes: *bytes,
            limit: *limit,
        },
        TransactionAnswer::Invalid(invalid) => of_invalid(invalid),
        TransactionAnswer::Failed(failure) => return Ok(of_failure(failure)),
        _ => return Err(WireError::Impossible { what: "answer" }),
    };
    Ok((What::Transaction(outcome), capacity))
}

fn of_result(result: &Accepted) -> ItemResult<'_> {
    ItemResult {
        stream: result.stream.as_str(),
        sequence_number: result.sequence_number,
        created: result.created,
        events: result.events.iter().map(of_event).collect(),
    }
}

fn of_cause(answer: &Answer) -> Result<Cause<'_>, WireError> {
    match answer {
        Answer::Rejected {
            code,
            detail,
            fields,
        } => Rejection::new(code, detail, fields).map(Cause::Rejected),
        Answer::SequenceMismatch {
            current_sequence_number,
        } => Ok(Cause::SequenceMismatch(*current_sequence_number)),
        Answer::Failed(failure) => Ok(Cause::Failed(Failed::new(failure))),
        Answer::Accepted(_) | Answer::State(_) | Answer::NotFound | Answer::KeyReused => {
            Err(WireError::Impossible { what: "cause" })
        }
    }
}

fn of_invalid(invalid: &InvalidTransaction) -> Outcome<'_> {
    match invalid {
        InvalidTransaction::Unknown(detail) => Outcome::Unknown(detail),
        InvalidTransaction::CrossPartition(detail) => Outcome::CrossPartition(detail),
        InvalidTransaction::InvalidId { index, detail } => Outcome::InvalidId {
            index: *index,
            detail,
        },
        InvalidTransaction::Failed { index, failure } => Outcome::Invalid {
            index: *index,
            failure: Failed::new(failure),
        },
    }
}

pub(super) fn decode(outcome: Outcome<'_>) -> Result<TransactionAnswer, WireError> {
    Ok(match outcome {
        Outcome::Accepted {
            shard,
            position: number,
            replayed,
            results,
        } => {
            let position = Position { shard, number };
            let results = results.iter().map(|it| to_result(it, position, replayed));
            TransactionAnswer::Accepted {
                position,
                replayed,
                results: results.collect::<Result<_, _>>()?,
            }
        }
        Outcome::Aborted { item, cause } => {
            let item = item.map(|(index, name)| to_stream(name).map(|stream| (index, stream)));
            TransactionAnswer::Aborted {
                item: item.transpose()?,
                answer: to_answer(&cause)?,
            }
        }
        Outcome::KeyReused => TransactionAnswer::KeyReused,
        Outcome::TooLarge { bytes, limit } => TransactionAnswer::TooLarge { bytes, limit },
        Outcome::Unknown(detail) => {
            TransactionAnswer::Invalid(InvalidTransaction::Unknown(detail.to_owned()))
        }
        Outcome::CrossPartition(detail) => {
            TransactionAnswer::Invalid(InvalidTransaction::CrossPartition(detail.to_owned()))
        }
        Outcome::InvalidId { index, detail } => {
            let detail = detail.to_owned();
            TransactionAnswer::Invalid(InvalidTransaction::InvalidId { index, detail })
        }
        Outcome::Invalid { index, failure } => {
            let failure = failure.to_failure()?;
            TransactionAnswer::Invalid(InvalidTransaction::Failed { index, failure })
        }
    })
}

fn to_result(
    result: &ItemResult<'_>,
    position: Position,
    replayed: bool,
) -> Result<Accepted, WireError> {
    let events: Result<Vec<EventView>, WireError> = result.events.iter().map(to_event).collect();
    Ok(Accepted {
        stream: to_stream(result.stream)?,
        sequence_number: result.sequence_number,
        position,
        created: result.created,
        replayed,
        events: events?.into(),
    })
}

fn to_answer(cause: &Cause<'_>) -> Result<Answer, WireError> {
    match cause {
        Cause::Rejected(rejection) => rejection.to_answer(),
        Cause::SequenceMismatch(current) => Ok(Answer::SequenceMismatch {
            current_sequence_number: *current,
        }),
        Cause::Failed(failed) => failed.to_failure().map(Answer::Failed),
    }
}

fn to_stream(name: &str) -> Result<StreamName, WireError> {
    StreamName::from_stored(name).ok_or(WireError::Impossible { what: "stream" })
}
