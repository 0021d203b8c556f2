//! The calls about sources that the leader of shard 0 answers, and their errors.

use phalanx_actors::request::{Failure, FailureKind};
use phalanx_answers::sources::{ParkedMessage, SourceMove, SourceStatus};
use phalanx_cluster::routing::calls::{self, Json, ServiceCall};
use serde::{Deserialize, Serialize};

use super::seek::{SeekRefusal, SeekTarget};

pub(super) type Reply<T> = calls::Reply<Result<T, SourceRefusal>, Json>;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Tells the leader which sources a member has in its settings.
    Announce {
        node: u64,
        sources: Vec<SourceStatus>,
        #[serde(skip)]
        reply: Reply<()>,
    },
    List(#[serde(skip)] Reply<Vec<SourceStatus>>),
    Parked {
        name: String,
        #[serde(skip)]
        reply: Reply<Vec<ParkedMessage>>,
    },
    Act {
        name: String,
        action: Action,
        #[serde(skip)]
        reply: Reply<()>,
    },
    Seek {
        name: String,
        to: SeekTarget,
        #[serde(skip)]
        reply: Reply<Result<Vec<SourceMove>, SeekRefusal>>,
    },
}

impl ServiceCall for Request {
    const SERVICE: &str = "sources";
    type Codec = Json;

    fn is_change(&self) -> bool {
        matches!(self, Self::Act { .. } | Self::Seek { .. })
    }
}

/// What an operator asks of a source. `Retry` and `Skip` take the id of a parked message.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Action {
    Pause,
    Resume { accept_gap: bool },
    Retry(String),
    Skip(String),
}

#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error(transparent)]
    Refused(#[from] SourceRefusal),
    /// The leader or the broker was unavailable.
    #[error(transparent)]
    Failed(#[from] Failure),
}

#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub enum SourceRefusal {
    #[error(
        "the leader of shard 0 has no such source in its settings; GET /v1/sources lists the sources"
    )]
    UnknownSource,
    #[error("the source has no such parked message")]
    UnknownMessage,
    #[error(
        "the source is stopped: {0}. To continue and accept that messages may be lost, resume with `accept_gap=true` (`--accept-gap`)"
    )]
    Stopped(String),
    #[error("the message stays parked: {0}")]
    StaysParked(String),
    #[error(
        "the source is stopped because too many messages are parked; retry or skip some, and it continues by itself"
    )]
    TooManyParked,
}

pub(super) fn not_ready(reason: impl ToString) -> Failure {
    Failure::new(FailureKind::NotReady, reason.to_string())
}
