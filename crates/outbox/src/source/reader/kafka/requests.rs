//! The requests that a consumer makes of a Kafka broker.
//!
//! rskafka implements `Fetch` and `Metadata` only up to version 4, so both are encoded here in version 10. That is the
//! first version in which `Fetch` allows zstd, and in which `Metadata` reports topic ids. `Fetch` goes down to version
//! 4, the first with transactions.

use std::io::{self, Read};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use rskafka::messenger::RequestError;
use rskafka::protocol::api_key::ApiKey;
use rskafka::protocol::api_version::{ApiVersion, ApiVersionRange};
use rskafka::protocol::error::Error as ErrorCode;
use rskafka::protocol::messages::{
    IsolationLevel, ListOffsetsRequest, ListOffsetsRequestPartition, ListOffsetsRequestTopic,
    NORMAL_CONSUMER, ReadVersionedError, ReadVersionedType, RequestBody, WriteVersionedError,
    WriteVersionedType,
};
use rskafka::protocol::primitives::{CompactString, Int16, Int32, Int64, String_};
use rskafka::protocol::traits::{ReadError, WriteType as _};

use super::super::{Bounds, Identity, LONG_POLL};
use super::batches::Batches;
use super::wire::{invalid, skip_compact_string, skip_tagged_fields, take, unsigned_varint};
use crate::sink::kafka::broker::{Broker, BrokerError};

const VERSION: ApiVersion = ApiVersion(Int16(10));
const OLDEST_FETCH: ApiVersion = ApiVersion(Int16(4));
/// In `ListOffsets`, these timestamps stand for the two ends of a partition.
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;
const NO_OFFSET: &str = "the answer lacks a partition's offset";

struct RawResponse(Bytes, ApiVersion);

impl<R: Read> ReadVersionedType<R> for RawResponse {
    fn read_versioned(reader: &mut R, version: ApiVersion) -> Result<Self, ReadVersionedError> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes).map_err(ReadError::IO)?;
        Ok(Self(bytes.into(), version))
    }
}

struct FetchRequest {
    topic: String_,
    partition: u32,
    offset: u64,
    max_bytes: usize,
}

impl RequestBody for FetchRequest {
    type ResponseBody = RawResponse;
    const API_KEY: ApiKey = ApiKey::Fetch;
    const API_VERSION_RANGE: ApiVersionRange = ApiVersionRange::new(OLDEST_FETCH, VERSION);
    const FIRST_TAGGED_FIELD_IN_REQUEST_VERSION: ApiVersion = ApiVersion(Int16(12));
}

impl WriteVersionedType<Vec<u8>> for FetchRequest {
    fn write_versioned(
        &self,
        out: &mut Vec<u8>,
        version: ApiVersion,
    ) -> Result<(), WriteVersionedError> {
        let ApiVersion(Int16(version)) = version;
        out.put_i32(NORMAL_CONSUMER.0); // replica_id
        out.put_i32(LONG_POLL.as_millis() as i32); // max_wait_ms
        out.put_i32(1); // min_bytes
        out.put_i32(self.max_bytes as i32); // max_bytes, which the first batch may exceed
        out.put_i8(1); // isolation_level: read_committed
        if version >= 7 {
            out.put_i32(0); // session_id
            out.put_i32(-1); // session_epoch: no session
        }
        out.put_i32(1); // number of topics
        self.topic.write(out)?;
        out.put_i32(1); // number of partitions
        out.put_u32(self.partition);
        if version >= 9 {
            out.put_i32(-1); // current_leader_epoch
        }
        out.put_u64(self.offset);
        if version >= 5 {
            out.put_i64(-1); // log_start_offset
        }
        out.put_i32(self.max_bytes as i32); // partition_max_bytes
        if version >= 7 {
            out.put_i32(0); // number of forgotten topics
        }
        Ok(())
    }
}

