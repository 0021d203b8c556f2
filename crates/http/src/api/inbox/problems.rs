//! Turns the errors of inboxes into problems for their senders.

use http::header::ACCEPT;
use phalanx_inbox::{InvalidMessage, MessageError};

use crate::api::access::failures::ANY_TYPE;
use crate::api::app::unknown_names;
use crate::request::headers;
use crate::response::answers::{refusal, timed_out};
use crate::response::code::Code;
use crate::response::problem::Problem;

impl From<InvalidMessage> for Problem {
    fn from(invalid: InvalidMessage) -> Self {
        match invalid {
            InvalidMessage::Body { pointer, detail } => {
                Self::new(Code::MalformedBody, detail).with("pointer", pointer)
            }
            InvalidMessage::Header { header, detail } => {
                Self::new(Code::InvalidHeader, detail).with("header", header)
            }
            InvalidMessage::Id { pointer, detail } => {
                Self::new(Code::InvalidId, detail).with("pointer", pointer)
            }
            InvalidMessage::MediaType { accepted, detail } => Self::media(ACCEPT, accepted, detail),
            InvalidMessage::Compressed => headers::compressed(),
            InvalidMessage::TooLarge(detail) => Self::new(Code::ContentTooLarge, detail),
        }
    }
}

impl From<MessageError> for Problem {
    fn from(error: MessageError) -> Self {
        let text = error.to_string();
        match error {
            MessageError::Invalid(invalid) => invalid.into(),
            MessageError::Mapping(_) => Self::new(Code::Internal, text),
            MessageError::UnknownCommand(error) => {
                Self::from(*error).not_applied().by_local_modules()
            }
            MessageError::ModulesBehind => unknown_names::not_ready(),
            MessageError::SignatureReused => Self::new(Code::Unauthenticated, text),
            MessageError::Conflict(_) => Self::new(Code::EventConflict, text),
            MessageError::Retryable { code } => {
                Self::new(Code::RetryableRejection, text).with("rejection", code)
            }
            MessageError::TimedOut {
                may_be_stored,
                limit,
            } => timed_out(may_be_stored, limit),
            MessageError::Failed(failure) => failure.into(),
            MessageError::Transaction(invalid) => invalid.into(),
            MessageError::Refused(answer) => refusal(*answer),
            MessageError::InCommand {
                target,
                transaction,
                data_pointer,
                source,
                ..
            } => {
                let (kind, text) = match transaction {
                    Some(name) => (ANY_TYPE, format!("the failed transaction is `{name}`")),
                    None => (target.aggregate_type(), text),
                };
                let problem = Self::from(*source).involving([kind]).and(&text);
                match problem.code() {
                    // The original `pointer` refers to the command's body, which the sender never saw.
                    Code::MalformedBody => problem.with("pointer", data_pointer),
                    // The shard's leader runs older code. Answer 503, because senders give up on a 404.
                    Code::UnknownCommand
                    | Code::UnknownAggregateType
                    | Code::UnknownTransaction => {
                        Self::new(Code::NotReady, problem.detail().to_owned())
                    }
                    _ => problem,
                }
            }
            MessageError::PartlyDone { source, .. } => {
                let problem = Self::from(*source).and(&text);
                // A 503 promises that nothing was applied.
                match problem.is_retryable() {
                    true => Self::new(Code::OutcomeUnknown, problem.detail().to_owned()),
                    false => problem.outcome_unknown(),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use phalanx_actors::request::{Answer, Failure, FailureKind};

    use super::*;

    #[test]
    fn outages_park_nothing_and_problems_agree_on_the_outcome() {
        let failures = [
            FailureKind::UnknownAggregateType,
            FailureKind::UnknownCommand,
            FailureKind::Overloaded,
            FailureKind::NoLeader,
            FailureKind::ShuttingDown,
            FailureKind::NotReady,
            FailureKind::OutcomeUnknown,
            FailureKind::StorageFull,
            FailureKind::Erased { is_key_used: true },
            FailureKind::Sealed,
            FailureKind::Standby,
            FailureKind::Internal,
        ]
        .map(|kind| Failure::new(kind, "the log is damaged"));
        let mut errors = vec![MessageError::ModulesBehind];
        for failure in failures {
            errors.extend([Answer::Failed(failure.clone()).into(), failure.into()]);
        }
        errors.extend([false, true].map(|may_be_stored| MessageError::TimedOut {
            may_be_stored,
            limit: Duration::ZERO,
        }));
        for error in errors {
            assert!(!error.parks_message(), "{error:?}");
            let may_be_applied = error.may_be_applied();
            assert_eq!(Problem::from(error).may_be_applied(), may_be_applied);
        }
    }
}
