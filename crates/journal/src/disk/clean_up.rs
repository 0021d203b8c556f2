//! Removes overwritten and deleted versions of rows from every file of the database.
//!
//! 1. A flush moves everything out of the write-ahead logs.
//! 2. The log, index and snapshot tables are compacted down to their last level, range by range. That drops the old
//!    versions, and makes RocksDB count old log rows as garbage in their blob files. A log table file that overlaps no
//!    other is left alone: the journal takes no RocksDB snapshots, so no file holds two versions of a row.
//! 3. The live rows of each blob file that has any garbage are copied, as in `reclaim`.
//! 4. Tiny flushes grow the manifest until RocksDB replaces it, because it names keys of the old files.
//! 5. The directory is polled until the old files are gone, since a reader can delay their deletion.
//!
//! This module does not know what was erased, so it also removes the rows of truncated entries and discarded
//! replicas.
//!
//! Invariant: each stage checks that its old files are gone, because RocksDB does not report whether a manual
//! compaction succeeded. Progress is not persisted, so after a restart the tables are compacted again. A blob file
//! that was already copied and deleted needs no more work.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use phalanx_base::util::failpoints::crash_point;
use rocksdb::{BottommostLevelCompaction, DB, LiveFile};

use super::blob_files::{BlobFile, BlobRecord};
use super::reclaim::{self, KeySpans, Reclaimer, files_of, key_range, merge_bytes, overlaps};
use crate::format::disk::{Batch, Disk, DiskError, Durability, PurgeStep, Table};
use crate::format::rows;

/// A key that no row uses.
const UNUSED_KEY: &[u8] = b"none";
/// Sorts after every key that begins with a shard id.
const LAST_KEY: [u8; 5] = [u8::MAX; 5];
/// Several blob files are copied in one batch only while the free space is at least this many times their live bytes.
/// The same ratio limits the size of a range of log files that is compacted in one step.
const ROOM_PER_COPY: u64 = 16;
/// The maximum number of live bytes in one batch of blob files. The batch's old files are deleted before the next.
const MAX_COPIED_BYTES: u64 = 1 << 30;

/// Small log table files are compacted together, up to this total size.
const MAX_RANGE_BYTES: u64 = 64 << 20;

pub(super) struct Context<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) db: &'a DB,
    pub(super) reclaimer: &'a Reclaimer,
    pub(super) room_bytes: u64,
    pub(super) max_bytes: usize,
}

/// Keys `from <= key <= to` that are compacted in one step.
#[derive(Debug)]
struct KeyRange {
    table: Table,
    from: Vec<u8>,
    to: Vec<u8>,
    last_level: BottommostLevelCompaction,
}

/// The step that the clean-up takes once the queued key ranges have been compacted.
#[derive(Debug)]
enum Stage {
    /// Check that compaction has replaced these table files.
    Tables(BTreeSet<String>),
    Blobs(Blobs),
    /// Wait until the manifests up to this file number are replaced.
    Manifest(u64),
    /// Wait until obsolete files up to this file number are deleted.
    Deletion(u64),
}

/// The blob files that have garbage.
#[derive(Debug, Default)]
struct Blobs {
    pending: VecDeque<u64>,
    /// The current file's records that are not copied yet.
    records: VecDeque<BlobRecord>,
    /// Files whose copying has started. The next compactions must delete them.
    copied: Vec<u64>,
    copied_bytes: u64,
    /// The key ranges that must be compacted to delete the files in `copied`, and that are not queued for compaction
    /// yet.
    spans: KeySpans,
}

/// A file that should be gone is still part of the database.
#[derive(Debug, thiserror::Error)]
#[error("compaction did not remove the file {0}; see db/LOG for the cause")]
struct FileNotRemoved(String);

#[derive(Debug)]
pub(super) struct CleanUp {
    /// The reclaimer's epoch when this clean-up began. If the epoch changes, the clean-up is abandoned. That happens
    /// when a replica is discarded, which adds new garbage, and at shutdown, which aborts compactions.
    epoch: u64,
    /// The number of the newest write-ahead log when the clean-up began.
    last_log: u64,
    ranges: VecDeque<KeyRange>,
    stage: Stage,
}

