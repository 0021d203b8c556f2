//! Detects whether the rows in a shared database were built from the same event log as this node's.
//!
//! Comparing positions is not enough: a data directory that was emptied or restored from a copy reuses positions for
//! different events. So each commit also stores a fingerprint of the newest record read from each shard. That one
//! record is enough, because two logs that share a record also share all earlier records.
//!
//! Older releases store only the fingerprint of a shard's first record. When they commit, a stored fingerprint of a
//! later record is not updated, but stays valid.

use std::collections::BTreeMap;
use std::time::Duration;

use phalanx_actors::names::ShardId;
use phalanx_actors::projection::ColumnType;
use phalanx_actors::replay::ports::Feed;
use phalanx_base::timeline::record_at;
use tokio::time::Instant;

use super::server::{another_history, first_of};
use crate::state::error::StoreError;
use crate::state::stored::{OffsetMove, RecordMark};
use crate::store::Store;
use crate::store::database::{Connection, answered};
use crate::store::fields::Fields;

/// How long `unconfirmed` waits for log records that this node is still receiving from other members.
const RECORD_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Stores each shard's fingerprint, unless the stored one has the same or a later position. That happens when a rebuild
/// reads old records.
const NOTE_MARKS: &str = "INSERT INTO phalanx_store SELECT * FROM UNNEST($1::TEXT[], $2::TEXT[]) \
     ON CONFLICT (key) DO UPDATE SET value = excluded.value \
     WHERE split_part(phalanx_store.value, ' ', 1)::BIGINT < split_part(excluded.value, ' ', 1)::BIGINT";

/// The part of one shard's log that the stored rows reflect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Source {
    /// The highest position that any build has read.
    pub(crate) end: u64,
    /// The newest stored record fingerprint.
    mark: Option<RecordMark>,
}

/// The part of each shard's log that the stored rows reflect. Shards at offset 0 are omitted.
pub(crate) type Sources = BTreeMap<ShardId, Source>;

fn last_of(shard: ShardId) -> String {
    format!("last {shard}")
}

/// Combines the offsets of all builds with the fingerprints in `phalanx_store`.
pub(crate) fn sources(
    offsets: impl IntoIterator<Item = (ShardId, u64)>,
    notes: &BTreeMap<String, String>,
) -> Sources {
    let mark = |shard| {
        let (position, time_us) = match notes.get(&last_of(shard)) {
            Some(last) => last.split_once(' ')?,
            None => ("1", notes.get(&first_of(shard))?.split(' ').next()?),
        };
        Some(RecordMark {
            position: position.parse().ok()?,
            time_us: time_us.parse().ok()?,
        })
    };
    let mut sources = Sources::new();
    for (shard, offset) in offsets.into_iter().filter(|(_, offset)| *offset > 0) {
        let source = sources.entry(shard).or_insert_with(|| {
            let mark = mark(shard);
            let end = mark.map_or(0, |mark| mark.position);
            Source { end, mark }
        });
        source.end = source.end.max(offset);
    }
    sources
}

/// Compares each shard's stored position and fingerprint with this node's log. Returns the entries that cannot be
/// verified yet.
///
/// # Errors
/// [`StoreError::Foreign`] if the log contradicts a stored fingerprint.
pub(crate) async fn unconfirmed(feed: &dyn Feed, mut left: Sources) -> Result<Sources, StoreError> {
    let deadline = Instant::now() + RECORD_TIMEOUT;
    loop {
        for (shard, source) in std::mem::take(&mut left) {
            if !is_confirmed(feed, shard, source).await? {
                left.insert(shard, source);
            }
        }
        if left.is_empty() || Instant::now() >= deadline {
            return Ok(left);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn is_confirmed(feed: &dyn Feed, shard: ShardId, source: Source) -> Result<bool, StoreError> {
    let committed = feed.committed_position(shard);
    if let Some(mark) = source.mark.filter(|mark| mark.position <= committed) {
        match record_at(feed, shard, mark.position).await? {
            None => return Ok(false),
            Some(record) if RecordMark::of(&record) != mark => return Err(another_history(shard)),
            Some(_) => {}
        }
    }
    Ok(committed >= source.end)
}

impl Store {
    /// Reads, for each shard, how much of the log the stored rows reflect, and that log's fingerprint.
    pub(super) async fn sources(&mut self) -> Result<Sources, StoreError> {
        let text = "SELECT key, value FROM phalanx_store";
        let mut notes = BTreeMap::new();
        for row in self.rows(text, &[], &[ColumnType::Text; 2]).await? {
            let mut fields = Fields::of(row);
            notes.insert(fields.text()?, fields.text()?);
        }
        let text = "SELECT shard, position FROM phalanx_offsets";
        let mut offsets = Vec::new();
        for row in self.rows(text, &[], &[ColumnType::Integer; 2]).await? {
            let mut fields = Fields::of(row);
            offsets.push((fields.number_u32()?, fields.number()?));
        }
        Ok(sources(offsets, &notes))
    }

    /// Stores the fingerprint of each shard's newest record, in the transaction that moves the offsets. No-op for
    /// SQLite.
    pub(crate) async fn note_marks(&mut self, moves: &[OffsetMove]) -> Result<(), StoreError> {
        let Connection::Postgres(connection) = self.connection()? else {
            return Ok(());
        };
        let mut newest: BTreeMap<ShardId, RecordMark> = BTreeMap::new();
        for moved in moves {
            if let Some(mark) = moved.last {
                let known = newest.entry(moved.shard).or_insert(mark);
                *known = mark.max(*known);
            }
        }
        let note = |(shard, mark): (ShardId, RecordMark)| {
            let value = format!("{} {}", mark.position, mark.time_us);
            (last_of(shard), value)
        };
        let (keys, values): (Vec<String>, Vec<String>) = newest.into_iter().map(note).unzip();
        let query = sqlx::query(NOTE_MARKS).bind(keys).bind(values);
        Box::pin(answered(query.execute(connection))).await?;
        Ok(())
    }
}
