//! The status of a source, as the API and the metrics show it.

use phalanx_answers::sources::{SourceState, SourceStatus};
use phalanx_base::settings::SourceSettings;

phalanx_actors::declare_metrics! {
    /// Messages that a source has finished with: `handled`, `ignored` or `parked`. Those that are read again after a
    /// crash count again.
    pub(super) fn message_counter(source, outcome) -> Counter = "phalanx_source_messages_total";
    /// How many offsets the source is behind the broker, or NaN if that is unknown. The leader of shard 0 reports a
    /// source's gauges, and its followers report 0. They are NaN on a node that reaches no leader, and on a leader that
    /// does not read the source.
    fn source_lag(source) -> Gauge = "phalanx_source_lag_messages";
    /// Parked messages; alert above 0.
    fn source_parked(source) -> Gauge = "phalanx_source_parked";
    /// 1 while the source is failing or stopped.
    fn source_failing(source) -> Gauge = "phalanx_source_failing";
    /// 1 while the source is paused.
    fn source_paused(source) -> Gauge = "phalanx_source_paused";
}

/// A state other than `Running`, with its reason.
pub(super) type Blocker = (SourceState, String);

/// A status with only the fields that come from the settings filled in.
pub(super) fn configured(name: &str, settings: &SourceSettings) -> SourceStatus {
    SourceStatus {
        name: name.to_owned(),
        kind: settings.kind_name().to_owned(),
        topic: settings.topic_or_stream().to_owned(),
        inbox: settings.inbox.clone(),
        state: SourceState::Running,
        reason: None,
        node: None,
        lag: None,
        parked: 0,
        blocked: 0,
        dropped: Vec::new(),
        partitions: Vec::new(),
    }
}

/// Sets a source's gauges, with NaN for what is unknown. Without a status they are 0 if `is_reported`, which means that
/// the leader answers for the source, so that a sum over the nodes is the leader's value.
pub(super) fn set_gauges(source: &str, status: Option<&SourceStatus>, is_reported: bool) {
    let values: [Option<u64>; 4] = match status {
        None => [is_reported.then_some(0); 4],
        Some(status) => {
            let is_failing = matches!(status.state, SourceState::Failing | SourceState::Stopped);
            // A leader without the source's settings has not loaded its state.
            let is_loaded = status.node.is_some();
            [
                status.lag,
                is_loaded.then_some(status.parked),
                Some(is_failing.into()),
                is_loaded.then_some((status.state == SourceState::Paused).into()),
            ]
        }
    };
    let gauges = [source_lag, source_parked, source_failing, source_paused];
    for (gauge, value) in gauges.into_iter().zip(values) {
        gauge(source.to_owned()).set(value.map_or(f64::NAN, |it| it as f64));
    }
}
