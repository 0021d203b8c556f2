//! The names, labels and handles of the HTTP metrics.
//!
//! Handles are looked up once and cached. Labels are routes, statuses, types and declared names,
//! never ids, so clients cannot inflate the number of series.

use std::sync::OnceLock;
use std::time::Duration;

use http::StatusCode;
use metrics::{Counter, Gauge, Histogram, counter, describe_counter, describe_gauge};
use metrics::{Unit, describe_histogram, gauge, histogram};

/// Requests answered. Labels: `route`, `status`.
pub const REQUESTS: &str = "phalanx_http_requests_total";
/// Time from receiving the request headers to responding. Labels: `route`.
pub const REQUEST_DURATION: &str = "phalanx_http_request_duration_seconds";
/// Open connections.
pub const CONNECTIONS: &str = "phalanx_http_connections";
/// Connections that arrived while the node was at its connection limit, including health probes.
pub const CONNECTIONS_REFUSED: &str = "phalanx_http_connections_refused_total";
/// Messages sent on streams.
pub const STREAMED: &str = "phalanx_event_stream_events_total";
/// Runs of live queries on this node's stores.
const LIVE_RUNS: &str = "phalanx_live_query_runs_total";
/// Fresh reads. Labels: `aggregate_type`, `justification`.
pub const FRESH_READS: &str = "phalanx_fresh_reads_total";
/// Counts reads that use `after=` when the aggregate's last write is older than `http.after_write_window_s`. If that
/// setting is unset, 60 s applies and some reads go uncounted. Labels: `aggregate_type`.
const LATE_READS: &str = "phalanx_late_reads_total";
/// Refused requests: `unauthenticated`, `forbidden` or `rate_limited` (a rate or concurrency limit). Labels:
/// `reason`.
const DENIALS: &str = "phalanx_auth_denials_total";
/// Operator actions: `stored` in the audit trail, or only `logged`. Labels: `outcome`.
const AUDIT_ENTRIES: &str = "phalanx_audit_entries_total";
/// Requests to an inbox that were answered with a problem. Labels: `inbox`, `code`.
const INBOX_REFUSALS: &str = "phalanx_inbox_refusals_total";
/// 1 while `/readyz` answers 200.
const READY: &str = "phalanx_ready";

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
    /// Describes the metrics and takes their handles from the installed recorder.
    pub(crate) fn new() -> Self {
        describe_counter!(REQUESTS, "HTTP requests answered");
        describe_histogram!(
            REQUEST_DURATION,
            Unit::Seconds,
            "Time from receiving the request headers to responding"
        );
        describe_gauge!(CONNECTIONS, "Open HTTP connections");
        describe_counter!(
            CONNECTIONS_REFUSED,
            "Connections refused because too many were open"
        );
        describe_counter!(STREAMED, "Events sent on event streams");
        describe_counter!(LIVE_RUNS, "Runs of live queries");
        describe_counter!(FRESH_READS, "Direct reads of an aggregate's state");
        describe_counter!(
            LATE_READS,
            "Reads that used `after=` long after the aggregate's last write"
        );
        describe_counter!(
            DENIALS,
            "Requests refused because of an invalid token, a missing permission or a rate limit"
        );
        describe_counter!(
            AUDIT_ENTRIES,
            "Operator actions, by whether they were stored in the audit trail or only logged"
        );
        for reason in ["unauthenticated", "forbidden", "rate_limited"] {
            denials(reason).increment(0);
        }
        for outcome in ["stored", "logged"] {
            audit_entries(outcome).increment(0);
        }
        Self {
            connections: gauge!(CONNECTIONS),
            connections_refused: counter!(CONNECTIONS_REFUSED),
            streamed: counter!(STREAMED),
            live_runs: counter!(LIVE_RUNS),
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
            duration: histogram!(REQUEST_DURATION, "route" => template),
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
    counter!(REQUESTS, "route" => template, "status" => status.as_str().to_owned())
}

/// The counter of fresh reads for one reason.
pub(crate) fn fresh_reads(aggregate_type: &'static str, justification: &'static str) -> Counter {
    counter!(FRESH_READS, "aggregate_type" => aggregate_type, "justification" => justification)
}

pub(crate) fn set_ready(is_ready: bool) {
    describe_gauge!(READY, "Whether /readyz answers 200");
    gauge!(READY).set(u8::from(is_ready));
}

pub(crate) fn late_reads(aggregate_type: &str) -> Counter {
    counter!(LATE_READS, "aggregate_type" => aggregate_type.to_owned())
}

pub(crate) fn denials(reason: &'static str) -> Counter {
    counter!(DENIALS, "reason" => reason)
}

pub(crate) fn audit_entries(outcome: &'static str) -> Counter {
    counter!(AUDIT_ENTRIES, "outcome" => outcome)
}

pub(crate) fn inbox_refusals(inbox: &str, code: &'static str) -> Counter {
    describe_counter!(INBOX_REFUSALS, "Requests that an inbox has refused");
    counter!(INBOX_REFUSALS, "inbox" => inbox.to_owned(), "code" => code)
}
