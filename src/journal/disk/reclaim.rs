//! Frees the disk space of discarded replicas, one bounded step at a time.
//!
//! A discard only writes range tombstones. Compacting the shard's ranges frees its index, snapshots and
//! log keys, and turns its log values into garbage. But a blob file holds values of all shards and is
//! deleted only when all are garbage. So the live rows of one file at a time are written again, unchanged,
//! and a compaction of their keys drops the old versions.
//!
//! RocksDB's own blob garbage collection is not used: a damaged value that it meets stops the whole
//! database, and the space that it needs is not known beforehand.
//!
//! Invariants: only rows that can no longer change are written again, and none after its shard's discard has
//! begun. They bypass the write-ahead log, because an old version stays until the new one is flushed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use rocksdb::{ColumnFamily, DB, LiveFile, WriteBatch};
use serde::{Deserialize, Serialize};

use super::blob_files::BlobFile;
use super::wal;
use crate::journal::format::disk::{DiskError, ReclaimStep, Table};
use crate::journal::format::rows::{self, LogKey};
use crate::util::files::replace_synced;

/// Keeps the discards over restarts. Losing it costs only space.
const FILE: &str = "DISCARDED";
/// A blob file is rewritten if at least one part in so many is garbage.
const GARBAGE_DIVISOR: u64 = 20;
/// Of one write, which delays the journal's writer.
const WRITE_BYTES: usize = 256 << 10;

type KeysByShard = BTreeMap<ShardId, Vec<LogKey>>;

/// What is left to do after the latest discard of a shard.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Discard {
    /// Blob files up to this number hold no live row of the shard.
    newest_blob: u64,
    /// The tables in which its range has not been compacted yet.
    uncompacted: BTreeSet<String>,
}

#[derive(Debug, Clone, Default)]
struct State {
    discards: BTreeMap<ShardId, Discard>,
    /// Grows with each discard and at shutdown, which invalidates a step under way.
    epoch: u64,
    /// Blob files that were attempted in this epoch.
    attempted: BTreeSet<u64>,
    is_idle: bool,
}

/// The reclaiming of one database.
#[derive(Debug)]
pub(super) struct Reclaimer {
    file: PathBuf,
    state: Mutex<State>,
    /// A read has met a damaged table file. A compaction of it would stop the database.
    has_damaged_table: AtomicBool,
}

impl Reclaimer {
    pub(super) fn open(database: &Path) -> Self {
        let file = database.join(FILE);
        let stored = fs::read(&file).ok();
        let discards = stored.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self {
            file,
            state: Mutex::new(State {
                discards: discards.unwrap_or_default(),
                ..State::default()
            }),
            has_damaged_table: AtomicBool::new(false),
        }
    }

    /// See [`Disk::before_discard`](crate::journal::format::disk::Disk::before_discard).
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

    /// Notes why a read has failed.
    pub(super) fn note_damage(&self, reason: &str) {
        if wal::named_file(reason).is_some_and(|name| name.ends_with(".sst")) {
            self.has_damaged_table.store(true, Ordering::Relaxed);
        }
    }

    /// Aborts the step under way and all other compactions.
    pub(super) fn stop(&self, db: &DB) {
        let mut state = self.state.lock();
        state.epoch += 1;
        state.is_idle = true;
        db.cancel_all_background_work(false);
    }

