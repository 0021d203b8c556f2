//! Serves `Follower` requests on a standby's shard leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use phalanx_actors::format::codec::{self, CodecError};
use phalanx_actors::format::phase::Mark;
use phalanx_actors::format::record::Record;
use phalanx_actors::hidden::RETRIES_TYPE;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_cluster::effects::client::unreadable;
use phalanx_cluster::routing::calls::{Bincode, Reply, Replying, ServiceCall, internal};
use phalanx_cluster::routing::{LeaderService, Router};
use phalanx_journal::Journal;
use phalanx_outbox::restore::{Location, Mirror};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::mark::PositionMap;
use crate::rewrite;

/// Maps source positions to locations in a standby shard.
pub(super) type Locations = BTreeMap<u64, Location>;

/// A request from a `Follower` to a standby shard's leader. It is sent as bincode, so never reorder its variants or
/// fields.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Call {
    NewestMark(Reply<Option<Mark>>),
    /// Appends a batch if the newest `Mark` has number `after`. Returns the new mark's position, or `None` if
    /// another writer has appended.
    Append {
        after: u64,
        records: Records,
        content: Vec<u8>,
        reply: Reply<Option<u64>>,
    },
    Subscriptions {
        generation: u64,
        reply: Reply<Mirror>,
    },
    Locate {
        parent: ShardId,
        positions: BTreeSet<u64>,
        reply: Reply<Locations>,
    },
}

impl ServiceCall for Call {
    const SERVICE: &'static str = "standby-copy";
    type Codec = Bincode;
}

/// Encoded, length-prefixed records. They are sent as one byte string, which serde copies in bulk.
#[derive(Debug, Clone)]
pub(super) struct Records(Bytes);

impl Records {
    pub(super) fn join(records: &[Bytes]) -> Self {
        let length: usize = records.iter().map(|it| size_of::<u32>() + it.len()).sum();
        let mut bytes: Vec<u8> = Vec::with_capacity(length);
        for record in records {
            let length = u32::try_from(record.len()).unwrap_or(u32::MAX);
            bytes.extend_from_slice(&length.to_le_bytes());
            bytes.extend_from_slice(record);
        }
        Self(bytes.into())
    }

    pub(super) fn split(&self) -> Result<Vec<Record>, CodecError> {
        let mut rest: &[u8] = &self.0;
        let mut records = Vec::new();
        while !rest.is_empty() {
            let (record, after) = codec::take_sized(rest)?;
            records.push(Record::from_stored(self.0.slice_ref(record))?);
            rest = after;
        }
        Ok(records)
    }
}

impl Serialize for Records {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Records {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_byte_buf(RecordsVisitor)
    }
}

struct RecordsVisitor;

impl de::Visitor<'_> for RecordsVisitor {
    type Value = Records;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a byte string")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Records, E> {
        Ok(Records(Bytes::copy_from_slice(bytes)))
    }

    fn visit_byte_buf<E: de::Error>(self, bytes: Vec<u8>) -> Result<Records, E> {
        Ok(Records(bytes.into()))
    }
}

/// Serves `Follower` calls until the returned service is dropped.
pub(crate) fn serve(router: &Router, journal: Journal) -> Arc<dyn LeaderService> {
    let service: Arc<dyn LeaderService> = Arc::new(Service { journal });
    router.serve_leader_calls(Call::SERVICE, Arc::downgrade(&service));
    service
}

#[derive(Debug)]
struct Service {
    journal: Journal,
}

impl LeaderService for Service {
    fn call(&self, leadership: Leadership, request: Bytes) -> Replying<'_> {
        Box::pin(async move {
            match Call::decode(&request)? {
                Call::NewestMark(reply) => reply.with(Box::pin(leadership.mark(None)).await?),
                Call::Append {
                    after,
                    records,
                    content,
                    reply,
                } => {
                    let records = records.split().map_err(internal)?;
                    reply.with(self.append(&leadership, after, records, content).await?)
                }
                Call::Subscriptions { generation, reply } => {
                    leadership.barrier().await?;
                    let shard = leadership.shard();
                    let read = self
                        .journal
                        .read_blocking(move |it| read_mirror(it, shard, generation));
                    reply.with(read.await?)
                }
                Call::Locate {
                    parent,
                    positions,
                    reply,
                } => reply.with(locate(&leadership, parent, positions).await?),
            }
        })
    }
}

