//! Finds the snapshot from which a fold can start.
//!
//! A stream has its *newest* snapshot, which is overwritten, and *past* ones that stay (see `refresh`).
//! Invariant: past snapshots are looked for only if there is a newest one, so short streams pay nothing.

use super::fold::{Bound, Folded};
use super::ports::{Journal, JournalError};
use crate::api::aggregate::Aggregate;
use crate::api::names::{ShardId, StreamName};
use crate::format::record::Record;

/// The last readable snapshot within a bound. It has yet to be [matched](ends_in) with its stream.
pub(super) async fn nearest<A: Aggregate>(
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    bound: Bound,
) -> Result<Option<Folded<A>>, JournalError> {
    let Some(newest) = journal.fetch_snapshot(shard, stream).await? else {
        return Ok(None);
    };
    if let Some(newest) = read_within(&newest, bound) {
        return Ok(Some(newest));
    }
    drop(newest);
    // Boxed, so that the future of every actor stays small.
    Box::pin(nearest_past(journal, shard, stream, bound)).await
}

/// Bisects by sequence number, which also orders the times. An unreadable snapshot counts as too late.
async fn nearest_past<A: Aggregate>(
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    bound: Bound,
) -> Result<Option<Folded<A>>, JournalError> {
    let mut best = None;
    // A better one lies in `after < sequence <= until`. The first probe settles a bound without a time.
    let (mut after, mut until) = (0, bound.sequence);
    let mut probe = until;
    while after < until {
        let found = journal.fetch_past_snapshot(shard, stream, probe).await?;
        match found.filter(|(sequence, _)| *sequence > after) {
            Some((sequence, bytes)) => match read_within(&bytes, bound) {
                Some(folded) => (best, after) = (Some(folded), probe),
                None => until = sequence - 1,
            },
            None => after = probe,
        }
        probe = after + until.saturating_sub(after).div_ceil(2);
    }
    Ok(best)
}

fn read_within<A: Aggregate>(bytes: &[u8], bound: Bound) -> Option<Folded<A>> {
    Folded::from_snapshot(bytes)
        .filter(|start| start.sequence <= bound.sequence && start.last_time_us <= bound.time_us)
}

/// Whether a snapshot was taken at the end of this record. If not, it belongs to another history.
pub(super) fn ends_in<A: Aggregate>(snapshot: &Folded<A>, record: &Record) -> bool {
    let behind = record.first_sequence + u64::from(record.event_count);
    behind - 1 == snapshot.sequence && record.last_position() == snapshot.position
}