/// Returns `None` if the offset is out of range.
pub(super) async fn fetch(
    broker: &Broker,
    topic: &str,
    partition: u32,
    offset: u64,
    max_bytes: usize,
) -> Result<Option<Batches>, BrokerError> {
    let topic = String_(topic.to_owned());
    let request = FetchRequest {
        topic,
        partition,
        offset,
        max_bytes,
    };
    let RawResponse(response, ApiVersion(Int16(version))) = broker.0.request(request).await?;
    match parse_fetch(response, version)? {
        FetchResponse::Batches(batches) => Ok(Some(batches)),
        FetchResponse::OutOfRange => Ok(None),
        FetchResponse::Throttled(time) => Err(BrokerError::Throttled(time)),
    }
}

#[derive(Debug)]
pub(super) enum FetchResponse {
    Batches(Batches),
    OutOfRange,
    Throttled(Duration),
}

pub(super) fn parse_fetch(mut input: Bytes, version: i16) -> io::Result<FetchResponse> {
    let throttle = Duration::from_millis(input.try_get_u32()?.into());
    if version >= 7 {
        check(ErrorCode::new(input.try_get_i16()?))?;
        let _session_id = input.try_get_i32()?;
    }
    // A client that exceeds its quota gets a response without topics.
    if input.try_get_i32()? == 0 {
        return Ok(FetchResponse::Throttled(throttle));
    }
    let mut batches = Batches::default();
    let name_length = input.try_get_i16()?;
    take(&mut input, name_length.into())?;
    let (_partitions, _partition) = (input.try_get_i32()?, input.try_get_i32()?);
    match ErrorCode::new(input.try_get_i16()?) {
        Some(ErrorCode::OffsetOutOfRange) => return Ok(FetchResponse::OutOfRange),
        code => check(code)?,
    }
    let (_high_watermark, last_stable) = (input.try_get_i64()?, input.try_get_i64()?);
    batches.end = u64::try_from(last_stable).ok();
    if version >= 5 {
        let _log_start = input.try_get_i64()?;
    }
    for _ in 0..input.try_get_i32()? {
        let (producer, first_offset) = (input.try_get_i64()?, input.try_get_u64()?);
        batches.aborted.insert((first_offset, producer));
    }
    let length = input.try_get_i32()?.max(0);
    batches.bytes = take(&mut input, length.into())?;
    Ok(FetchResponse::Batches(batches))
}

struct TopicIdRequest(CompactString);

impl RequestBody for TopicIdRequest {
    type ResponseBody = RawResponse;
    const API_KEY: ApiKey = ApiKey::Metadata;
    const API_VERSION_RANGE: ApiVersionRange = ApiVersionRange::new(VERSION, VERSION);
    const FIRST_TAGGED_FIELD_IN_REQUEST_VERSION: ApiVersion = ApiVersion(Int16(9));
}

impl WriteVersionedType<Vec<u8>> for TopicIdRequest {
    fn write_versioned(&self, out: &mut Vec<u8>, _: ApiVersion) -> Result<(), WriteVersionedError> {
        out.put_u8(2); // number of topics plus one
        out.put_u128(0); // topic_id
        self.0.write(out)?;
        out.put_u8(0); // number of the topic's tagged fields
        out.put_u8(0); // allow_auto_topic_creation
        out.put_u8(0); // include_cluster_authorized_operations
        out.put_u8(0); // include_topic_authorized_operations
        out.put_u8(0); // number of tagged fields
        Ok(())
    }
}

/// Returns `None` if the broker is too old to have topic ids.
pub(super) async fn topic_id(broker: &Broker, topic: &str) -> Result<Identity, BrokerError> {
    let request = TopicIdRequest(CompactString(topic.to_owned()));
    match broker.0.request(request).await {
        Err(RequestError::NoVersionMatch { .. }) => Ok(None),
        response => Ok(parse_topic_id(response?.0)?),
    }
}

