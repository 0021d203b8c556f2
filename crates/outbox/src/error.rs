//! Errors of subscription operations.

use phalanx_actors::request::{Failure, FailureKind};
use serde::{Deserialize, Serialize};

#[derive(Debug, thiserror::Error)]
pub enum OutboxError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A leader was unreachable, or failed to write.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl OutboxError {
    /// A transient failure, worth retrying.
    pub(super) fn not_ready(detail: impl Into<String>) -> Self {
        Failure::new(FailureKind::NotReady, detail).into()
    }

    pub(super) fn internal(error: impl std::fmt::Display) -> Self {
        Failure::new(FailureKind::Internal, error.to_string()).into()
    }
}

/// Why a request is refused.
#[derive(Debug, Clone, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    #[error("there is no such subscription; GET /v1/subscriptions lists them")]
    UnknownSubscription,
    #[error("there is no such publication; this node has: {}", listed(.0))]
    UnknownPublication(Vec<String>),
    #[error("there is no such sink; this node's settings define: {}", listed(.0))]
    UnknownSink(Vec<String>),
    #[error("the subscription has no such parked message")]
    UnknownLetter,
    #[error(
        "the subscription already exists with a different publication or sink; delete it first"
    )]
    Exists,
    #[error("a cluster can have at most {0} subscriptions")]
    TooMany(usize),
    #[error("the subscription delivers to a sink; only subscriptions without a sink can be pulled")]
    NotPulled,
    #[error("the parked message is being retried; you can skip it only if that retry fails")]
    Retrying,
    #[error("this token's lease has ended; unacknowledged messages will be delivered again")]
    StaleToken,
    #[error("the log has no position {0}:{1}")]
    UnknownPosition(u32, u64),
    #[error("`refused` lists an event id that is not in this batch; nothing was acknowledged")]
    UnknownRefusedId,
}

fn listed(names: &[String]) -> String {
    match names {
        [] => "none".to_owned(),
        names => names.join(", "),
    }
}
