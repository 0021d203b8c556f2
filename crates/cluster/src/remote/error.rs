//! The error of a read that one node serves for another.

use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::JournalError;
use phalanx_net::rpc::transport::CallError;

use crate::protocol::WireError;

/// Why a remote read failed, on either side of the call. If the serving node fails, the caller receives only the
/// error's message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RemoteError {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("this node has no replica of shard {0}")]
    NoReplica(ShardId),
    #[error("the local replica of shard {shard} has not reached position {until}")]
    LocalReplicaBehind { shard: ShardId, until: u64 },
    #[error("the peer's replica ends at position {committed}")]
    PeerBehind { committed: u64 },
    #[error("the peer has committed up to {committed} but did not return the next records")]
    MissingRecords { committed: u64 },
    #[error("the peer returned records that were not asked for")]
    UnexpectedRecords,
    #[error("invalid stream name")]
    InvalidStream,
    #[error("this node is not serving HTTP")]
    NotServing,
    /// The reason that the query handler gave.
    #[error("{0}")]
    Query(String),
    #[error("the response has {len} bytes; transport.max_message_bytes allows {max} between nodes")]
    TooLong { len: usize, max: usize },
}
