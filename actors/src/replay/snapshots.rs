//! Finds the snapshot from which a fold can start.
//!
//! A stream has its *newest* snapshot, which is overwritten, and *past* ones that stay (see `refresh`).
//! Invariant: past snapshots are looked for only if there is a newest one, so short streams pay nothing.

use super::builds::Maker;
use super::fold::{Bound, Replayed, guarded};
use super::ports::{Journal, JournalError};
use super::rules::Rules;
use super::verify::recorded_hash;
use crate::api::names::{ShardId, StreamName};
use crate::format::record::Record;
use crate::format::state_hash::StateHash;

/// The last usable snapshot within a bound. It has yet to be [matched](ends_in) with its stream.
pub(super) async fn nearest(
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

/// Bisects by sequence number, which also orders the times. An unusable snapshot counts as too late.
async fn nearest_past(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    bound: Bound,
) -> Result<Option<Replayed>, JournalError> {
    let mut best = None;
    // A better one lies in `after < sequence <= until`. The first probe settles a bound without a time.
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

/// Reads a snapshot, if it lies within the bound and this build may use it.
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
    let Some(start) = start else {
        return Ok(None);
    };
    if maker.max(rules.maker_of(&start.state)) == Maker::Running {
        return Ok(Some(start));
    }
    let covering = journal.fetch_stream(shard, stream, start.sequence, 1);
    let covering = covering.await?;
    let is_trusted = (covering.first()).is_some_and(|last| is_trusted(rules, &start, maker, last));
    Ok(is_trusted.then_some(start))
}

/// Whether this build may use a snapshot that ends in this record; see [`super::builds`].
pub(super) fn is_trusted(
    rules: &dyn Rules,
    snapshot: &Replayed,
    maker: Maker,
    last: &Record,
) -> bool {
    let hash = || guarded(|| Ok(StateHash::by(rules, &snapshot.state).ok())).ok()?;
    match maker.max(rules.maker_of(&snapshot.state)) {
        Maker::Running => true,
        Maker::Earlier => recorded_hash(last).is_some_and(|recorded| hash() == Some(recorded)),
        Maker::RolledBack => false,
    }
}

/// Whether a snapshot was taken at the end of this record. If not, it belongs to another history.
pub(super) fn ends_in<S>(snapshot: &Replayed<S>, record: &Record) -> bool {
    let behind = record.first_sequence + u64::from(record.event_count);
    behind - 1 == snapshot.sequence && record.last_position() == snapshot.position
}
