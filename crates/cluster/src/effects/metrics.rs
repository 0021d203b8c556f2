//! The metrics of effects.

use metrics::{Counter, Gauge, Histogram};
use phalanx_actors::names::ShardId;
use phalanx_journal::EffectCounts;

phalanx_actors::declare_metrics! {
    /// Commands without an outcome; 0 on all but the shard's leader.
    fn pending(shard) -> Gauge = "phalanx_effects_pending";
    /// Effects that wait for an operator or a deployment; 0 on all but the shard's leader.
    fn parked(shard) -> Gauge = "phalanx_effects_parked";
    /// Rejected effects that no operator has acknowledged; 0 on all but the shard's leader.
    fn rejected(shard) -> Gauge = "phalanx_effects_rejected";
    /// 1 while the delivery of effects is paused; 0 on all but the shard's leader.
    fn paused(shard) -> Gauge = "phalanx_effects_paused";
    /// Timers that have not fired; 0 on all but the shard's leader.
    fn timers(shard) -> Gauge = "phalanx_timers_pending";
    /// Effects delivered: `done` or `rejected`.
    fn delivered(outcome) -> Counter = "phalanx_effects_delivered_total";
    /// Erasures by cascade, retention or schedule that the aggregate refused.
    fn erasures_refused() -> Counter = "phalanx_erasures_refused_total";
    /// Delay from a timer's due time to its stored outcome.
    fn lateness() -> Histogram = "phalanx_timer_lateness_seconds";
}

#[derive(Debug)]
pub(super) struct EffectMetrics {
    pub(super) done: Counter,
    pub(super) rejected: Counter,
    pub(super) erasures_refused: Counter,
    pub(super) lateness: Histogram,
}

impl EffectMetrics {
    pub(super) fn new() -> Self {
        Self {
            done: delivered("done"),
            rejected: delivered("rejected"),
            erasures_refused: erasures_refused(),
            lateness: lateness(),
        }
    }
}

/// One shard's gauges. They return to zero when this is dropped, so that sums over nodes are right.
#[derive(Debug)]
pub(super) struct ShardGauges([Gauge; 5]);

impl ShardGauges {
    pub(super) fn new(shard: ShardId) -> Self {
        Self([pending, timers, parked, rejected, paused].map(|it| it(shard.to_string())))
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
