//! Decodes the record batches of a fetch, and leaves out aborted transactions and transaction markers.
//!
//! rskafka's decoder is not used, because it fails on transaction markers and null header values, and does not limit
//! the size of decompressed data.

use std::collections::BTreeSet;
use std::io::{self, Read};

use bytes::{Buf as _, Bytes};

use super::super::{FETCH_BYTES, Fetched, Message, ReadError};
use super::wire::{invalid, nullable_bytes, take, varint};
use crate::source_state::Fingerprint;

/// The limit for one batch after decompression.
const MAX_BATCH_BYTES: usize = 64 << 20;
const TOO_LARGE: &str = "the batch is larger than 64 MiB when decompressed";
/// Decoding stops once the messages occupy this much memory. The next fetch continues there.
const MAX_DECODED_BYTES: usize = 4 * FETCH_BYTES;
/// A record's headers beyond this number are ignored, since each takes far more space in memory than in a
/// batch.
const MAX_HEADERS: i64 = 1000;

// These are the bits of a batch's attributes.
const CODEC: u16 = 0x07;
const LOG_APPEND_TIME: u16 = 0x08;
const TRANSACTIONAL: u16 = 0x10;
const CONTROL: u16 = 0x20;

/// One partition's part of a fetch response.
#[derive(Debug, Clone, Default)]
pub(super) struct Batches {
    /// The encoded record batches. The first may start before the requested offset, and the last may be cut
    /// short.
    pub(super) bytes: Bytes,
    /// The first offset and the producer of each aborted transaction that overlaps these batches.
    pub(super) aborted: BTreeSet<(u64, i64)>,
    /// The last stable offset, if the broker reported it.
    pub(super) end: Option<u64>,
}

impl Batches {
    /// Returns the committed messages from `offset` on.
    pub(super) fn decode(mut self, offset: u64) -> Result<Fetched, ReadError> {
        let mut decoder = Decoder {
            aborted: self.aborted,
            next: offset,
            ..Decoder::default()
        };
        while decoder.decoded_bytes < MAX_DECODED_BYTES
            && let Ok((base, batch)) = split_batch(&mut self.bytes)
        {
            if let Err(error) = decoder.read_batch(base, batch) {
                // Return the messages before the bad batch first. The next fetch reports the error.
                if decoder.next > offset {
                    break;
                }
                return Err(unreadable(base, &error));
            }
        }
        let Decoder { messages, next, .. } = decoder;
        let end = self.end.unwrap_or(0).max(next);
        Ok(Fetched {
            last: messages.last().map(Message::fingerprint),
            messages,
            next,
            end,
        })
    }

    /// Checks that `read`, a message that was read earlier, has not been replaced by another at its offset.
    /// These batches must have been fetched from that offset.
    pub(super) fn verify(mut self, read: Fingerprint) -> Result<(), ReadError> {
        let offset = read.offset;
        let Ok((base, batch)) = split_batch(&mut self.bytes) else {
            if self.end > Some(offset) {
                return Ok(());
            }
            // An empty response does not prove that the message is lost: a new leader's last stable offset may lag.
            let reason =
                format!("the broker did not return offset {offset}, which was read before");
            return Err(ReadError::Unavailable(reason));
        };
        // Compaction has removed the message's whole batch.
        if base > offset {
            return Ok(());
        }
        let mut decoder = Decoder {
            aborted: self.aborted,
            next: offset,
            ..Decoder::default()
        };
        decoder
            .read_batch(base, batch)
            .map_err(|error| unreadable(base, &error))?;
        if !decoder.is_committed || decoder.messages.iter().any(|it| it.replaces(read)) {
            return Err(ReadError::Diverged { offset });
        }
        Ok(())
    }
}

fn unreadable(base: u64, error: &io::Error) -> ReadError {
    ReadError::Unavailable(format!(
        "the record batch at offset {base} cannot be read: {error}"
    ))
}

/// Returns the next batch and its base offset. It fails if no complete batch is left.
fn split_batch(input: &mut Bytes) -> io::Result<(u64, Bytes)> {
    let (base, length) = (input.try_get_u64()?, input.try_get_i32()?);
    Ok((base, take(input, length.into())?))
}

#[derive(Default)]
struct Decoder {
    /// The aborted transactions that start after the current batch.
    aborted: BTreeSet<(u64, i64)>,
    /// The producers whose current transaction is an aborted one.
    aborting: BTreeSet<i64>,
    /// Whether the current batch is neither a transaction marker nor a part of an aborted transaction.
    is_committed: bool,
    messages: Vec<Message>,
    decoded_bytes: usize,
    next: u64,
}

