//! The metrics recorder. It is global, so several nodes in one process (as in tests) share it.

use std::sync::OnceLock;
use std::time::Duration;

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};

phalanx_actors::declare_metrics! {
    /// Always 1: the release, and the newest cluster protocol that it speaks.
    fn build_info(version, protocol) -> Gauge = "phalanx_build_info";
}

/// How often buffered histogram samples are folded into buckets.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The buckets of histograms whose names end in `_seconds`.
const SECONDS: [f64; 14] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0,
];

/// The buckets of all other histograms.
const COUNTS: [f64; 11] = [
    1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0,
];

static HANDLE: OnceLock<Result<PrometheusHandle, String>> = OnceLock::new();

/// Installs the recorder, once.
///
/// # Errors
/// When another recorder is installed already or the histogram buckets are invalid.
pub fn install() -> Result<PrometheusHandle, String> {
    HANDLE.get_or_init(build).clone()
}

fn build() -> Result<PrometheusHandle, String> {
    PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &SECONDS)
        .and_then(|builder| builder.set_buckets(&COUNTS))
        .and_then(PrometheusBuilder::install_recorder)
        .map_err(|error| error.to_string())
}

/// Describes the process metrics and sets `build_info`. `protocol` is the newest supported cluster
/// protocol.
#[doc(hidden)]
pub fn describe_process(protocol: u32) {
    metrics_process::Collector::default().describe();
    let version = env!("CARGO_PKG_VERSION");
    build_info(version, protocol.to_string()).set(1.0);
}

/// Reads the `process_*` metrics from the operating system.
#[doc(hidden)]
pub fn measure_process() {
    metrics_process::Collector::default().collect();
}

/// Periodically moves buffered histogram samples into buckets.
pub async fn upkeep(handle: PrometheusHandle) {
    let mut rounds = tokio::time::interval(UPKEEP_INTERVAL);
    loop {
        rounds.tick().await;
        handle.run_upkeep();
    }
}
