//! `phalanx bench URL`: chooses a workload of the load generator, runs it, and sets the exit code.

use std::process::ExitCode;
use std::time::Duration;

use phalanx_cluster::membership::advice::ClusterStatus;
use phalanx_load::{Args, BenchError, ConnectOptions, Pairs, Plan, effects};

use super::ask::Node;
use super::client::{self, NodeUrl};
use super::{build_info, settings};

const BUILD_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Measure a node (or any server with the same URLs) under load.
///
/// If an option is given twice, the last one wins.
#[derive(Debug, clap::Args)]
#[command(args_override_self = true, mut_arg("urls", or_node_url))]
pub(super) struct Arguments {
    #[command(flatten)]
    args: Args,
    #[command(flatten)]
    node: NodeUrl,
    /// Measure single deposits, batches, transfers and timers one after another, each for `--duration`. The node must
    /// have the built-in sample types.
    #[arg(long, conflicts_with_all = ["mode", "rate", "reads", "view", "command", "aggregate_type", "keys", "route"])]
    effects: bool,
    /// With `--effects`: number of timers (standing orders) to leave pending during the measurement.
    #[arg(long, default_value_t = 0, requires = "effects", value_name = "COUNT")]
    idle_timers: u64,
    /// Send the transaction `MoveMoney` instead of commands. To keep all accounts in one partition, `!` is appended
    /// to a `--prefix` that has none.
    #[arg(
        long,
        value_enum,
        value_name = "PAIRS",
        conflicts_with_all = ["effects", "command", "setup_command", "aggregate_type", "withdrawals"]
    )]
    transfers: Option<Pairs>,
}

/// Makes the positional URLs optional if `--url` or `PHALANX_URL` is set. There is no fallback to the default
/// address, because a run stores events that cannot be deleted.
fn or_node_url(urls: clap::Arg) -> clap::Arg {
    let urls = urls.required(false).conflicts_with("url");
    match NodeUrl::from_environment() {
        Some(_) => urls,
        None => urls.required_unless_present("url"),
    }
}

impl Arguments {
    pub(super) fn run(mut self) -> ExitCode {
        if self.args.urls.is_empty() {
            self.args.urls.push(self.node.url);
        }
        warn_of_unoptimised_builds(&self.args.urls);
        self.args.client = match client::authorization() {
            Ok(authorization) => ConnectOptions {
                authorization,
                drill_header: client::drill_header(),
                ca_file: client::ca_file(),
            },
            Err(error) => return super::output::unusable(&error),
        };
        let json = self.args.json;
        if let Some(pairs) = self.transfers {
            return run_plan(Plan::transfers(self.args, pairs), json);
        }
        if !self.effects {
            return run_plan(Plan::new(self.args), json);
        }
        match effects::measure(&self.args, self.idle_timers) {
            Ok(report) => super::output::result(report.as_bytes()),
            Err(error @ effects::EffectsBenchError::Arguments(_)) => {
                super::output::unusable(&error)
            }
            Err(error) => super::output::failed(&error),
        }
    }
}

/// Warns if this program or a node would distort the figures. A server that does not tell is assumed to be optimised.
fn warn_of_unoptimised_builds(urls: &[String]) {
    if let Some(slowness) = build_info::slowness() {
        settings::warn(&slowness);
    }
    let is_unoptimised = |url: &&String| {
        let node = Node {
            timeout: BUILD_LOOKUP_TIMEOUT,
            ..Node::new(url, false)
        };
        node.get::<ClusterStatus>("/v1/cluster")
            .is_ok_and(|status| status.unoptimised)
    };
    if let Some(url) = urls.iter().find(is_unoptimised) {
        settings::warn(&build_info::slowness_of(&format!("the node at {url}")));
    }
}

/// Measures a server and prints the report.
///
/// The exit code is 0 when every answer was an expected one, 1 when something unexpected happened
/// (it is named on standard error) and 2 when the arguments make no sense.
fn run_plan(plan: Result<Plan, BenchError>, json: bool) -> ExitCode {
    let plan = match plan {
        Ok(plan) => plan,
        Err(error) => {
            eprintln!("phalanx bench: {error}");
            return ExitCode::from(2);
        }
    };
    let report = match phalanx_load::measure(plan) {
        Ok(report) => report,
        Err(error) => {
            eprintln!("phalanx bench: {error}");
            return ExitCode::from(1);
        }
    };
    if let Err(error) = report.print(json) {
        eprintln!("phalanx bench: failed to write the report: {error}");
        return ExitCode::from(1);
    }
    if report.unexpected.is_empty() {
        return ExitCode::SUCCESS;
    }
    for line in &report.unexpected {
        eprintln!("phalanx bench: unexpected: {line}");
    }
    ExitCode::from(1)
}
