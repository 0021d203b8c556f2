//! Reads one aggregate's stream, idempotency keys and snapshot, without reading other streams'
//! records.
//!
//! Invariants: sequence numbers are contiguous (a gap is an error), each record matches its index
//! row, and a read uses bounded memory however large the records are.

use std::ops::ControlFlow;

use bytes::Bytes;
use jiff::Timestamp;
use phalanx_actors::format::effects;
use phalanx_actors::format::erasure::{self, claims};
use phalanx_actors::format::record::{Record, RecordView, hash_key};
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{Clock as _, JournalError, STREAM_READ_BYTES};

use crate::format::disk::{DiskError, Scan, Table};
use crate::format::entries::Damage;
use crate::format::rows::{self, DedupRow, LogKey, StreamRow};
use crate::write::shard::Shard;
use crate::write::shared::Shared;

/// Rows per multi-get: enough to amortize the call, few enough to bound memory.
const LOOKUP_BATCH_ROWS: usize = 16;
/// The minimum number of adjacent rows for which a scan is faster than point lookups.
const MIN_SCAN_ROWS: usize = 4;

/// A row of the stream index, with the sequence number parsed from its key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Located {
    pub(crate) sequence: u64,
    pub(crate) row: StreamRow,
}

impl Located {
    pub(crate) fn parse(key: &[u8], value: &[u8]) -> Result<Self, String> {
        let sequence = rows::parse_stream_sequence(key).ok_or("the key is too short")?;
        let row = StreamRow::open(value).map_err(|error| error.to_string())?;
        Ok(Self { sequence, row })
    }

    pub(crate) fn next_sequence(&self) -> u64 {
        self.sequence
            .saturating_add(u64::from(self.row.event_count))
    }

    /// Whether the log row that `next` points to directly follows the one that `self` points to.
    fn adjoins(&self, next: &Self) -> bool {
        let (row, next) = (self.row, next.row);
        if next.index == row.index {
            next.slot == row.slot.saturating_add(row.records)
        } else {
            row.ends_entry && next.slot == 0 && row.index.checked_add(1) == Some(next.index)
        }
    }

    fn log_key(&self, shard: &Shard) -> LogKey {
        rows::log_key(shard.id, self.row.index, self.row.slot)
    }

    fn log_row(&self) -> String {
        format!("log row {}.{}", self.row.index, self.row.slot)
    }
}

impl Shared {
    /// See [`phalanx_actors::replay::ports::Journal::read_stream`].
    pub(crate) fn read_stream(
        &self,
        shard: ShardId,
        stream: &StreamName,
        from_sequence: u64,
        limit: usize,
    ) -> Result<Vec<Record>, JournalError> {
        self.read_records(self.readable(shard)?, stream, from_sequence, limit)
    }

    /// Reads a stream, reporting any damage to `shard`. Erased records are returned as stubs.
    pub(super) fn read_records(
        &self,
        shard: &Shard,
        stream: &StreamName,
        from_sequence: u64,
        limit: usize,
    ) -> Result<Vec<Record>, JournalError> {
        if claims::is_claim(stream) {
            let newest = self.newest_of_claim(shard, stream)?;
            return Ok(Vec::from_iter(
                newest.filter(|it| it.first_sequence >= from_sequence),
            ));
        }
        if claims::is_sparse(stream) {
            return self.read_sparse(shard, stream, from_sequence, limit);
        }
        self.hiding(shard.id, || {
            self.read_stored(shard, stream, from_sequence, limit)
        })
    }