/// See [`Disk::clean_up`].
pub(super) fn step(
    under_way: &mut Option<CleanUp>,
    context: &Context<'_>,
    settled_ends: &dyn Fn() -> Option<Vec<u64>>,
) -> Result<PurgeStep, DiskError> {
    // Read the epoch before calling `settled_ends`. A discard then either makes `settled_ends` return `None`, has
    // already finished, or changes the epoch after this read.
    let epoch = context.reclaimer.epoch();
    let Some(ends) = settled_ends().filter(|_| !context.reclaimer.has_damaged_table()) else {
        let reason = "a replica or a table file is damaged";
        return Ok(PurgeStep::Waiting { reason });
    };
    under_way.take_if(|begun| begun.epoch != epoch);
    let Some(begun) = under_way.as_mut() else {
        if let Some(no_room) = context.lacks_room(1) {
            return Ok(no_room);
        }
        *under_way = Some(CleanUp::begin(context, epoch)?);
        crash_point!("journal::purge_flushed");
        return Ok(PurgeStep::Progress { bytes: 0 });
    };
    let step = begun.step(context, &ends);
    let must_restart = matches!(&step, Err(DiskError::Io(source)) if source.is::<FileNotRemoved>());
    if must_restart || matches!(step, Ok(PurgeStep::Idle)) {
        *under_way = None;
    }
    step
}

impl CleanUp {
    fn begin(context: &Context<'_>, epoch: u64) -> Result<Self, DiskError> {
        let files = context.files()?;
        let last_log = files.iter().filter_map(|path| number(path, "log")).max();
        context.flush()?;
        context.split_flushed()?;
        let tables = context.db.live_files().map_err(DiskError::io)?;
        let (mut ranges, mut old) = (VecDeque::new(), BTreeSet::new());
        for table in Table::BY_SHARD {
            let files: Vec<&LiveFile> = files_of(&tables, table).collect();
            if table == Table::Log {
                for group in overlapping(files) {
                    old.extend(group.iter().map(|file| file.name.clone()));
                    ranges.extend(split_group(&group, context.room_bytes));
                }
            } else {
                old.extend(files.iter().map(|file| file.name.clone()));
                ranges.extend(split(table, &files));
            }
        }
        Ok(Self {
            epoch,
            last_log: last_log.unwrap_or(0),
            ranges,
            stage: Stage::Tables(old),
        })
    }

    fn step(&mut self, context: &Context<'_>, ends: &[u64]) -> Result<PurgeStep, DiskError> {
        if let Some(range) = self.ranges.front() {
            let step = context.compact(range)?;
            if matches!(step, PurgeStep::Progress { .. }) {
                self.ranges.pop_front();
            }
            return Ok(step);
        }
        self.stage = match &mut self.stage {
            Stage::Tables(old) => {
                context.split_flushed()?;
                let tables = context.db.live_files().map_err(DiskError::io)?;
                if let Some(file) = find_stale_file(&tables, old) {
                    return Err(DiskError::io(FileNotRemoved(file.name.clone())));
                }
                crash_point!("journal::purge_compacted");
                let files = reclaim::blob_files(context.db)?.into_iter();
                let dirty = files.filter(|file| file.garbage_bytes > 0);
                Stage::Blobs(Blobs {
                    pending: dirty.map(|file| file.number).collect(),
                    ..Blobs::default()
                })
            }
            Stage::Blobs(blobs) => {
                if let Some(step) = blobs.step(context, self.epoch, ends, &mut self.ranges)? {
                    return Ok(step);
                }
                Stage::Manifest(context.manifests()?.into_iter().max().unwrap_or(0))
            }
            Stage::Manifest(newest) => {
                if context.manifests()?.iter().any(|number| number <= newest) {
                    context.grow_manifest()?;
                    return Ok(PurgeStep::Progress { bytes: 0 });
                }
                let files = context.files()?;
                Stage::Deletion(files.iter().filter_map(|f| data_file(f)).max().unwrap_or(0))
            }
            Stage::Deletion(newest) => return context.await_deletion(*newest, self.last_log),
        };
        Ok(PurgeStep::Progress { bytes: 0 })
    }
}

