//! Maps the command model's results to HTTP responses, in one place.

use std::time::Duration;

use phalanx_actors::format::erasure::{NOT_FOUND_CODE, REFUSED_CODE};
use phalanx_actors::request::{Answer, Failure, FailureKind};
use phalanx_actors::runtime::transaction::TransactionAnswer;
use phalanx_actors::runtime::types::{InvalidTransaction, complaint};

use super::code::Code;
use super::problem::Problem;

/// The code of each kind of failure.
pub(crate) fn code_of(kind: FailureKind) -> Code {
    match kind {
        FailureKind::MalformedBody => Code::MalformedBody,
        FailureKind::UnknownAggregateType => Code::UnknownAggregateType,
        FailureKind::UnknownCommand => Code::UnknownCommand,
        FailureKind::Overloaded => Code::Overloaded,
        FailureKind::NoLeader => Code::NoLeader,
        FailureKind::ShuttingDown => Code::ShuttingDown,
        FailureKind::NotReady => Code::NotReady,
        FailureKind::OutcomeUnknown => Code::OutcomeUnknown,
        FailureKind::StorageFull => Code::StorageFull,
        FailureKind::Quarantined => Code::AggregateQuarantined,
        FailureKind::Hypothesis => Code::WhatIfFailed,
        FailureKind::Erased { .. } => Code::AggregateErased,
        FailureKind::ModuleFailed => Code::ModuleFailed,
        FailureKind::StateTooLarge => Code::StateTooLarge,
        FailureKind::Sealed => Code::Sealed,
        FailureKind::Standby => Code::Standby,
        _ => Code::Internal,
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        let code = code_of(failure.kind);
        let problem = match failure.kind {
            FailureKind::MalformedBody
                if let Some(reduced) = complaint::of_built_command(&failure.detail) =>
            {
                Self::new(code, reduced).caused_by(failure.detail)
            }
            FailureKind::Internal if failure.pointer.is_some() => {
                let detail = "nothing was stored: the application's code failed";
                Self::new(code, detail).caused_by(failure.detail)
            }
            FailureKind::Erased { is_key_used: true } => {
                Self::new(code, failure.detail).outcome_unknown()
            }
            _ => Self::new(code, failure.detail),
        };
        // Only 503s carry `Retry-After`.
        let waits = failure.kind.is_unavailable();
        let problem = problem.retry_after(failure.retry_after.filter(|_| waits));
        match failure.pointer {
            Some(pointer) => problem.with("pointer", pointer),
            None if failure.kind == FailureKind::MalformedBody => problem.with("pointer", ""),
            None => problem,
        }
    }
}

/// Converts an unsuccessful `Answer` into a problem.
pub fn refusal(answer: Answer) -> Problem {
    match answer {
        Answer::Rejected {
            code,
            detail,
            fields,
        } => {
            let mut problem = Problem::new(Code::CommandRejected, detail);
            for (name, value) in fields {
                problem = problem.with(&name, value);
            }
            problem.with("rejection", code)
        }
        Answer::SequenceMismatch {
            current_sequence_number,
        } => sequence_mismatch(current_sequence_number),
        Answer::NotFound => not_found(),
        Answer::KeyReused => Problem::new(
            Code::IdempotencyKeyReused,
            "the Idempotency-Key was used for another command or body",
        ),
        Answer::Failed(failure) => failure.into(),
        Answer::Accepted(_) | Answer::State(_) => Problem::new(
            Code::Internal,
            "the request produced an unexpected kind of result",
        ),
    }
}

/// The problem for a refused erasure. A scheduled erasure stores "not found" as a rejection, so that rejection is
/// mapped back to `aggregate-not-found`.
pub fn erasure_refusal(answer: Answer) -> Problem {
    match answer {
        Answer::Rejected { code, detail, .. } if code == REFUSED_CODE => {
            Problem::new(Code::ErasureRefused, detail)
        }
        Answer::Rejected { code, .. } if code == NOT_FOUND_CODE => not_found(),
        other => refusal(other),
    }
}

impl From<InvalidTransaction> for Problem {
    fn from(invalid: InvalidTransaction) -> Self {
        match invalid {
            InvalidTransaction::Unknown(detail) => Self::new(Code::UnknownTransaction, detail),
            InvalidTransaction::CrossPartition(detail) => Self::new(Code::CrossPartition, detail),
            InvalidTransaction::InvalidId { index, detail } => {
                with_index(Self::new(Code::InvalidId, detail), index)
            }
            InvalidTransaction::Failed { index, failure } => with_index(failure.into(), index),
        }
    }
}

/// The problem of a transaction that was not accepted.
pub fn transaction_refusal(answer: TransactionAnswer) -> Problem {
    match answer {
        TransactionAnswer::Aborted { item, answer } => {
            with_index(refusal(answer), item.map(|(index, _)| index))
        }
        TransactionAnswer::Invalid(invalid) => invalid.into(),
        TransactionAnswer::KeyReused => Problem::new(
            Code::IdempotencyKeyReused,
            "the Idempotency-Key was already used for a different request to the transaction's first aggregate. A \
             retry must have the same body, with its items in the same order",
        ),
        TransactionAnswer::TooLarge { bytes, limit } => Problem::new(
            Code::TransactionTooLarge,
            format!(
                "the transaction's records have {bytes} bytes; at most {limit} fit into one log entry"
            ),
        ),
        TransactionAnswer::Failed(failure) => failure.into(),
        _ => Problem::new(
            Code::Internal,
            "the transaction returned an unexpected result",
        )
        .outcome_unknown(),
    }
}

