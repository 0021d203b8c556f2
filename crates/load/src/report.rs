//! The result of a run as `--json` prints it: rates, percentiles, the correction for coordinated
//! omission, and the unexpected outcomes that fail the run.
//!
//! Every failure is named and counted. Field names are stable and end in their unit.

pub(super) mod table;

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

use super::args::{Args, Mode, Route};
use super::client::Window;
use super::plan::Plan;
use super::stats::Stats;

/// A run's raw measurements.
#[derive(Debug)]
pub(crate) struct Measured {
    pub(super) stats: Stats,
    pub(super) window: Window,
    /// Requests of the schedule that were never sent.
    pub(super) unsent: u64,
    /// All requests that ended, warm-up included.
    pub(super) requests: u64,
    /// How many shards changed leader during the run. `None` for `--route any`.
    pub(super) leaders_moved: Option<u64>,
    /// The generator's CPU time, warm-up included.
    pub(super) cpu_time: Option<Duration>,
}

/// The outcome of a run.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    /// The measured nodes.
    pub(super) nodes: Vec<Node>,
    /// How requests were spread over the nodes: `any`, `leader` or `other`.
    pub(super) route: &'static str,
    /// How many shards changed leader during the run. `None` for the route `any`.
    pub(super) leaders_moved: Option<u64>,
    /// The aggregate type that was driven.
    pub(super) aggregate_type: String,
    /// Each event's stored size without metadata, if the workload fixes it.
    pub(super) event_bytes: Option<usize>,
    /// `closed` or `open`.
    pub(super) mode: &'static str,
    /// The number of concurrent clients, each with at most one request in flight.
    pub(super) clients: usize,
    /// The scheduled rate of an open loop.
    pub(super) rate_per_second: Option<f64>,
    /// Aggregates that the requests were spread over.
    pub(super) aggregates: u64,
    /// From the start of the measurement to the last reply.
    pub(super) measured_seconds: f64,
    /// Request counts by outcome.
    pub(super) requests: Requests,
    /// Successful commands.
    pub(super) commands: Part,
    /// Successful reads.
    pub(super) reads: Part,
    /// Unsuccessful replies.
    pub(super) refusals: Part,
    /// Replies by status.
    pub(super) statuses: BTreeMap<u16, u64>,
    /// Domain rejections by code. These are not errors.
    pub(super) rejections: BTreeMap<String, u64>,
    /// Error replies, keyed by status and problem code.
    pub(super) errors: BTreeMap<String, u64>,
    /// Requests without a reply, by what went wrong.
    pub(super) connection_errors: BTreeMap<String, u64>,
    /// Explains how the latencies account for coordinated omission.
    pub(super) coordinated_omission: String,
    /// Closed loop: the request interval assumed when correcting for coordinated omission.
    pub(super) expected_interval_us: Option<f64>,
    /// Open loop: late and unsent requests.
    pub(super) schedule: Option<Schedule>,
    /// The generator's resource usage.
    pub(super) generator: Generator,
    /// One message per kind of unexpected outcome, such as an error status. The run has failed unless this is empty.
    pub unexpected: Vec<String>,
}

/// A measured node.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Node {
    /// The node's URL.
    pub(super) url: String,
    /// The number of requests sent to this node, excluding the warm-up.
    pub(super) sent: u64,
}

/// What became of the requests of the measured window: each is answered, unanswered or not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) struct Requests {
    /// Sent to a node: `answered` and `unanswered` together.
    pub(super) sent: u64,
    /// Replies with any status.
    pub(super) answered: u64,
    /// Sent, and no reply came; `connection_errors` says why.
    pub(super) unanswered: u64,
    /// Not sent because connecting failed. Also counted in `connection_errors`.
    pub(super) not_sent: u64,
    /// Sent during the warm-up, and excluded from the other counts.
    pub(super) sent_in_warmup: u64,
}

/// Throughput and latency of one kind of request.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Part {
    /// The number of requests.
    pub(super) count: u64,
    /// The number of requests per second.
    pub(super) per_second: f64,
    /// The latency until the reply: from the actual send time in a closed loop, and from the scheduled start in an
    /// open loop.
    pub(super) latency: Latency,
    /// Closed loop only: corrected for coordinated omission.
    pub(super) latency_corrected: Option<Latency>,
}

/// Percentiles in microseconds; all 0 when nothing was counted.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(super) struct Latency {
    /// The mean.
    pub(super) mean_us: f64,
    /// The median.
    pub(super) p50_us: f64,
    /// The 90th percentile.
    pub(super) p90_us: f64,
    /// The 99th percentile.
    pub(super) p99_us: f64,
    /// The 99.9th percentile.
    pub(super) p99_9_us: f64,
    /// The slowest.
    pub(super) max_us: f64,
}