impl Blobs {
    /// Copies the next part of the blob files. Returns `None` once all of them are deleted. The caller must
    /// compact `ranges` before the next step.
    fn step(
        &mut self,
        context: &Context<'_>,
        epoch: u64,
        ends: &[u64],
        ranges: &mut VecDeque<KeyRange>,
    ) -> Result<Option<PurgeStep>, DiskError> {
        if !self.records.is_empty() {
            return self.copy(context, epoch).map(Some);
        }
        let files = reclaim::blob_files(context.db)?;
        let find = |number: &u64| files.iter().find(|file| file.number == *number);
        if self.spans.is_empty() {
            if let Some(file) = self.copied.iter().find_map(find) {
                return Err(DiskError::io(FileNotRemoved(format!(
                    "{:06}.blob",
                    file.number
                ))));
            }
            (self.copied, self.copied_bytes) = (Vec::new(), 0);
        }
        // The reclaimer may have deleted some pending files.
        let live: BTreeSet<u64> = files.iter().map(|file| file.number).collect();
        self.pending.retain(|number| live.contains(number));
        let next = self.pending.front().and_then(find);
        let limit = (context.room_bytes / ROOM_PER_COPY).min(MAX_COPIED_BYTES);
        let fits = next.is_some_and(|file| self.copied_bytes + file.live_bytes() <= limit);
        if !self.spans.is_empty() && !fits {
            return Ok(Some(self.queue_compactions(ranges)));
        }
        let Some(file) = next else {
            return Ok(None);
        };
        Ok(Some(match self.begin(context, file, ends)? {
            None => PurgeStep::Progress { bytes: 0 },
            // This file cannot be copied yet. Compact the files that were already copied, to free their
            // space.
            Some(_) if !self.spans.is_empty() => self.queue_compactions(ranges),
            Some(obstacle) => {
                self.pending.rotate_left(1);
                obstacle
            }
        }))
    }

    /// Starts copying `file`, the first pending one, and returns `None`. If it cannot be copied yet, returns the
    /// `PurgeStep` that says why.
    fn begin(
        &mut self,
        context: &Context<'_>,
        file: &BlobFile,
        ends: &[u64],
    ) -> Result<Option<PurgeStep>, DiskError> {
        let records = context.reclaimer.records_of(context.db, file)?;
        let mut spans = self.spans.clone();
        reclaim::widen(&mut spans, &records);
        let tables = context.db.live_files().map_err(DiskError::io)?;
        if let Some(no_room) = context.lacks_room(reclaim::copy_bytes(file, &spans, &tables)) {
            return Ok(Some(no_room));
        }
        let is_settled = |record: &BlobRecord| reclaim::is_settled(record, ends);
        let (settled, unsettled): (Vec<_>, Vec<_>) = records.into_iter().partition(is_settled);
        for record in &unsettled {
            // A row that Raft may still truncate cannot be copied, so its file cannot be deleted yet.
            if context.reclaimer.current(context.db, record)?.is_some() {
                let reason = "a replica has entries that are not applied yet";
                return Ok(Some(PurgeStep::Waiting { reason }));
            }
        }
        self.pending.pop_front();
        self.records = settled.into();
        self.copied.push(file.number);
        self.copied_bytes += file.live_bytes();
        self.spans = spans;
        Ok(None)
    }

    fn queue_compactions(&mut self, ranges: &mut VecDeque<KeyRange>) -> PurgeStep {
        crash_point!("journal::purge_blob_rewritten");
        let spans = std::mem::take(&mut self.spans).into_values();
        ranges.extend(spans.map(|(from, to)| KeyRange {
            table: Table::Log,
            from: from.to_vec(),
            to: to.to_vec(),
            last_level: BottommostLevelCompaction::Skip,
        }));
        PurgeStep::Progress { bytes: 0 }
    }

    fn copy(&mut self, context: &Context<'_>, epoch: u64) -> Result<PurgeStep, DiskError> {
        if let Some(no_room) = context.lacks_room(context.max_bytes as u64) {
            return Ok(no_room);
        }
        let (reclaimer, records) = (context.reclaimer, self.records.make_contiguous());
        let (count, bytes) = reclaimer.copy(context.db, epoch, records, context.max_bytes)?;
        self.records.drain(..count);
        // Report twice the size, because each byte is both read and written.
        let bytes = 2 * bytes as u64;
        Ok(PurgeStep::Progress { bytes })
    }
}

