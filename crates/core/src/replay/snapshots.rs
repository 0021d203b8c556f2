//! Finds the snapshot from which a fold can start.
//!
//! A stream has one *newest* snapshot, which each save overwrites, and *past* ones that are kept (see `refresh`).
//! Invariant: past snapshots are searched only if there is a newest one, so streams that are too short to have a
//! snapshot cost no further reads.
//!
//! A snapshot that earlier code wrote may differ from the state that the current code would compute. Short streams
//! ignore such a snapshot and are replayed. Long streams use it, and their state counts as *unverified* until
//! `refresh` replaces the snapshot.

use super::builds::SnapshotOrigin;
use super::fold::{Bound, Replayed, guarded};
use super::ports::{Journal, JournalError};
use super::refresh::SHORT_STREAM_EVENTS;
use super::rules::Rules;

use crate::api::names::{ShardId, StreamName};
use crate::format::record::Record;
use crate::format::state_hash::StateHash;

/// The newest usable snapshot within `bound`. The caller must check it against the stream, with `ends_in`.
pub async fn nearest(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    bound: Bound,
) -> Result<Option<Replayed>, JournalError> {
    let Some(newest) = journal.fetch_snapshot(shard, stream).await? else {
        return Ok(None);
    };
    // Boxed, so that the future of every actor stays small.
    if let Some(newest) = Box::pin(usable(rules, journal, shard, stream, newest, bound)).await? {
        return Ok(Some(newest));
    }
    Box::pin(nearest_past(rules, journal, shard, stream, bound)).await
}

/// Finds the newest past snapshot within `bound` by binary search. Times never decrease with the sequence number, so
/// this works for a time bound too. If a snapshot is unusable, the search continues with earlier ones.
async fn nearest_past(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    bound: Bound,
) -> Result<Option<Replayed>, JournalError> {
    let mut best = None;
    // Any better snapshot is in `after < sequence <= until`. Without a time bound, the first probe normally
    // suffices.
    let (mut after, mut until) = (0, bound.sequence);
    let mut probe = until;
    while after < until {
        let found = journal.fetch_past_snapshot(shard, stream, probe).await?;
        match found.filter(|(sequence, _)| *sequence > after) {
            Some((sequence, bytes)) => {
                match usable(rules, journal, shard, stream, bytes, bound).await? {
                    Some(folded) => (best, after) = (Some(folded), probe),
                    None => until = sequence - 1,
                }
            }
            None => after = probe,
        }
        probe = after + until.saturating_sub(after).div_ceil(2);
    }
    Ok(best)
}

/// Reads a snapshot, if it lies within the bound and this binary may use it.
async fn usable(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    bytes: Vec<u8>,
    bound: Bound,
) -> Result<Option<Replayed>, JournalError> {
    let maker = journal.builds().maker_of(&bytes);
    let start = Replayed::from_snapshot(rules, &bytes)
        .filter(|start| start.sequence <= bound.sequence && start.last_time_us <= bound.time_us);
    drop(bytes);
    let Some(mut start) = start else {
        return Ok(None);
    };
    // For built-in aggregate types, snapshots of earlier binaries stay usable: the code of these types never
    // changes, and nothing refreshes their snapshots.
    let is_own = stream.is_hidden();
    match maker.max(rules.maker_of(&start.state)) {
        SnapshotOrigin::Running => return Ok(Some(start)),
        SnapshotOrigin::Earlier if is_own => {}
        SnapshotOrigin::Earlier if start.sequence > SHORT_STREAM_EVENTS => {
            start.is_unverified = true
        }
        SnapshotOrigin::Earlier | SnapshotOrigin::RolledBack => return Ok(None),
    }
    // A snapshot that another binary wrote is used only if it matches the state hash that the leader recorded,
    // because the leader may have run a different binary. An earlier module version needs no such check, because all
    // members ran the same module code.
    if maker == SnapshotOrigin::Running {
        return Ok(Some(start));
    }
    let covering = journal
        .fetch_stream(shard, stream, start.sequence, 1)
        .await?;
    let recorded = covering.first().and_then(|last| rules.recorded_hash(last));
    let hash = || guarded(|| Ok(StateHash::by(rules, &start.state).ok())).ok()?;
    let was_served = recorded.is_some() && hash() == recorded;
    Ok(was_served.then_some(start))
}

/// Whether a snapshot was taken at the end of this record. Both the sequence number and the position must match, or the
/// snapshot was computed from different events.
pub(super) fn ends_in<S>(snapshot: &Replayed<S>, record: &Record) -> bool {
    let end = record.first_sequence + u64::from(record.event_count);
    end - 1 == snapshot.sequence && record.last_position() == snapshot.position
}