/// How closely an open loop followed its schedule.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Schedule {
    /// Requests that were due but never sent, because no client was free.
    pub(super) unsent: u64,
    /// How long after their scheduled start requests were sent. The reported latencies include this delay.
    pub(super) lateness: Latency,
}

/// The generator's own cost.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Generator {
    /// The number of threads that ran clients.
    pub(super) threads: usize,
    /// CPU time, warm-up included, if the OS reports it.
    pub(super) cpu_seconds: Option<f64>,
    /// CPU time per request.
    pub(super) cpu_us_per_request: Option<f64>,
}

impl Report {
    /// Sums up a run.
    pub(super) fn new(plan: &Plan, measured: &Measured) -> Self {
        let args = &plan.args;
        let stats = &measured.stats;
        let last = stats
            .last_reply
            .unwrap_or(measured.window.end)
            .max(measured.window.end);
        let seconds = last
            .duration_since(measured.window.measure_from)
            .as_secs_f64();
        let closed = args.mode == Mode::Closed;
        let interval_ns = closed.then(|| expected_interval_ns(args.clients, stats, seconds));
        let part = |histogram| Part::new(histogram, seconds, interval_ns);
        Self {
            nodes: nodes(args, stats),
            route: match args.route {
                Route::Any => "any",
                Route::Leader => "leader",
                Route::Other => "other",
            },
            leaders_moved: measured.leaders_moved,
            aggregate_type: args.aggregate_type.clone(),
            event_bytes: plan.event_bytes(),
            mode: if closed { "closed" } else { "open" },
            clients: args.clients,
            rate_per_second: args.rate,
            aggregates: args.aggregates,
            measured_seconds: seconds,
            requests: Requests {
                sent: stats.all_sent(),
                answered: stats.answered(),
                unanswered: stats.unanswered(),
                not_sent: stats.not_sent,
                sent_in_warmup: stats.sent_in_warmup,
            },
            commands: part(&stats.commands),
            reads: part(&stats.reads),
            refusals: part(&stats.refusals),
            statuses: stats.statuses.clone(),
            rejections: stats.rejections.clone(),
            errors: named_errors(stats),
            connection_errors: named(&stats.broken),
            coordinated_omission: omission_note(interval_ns),
            expected_interval_us: interval_ns.map(|interval| ratio(interval, 1_000)),
            schedule: (!closed).then(|| Schedule {
                unsent: measured.unsent,
                lateness: Latency::of(&stats.lateness),
            }),
            generator: Generator::new(args.threads, measured),
            unexpected: unexpected(args, measured),
        }
    }
}

impl Part {
    fn new(histogram: &Histogram<u64>, seconds: f64, interval_ns: Option<u64>) -> Self {
        let corrected = interval_ns.map(|interval| histogram.clone_correct(interval));
        Self {
            count: histogram.len(),
            per_second: ratio(histogram.len(), 1) / seconds,
            latency: Latency::of(histogram),
            latency_corrected: corrected.map(|corrected| Latency::of(&corrected)),
        }
    }
}

impl Latency {
    fn of(histogram: &Histogram<u64>) -> Self {
        if histogram.is_empty() {
            return Self::default();
        }
        let at = |quantile| ratio(histogram.value_at_quantile(quantile), 1_000);
        Self {
            mean_us: histogram.mean() / 1_000.0,
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p99_9_us: at(0.999),
            max_us: ratio(histogram.max(), 1_000),
        }
    }
}

impl Generator {
    fn new(threads: usize, measured: &Measured) -> Self {
        let cpu_seconds = measured.cpu_time.map(|time| time.as_secs_f64());
        let requests = ratio(measured.requests.max(1), 1);
        let cpu_us_per_request = cpu_seconds.map(|seconds| seconds * 1e6 / requests);
        Self {
            threads,
            cpu_seconds,
            cpu_us_per_request,
        }
    }
}

/// The mean time between one client's requests in a closed loop.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a positive number of nanoseconds; the cast saturates"
)]
fn expected_interval_ns(clients: usize, stats: &Stats, seconds: f64) -> u64 {
    let replies = stats.commands.len() + stats.reads.len() + stats.refusals.len();
    let per_client = ratio(replies.max(1), clients as u64);
    ((seconds * 1e9 / per_client) as u64).max(1)
}

fn nodes(args: &Args, stats: &Stats) -> Vec<Node> {
    let sent = stats.sent.iter().copied();
    let urls = args.urls.iter().cloned();
    urls.zip(sent)
        .map(|(url, sent)| Node { url, sent })
        .collect()
}

