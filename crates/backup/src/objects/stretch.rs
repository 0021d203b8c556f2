//! The stored form of segments and packs.
//!
//! Each segment stores its predecessor's checksum. A pack or purged segment keeps the checksums at both ends of the
//! range that it replaces, so the chain stays valid although the bytes differ.

use bytes::{Buf as _, Bytes};
use phalanx_actors::format::codec::HEADER_LEN;
use phalanx_actors::format::record::Record;
use phalanx_base::util::blocking;
use xxhash_rust::xxh3::xxh3_64;

use super::compression::{self, compress};
use super::{COMPRESSED_FORMAT, Object, ShardFolder};
use crate::error::BackupError;

const SEGMENT_MAGIC: &[u8] = b"PHXSEG1\n";
const PURGED_MAGIC: &[u8] = b"PHXSEG2\n";
const PACK_MAGIC: &[u8] = b"PHXPAK1\n";
const SEGMENT_HEADER_LEN: usize = SEGMENT_MAGIC.len() + 8 + 4 + 8;
const PACK_HEADER_LEN: usize = SEGMENT_HEADER_LEN + 8;
const NO_SEGMENT: &str = "the object is not a segment";
const UNREADABLE: &str = "a record cannot be read";
const MISPLACED: &str = "the log positions in the object do not match its name";

/// A decoded segment or pack: one or more consecutive records of a shard.
#[derive(Debug)]
pub(crate) struct Segment {
    /// The object's name in the store.
    pub(crate) name: String,
    pub(crate) records: Vec<Record>,
    /// This object's link in the checksum chain. The next segment stores it as `previous`.
    pub(crate) checksum: u64,
    /// The checksum of the segment before it; 0 for the first.
    pub(crate) previous: u64,
}

impl Segment {
    /// The size of its records, uncompressed.
    pub(crate) fn bytes(&self) -> u64 {
        self.records.iter().map(|it| it.bytes.len() as u64).sum()
    }
}

/// A range of a shard's positions, and the checksums that join it to its neighbours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) previous: u64,
    pub(crate) checksum: u64,
}

/// A segment or pack with undecoded records, which suffices for merging.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RawSegment {
    pub(crate) span: Span,
    pub(crate) records: Bytes,
}

impl ShardFolder {
    /// Encodes `records` as a segment that follows the one with the checksum `previous`. Returns the bytes to store,
    /// and the new segment's checksum.
    pub(crate) fn seal(&self, previous: u64, records: &[Record]) -> (Vec<u8>, u64) {
        let (plain, checksum) = self.seal_plain(previous, records);
        (compress(plain), checksum)
    }

    /// Like [`Self::seal`], without compression. Backups of formats 1 and 2 hold segments in this form.
    pub(crate) fn seal_plain(&self, previous: u64, records: &[Record]) -> (Vec<u8>, u64) {
        let records = records.iter().map(|record| &record.bytes);
        self.encode(SEGMENT_MAGIC, &[previous], records)
    }

    /// Writes a pack unless it exists, and verifies it by reading it back. The objects that the pack replaces may be
    /// deleted only after this has succeeded.
    pub(crate) async fn write_pack(&self, raw_segment: &RawSegment) -> Result<Object, BackupError> {
        let RawSegment { span, records } = raw_segment;
        let links = [span.previous, span.checksum];
        let (plain, _) = self.encode(PACK_MAGIC, &links, std::iter::once(records));
        let bytes = blocking::run(move || compress(plain)).await;
        let pack = Object {
            first: span.first,
            last: Some(span.last),
            size: bytes.len() as u64,
        };
        self.raise_format(COMPRESSED_FORMAT).await?;
        self.store.create(&self.object_name(pack), bytes).await?;
        if self.raw_segment(pack).await? != *raw_segment {
            return Err(self.damaged(
                pack,
                "the pack's content differs from the objects that were merged into it",
            ));
        }
        Ok(pack)
    }

    /// Overwrites an object with its redacted content.
    pub(crate) async fn replace(
        &self,
        object: Object,
        content: Segment,
    ) -> Result<(), BackupError> {
        let folder = self.clone();
        let sealed = blocking::run(move || folder.reseal(object, &content)).await;
        let bytes = sealed.map_err(|reason| self.damaged(object, reason))?;
        self.store.replace(&self.object_name(object), bytes).await
    }

