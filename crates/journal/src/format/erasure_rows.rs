//! The rows that track erased streams and a replica's progress in purging them. Added in data format 3.
//!
//! ```text
//! table  key (numbers BE)         value
//! index  shard, type 0 id 0, 5    the stream's erasure, kept for ever
//! index  shard, 5, type 0 id      position and time: erased, and not yet listed by a purge record
//! index  shard, 6, position u64   a purge record
//! meta   "eras", shard            this replica's progress
//! ```
//!
//! The index rows are derived from records. The progress is not, so it survives a rebuild of the index.
//! Values are encoded by `effect_rows::seal`, which uses bincode: never reorder their fields.

use phalanx_actors::format::codec::{self, CodecError, ValueType};
use phalanx_actors::format::erasure::{self, Purge};
use phalanx_actors::format::record::{FLAG_EFFECTS, Record};
use phalanx_actors::hidden::CALL_TYPE;
use phalanx_actors::names::{ShardId, StreamName};
use serde::{Deserialize, Serialize};

use super::effect_rows;
use super::rows::{self, index_prefix};

const KIND_ERASURE: u8 = 5;

const AWAITING: u8 = 5;
const PURGES: u8 = 6;

/// The time of a stream that awaits a purge although a release up to 0.6.0 has listed it, so that one is due at once.
pub(crate) const OVERDUE_US: i64 = 0;

/// A record's role in an erasure.
#[derive(Debug)]
pub(crate) enum Marker {
    Tombstone,
    /// A record whose content was removed. Like a tombstone, it shows that its stream is erased: a lagging
    /// replica sees stubs before the tombstone, and a restored log may lack the tombstone.
    Stub,
    Purge(Purge),
}

impl Marker {
    pub(crate) fn of(record: &Record) -> Option<Self> {
        if erasure::is_tombstone(record) {
            return Some(Self::Tombstone);
        }
        if erasure::is_stub(record) {
            // Skip the hidden streams that store the outcomes of calls. They are redacted together with the calling
            // aggregate, and no purge record lists them.
            return (record.stream.aggregate_type() != CALL_TYPE).then_some(Self::Stub);
        }
        if record.flags & FLAG_EFFECTS == 0 {
            return None;
        }
        erasure::purge(record).map(Self::Purge)
    }
}

/// The index row of an erased stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erasure {
    /// The tombstone's position; `None` if only stubs or a purge record show the erasure.
    pub tombstone: Option<u64>,
    /// The tombstone's time. Without a tombstone, this is the time of the purge record or, failing that, of the first
    /// redacted record.
    pub time_us: i64,
    /// Position number of the newest purge record that lists the stream. Those of releases up to 0.6.0 do not count.
    pub purge: Option<u64>,
}

/// An erased stream. The position and time are those of its tombstone or, if there is none, of its first redacted
/// record. The time is 0 if only an earlier release has purged it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErasedStream {
    pub stream: StreamName,
    pub position: u64,
    pub time_us: i64,
}

/// The position and time of a shard's newest purge record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastPurge {
    pub position: u64,
    /// The record's log index.
    pub(crate) index: u64,
    pub(crate) time_us: i64,
}

/// A purge record, as the index holds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PurgeRow {
    pub(crate) record: LastPurge,
    pub(crate) purge: Purge,
}

impl PurgeRow {
    /// The part for the claims, if there is one, follows the other fields (format 7).
    pub(crate) fn seal(&self) -> Result<Vec<u8>, CodecError> {
        let front = (self.record, &self.purge.streams);
        match &self.purge.claims {
            Some(claims) => effect_rows::seal(&(front, claims)),
            None => effect_rows::seal(&front),
        }
    }

    pub(crate) fn open(bytes: &[u8]) -> Result<Self, CodecError> {
        let payload = codec::open(ValueType::Entry, bytes)?.1;
        let ((record, streams), rest) = codec::take_borrowed(payload)?;
        let claims = (!rest.is_empty()).then(|| codec::from_bytes(rest));
        let claims = claims.transpose()?;
        let purge = Purge { streams, claims };
        Ok(Self { record, purge })
    }
}

/// A replica's progress in purging erased data. `purged` and `redacted` are positions of purge records.
/// Invariant: `purged <= redacted`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProgressRow {
    /// Purges up to this position are complete: no file holds their erased data.
    pub(crate) purged: u64,
    /// Purges up to this position have overwritten the erased data in the log, but database files may still hold the
    /// old values.
    pub(crate) redacted: u64,
    pub(crate) scan: Option<ScanCursor>,
    /// Whether database files may still hold data of a discarded replica. A discard deletes the stored
    /// `ProgressRow` and leaves a `note_key` row. So if no `ProgressRow` is stored, the flag is loaded as `true`
    /// when that note exists. This also works for replicas that older releases discarded.
    pub(crate) has_leftovers: bool,
}

/// The progress of a running scan that redacts erased streams in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScanCursor {
    /// The scan ends with this purge record's entry.
    pub(crate) until: LastPurge,
    /// Index of the first entry that is not scanned yet.
    pub(crate) next: u64,
}

pub(crate) fn erasure_key(shard: ShardId, stream: &StreamName) -> Vec<u8> {
    let mut key = Vec::new();
    index_prefix(&mut key, shard, KIND_ERASURE, stream);
    key
}

fn key_in(shard: ShardId, list: u8, rest: &[u8]) -> Vec<u8> {
    [&rows::shard_start(shard)[..], &[list], rest].concat()
}

pub(crate) fn awaiting_key(shard: ShardId, stream: &StreamName) -> Vec<u8> {
    key_in(shard, AWAITING, stream.as_str().as_bytes())
}

pub(crate) fn parse_awaiting_key(key: &[u8]) -> Option<StreamName> {
    let name = key.get(size_of::<ShardId>() + 1..)?;
    StreamName::from_stored(std::str::from_utf8(name).ok()?)
}

/// Returns the half-open key range of the erased streams that no purge record lists yet. The range starts after the
/// stream `after`.
pub(crate) fn awaiting_range(shard: ShardId, after: Option<&StreamName>) -> (Vec<u8>, Vec<u8>) {
    let mut from = key_in(shard, AWAITING, &[]);
    if let Some(after) = after {
        from = awaiting_key(shard, after);
        from.push(0);
    }
    (from, key_in(shard, AWAITING + 1, &[]))
}

pub(crate) fn purge_key(shard: ShardId, position: u64) -> Vec<u8> {
    key_in(shard, PURGES, &position.to_be_bytes())
}

/// Returns the half-open key range of the purge records with `after < position <= through`.
pub(crate) fn purge_range(shard: ShardId, after: u64, through: u64) -> (Vec<u8>, Vec<u8>) {
    let key_after = |position| [purge_key(shard, position), vec![0]].concat();
    (key_after(after), key_after(through.max(after)))
}

pub(crate) fn progress_key(shard: ShardId) -> [u8; 8] {
    let [a, b, c, d] = shard.to_be_bytes();
    [b'e', b'r', b'a', b's', a, b, c, d]
}
