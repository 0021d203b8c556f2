//! Implements the disk trait with RocksDB, plus a file for the high-water mark. Nothing is retried here.
//!
//! Invariant: only `Log` and `Meta` go through the write-ahead log. `Index` and `Snapshot` are
//! derived data: a crash rolls them back to an earlier batch boundary, because a table's batch is
//! never split across two of its write buffers and buffers are flushed in order.

use std::fmt;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::Clock;
use phalanx_base::util::files::free_bytes;
use rocksdb::{
    ColumnFamily, DB, DBRawIterator, DBRecoveryMode, ErrorKind, FlushOptions, ReadOptions,
    ReadTier, WriteBatch, WriteOptions,
};

use super::clean_up::{self, CleanUp};
use super::damaged_tables::DamagedTables;
use super::exit::{EXIT, Guarded};
use super::reclaim::Reclaimer;
use super::rocks_errors::{BAD_CHECKSUM, disk_error, is_bad_sector, open_error, proves_damage};
use super::{blocking, derived, expiry_sweep, log_tables, rocks_options, wal};
use crate::format::disk::{
    Batch, Change, Disk, DiskError, Durability, PurgeStep, ReclaimStep, Row, Scan, Swept, Table,
    Visit,
};
use crate::format::mark;
use crate::format::rows::LogKey;
use crate::format::types::{JournalOptions, OpenError};
use crate::open::quarantine;

/// How many consecutive deleted rows [`Disk::scan_dense`] may skip before it fails.
const MAX_DELETED_RUN: u64 = 512;

/// The RocksDB database and the mark file of a data directory.
pub(crate) struct RocksDisk {
    db: Guarded<DB>,
    reclaimer: Reclaimer,
    clean_up: Mutex<Option<CleanUp>>,
    dir: PathBuf,
    mark: File,
    logged: WriteOptions,
    lazy: WriteOptions,
    blocking_read: ReadOptions,
    from_memory: ReadOptions,
    is_read_only: bool,
    splits_log: bool,
}

impl fmt::Debug for RocksDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RocksDisk")
            .field("dir", &self.dir)
            .finish_non_exhaustive()
    }
}

impl RocksDisk {
    /// Opens the database under `dir`. `mark` is the open file that holds the high-water mark.
    pub(crate) fn open(
        options: &JournalOptions,
        dir: PathBuf,
        mark: File,
        clock: &Arc<dyn Clock>,
    ) -> Result<Self, OpenError> {
        if let Some(file) = wal::damaged_manifest(&dir) {
            return Err(OpenError::Damaged {
                file,
                shards: format!("0 to {}", options.identity.shards.saturating_sub(1)),
                reason: BAD_CHECKSUM.to_owned(),
            });
        }
        let open = || {
            let opened = derived::drop_requested(options, &dir, clock).and_then(|()| {
                let tables = rocks_options::tables(options, clock);
                DB::open_cf_descriptors(&rocks_options::for_writing(options), &dir, tables)
            });
            opened.map_err(|error| open_error(&dir, options.identity.shards, &error))
        };
        let opened = match open() {
            Err(OpenError::Damaged { .. }) if cut_torn_end(&dir)? => open(),
            opened => opened,
        };
        let db = match opened {
            Err(OpenError::Damaged { reason, .. })
                if proves_damage(&reason)
                    && derived::check_base_tables(options, &dir, clock).is_ok() =>
            {
                for table in derived::TABLES {
                    derived::note_damage(&dir, table, &reason);
                }
                open()?
            }
            opened => opened?,
        };
        let splits_log = rocks_options::splits_log(options);
        let damaged = DamagedTables::new(splits_log);
        damaged.review(&db);
        let mut logged = WriteOptions::default();
        logged.set_sync(false);
        let mut lazy = WriteOptions::default();
        lazy.disable_wal(true);
        Ok(Self {
            db: EXIT.guard(db),
            reclaimer: Reclaimer::open(&dir, damaged),
            clean_up: Mutex::default(),
            dir,
            mark,
            logged,
            lazy,
            blocking_read: ReadOptions::default(),
            from_memory: memory_only(),
            is_read_only: false,
            splits_log,
        })
    }

