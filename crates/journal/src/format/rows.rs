//! The stored keys and values of the four tables, and their order. A value that fails validation is
//! an error.
//!
//! Invariant: these bytes never change; a new format gets a new schema version.
//!
//! ```text
//! table     key                                               value
//! log       shard u32, index u64, slot u32 (all BE)           slot 0: entry header, then a run
//!                                                             slot n: a run whose first record is n
//! index     shard u32 BE, 0                                   Applied: how far this table goes
//! index     shard u32 BE, 0, 1                                Record: the last phase change, if any (format 5)
//! index     shard u32 BE, type 0 id 0, 1, sequence u64 BE     Stream: where the run lies
//! index     shard u32 BE, type 0 id 0, 2, key hash u128 BE    Dedup: where the record lies, expiry
//! snapshot  shard u32 BE, type 0 id                           Snapshot: opaque
//! snapshot  shard u32 BE, type 0 id 0, sequence u64 BE        Snapshot: opaque, a past one
//! meta      "vote", shard u32 BE                              Vote: its number, opaque
//! meta      "purg", shard u32 BE                              Entry: opaque
//! meta      "note", shard u32 BE                              Entry: opaque
//! ```
//!
//! `effect_rows` adds the index rows of pending effects.
//!
//! Records are stored exactly as their actor sealed them. The records of a run (see `run`) are
//! concatenated, each carrying its own length. The entry header shares a row with the first run, so
//! a single-command entry costs one row. A command's two index rows sort close together, which
//! makes the second insert cheap.

use bytes::Bytes;
use phalanx_actors::format::codec::{self, CodecError, HEADER_LEN, ValueType};
use phalanx_actors::names::{ShardId, StreamName};

/// The schema version of all row formats in this file.
const SCHEMA: u16 = 1;

const KIND_APPLIED: u8 = 0;
const KIND_STREAM: u8 = 1;
const KIND_DEDUP: u8 = 2;

/// Bytes before the stream name in a key of the index table.
const INDEX_HEAD: usize = 4;

/// The lowest byte that can begin a type name. Lower bytes are used for shard-level rows.
const FIRST_NAME_BYTE: u8 = b' ';

pub(crate) type LogKey = [u8; 16];

/// The key of a row of the log entry `index`. `slot` is the index of the row's first record within the entry.
pub(crate) fn log_key(shard: ShardId, index: u64, slot: u32) -> LogKey {
    let packed = (u128::from(shard) << 96) | (u128::from(index) << 32) | u128::from(slot);
    packed.to_be_bytes()
}

pub(crate) fn parse_log_key(key: &[u8]) -> Option<(ShardId, u64, u32)> {
    let packed = u128::from_be_bytes(key.try_into().ok()?);
    #[expect(
        clippy::cast_possible_truncation,
        reason = "each cast extracts one field of the key"
    )]
    Some(((packed >> 96) as u32, (packed >> 32) as u64, packed as u32))
}

/// The first possible key of a shard in the index table.
pub(crate) fn shard_start(shard: ShardId) -> [u8; INDEX_HEAD] {
    shard.to_be_bytes()
}

/// A shard's key range in a shard-prefixed table: `from <= key < to`.
pub(crate) fn shard_range(shard: ShardId) -> ([u8; INDEX_HEAD], [u8; INDEX_HEAD]) {
    (shard_start(shard), shard_start(shard.saturating_add(1)))
}

/// A key after all of a stream's rows, and before the next stream's.
pub(crate) fn after_stream(shard: ShardId, stream: &StreamName) -> Vec<u8> {
    let mut key = Vec::new();
    index_prefix(&mut key, shard, u8::MAX, stream);
    key
}

/// The key range of a type's streams whose ids begin with `prefix`: `from <= key < to`.
pub(crate) fn id_prefix_range(
    shard: ShardId,
    aggregate_type: &str,
    prefix: &str,
) -> (Vec<u8>, Vec<u8>) {
    let mut from = shard_start(shard).to_vec();
    from.extend_from_slice(aggregate_type.as_bytes());
    from.push(0);
    from.extend_from_slice(prefix.as_bytes());
    let mut to = from.clone();
    to.push(u8::MAX);
    (from, to)
}

/// The start of a shard's per-stream rows, after its shard-level rows.
pub(crate) fn streams_start(shard: ShardId) -> [u8; INDEX_HEAD + 1] {
    let [a, b, c, d] = shard.to_be_bytes();
    [a, b, c, d, FIRST_NAME_BYTE]
}

