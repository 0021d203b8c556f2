//! The interface between a transaction and its participants. The runtime and the test kit each implement
//! [`Members`].

use std::any::Any;
use std::error::Error;

use jiff::Timestamp;
use serde::Serialize;
use serde_json::value::RawValue;

use crate::api::metadata::Metadata;
use crate::api::names::StreamName;
use crate::api::request::{Answer, Failure, FailureKind};
use crate::format::variant;

/// A value of an aggregate's `Command` type.
#[doc(hidden)]
pub type AnyCommand = Box<dyn Any + Send>;

/// Working copies of a transaction's participants, indexed in the order in which they were first named.
#[doc(hidden)]
pub trait Members {
    /// The time of the decision.
    fn now(&self) -> Timestamp;

    fn principal(&self) -> Option<&str>;

    fn occurred_at(&self) -> Option<Timestamp>;

    fn metadata(&self) -> Metadata<'_>;

    /// The participant's state after the transaction's earlier commands. Its concrete type is the aggregate's `State`.
    fn state(&self, participant: usize) -> &dyn Any;

    /// The state as JSON. Only modules need this, so the test kit, which runs no modules, does not implement it.
    fn state_json(&self, _participant: usize) -> Result<Box<RawValue>, Failure> {
        Err(internal(
            "the states of these participants are not available as JSON",
        ))
    }

    fn sequence_number(&self, participant: usize) -> u64;

    /// Decides a command, folds its events, and appends its result to the transaction's reply. An `Err` is a rejection
    /// or a failure; no participant is used after one.
    fn send(
        &mut self,
        participant: usize,
        name: &str,
        command: AnyCommand,
    ) -> Result<(), Box<Answer>>;

    /// Appends a result to the transaction's reply, for an item that only has a precondition, which was met.
    fn observe(&mut self, participant: usize);
}

/// The enforced schemas of the participants' commands.
#[doc(hidden)]
pub trait Schemas {
    /// Whether the command has a schema; hidden commands have none.
    fn has(&self, participant: usize, name: &str) -> bool;

    fn check(&self, participant: usize, name: &str, body: &[u8]) -> Result<(), Failure>;
}

/// Why a transaction was aborted.
#[doc(hidden)]
#[derive(Debug)]
pub struct Aborted {
    /// The index and aggregate of the failed command or condition, if any.
    pub item: Option<(usize, StreamName)>,
    /// A rejection, a sequence mismatch or a failure.
    pub answer: Answer,
}

impl Aborted {
    /// An abort that no particular command or condition caused.
    pub fn whole(answer: Answer) -> Box<Self> {
        Box::new(Self { item: None, answer })
    }
}

/// As [`Aborted`], but keeps the transaction's own rejection typed.
#[doc(hidden)]
pub enum Ended<R> {
    Own(R),
    Aborted(Box<Aborted>),
}

/// Why a request is refused before any aggregate sees it.
#[derive(Debug, Clone, thiserror::Error)]
pub enum InvalidTransaction {
    /// No transaction has this name: 404 `unknown-transaction`.
    #[error("{0}")]
    Unknown(String),
    /// Its aggregates have no common partition: 400 `cross-partition`.
    #[error("{0}")]
    CrossPartition(String),
    /// It names an aggregate by an invalid id.
    #[error("{detail}")]
    InvalidId {
        /// The index of the offending list item.
        index: Option<usize>,
        /// A message for the client.
        detail: String,
    },
    /// A failure that single commands can also have. Its pointer refers to the transaction's body.
    #[error("{failure}")]
    Failed {
        /// The index of the failed list item.
        index: Option<usize>,
        /// What is wrong.
        failure: Failure,
    },
}

impl InvalidTransaction {
    /// Converts this to the failure that a single command with the same problem would get.
    #[doc(hidden)]
    pub fn into_failure(self) -> Failure {
        match self {
            Self::Unknown(detail) => Failure::new(FailureKind::UnknownCommand, detail),
            Self::CrossPartition(detail) | Self::InvalidId { detail, .. } => malformed("", detail),
            Self::Failed { failure, .. } => failure,
        }
    }
}

impl From<Failure> for InvalidTransaction {
    fn from(failure: Failure) -> Self {
        Self::Failed {
            index: None,
            failure,
        }
    }
}

#[doc(hidden)]
pub fn malformed(pointer: impl Into<String>, detail: impl Into<String>) -> Failure {
    Failure {
        pointer: Some(pointer.into()),
        ..Failure::new(FailureKind::MalformedBody, detail)
    }
}

/// The failure for a bug in the application's code. Setting `pointer` tells the client that nothing was stored.
#[doc(hidden)]
pub fn internal(reason: impl AsRef<str>) -> Failure {
    let detail = format!("nothing was stored: {}", reason.as_ref());
    Failure {
        pointer: Some(String::new()),
        ..Failure::new(FailureKind::Internal, detail)
    }
}

/// A rejection as clients get it.
#[doc(hidden)]
pub fn rejected<R: Error + Serialize>(rejection: &R) -> Result<Answer, serde_json::Error> {
    let (code, fields) = variant::code_and_fields(rejection)?;
    Ok(Answer::Rejected {
        code,
        detail: rejection.to_string(),
        fields,
    })
}
