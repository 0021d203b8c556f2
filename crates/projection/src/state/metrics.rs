//! The metrics of the read side. Labels are projection names, never ids.

use std::time::Duration;

use metrics::{Histogram, counter, describe_counter, describe_gauge, describe_histogram};
use metrics::{gauge, histogram};
use phalanx_actors::views::DEFAULT_STORE;

use super::store_status::StoreRole;

/// Committed events not yet in the view. Labels: `projection`.
pub(crate) const LAG_EVENTS: &str = "phalanx_projection_lag_events";
/// Age of the oldest event that the view lacks, or time since the node lost contact with the cluster. While no view is
/// being read, up to twice `projections.unread_interval_ms` is normal. Labels: `projection`.
pub(crate) const LAG_SECONDS: &str = "phalanx_projection_lag_seconds";
/// Events handled, rebuilds included. Labels: `projection`.
pub(crate) const EVENTS_TOTAL: &str = "phalanx_projection_events_total";
/// The recent rate of handled events. Labels: `projection`.
pub(crate) const EVENTS_PER_SECOND: &str = "phalanx_projection_events_per_second";
/// Aggregates with a parked event. Labels: `projection`.
pub(crate) const DEAD_LETTERS: &str = "phalanx_projection_dead_letters";
/// Progress of a rebuild, from 0 to 1. It is 1 if no rebuild is running. Labels: `projection`.
pub(crate) const REBUILD_RATIO: &str = "phalanx_projection_rebuild_ratio";
/// The average rate of a rebuild, or 0 if none is running. Labels: `projection`.
pub(crate) const REBUILD_RATE: &str = "phalanx_projection_rebuild_events_per_second";
/// The estimated time until a rebuild completes, or 0 if none is running. It is infinite until the rate is known.
/// Labels: `projection`.
pub(crate) const REBUILD_SECONDS: &str = "phalanx_projection_rebuild_seconds_left";
/// 1 once the view has caught up on this node. See `docs/projections/operating.md`. Labels: `projection`.
const WHOLE: &str = "phalanx_projection_whole";
/// 1 while a read-model store can be read; the default store has no label. Labels: `store`.
const STORE_UP: &str = "phalanx_projection_store_up";
/// 1 on the node that writes the store; always 1 with SQLite. Labels: `store`.
const STORE_WRITING: &str = "phalanx_projection_store_writing";
/// Time of one read-model transaction.
const COMMIT_SECONDS: &str = "phalanx_projection_commit_duration_seconds";

/// Times that the SQLite file was found damaged.
const DAMAGE_TOTAL: &str = "phalanx_projection_damage_total";

/// Periodic integrity checks of read models: `whole` (intact), `damaged`, `put-off` (postponed) or `failed`. Labels:
/// `result`.
const CHECKS_TOTAL: &str = "phalanx_projection_checks_total";

/// Times that a new binary produced different rows for a view whose version was unchanged. See `docs/rust/views.md`.
/// Labels: `projection`.
const DIFFERENCES_TOTAL: &str = "phalanx_projection_differences_total";

#[derive(Debug)]
pub(crate) struct WriterMetrics {
    commit_seconds: Histogram,
}

impl Default for WriterMetrics {
    fn default() -> Self {
        describe_gauge!(LAG_EVENTS, "Committed events that a view does not show yet");
        describe_gauge!(
            LAG_SECONDS,
            "Age in seconds of the oldest event that a view does not show yet"
        );
        describe_counter!(EVENTS_TOTAL, "Events that a projection handled");
        describe_gauge!(DEAD_LETTERS, "Aggregates with a parked event");
        describe_gauge!(
            EVENTS_PER_SECOND,
            "Recent rate of handled events per second"
        );
        describe_gauge!(REBUILD_RATE, "Events that a rebuild reads each second");
        describe_gauge!(
            REBUILD_SECONDS,
            "Estimated seconds until a rebuild completes"
        );
        describe_gauge!(REBUILD_RATIO, "How much of a rebuild is done, from 0 to 1");
        describe_gauge!(WHOLE, "Whether a view has caught up on this node");
        describe_gauge!(STORE_UP, "Whether the store of read models can be read");
        describe_gauge!(STORE_WRITING, "Whether this node writes the read models");
        describe_counter!(DAMAGE_TOTAL, "Times that read models were found damaged");
        describe_counter!(CHECKS_TOTAL, "Checks of read models, by result");
        describe_counter!(
            DIFFERENCES_TOTAL,
            "Times that a new binary produced different rows for a view whose version was unchanged"
        );
        describe_histogram!(COMMIT_SECONDS, "Seconds per read-model transaction");
        Self {
            commit_seconds: histogram!(COMMIT_SECONDS),
        }
    }
}

impl WriterMetrics {
    pub(crate) fn committed(&self, took: Duration) {
        self.commit_seconds.record(took.as_secs_f64());
    }

    pub(crate) fn handled(&self, projection: &str, events: u64) {
        counter!(EVENTS_TOTAL, "projection" => projection.to_owned()).increment(events);
    }
}

pub(crate) fn damaged() {
    counter!(DAMAGE_TOTAL).increment(1);
}

pub(crate) fn checked(result: &'static str) {
    counter!(CHECKS_TOTAL, "result" => result).increment(1);
}

pub(crate) fn differed(projection: &'static str) {
    counter!(DIFFERENCES_TOTAL, "projection" => projection).increment(1);
}

/// Sets the gauge that shows whether a view has caught up. Also creates its `DIFFERENCES_TOTAL` series at 0.
pub(crate) fn show_whole(projection: &'static str, is_whole: bool) {
    counter!(DIFFERENCES_TOTAL, "projection" => projection).increment(0);
    gauge!(WHOLE, "projection" => projection).set(f64::from(u8::from(is_whole)));
}

/// Sets the gauges of the store, and creates its counters at 0 so that alerts see their first increase.
pub fn show_store(store: &str, part: StoreRole) {
    counter!(DAMAGE_TOTAL).increment(0);
    for result in ["whole", "damaged", "put-off", "failed"] {
        counter!(CHECKS_TOTAL, "result" => result).increment(0);
    }
    let up = !matches!(part, StoreRole::Away | StoreRole::Starting);
    // The default store's series have no label, for compatibility with earlier releases.
    let labels = Vec::from_iter((store != DEFAULT_STORE).then(|| ("store", store.to_owned())));
    gauge!(STORE_UP, &labels).set(f64::from(u8::from(up)));
    gauge!(STORE_WRITING, &labels).set(f64::from(u8::from(part == StoreRole::Writing)));
}