/// The stream name in a `StreamRow` key. `None` for the key of any other kind of row, because such a row does not
/// prove that the stream has events.
pub(crate) fn parse_stream_name(key: &[u8]) -> Option<StreamName> {
    let end = stream_prefix_len(key).filter(|end| key.get(*end) == Some(&KIND_STREAM))?;
    let name = key.get(INDEX_HEAD..end.checked_sub(1)?)?;
    StreamName::from_stored(std::str::from_utf8(name).ok()?)
}

/// Key of a shard's `AppliedRow`.
pub(crate) fn applied_key(shard: ShardId) -> [u8; INDEX_HEAD + 1] {
    let [a, b, c, d] = shard.to_be_bytes();
    [a, b, c, d, KIND_APPLIED]
}

/// Key of the record that last changed a shard's phase (serving, sealed or standby). It sorts next to
/// `applied_key`, which startup reads anyway.
pub(crate) fn phase_key(shard: ShardId) -> [u8; INDEX_HEAD + 2] {
    let [a, b, c, d] = shard.to_be_bytes();
    [a, b, c, d, KIND_APPLIED, 1]
}

/// Replaces the contents of `out` with the key prefix of a stream's index rows of the given `kind`.
pub(super) fn index_prefix(out: &mut Vec<u8>, shard: ShardId, kind: u8, stream: &StreamName) {
    out.clear();
    out.extend_from_slice(&shard.to_be_bytes());
    out.extend_from_slice(stream.as_str().as_bytes());
    out.extend_from_slice(&[0, kind]);
}

/// Key of the stream row whose run begins at `sequence`.
pub(crate) fn stream_key(out: &mut Vec<u8>, shard: ShardId, stream: &StreamName, sequence: u64) {
    index_prefix(out, shard, KIND_STREAM, stream);
    out.extend_from_slice(&sequence.to_be_bytes());
}

/// The sequence number in the key of a stream row or a past snapshot.
pub(crate) fn parse_stream_sequence(key: &[u8]) -> Option<u64> {
    key.last_chunk::<8>().map(|tail| u64::from_be_bytes(*tail))
}

/// The index key for an idempotency key's `DedupRow`.
pub(crate) fn dedup_key(out: &mut Vec<u8>, shard: ShardId, stream: &StreamName, key_hash: u128) {
    index_prefix(out, shard, KIND_DEDUP, stream);
    out.extend_from_slice(&key_hash.to_be_bytes());
}

/// Whether a key of the index table belongs to an idempotency key.
pub(crate) fn is_dedup_key(key: &[u8]) -> bool {
    stream_prefix_len(key).and_then(|end| key.get(end)) == Some(&KIND_DEDUP)
}

/// Whether an index key belongs to a `StreamRow`.
pub(crate) fn is_stream_key(key: &[u8]) -> bool {
    stream_prefix_len(key).and_then(|end| key.get(end)) == Some(&KIND_STREAM)
}

/// Whether a key of the index table belongs to a stream.
pub(crate) fn is_of_stream(key: &[u8]) -> bool {
    stream_prefix_len(key).is_some()
}

/// The prefix that a stream's keys share, through the NUL after the id.
pub(crate) fn stream_prefix(key: &[u8]) -> &[u8] {
    let end = stream_prefix_len(key);
    end.and_then(|end| key.get(..end)).unwrap_or(key)
}

fn stream_prefix_len(key: &[u8]) -> Option<usize> {
    if *key.get(INDEX_HEAD)? < FIRST_NAME_BYTE {
        return None;
    }
    let nul_after = |from: usize| {
        let rest = key.get(from..)?;
        let at = rest.iter().position(|byte| *byte == 0)?;
        Some(from + at + 1)
    };
    nul_after(INDEX_HEAD).and_then(nul_after)
}

pub(crate) fn snapshot_key(out: &mut Vec<u8>, shard: ShardId, stream: &StreamName) {
    out.clear();
    out.extend_from_slice(&shard.to_be_bytes());
    out.extend_from_slice(stream.as_str().as_bytes());
}

/// Key of a snapshot of a stream's past state at `sequence`. Release 0.1.0 never reads such a row: it looks
/// snapshots up by their exact `snapshot_key`, which cannot equal this key because no id holds a NUL.
pub(crate) fn past_snapshot_key(
    out: &mut Vec<u8>,
    shard: ShardId,
    stream: &StreamName,
    sequence: u64,
) {
    snapshot_key(out, shard, stream);
    out.push(0);
    out.extend_from_slice(&sequence.to_be_bytes());
}