impl Service {
    async fn append(
        &self,
        leadership: &Leadership,
        after: u64,
        mut records: Vec<Record>,
        content: Vec<u8>,
    ) -> Result<Option<u64>, Failure> {
        if records.iter().any(is_retry) {
            // Numbering the retry records reads the journal, so wait until it has indexed the batch with mark
            // number `after`. If a later batch exists, the numbers may be wrong, but the append is then refused.
            leadership.barrier().await?;
            let shard = leadership.shard();
            let numbered = self
                .journal
                .read_blocking(move |it| number_retries(it, shard, records));
            records = numbered.await?;
        }
        let newest = Box::pin(leadership.copy(after, records, content.clone())).await?;
        let own = newest.filter(|mark| mark.number == after + 1 && mark.content == content);
        Ok(own.map(|mark| mark.position))
    }
}

fn is_retry(record: &Record) -> bool {
    record.stream.aggregate_type() == RETRIES_TYPE
}

/// Assigns sequence numbers to the records of retry streams, continuing from each stream's last number in the
/// journal. There are too many retry streams to track their numbers in a `Mark`.
fn number_retries(
    journal: &Journal,
    shard: ShardId,
    mut records: Vec<Record>,
) -> Result<Vec<Record>, Failure> {
    let mut added: BTreeMap<StreamName, u64> = BTreeMap::new();
    for record in records.iter_mut().filter(|it| is_retry(it)) {
        let stream = record.stream.clone();
        // `list_streams` matches ids by prefix. All retry stream ids have the same length, so only this one matches.
        let found = journal.list_streams(shard, RETRIES_TYPE, stream.id(), None, 1);
        let stored = found.map_err(unreadable)?.pop().map_or(0, |(_, last)| last);
        let count = added.entry(stream.clone()).or_default();
        *count += 1;
        *record = rewrite::renamed(record, stream.id(), stored + *count).map_err(internal)?;
    }
    Ok(records)
}

fn read_mirror(journal: &Journal, shard: ShardId, generation: u64) -> Result<Mirror, Failure> {
    let shards = journal.layout().shards();
    let mut mirror = Mirror::read(journal, shard, shards, generation).map_err(internal)?;
    // If the lookup fails, assume that the aggregate is erased. Losing a dead letter's reason is better than keeping
    // erased data.
    let is_erased = |stream: &StreamName| journal.is_erased(shard, stream).unwrap_or(true);
    mirror.redact(&is_erased).map_err(internal)?;
    Ok(mirror)
}

/// Translates positions in the source's log into positions in this standby shard. For each position, a binary search
/// over the marks finds the first batch that reaches it. A position beyond the copied range is looked up in the first
/// batch that reaches the end of that range, so later batches that copy nothing do not change the result.
async fn locate(
    leadership: &Leadership,
    parent: ShardId,
    positions: BTreeSet<u64>,
) -> Result<Locations, Failure> {
    let newest = read_map(leadership, None, parent).await?;
    let mut map = read_map(leadership, Some(1), parent).await?;
    let mut locations = Locations::new();
    for position in positions {
        let wanted = position.min(newest.end);
        if map.end < wanted {
            let mut below = map.number;
            map.clone_from(&newest);
            while below + 1 < map.number {
                let middle = read_map(leadership, Some(below.midpoint(map.number)), parent).await?;
                if middle.end < wanted {
                    below = middle.number;
                } else {
                    map = middle;
                }
            }
        }
        locations.insert(position, map.locate(position));
    }
    Ok(locations)
}

async fn read_map(
    leadership: &Leadership,
    number: Option<u64>,
    parent: ShardId,
) -> Result<PositionMap, Failure> {
    let mark = Box::pin(leadership.mark(number)).await?;
    let mark =
        mark.ok_or_else(|| internal("a progress record is missing from the standby's log"))?;
    PositionMap::of(&mark, parent).map_err(internal)
}
