//! Tracks which streams are due for a snapshot. The indexer adds a stream when its length passes a multiple
//! of the snapshot interval.
//!
//! Invariant: a stream is listed only after its index rows are visible.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use phalanx_actors::format::erasure::claims::is_claim;
use phalanx_actors::names::{ShardId, StreamName};
use tokio::sync::Notify;

use super::queue::IndexWork;
use crate::format::types::AppliedRecord;

const MAX_STREAMS: usize = 16_384;

/// Streams whose snapshots may be out of date.
#[derive(Debug, Default)]
pub struct DueStreams {
    /// Maps each stream to a sequence number it has reached.
    pub streams: BTreeMap<(ShardId, StreamName), u64>,
    /// Whether due streams were left out because `streams` already held `MAX_STREAMS`.
    pub has_overflowed: bool,
}

/// Collects [`DueStreams`] for one consumer.
#[derive(Debug, Default)]
pub struct DueSnapshots {
    /// The snapshot interval in events; 0 until there is a consumer.
    interval: AtomicU64,
    due: Mutex<DueStreams>,
    changed: Notify,
}

impl DueSnapshots {
    /// Sets the snapshot interval, and starts tracking which streams are due for a snapshot.
    pub fn set_interval(&self, events: u64) {
        self.interval.store(events, Ordering::SeqCst);
    }

    /// Notes which streams have become due for a snapshot, given the records that were just indexed.
    pub(super) fn track(&self, work: &[IndexWork]) {
        let interval = self.interval.load(Ordering::SeqCst);
        if interval == 0 {
            return;
        }
        for work in work {
            let IndexWork::Apply(epoch, records, _) = work else {
                continue;
            };
            for AppliedRecord { record, .. } in records {
                let before = record.first_sequence.saturating_sub(1);
                let last = before.saturating_add(u64::from(record.event_count));
                if last >= interval
                    && last / interval > before / interval
                    && !is_claim(&record.stream)
                {
                    self.add((epoch.shard, record.stream.clone()), last);
                }
            }
        }
    }

    fn add(&self, stream: (ShardId, StreamName), sequence: u64) {
        let mut due = self.due.lock();
        if due.streams.len() < MAX_STREAMS || due.streams.contains_key(&stream) {
            due.streams.insert(stream, sequence);
        } else {
            due.has_overflowed = true;
        }
        drop(due);
        self.changed.notify_one();
    }

    pub fn take(&self) -> DueStreams {
        std::mem::take(&mut *self.due.lock())
    }

    /// Waits until a stream becomes due for a snapshot. Returns at once if one has become due since the last call.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }
}
