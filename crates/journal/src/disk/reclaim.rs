//! Frees the disk space of discarded replicas, one bounded step at a time.
//!
//! A discard deletes the log table files that hold only the discarded shard, and writes range tombstones for
//! its other rows. Compacting the shard's key ranges frees those rows, and turns their blobs into garbage.
//!
//! Blob files are written by earlier releases and by clusters with many shards. A blob file holds values of all shards,
//! and RocksDB deletes it only when all of its values are garbage. So the live rows of one file at a time are
//! rewritten unchanged, and a compaction of their keys drops the old versions.
//!
//! RocksDB's own blob garbage collection is not used: it stops the whole database if it encounters a damaged
//! value, and the space that it needs is not known beforehand.
//!
//! Invariants: a row is rewritten only if Raft can no longer change it, no purge is overwriting rows, and no discard of
//! its shard has begun. Rewrites bypass the write-ahead log. That is safe because the old version of a row stays on
//! disk until the new one is flushed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use phalanx_base::util::files::replace_synced;
use rocksdb::{
    BottommostLevelCompaction, ColumnFamily, CompactOptions, DB, DBPinnableSlice, ErrorKind,
    LiveFile, WriteBatch,
};
use serde::{Deserialize, Serialize};

use super::blob_files::{BlobFile, BlobRecord};
use super::damaged_tables::DamagedTables;
use crate::format::disk::{DiskError, ReclaimStep, Table};
use crate::format::rows::{self, LogKey};

/// The file that records the discarded replicas across restarts. If it is lost, their space may not be freed, but no
/// data is lost.
const FILE: &str = "DISCARDED";
/// A blob file is rewritten once `1 / GARBAGE_DIVISOR` of it is garbage.
const GARBAGE_DIVISOR: u64 = 20;
/// The size of each batch of rewritten rows. It is small, because writing a batch delays the journal's writer.
const WRITE_BYTES: usize = 256 << 10;

/// An inclusive range of log keys per shard.
pub(super) type KeySpans = BTreeMap<ShardId, (LogKey, LogKey)>;

/// What is left to do after the latest discard of a shard.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Discard {
    /// Blob files up to this number hold no live row of the shard.
    newest_blob: u64,
    /// The tables in which the shard's range still needs compacting.
    uncompacted: BTreeSet<String>,
}

#[derive(Debug, Clone, Default)]
struct State {
    discards: BTreeMap<ShardId, Discard>,
    /// Incremented at each replica discard and at shutdown. A running step is abandoned if the value changes.
    epoch: u64,
    /// The blob files that the reclaimer has tried to rewrite since `epoch` last changed.
    attempted: BTreeSet<u64>,
    is_idle: bool,
}

/// Frees the space of one database's discarded replicas.
#[derive(Debug)]
pub(super) struct Reclaimer {
    file: PathBuf,
    state: Mutex<State>,
    pub(super) damaged: DamagedTables,
}

impl Reclaimer {
    pub(super) fn open(database: &Path, damaged: DamagedTables) -> Self {
        let file = database.join(FILE);
        let stored = fs::read(&file).ok();
        let discards = stored.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self {
            file,
            state: Mutex::new(State {
                discards: discards.unwrap_or_default(),
                ..State::default()
            }),
            damaged,
        }
    }

    /// See [`Disk::before_discard`](crate::format::disk::Disk::before_discard).
    pub(super) fn before_discard(&self, db: &DB, shard: ShardId) {
        let files = blob_files(db).unwrap_or_default();
        let discard = Discard {
            newest_blob: files.iter().map(|file| file.number).max().unwrap_or(0),
            uncompacted: Table::BY_SHARD.map(|table| table.name().to_owned()).into(),
        };
        let mut state = self.state.lock();
        state.discards.insert(shard, discard);
        state.epoch += 1;
        state.attempted.clear();
        state.is_idle = false;
        self.save(&state);
    }