impl Context<'_> {
    fn lacks_room(&self, need: u64) -> Option<PurgeStep> {
        let missing_bytes = need.saturating_sub(self.room_bytes);
        (missing_bytes > 0).then_some(PurgeStep::NoRoom { missing_bytes })
    }

    fn files(&self) -> Result<Vec<PathBuf>, DiskError> {
        let entries = fs::read_dir(self.db.path()).map_err(DiskError::io)?;
        let paths: io::Result<_> = entries.map(|entry| Ok(entry?.path())).collect();
        paths.map_err(DiskError::io)
    }

    fn manifests(&self) -> Result<Vec<u64>, DiskError> {
        let number = |path: &PathBuf| name(path).strip_prefix("MANIFEST-")?.parse().ok();
        Ok(self.files()?.iter().filter_map(number).collect())
    }

    /// Flushes all tables, after a dummy write. RocksDB releases old write-ahead logs only when a flush starts a
    /// new one, and it starts a new one only if the current one is not empty.
    fn flush(&self) -> Result<(), DiskError> {
        self.write_dummy()?;
        self.disk.flush()
    }

    fn write_dummy(&self) -> Result<(), DiskError> {
        let mut batch = Batch::default();
        batch.delete(Table::Meta, UNUSED_KEY);
        self.disk.write(&batch, Durability::Logged)
    }

    /// Adds an edit to the manifest, by flushing the smallest table.
    fn grow_manifest(&self) -> Result<(), DiskError> {
        self.write_dummy()?;
        let missing = || DiskError::Corrupt("the table of votes is missing".to_owned());
        let meta = self.db.cf_handle(Table::Meta.name()).ok_or_else(missing)?;
        self.db.flush_cf(meta).map_err(DiskError::io)
    }

    /// Compacts the log's level-0 files, if there is enough free space. Each of them spans all shards, so it would
    /// otherwise overlap every other file of the log.
    fn split_flushed(&self) -> Result<(), DiskError> {
        let tables = self.db.live_files().map_err(DiskError::io)?;
        for file in files_of(&tables, Table::Log).filter(|file| file.level == 0) {
            let (_, end) = key_range(file);
            self.compact(&KeyRange {
                table: Table::Log,
                from: end.to_vec(),
                to: end.to_vec(),
                last_level: BottommostLevelCompaction::Skip,
            })?;
        }
        Ok(())
    }

    fn compact(&self, range: &KeyRange) -> Result<PurgeStep, DiskError> {
        let (from, to) = (&range.from[..], &range.to[..]);
        let tables = self.db.live_files().map_err(DiskError::io)?;
        let files: Vec<&LiveFile> = files_of(&tables, range.table).collect();
        if let Some(no_room) = self.lacks_room(merge_bytes(&files, from, to)) {
            return Ok(no_room);
        }
        reclaim::compact(self.db, range.table, from, to, range.last_level)?;
        let inputs = files.iter().filter(|file| overlaps(file, from, to));
        let bytes = inputs.map(|file| file.size as u64).sum();
        Ok(PurgeStep::Progress { bytes })
    }

    /// Returns `Waiting` while an obsolete SST or blob file numbered up to `newest`, or a write-ahead log numbered up
    /// to `last_log`, still exists. Once they are gone, deletes the `.torn` files and old diagnostics, and returns `Idle`.
    fn await_deletion(&self, newest: u64, last_log: u64) -> Result<PurgeStep, DiskError> {
        let files = self.files()?;
        let tables = self.db.live_files().map_err(DiskError::io)?;
        let tables = tables.iter().filter_map(|f| data_file(Path::new(&f.name)));
        let blobs = reclaim::blob_files(self.db)?;
        let live: BTreeSet<u64> = tables.chain(blobs.iter().map(|f| f.number)).collect();
        let mut logs = files.iter().filter_map(|path| number(path, "log"));
        let has_old_log = logs.any(|number| number <= last_log);
        let mut numbers = files.iter().filter_map(|path| data_file(path));
        if has_old_log || numbers.any(|number| number <= newest && !live.contains(&number)) {
            // Flush, because files that a point read pinned during a compaction are deleted only after the next
            // flush, and an idle node would never flush by itself.
            self.flush()?;
            let reason = "obsolete files are still in use";
            return Ok(PurgeStep::Waiting { reason });
        }
        // `.torn` files matter only for recovering a damaged shard, and all shards are healthy here.
        for torn in files.iter().filter(|path| has_extension(path, "torn")) {
            fs::remove_file(torn).map_err(DiskError::io)?;
            phalanx_base::info!(file = %torn.display(), "the purge deleted the saved tail of a torn write");
        }
        // Releases up to 0.6.0 let RocksDB log keys.
        for old in files
            .iter()
            .filter(|path| name(path).starts_with("LOG.old"))
        {
            fs::remove_file(old).map_err(DiskError::io)?;
        }
        let synced = File::open(self.db.path()).and_then(|dir| dir.sync_all());
        synced.map_err(DiskError::io)?;
        Ok(PurgeStep::Idle)
    }
}