    fn read_stored(
        &self,
        shard: &Shard,
        stream: &StreamName,
        from_sequence: u64,
        limit: usize,
    ) -> Result<Vec<Record>, JournalError> {
        let located = self.locate(shard, stream, from_sequence.max(1), limit)?;
        let mut rest = &located[..];
        let mut records: Vec<Record> = Vec::new();
        let mut bytes = 0;
        while !rest.is_empty() && bytes < STREAM_READ_BYTES {
            let rows = self.fetch(shard, rest, STREAM_READ_BYTES - bytes)?;
            let (fetched, tail) = rest.split_at(rows.len());
            let begun = records.len();
            for (located, row) in fetched.iter().zip(rows) {
                let run = run_bytes(shard, located, row)?;
                open_run(shard, stream, located, run, &mut records)?;
            }
            // The first log row may include records before `from_sequence`.
            let before = |record: &Record| record.next_sequence() <= from_sequence;
            let skip = records.iter().take_while(|record| before(record)).count();
            records.drain(..skip);
            let new = records.iter().skip(begun.saturating_sub(skip));
            bytes += new.map(|record| record.bytes.len()).sum::<usize>();
            rest = tail;
        }
        // A log row can hold several records, so more than `limit` may have been read.
        records.truncate(limit);
        Ok(records)
    }

    /// Finds enough index rows to cover `limit` records, starting at sequence number `from`.
    fn locate(
        &self,
        shard: &Shard,
        stream: &StreamName,
        from: u64,
        limit: usize,
    ) -> Result<Vec<Located>, JournalError> {
        let what = || format!("the index of {stream}");
        let (mut low, mut high) = (Vec::new(), Vec::new());
        rows::stream_key(&mut high, shard.id, stream, u64::MAX);
        let mut start = 1;
        if from > 1 {
            rows::stream_key(&mut low, shard.id, stream, 1);
            let mut upper = Vec::new();
            rows::stream_key(&mut upper, shard.id, stream, from.saturating_add(1));
            let scan = stream_scan(&low, &upper);
            let last = self
                .disk
                .last(scan)
                .map_err(|e| shard.read_failed(what(), e))?;
            // Without a row at or before `from`, scan from 1. The stream is then either empty, or lacks its
            // first rows, which that scan reports as damage.
            if let Some((key, value)) = last {
                let row = Located::parse(&key, &value).map_err(|e| shard.corrupt(what(), e))?;
                let covers = row.next_sequence() > from;
                start = if covers {
                    row.sequence
                } else {
                    row.next_sequence()
                };
            }
        }
        rows::stream_key(&mut low, shard.id, stream, start);
        let mut located: Vec<Located> = Vec::new();
        let mut next = start;
        let mut found = 0;
        let mut problem = None;
        let scanned = self.disk.scan(stream_scan(&low, &high), &mut |key, value| {
            if found >= limit {
                return ControlFlow::Break(());
            }
            match Located::parse(key, value) {
                Ok(row) if row.sequence == next && row.row.event_count > 0 => {
                    next = row.next_sequence();
                    // The first row may include records before `from`, so count only one of its records.
                    let counted = if located.is_empty() {
                        1
                    } else {
                        row.row.records
                    };
                    found += usize::try_from(counted).unwrap_or(usize::MAX);
                    located.push(row);
                    ControlFlow::Continue(())
                }
                Ok(row) => {
                    problem = Some(format!("event {next} is missing, found {}", row.sequence));
                    ControlFlow::Break(())
                }
                Err(error) => {
                    problem = Some(error);
                    ControlFlow::Break(())
                }
            }
        });
        scanned.map_err(|error| shard.read_failed(what(), error))?;
        match problem {
            Some(problem) => Err(shard.corrupt(what(), problem)),
            None => Ok(located),
        }
    }

    /// Reads the log rows for a non-empty prefix of `located`. Adjacent rows are read with a scan that stops
    /// after `max_bytes`, and scattered rows are looked up by key.
    fn fetch(
        &self,
        shard: &Shard,
        located: &[Located],
        max_bytes: usize,
    ) -> Result<Vec<Option<Bytes>>, JournalError> {
        let mut scattered = 0;
        for group in located.chunk_by(Located::adjoins) {
            if group.len() >= MIN_SCAN_ROWS {
                if scattered == 0 {
                    return self.scan_adjacent(shard, group, max_bytes);
                }
                break;
            }
            scattered += group.len();
            if scattered >= LOOKUP_BATCH_ROWS {
                break;
            }
        }
        let rows = located.iter().take(scattered);
        let keys: Vec<LogKey> = rows.map(|row| row.log_key(shard)).collect();
        let found = self.disk.get_log_rows(&keys);
        found.map_err(|error| shard.read_failed("the log", error))
    }