    pub(super) fn has_damaged_table(&self) -> bool {
        !self.damaged.is_empty()
    }

    pub(super) fn epoch(&self) -> u64 {
        self.state.lock().epoch
    }

    /// Aborts the step under way and all other compactions.
    pub(super) fn stop(&self, db: &DB) {
        let mut state = self.state.lock();
        state.epoch += 1;
        state.is_idle = true;
        db.cancel_all_background_work(false);
    }

    /// See [`Disk::reclaim`](crate::format::disk::Disk::reclaim).
    pub(super) fn step(
        &self,
        db: &DB,
        room_bytes: u64,
        settled_ends: &dyn Fn() -> Option<Vec<u64>>,
    ) -> Result<ReclaimStep, DiskError> {
        // Read the state before calling `settled_ends`. Each replica listed in `discards` has then either been
        // discarded completely, or makes `settled_ends` return `None`.
        let seen = self.state.lock().clone();
        let is_unsafe = self.has_damaged_table();
        if seen.is_idle || seen.discards.is_empty() {
            return Ok(ReclaimStep::Idle);
        }
        let Some(ends) = settled_ends().filter(|_| !is_unsafe) else {
            return Ok(ReclaimStep::Blocked);
        };
        let tables = db.live_files().map_err(DiskError::io)?;
        let mut needs = Vec::new();
        for (&shard, discard) in &seen.discards {
            let pending = |table: &Table| discard.uncompacted.contains(table.name());
            for table in Table::BY_SHARD.into_iter().filter(pending) {
                let (from, to) = rows::shard_range(shard);
                let kept = files_of(&tables, table).filter(|file| !lies_within(file, &from, &to));
                let need = merge_bytes(&kept.collect::<Vec<_>>(), &from, &to);
                if need <= room_bytes {
                    self.compact_discarded(db, seen.epoch, shard, table)?;
                    return Ok(ReclaimStep::Progress);
                }
                needs.push(need);
            }
        }
        let newest = seen.discards.values().map(|d| d.newest_blob).max();
        let mut files = blob_files(db)?;
        files.retain(|file| {
            Some(file.number) <= newest
                && file.garbage_bytes >= file.bytes / GARBAGE_DIVISOR
                && !seen.attempted.contains(&file.number)
        });
        if let Some(file) = files.iter().min_by_key(|file| file.live_bytes()) {
            let attempt = || self.update(seen.epoch, |state| state.attempted.insert(file.number));
            let mut records = self.records_of(db, file).inspect_err(|_| {
                attempt();
            })?;
            records.retain(|record| is_settled(record, &ends));
            let mut spans = KeySpans::new();
            widen(&mut spans, &records);
            let need = copy_bytes(file, &spans, &tables);
            if need <= room_bytes {
                attempt();
                self.rewrite(db, seen.epoch, &records, &spans)?;
                return Ok(ReclaimStep::Progress);
            }
            needs.push(need);
        }
        if let Some(need) = needs.into_iter().min() {
            let missing_bytes = need - room_bytes;
            return Ok(ReclaimStep::NoRoom { missing_bytes });
        }
        self.update(seen.epoch, |state| state.is_idle = true);
        Ok(ReclaimStep::Idle)
    }

    fn compact_discarded(
        &self,
        db: &DB,
        epoch: u64,
        shard: ShardId,
        table: Table,
    ) -> Result<(), DiskError> {
        let (from, to) = rows::shard_range(shard);
        let last_level = BottommostLevelCompaction::IfHaveCompactionFilter;
        compact(db, table, &from, &to, last_level)?;
        self.update(epoch, |state| {
            if let Some(discard) = state.discards.get_mut(&shard) {
                discard.uncompacted.remove(table.name());
            }
            self.save(state);
        });
        Ok(())
    }

