//! The node's internal error type for routed requests.
//!
//! [`Failure`] is public API and cannot get new kinds, so newer failures are variants here. Only this
//! file converts them to `Failure`, for public functions and the wire.

use phalanx_actors::request::{Answer, Failure, FailureKind};

/// The `pointer` that marks a [`FailureKind::Internal`] failure as a [`RequestError::StateTooLarge`].
const STATE_POINTER: &str = "/state";

/// Why a request has no answer.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RequestError {
    /// The state does not fit into a message between nodes.
    #[error("{detail}")]
    StateTooLarge { detail: String },
    /// The command failed in a module's code.
    #[error("{detail}")]
    ModuleFailed { detail: String },
    /// Any other failure, for which the public `FailureKind` is specific enough.
    #[error(transparent)]
    Plain(Failure),
}

impl RequestError {
    pub(crate) fn new(kind: FailureKind, detail: impl Into<String>) -> Self {
        Self::Plain(Failure::new(kind, detail))
    }

    /// The public failure kind. It determines retries, and is all that older callers see.
    pub fn kind(&self) -> FailureKind {
        match self {
            Self::StateTooLarge { .. } | Self::ModuleFailed { .. } => FailureKind::Internal,
            Self::Plain(failure) => failure.kind,
        }
    }

    /// See [`Failure::is_erased`].
    pub(crate) fn is_erased(&self) -> bool {
        matches!(self, Self::Plain(failure) if failure.is_erased())
    }

    /// Whether the shard is sealed or on a standby, so an immediate retry is pointless.
    pub(crate) fn is_refused_by_phase(&self) -> bool {
        matches!(self, Self::Plain(failure) if failure.is_sealed() || failure.is_standby())
    }

    /// Converts [`Answer::Failed`] into `Err`.
    pub fn check(answer: Answer) -> Result<Answer, Self> {
        match answer {
            Answer::Failed(failure) => Err(failure.into()),
            answer => Ok(answer),
        }
    }
}

impl From<Failure> for RequestError {
    fn from(failure: Failure) -> Self {
        match (failure.kind, failure.pointer.as_deref()) {
            (FailureKind::Internal, Some(STATE_POINTER)) => Self::StateTooLarge {
                detail: failure.detail,
            },
            _ if failure.is_of_module() => Self::ModuleFailed {
                detail: failure.detail,
            },
            _ => Self::Plain(failure),
        }
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::StateTooLarge { detail } => Self {
                pointer: Some(STATE_POINTER.to_owned()),
                ..Self::new(FailureKind::Internal, detail)
            },
            RequestError::ModuleFailed { detail } => Self::module_failed(detail),
            RequestError::Plain(failure) => failure,
        }
    }
}

impl From<RequestError> for Answer {
    fn from(error: RequestError) -> Self {
        Self::Failed(error.into())
    }
}