    /// Opens the database read-only. RocksDB writes nothing, not even its diagnostic log.
    pub(crate) fn open_read_only(
        options: &JournalOptions,
        dir: PathBuf,
        mark: File,
        clock: &Arc<dyn Clock>,
        skips_damage: bool,
    ) -> Result<Self, OpenError> {
        if let Some(file) = wal::damaged_manifest(&dir) {
            return Err(OpenError::Damaged {
                file,
                shards: format!("0 to {}", options.identity.shards.saturating_sub(1)),
                reason: BAD_CHECKSUM.to_owned(),
            });
        }
        let mut database = rocks_options::database(options);
        database.create_if_missing(false);
        database.create_missing_column_families(false);
        // Ignore a torn write at the end of the write-ahead log, which a writable open would truncate.
        // If acknowledged data is missing, the high-water mark still detects that.
        if wal::torn_end(&dir)
            .is_some_and(|(log, _)| wal::first_damaged(&dir).is_none_or(|first| first == log))
        {
            database.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        }
        if skips_damage {
            database.set_paranoid_checks(false);
            database.set_wal_recovery_mode(DBRecoveryMode::SkipAnyCorruptedRecord);
        }
        let tables = rocks_options::tables(options, clock);
        let db = DB::open_cf_descriptors_read_only(&database, &dir, tables, false)
            .map_err(|error| open_error(&dir, options.identity.shards, &error))?;
        Ok(Self {
            db: EXIT.guard(db),
            reclaimer: Reclaimer::open(&dir, DamagedTables::new(false)),
            clean_up: Mutex::default(),
            dir,
            mark,
            logged: WriteOptions::default(),
            lazy: WriteOptions::default(),
            blocking_read: ReadOptions::default(),
            from_memory: memory_only(),
            is_read_only: true,
            splits_log: false,
        })
    }

    #[cfg(test)]
    pub(crate) fn wait_for_compactions(&self) {
        let options = rocksdb::WaitForCompactOptions::default();
        self.db.wait_for_compact(&options).unwrap();
    }

    /// Converts a read error. If it reports corruption, also records the damaged table or file, unless the
    /// database is read-only.
    fn read_error(&self, table: Table, error: rocksdb::Error) -> DiskError {
        if blocking::is_memory_only() {
            // Treat any error as a cache miss. The blocking retry reports real failures.
            blocking::note_miss();
            return DiskError::WouldBlock;
        }
        let error = disk_error(error);
        if let (DiskError::Corrupt(reason), false) = (&error, self.is_read_only) {
            derived::note_damage(&self.dir, table, reason);
            self.reclaimer.damaged.note_read(&self.db, reason);
        }
        error
    }

    /// Converts a write error. RocksDB also fails writes with the error of an earlier compaction, so this
    /// records any damage that the error reports.
    fn write_error(&self, error: rocksdb::Error) -> DiskError {
        let (reason, damaged): (&str, _) = (error.as_ref(), &self.reclaimer.damaged);
        if error.kind() == ErrorKind::Corruption {
            match derived::owner_of_named_file(&self.db, reason) {
                Some(table) => derived::note_damage(&self.dir, table, reason),
                None if damaged.note_compaction(&self.db, reason) => {}
                None => quarantine::mark_damaged(&self.dir, reason),
            }
        } else if is_bad_sector(reason) {
            // Mark the file as damaged. Otherwise compaction would hit its bad sector after every restart.
            damaged.note_compaction(&self.db, reason);
        }
        disk_error(error)
    }

    fn table(&self, table: Table) -> Result<&ColumnFamily, DiskError> {
        let missing = || DiskError::Corrupt(format!("table {} is missing", table.name()));
        self.db.cf_handle(table.name()).ok_or_else(missing)
    }

    pub(super) fn scan_with(
        &self,
        scan: Scan<'_>,
        tune: fn(&mut ReadOptions),
        visit: Visit<'_>,
    ) -> Result<(), DiskError> {
        let mut iterator = self.iterator(scan, tune)?;
        iterator.seek(scan.from);
        while let Some((key, value)) = iterator.item() {
            if visit(key, value).is_break() {
                return Ok(());
            }
            iterator.next();
        }
        iterator
            .status()
            .map_err(|error| self.read_error(scan.table, error))
    }