    /// Writes the live rows of a blob file again, so that RocksDB deletes it.
    fn rewrite(
        &self,
        db: &DB,
        epoch: u64,
        mut records: &[BlobRecord],
        spans: &KeySpans,
    ) -> Result<(), DiskError> {
        while !records.is_empty() {
            let (count, _) = self.copy(db, epoch, records, WRITE_BYTES)?;
            records = records.get(count..).unwrap_or_default();
        }
        if self.epoch() != epoch {
            return Ok(());
        }
        let last_level = BottommostLevelCompaction::Skip;
        let mut spans = spans.values();
        spans.try_for_each(|(from, to)| compact(db, Table::Log, from, to, last_level))
    }

    /// The records of a blob file, except those of discarded replicas.
    pub(super) fn records_of(
        &self,
        db: &DB,
        file: &BlobFile,
    ) -> Result<Vec<BlobRecord>, DiskError> {
        let discards = self.state.lock().discards.clone();
        let mut records = file.records(db.path()).map_err(DiskError::io)?;
        records.retain(|record| {
            let place = rows::parse_log_key(&record.key);
            let discard = place.and_then(|(shard, ..)| discards.get(&shard));
            discard.is_none_or(|discard| file.number > discard.newest_blob)
        });
        Ok(records)
    }

    /// Returns a record's value, or `None` if its row was deleted or overwritten. A newer version must not be
    /// copied, because that would create garbage in the blob file that holds it.
    pub(super) fn current<'a>(
        &self,
        db: &'a DB,
        record: &BlobRecord,
    ) -> Result<Option<DBPinnableSlice<'a>>, DiskError> {
        let value = db.get_pinned_cf(handle(db, Table::Log)?, record.key);
        let value = value.map_err(|error| {
            if error.kind() == ErrorKind::Corruption {
                self.damaged.note_read(db, error.as_ref());
            }
            DiskError::io(error)
        })?;
        Ok(value.filter(|value| record.holds(value)))
    }

    /// Rewrites a prefix of `records` in one batch of about `max_bytes`. Returns the number of records
    /// consumed and of bytes written. If `epoch` is no longer current, writes nothing and reports all records
    /// as consumed.
    pub(super) fn copy(
        &self,
        db: &DB,
        epoch: u64,
        records: &[BlobRecord],
        max_bytes: usize,
    ) -> Result<(usize, usize), DiskError> {
        let log = handle(db, Table::Log)?;
        let (mut batch, mut count) = (WriteBatch::default(), 0);
        for record in records {
            if let Some(value) = self.current(db, record)? {
                batch.put_cf(log, record.key, value);
            }
            count += 1;
            if batch.size_in_bytes() >= max_bytes {
                break;
            }
        }
        let bytes = batch.size_in_bytes();
        match self.update(epoch, |_| db.write_without_wal(batch)) {
            Some(written) => written.map(|()| (count, bytes)).map_err(DiskError::io),
            None => Ok((records.len(), 0)),
        }
    }

    /// Runs `change` if `epoch` is still current. Holds the lock, so that no discard can begin meanwhile.
    fn update<T>(&self, epoch: u64, change: impl FnOnce(&mut State) -> T) -> Option<T> {
        let mut state = self.state.lock();
        (state.epoch == epoch).then(|| change(&mut state))
    }

    fn save(&self, state: &State) {
        let bytes = serde_json::to_vec(&state.discards).map_err(std::io::Error::from);
        if let Err(error) = bytes.and_then(|bytes| replace_synced(&self.file, &bytes)) {
            phalanx_base::warn!(%error, "failed to record the discarded replicas; their space may not be freed after a restart");
        }
    }
}

pub(super) fn handle(db: &DB, table: Table) -> Result<&ColumnFamily, DiskError> {
    let missing = || DiskError::Corrupt(format!("table {} is missing", table.name()));
    db.cf_handle(table.name()).ok_or_else(missing)
}

