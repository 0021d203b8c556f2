//! Derives the index rows of erased streams, and finds the snapshots that must be deleted with them.
//!
//! Invariant: a purged stream has the same index rows whether they were built from its original records or from
//! the empty stubs that replace those records.

use std::ops::ControlFlow;

use phalanx_actors::names::{ShardId, StreamName};

use super::effect_index::{EffectIndex, EffectIndexError};
use super::shard::Shard;
use crate::format::disk::{Batch, Disk, DiskError, Scan, Table};
use crate::format::erasure_rows::{self, Erasure, LastPurge, Marker, OVERDUE_US, PurgeRow};
use crate::format::rows;
use crate::format::types::AppliedRecord;

/// Updates the index for a tombstone, stub or purge record. Call before indexing the record's own effects.
pub(super) fn apply(
    index: &mut EffectIndex<'_>,
    shard: ShardId,
    applied: &AppliedRecord,
    marker: Marker,
) -> Result<(), EffectIndexError> {
    let record = &applied.record;
    let (position, time_us) = (record.first_position, record.time_us);
    let key = || erasure_rows::erasure_key(shard, &record.stream);
    let tombstone = match marker {
        Marker::Purge(purge) => {
            let record = LastPurge {
                position,
                index: applied.index,
                time_us,
            };
            return list(index, shard, &PurgeRow { record, purge });
        }
        Marker::Stub if index.get::<Erasure>(&key())?.is_some() => return Ok(()),
        Marker::Stub => None,
        Marker::Tombstone => {
            index.remove_all(&record.stream, |effect| effect.delivery.timer.is_some())?;
            Some(position)
        }
    };
    let erasure = Erasure {
        tombstone,
        time_us,
        purge: None,
    };
    index.put(key(), &erasure)?;
    let awaiting = erasure_rows::awaiting_key(shard, &record.stream);
    index.put(awaiting, &(position, time_us))
}

fn list(
    index: &mut EffectIndex<'_>,
    shard: ShardId,
    row: &PurgeRow,
) -> Result<(), EffectIndexError> {
    let record = row.record;
    for stream in &row.purge.streams {
        // Remove the stream's effects, because they contain command data. This also keeps replicas equal: one that
        // builds its index after the purge never sees these effects.
        index.remove_all(stream, |_| true)?;
        if row.purge.claims.is_none() {
            let key = erasure_rows::awaiting_key(shard, stream);
            if let Some((position, _)) = index.get::<(u64, i64)>(&key)? {
                index.put(key, &(position, OVERDUE_US))?;
            }
            continue;
        }
        let key = erasure_rows::erasure_key(shard, stream);
        let known = index.get::<Erasure>(&key)?;
        let known = known.filter(|known| known.tombstone.is_some());
        let erasure = Erasure {
            tombstone: known.and_then(|known| known.tombstone),
            time_us: known.map_or(record.time_us, |known| known.time_us),
            purge: Some(record.position),
        };
        index.put(key, &erasure)?;
        index.delete(erasure_rows::awaiting_key(shard, stream));
    }
    index.put_sealed(erasure_rows::purge_key(shard, record.position), row.seal()?);
    Ok(())
}

/// Whether a stream is erased, as of the applied records. Skips the disk for shards without erasures.
pub(crate) fn is_erased(
    disk: &dyn Disk,
    shard: &Shard,
    stream: &StreamName,
) -> Result<bool, DiskError> {
    if !shard.erasures.has_any() {
        return Ok(false);
    }
    if shard.erasures.is_hidden(stream) {
        return Ok(true);
    }
    let key = erasure_rows::erasure_key(shard.id, stream);
    Ok(disk.get(Table::Index, &key)?.is_some())
}

/// Adds deletions for all of a stream's snapshots to a batch. They are deleted one by one, because a range
/// tombstone per stream would slow down every read of the table.
pub(crate) fn delete_snapshots(
    batch: &mut Batch,
    disk: &dyn Disk,
    shard: ShardId,
    stream: &StreamName,
) -> Result<(), DiskError> {
    let (mut from, mut to) = (Vec::new(), Vec::new());
    rows::snapshot_key(&mut from, shard, stream);
    rows::past_snapshot_key(&mut to, shard, stream, u64::MAX);
    let scan = Scan {
        table: Table::Snapshot,
        from: &from,
        to: &to,
        within_stream: false,
    };
    disk.scan(scan, &mut |key, _| {
        batch.delete(Table::Snapshot, key);
        ControlFlow::Continue(())
    })
}
