//! Redacts one chunk of a shard's log.
//!
//! Invariant: a redacted row has the same length as the original, and its records represent the same events. The
//! index therefore stays correct, and a partly redacted log is still valid.

use std::ops::ControlFlow;

use bytes::Bytes;
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::erasure;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{ShardId, StreamName};

use crate::format::disk::{Batch, Disk, DiskError, Scan, Table};
use crate::format::entries::Damage;
use crate::format::erasure_rows::{Marker, ScanCursor};
use crate::format::rows;
use crate::read::erasures::visit_purges;
use crate::read::log::ReadError;
use crate::write::erasure_index::delete_snapshots;
use crate::write::erasures::StreamSet;

#[derive(Debug)]
pub(super) enum ScanError {
    /// The log or the index is unreadable.
    Read(ReadError),
    /// Redaction failed, but the replica is intact.
    Redact(RedactError),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RedactError {
    #[error("failed to redact the record at position {position}: {source}")]
    Codec { position: u64, source: CodecError },
    #[error("the redacted record at position {position} differs in size or identity")]
    LayoutChanged { position: u64 },
    #[error("failed to find the snapshots of {stream}: {source}")]
    Snapshots {
        stream: StreamName,
        source: DiskError,
    },
}

#[derive(Debug, Default)]
pub(super) struct Chunk {
    /// Redacted rows, and the deletion of snapshots.
    pub(super) batch: Batch,
    /// Index of the entry after the chunk.
    pub(super) next: u64,
    pub(super) read_bytes: usize,
}

/// Carries out a shard's purge records between two positions.
#[derive(Debug)]
pub(super) struct Scanner {
    shard: ShardId,
    after: u64,
    listed: StreamSet,
}

impl Scanner {
    /// Creates a scanner for the purge records at `after < position <= through`. They must already be
    /// indexed.
    pub(super) fn new(
        disk: &dyn Disk,
        shard: ShardId,
        after: u64,
        through: u64,
    ) -> Result<Self, ScanError> {
        let mut listed = StreamSet::default();
        let visited = visit_purges(disk, shard, after, through, |purge| {
            for stream in &purge.streams {
                listed.insert(stream, purge.record.position);
            }
            true
        });
        visited.map_err(ScanError::Read)?;
        Ok(Self {
            shard,
            after,
            listed,
        })
    }

    /// Prepares the redaction of whole entries from `cursor` on: about `max_bytes` of them, and at least one.
    /// The caller must write the returned batch.
    pub(super) fn chunk(
        &self,
        disk: &dyn Disk,
        cursor: ScanCursor,
        max_bytes: usize,
    ) -> Result<Chunk, ScanError> {
        let mut chunk = Chunk {
            next: cursor.until.index + 1,
            ..Chunk::default()
        };
        let scan = Scan {
            table: Table::Log,
            from: &rows::log_key(self.shard, cursor.next, 0),
            to: &rows::log_key(self.shard, chunk.next, 0),
            within_stream: false,
        };
        // Collect the rows now and redact them afterwards, because the disk may hold a lock during a scan.
        let mut read = Vec::new();
        let scanned = disk.scan(scan, &mut |key, value| {
            let place = rows::parse_log_key(key);
            if let Some((_, index, 0)) = place
                && chunk.read_bytes >= max_bytes.max(1)
            {
                chunk.next = index;
                return ControlFlow::Break(());
            }
            chunk.read_bytes += value.len();
            read.push((place, Bytes::copy_from_slice(value)));
            ControlFlow::Continue(())
        });
        scanned.map_err(|error| ScanError::Read(ReadError::Disk(error)))?;
        for (place, row) in read {
            let malformed = || damaged(Damage::new("a log key", "wrong length"));
            let (_, index, slot) = place.ok_or_else(malformed)?;
            self.redact_row(disk, &mut chunk.batch, index, slot, &row)?;
        }
        Ok(chunk)
    }

    fn redact_row(
        &self,
        disk: &dyn Disk,
        batch: &mut Batch,
        index: u64,
        slot: u32,
        row: &Bytes,
    ) -> Result<(), ScanError> {
        let damage = |error: CodecError| damaged(Damage::at(index, slot, error));
        let mut rest = match slot {
            0 => rows::open_header(row).map_err(damage)?.1,
            _ => row.clone(),
        };
        let mut parts = vec![row.slice(..row.len() - rest.len())];
        let mut is_changed = false;
        while !rest.is_empty() {
            let (sealed, tail) = rows::split_sealed(&rest).map_err(damage)?;
            let record = Record::from_stored(sealed).map_err(damage)?;
            self.delete_listed_snapshots(disk, batch, &record)
                .map_err(ScanError::Redact)?;
            let redacted = self.redact(&record).map_err(ScanError::Redact)?;
            is_changed |= redacted.is_some();
            parts.push(redacted.unwrap_or(record.bytes));
            rest = tail;
        }
        if is_changed {
            let key = rows::log_key(self.shard, index, slot);
            batch.put(Table::Log, &key, parts.iter().map(|part| &part[..]));
        }
        Ok(())
    }

    /// The record's redacted bytes, or `None` if it has nothing to redact. The result is decoded and compared with
    /// the record's size and identity first, because it will overwrite the original.
    fn redact(&self, record: &Record) -> Result<Option<Bytes>, RedactError> {
        let position = record.first_position;
        let failed = |source: CodecError| RedactError::Codec { position, source };
        // Count a stream as erased only for records before the purge record that lists it. Replicas then get the
        // same bytes, no matter how many purge records each handles in one scan.
        let is_erased = |stream: &StreamName| self.listed.get(stream) > Some(position);
        let Some(redacted) = erasure::redact(record, &is_erased).map_err(failed)? else {
            return Ok(None);
        };
        let redacted = Record::from_stored(redacted.bytes).map_err(failed)?;
        let place = |record: &Record| {
            let events = (record.first_sequence, record.event_count);
            let key = (record.key_hash, record.time_us);
            (events, record.first_position, key, record.bytes.len())
        };
        if redacted.stream != record.stream || place(&redacted) != place(record) {
            return Err(RedactError::LayoutChanged { position });
        }
        Ok(Some(redacted.bytes))
    }

    /// Deletes the snapshots of the streams that a purge record lists. They were already deleted when the
    /// tombstones were indexed, but a crash can undo that deletion while keeping the index rows.
    fn delete_listed_snapshots(
        &self,
        disk: &dyn Disk,
        batch: &mut Batch,
        record: &Record,
    ) -> Result<(), RedactError> {
        if record.first_position > self.after
            && let Some(Marker::Purge(streams)) = Marker::of(record)
        {
            for stream in streams {
                if let Err(source) = delete_snapshots(batch, disk, self.shard, &stream) {
                    return Err(RedactError::Snapshots { stream, source });
                }
            }
        }
        Ok(())
    }
}

fn damaged(damage: Damage) -> ScanError {
    ScanError::Read(ReadError::Damage(damage))
}