pub(super) fn blob_files(db: &DB) -> Result<Vec<BlobFile>, DiskError> {
    let listing = db.property_value_cf(handle(db, Table::Log)?, "rocksdb.sstables");
    let listing = listing.map_err(DiskError::io)?.unwrap_or_default();
    Ok(BlobFile::listed_in(&listing))
}

/// Flushes and compacts a key range of `table` down to the last level.
pub(super) fn compact(
    db: &DB,
    table: Table,
    from: &[u8],
    to: &[u8],
    last_level: BottommostLevelCompaction,
) -> Result<(), DiskError> {
    // `compact_range_cf_opt` does not report failure, so compare RocksDB's error count before and after.
    let errors = || db.property_int_value("rocksdb.background-errors");
    let before = errors();
    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(last_level);
    db.compact_range_cf_opt(handle(db, table)?, Some(from), Some(to), &options);
    if errors() == before {
        return Ok(());
    }
    let failed = std::io::Error::other("a compaction failed; see db/LOG for the cause");
    Err(DiskError::io(failed))
}

/// Whether Raft can no longer change a record's row.
pub(super) fn is_settled(record: &BlobRecord, settled_ends: &[u64]) -> bool {
    rows::parse_log_key(&record.key).is_some_and(|(shard, index, _)| {
        let at = usize::try_from(shard).unwrap_or(usize::MAX);
        settled_ends.get(at).is_some_and(|end| index < *end)
    })
}

/// Extends `spans` to cover these records.
pub(super) fn widen(spans: &mut KeySpans, records: &[BlobRecord]) {
    for &BlobRecord { key, .. } in records {
        if let Some((shard, ..)) = rows::parse_log_key(&key) {
            let (first, last) = spans.entry(shard).or_insert((key, key));
            (*first, *last) = (key.min(*first), key.max(*last));
        }
    }
}

/// Estimates the space that copying a blob file and compacting these keys takes.
pub(super) fn copy_bytes(file: &BlobFile, spans: &KeySpans, tables: &[LiveFile]) -> u64 {
    let log: Vec<&LiveFile> = files_of(tables, Table::Log).collect();
    let merges = spans.values().map(|(from, to)| merge_bytes(&log, from, to));
    file.live_bytes() + merges.max().unwrap_or(0)
}

pub(super) fn files_of(files: &[LiveFile], table: Table) -> impl Iterator<Item = &LiveFile> {
    let is_of_table = move |file: &&LiveFile| file.column_family_name == table.name();
    files.iter().filter(is_of_table)
}

pub(super) fn key_range(file: &LiveFile) -> (&[u8], &[u8]) {
    let (start, end) = (file.start_key.as_deref(), file.end_key.as_deref());
    (start.unwrap_or_default(), end.unwrap_or_default())
}

fn lies_within(file: &LiveFile, from: &[u8], to: &[u8]) -> bool {
    let (start, end) = key_range(file);
    from <= start && end < to
}

pub(super) fn overlaps(file: &LiveFile, from: &[u8], to: &[u8]) -> bool {
    let (start, end) = key_range(file);
    start <= to && from <= end
}

/// Estimates the free space needed to compact a key range, which is the output size of its largest single merge.
/// `files` should leave out the files whose rows will all be dropped.
pub(super) fn merge_bytes(files: &[&LiveFile], from: &[u8], to: &[u8]) -> u64 {
    // Files of level 0 overlap each other and, at worst, all of level 1.
    let top = files.iter().filter(|file| file.level <= 1);
    let inputs = files
        .iter()
        .filter(|f| f.level > 0 && overlaps(f, from, to));
    let lower = inputs.map(|input| {
        let (start, end) = key_range(input);
        let below = files.iter().filter(|file| file.level == input.level + 1);
        let below = below.filter(|file| overlaps(file, start, end));
        input.size + below.map(|file| file.size).sum::<usize>()
    });
    lower.fold(top.map(|file| file.size).sum(), usize::max) as u64
}
