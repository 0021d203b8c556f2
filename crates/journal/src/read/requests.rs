//! Finds an aggregate's schedules and receipts, which are stored outside its stream.

use std::ops::ControlFlow;

use jiff::Timestamp;
use phalanx_actors::format::erasure::ERASE_COMMAND;
use phalanx_actors::format::record::{FLAG_LASTING_KEY, RecordView};
use phalanx_actors::format::schedule_id;
use phalanx_actors::hidden::SCHEDULE_TYPE;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::JournalError;

use crate::Journal;
use crate::format::disk::{Scan, Table};
use crate::format::rows;

impl Journal {
    /// Whether a scheduled command, pending or not, targets `stream`. It only finds schedules that are stored as in
    /// data format 3. With `cluster.boundaries`, the schedule may be in another shard, and is missed if that shard
    /// has no local replica. To cover this case, new schedules also store a receipt in the target's shard.
    pub(super) fn has_schedule(
        &self,
        shard: ShardId,
        stream: &StreamName,
    ) -> Result<bool, JournalError> {
        let prefix = schedule_id::beside(stream, "");
        let first_in = |shard| self.list_streams(shard, SCHEDULE_TYPE, &prefix, None, 1);
        Ok(match schedule_id::separate_shard(stream, self.layout()) {
            Some(other) => first_in(other).is_ok_and(|found| !found.is_empty()),
            None => !first_in(shard)?.is_empty(),
        })
    }

    /// Whether the stream has a receipt: the stored outcome of a command that produced no events. A receipt makes an
    /// id erasable even without events. Receipts of erase commands do not count. A cascading erasure leaves one on
    /// an unused id, and if it counted, a second erasure would erase that id although it was never used.
    pub(super) fn has_receipt(
        &self,
        shard: ShardId,
        stream: &StreamName,
    ) -> Result<bool, JournalError> {
        let mut from = 0;
        while let Some(hash) = self.first_key_hash(shard, stream, from)? {
            if let Some(record) = self
                .0
                .shared
                .find_key(shard, stream, hash, Timestamp::MAX)?
                && record.flags & FLAG_LASTING_KEY != 0
                && !RecordView::open(&record.bytes).is_ok_and(|it| it.head.command == ERASE_COMMAND)
            {
                return Ok(true);
            }
            from = hash + 1;
        }
        Ok(false)
    }

    /// The stream's smallest idempotency key hash in `least..u128::MAX`.
    fn first_key_hash(
        &self,
        shard: ShardId,
        stream: &StreamName,
        least: u128,
    ) -> Result<Option<u128>, JournalError> {
        let shared = &self.0.shared;
        let state = shared.readable(shard)?;
        let (mut from, mut to) = (Vec::new(), Vec::new());
        rows::dedup_key(&mut from, shard, stream, least);
        rows::dedup_key(&mut to, shard, stream, u128::MAX);
        let scan = Scan {
            table: Table::Index,
            from: &from,
            to: &to,
            within_stream: true,
        };
        let mut hash = None;
        let scanned = shared.disk.scan(scan, &mut |key, _| {
            hash = key.last_chunk().copied().map(u128::from_be_bytes);
            ControlFlow::Break(())
        });
        scanned.map_err(|error| state.read_failed("the index", error))?;
        Ok(hash)
    }
}