pub(super) fn parse_topic_id(mut input: Bytes) -> io::Result<Identity> {
    let _throttle_ms = input.try_get_i32()?;
    for _ in 1..unsigned_varint(&mut input)? {
        let _broker_id = input.try_get_i32()?;
        skip_compact_string(&mut input)?; // host
        let _port = input.try_get_i32()?;
        skip_compact_string(&mut input)?; // rack
        skip_tagged_fields(&mut input)?;
    }
    skip_compact_string(&mut input)?; // cluster_id
    let (_controller, _topics) = (input.try_get_i32()?, unsigned_varint(&mut input)?);
    check(ErrorCode::new(input.try_get_i16()?))?;
    skip_compact_string(&mut input)?; // name
    let id = input.try_get_u128()?;
    Ok((id != 0).then(|| format!("{id:032x}")))
}

/// Returns the bounds of partitions that this broker leads. Each ends at its last stable offset.
pub(super) async fn bounds(
    broker: &Broker,
    topic: &str,
    partitions: &[u32],
) -> Result<Vec<Bounds>, BrokerError> {
    let list = |timestamp, isolation| async move {
        let offsets = list_offsets(broker, topic, partitions, timestamp, isolation).await?;
        let offsets: Option<Vec<u64>> = offsets.into_iter().collect();
        Ok::<_, BrokerError>(offsets.ok_or_else(|| invalid(NO_OFFSET))?)
    };
    let firsts = list(EARLIEST, IsolationLevel::ReadCommitted).await?;
    // Ask for the high watermarks before the ends. Otherwise, a message that arrives between the two requests would
    // look as if a transaction held it back.
    let high_watermarks = list(LATEST, IsolationLevel::ReadUncommitted).await?;
    let ends = list(LATEST, IsolationLevel::ReadCommitted).await?;
    let all = partitions
        .iter()
        .enumerate()
        .map(|(at, &partition)| Bounds {
            partition,
            first: firsts[at],
            end: ends[at],
            high_watermark: high_watermarks[at],
        });
    Ok(all.collect())
}

/// Returns the offset of the first committed message at or after `time_ms`, if there is one.
pub(super) async fn offset_at(
    broker: &Broker,
    topic: &str,
    partition: u32,
    time_ms: i64,
) -> Result<Option<u64>, BrokerError> {
    let isolation = IsolationLevel::ReadCommitted;
    let mut offsets = list_offsets(broker, topic, &[partition], time_ms, isolation).await?;
    Ok(offsets.pop().flatten())
}

/// Returns one offset for each of `partitions`, in the same order. It is `None` if no message is as late as `timestamp`.
async fn list_offsets(
    broker: &Broker,
    topic: &str,
    partitions: &[u32],
    timestamp: i64,
    isolation: IsolationLevel,
) -> Result<Vec<Option<u64>>, BrokerError> {
    let mut wanted = Vec::new();
    for &partition in partitions {
        wanted.push(ListOffsetsRequestPartition {
            partition_index: Int32(partition as i32),
            timestamp: Int64(timestamp),
            max_num_offsets: None,
        });
    }
    let request = ListOffsetsRequest {
        replica_id: NORMAL_CONSUMER,
        isolation_level: Some(isolation),
        topics: vec![ListOffsetsRequestTopic {
            name: String_(topic.to_owned()),
            partitions: wanted,
        }],
    };
    let response = broker.0.request(request).await?;
    let mut offsets = Vec::new();
    for &partition in partitions {
        let mut answers = response.topics.iter().flat_map(|it| &it.partitions);
        let answer = answers.find(|it| it.partition_index.0 == partition as i32);
        let answer = answer.ok_or_else(|| invalid(NO_OFFSET))?;
        check(answer.error_code)?;
        offsets.push(answer.offset.and_then(|it| u64::try_from(it.0).ok()));
    }
    Ok(offsets)
}

fn check(code: Option<ErrorCode>) -> io::Result<()> {
    match code {
        Some(code) => Err(io::Error::other(format!("it answered {code}"))),
        None => Ok(()),
    }
}
