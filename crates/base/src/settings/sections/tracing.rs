//! Section `[tracing]`: the export of traces to an OpenTelemetry collector.

use std::path::PathBuf;

use crate::settings::declaration::section;

section! {
    /// Trace export over OTLP. For a key left at its default, the corresponding standard `OTEL_*` variable applies.
    #[non_exhaustive]
    pub struct TracingSettings {
        /// Whether traces are exported to an OpenTelemetry collector; see `docs/metrics.md`.
        pub enabled: bool = false,
        /// The base URL of the collector's OTLP/HTTP receiver; "/v1/traces" is appended. If empty, it is
        /// `OTEL_EXPORTER_OTLP_ENDPOINT` or else `http://localhost:4318`.
        pub endpoint: String,
        /// One in this many requests without a traceparent starts a trace; 0 for none. With a traceparent, the caller
        /// decides. At 1, `OTEL_TRACES_SAMPLER` applies.
        #[key(range = 0..=1_000_000)]
        pub sample_one_in: u32 = 1,
        /// The service name of the spans. If empty, it is `OTEL_SERVICE_NAME` or else "phalanx".
        pub service_name: String,
        /// Headers for the collector, such as an API key: one "Name: value" per line. Read at the start. If empty, only
        /// those of `OTEL_EXPORTER_OTLP_HEADERS` are sent.
        pub headers_file: PathBuf,
        /// The certificate authorities to trust for the endpoint, in PEM. If empty, they are those of
        /// `OTEL_EXPORTER_OTLP_CERTIFICATE` or else the system's.
        pub ca_file: PathBuf,
    }
}
