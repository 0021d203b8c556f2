//! Finds the end of an erased stream without reading all of its redacted records.

use super::ports::{Journal, JournalError};
use crate::api::names::{ShardId, StreamName};
use crate::format::erasure::is_tombstone;
use crate::format::record::Record;

/// Finds a stream's last record in O(log n) reads. For an erased stream that is its tombstone, unless the log was
/// truncated before it.
///
/// # Errors
/// When the journal cannot be read.
pub async fn last_record(
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
) -> Result<Option<Record>, JournalError> {
    let mut last = None;
    // Invariant: the stream reaches sequence number `present`, but not `absent`.
    let (mut present, mut absent) = (0_u64, u64::MAX);
    while absent - present > 1 {
        // The probed sequence number doubles until it passes the stream's end. From then on, this is a binary search.
        let probe = present + ((absent - present) / 2).min(present + 1);
        match journal.fetch_stream(shard, stream, probe, 1).await?.pop() {
            Some(record) if is_tombstone(&record) => return Ok(Some(record)),
            Some(record) => {
                let end = record.first_sequence + u64::from(record.event_count) - 1;
                // A stream that is not erased may have grown past `absent` meanwhile.
                present = end.clamp(probe, absent - 1);
                last = Some(record);
            }
            None => absent = probe,
        }
    }
    Ok(last)
}
