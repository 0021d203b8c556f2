//! The client's errors, which convert into the HTTP API's problem responses.

use std::fmt;

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use phalanx_actors::Aggregate;
use phalanx_actors::format::variant::code_and_fields;
use phalanx_actors::request::Answer;
use phalanx_actors::unique::VALUE_TAKEN;
use phalanx_http::{Code, Problem, refusal, sequence_mismatch};
use serde::Serialize;

/// Why a [`Client`](super::Client) request failed. Returned from a handler, it becomes the HTTP API's
/// problem response.
#[derive(Debug, Clone)]
pub struct Error {
    problem: Box<Problem>,
    /// The underlying error. It is kept out of responses, because it may quote stored data or SQL.
    cause: Option<String>,
}

impl Error {
    pub(super) fn new(problem: impl Into<Box<Problem>>) -> Self {
        Self {
            problem: problem.into(),
            cause: None,
        }
    }

    /// Creates the error for a mistake in the application's code. It reports the request as not applied.
    pub(super) fn internal(detail: &'static str, cause: &dyn fmt::Display) -> Self {
        Self {
            cause: Some(cause.to_string()),
            ..Self::new(Problem::new(Code::Internal, detail).not_applied())
        }
    }

    /// Creates the error for an accepted command whose events cannot be decoded. It reports the outcome as unknown,
    /// so that the caller does not conclude that nothing was stored.
    pub(super) fn unreadable_events(cause: &dyn fmt::Display) -> Self {
        let detail = "the command is stored, but its events cannot be read";
        Self {
            cause: Some(cause.to_string()),
            ..Self::new(Problem::new(Code::Internal, detail).outcome_unknown())
        }
    }

    /// Converts a domain rejection into its HTTP problem.
    pub(super) fn rejected<R: Serialize + fmt::Display>(rejection: &R) -> Self {
        match code_and_fields(rejection) {
            Ok((code, fields)) => Self::new(refusal(Answer::Rejected {
                code,
                detail: rejection.to_string(),
                fields,
            })),
            Err(error) => Self::internal("the rejection cannot be serialized as JSON", &error),
        }
    }

    /// Makes this the error of a write. An earlier call, perhaps by another process, may have stored the write under
    /// the same key, and a transient failure does not rule that out.
    pub(super) fn of_write(mut self, has_key: bool) -> Self {
        if has_key && self.is_retryable() {
            *self.problem = self.problem.outcome_unknown();
        }
        self
    }

    pub(super) fn is(&self, code: Code) -> bool {
        self.problem.code() == code
    }

    /// The problem's code, such as `no-leader` or `view-behind`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.problem.code().describe().name
    }

    /// The problem's HTTP status.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        self.problem.code().describe().status
    }

    /// The code of the rejection, if the domain has rejected a command.
    #[must_use]
    pub fn rejection(&self) -> Option<&str> {
        self.problem.member("rejection")?.as_str()
    }

    /// If the rejection is `value-taken`, the name of the [unique](Aggregate::UNIQUE) function that computed the value.
    #[must_use]
    pub fn unique(&self) -> Option<&str> {
        let name = self.problem.member("unique")?.as_str()?;
        (self.rejection() == Some(VALUE_TAKEN)).then_some(name)
    }

    /// Whether the same request may succeed later.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        self.problem.is_retryable()
    }

    /// Whether the command may have been stored despite the error. If so, retry with the same
    /// idempotency key.
    #[must_use]
    pub fn may_be_applied(&self) -> bool {
        self.problem.may_be_applied()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code(), self.problem.detail())?;
        match &self.cause {
            Some(cause) => write!(f, ": {cause}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Error {}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        if self.cause.is_some() {
            tracing::error!(error = ?self.to_string(), "a handler's request failed");
        }
        self.problem.into_response()
    }
}

/// Why a command was not accepted. `?` turns it into an [`Error`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SendError<A: Aggregate> {
    /// The domain rejected the command.
    #[error("{0}")]
    Rejected(A::Rejection),
    /// The precondition failed. Holds the aggregate's sequence number, or 0 if it does not exist.
    #[error("the precondition failed: the aggregate is at sequence number {0}")]
    Conflict(u64),
    /// The command failed, and this call stored nothing.
    #[error(transparent)]
    NotApplied(Error),
    /// The command may have been stored, by this call or an earlier one with its idempotency key. Retry with the same
    /// key to find out.
    #[error(transparent)]
    Unknown(Error),
}

impl<A: Aggregate> SendError<A> {
    pub(super) fn failed(error: Error) -> Self {
        if error.may_be_applied() {
            Self::Unknown(error)
        } else {
            Self::NotApplied(error)
        }
    }
}

impl<A: Aggregate> From<SendError<A>> for Error {
    fn from(error: SendError<A>) -> Self {
        match error {
            SendError::Rejected(rejection) => Self::rejected(&rejection),
            SendError::Conflict(current) => Self::new(sequence_mismatch(current)),
            SendError::NotApplied(error) | SendError::Unknown(error) => error,
        }
    }
}

impl<A: Aggregate> IntoResponse for SendError<A> {
    fn into_response(self) -> Response {
        Error::from(self).into_response()
    }
}
