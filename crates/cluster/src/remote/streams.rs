//! Reads one aggregate's records on any node: from the local replica of the shard if there is one,
//! otherwise from a member that has one.
//!
//! Records from other nodes are never passed on to a third node. Invariant: a record is accepted only if it belongs
//! to the requested stream and continues from the previous one. The serving replica first waits until its index has
//! reached the requested position, so no record up to that position can be missing.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{BoxFuture, Journal, Streams};
use phalanx_net::NodeId;
use phalanx_net::rpc::peers::Peers;
use phalanx_net::rpc::transport::{CallKind, Lane};

use super::feed::LocalReplicas;
use crate::protocol::{self, RecordsResponse, StreamRequest};
use crate::remote::error::RemoteError;

const MAX_BATCH_RECORDS: usize = 512;
/// The batch size limit; a single larger record is sent alone.
const MAX_BATCH_BYTES: usize = 512 << 10;
/// How long a replica's index may take to reach a position.
const INDEX_TIMEOUT: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Reads an aggregate's records from a local or remote replica. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ClusterStreams(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    journal: Arc<dyn Journal>,
    copies: Arc<dyn LocalReplicas>,
    peers: Arc<dyn Peers>,
}

impl ClusterStreams {
    /// Reads from this node's replicas through `journal`, and from those of its peers.
    #[must_use]
    pub fn new(
        journal: Arc<dyn Journal>,
        copies: Arc<dyn LocalReplicas>,
        peers: Arc<dyn Peers>,
    ) -> Self {
        Self(Arc::new(Inner {
            journal,
            copies,
            peers,
        }))
    }

    /// Serves a peer's request, from the local replica only.
    pub(crate) fn receive(&self, payload: &[u8]) -> BoxFuture<'static, Result<Bytes, RemoteError>> {
        let inner = Arc::clone(&self.0);
        let request = protocol::read_housekeeping::<StreamRequest>(payload);
        Box::pin(async move {
            let request = request?;
            let records = inner.read_here(&request).await?;
            let committed = inner.journal.indexed_position(request.shard);
            let answer = RecordsResponse { committed, records };
            Ok(protocol::records(&answer)?)
        })
    }
}

impl Streams for ClusterStreams {
    fn read(
        &self,
        shard: ShardId,
        stream: &StreamName,
        from_sequence: u64,
        until: u64,
    ) -> BoxFuture<'_, Result<Vec<Record>, String>> {
        let request = StreamRequest {
            shard,
            stream: stream.as_str().to_owned(),
            from_sequence,
            until,
        };
        Box::pin(async move { self.0.read(&request).await })
    }
}

impl Inner {
    async fn read(&self, request: &StreamRequest) -> Result<Vec<Record>, String> {
        let mut why = Vec::new();
        if self.copies.copy(request.shard).is_voter() {
            match self.read_here(request).await {
                Ok(records) => return Ok(records),
                Err(reason) => why.push(reason.to_string()),
            }
        }
        let (mut members, voters) = (self.peers.peers(), self.copies.voters(request.shard));
        members.sort_by_key(|member| !voters.contains(member));
        for member in members {
            if !self.peers.is_connected(member) {
                continue;
            }
            match self.read_from(member, request).await {
                Ok(records) => return Ok(records),
                Err(reason) => why.push(format!("node {member}: {reason}")),
            }
        }
        let shard = request.shard;
        Err(if why.is_empty() {
            format!("no member with a replica of shard {shard} is reachable")
        } else {
            format!(
                "failed to read shard {shard} from any member: {}",
                why.join("; ")
            )
        })
    }

    async fn read_here(&self, request: &StreamRequest) -> Result<Vec<Record>, RemoteError> {
        let StreamRequest {
            shard,
            from_sequence,
            until,
            ..
        } = *request;
        let stream = stream_of(request)?;
        if !self.copies.copy(shard).serves_others() {
            return Err(RemoteError::NoReplica(shard));
        }
        let indexed = self.journal.wait_indexed(shard, until);
        let indexed = tokio::time::timeout(INDEX_TIMEOUT, indexed).await;
        indexed.map_err(|_| RemoteError::LocalReplicaBehind { shard, until })??;
        let read = self
            .journal
            .fetch_stream(shard, &stream, from_sequence, MAX_BATCH_RECORDS);
        let mut records = read.await?;
        let mut bytes = 0;
        let too_many = records.iter().position(|record| {
            bytes += record.bytes.len();
            bytes > MAX_BATCH_BYTES
        });
        records.truncate(too_many.map_or(records.len(), |kept| kept.max(1)));
        Ok(records)
    }

    async fn read_from(
        &self,
        member: NodeId,
        request: &StreamRequest,
    ) -> Result<Vec<Record>, RemoteError> {
        let payload = protocol::housekeeping(request)?;
        let (lane, kind) = (Lane::Bulk, CallKind::Stream);
        let called = self.peers.call(member, lane, kind, payload, CALL_TIMEOUT);
        let answer = called.await?;
        let answer = protocol::read_records(&answer)?;
        let stream = stream_of(request)?;
        if answer.committed < request.until {
            return Err(RemoteError::PeerBehind {
                committed: answer.committed,
            });
        }
        if is_contiguous(&stream, request.from_sequence, &answer.records) {
            Ok(answer.records)
        } else {
            Err(RemoteError::UnexpectedRecords)
        }
    }
}

fn stream_of(request: &StreamRequest) -> Result<StreamName, RemoteError> {
    StreamName::from_stored(&request.stream).ok_or(RemoteError::InvalidStream)
}

/// Whether the records belong to `stream` and are contiguous from `from_sequence`.
fn is_contiguous(stream: &StreamName, from_sequence: u64, records: &[Record]) -> bool {
    let mut next: Option<u64> = None;
    records.iter().all(|record| {
        let end = record.next_sequence();
        let follows = match next.replace(end) {
            None => record.first_sequence <= from_sequence && end > from_sequence,
            Some(next) => record.first_sequence == next,
        };
        follows && record.stream == *stream
    })
}

#[cfg(test)]
mod tests;