    /// Encodes an object's redacted content, keeping its links in the checksum chain. The result will overwrite the
    /// only copy, so this also checks that it decodes to the same records.
    fn reseal(&self, object: Object, content: &Segment) -> Result<Vec<u8>, &'static str> {
        let magic = object.last.map_or(PURGED_MAGIC, |_| PACK_MAGIC);
        let records = content.records.iter().map(|record| &record.bytes);
        let (plain, _) = self.encode(magic, &[content.previous, content.checksum], records);
        let bytes = compress(plain);
        let read = self.open(object, Bytes::copy_from_slice(&bytes))?;
        if decode(read.span.first, read.records)? != content.records {
            return Err(
                "the object did not read back correctly after erased data was removed from it",
            );
        }
        Ok(bytes)
    }

    /// Reads and checks an object, and decodes its records.
    pub(crate) async fn read(&self, object: Object) -> Result<Segment, BackupError> {
        let RawSegment { span, records } = self.raw_segment(object).await?;
        Ok(Segment {
            name: self.object_name(object),
            records: decode(span.first, records).map_err(|why| self.damaged(object, why))?,
            checksum: span.checksum,
            previous: span.previous,
        })
    }

    /// Reads and checks an object.
    pub(crate) async fn raw_segment(&self, object: Object) -> Result<RawSegment, BackupError> {
        let name = self.object_name(object);
        let Some(bytes) = self.store.get(&name).await? else {
            let object = self.store.locate(&name);
            return Err(BackupError::Missing { object });
        };
        let folder = self.clone();
        let opened = blocking::run(move || folder.open(object, bytes)).await;
        opened.map_err(|reason| self.damaged(object, reason))
    }

    /// The error for a broken checksum chain.
    pub(crate) fn out_of_chain(&self, object: Object) -> BackupError {
        self.damaged(
            object,
            "the object does not continue the previous segment's checksum chain",
        )
    }

    fn damaged(&self, object: Object, reason: &str) -> BackupError {
        BackupError::Damaged {
            object: self.store.locate(&self.object_name(object)),
            reason: reason.to_owned(),
        }
    }

    fn encode<'a>(
        &self,
        magic: &[u8],
        links: &[u64],
        records: impl Iterator<Item = &'a Bytes> + Clone,
    ) -> (Vec<u8>, u64) {
        let length: usize = records.clone().map(Bytes::len).sum();
        let mut bytes = Vec::with_capacity(PACK_HEADER_LEN + length + 8);
        bytes.extend_from_slice(magic);
        bytes.extend_from_slice(&self.timeline.to_le_bytes());
        bytes.extend_from_slice(&self.shard.to_le_bytes());
        bytes.extend(links.iter().flat_map(|link| link.to_le_bytes()));
        for record in records {
            bytes.extend_from_slice(record);
        }
        let checksum = xxh3_64(&bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        (bytes, checksum)
    }

    fn open(&self, object: Object, stored: Bytes) -> Result<RawSegment, &'static str> {
        let mut bytes = compression::expand(stored)?;
        let (magic, header_len, other) = match object.last {
            Some(_) => (PACK_MAGIC, PACK_HEADER_LEN, "the object is not a pack"),
            None if bytes.starts_with(PURGED_MAGIC) => (PURGED_MAGIC, PACK_HEADER_LEN, NO_SEGMENT),
            None => (SEGMENT_MAGIC, SEGMENT_HEADER_LEN, NO_SEGMENT),
        };
        if bytes.len() <= header_len + 8 || !bytes.starts_with(magic) {
            return Err(other);
        }
        let own_checksum = bytes.split_off(bytes.len() - 8).get_u64_le();
        if own_checksum != xxh3_64(&bytes) {
            return Err("checksum mismatch");
        }
        bytes.advance(magic.len());
        if (bytes.get_u64_le(), bytes.get_u32_le()) != (self.timeline, self.shard) {
            return Err("the object belongs to another timeline or shard");
        }
        let previous = bytes.get_u64_le();
        let checksum = if magic == SEGMENT_MAGIC {
            own_checksum
        } else {
            bytes.get_u64_le()
        };
        let (first, last) = positions(&bytes).ok_or(UNREADABLE)?;
        if first != object.first || object.last.is_some_and(|named| named != last) {
            return Err(MISPLACED);
        }
        let span = Span {
            first,
            last,
            previous,
            checksum,
        };
        Ok(RawSegment {
            span,
            records: bytes,
        })
    }
}

/// The first and last position in `records`. Decodes only those two records.
fn positions(records: &Bytes) -> Option<(u64, u64)> {
    let first = 0..record_len(records)?;
    let mut last = first.clone();
    while last.end < records.len() {
        last = last.end..last.end + record_len(records.get(last.end..)?)?;
    }
    let [first, last] = [first, last].map(|range| Record::from_stored(records.slice(range)).ok());
    Some((first?.first_position, last?.last_position()))
}

fn decode(first: u64, mut bytes: Bytes) -> Result<Vec<Record>, &'static str> {
    let (mut records, mut next) = (Vec::new(), first);
    while !bytes.is_empty() {
        let length = record_len(&bytes).ok_or(UNREADABLE)?;
        let record = Record::from_stored(bytes.split_to(length)).map_err(|_| UNREADABLE)?;
        if record.first_position != next {
            return Err(MISPLACED);
        }
        next = record.last_position() + 1;
        records.push(record);
    }
    Ok(records)
}

/// The length of the first record in `bytes`, or `None` if that record is truncated.
fn record_len(bytes: &[u8]) -> Option<usize> {
    // The record's envelope holds the payload length.
    let payload = u32::from_le_bytes(*bytes.get(5..)?.first_chunk()?);
    let length = HEADER_LEN + usize::try_from(payload).ok()?;
    (length <= bytes.len()).then_some(length)
}