pub(crate) fn vote_key(shard: ShardId) -> [u8; 8] {
    let [a, b, c, d] = shard.to_be_bytes();
    [b'v', b'o', b't', b'e', a, b, c, d]
}

/// Key of `RetainedState::note`, which survives a replica's discard.
pub(crate) fn note_key(shard: ShardId) -> [u8; 8] {
    let [a, b, c, d] = shard.to_be_bytes();
    [b'n', b'o', b't', b'e', a, b, c, d]
}

/// Key of Raft's last purged log id.
pub(crate) fn purged_key(shard: ShardId) -> [u8; 8] {
    let [a, b, c, d] = shard.to_be_bytes();
    [b'p', b'u', b'r', b'g', a, b, c, d]
}

/// The header before an entry's first record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EntryHeader {
    /// Number of records in the entry; 0 when its payload is in `other`.
    pub(crate) records: u32,
    /// Position number of the last event up to and including this entry.
    pub(crate) last_position: u64,
    /// The raft log id.
    pub(crate) meta: Bytes,
    /// The payload of an entry without records.
    pub(crate) other: Bytes,
}

/// Encodes an entry header: `records u32, last position u64, meta length u32 (LE), meta, other`.
pub(crate) fn seal_header(
    records: u32,
    last_position: u64,
    meta: &[u8],
    other: &[u8],
) -> Result<Vec<u8>, CodecError> {
    let capacity = 16 + meta.len() + other.len();
    let mut out = codec::draft(ValueType::Entry, SCHEMA, capacity, |out| {
        out.extend_from_slice(&records.to_le_bytes());
        out.extend_from_slice(&last_position.to_le_bytes());
        let length = u32::try_from(meta.len()).map_err(|_| CodecError::Short { len: 0 })?;
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(meta);
        out.extend_from_slice(other);
        Ok(())
    })?;
    codec::finish(&mut out);
    Ok(out)
}

/// Splits a row into its first checksummed value and the rest.
pub(crate) fn split_sealed(row: &Bytes) -> Result<(Bytes, Bytes), CodecError> {
    let short = || CodecError::Short { len: row.len() };
    let length = row.get(5..9).and_then(|bytes| bytes.try_into().ok());
    let length = u32::from_le_bytes(length.ok_or_else(short)?);
    let end = usize::try_from(length).ok();
    let end = end.and_then(|length| length.checked_add(HEADER_LEN));
    let end = end.filter(|end| *end <= row.len()).ok_or_else(short)?;
    Ok((row.slice(..end), row.slice(end..)))
}

/// Splits the row of slot 0 into the header and the first run, which may be empty.
pub(crate) fn open_header(row: &Bytes) -> Result<(EntryHeader, Bytes), CodecError> {
    let short = || CodecError::Short { len: row.len() };
    let (sealed, rest_of_row) = split_sealed(row)?;
    let (_, payload) = codec::open(ValueType::Entry, &sealed)?;
    let (records, rest) = payload.split_first_chunk::<4>().ok_or_else(short)?;
    let (last_position, rest) = rest.split_first_chunk::<8>().ok_or_else(short)?;
    let (meta, other) = codec::take_sized(rest)?;
    let header = EntryHeader {
        records: u32::from_le_bytes(*records),
        last_position: u64::from_le_bytes(*last_position),
        meta: row.slice_ref(meta),
        other: row.slice_ref(other),
    };
    Ok((header, rest_of_row))
}

/// The log location of a run: adjacent records of one stream, stored in one row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StreamRow {
    pub(crate) index: u64,
    /// The slot of the log row, which is the index of the row's first record within its entry.
    pub(crate) slot: u32,
    /// Number of adjacent records that are stored together in the log row.
    pub(crate) records: u32,
    /// Number of events in the run.
    pub(crate) event_count: u32,
    /// Position number of the run's first event.
    pub(crate) first_position: u64,
    /// Whether this run is the last one of its log entry.
    pub(crate) ends_entry: bool,
}

impl StreamRow {
    pub(crate) fn seal_into(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let place = (self.index, self.slot, self.records, self.ends_entry);
        let fields = (place, self.event_count, self.first_position);
        codec::seal_into(out, ValueType::Stream, SCHEMA, &fields)
    }

