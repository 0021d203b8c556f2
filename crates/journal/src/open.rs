//! Opens the journal: locks the directory, opens the disk, and checks that each shard still has all
//! acknowledged data.
//!
//! A shard is taken out of service if its log or votes end before the high-water mark, its log's tail is
//! corrupt, or its index does not match its log. Opening fails altogether if the disk cannot be read for these
//! checks.
//!
//! Invariant: such a shard keeps its high-water mark, so it stays out of service after a restart.

mod builds;
pub(super) mod directory;
pub(super) mod format_version;
pub(super) mod maintenance;
pub(super) mod quarantine;
mod read_only;
mod salvage;
mod start_over;

use std::sync::Arc;

use bytes::Bytes;
use phalanx_actors::format::erasure::claims;
use phalanx_actors::format::record::Record;
use phalanx_actors::layout::{Boundaries, Layout};
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::builds::Builds;
use phalanx_actors::replay::cache::FoldCache;
use phalanx_actors::replay::ports::{Clock, JournalError};
use tokio::sync::Notify;
use uuid::Uuid;

use self::directory::{Directory, Format, io};
use self::quarantine::{clear_damage_marker, recorded_damage};
use super::disk::memory::MemoryDisk;
use super::disk::rocks::RocksDisk;
use super::disk::rocks_errors::proves_damage;
use super::format::disk::{Disk, Scan, Table};
use super::format::entries::{Damage, PositionedEntry};
use super::format::mark::{self, Marks, ShardMark};
use super::format::rows::{self, AppliedRow, StreamRow, VoteRow};
use super::format::types::{Applied, AppliedRecord, JournalOptions, LogPayload, OpenError};
use super::read::erasures;
use super::read::log::{ReadError, read_rows};
use super::write::disk_monitor::SpaceFlags;
use super::write::due_snapshots::DueSnapshots;
use super::write::expiry_clock::ExpiryClock;
use super::write::index;
use super::write::queue::Queue;
use super::write::shard::{LogEnd, LogState, Shard};
use super::write::shared::Shared;
use super::write::writer::Writer;

/// How many of each log's last entries are verified at startup.
const VERIFIED_TAIL: u64 = 16;
/// How many of each log's last rows are checked against the index at startup.
const VERIFIED_RUNS: usize = 64;

/// An open disk and its metadata.
pub(crate) struct Opened {
    pub(crate) disk: Box<dyn Disk>,
    pub(crate) marks: Marks,
    pub(crate) incarnation: Uuid,
    pub(crate) layout: Layout,
    pub(crate) builds: Builds,
    /// Must be dropped after `disk`, because it holds the data directory's lock.
    pub(crate) directory: Option<Directory>,
}

pub(crate) fn open_rocks(
    options: &JournalOptions,
    boundaries: Option<&Boundaries>,
    clock: &Arc<dyn Clock>,
) -> Result<Opened, OpenError> {
    let mut directory = Directory::open(&options.data_dir, &options.identity, boundaries)?;
    let disk = open_or_quarantine(options, &mut directory, clock)?;
    Ok(Opened {
        disk: Box::new(disk),
        marks: directory.marks.clone(),
        incarnation: directory.format.incarnation(),
        layout: directory.format.layout(),
        builds: builds::record(&options.data_dir),
        directory: Some(directory),
    })
}

/// Opens the database. If it is damaged and peers can rebuild it, quarantines it and opens an empty one.
fn open_or_quarantine(
    options: &JournalOptions,
    directory: &mut Directory,
    clock: &Arc<dyn Clock>,
) -> Result<RocksDisk, OpenError> {
    let open = |directory: &Directory| {
        let mark = directory.mark_file()?;
        // A killed process may have left the high-water mark's newest slot unsynced. Sync it before the other slot
        // is overwritten, so that a power loss leaves at least one valid slot.
        mark.sync_data()
            .map_err(|error| io(&options.data_dir, error))?;
        RocksDisk::open(options, directory.database(), mark, clock)
    };
    let (quarantine, database) = (directory.quarantine(), directory.database());
    if !options.is_replicated || quarantine.is_occupied() {
        clear_damage_marker(&database);
        return open(directory);
    }
    let reason = match recorded_damage(&database) {
        Some(reason) => reason,
        None => match open(directory) {
            Err(OpenError::Damaged { file, reason, .. }) if proves_damage(&reason) => {
                format!("{} is damaged: {reason}", file.display())
            }
            opened => return opened,
        },
    };
    let kept = quarantine.path();
    phalanx_base::error!(%reason, kept = %kept.display(), "the database is damaged; moving it to a separate directory and rebuilding all of this node's replicas");
    quarantine
        .admit(&mut directory.marks)
        .map_err(|error| io(&kept, error))?;
    open(directory)
}

