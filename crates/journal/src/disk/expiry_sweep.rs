//! Removes expired idempotency keys from index ranges where no writes trigger compaction.
//!
//! Invariant: a range is compacted only if its dead rows (expired keys and tombstones) amount to at least a tenth of
//! the rows in its largest file. The amount rewritten is therefore proportional to the number of expired keys,
//! regardless of the index's size.

use std::ops::ControlFlow;

use rocksdb::{BottommostLevelCompaction, DB, LiveFile};

use super::expiry_filter::is_expired;
use super::reclaim::{self, files_of, key_range, merge_bytes, overlaps};
use super::rocks::RocksDisk;
use crate::format::disk::{DiskError, Scan, Swept, Table};

const ROWS_PER_DEAD_ROW: u64 = 10;

/// See [`Disk::sweep_keys`](crate::format::disk::Disk::sweep_keys).
pub(super) fn step(
    disk: &RocksDisk,
    db: &DB,
    from: &[u8],
    now_us: i64,
    room_bytes: u64,
) -> Result<Option<Swept>, DiskError> {
    let tables = db.live_files().map_err(DiskError::io)?;
    let files: Vec<&LiveFile> = files_of(&tables, Table::Index).collect();
    // End the range at the first key where an SST file ends, so that it overlaps at most one file in each sorted
    // level.
    let ends = files.iter().map(|file| key_range(file).1);
    let Some(to) = ends.filter(|end| *end >= from).min() else {
        return Ok(None);
    };
    let next = [to, &[0]].concat();
    let expired = count_expired(disk, from, &next, now_us)?;
    // Count tombstones too, because a compaction above the last level turns expired keys into tombstones.
    let ending = files.iter().filter(|file| key_range(file).1 == to);
    let dead = expired + ending.map(|file| file.num_deletions).sum::<u64>();
    let mut inputs = files.iter().filter(|file| overlaps(file, from, to));
    let pays = dead > 0 && inputs.all(|file| file.num_entries <= dead * ROWS_PER_DEAD_ROW);
    if !pays || merge_bytes(&files, from, to) > room_bytes {
        return Ok(Some(Swept { next, keys: 0 }));
    }
    let last_level = BottommostLevelCompaction::ForceOptimized;
    reclaim::compact(db, Table::Index, from, to, last_level)?;
    Ok(Some(Swept {
        next,
        keys: expired,
    }))
}

fn count_expired(disk: &RocksDisk, from: &[u8], to: &[u8], now_us: i64) -> Result<u64, DiskError> {
    let scan = Scan {
        table: Table::Index,
        from,
        to,
        within_stream: false,
    };
    let mut expired = 0;
    let mut count = |key: &[u8], value: &[u8]| {
        expired += u64::from(is_expired(key, value, now_us));
        ControlFlow::Continue(())
    };
    disk.scan_with(scan, |options| options.fill_cache(false), &mut count)?;
    Ok(expired)
}