/// Returns a file from `old` that still exists and may hold old row versions. A log file that overlaps no other file
/// is ignored: it holds only current rows, and a compaction may skip it if its keys lie between two rewritten rows.
fn find_stale_file<'a>(tables: &'a [LiveFile], old: &BTreeSet<String>) -> Option<&'a LiveFile> {
    let is_of_log = |file: &&LiveFile| file.column_family_name == Table::Log.name();
    let (log, others): (Vec<_>, Vec<_>) = tables.iter().partition(is_of_log);
    let mut suspects = overlapping(log).into_iter().flatten().chain(others);
    suspects.find(|file| old.contains(&file.name))
}

/// The groups of two or more files whose keys overlap.
fn overlapping(mut files: Vec<&LiveFile>) -> Vec<Vec<&LiveFile>> {
    files.sort_by_key(|file| key_range(file));
    let (mut groups, mut reached): (Vec<Vec<&LiveFile>>, &[u8]) = (Vec::new(), &[]);
    for file in files {
        let (start, end) = key_range(file);
        match groups.last_mut() {
            Some(group) if start <= reached => group.push(file),
            _ => groups.push(vec![file]),
        }
        reached = reached.max(end);
    }
    groups.retain(|group| group.len() > 1);
    groups
}

/// Splits a group of overlapping log files into key ranges of similar size. The sizes count the files of all levels,
/// because the levels hold different keys, so no single level shows how the data is spread.
fn split_group(files: &[&LiveFile], room_bytes: u64) -> Vec<KeyRange> {
    let start = files.iter().map(|file| key_range(file).0).min();
    let limit = (room_bytes / ROOM_PER_COPY).min(MAX_RANGE_BYTES);
    let mut sized: Vec<_> = files.iter().map(|f| (key_range(f).1, f.size)).collect();
    sized.sort_unstable();
    let (mut ends, mut bytes) = (BTreeSet::new(), 0);
    ends.extend(sized.last().map(|(end, _)| *end));
    for (end, size) in sized {
        bytes += size as u64;
        if bytes >= limit {
            ends.insert(end);
            bytes = 0;
        }
    }
    ranges_between(Table::Log, start.unwrap_or_default(), ends)
}

/// Covers all keys of a table with ranges, about one for each file of its largest level.
fn split(table: Table, files: &[&LiveFile]) -> Vec<KeyRange> {
    let mut level_bytes: BTreeMap<i32, usize> = BTreeMap::new();
    for file in files {
        *level_bytes.entry(file.level).or_default() += file.size;
    }
    let Some((largest, _)) = level_bytes.into_iter().max_by_key(|(_, bytes)| *bytes) else {
        return Vec::new();
    };
    let of_level = files.iter().filter(|file| file.level == largest);
    let mut ends: BTreeSet<&[u8]> = of_level.map(|file| key_range(file).1).collect();
    ends.pop_last();
    ends.insert(&LAST_KEY);
    ranges_between(table, &rows::shard_start(0), ends)
}

fn ranges_between(table: Table, start: &[u8], ends: BTreeSet<&[u8]>) -> Vec<KeyRange> {
    let mut from = start.to_vec();
    let mut ranges = Vec::new();
    for to in ends {
        ranges.push(KeyRange {
            table,
            from: std::mem::replace(&mut from, [to, &[0]].concat()),
            to: to.to_vec(),
            last_level: BottommostLevelCompaction::ForceOptimized,
        });
    }
    ranges
}

fn name(path: &Path) -> &str {
    let name = path.file_name().and_then(|name| name.to_str());
    name.unwrap_or_default()
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found == extension)
}

/// The file's number, if it has this extension. All RocksDB file types share one counter.
fn number(path: &Path, extension: &str) -> Option<u64> {
    let stem = path
        .file_stem()
        .filter(|_| has_extension(path, extension))?;
    stem.to_str()?.parse().ok()
}

/// The number of a table file or a blob file.
fn data_file(path: &Path) -> Option<u64> {
    number(path, "sst").or_else(|| number(path, "blob"))
}