pub(crate) fn open_memory(
    options: &JournalOptions,
    boundaries: Option<&Boundaries>,
    disk: &MemoryDisk,
) -> Result<Opened, OpenError> {
    let data_dir = &options.data_dir;
    let handle = disk.attach().ok_or_else(|| OpenError::Locked {
        data_dir: data_dir.clone(),
        lock: data_dir.join("memory"),
        holder: String::new(),
    })?;
    let damaged = |error: phalanx_actors::format::codec::CodecError| OpenError::Damaged {
        file: data_dir.join("memory"),
        shards: format!("0 to {}", options.identity.shards.saturating_sub(1)),
        reason: error.to_string(),
    };
    let make = || Format::new(&options.identity, boundaries, Uuid::new_v4()).seal();
    let format = disk.format(make).and_then(|bytes| Format::open(&bytes));
    let format = format.map_err(damaged)?;
    format.check(&options.identity, boundaries, data_dir)?;
    let [a, b] = disk.marks();
    let marks = if a.is_empty() && b.is_empty() {
        Marks::new(options.identity.shards)
    } else {
        mark::load([&a, &b], options.identity.shards).map_err(damaged)?
    };
    Ok(Opened {
        disk: Box::new(handle),
        marks,
        incarnation: format.incarnation(),
        layout: format.layout(),
        builds: Builds::ONE,
        directory: None,
    })
}

/// Loads every shard and builds the shared state.
pub(crate) fn build(
    options: &JournalOptions,
    opened: Opened,
    clock: Arc<ExpiryClock>,
) -> Result<Shared, OpenError> {
    let disk = opened.disk;
    let ids = 0..options.identity.shards;
    let shards = ids.zip(&opened.marks.shards);
    let shards: Vec<Shard> = shards
        .map(|(id, mark)| load_shard(&*disk, id, *mark))
        .collect::<Result<_, _>>()?;
    let mut marks = opened.marks;
    marks.catch_up(&shards);
    let retention_us = i64::try_from(options.idempotency_retention.as_micros()).unwrap_or(i64::MAX);
    Ok(Shared {
        writer: Writer::new(marks, options.reserve_free_bytes),
        inline: disk.writes_inline(),
        disk,
        clock,
        shards,
        builds: opened.builds,
        folds: Arc::new(FoldCache::new(options.fold_cache_bytes)),
        queue: Queue::default(),
        due_snapshots: DueSnapshots::default(),
        purge_wanted: Notify::new(),
        space_flags: SpaceFlags::default(),
        reserve_bytes: options.reserve_free_bytes,
        fatal: options.fatal.clone(),
        log_cache_bytes: options.log_cache_bytes_per_shard,
        retention_us,
    })
}

/// Loads one shard. If it is damaged, returns an empty shard that is marked as corrupt.
fn load_shard(disk: &dyn Disk, id: ShardId, mark: ShardMark) -> Result<Shard, OpenError> {
    let loaded = check_shard(disk, id, mark).and_then(|(log, position)| {
        let shard = Shard::new(id, log, position);
        shard.erasures.replace(erasures::load(disk, id)?);
        *shard.phase_change.lock() = read_phase_change(disk, id)?;
        Ok(shard)
    });
    let error = match loaded {
        Ok(shard) => return Ok(shard),
        Err(error) => error,
    };
    let shard = Shard::new(id, LogState::default(), 0);
    match error.report(&shard) {
        JournalError::Corrupt { .. } => Ok(shard),
        // Fail startup. Unlike corruption, an I/O error triggers no repair, so if the node started anyway, the
        // shard would stay unavailable until the next restart.
        JournalError::Io(source) => Err(OpenError::Unreadable { shard: id, source }),
    }
}

