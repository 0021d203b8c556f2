//! Reads past snapshots, and finds the streams that are long enough to need them.
//!
//! Invariant: snapshots are a cache, so damage found here never takes a shard out of service.

use std::ops::ControlFlow;

use phalanx_actors::format::erasure::claims::is_claim;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::JournalError;

use crate::Journal;
use crate::format::disk::{DiskError, Scan, Table};
use crate::format::rows::{self, StreamRow};
use crate::write::due_snapshots::DueSnapshots;
use crate::write::shard::Shard;
use crate::write::shared::Shared;

/// The maximum number of index rows that one search step reads.
const SEARCH_ROWS: usize = 4096;

/// One step of the search for long streams.
#[derive(Debug, Default)]
pub struct LongStream {
    /// A stream with its last sequence number, if this step found one.
    pub found: Option<(StreamName, u64)>,
    /// Where the next step begins; `None` at the end of the shard.
    pub next: Option<Vec<u8>>,
}

impl Journal {
    /// Streams whose length has crossed a multiple of the snapshot interval.
    pub fn due_snapshots(&self) -> &DueSnapshots {
        &self.0.shared.due_snapshots
    }

    /// Searches the next part of the index for a stream with at least `events` events. Pass an empty `from`
    /// to start at the beginning.
    pub fn find_long_stream(
        &self,
        shard: ShardId,
        from: &[u8],
        events: u64,
    ) -> Result<LongStream, JournalError> {
        let shared = &self.0.shared;
        let shard = Shard::detached(shared.readable(shard)?.id);
        let (start, end) = rows::shard_range(shard.id);
        let scan = Scan {
            table: Table::Index,
            from: from.max(&start[..]),
            to: &end,
            within_stream: false,
        };
        let (mut seen, mut long, mut next) = (0, None, None);
        let scanned = shared.disk.scan_uncached(scan, &mut |key, value| {
            seen += 1;
            if seen > SEARCH_ROWS {
                next = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            if last_sequence(key, value).is_some_and(|last| last >= events) {
                long = rows::parse_stream_name(key).filter(|it| !is_claim(it));
            }
            match long {
                Some(_) => ControlFlow::Break(()),
                None => ControlFlow::Continue(()),
            }
        });
        scanned.map_err(|error| shard.read_failed("the index", error))?;
        let Some(stream) = long else {
            return Ok(LongStream { found: None, next });
        };
        // Start the next step after this stream, skipping its remaining index rows.
        let next = Some(rows::after_stream(shard.id, &stream));
        let last = self.last_indexed_sequence(&shard, &stream).ok().flatten();
        let found = last.map(|last| (stream, last));
        Ok(LongStream { found, next })
    }
}

/// The last sequence number of a stream row; `None` for any other row.
fn last_sequence(key: &[u8], value: &[u8]) -> Option<u64> {
    if !rows::is_stream_key(key) {
        return None;
    }
    let count = StreamRow::open(value).ok()?.event_count;
    let next_sequence = rows::parse_stream_sequence(key)?.checked_add(u64::from(count))?;
    next_sequence.checked_sub(1)
}

impl Shared {
    /// See [`phalanx_actors::replay::ports::Journal::read_past_snapshot`].
    pub(crate) fn read_past_snapshot(
        &self,
        shard: ShardId,
        stream: &StreamName,
        until: u64,
    ) -> Result<Option<(u64, Vec<u8>)>, JournalError> {
        if self.readable(shard)?.erasures.is_hidden(stream) {
            return Ok(None);
        }
        let (mut from, mut to) = (Vec::new(), Vec::new());
        rows::past_snapshot_key(&mut from, shard, stream, 0);
        rows::past_snapshot_key(&mut to, shard, stream, until.saturating_add(1));
        let last = self.disk.last(Scan {
            table: Table::Snapshot,
            from: &from,
            to: &to,
            within_stream: false,
        });
        let (key, value) = match last {
            Ok(Some(row)) => row,
            Ok(None) => return Ok(None),
            Err(error @ DiskError::WouldBlock) => {
                return Err(JournalError::Io(error.into_source()));
            }
            Err(damage) => {
                phalanx_base::warn!(shard, %stream, %damage, "failed to read past snapshots; ignoring them");
                return Ok(None);
            }
        };
        let snapshot = rows::open_snapshot(&value).unwrap_or_default();
        Ok(rows::parse_stream_sequence(&key).map(|sequence| (sequence, snapshot)))
    }

    /// See [`phalanx_actors::replay::ports::Journal::peek_stream`].
    pub(crate) fn peek_stream(
        &self,
        shard: ShardId,
        stream: &StreamName,
        from_sequence: u64,
        limit: usize,
    ) -> Result<Vec<Record>, JournalError> {
        let shard = Shard::detached(self.readable(shard)?.id);
        self.read_records(&shard, stream, from_sequence, limit)
    }
}
