//! Redacts one chunk of a shard's log.
//!
//! Invariant: a redacted row holds records at the same positions as the original. The index rows of the keys and names
//! that they lose are deleted in the same batch, which passes the write-ahead log. So a partly redacted log is valid.

use std::ops::ControlFlow;

use bytes::Bytes;
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::erasure::claims::{self, ClaimFilter};
use phalanx_actors::format::record::{FLAG_GENERATED_KEY, Record};
use phalanx_actors::format::{effects, erasure};
use phalanx_actors::names::{ShardId, StreamName};

use crate::format::disk::{Batch, Disk, DiskError, Scan, Table};
use crate::format::entries::{Damage, open_run};
use crate::format::erasure_rows::{Marker, ScanCursor};
use crate::format::rows::{self, DedupRow};
use crate::read::erasures::visit_purges;
use crate::read::log::ReadError;
use crate::read::stream::{Located, stream_scan};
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
    #[error("the redacted record at position {position} differs in its place")]
    LayoutChanged { position: u64 },
    #[error("failed to find the index rows or snapshots of {stream}: {source}")]
    Derived {
        stream: StreamName,
        source: DiskError,
    },
}

#[derive(Debug, Default)]
pub(super) struct Chunk {
    /// Redacted rows, and the deletion of index rows and snapshots.
    pub(super) batch: Batch,
    /// Index of the entry after the chunk.
    pub(super) next: u64,
    pub(super) read_bytes: usize,
}

/// A record, and what redaction makes of it if it changes.
struct Scanned {
    before: Record,
    after: Option<Record>,
}

impl Scanned {
    fn left(&self) -> &Record {
        self.after.as_ref().unwrap_or(&self.before)
    }
}

