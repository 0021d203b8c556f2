//! Derives index rows from committed records. A gap in positions takes the shard out of service.
//!
//! Invariant: a shard's rows and its applied mark are written in one batch to one table, and
//! rewriting them is idempotent.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::erasure::claims;
use phalanx_actors::format::record::{FLAG_EFFECTS, FLAG_GENERATED_KEY, FLAG_LASTING_KEY};
use phalanx_actors::format::{effects, erasure};
use phalanx_actors::names::{ShardId, StreamName};

use super::effect_index::{EffectIndex, EffectIndexError};
use super::erasure_index;
use super::queue::IndexWork;
use super::shard::{Shard, last_phase_change};
use super::shared::Shared;
use crate::format::disk::{Batch, DiskError, Table};
use crate::format::erasure_rows::Marker;
use crate::format::rows::{self, AppliedRow, DedupRow, StreamRow};
use crate::format::run::{self, leading_run};
use crate::format::types::AppliedRecord;

/// Adds the index and snapshot rows for `work` to `batch`. Returns, for each shard with applied entries, the
/// position up to which it is indexed once the batch is written.
pub(crate) fn fill(
    batch: &mut Batch,
    shared: &Shared,
    work: &[IndexWork],
) -> Result<BTreeMap<ShardId, u64>, DiskError> {
    let mut applied: BTreeMap<ShardId, AppliedRow> = BTreeMap::new();
    let mut effects: BTreeMap<ShardId, EffectIndex<'_>> = BTreeMap::new();
    let mut phase_changes = BTreeMap::new();
    let (mut key, mut value) = (Vec::with_capacity(64), Vec::with_capacity(64));
    for work in work {
        let epoch = work.epoch();
        let shard = &epoch.shard;
        if shared.shard(*shard).map(Shard::epoch) != Some(epoch) {
            continue;
        }
        match work {
            IndexWork::Apply(_, records, mark) => {
                let before = applied.get(shard).map(|row| row.position);
                let Some(before) = before.or_else(|| shared.indexed(*shard)) else {
                    continue;
                };
                let Some(position) = position_after(shared, *shard, before, records) else {
                    continue;
                };
                if let Err(error) = index_effects(&mut effects, shared, *shard, before, records) {
                    // Drop this batch's updates of both the shard's effects and its `AppliedRow`. Writing only
                    // one of them would make them disagree.
                    effects.remove(shard);
                    applied.remove(shard);
                    refuse(shared, *shard, error)?;
                    continue;
                }
                put_runs(
                    batch,
                    &mut key,
                    &mut value,
                    shared.retention_us,
                    *shard,
                    records,
                )?;
                delete_erased_snapshots(batch, shared, *shard, records);
                if let Some(record) = last_phase_change(records) {
                    phase_changes.insert(*shard, &record.bytes[..]);
                }
                let row = AppliedRow {
                    index: mark.index,
                    position,
                    state: mark.state.clone(),
                };
                applied.insert(*shard, row);
            }
            IndexWork::Snapshot(_, stream, _) | IndexWork::PastSnapshot(_, stream, _, Some(_))
                // A claim loads from its newest record, and a snapshot could bring its name back after a purge.
                if claims::is_claim(stream) || may_be_erased(shared, *shard, stream) => {}
            IndexWork::Snapshot(_, stream, snapshot) => {
                rows::snapshot_key(&mut key, *shard, stream);
                batch.put(Table::Snapshot, &key, [&rows::seal_snapshot(snapshot)?[..]]);
            }
            IndexWork::PastSnapshot(_, stream, sequence, snapshot) => {
                rows::past_snapshot_key(&mut key, *shard, stream, *sequence);
                match snapshot.as_deref().map(rows::seal_snapshot).transpose()? {
                    Some(row) => batch.put(Table::Snapshot, &key, [&row[..]]),
                    None => batch.delete(Table::Snapshot, &key),
                }
            }
        }
    }
    for index in effects.into_values() {
        index.write(batch)?;
    }
    for (shard, row) in &applied {
        batch.put(Table::Index, &rows::applied_key(*shard), [&row.seal()?[..]]);
        if let Some(record) = phase_changes.remove(shard) {
            batch.put(Table::Index, &rows::phase_key(*shard), [record]);
        }
    }
    batch.sort();
    Ok(applied
        .into_iter()
        .map(|(shard, row)| (shard, row.position))
        .collect())
}

/// Whether `stream` is erased, or the lookup failed. A wrong `true` only drops a snapshot, which is a cache.
fn may_be_erased(shared: &Shared, shard: ShardId, stream: &StreamName) -> bool {
    let is_erased = |shard: &Shard| erasure_index::is_erased(&*shared.disk, shard, stream);
    !matches!(shared.shard(shard).map(is_erased), Some(Ok(false)))
}

