//! Publishes a projection's status as gauges.

use metrics::{counter, gauge};

use super::status::ProjectionStatus;
use crate::state::metrics::{
    DEAD_LETTERS, EVENTS_PER_SECOND, EVENTS_TOTAL, LAG_EVENTS, LAG_SECONDS, REBUILD_RATE,
    REBUILD_RATIO, REBUILD_SECONDS,
};

/// Sets the gauges of one projection.
#[expect(
    clippy::cast_precision_loss,
    reason = "a gauge is a float, and nobody minds the last digits"
)]
pub(crate) fn show(status: &ProjectionStatus) {
    let set = |gauge: &'static str, value: f64| {
        gauge!(gauge, "projection" => status.name).set(value);
    };
    counter!(EVENTS_TOTAL, "projection" => status.name).increment(0);
    set(LAG_EVENTS, status.lag.events as f64);
    set(LAG_SECONDS, status.lag.seconds);
    set(EVENTS_PER_SECOND, status.events_per_second);
    set(DEAD_LETTERS, status.dead_letters as f64);
    let rebuild = status.rebuild.as_ref();
    set(REBUILD_RATIO, rebuild.map_or(1.0, |r| r.percent / 100.0));
    set(REBUILD_RATE, rebuild.map_or(0.0, |r| r.events_per_second));
    let left = rebuild.map(|rebuild| rebuild.seconds_left.unwrap_or(f64::INFINITY));
    set(REBUILD_SECONDS, left.unwrap_or(0.0));
}