    fn iterator(
        &self,
        scan: Scan<'_>,
        tune: fn(&mut ReadOptions),
    ) -> Result<DBRawIterator<'_>, DiskError> {
        let mut options = if blocking::is_memory_only() {
            memory_only()
        } else {
            blocking::note_device_read();
            ReadOptions::default()
        };
        // Keep log scans out of the block cache, or a replay or a scrub would evict the index.
        options.fill_cache(!(self.splits_log && scan.table == Table::Log));
        tune(&mut options);
        options.set_iterate_lower_bound(scan.from);
        options.set_iterate_upper_bound(scan.to);
        if scan.within_stream {
            options.set_prefix_same_as_start(true);
        } else {
            options.set_total_order_seek(true);
        }
        Ok(self
            .db
            .raw_iterator_cf_opt(self.table(scan.table)?, options))
    }
}

impl Disk for RocksDisk {
    fn write(&self, batch: &Batch, durability: Durability) -> Result<(), DiskError> {
        /// Encoding bytes per change, beyond key and value.
        const OVERHEAD: usize = 8;
        let tables = [
            self.table(Table::Log)?,
            self.table(Table::Index)?,
            self.table(Table::Snapshot)?,
            self.table(Table::Meta)?,
        ];
        let [log, index, snapshot, meta] = tables;
        let handle = |table: Table| match table {
            Table::Log => log,
            Table::Index => index,
            Table::Snapshot => snapshot,
            Table::Meta => meta,
        };
        let mut out = WriteBatch::with_capacity_bytes(batch.bytes() + batch.len() * OVERHEAD + 16);
        for change in batch.changes() {
            match change {
                Change::Put(table, key, value) => out.put_cf(handle(table), key, value),
                Change::Delete(table, key) => out.delete_cf(handle(table), key),
                Change::DeleteRange(table, from, to) => {
                    out.delete_range_cf(handle(table), from, to);
                }
            }
        }
        let options = match durability {
            Durability::Logged => &self.logged,
            Durability::Lazy => &self.lazy,
        };
        self.db
            .write_opt(out, options)
            .map_err(|error| self.write_error(error))
    }