/// Reads and checks one shard. Returns its log state and indexed position.
pub(crate) fn check_shard(
    disk: &dyn Disk,
    id: ShardId,
    mark: ShardMark,
) -> Result<(LogState, u64), ReadError> {
    if mark.is_abandoned() {
        let reason = "the process ended while deleting the replica, or the database was damaged and replaced";
        return Err(damage("the local replica", reason));
    }
    let vote = read_vote(disk, id)?;
    let votes = vote.as_ref().map_or(0, |row| row.number);
    if votes < mark.votes {
        let reason = format!(
            "a Raft vote was lost: the last vote on disk is number {votes}, but vote {} had already been synced",
            mark.votes
        );
        return Err(damage("the write-ahead log (votes)", reason));
    }
    let last_index = last_index(disk, id)?;
    let end = last_index.map_or(0, |index| index + 1);
    if end < mark.end {
        let found = last_index.map_or_else(|| "is empty".to_owned(), |i| format!("ends at {i}"));
        let reason = format!(
            "the log {found}, but entry {} had already been synced to disk",
            mark.end - 1
        );
        return Err(damage("the write-ahead log", reason));
    }
    let first_index = first_index(disk, id)?;
    if mark.first > 0 && first_index.map(|index| index + 1) != Some(mark.first) {
        let reason = format!(
            "the log's first index is {first_index:?}, but should be {}",
            mark.first - 1
        );
        return Err(damage("the log", reason));
    }
    let first = first_index.unwrap_or(end);
    // Reading the log's last entries verifies them, including that their positions have no gaps.
    let tail_from = end.saturating_sub(VERIFIED_TAIL).max(first);
    let tail = read_rows(disk, id, tail_from..end, usize::MAX)?;
    let applied = read_applied(disk, id)?;
    let position = applied.as_ref().map_or(0, |row| row.position);
    if let Some(applied) = &applied {
        check_applied(disk, id, first..end, applied, &tail)?;
    }
    let mut log = LogState::default();
    log.first_index = first_index;
    log.end = tail.last().map(|last| LogEnd {
        index: last.entry.index,
        meta: last.entry.meta.clone(),
        last_position: last.last_position,
    });
    log.applied = applied.map(|row| Applied {
        index: row.index,
        state: row.state,
    });
    log.purged = read_note(disk, &rows::purged_key(id), "the last purged log id")?;
    log.vote = vote.map(|row| row.vote);
    log.votes = votes;
    log.written_end = end;
    Ok((log, position))
}

pub(crate) fn damage(what: impl Into<String>, reason: impl ToString) -> ReadError {
    ReadError::Damage(Damage::new(what, reason))
}

pub(crate) fn read_vote(disk: &dyn Disk, id: ShardId) -> Result<Option<VoteRow>, ReadError> {
    let row = disk
        .get(Table::Meta, &rows::vote_key(id))
        .map_err(ReadError::Disk)?;
    let row = row.map(|row| VoteRow::open(&row)).transpose();
    row.map_err(|error| damage("the vote", error))
}

/// Reads an opaque Raft value; `what` names it in errors.
pub(crate) fn read_note(
    disk: &dyn Disk,
    key: &[u8],
    what: &str,
) -> Result<Option<Bytes>, ReadError> {
    let row = disk.get(Table::Meta, key).map_err(ReadError::Disk)?;
    let row = row.map(|row| rows::open_note(&row)).transpose();
    row.map_err(|error| damage(what, error))
}

fn read_applied(disk: &dyn Disk, id: ShardId) -> Result<Option<AppliedRow>, ReadError> {
    let row = disk
        .get(Table::Index, &rows::applied_key(id))
        .map_err(ReadError::Disk)?;
    let row = row.map(|row| AppliedRow::open(&row)).transpose();
    row.map_err(|error| damage("the applied mark", error))
}

