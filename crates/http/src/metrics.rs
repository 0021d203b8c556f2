//! The HTTP metrics.
//!
//! Handles are looked up once and cached. Labels are routes, statuses, types and declared names,
//! never ids, so clients cannot inflate the number of series.

use std::sync::OnceLock;
use std::time::Duration;

use http::StatusCode;
use metrics::{Counter, Gauge, Histogram};

phalanx_actors::declare_metrics! {
    /// Requests answered.
    fn requests(route, status) -> Counter = "phalanx_http_requests_total";
    /// Time from receiving the request headers to responding.
    fn request_duration(route) -> Histogram = "phalanx_http_request_duration_seconds";
    /// Open connections.
    fn connections() -> Gauge = "phalanx_http_connections";
    /// Connections that arrived while the node was at its connection limit, including health probes.
    fn connections_refused() -> Counter = "phalanx_http_connections_refused_total";
    /// Messages sent on streams.
    fn streamed() -> Counter = "phalanx_event_stream_events_total";
    /// Runs of live queries on this node's stores.
    fn live_runs() -> Counter = "phalanx_live_query_runs_total";
    /// Fresh reads.
    pub(crate) fn fresh_reads(aggregate_type, justification) -> Counter = "phalanx_fresh_reads_total";
    /// Counts reads that use `after=` when the aggregate's last write is older than `http.after_write_window_s`. If
    /// that setting is unset, 60 s applies and some reads go uncounted.
    pub(crate) fn late_reads(aggregate_type) -> Counter = "phalanx_late_reads_total";
    /// Refused requests: `unauthenticated`, `forbidden` or `rate_limited` (a rate or concurrency limit).
    pub(crate) fn denials(reason) -> Counter = "phalanx_auth_denials_total";
    /// Operator actions: `stored` in the audit trail, or only `logged`.
    pub(crate) fn audit_entries(outcome) -> Counter = "phalanx_audit_entries_total";
    /// Requests to an inbox that were answered with a problem.
    pub(crate) fn inbox_refusals(inbox, code) -> Counter = "phalanx_inbox_refusals_total";
    /// 1 while `/readyz` answers 200.
    pub(crate) fn readiness() -> Gauge = "phalanx_ready";
}

/// The statuses that this layer sends. Each route caches one counter per status.
const STATUSES: [u16; 26] = [
    200, 201, 202, 204, 304, 400, 401, 403, 404, 405, 408, 409, 410, 412, 413, 414, 415, 421, 422,
    428, 429, 431, 500, 503, 504, 507,
];

#[derive(Debug)]
pub(crate) struct HttpMetrics {
    pub(crate) connections: Gauge,
    pub(crate) connections_refused: Counter,
    pub(crate) streamed: Counter,
    pub(crate) live_runs: Counter,
}

impl HttpMetrics {
    /// Takes the handles from the installed recorder, and starts the counters that alerts use at 0.
    pub(crate) fn new() -> Self {
        for reason in ["unauthenticated", "forbidden", "rate_limited"] {
            denials(reason).increment(0);
        }
        for outcome in ["stored", "logged"] {
            audit_entries(outcome).increment(0);
        }
        Self {
            connections: connections(),
            connections_refused: connections_refused(),
            streamed: streamed(),
            live_runs: live_runs(),
        }
    }
}

/// The metric handles of one route.
#[derive(Debug)]
pub(crate) struct RouteMetrics {
    template: &'static str,
    requests: [OnceLock<Counter>; STATUSES.len()],
    duration: Histogram,
}

impl RouteMetrics {
    pub(crate) fn new(template: &'static str, can_write: bool) -> Self {
        // Start these counters at 0. Alerts use `increase()`, which misses the first event of a series that starts at
        // 1.
        requests_counter(template, StatusCode::INTERNAL_SERVER_ERROR).increment(0);
        if can_write {
            requests_counter(template, StatusCode::INSUFFICIENT_STORAGE).increment(0);
        }
        Self {
            template,
            requests: [const { OnceLock::new() }; STATUSES.len()],
            duration: request_duration(template),
        }
    }

    pub(crate) fn answered(&self, status: StatusCode, took: Duration) {
        let counter = || requests_counter(self.template, status);
        let slot = STATUSES.iter().position(|s| *s == status.as_u16());
        match slot.and_then(|at| self.requests.get(at)) {
            Some(cell) => cell.get_or_init(counter).increment(1),
            None => counter().increment(1),
        }
        self.duration.record(took.as_secs_f64());
    }
}

fn requests_counter(template: &'static str, status: StatusCode) -> Counter {
    requests(template, status.as_str().to_owned())
}