/// Deletes the snapshots and cached states of the streams whose tombstones are among the records.
fn delete_erased_snapshots(
    batch: &mut Batch,
    shared: &Shared,
    shard: ShardId,
    records: &[AppliedRecord],
) {
    let records = records.iter().map(|applied| &applied.record);
    for record in records.filter(|record| erasure::is_tombstone(record)) {
        let stream = &record.stream;
        shared.folds.evict(stream);
        // Failure is harmless: reads already ignore an erased stream's snapshots, and the purge deletes them again.
        if let Err(error) = erasure_index::delete_snapshots(batch, &*shared.disk, shard, stream) {
            phalanx_base::warn!(shard, %stream, %error, "failed to delete an erased stream's snapshots");
        }
    }
}

/// Applies the records after position number `indexed` to the shard's effects and erasures.
fn index_effects<'a>(
    all: &mut BTreeMap<ShardId, EffectIndex<'a>>,
    shared: &'a Shared,
    shard: ShardId,
    indexed: u64,
    records: &[AppliedRecord],
) -> Result<(), EffectIndexError> {
    for applied in records {
        let record = &applied.record;
        let marker = Marker::of(record);
        let is_plain = record.flags & FLAG_EFFECTS == 0 && marker.is_none();
        if is_plain || record.first_position <= indexed {
            continue;
        }
        let index = match all.entry(shard) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(EffectIndex::new(&*shared.disk, shard)?),
        };
        if let Some(marker) = marker {
            erasure_index::apply(index, shard, applied, marker)?;
        }
        index.apply(record)?;
    }
    Ok(())
}

/// Takes the shard out of service if its effect rows are damaged. Any other disk error fails the whole batch.
fn refuse(shared: &Shared, shard: ShardId, error: EffectIndexError) -> Result<(), DiskError> {
    match error {
        EffectIndexError::Codec(_) | EffectIndexError::Disk(DiskError::Corrupt(_)) => {
            if let Some(shard) = shared.shard(shard) {
                shard.refuse(shard.corrupt("the index of effects", error));
            }
            Ok(())
        }
        EffectIndexError::Disk(error) => Err(error),
    }
}

/// Returns the position of the last event in `records`, or `position` if that is greater. Returns `None` if the
/// shard is out of service. If `records` do not follow `position` without a gap, takes it out of service.
fn position_after(
    shared: &Shared,
    shard: ShardId,
    position: u64,
    records: &[AppliedRecord],
) -> Option<u64> {
    let state = shared.shard(shard)?;
    state.health().ok()?;
    let mut position = position;
    for applied in records {
        let first = applied.record.first_position;
        if first > position + 1 {
            let what = format!("log row {}.{}", applied.index, applied.slot);
            let reason = format!("position {first} does not follow {position}");
            state.refuse(state.corrupt(what, reason));
            return None;
        }
        let last = first + u64::from(applied.record.event_count).saturating_sub(1);
        position = position.max(last);
    }
    Some(position)
}

/// Splits records into runs: consecutive records of one stream within one log entry. Yields each run with its index
/// row. `records` must consist of whole entries, in log order.
pub(crate) fn runs(
    records: &[AppliedRecord],
) -> impl Iterator<Item = (&AppliedRecord, &[AppliedRecord], StreamRow)> {
    let mut rest = records;
    std::iter::from_fn(move || {
        let first = rest.first()?;
        let entry = rest.iter().take_while(|next| next.index == first.index);
        let length = leading_run(entry.map(|applied| &applied.record));
        let (run, tail) = rest.split_at_checked(length)?;
        let row = StreamRow {
            index: first.index,
            slot: first.slot,
            records: u32::try_from(length).unwrap_or(u32::MAX),
            event_count: run::event_count(run.iter().map(|applied| &applied.record)),
            first_position: first.record.first_position,
            ends_entry: tail.first().is_none_or(|next| next.index != first.index),
        };
        rest = tail;
        Some((first, run, row))
    })
}

fn put_runs(
    batch: &mut Batch,
    key: &mut Vec<u8>,
    value: &mut Vec<u8>,
    retention_us: i64,
    shard: ShardId,
    records: &[AppliedRecord],
) -> Result<(), CodecError> {
    for (first, run, row) in runs(records) {
        let record = &first.record;
        if claims::is_void(record) {
            continue;
        }
        rows::stream_key(key, shard, &record.stream, record.first_sequence);
        row.seal_into(value)?;
        batch.put(Table::Index, key, [value.as_slice()]);
        for (nth, AppliedRecord { record, .. }) in (0..).zip(run) {
            if record.flags & FLAG_GENERATED_KEY != 0 {
                continue;
            }
            let is_lasting = record.flags & FLAG_LASTING_KEY != 0;
            // A receipt or transaction header carries another stream's idempotency key, so index the key
            // under that stream.
            match record.flags & FLAG_EFFECTS != 0 {
                true => {
                    rows::dedup_key(key, shard, &effects::home_stream(record)?, record.key_hash)
                }
                false => rows::dedup_key(key, shard, &record.stream, record.key_hash),
            }
            let row = DedupRow {
                index: row.index,
                slot: row.slot,
                nth,
                expires_us: match is_lasting {
                    true => i64::MAX,
                    false => record.time_us.saturating_add(retention_us),
                },
            };
            row.seal_into(value)?;
            batch.put(Table::Index, key, [value.as_slice()]);
        }
    }
    Ok(())
}