    /// See [`Disk::reclaim`](crate::journal::format::disk::Disk::reclaim).
    pub(super) fn step(
        &self,
        db: &DB,
        room_bytes: u64,
        settled_ends: &dyn Fn() -> Option<Vec<u64>>,
    ) -> Result<ReclaimStep, DiskError> {
        // In this order: a discard that began before the state was read still has its shard refused, or
        // is complete.
        let seen = self.state.lock().clone();
        let is_unsafe = self.has_damaged_table.load(Ordering::Relaxed);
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
            let keys = live_keys(db, file, &seen, &ends).inspect_err(|_| {
                attempt();
            })?;
            let log: Vec<&LiveFile> = files_of(&tables, Table::Log).collect();
            let merges = key_ranges(&keys).map(|(from, to)| merge_bytes(&log, from, to));
            let need = file.live_bytes() + merges.max().unwrap_or(0);
            if need <= room_bytes {
                attempt();
                self.rewrite(db, seen.epoch, &keys)?;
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
        compact(db, table, &from, &to)?;
        self.update(epoch, |state| {
            if let Some(discard) = state.discards.get_mut(&shard) {
                discard.uncompacted.remove(table.name());
            }
            self.save(state);
        });
        Ok(())
    }

    /// Writes the live rows of a blob file again, so that RocksDB deletes it.
    fn rewrite(&self, db: &DB, epoch: u64, by_shard: &KeysByShard) -> Result<(), DiskError> {
        let log = handle(db, Table::Log)?;
        let mut keys = by_shard.values().flatten().peekable();
        while keys.peek().is_some() {
            let mut batch = WriteBatch::default();
            while let Some(key) = keys.next_if(|_| batch.size_in_bytes() < WRITE_BYTES) {
                let value = db.get_pinned_cf(log, key).map_err(|error| {
                    self.note_damage(error.as_ref());
                    DiskError::io(error)
                })?;
                if let Some(value) = value {
                    batch.put_cf(log, key, value);
                }
            }
            match self.update(epoch, |_| db.write_without_wal(batch)) {
                Some(written) => written.map_err(DiskError::io)?,
                None => return Ok(()),
            }
        }
        key_ranges(by_shard).try_for_each(|(from, to)| compact(db, Table::Log, from, to))
    }

    /// Runs `change` unless the epoch has ended. No discard begins meanwhile.
    fn update<T>(&self, epoch: u64, change: impl FnOnce(&mut State) -> T) -> Option<T> {
        let mut state = self.state.lock();
        (state.epoch == epoch).then(|| change(&mut state))
    }

    fn save(&self, state: &State) {
        let bytes = serde_json::to_vec(&state.discards).map_err(std::io::Error::from);
        if let Err(error) = bytes.and_then(|bytes| replace_synced(&self.file, &bytes)) {
            tracing::warn!(%error, "failed to record which space is to be reclaimed after a restart");
        }
    }
}

fn handle(db: &DB, table: Table) -> Result<&ColumnFamily, DiskError> {
    let missing = || DiskError::Corrupt(format!("table {} is missing", table.name()));
    db.cf_handle(table.name()).ok_or_else(missing)
}

fn blob_files(db: &DB) -> Result<Vec<BlobFile>, DiskError> {
    let listing = db.property_value_cf(handle(db, Table::Log)?, "rocksdb.sstables");
    let listing = listing.map_err(DiskError::io)?.unwrap_or_default();
    Ok(BlobFile::listed_in(&listing))
}

/// Flushes a range and merges it down to the last level.
fn compact(db: &DB, table: Table, from: &[u8], to: &[u8]) -> Result<(), DiskError> {
    // The call itself reports nothing.
    let errors = || db.property_int_value("rocksdb.background-errors");
    let before = errors();
    db.compact_range_cf(handle(db, table)?, Some(from), Some(to));
    if errors() == before {
        return Ok(());
    }
    let failed = std::io::Error::other("a compaction failed; db/LOG has the cause");
    Err(DiskError::io(failed))
}

/// The keys in a blob file whose rows may still be there and never change.
fn live_keys(
    db: &DB,
    file: &BlobFile,
    state: &State,
    settled_ends: &[u64],
) -> Result<KeysByShard, DiskError> {
    let mut by_shard = KeysByShard::new();
    for key in file.keys(db.path()).map_err(DiskError::io)? {
        let Some((shard, index, _)) = rows::parse_log_key(&key) else {
            continue;
        };
        let discard = state.discards.get(&shard);
        let is_dead = discard.is_some_and(|discard| file.number <= discard.newest_blob);
        let end = usize::try_from(shard)
            .ok()
            .and_then(|at| settled_ends.get(at));
        if !is_dead && end.is_some_and(|end| index < *end) {
            by_shard.entry(shard).or_default().push(key);
        }
    }
    Ok(by_shard)
}

/// The first and last key of each shard.
fn key_ranges(by_shard: &KeysByShard) -> impl Iterator<Item = (&LogKey, &LogKey)> {
    let shards = by_shard.values();
    shards.filter_map(|keys| Some((keys.iter().min()?, keys.iter().max()?)))
}

fn files_of(files: &[LiveFile], table: Table) -> impl Iterator<Item = &LiveFile> {
    let is_of_table = move |file: &&LiveFile| file.column_family_name == table.name();
    files.iter().filter(is_of_table)
}

fn key_range(file: &LiveFile) -> (&[u8], &[u8]) {
    let (start, end) = (file.start_key.as_deref(), file.end_key.as_deref());
    (start.unwrap_or_default(), end.unwrap_or_default())
}

fn lies_within(file: &LiveFile, from: &[u8], to: &[u8]) -> bool {
    let (start, end) = key_range(file);
    from <= start && end < to
}

fn overlaps(file: &LiveFile, from: &[u8], to: &[u8]) -> bool {
    let (start, end) = key_range(file);
    start <= to && from <= end
}

/// Estimates the output of the largest merge that compacting a range takes, from the files whose rows stay.
fn merge_bytes(files: &[&LiveFile], from: &[u8], to: &[u8]) -> u64 {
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