    pub(crate) fn open(bytes: &[u8]) -> Result<Self, CodecError> {
        let (place, event_count, first_position) = codec::unseal(ValueType::Stream, bytes)?;
        let (index, slot, records, ends_entry) = place;
        Ok(Self {
            index,
            slot,
            records,
            event_count,
            first_position,
            ends_entry,
        })
    }
}

/// The location and expiry of an idempotency key's record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DedupRow {
    pub(crate) index: u64,
    /// The slot of the log row that holds the record, as in `log_key`.
    pub(crate) slot: u32,
    /// The record's index among the records of that log row.
    pub(crate) nth: u32,
    /// Microseconds since the Unix epoch; the key is forgotten from then on.
    pub(crate) expires_us: i64,
}

impl DedupRow {
    pub(crate) fn seal_into(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let fields = (self.index, self.slot, self.nth, self.expires_us);
        codec::seal_into(out, ValueType::Dedup, SCHEMA, &fields)
    }

    pub(crate) fn open(bytes: &[u8]) -> Result<Self, CodecError> {
        let (index, slot, nth, expires_us) = codec::unseal(ValueType::Dedup, bytes)?;
        Ok(Self {
            index,
            slot,
            nth,
            expires_us,
        })
    }
}

/// The applied mark: how far a shard is indexed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AppliedRow {
    pub(crate) index: u64,
    /// Position number of the last indexed event.
    pub(crate) position: u64,
    pub(crate) state: Bytes,
}

impl AppliedRow {
    pub(crate) fn seal(&self) -> Result<Vec<u8>, CodecError> {
        seal_numbered(
            ValueType::Applied,
            &[self.index, self.position],
            &self.state,
        )
    }

    pub(crate) fn open(bytes: &Bytes) -> Result<Self, CodecError> {
        let ([index, position], state) = open_numbered(ValueType::Applied, bytes)?;
        Ok(Self {
            index,
            position,
            state,
        })
    }
}

/// A vote, with a counter that each saved vote increments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VoteRow {
    pub(crate) number: u64,
    pub(crate) vote: Bytes,
}

impl VoteRow {
    pub(crate) fn seal(&self) -> Result<Vec<u8>, CodecError> {
        seal_numbered(ValueType::Vote, &[self.number], &self.vote)
    }

    pub(crate) fn open(bytes: &Bytes) -> Result<Self, CodecError> {
        let ([number], vote) = open_numbered(ValueType::Vote, bytes)?;
        Ok(Self { number, vote })
    }
}

/// Encodes an opaque Raft value, for [`purged_key`] or [`note_key`].
pub(crate) fn seal_note(purged: &[u8]) -> Result<Vec<u8>, CodecError> {
    seal_numbered(ValueType::Entry, &[], purged)
}

/// Reads what [`seal_note`] wrote.
pub(crate) fn open_note(bytes: &Bytes) -> Result<Bytes, CodecError> {
    let ([], purged) = open_numbered(ValueType::Entry, bytes)?;
    Ok(purged)
}

pub(crate) fn seal_snapshot(snapshot: &[u8]) -> Result<Vec<u8>, CodecError> {
    seal_numbered(ValueType::Snapshot, &[], snapshot)
}

pub(crate) fn open_snapshot(bytes: &[u8]) -> Result<Vec<u8>, CodecError> {
    let (_, payload) = codec::open(ValueType::Snapshot, bytes)?;
    Ok(payload.to_vec())
}

/// Encodes `numbers (u64 LE each), bytes` with a checksum.
fn seal_numbered(
    value_type: ValueType,
    numbers: &[u64],
    bytes: &[u8],
) -> Result<Vec<u8>, CodecError> {
    let capacity = numbers.len() * 8 + bytes.len();
    let mut out = codec::draft(value_type, SCHEMA, capacity, |out| {
        for number in numbers {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(bytes);
        Ok(())
    })?;
    codec::finish(&mut out);
    Ok(out)
}

/// Reads what [`seal_numbered`] wrote.
fn open_numbered<const N: usize>(
    value_type: ValueType,
    row: &Bytes,
) -> Result<([u64; N], Bytes), CodecError> {
    let (_, mut rest) = codec::open(value_type, row)?;
    let mut numbers = [0; N];
    for number in &mut numbers {
        let short = CodecError::Short { len: row.len() };
        let (head, tail) = rest.split_first_chunk::<8>().ok_or(short)?;
        *number = u64::from_le_bytes(*head);
        rest = tail;
    }
    Ok((numbers, row.slice_ref(rest)))
}
