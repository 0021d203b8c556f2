//! The metrics of a standby and of its source.

use phalanx_answers::standby::{Registered, StandbyState};
use phalanx_base::timeline::Mode;

phalanx_actors::declare_metrics! {
    /// 1 while this node's cluster is a standby. Exported only by clusters that have a backup or are a standby.
    fn standby_mode() -> Gauge = "phalanx_standby";
    /// 1 while this node's cluster is sealed. Exported only by clusters that have a backup or are a standby.
    fn sealed_mode() -> Gauge = "phalanx_sealed";
    /// How far this standby is behind its source, or infinite while that is unknown; 0 except on the leader of shard 0.
    fn standby_lag_seconds() -> Gauge = "phalanx_standby_lag_seconds";
    /// 1 while this standby is failing; 0 except on the leader of shard 0.
    fn standby_failing() -> Gauge = "phalanx_standby_failing";
    /// How far a standby of this cluster is behind. The leader of shard 0 exports this metric.
    fn registered_lag_seconds(standby) -> Gauge = "phalanx_backup_standby_lag_seconds";
    /// 1 while a standby of this cluster is failing, or has not reported for 300 s. The leader of shard 0 exports this
    /// metric.
    fn registered_failing(standby) -> Gauge = "phalanx_backup_standby_failing";
}

const MAX_SILENCE_S: f64 = 300.0;

pub(super) fn show_mode(mode: Mode) {
    standby_mode().set(f64::from(mode == Mode::Standby));
    sealed_mode().set(f64::from(mode == Mode::Sealed));
}

/// An unknown lag must not look like none.
fn lag(state: StandbyState, lag_seconds: Option<f64>) -> f64 {
    match state {
        StandbyState::Copying | StandbyState::Following => lag_seconds.unwrap_or(f64::INFINITY),
        _ => lag_seconds.unwrap_or(0.0),
    }
}

pub(super) fn show_standby(state: StandbyState, lag_seconds: Option<f64>, is_failing: bool) {
    standby_lag_seconds().set(lag(state, lag_seconds));
    standby_failing().set(f64::from(is_failing));
}

/// Sets the gauges of the standbys in `now`, and zeroes the gauges of those that appear only in `before`.
pub(super) fn show_registered(before: &[Registered], now: &[Registered]) {
    let show = |name: &str, lag_seconds: f64, is_failing: bool| {
        registered_lag_seconds(name.to_owned()).set(lag_seconds);
        registered_failing(name.to_owned()).set(f64::from(is_failing));
    };
    for old in before {
        if now.iter().all(|it| it.name != old.name) {
            show(&old.name, 0.0, false);
        }
    }
    for it in now {
        let is_failing = it.state == StandbyState::Failing || it.silent_seconds > MAX_SILENCE_S;
        show(&it.name, lag(it.state, it.lag_seconds), is_failing);
    }
}