    /// Scans a group of adjacent log rows; see [`Shared::fetch`].
    fn scan_adjacent(
        &self,
        shard: &Shard,
        group: &[Located],
        max_bytes: usize,
    ) -> Result<Vec<Option<Bytes>>, JournalError> {
        let mut fetched = Vec::with_capacity(group.len());
        let (Some(first), Some(last)) = (group.first(), group.last()) else {
            return Ok(fetched);
        };
        let end = rows::log_key(shard.id, last.row.index, last.row.slot.saturating_add(1));
        let scan = Scan {
            table: Table::Log,
            from: &first.log_key(shard),
            to: &end,
            within_stream: false,
        };
        let mut expected = group.iter();
        let mut bytes = 0;
        let mut is_cut = false;
        self.disk
            .scan(scan, &mut |found, value| match expected.next() {
                Some(row) if found == row.log_key(shard) => {
                    fetched.push(Some(Bytes::copy_from_slice(value)));
                    bytes += value.len();
                    is_cut = bytes >= max_bytes;
                    match is_cut {
                        true => ControlFlow::Break(()),
                        false => ControlFlow::Continue(()),
                    }
                }
                missing => {
                    fetched.extend(missing.map(|_| None));
                    ControlFlow::Break(())
                }
            })
            .map_err(|error| shard.read_failed("the log", error))?;
        if !is_cut {
            fetched.extend(expected.map(|_| None));
        }
        Ok(fetched)
    }

    /// See [`phalanx_actors::replay::ports::Journal::find_key`].
    pub(crate) fn find_key(
        &self,
        shard: ShardId,
        stream: &StreamName,
        key_hash: u128,
        now: Timestamp,
    ) -> Result<Option<Record>, JournalError> {
        let find = || self.find_stored(shard, stream, key_hash, now);
        Ok(self.hiding(shard, || find().map(Vec::from_iter))?.pop())
    }

    fn find_stored(
        &self,
        shard: ShardId,
        stream: &StreamName,
        key_hash: u128,
        now: Timestamp,
    ) -> Result<Option<Record>, JournalError> {
        let shard = self.readable(shard)?;
        let what = || format!("an idempotency key of {stream}");
        let mut key = Vec::new();
        rows::dedup_key(&mut key, shard.id, stream, key_hash);
        let value = self.disk.get(Table::Index, &key);
        let Some(value) = value.map_err(|error| shard.read_failed(what(), error))? else {
            return Ok(None);
        };
        let row = DedupRow::open(&value).map_err(|error| shard.corrupt(what(), error))?;
        if row.expires_us <= now.min(self.clock.now()).as_microsecond() {
            return Ok(None);
        }
        let record = if claims::is_sparse(stream) {
            let mut entry = self.entry_records(shard, row.index)?.into_iter();
            let record = entry.nth(row.slot.saturating_add(row.nth) as usize);
            record.ok_or_else(|| shard.corrupt(what(), "its record is missing"))?
        } else {
            let key = rows::log_key(shard.id, row.index, row.slot);
            let value = self.disk.get(Table::Log, &key);
            let value = value.map_err(|error| shard.read_failed("the log", error))?;
            nth_record(&row, value).map_err(|damage| shard.damaged(damage))?
        };
        // A purge has removed the key since its row was read.
        if record.key_hash != key_hash && erasure::is_shortened(&record) {
            return Ok(None);
        }
        let is_receipt = || effects::home_stream(&record).is_ok_and(|home| home == *stream);
        if record.key_hash != key_hash || !(record.stream == *stream || is_receipt()) {
            return Err(shard.corrupt(what(), "it points to another command"));
        }
        Ok(Some(record))
    }