fn read_phase_change(disk: &dyn Disk, id: ShardId) -> Result<Option<Record>, ReadError> {
    let row = disk
        .get(Table::Index, &rows::phase_key(id))
        .map_err(ReadError::Disk)?;
    let record = row.map(Record::from_stored).transpose();
    record.map_err(|error| damage("the index", error))
}

fn last_index(disk: &dyn Disk, id: ShardId) -> Result<Option<u64>, ReadError> {
    let (from, to) = (
        rows::log_key(id, 0, 0),
        rows::log_key(id, u64::MAX, u32::MAX),
    );
    let last = disk.last(whole_log(&from, &to)).map_err(ReadError::Disk)?;
    let Some((key, _)) = last else {
        return Ok(None);
    };
    let parsed = rows::parse_log_key(&key);
    let (_, index, _) = parsed.ok_or_else(|| damage("a log key", "wrong length"))?;
    Ok(Some(index))
}

fn first_index(disk: &dyn Disk, id: ShardId) -> Result<Option<u64>, ReadError> {
    let (from, to) = (
        rows::log_key(id, 0, 0),
        rows::log_key(id, u64::MAX, u32::MAX),
    );
    let mut first = None;
    let scanned = disk.scan(whole_log(&from, &to), &mut |key, _| {
        first = rows::parse_log_key(key).map(|(_, index, _)| index);
        std::ops::ControlFlow::Break(())
    });
    scanned.map_err(ReadError::Disk)?;
    Ok(first)
}

fn whole_log<'a>(from: &'a [u8], to: &'a [u8]) -> Scan<'a> {
    Scan {
        table: Table::Log,
        from,
        to,
        within_stream: false,
    }
}

/// Checks the index against the log. The last applied entry must be in the log, at the position that the index
/// records. The applied records in `tail` must be indexed.
fn check_applied(
    disk: &dyn Disk,
    id: ShardId,
    log: std::ops::Range<u64>,
    applied: &AppliedRow,
    tail: &[PositionedEntry],
) -> Result<(), ReadError> {
    if log.is_empty() || !log.contains(&applied.index) {
        let reason = format!(
            "entry {} is marked as applied, but the log only contains the entries in the range {log:?}",
            applied.index
        );
        return Err(damage("the log", reason));
    }
    let at = read_rows(disk, id, applied.index..applied.index + 1, 1)?;
    let position = at.first().map_or(0, |positioned| positioned.last_position);
    if position != applied.position {
        let found = applied.position;
        let reason = format!(
            "the last applied entry ends at position {found} in the index, but at {position} in the log"
        );
        return Err(damage("the applied mark", reason));
    }
    let mut records = Vec::new();
    for positioned in tail
        .iter()
        .filter(|positioned| positioned.entry.index <= applied.index)
    {
        if let LogPayload::Records(list) = &positioned.entry.payload {
            records.extend((0..).zip(list.iter()).map(|(slot, record)| AppliedRecord {
                index: positioned.entry.index,
                slot,
                record: record.clone(),
            }));
        }
    }
    check_indexed(disk, id, &records)
}

/// Checks that the newest records are indexed.
fn check_indexed(disk: &dyn Disk, id: ShardId, records: &[AppliedRecord]) -> Result<(), ReadError> {
    let mut key = Vec::new();
    let runs: Vec<_> = index::runs(records).collect();
    for (first, _, expected) in runs.iter().rev().take(VERIFIED_RUNS) {
        let record = &first.record;
        // A purge may have split such a run since it was indexed.
        if claims::is_sparse(&record.stream) || claims::is_void(record) {
            continue;
        }
        rows::stream_key(&mut key, id, &record.stream, record.first_sequence);
        let row = disk.get(Table::Index, &key).map_err(ReadError::Disk)?;
        let row = row.map(|row| StreamRow::open(&row)).transpose();
        let row = row.map_err(|error| damage("the index", error))?;
        if row != Some(*expected) {
            let reason = format!("event {} is not indexed", record.first_sequence);
            return Err(damage(format!("the index of {}", record.stream), reason));
        }
    }
    Ok(())
}
