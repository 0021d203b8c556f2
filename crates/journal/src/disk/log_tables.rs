//! Manages the log's table files. Below level 0, each file holds a single shard, so a replica's files can be
//! deleted without reading them.
//!
//! Invariant: a file that refers to blobs is only ever removed by compaction. If it were deleted directly, RocksDB
//! would not count its blobs as garbage, and a purge would then leave them on disk.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_actors::names::ShardId;
use rocksdb::{DB, LiveFile, ReadOptions};

use super::reclaim::{files_of, handle, key_range, overlaps};
use crate::format::disk::{DiskError, Table};
use crate::format::rows;

const SPLIT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Waits until compaction has split the flushed files by shard.
pub(super) fn await_split(db: &DB) -> Result<(), DiskError> {
    let (log, began) = (handle(db, Table::Log)?, Instant::now());
    let has = |name: &str| {
        db.property_int_value_cf(log, name)
            .is_ok_and(|n| n > Some(0))
    };
    let errors = || db.property_int_value("rocksdb.background-errors");
    let before = errors();
    while has("rocksdb.num-files-at-level0")
        && (has("rocksdb.compaction-pending") || has("rocksdb.num-running-compactions"))
        && errors() == before
        && began.elapsed() < SPLIT_TIMEOUT
    {
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Deletes the log's table files that hold only this shard. Older versions of their rows in other files can become
/// visible again, so the caller must then delete the shard's key range.
pub(super) fn delete(db: &DB, shard: ShardId) -> Result<(), DiskError> {
    let log = handle(db, Table::Log)?;
    let (from, to) = range_without_blobs(db, shard)?;
    if from >= to {
        return Ok(());
    }
    // Hold an iterator to pin the files. They are then unlinked on a background thread when it is dropped.
    let mut options = ReadOptions::default();
    options.set_background_purge_on_iterator_cleanup(true);
    let _reader = db.raw_iterator_cf_opt(log, options);
    db.delete_file_in_range_cf(log, from, to)
        .map_err(DiskError::io)
}

/// The shard whose [`delete`] call would remove this file, if there is one.
pub(super) fn owner(db: &DB, file: &LiveFile) -> Option<ShardId> {
    let (start, end) = key_range(file);
    let shard = ShardId::from_be_bytes(*start.first_chunk()?);
    let (from, to) = range_without_blobs(db, shard).ok()?;
    (file.level > 0 && &from[..] <= start && end <= &to[..]).then_some(shard)
}

/// The part of a shard's key range that lies after the last file that may refer to blobs. The result is valid
/// only as long as no blobs are written.
fn range_without_blobs(db: &DB, shard: ShardId) -> Result<(Vec<u8>, Vec<u8>), DiskError> {
    let (from, to) = rows::shard_range(shard);
    // List the files before reading the property, so that a file compacted in between is assumed to have
    // blobs.
    let files = db.live_files().map_err(DiskError::io)?;
    let listing = db.property_value_cf(handle(db, Table::Log)?, "rocksdb.sstables");
    let listing = listing.map_err(DiskError::io)?.unwrap_or_default();
    if !listing.contains("blob") {
        return Ok((from.to_vec(), to.to_vec()));
    }
    // An SST file's line is `NUMBER:SIZE[...][...]`, followed by `blob_file:NUMBER` if it refers to blobs.
    let plain = listing.lines().filter(|line| !line.contains("blob"));
    let plain = plain.filter_map(|line| line.trim().split_once(':'));
    let plain: BTreeSet<String> = plain
        .map(|(number, _)| format!("{number:0>6}.sst"))
        .collect();
    let with_blobs = files_of(&files, Table::Log)
        .filter(|file| overlaps(file, &from, &to) && !plain.contains(name(file)));
    let ends = with_blobs.map(|file| [key_range(file).1, &[0]].concat());
    Ok((ends.max().unwrap_or_else(|| from.to_vec()), to.to_vec()))
}

pub(super) fn name(file: &LiveFile) -> &str {
    file.name.trim_start_matches('/')
}
