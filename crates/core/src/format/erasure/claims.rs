//! Removes purged aggregates from the hidden streams that keep values unique.
//!
//! A claim is named by the hash of its value. A purge takes single records out of it: each becomes a *void*, which keeps
//! only its position and time. The hash is gone with the claim's last record.
//!
//! Invariant: every event of a claim replaces its whole state. So a claim's state is that of its newest record that is
//! left, and its sequence numbers may have gaps.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use super::{REDACTED_BOOKKEEPING, noted_length, rewrite, short_head};
use crate::api::evolution::schema_of;
use crate::api::names::{Position, StreamName};
use crate::format::codec::CodecError;
use crate::format::effects::{self, BookkeepingEvent};
use crate::format::record::{
    Draft, EncodedEvents, FLAG_GENERATED_KEY, Record, RecordHead, RecordTrailer, RecordView,
};
use crate::format::unique::{self, ClaimChange, UniqueClaim};
use crate::hidden::{Erasure, UNIQUE_TYPE};

/// The stream of all voids. It has no index rows.
const VOID_STREAM: &str = "_effects\0void";

/// Identifies a record by its time and the low half of its key's hash. Unlike a name it tells nothing of the value, and
/// unlike a position it also holds at a standby.
pub type Mark = (i64, u64);

/// The record's [`Mark`].
#[must_use]
#[expect(clippy::cast_possible_truncation, reason = "half of the hash suffices")]
pub fn mark(record: &Record) -> Mark {
    (record.time_us, record.key_hash as u64)
}

/// Whether the stream is the claim of a value.
#[must_use]
pub fn is_claim(stream: &StreamName) -> bool {
    stream
        .hidden_type()
        .is_some_and(|it| it.erasure == Erasure::Claim)
}

/// Whether a purge may take single records out of the stream.
#[must_use]
pub fn is_sparse(stream: &StreamName) -> bool {
    stream
        .hidden_type()
        .is_some_and(|it| it.erasure.leaves_gaps())
}

/// Whether a purge has taken the record out of its stream.
#[must_use]
pub fn is_void(record: &Record) -> bool {
    record.stream.as_str() == VOID_STREAM
}

/// What a purge record removes from its shard's claims. Stored in bincode and JSON: never reorder or rename its fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimPurge {
    /// The aggregates, of any shard, that the claims forget. Their erasure can no longer be undone.
    pub holders: Vec<StreamName>,
    /// The records that become voids.
    pub records: Vec<Mark>,
    /// The positions at which the holders lost their values. They are removed from the `lost_at` of later records.
    pub losses: Vec<Position>,
}

impl ClaimPurge {
    /// Whether it removes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty() && self.losses.is_empty()
    }
}

/// Applies [`ClaimPurge`]s. Each item has the position of its purge record.
#[derive(Debug, Default)]
pub struct ClaimFilter {
    records: HashMap<Mark, u64>,
    losses: HashMap<Position, u64>,
}

impl ClaimFilter {
    /// Adds the purge record at `position`.
    pub fn add(&mut self, purge: &ClaimPurge, position: u64) {
        (self.records).extend(purge.records.iter().map(|it| (*it, position)));
        (self.losses).extend(purge.losses.iter().map(|it| (*it, position)));
    }

    /// Drops the purge records up to `position`.
    pub fn release(&mut self, position: u64) {
        self.records.retain(|_, at| *at > position);
        self.losses.retain(|_, at| *at > position);
    }

    /// Whether it changes no record.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty() && self.losses.is_empty()
    }

    /// What is left of the record, or `None` if it stays as it is.
    ///
    /// # Errors
    /// When the record is damaged.
    pub fn redact(&self, record: &Record) -> Result<Option<Record>, CodecError> {
        if self.is_empty() || !record.stream.is_hidden() {
            return Ok(None);
        }
        if self.records.contains_key(&mark(record)) && is_sparse(&effects::home_stream(record)?) {
            return void(record).map(Some);
        }
        if record.stream.aggregate_type() != UNIQUE_TYPE || self.losses.is_empty() {
            return Ok(None);
        }
        let ClaimChange::Listed {
            holders,
            mut lost_at,
        } = unique::change_of(record)?;
        let count = lost_at.len();
        // Change only records before the purge record, so that replicas agree however they group their scans.
        lost_at.retain(|&(shard, number)| {
            self.losses.get(&Position { shard, number }) < Some(&record.first_position)
        });
        if lost_at.len() == count {
            return Ok(None);
        }
        let view = RecordView::open(&record.bytes)?;
        let head = RecordHead {
            fingerprint: [0; 16],
            flags: FLAG_GENERATED_KEY,
            ..view.head
        };
        let (schema, events) = (
            schema_of::<UniqueClaim>(),
            [ClaimChange::Listed { holders, lost_at }],
        );
        let draft = Draft::of::<UniqueClaim>(&head, schema, &events, RecordTrailer::default())?;
        Record::from_stored(draft.finish(record.first_position)).map(Some)
    }
}

fn void(record: &Record) -> Result<Record, CodecError> {
    let view = RecordView::open(&record.bytes)?;
    let mut head = RecordHead {
        flags: FLAG_GENERATED_KEY,
        ..short_head(record, &view, false)
    };
    // A receipt's own stream is named by a hash of its target. A standby or a restore moves it into a stream with other
    // receipts, where it stays, because the log stores neighbours of one stream in one row.
    let is_hash = |id: &str| id.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_sparse(&record.stream) || is_hash(record.stream.id()) {
        (head.stream, head.first_sequence) = (VOID_STREAM, 1);
        // It joins no row, so it needs no length. That would differ between replicas, if one had dropped a loss first.
        head.fingerprint = noted_length(1);
    }
    let events = vec![BookkeepingEvent::Recorded {}; record.event_count as usize];
    let events = EncodedEvents::unchecked(REDACTED_BOOKKEEPING, &events)?;
    rewrite(record, &head, None, &events, &[])
}