impl Decoder {
    fn read_batch(&mut self, base: u64, mut batch: Bytes) -> io::Result<()> {
        let _leader_epoch = batch.try_get_i32()?;
        if batch.try_get_u8()? != 2 {
            return Err(invalid(
                "only the format of Kafka 0.11 and later is supported",
            ));
        }
        if batch.try_get_u32()? != crc32c::crc32c(&batch) {
            return Err(invalid("the batch's checksum does not match its contents"));
        }
        let attributes = batch.try_get_u16()?;
        // Compaction removes records but keeps the batch's last offset, so use that instead of the count.
        let end = base.saturating_add(u64::from(batch.try_get_u32()?) + 1);
        let (base_time_ms, max_time_ms) = (batch.try_get_i64()?, batch.try_get_i64()?);
        let producer = batch.try_get_i64()?;
        let (_producer_epoch, _base_sequence) = (batch.try_get_i16()?, batch.try_get_i32()?);
        let count = batch.try_get_i32()?;

        self.is_committed = self.is_committed_data(attributes, producer, end);
        if self.is_committed && count > 0 {
            let mut records = decompress(attributes & CODEC, batch)?;
            for _ in 0..count {
                if self.decoded_bytes >= MAX_DECODED_BYTES {
                    return Ok(());
                }
                let record = nullable_bytes(&mut records)?.unwrap_or_default();
                let record_bytes = record.len() + size_of::<Message>();
                let mut message = read_record(record, base, base_time_ms)?;
                if attributes & LOG_APPEND_TIME != 0 {
                    message.time_ms = max_time_ms;
                }
                if !(base..end).contains(&message.offset) {
                    return Err(invalid("a record's offset lies outside the batch"));
                }
                if message.offset >= self.next {
                    self.decoded_bytes += record_bytes + size_of_val(message.headers.as_slice());
                    self.next = message.offset + 1;
                    self.messages.push(message);
                }
            }
        }
        self.next = self.next.max(end);
        Ok(())
    }

    /// Whether a batch holds committed records, rather than a transaction marker or aborted records. Call this
    /// for every batch in order, because it tracks where transactions start and end.
    fn is_committed_data(&mut self, attributes: u16, producer: i64, end: u64) -> bool {
        while let Some(&(first_offset, owner)) = self.aborted.first()
            && first_offset < end
        {
            self.aborted.pop_first();
            self.aborting.insert(owner);
        }
        if attributes & CONTROL != 0 {
            // A producer has one transaction at a time, and its next marker ends it.
            self.aborting.remove(&producer);
            return false;
        }
        attributes & TRANSACTIONAL == 0 || !self.aborting.contains(&producer)
    }
}

fn read_record(mut record: Bytes, base: u64, base_time_ms: i64) -> io::Result<Message> {
    let _attributes = record.try_get_u8()?;
    let time_ms = base_time_ms.saturating_add(varint(&mut record)?);
    let offset = base.saturating_add_signed(varint(&mut record)?);
    let (key, body) = (nullable_bytes(&mut record)?, nullable_bytes(&mut record)?);
    let mut headers = Vec::new();
    for _ in 0..varint(&mut record)?.min(MAX_HEADERS) {
        let name = nullable_bytes(&mut record)?.unwrap_or_default();
        let name = String::from_utf8_lossy(&name).into_owned();
        headers.push((name, nullable_bytes(&mut record)?));
    }
    Ok(Message {
        offset,
        time_ms,
        key,
        headers,
        body,
    })
}

fn decompress(codec: u16, input: Bytes) -> io::Result<Bytes> {
    let slice: &[u8] = &input;
    match codec {
        0 => Ok(input),
        1 => read_limited(flate2::bufread::MultiGzDecoder::new(slice)),
        2 => decompress_snappy(input),
        3 => read_limited(lz4_flex::frame::FrameDecoder::new(slice)),
        4 => read_limited(zstd::stream::read::Decoder::with_buffer(slice)?),
        _ => Err(invalid("the batch uses an unknown compression codec")),
    }
}

fn read_limited(decoder: impl Read) -> io::Result<Bytes> {
    let mut output = Vec::new();
    let mut limited = decoder.take(MAX_BATCH_BYTES as u64 + 1);
    if limited.read_to_end(&mut output)? > MAX_BATCH_BYTES {
        return Err(invalid(TOO_LARGE));
    }
    Ok(output.into())
}

/// Supports both Snappy framings. librdkafka writes one raw block. The Java client writes a 16-byte header, followed
/// by length-prefixed blocks.
fn decompress_snappy(mut input: Bytes) -> io::Result<Bytes> {
    let is_framed = input.starts_with(b"\x82SNAPPY\0");
    if is_framed {
        take(&mut input, 16)?;
    }
    let mut output: Vec<u8> = Vec::new();
    while !input.is_empty() {
        let length = match is_framed {
            true => i64::from(input.try_get_i32()?),
            false => input.len() as i64,
        };
        let block = take(&mut input, length)?;
        let (start, added) = (output.len(), snap::raw::decompress_len(&block)?);
        if added > MAX_BATCH_BYTES - start {
            return Err(invalid(TOO_LARGE));
        }
        output.resize(start + added, 0);
        snap::raw::Decoder::new().decompress(&block, &mut output[start..])?;
    }
    Ok(output.into())
}
