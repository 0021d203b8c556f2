//! Section `[tracing]`: the export of traces to an OpenTelemetry collector.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Trace export over OTLP. For a key left at its default, the corresponding standard `OTEL_*` variable applies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct TracingSettings {
    /// Whether spans are recorded and exported. Default `false`.
    pub enabled: bool,
    /// The base URL of the collector's OTLP/HTTP receiver. If empty (the default), uses
    /// `OTEL_EXPORTER_OTLP_ENDPOINT` or else `http://localhost:4318`.
    pub endpoint: String,
    /// One in this many requests without a `traceparent` starts a trace; 0 for none. Default 1,
    /// range 0 to 1000000.
    pub sample_one_in: u32,
    /// The `service.name` of the spans. If empty (the default), uses `OTEL_SERVICE_NAME` or else
    /// `phalanx`.
    pub service_name: String,
    /// A file with headers to send to the collector, one `Name: value` per line. Default: none.
    pub headers_file: PathBuf,
    /// The CAs to trust for `endpoint`, in PEM. If empty (the default), uses the system's CAs.
    pub ca_file: PathBuf,
}

impl Default for TracingSettings {
    fn default() -> Self {
        Self {
            enabled: false,
            endpoint: String::new(),
            sample_one_in: 1,
            service_name: String::new(),
            headers_file: PathBuf::new(),
            ca_file: PathBuf::new(),
        }
    }
}