    fn sync_log(&self) -> Result<(), DiskError> {
        self.db.flush_wal(true).map_err(disk_error)
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, DiskError> {
        let options = if blocking::is_memory_only() {
            &self.from_memory
        } else {
            blocking::note_device_read();
            &self.blocking_read
        };
        let value = self
            .db
            .get_pinned_cf_opt(self.table(table)?, key, options)
            .map_err(|error| self.read_error(table, error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn get_log_rows(&self, keys: &[LogKey]) -> Result<Vec<Option<Bytes>>, DiskError> {
        if blocking::is_memory_only() {
            // RocksDB's MultiGet answers a row that is not in memory with an empty value, not an error.
            return keys.iter().map(|key| self.get(Table::Log, key)).collect();
        }
        blocking::note_device_read();
        let table = self.table(Table::Log)?;
        let mut options = ReadOptions::default();
        options.fill_cache(blocking::fills_cache());
        let values = self
            .db
            .batched_multi_get_cf_opt(table, keys, true, &options);
        let copy = |value: Result<Option<rocksdb::DBPinnableSlice<'_>>, _>| {
            let value = value.map_err(|error| self.read_error(Table::Log, error))?;
            Ok(value.map(|value| Bytes::copy_from_slice(&value)))
        };
        values.into_iter().map(copy).collect()
    }

    fn scan(&self, scan: Scan<'_>, visit: Visit<'_>) -> Result<(), DiskError> {
        self.scan_with(scan, |_| {}, visit)
    }

    fn scan_dense(&self, scan: Scan<'_>, visit: Visit<'_>) -> Result<(), DiskError> {
        let bound =
            |options: &mut ReadOptions| options.set_max_skippable_internal_keys(MAX_DELETED_RUN);
        self.scan_with(scan, bound, visit)
    }

    fn scan_uncached(&self, scan: Scan<'_>, visit: Visit<'_>) -> Result<(), DiskError> {
        self.scan_with(scan, |options| options.fill_cache(false), visit)
    }

    fn last(&self, scan: Scan<'_>) -> Result<Option<Row>, DiskError> {
        let mut iterator = self.iterator(scan, |_| {})?;
        // `scan.to` is an exclusive upper bound, so this finds the greatest key below it.
        iterator.seek_for_prev(scan.to);
        if let Some((key, value)) = iterator.item() {
            return Ok(Some((key.to_vec(), Bytes::copy_from_slice(value))));
        }
        iterator
            .status()
            .map_err(|error| self.read_error(scan.table, error))?;
        Ok(None)
    }

    fn write_mark(&self, slot: usize, bytes: &[u8]) -> Result<(), DiskError> {
        let offset = mark::slot_offset(slot, bytes.len());
        self.mark.write_all_at(bytes, offset).map_err(DiskError::io)
    }

    fn sync_mark(&self) -> Result<(), DiskError> {
        self.mark.sync_data().map_err(DiskError::io)
    }

    fn free_bytes(&self) -> Result<u64, DiskError> {
        let free = free_bytes(&self.dir).map_err(DiskError::io)?;
        // Subtract the memtables: although already in the write-ahead log, they need space again when flushed.
        let mut unflushed = 0;
        for table in Table::ALL {
            let size = self
                .db
                .property_int_value_cf(self.table(table)?, "rocksdb.size-all-mem-tables");
            unflushed += size.map_err(disk_error)?.unwrap_or(0);
        }
        Ok(free.saturating_sub(unflushed))
    }

    fn flush(&self) -> Result<(), DiskError> {
        let mut options = FlushOptions::default();
        options.set_wait(true);
        for table in Table::ALL {
            let table = self.table(table)?;
            self.db.flush_cf_opt(table, &options).map_err(disk_error)?;
        }
        if self.splits_log && !self.reclaimer.has_damaged_table() {
            log_tables::await_split(&self.db)?;
        }
        Ok(())
    }

    fn before_discard(&self, shard: ShardId) {
        self.reclaimer.before_discard(&self.db, shard);
        if self.splits_log
            && let Err(error) = log_tables::delete(&self.db, shard)
        {
            phalanx_base::warn!(shard, %error, "failed to delete the replica's table files");
        }
        self.reclaimer.damaged.review(&self.db);
    }

    fn damaged_file(&self, shard: ShardId) -> Option<String> {
        self.reclaimer.damaged.of_shard(shard)
    }

    fn reclaim(
        &self,
        room_bytes: u64,
        settled_ends: &dyn Fn() -> Option<Vec<u64>>,
    ) -> Result<ReclaimStep, DiskError> {
        self.reclaimer.step(&self.db, room_bytes, settled_ends)
    }

    fn clean_up(
        &self,
        room_bytes: u64,
        max_bytes: usize,
        settled_ends: &dyn Fn() -> Option<Vec<u64>>,
    ) -> Result<PurgeStep, DiskError> {
        let context = clean_up::Context {
            disk: self,
            db: &self.db,
            reclaimer: &self.reclaimer,
            room_bytes,
            max_bytes,
        };
        clean_up::step(&mut self.clean_up.lock(), &context, settled_ends)
    }

    fn sweep_keys(
        &self,
        from: &[u8],
        now_us: i64,
        room_bytes: u64,
    ) -> Result<Option<Swept>, DiskError> {
        if self.reclaimer.has_damaged_table() {
            return Ok(None);
        }
        expiry_sweep::step(self, &self.db, from, now_us, room_bytes)
    }

    fn stop_background_work(&self) {
        self.reclaimer.stop(&self.db);
    }
}

/// Options that fail any read which misses the memtables and the block cache.
fn memory_only() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_read_tier(ReadTier::BlockCache);
    options
}

/// Truncates a write torn by power loss from the newest write-ahead log, and returns whether there was one.
/// The removed tail is saved beside the log. A page that the disk lost long after syncing it looks the same as
/// a torn write, and in that case the tail may hold the only copy of acknowledged events.
fn cut_torn_end(dir: &Path) -> Result<bool, OpenError> {
    let Some((log, end)) = wal::torn_end(dir) else {
        return Ok(false);
    };
    let kept = log.with_extension(format!("from-{end}.torn"));
    let cut = || {
        let mut file = File::options().read(true).write(true).open(&log)?;
        let mut copy = File::create(&kept)?;
        file.seek(SeekFrom::Start(end))?;
        io::copy(&mut file, &mut copy)?;
        copy.sync_all()?;
        File::open(dir)?.sync_all()?;
        file.set_len(end)?;
        file.sync_all()
    };
    cut().map_err(|error| OpenError::Io {
        path: log.clone(),
        source: Arc::new(error),
    })?;
    phalanx_base::warn!(kept = %kept.display(), "truncated a write that was torn by a crash");
    Ok(true)
}