/// Sets the problem's field `index` to the index of the failed transaction item. If the problem is a rejection with
/// its own `index` field, that value is overwritten.
fn with_index(problem: Problem, index: Option<usize>) -> Problem {
    match index {
        Some(index) => problem.with("index", index),
        None => problem,
    }
}

pub(crate) fn not_found() -> Problem {
    let detail = "the aggregate has no events yet";
    Problem::new(Code::AggregateNotFound, detail)
}

/// The requested sequence number is beyond the aggregate's `current` one.
pub(crate) fn not_reached(current: u64) -> Problem {
    let detail = format!("the aggregate is at sequence number {current}");
    Problem::new(Code::SequenceNotReached, detail).with("current_sequence_number", current)
}

/// 412 with the sequence number that the aggregate is at.
pub fn sequence_mismatch(current_sequence_number: u64) -> Problem {
    let detail = if current_sequence_number == 0 {
        "the aggregate does not exist yet".to_owned()
    } else {
        format!("the aggregate is at sequence number {current_sequence_number}")
    };
    Problem::new(Code::SequenceMismatch, detail)
        .with("current_sequence_number", current_sequence_number)
}

/// The problem for an expired request timeout.
pub(crate) fn timed_out(may_be_stored: bool, limit: Duration) -> Problem {
    let millis = limit.as_millis();
    if may_be_stored {
        Problem::new(
            Code::OutcomeUnknown,
            format!("no answer within {millis} ms; the events may or may not be stored"),
        )
    } else {
        Problem::new(Code::Overloaded, format!("no answer within {millis} ms"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_the_status_of_the_contract() {
        let status = |kind| {
            let reply = Problem::from(Failure::new(kind, "x")).into_reply("/", "t");
            reply.status().as_u16()
        };
        for (kind, expected) in [
            (FailureKind::MalformedBody, 400),
            (FailureKind::UnknownAggregateType, 404),
            (FailureKind::UnknownCommand, 404),
            (FailureKind::Overloaded, 503),
            (FailureKind::NoLeader, 503),
            (FailureKind::ShuttingDown, 503),
            (FailureKind::NotReady, 503),
            (FailureKind::OutcomeUnknown, 504),
            (FailureKind::StorageFull, 507),
            (FailureKind::Quarantined, 500),
            (FailureKind::Internal, 500),
            (FailureKind::Hypothesis, 422),
            (FailureKind::Erased { is_key_used: false }, 410),
            (FailureKind::Erased { is_key_used: true }, 410),
            (FailureKind::ModuleFailed, 500),
            (FailureKind::StateTooLarge, 500),
            (FailureKind::Sealed, 503),
            (FailureKind::Standby, 503),
        ] {
            assert_eq!(status(kind), expected, "{kind:?}");
        }
    }

    #[test]
    fn an_erased_aggregate_is_410_and_a_domains_rejection_of_that_name_is_not() {
        let stream = phalanx_actors::names::StreamName::new("customer", "c-1").unwrap();
        let erased = Problem::from(Failure::erased(&stream));
        assert_eq!(erased.code(), Code::AggregateErased);
        assert_eq!(erased.member("pointer"), None);
        for code in ["aggregate-erased", REFUSED_CODE] {
            let rejected = refusal(Answer::Rejected {
                code: code.into(),
                detail: "no".into(),
                fields: serde_json::Map::new(),
            });
            assert_eq!(rejected.code(), Code::CommandRejected);
        }
    }

    #[test]
    fn the_refusals_of_a_standby_and_a_sealed_shard_have_their_own_codes() {
        for (failure, code) in [
            (Failure::standby(), Code::Standby),
            (Failure::sealed(), Code::Sealed),
        ] {
            let problem = refusal(Answer::Failed(failure));
            assert_eq!(problem.code(), code);
            assert!(problem.is_retryable() && !problem.may_be_applied());
        }
    }

    #[test]
    fn a_transaction_that_is_too_large_is_413_and_not_applied() {
        let problem = transaction_refusal(TransactionAnswer::TooLarge { bytes: 9, limit: 8 });
        let reply = problem.into_reply("/x", "t");
        let json: serde_json::Value = serde_json::from_slice(reply.body()).unwrap();
        assert_eq!(reply.status().as_u16(), 413);
        assert_eq!(json["code"], "transaction-too-large");
        assert_eq!(json["outcome"], "not_applied");
    }

    #[test]
    fn the_index_of_an_item_wins_over_a_field_of_its_rejection() {
        let stream = phalanx_actors::names::StreamName::new("order", "acme!o-1").unwrap();
        let problem = transaction_refusal(TransactionAnswer::Aborted {
            item: Some((2, stream)),
            answer: Answer::Rejected {
                code: "no-such-line".into(),
                detail: "no such line".into(),
                fields: serde_json::Map::from_iter([("index".to_owned(), 7.into())]),
            },
        });
        assert_eq!(problem.member("index"), Some(&serde_json::json!(2)));
    }

    #[test]
    fn a_rejection_carries_its_code_and_fields() {
        let mut fields = serde_json::Map::new();
        fields.insert("balance_cents".into(), 5.into());
        fields.insert("code".into(), "forged".into());
        let reply = refusal(Answer::Rejected {
            code: "insufficient-funds".into(),
            detail: "too little".into(),
            fields,
        })
        .into_reply("/x", "t");
        let body = reply.body();
        let json: serde_json::Value = serde_json::from_slice(body).unwrap();
        assert_eq!(json["rejection"], "insufficient-funds");
        assert_eq!(json["balance_cents"], 5);
        assert_eq!(json["code"], "command-rejected");
        assert_eq!(json["outcome"], "not_applied");
    }
}