    /// See [`phalanx_actors::replay::ports::Journal::read_snapshot`].
    pub(crate) fn read_snapshot(
        &self,
        shard: ShardId,
        stream: &StreamName,
    ) -> Result<Option<Vec<u8>>, JournalError> {
        let shard = self.readable(shard)?;
        if shard.erasures.is_hidden(stream) || claims::is_claim(stream) {
            return Ok(None);
        }
        let mut key = Vec::new();
        rows::snapshot_key(&mut key, shard.id, stream);
        let damage = match self.disk.get(Table::Snapshot, &key) {
            Ok(None) => return Ok(None),
            Ok(Some(value)) => match rows::open_snapshot(&value) {
                Ok(snapshot) => return Ok(Some(snapshot)),
                Err(error) => error.to_string(),
            },
            Err(error @ DiskError::WouldBlock) => {
                return Err(JournalError::Io(error.into_source()));
            }
            Err(error) => error.to_string(),
        };
        // A snapshot is a cache: replaying the stream gives the same state.
        phalanx_base::warn!(shard = shard.id, %stream, %damage, "a snapshot is damaged; ignoring it");
        Ok(None)
    }
}

pub(crate) fn stream_scan<'a>(from: &'a [u8], to: &'a [u8]) -> Scan<'a> {
    Scan {
        table: Table::Index,
        from,
        to,
        within_stream: true,
    }
}

/// A log row's records, without any entry header.
fn run_bytes(shard: &Shard, located: &Located, row: Option<Bytes>) -> Result<Bytes, JournalError> {
    let row = row.ok_or_else(|| shard.corrupt(located.log_row(), "it is missing"))?;
    if located.row.slot > 0 {
        return Ok(row);
    }
    let opened = rows::open_header(&row);
    let (_, run) = opened.map_err(|error| shard.corrupt(located.log_row(), error))?;
    Ok(run)
}

/// Decodes the records of one log row, and checks them against the stream's index row.
fn open_run(
    shard: &Shard,
    stream: &StreamName,
    located: &Located,
    mut run: Bytes,
    records: &mut Vec<Record>,
) -> Result<(), JournalError> {
    let damaged = |error| shard.corrupt(located.log_row(), error);
    let mut sequence = located.sequence;
    let mut position = located.row.first_position;
    for _ in 0..located.row.records {
        let (sealed, rest) = rows::split_sealed(&run).map_err(damaged)?;
        let view = RecordView::open(&sealed).map_err(damaged)?;
        let head = &view.head;
        let matches = head.first_sequence == sequence
            && view.first_position == position
            && head.event_count > 0
            && head.stream == stream.as_str();
        if !matches {
            let reason = format!("it does not hold event {sequence} of {stream}");
            return Err(shard.corrupt(located.log_row(), reason));
        }
        let record = Record {
            stream: stream.clone(),
            first_sequence: sequence,
            event_count: head.event_count,
            first_position: position,
            time_us: head.time_us,
            key_hash: hash_key(head.key),
            flags: head.flags,
            bytes: sealed.clone(),
        };
        sequence += u64::from(record.event_count);
        position += u64::from(record.event_count);
        records.push(record);
        run = rest;
    }
    if run.is_empty() && sequence == located.next_sequence() {
        Ok(())
    } else {
        Err(shard.corrupt(located.log_row(), "its length does not match the index"))
    }
}

/// Extracts the record that a `DedupRow` points to.
fn nth_record(row: &DedupRow, value: Option<Bytes>) -> Result<Record, Damage> {
    let damage = |reason: String| Damage::at(row.index, row.slot, reason);
    let mut run = value.ok_or_else(|| damage("it is missing".to_owned()))?;
    if row.slot == 0 {
        let opened = rows::open_header(&run);
        run = opened.map_err(|error| damage(error.to_string()))?.1;
    }
    for _ in 0..row.nth {
        let split = rows::split_sealed(&run);
        run = split.map_err(|error| damage(error.to_string()))?.1;
    }
    let split = rows::split_sealed(&run).and_then(|(sealed, _)| Record::from_stored(sealed));
    split.map_err(|error| damage(error.to_string()))
}