/// Carries out a shard's purge records between two positions.
#[derive(Debug)]
pub(super) struct Scanner {
    shard: ShardId,
    after: u64,
    listed: StreamSet,
    claims: ClaimFilter,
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
        let (mut listed, mut claims) = (StreamSet::default(), ClaimFilter::default());
        let visited = visit_purges(disk, shard, after, through, |row| {
            for stream in &row.purge.streams {
                listed.insert(stream, row.record.position);
            }
            if let Some(purge) = &row.purge.claims {
                claims.add(purge, row.record.position);
            }
            true
        });
        visited.map_err(ScanError::Read)?;
        Ok(Self {
            shard,
            after,
            listed,
            claims,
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
        let (mut entry, mut read) = (Vec::new(), read.into_iter().peekable());
        while let Some((place, row)) = read.next() {
            let malformed = || damaged(Damage::new("a log key", "wrong length"));
            let (_, index, slot) = place.ok_or_else(malformed)?;
            self.redact_row(&mut chunk.batch, index, slot, &row, &mut entry)?;
            if !matches!(read.peek(), Some((Some((_, _, 1..)), _))) {
                let deleted = self.delete_derived(disk, &mut chunk.batch, index, &entry);
                deleted.map_err(ScanError::Redact)?;
                entry.clear();
            }
        }
        Ok(chunk)
    }

    /// Overwrites the row if it changes, and adds its records to `entry`.
    fn redact_row(
        &self,
        batch: &mut Batch,
        index: u64,
        slot: u32,
        row: &Bytes,
        entry: &mut Vec<Scanned>,
    ) -> Result<(), ScanError> {
        let damage = |error: CodecError| damaged(Damage::at(index, slot, error));
        let run = match slot {
            0 => rows::open_header(row).map_err(damage)?.1,
            _ => row.clone(),
        };
        let header = &row[..row.len() - run.len()];
        let (mut records, first) = (Vec::new(), entry.len());
        open_run(index, slot, run, &mut records).map_err(damaged)?;
        for before in records {
            let after = self.redact(&before).map_err(ScanError::Redact)?;
            entry.push(Scanned { before, after });
        }
        let run = &entry[first..];
        if run.iter().any(|it| it.after.is_some()) {
            let records = run.iter().map(|it| &it.left().bytes[..]);
            let key = rows::log_key(self.shard, index, slot);
            batch.put(Table::Log, &key, std::iter::once(header).chain(records));
        }
        Ok(())
    }

    /// What is left of the record, or `None` if it has nothing to redact. The result is compared with the record's
    /// place first, because it will overwrite the original.
    fn redact(&self, record: &Record) -> Result<Option<Record>, RedactError> {
        let position = record.first_position;
        let failed = |source: CodecError| RedactError::Codec { position, source };
        // Count a stream as erased only for records before the purge record that lists it. Replicas then get the
        // same bytes, no matter how many purge records each handles in one scan.
        let is_erased = |stream: &StreamName| self.listed.get(stream) > Some(position);
        let Some(redacted) = erasure::purged(record, &is_erased, &self.claims).map_err(failed)?
        else {
            return Ok(None);
        };
        let place = |it: &Record| (it.first_position, it.event_count, it.time_us);
        let run = |it: &Record| {
            (
                it.stream.clone(),
                it.first_sequence,
                erasure::original_length(it),
            )
        };
        let may_leave_run = claims::is_sparse(&record.stream) || claims::is_void(&redacted);
        if place(&redacted) != place(record) || (!may_leave_run && run(&redacted) != run(record)) {
            return Err(RedactError::LayoutChanged { position });
        }
        Ok(Some(redacted))
    }

    /// Deletes the index rows and snapshots that hold what the records of the entry `index` have lost.
    fn delete_derived(
        &self,
        disk: &dyn Disk,
        batch: &mut Batch,
        index: u64,
        entry: &[Scanned],
    ) -> Result<(), RedactError> {
        for Scanned { before, after } in entry {
            self.delete_listed_snapshots(disk, batch, before)?;
            let Some(after) = after else {
                continue;
            };
            let failed = |source| RedactError::Derived {
                stream: before.stream.clone(),
                source,
            };
            if before.flags & FLAG_GENERATED_KEY == 0 && after.flags & FLAG_GENERATED_KEY != 0 {
                self.delete_key(disk, batch, index, before)
                    .map_err(failed)?;
            }
            if claims::is_void(after) {
                self.delete_name(disk, batch, before, entry)
                    .map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Deletes the row of the record's idempotency key, unless a later entry has used the key again.
    fn delete_key(
        &self,
        disk: &dyn Disk,
        batch: &mut Batch,
        index: u64,
        record: &Record,
    ) -> Result<(), DiskError> {
        let (mut key, home) = (Vec::new(), effects::home_stream(record)?);
        rows::dedup_key(&mut key, self.shard, &home, record.key_hash);
        if let Some(row) = disk.get(Table::Index, &key)?
            && DedupRow::open(&row)?.index == index
        {
            batch.delete(Table::Index, &key);
        }
        Ok(())
    }

    /// Deletes the snapshots of a record that becomes a void, and the row of its run unless the run has a survivor.
    fn delete_name(
        &self,
        disk: &dyn Disk,
        batch: &mut Batch,
        record: &Record,
        entry: &[Scanned],
    ) -> Result<(), DiskError> {
        let stream = &record.stream;
        delete_snapshots(batch, disk, self.shard, stream)?;
        let (mut low, mut high) = (Vec::new(), Vec::new());
        rows::stream_key(&mut low, self.shard, stream, 1);
        rows::stream_key(&mut high, self.shard, stream, record.first_sequence + 1);
        let Some((key, value)) = disk.last(stream_scan(&low, &high))? else {
            return Ok(());
        };
        let run = Located::parse(&key, &value).map_err(DiskError::Corrupt)?;
        let sequences = run.sequence..run.next_sequence();
        let is_in_run =
            |it: &Record| it.stream == *stream && sequences.contains(&it.first_sequence);
        if is_in_run(record) && !entry.iter().map(Scanned::left).any(is_in_run) {
            batch.delete(Table::Index, &key);
        }
        Ok(())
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
            && let Some(Marker::Purge(purge)) = Marker::of(record)
        {
            for stream in purge.streams {
                if let Err(source) = delete_snapshots(batch, disk, self.shard, &stream) {
                    return Err(RedactError::Derived { stream, source });
                }
            }
        }
        Ok(())
    }
}

fn damaged(damage: Damage) -> ScanError {
    ScanError::Read(ReadError::Damage(damage))
}
