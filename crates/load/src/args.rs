//! The load generator's arguments, defaults and help. `plan` validates their combinations.

use std::time::Duration;

use clap::{Parser, ValueEnum};
use phalanx_base::util::duration;

use super::target::ConnectOptions;

/// Measure a node (or any server with the same URLs) under load.
///
/// If an option is given twice, the last one wins.
#[derive(Debug, Clone, Parser)]
#[command(args_override_self = true)]
pub struct Args {
    /// Server address, such as `http://127.0.0.1:8080`; give several for a cluster.
    #[arg(required = true, value_name = "URL")]
    pub urls: Vec<String>,

    /// Which node receives each request.
    #[arg(long, value_enum, default_value_t = Route::Any)]
    pub(super) route: Route,

    /// Keep-alive connections, each with one request in flight.
    #[arg(long, default_value_t = 64)]
    pub(super) clients: usize,

    /// Load generator threads. One is cheapest and usually enough.
    #[arg(long, default_value_t = 1)]
    pub(super) threads: usize,

    /// Measurement time: `10s`, `500ms`, `2m`; a bare number is seconds.
    #[arg(long, default_value = "10s", value_parser = duration::parse_argument)]
    pub(super) duration: Duration,

    /// Warm-up time before the measurement.
    #[arg(long, default_value = "2s", value_parser = duration::parse_argument)]
    pub(super) warmup: Duration,

    /// Closed-loop or open-loop load.
    #[arg(long, value_enum, default_value_t = Mode::Closed)]
    pub(super) mode: Mode,

    /// Total requests per second. Required with `--mode open`, and only valid there.
    #[arg(long)]
    pub(super) rate: Option<f64>,

    /// Number of aggregates that requests are spread over.
    #[arg(long, default_value_t = 10_000)]
    pub(super) aggregates: u64,

    /// How an aggregate is chosen.
    #[arg(long, value_enum, default_value_t = Distribution::Uniform)]
    pub(super) distribution: Distribution,

    /// The exponent of the Zipf distribution; larger is more skewed.
    #[arg(long, default_value_t = 1.0)]
    pub(super) exponent: f64,

    /// Fraction of requests that are reads, 0 to 1.
    #[arg(long, default_value_t = 0.0)]
    pub(super) reads: f64,

    /// The name sent as `Phalanx-Justification` with each fresh read.
    #[arg(long, default_value = "operator")]
    pub(super) justification: String,

    /// Read from this view instead of making fresh reads. Its keys must be the aggregate ids. The run waits up to
    /// `--timeout` for the view to catch up.
    #[arg(long)]
    pub(super) view: Option<String>,

    /// Aggregate type to load. Types other than `account` and `order` need `--command`.
    #[arg(long = "type", default_value = "account")]
    pub(super) aggregate_type: String,

    /// Fraction of account commands that are `Withdraw`; the rest are `Deposit`.
    #[arg(long, default_value_t = 0.25)]
    pub(super) withdrawals: f64,

    /// Send this command instead of the built-in workload.
    #[arg(long)]
    pub(super) command: Option<String>,

    /// Body of `--command`. `{amount}` becomes a number from 100 to 999, and `{pad}` becomes
    /// `--payload-bytes` characters.
    #[arg(long, default_value = "{}")]
    pub(super) body: String,

    /// A command sent once to every aggregate before the measurement (`account`: `OpenAccount`).
    #[arg(long)]
    pub(super) setup_command: Option<String>,

    /// The body of `--setup-command`, with the same placeholders as `--body`.
    #[arg(long, default_value = "{}")]
    pub(super) setup_body: String,

    /// The length of `{pad}`; for `account`, the length of the owner's name, and so of the state.
    #[arg(long, default_value_t = 16)]
    pub(super) payload_bytes: usize,

    /// For `order`: size of each stored event, without metadata. Default 100. Account events hold no text, so
    /// their size cannot be set.
    #[arg(long)]
    pub(super) event_bytes: Option<usize>,

    /// Skip the setup, because an earlier run with the same prefix created the aggregates.
    #[arg(long)]
    pub(super) skip_setup: bool,

    /// Whether commands carry an `Idempotency-Key`.
    #[arg(long, value_enum, default_value_t = KeyMode::None)]
    pub(super) keys: KeyMode,

    /// Prefix of every aggregate id. A different prefix gives a run its own aggregates.
    #[arg(long, default_value = "bench-")]
    pub(super) prefix: String,

    /// Seed for all random choices.
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,

    /// Request timeout. A connection is replaced after a timeout.
    #[arg(long, default_value = "10s", value_parser = duration::parse_argument)]
    pub(super) timeout: Duration,

    /// Statuses besides 2xx that do not fail the run, such as `503,429` in an overload test.
    #[arg(long, value_delimiter = ',')]
    pub(super) allow_status: Vec<u16>,

    /// Print the report as JSON on standard output.
    #[arg(long)]
    pub json: bool,

    /// Do not print a progress line every second.
    #[arg(long)]
    pub(super) quiet: bool,

    /// Set by the caller, from the options that all its commands share.
    #[arg(skip)]
    pub client: ConnectOptions,
}

/// When a request begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Mode {
    /// Each client sends its next request after the previous reply.
    Closed,
    /// Requests start at `--rate`, whether or not the server keeps up.
    Open,
}

/// Which of several nodes gets a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Route {
    /// Each client sticks to one node, as behind a load balancer; clients are spread evenly.
    Any,
    /// The leader of the aggregate's shard.
    Leader,
    /// A node that is not the shard's leader, and so must forward the request.
    Other,
}

/// How an aggregate is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Distribution {
    /// Each aggregate equally often.
    Uniform,
    /// The n-th aggregate in proportion to `1 / n^exponent`.
    Zipf,
}

/// Whether commands carry an idempotency key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum KeyMode {
    /// The generator sends a fresh `Idempotency-Key` with each command.
    Client,
    /// No header is sent.
    None,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_parse() {
        let args = Args::try_parse_from(["bench", "http://localhost:1"]).unwrap();
        assert_eq!((args.clients, args.aggregates), (64, 10_000));
        assert_eq!((args.mode, args.route), (Mode::Closed, Route::Any));
        assert!(Args::try_parse_from(["bench"]).is_err(), "a URL is needed");
    }

    #[test]
    fn several_nodes_are_taken_in_order() {
        let urls = ["http://localhost:1", "http://localhost:2"];
        let args = Args::try_parse_from([&["bench"], &urls[..]].concat()).unwrap();
        assert_eq!(args.urls, urls);
    }
}
