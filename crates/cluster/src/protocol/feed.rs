//! The messages of the event feed: which replicas a node has, and the committed records after a
//! position.
//!
//! ```text
//! envelope (codec) | newest position u64 LE | length u32 LE, sealed record | ...
//! ```

use bytes::{Buf, Bytes};
use phalanx_actors::format::codec::{HEADER_LEN, ValueType};
use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use serde::{Deserialize, Serialize};

use super::{WireError, open, seal};

/// Long-polls a node for changes to its replicas and their commit positions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicasRequest {
    /// The shards to report on. Each comes with the commit position that the caller last saw on the polled node, or
    /// `None` if the caller knows of no replica there.
    pub wanted: Vec<(ShardId, Option<u64>)>,
    /// How long to wait for a change.
    pub wait_ms: u32,
}

/// The node's replicas among the requested shards, with their commit positions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicasResponse {
    /// Each replica's shard and commit position, in the order of the request.
    pub copies: Vec<(ShardId, u64)>,
}

/// Requests the records after a position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordsRequest {
    /// The shard.
    pub shard: ShardId,
    /// The last position that the caller has.
    pub after: u64,
    /// The size limit; a single larger record is sent alone.
    pub max_bytes: u32,
}

/// Requests one aggregate's records. In the [`RecordsResponse`] to this request, `committed` is the position up to
/// which the responder has indexed the shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamRequest {
    /// The shard.
    pub shard: ShardId,
    /// The stored stream name: type, NUL, id.
    pub stream: String,
    /// The first event that is wanted.
    pub from_sequence: u64,
    /// The responder must have indexed the shard up to this position before it reads the records.
    pub until: u64,
}

/// Records of a shard, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordsResponse {
    /// The responder's commit position.
    pub committed: u64,
    /// The records. The first one may begin before the requested position.
    pub records: Vec<Record>,
}

/// Encodes a `RecordsResponse`.
///
/// # Errors
/// When the result would exceed the message size limit.
pub fn records(answer: &RecordsResponse) -> Result<Bytes, WireError> {
    let bytes: usize = answer.records.iter().map(|r| 4 + r.bytes.len()).sum();
    seal(ValueType::Records, 64 + bytes, |out| {
        out.extend_from_slice(&answer.committed.to_le_bytes());
        for record in &answer.records {
            let length = u32::try_from(record.bytes.len()).unwrap_or(u32::MAX);
            out.extend_from_slice(&length.to_le_bytes());
            out.extend_from_slice(&record.bytes);
        }
        Ok(())
    })
}

/// Decodes a `RecordsResponse`. Its records share the memory of `message`.
///
/// # Errors
/// See [`WireError`].
pub fn read_records(message: &Bytes) -> Result<RecordsResponse, WireError> {
    let payload = open(ValueType::Records, message)?;
    let mut rest = message.slice(HEADER_LEN..HEADER_LEN + payload.len());
    let short = WireError::Impossible {
        what: "length of records",
    };
    if rest.len() < 8 {
        return Err(short);
    }
    let committed = rest.get_u64_le();
    let mut records = Vec::new();
    while rest.has_remaining() {
        if rest.len() < 4 {
            return Err(short);
        }
        let length = usize::try_from(rest.get_u32_le()).unwrap_or(usize::MAX);
        if length > rest.len() {
            return Err(short);
        }
        records.push(Record::from_stored(rest.split_to(length))?);
    }
    Ok(RecordsResponse { committed, records })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::golden::Golden;
    use crate::protocol::{housekeeping, read_housekeeping};

    #[test]
    fn stream_requests_keep_their_bytes() {
        let mut golden = Golden::version(11);
        let request = StreamRequest {
            shard: 6,
            stream: "account\0a-1".to_owned(),
            from_sequence: 7,
            until: 70_000,
        };
        let stored = golden.check("stream.ask", &housekeeping(&request).unwrap());
        assert_eq!(
            read_housekeeping::<StreamRequest>(&stored).unwrap(),
            request
        );
        golden.end();
    }
}
