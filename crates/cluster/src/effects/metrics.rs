//! The metrics of effects.

use metrics::{Counter, Gauge, Histogram, Unit, counter, gauge, histogram};
use metrics::{describe_counter, describe_gauge, describe_histogram};
use phalanx_actors::names::ShardId;
use phalanx_journal::EffectCounts;

/// Commands without an outcome; 0 on all but the shard's leader. Labels: `shard`.
const PENDING: &str = "phalanx_effects_pending";
/// Effects that wait for an operator or a deployment; 0 on all but the shard's leader. Labels: `shard`.
const PARKED: &str = "phalanx_effects_parked";
/// Rejected effects that no operator has acknowledged; 0 on all but the shard's leader. Labels: `shard`.
const REJECTED: &str = "phalanx_effects_rejected";
/// 1 while the delivery of effects is paused; 0 on all but the shard's leader. Labels: `shard`.
const PAUSED: &str = "phalanx_effects_paused";
/// Timers that have not fired; 0 on all but the shard's leader. Labels: `shard`.
const TIMERS: &str = "phalanx_timers_pending";
/// Effects delivered: `done` or `rejected`. Labels: `outcome`.
const DELIVERED: &str = "phalanx_effects_delivered_total";
/// Erasures by cascade, retention or schedule that the aggregate refused.
const ERASURES_REFUSED: &str = "phalanx_erasures_refused_total";
/// Delay from a timer's due time to its stored outcome.
const LATENESS: &str = "phalanx_timer_lateness_seconds";

#[derive(Debug)]
pub(super) struct EffectMetrics {
    pub(super) done: Counter,
    pub(super) rejected: Counter,
    pub(super) erasures_refused: Counter,
    pub(super) lateness: Histogram,
}

impl EffectMetrics {
    pub(super) fn new() -> Self {
        describe_gauge!(
            PENDING,
            "Commands to deliver, in the shards that this node leads."
        );
        describe_gauge!(
            PARKED,
            "Effects that wait for an operator, in the shards that this node leads."
        );
        describe_gauge!(
            REJECTED,
            "Rejected effects that no operator has acknowledged, in the shards that this node leads."
        );
        describe_gauge!(
            PAUSED,
            "1 if this node leads the shard and the shard's effects are paused."
        );
        describe_gauge!(
            TIMERS,
            "Timers that have not fired, in the shards that this node leads."
        );
        describe_counter!(
            DELIVERED,
            "Effects that this node has delivered, by outcome."
        );
        describe_counter!(
            ERASURES_REFUSED,
            "Automatic erasures (cascade, retention or schedule) that the aggregate refused."
        );
        describe_histogram!(
            LATENESS,
            Unit::Seconds,
            "Delay from a timer's due time to its outcome."
        );
        Self {
            done: counter!(DELIVERED, "outcome" => "done"),
            rejected: counter!(DELIVERED, "outcome" => "rejected"),
            erasures_refused: counter!(ERASURES_REFUSED),
            lateness: histogram!(LATENESS),
        }
    }
}

/// One shard's gauges. They return to zero when this is dropped, so that sums over nodes are right.
#[derive(Debug)]
pub(super) struct ShardGauges([Gauge; 5]);

impl ShardGauges {
    pub(super) fn new(shard: ShardId) -> Self {
        let gauge = |name: &'static str| gauge!(name, "shard" => shard.to_string());
        Self([PENDING, TIMERS, PARKED, REJECTED, PAUSED].map(gauge))
    }

    pub(super) fn set(&self, counts: EffectCounts) {
        let values = [
            counts.ready,
            counts.timers,
            counts.parked,
            counts.rejected,
            counts.paused.into(),
        ];
        for (gauge, value) in self.0.iter().zip(values) {
            gauge.set(value as f64);
        }
    }
}

impl Drop for ShardGauges {
    fn drop(&mut self) {
        self.set(EffectCounts::default());
    }
}
