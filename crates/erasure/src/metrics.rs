//! The metrics of purges.

use metrics::Gauge;
use phalanx_actors::names::ShardId;
use phalanx_journal::Journal;

phalanx_actors::declare_metrics! {
    /// Erased aggregates that wait for a purge or for their effects; 0 on all but the shard's leader.
    fn awaiting(shard) -> Gauge = "phalanx_erasures_awaiting_purge";
    /// How long the current purge has been waiting for members, views or the backup; 0 if none is running, and on all
    /// but the shard's leader.
    fn running(shard) -> Gauge = "phalanx_purge_running_seconds";
    /// Aggregates that this node's replicas are purging.
    fn purging() -> Gauge = "phalanx_purge_local_aggregates";
    /// Log entries that this node's purges have yet to scan; 0 while files are rewritten.
    fn entries_left() -> Gauge = "phalanx_purge_local_entries_left";
}

/// The gauges of this node's own replicas.
#[derive(Debug)]
pub struct NodeGauges {
    shards: u32,
    purging: Gauge,
    entries_left: Gauge,
}

impl NodeGauges {
    pub fn new(shards: u32) -> Self {
        Self {
            shards,
            purging: purging(),
            entries_left: entries_left(),
        }
    }

    pub fn refresh(&self, journal: &Journal) {
        let (mut purging, mut entries_left) = (0, 0);
        for shard in 0..self.shards {
            let progress = journal.purge_progress(shard);
            purging += progress.purging;
            entries_left += (progress.total_entries).saturating_sub(progress.scanned_entries);
        }
        self.purging.set(purging as f64);
        self.entries_left.set(entries_left as f64);
    }
}

/// The gauges of a shard's leader. They return to zero when this is dropped, so that sums over nodes are right.
#[derive(Debug)]
pub(super) struct ShardGauges {
    awaiting: Gauge,
    running: Gauge,
}

impl ShardGauges {
    pub(super) fn new(shard: ShardId) -> Self {
        Self {
            awaiting: awaiting(shard.to_string()),
            running: running(shard.to_string()),
        }
    }

    pub(super) fn set(&self, awaiting: u64, running_us: i64) {
        self.awaiting.set(awaiting as f64);
        self.running.set(running_us.max(0) as f64 / 1e6);
    }
}

impl Drop for ShardGauges {
    fn drop(&mut self) {
        self.set(0, 0);
    }
}
