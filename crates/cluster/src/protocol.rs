//! The wire format of forwarded requests and their responses. Choosing the target and interpreting
//! a response are left to the router.
//!
//! Messages that are too long, corrupt or of another version are rejected with the reason.
//! Invariant: encoding round-trips; strings and bodies are borrowed from the message, so a false
//! length cannot make the decoder allocate.
//!
//! ```text
//! envelope (codec) | request: stream, term, hops, time left, operation | body of the command or transaction
//! envelope (codec) | response: responding node, result
//! ```

mod feed;
pub(crate) mod leader_calls;
mod operation;
mod queries;
mod relay;
mod requests;
mod responses;
mod status;

use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::format::codec::{self, CodecError, ValueType};
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::history::RecordedEvent;
use phalanx_actors::request::{Answer, Failure};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::feed::{
    RecordsRequest, RecordsResponse, ReplicasRequest, ReplicasResponse, StreamRequest,
    read_records, records,
};
pub(crate) use self::operation::{Operation, OperationRef, Reply};
pub use self::queries::{Header, QueryRequest, QueryResponse, query_answer, read_query_answer};
pub(crate) use self::relay::{Relayed, Unanswered};
pub(crate) use self::requests::{decode as decode_operation, encode as encode_operation};
pub use self::status::{WITH_DAMAGE, WITHOUT_SHARDS, node_view, read_node_view};
pub(crate) use self::status::{about_shards, read_about_shards};
pub(crate) use self::status::{pong, read_pong};
use phalanx_net::NodeId;

/// The version of these messages. Changing a struct needs a new version. A new request or response variant does
/// not, provided that it is sent only to nodes whose protocol version has it.
pub const VERSION: u16 = 1;

/// The maximum message size: the largest body that the settings allow, plus room for headers.
pub const MAX_BYTES: usize = 65 * 1024 * 1024;

/// The size limit of a history page; a single larger event is sent alone.
pub const PAGE_BYTES: usize = 1024 * 1024;

/// Why a message could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    /// Longer than [`MAX_BYTES`].
    #[error("the message has {len} bytes; the limit is {MAX_BYTES}")]
    TooLong {
        /// Its length.
        len: usize,
    },
    /// An unsupported version.
    #[error("the message has version {found}; this node speaks version {VERSION}")]
    Version {
        /// The message's version.
        found: u16,
    },
    /// Corrupt or malformed.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The message is intact, but a value is invalid.
    #[error("the message between nodes has an invalid {what}")]
    Impossible {
        /// The name of the invalid value.
        what: &'static str,
    },
}

/// A forwarded request's header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestHeader {
    /// The target stream.
    pub stream: StreamName,
    /// The only term in which a command may take effect.
    pub term: u64,
    /// How many more nodes may relay the request.
    pub hops: u8,
    /// How long the sender will wait.
    pub time_left: Duration,
}

/// An operation's result. A failed command or transaction is always an `Err`, never an `Ok` that holds a `Failed`
/// variant.
pub(crate) type OperationResult = Result<Reply, Failure>;

/// Encodes `node`'s result.
pub(crate) fn encode_result(node: NodeId, result: &OperationResult) -> Result<Bytes, WireError> {
    match result {
        Ok(reply) => responses::encode(node, reply),
        Err(failure) => responses::encode(node, &Reply::Answer(Answer::Failed(failure.clone()))),
    }
}

/// Decodes a response about `stream` into the responding node and its result.
pub(crate) fn decode_result(
    stream: &StreamName,
    message: &[u8],
) -> Result<(NodeId, OperationResult), WireError> {
    Ok(match responses::decode(stream, message)? {
        (node, Reply::Answer(Answer::Failed(failure))) => (node, Err(failure)),
        (node, reply) => (node, Ok(reply)),
    })
}

/// An event's approximate size in a history page, in bytes.
#[must_use]
pub fn history_weight(event: &RecordedEvent) -> usize {
    responses::weight(event)
}

/// Encodes a control-plane message.
///
/// # Errors
/// When the value cannot be represented.
pub fn housekeeping<T: Serialize>(value: &T) -> Result<Bytes, WireError> {
    Ok(codec::seal(ValueType::Housekeeping, VERSION, value)?.into())
}

/// Decodes a control-plane message.
///
/// # Errors
/// See [`WireError`].
pub fn read_housekeeping<T: DeserializeOwned>(message: &[u8]) -> Result<T, WireError> {
    Ok(codec::from_bytes(open(ValueType::Housekeeping, message)?)?)
}

/// Checks the envelope and returns the payload.
fn open(expected: ValueType, message: &[u8]) -> Result<&[u8], WireError> {
    if message.len() > MAX_BYTES {
        return Err(WireError::TooLong { len: message.len() });
    }
    let (found, payload) = codec::open(expected, message)?;
    if found == VERSION {
        Ok(payload)
    } else {
        Err(WireError::Version { found })
    }
}

/// Wraps a payload in the codec's envelope.
fn seal(
    value_type: ValueType,
    capacity: usize,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), CodecError>,
) -> Result<Bytes, WireError> {
    let mut message = codec::draft(value_type, VERSION, capacity, write)?;
    if message.len() > MAX_BYTES {
        return Err(WireError::TooLong { len: message.len() });
    }
    codec::finish(&mut message);
    Ok(message.into())
}

#[cfg(test)]
pub(crate) mod golden;
#[cfg(test)]
mod tests;
