//! The status of a source, as the API and the metrics show it.

use phalanx_base::settings::SourceSettings;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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

/// The state of a source. `waiting`: a message will be tried again after a retryable rejection, or an open Kafka
/// transaction holds back messages. `failing`: an error occurred, and the source retries by itself. `stopped`: an
/// operator must act. `held`: the cluster is a standby or is sealed. If several states apply, the last one in the list
/// of values is shown.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum SourceState {
    Running,
    Waiting,
    Failing,
    Stopped,
    Paused,
    Held,
}

/// A state other than `Running`, with its reason.
pub(super) type Blocker = (SourceState, String);

/// A Kafka topic or a JetStream stream that feeds an inbox.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SourceStatus {
    pub name: String,
    /// `kafka` or `nats`.
    pub kind: String,
    /// The topic or the stream.
    pub topic: String,
    pub inbox: String,
    pub state: SourceState,
    /// Why the source is not running.
    pub reason: Option<String>,
    /// The member that reads the source.
    pub node: Option<u64>,
    /// How many offsets the source is behind the broker, or null if that is unknown.
    pub lag: Option<u64>,
    /// The number of parked messages.
    pub parked: u64,
    /// How many later messages wait for the parked ones. They follow once those are retried or skipped.
    #[serde(default)]
    pub blocked: u64,
    /// The ids of the parked and blocked messages that the last resume has dropped, because it accepted a replaced
    /// topic. Omitted if there are none, or once another member reads the source.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped: Vec<String>,
    pub partitions: Vec<SourcePartition>,
}

/// One partition of a source. A JetStream stream has only partition 0.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SourcePartition {
    pub partition: u32,
    /// The next offset to handle.
    pub offset: u64,
    /// The offset after the broker's last message, or null if it is unknown.
    pub end: Option<u64>,
    pub lag: Option<u64>,
    pub state: SourceState,
    pub reason: Option<String>,
    /// Whether the partition is stopped until an operator resumes the source with `accept_gap`.
    pub has_gap: bool,
}

impl SourceStatus {
    /// A status with only the fields that come from the settings filled in.
    pub(super) fn configured(name: &str, settings: &SourceSettings) -> Self {
        Self {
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

    /// Sets the state and its reason, but only if `state` comes later in `SourceState` than the current one.
    pub(super) fn report(&mut self, state: SourceState, reason: String) {
        if state > self.state {
            (self.state, self.reason) = (state, Some(reason));
        }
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
