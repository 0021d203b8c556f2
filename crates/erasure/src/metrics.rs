//! The metrics of purges.

use metrics::{Gauge, Unit, describe_gauge, gauge};
use phalanx_actors::names::ShardId;
use phalanx_journal::Journal;

/// Erased aggregates that wait for a purge or for their effects; 0 on all but the shard's leader. Labels:
/// `shard`.
const AWAITING: &str = "phalanx_erasures_awaiting_purge";
/// How long the current purge has been waiting for members, views or the backup; 0 if none is running, and on all but
/// the shard's leader. Labels: `shard`.
const RUNNING: &str = "phalanx_purge_running_seconds";
/// Aggregates that this node's replicas are purging.
const PURGING: &str = "phalanx_purge_local_aggregates";
/// Log entries that this node's purges have yet to scan; 0 while files are rewritten.
const ENTRIES_LEFT: &str = "phalanx_purge_local_entries_left";

/// The gauges of this node's own replicas.
#[derive(Debug)]
pub struct NodeGauges {
    shards: u32,
    purging: Gauge,
    entries_left: Gauge,
}

impl NodeGauges {
    pub fn new(shards: u32) -> Self {
        describe_gauge!(
            AWAITING,
            "Erased aggregates that are waiting for a purge, in the shards that this node leads."
        );
        describe_gauge!(
            RUNNING,
            Unit::Seconds,
            "How long the current purge has been running, for each shard that this node leads."
        );
        describe_gauge!(
            PURGING,
            "Aggregates that this node's replicas have yet to purge."
        );
        describe_gauge!(
            ENTRIES_LEFT,
            "Log entries that this node's replicas have yet to scan for a purge."
        );
        Self {
            shards,
            purging: gauge!(PURGING),
            entries_left: gauge!(ENTRIES_LEFT),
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
            awaiting: gauge!(AWAITING, "shard" => shard.to_string()),
            running: gauge!(RUNNING, "shard" => shard.to_string()),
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