fn omission_note(interval_ns: Option<u64>) -> String {
    match interval_ns {
        Some(interval) => format!(
            "closed loop: `latency` is measured from send to reply. It understates stalls, because clients send \
             nothing while they wait. `latency_corrected` adds the requests that they would have sent, assuming one \
             every {:.1} us per client",
            ratio(interval, 1_000)
        ),
        None => "open loop: `latency` is measured from each request's scheduled start, so it includes any time \
                 that the request waited to be sent"
            .to_owned(),
    }
}

fn named_errors(stats: &Stats) -> BTreeMap<String, u64> {
    stats
        .errors
        .iter()
        .map(|((status, code), count)| (format!("{status} {code}"), *count))
        .collect()
}

fn named(counts: &BTreeMap<&'static str, u64>) -> BTreeMap<String, u64> {
    counts
        .iter()
        .map(|(name, count)| ((*name).to_owned(), *count))
        .collect()
}

fn unexpected(args: &Args, measured: &Measured) -> Vec<String> {
    let stats = &measured.stats;
    let mut lines: Vec<String> = stats
        .errors
        .iter()
        .filter(|((status, _), _)| !args.allow_status.contains(status))
        .map(|((status, code), count)| format!("{count} replies with status {status} ({code})"))
        .collect();
    lines.extend(
        stats
            .broken
            .iter()
            .map(|(name, count)| format!("{count} requests: {name}")),
    );
    if let Some(moved @ 1..) = measured.leaders_moved {
        lines.push(format!(
            "{moved} shards changed their leader during the run, so some requests did not follow `--route`"
        ));
    }
    if stats.commands.is_empty() && stats.reads.is_empty() {
        lines.push("no request succeeded".to_owned());
    }
    lines
}

#[expect(
    clippy::cast_precision_loss,
    reason = "reported statistics need not be exact"
)]
fn ratio(value: u64, divisor: u64) -> f64 {
    value as f64 / divisor as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Kind;
    use clap::Parser;
    use tokio::time::Instant;

    fn report(extra: &[&str], fill: impl FnOnce(&mut Stats, Instant)) -> Report {
        let args = [
            "bench",
            "http://127.0.0.1:1",
            "--clients",
            "1",
            "--duration",
            "1s",
        ];
        let args = Args::try_parse_from(args.iter().chain(extra)).unwrap();
        let measure_from = Instant::now();
        let end = measure_from + Duration::from_secs(1);
        let mut stats = Stats::new(1).unwrap();
        fill(&mut stats, end);
        let window = Window {
            start: measure_from,
            measure_from,
            end,
        };
        let cpu_time = Some(Duration::from_millis(10));
        Report::new(
            &Plan::new(args).unwrap(),
            &Measured {
                stats,
                window,
                unsent: 0,
                requests: 1_000,
                leaders_moved: None,
                cpu_time,
            },
        )
    }

    #[test]
    fn a_stall_shows_in_the_corrected_figures_only() {
        let report = report(&[], |stats, end| {
            for _ in 0..999 {
                stats.reply(Kind::Command, 200, b"", Duration::from_micros(500), end);
            }
            stats.reply(Kind::Command, 200, b"", Duration::from_millis(500), end);
        });
        assert!(report.commands.latency.p99_us < 510.0);
        let corrected = report.commands.latency_corrected.unwrap();
        assert!(corrected.p90_us > 100_000.0, "{corrected:?}");
        assert!((report.commands.per_second - 1_000.0).abs() < 1.0);
        assert_eq!(report.generator.cpu_us_per_request, Some(10.0));
        assert!(report.unexpected.is_empty());
    }

    #[test]
    fn refusals_of_the_domain_are_expected_and_others_are_not() {
        let fill = |stats: &mut Stats, end| {
            let rejected = br#"{"code":"command-rejected","rejection":"insufficient-funds"}"#;
            stats.reply(Kind::Command, 422, rejected, Duration::ZERO, end);
            stats.reply(Kind::Command, 200, b"", Duration::ZERO, end);
            stats.reply(
                Kind::Command,
                503,
                br#"{"code":"overloaded"}"#,
                Duration::ZERO,
                end,
            );
        };
        assert_eq!(
            report(&[], fill).unexpected,
            ["1 replies with status 503 (overloaded)"]
        );
        assert!(
            report(&["--allow-status", "429,503"], fill)
                .unexpected
                .is_empty()
        );
        assert_eq!(report(&[], |_, _| {}).unexpected, ["no request succeeded"]);
    }
}
