//! Why a request or a message was not applied, and whose fault that is.
//!
//! The texts may quote the sender's data or the application's, so the caller decides who sees them.

use std::time::Duration;

use http::HeaderMap;
use http::header::CONTENT_ENCODING;
use phalanx_actors::evolution::needs_newer_build;
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Answer, Failure, FailureKind};
use phalanx_actors::runtime::types::InvalidTransaction;
use phalanx_base::http_values::is_compressed;

/// What is wrong with a message itself.
#[derive(Debug, Clone, thiserror::Error)]
pub enum InvalidMessage {
    /// `pointer` is a JSON pointer into the body.
    #[error("{detail}")]
    Body { pointer: String, detail: String },
    #[error("{detail}")]
    Header { header: String, detail: String },
    /// The data at `pointer` maps to an invalid aggregate id.
    #[error("{detail}")]
    Id { pointer: String, detail: String },
    #[error("{detail}")]
    MediaType {
        accepted: &'static str,
        detail: &'static str,
    },
    #[error("the body is compressed")]
    Compressed,
    #[error("{0}")]
    TooLarge(String),
}

impl InvalidMessage {
    pub(crate) fn check_encoding(headers: &HeaderMap) -> Result<(), Self> {
        match headers.get_all(CONTENT_ENCODING).iter().any(is_compressed) {
            true => Err(Self::Compressed),
            false => Ok(()),
        }
    }
}

/// Why not every command of a message has its outcome.
#[derive(Debug, thiserror::Error)]
pub enum MessageError {
    #[error(transparent)]
    Invalid(#[from] InvalidMessage),
    /// A mapping in Rust has panicked, or has made a command that cannot be sent.
    #[error("{0}")]
    Mapping(String),
    /// The mapping has made a command that its target lacks, perhaps only in this node's version of a module.
    #[error(transparent)]
    UnknownCommand(Box<Self>),
    #[error("this node's modules may be outdated")]
    ModulesBehind,
    #[error("this signature was already used for a request with different `ce-` headers")]
    SignatureReused,
    /// The event contradicts an earlier one.
    #[error("{0}")]
    Conflict(&'static str),
    /// The rejection is not stored, so a retry is decided again.
    #[error("rejected with `{code}`, but a retry may succeed")]
    Retryable { code: String },
    #[error("no answer within {limit:?}")]
    TimedOut {
        may_be_stored: bool,
        limit: Duration,
    },
    #[error(transparent)]
    Failed(#[from] Failure),
    #[error(transparent)]
    Transaction(#[from] InvalidTransaction),
    /// The aggregate's answer is no outcome.
    #[error("the aggregate has refused the command")]
    Refused(Box<Answer>),
    /// Names the command that has failed.
    #[error("the failed command is `{name}` for {target}")]
    InCommand {
        name: String,
        target: StreamName,
        /// The name of the transaction, if the command is one.
        transaction: Option<String>,
        /// The JSON pointer to the data of its event.
        data_pointer: String,
        source: Box<Self>,
    },
    /// Some commands of the request are applied, or may be.
    #[error("{done} of {all} commands of this request have completed")]
    PartlyDone {
        done: usize,
        all: usize,
        source: Box<Self>,
    },
}

impl From<Answer> for MessageError {
    fn from(answer: Answer) -> Self {
        Self::Refused(Box::new(answer))
    }
}

impl MessageError {
    /// The error without the name of its command.
    pub(crate) fn cause(&self) -> &Self {
        match self {
            Self::InCommand { source, .. } => source,
            other => other,
        }
    }

    fn failure(&self) -> Option<&Failure> {
        match self.cause() {
            Self::Failed(failure)
            | Self::Transaction(InvalidTransaction::Failed { failure, .. }) => Some(failure),
            Self::Refused(answer) if let Answer::Failed(failure) = &**answer => Some(failure),
            _ => None,
        }
    }

    /// Whether something may have been stored.
    pub fn may_be_applied(&self) -> bool {
        match self.cause() {
            Self::PartlyDone { .. } => true,
            Self::TimedOut { may_be_stored, .. } => *may_be_stored,
            _ => matches!(
                self.failure().map(|it| it.kind),
                Some(FailureKind::OutcomeUnknown | FailureKind::Erased { is_key_used: true })
            ),
        }
    }

    /// Whether the error is known to come from the message or from the application's code. Any other counts as the
    /// cluster's fault.
    pub fn parks_message(&self) -> bool {
        if let Some(failure) = self.failure() {
            return match failure.kind {
                FailureKind::MalformedBody | FailureKind::ModuleFailed => true,
                FailureKind::Quarantined => !needs_newer_build(&failure.detail),
                // An internal error has a pointer only if the application's code caused it.
                FailureKind::Internal => failure.pointer.is_some(),
                _ => false,
            };
        }
        match self.cause() {
            Self::Invalid(_) | Self::Mapping(_) | Self::UnknownCommand(_) | Self::Conflict(_) => {
                true
            }
            Self::Transaction(invalid) => !matches!(invalid, InvalidTransaction::Unknown(_)),
            _ => false,
        }
    }
}
