//! The metrics of the read side. Labels are projection names, never ids.

use std::time::Duration;

use metrics::Histogram;
use phalanx_actors::views::DEFAULT_STORE;
use phalanx_answers::projections::StoreRole;

phalanx_actors::declare_metrics! {
    /// Committed events not yet in the view.
    pub(crate) fn lag_events(projection) -> Gauge = "phalanx_projection_lag_events";
    /// Age of the oldest event that the view lacks, or time since the node lost contact with the cluster. While no view
    /// is being read, up to twice `projections.unread_interval_ms` is normal.
    pub(crate) fn lag_seconds(projection) -> Gauge = "phalanx_projection_lag_seconds";
    /// Events handled, rebuilds included.
    pub(crate) fn handled_events(projection) -> Counter = "phalanx_projection_events_total";
    /// The recent rate of handled events.
    pub(crate) fn events_per_second(projection) -> Gauge = "phalanx_projection_events_per_second";
    /// Aggregates with a parked event.
    pub(crate) fn dead_letters(projection) -> Gauge = "phalanx_projection_dead_letters";
    /// Progress of a rebuild, from 0 to 1. It is 1 if no rebuild is running.
    pub(crate) fn rebuild_ratio(projection) -> Gauge = "phalanx_projection_rebuild_ratio";
    /// The average rate of a rebuild, or 0 if none is running.
    pub(crate) fn rebuild_rate(projection) -> Gauge = "phalanx_projection_rebuild_events_per_second";
    /// The estimated time until a rebuild completes, or 0 if none is running. It is infinite until the rate is known.
    pub(crate) fn rebuild_seconds(projection) -> Gauge = "phalanx_projection_rebuild_seconds_left";
    /// 1 once the view has caught up on this node. See `docs/projections/operating.md`.
    fn whole(projection) -> Gauge = "phalanx_projection_whole";
    /// 1 while a read-model store can be read; the default store has no label.
    fn store_up(store) -> Gauge = "phalanx_projection_store_up";
    /// 1 on the node that writes the store; always 1 with SQLite.
    fn store_writing(store) -> Gauge = "phalanx_projection_store_writing";
    /// Time of one read-model transaction.
    fn commit_seconds() -> Histogram = "phalanx_projection_commit_duration_seconds";
    /// Times that the SQLite file was found damaged.
    pub(crate) fn damage_found() -> Counter = "phalanx_projection_damage_total";
    /// Periodic integrity checks of read models: `whole` (intact), `damaged`, `put-off` (postponed) or `failed`.
    pub(crate) fn checks(result) -> Counter = "phalanx_projection_checks_total";
    /// Times that a new binary produced different rows for a view whose version was unchanged. See
    /// `docs/rust/views.md`.
    pub(crate) fn differences(projection) -> Counter = "phalanx_projection_differences_total";
}

#[derive(Debug)]
pub(crate) struct WriterMetrics {
    commit_seconds: Histogram,
}

impl Default for WriterMetrics {
    fn default() -> Self {
        Self {
            commit_seconds: commit_seconds(),
        }
    }
}

impl WriterMetrics {
    pub(crate) fn committed(&self, took: Duration) {
        self.commit_seconds.record(took.as_secs_f64());
    }

    pub(crate) fn handled(&self, projection: &str, events: u64) {
        handled_events(projection.to_owned()).increment(events);
    }
}

/// Sets the gauge that shows whether a view has caught up. Also creates its series of [`differences`] at 0.
pub(crate) fn show_whole(projection: &'static str, is_whole: bool) {
    differences(projection).increment(0);
    whole(projection).set(f64::from(u8::from(is_whole)));
}

/// Sets the gauges of the store, and creates its counters at 0 so that alerts see their first increase.
pub fn show_store(store: &str, part: StoreRole) {
    damage_found().increment(0);
    for result in ["whole", "damaged", "put-off", "failed"] {
        checks(result).increment(0);
    }
    let up = !matches!(part, StoreRole::Away | StoreRole::Starting);
    // The default store's series have no label, for compatibility with earlier releases.
    let label = if store == DEFAULT_STORE { "" } else { store };
    store_up(label.to_owned()).set(u8::from(up));
    store_writing(label.to_owned()).set(u8::from(part == StoreRole::Writing));
}
