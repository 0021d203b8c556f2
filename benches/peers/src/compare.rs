//! Benchmarks Phalanx and the other systems (contestants) in interleaved rounds.
//!
//! Each round starts with a different contestant, so that none always runs first. A peer that is
//! not installed is reported as skipped; one that fails makes the run fail.

mod batches;
mod client;
mod contestant;
mod idle;
mod measure;
mod plot;
mod process;
mod restate;
mod running;
mod sagas;
mod scenarios;
mod start;
mod table;
mod typescript;
mod usage;
mod usl;
mod variant;
mod variants;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use thiserror::Error;

use contestant::Contestant;
use measure::{Load, Sample};
use scenarios::{Outcome, Scenario};
use variant::Variant;

/// Settings of a comparison.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Args {
    /// The Phalanx binary; its `bench` is the load generator for everyone.
    #[arg(long)]
    phalanx: PathBuf,
    /// The single node's configuration; its data directory and addresses are overridden.
    #[arg(long, default_value = "config/node.toml")]
    config: PathBuf,
    /// Number of rounds. Each contestant is measured once per round, and the table shows medians.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Seconds of each measurement.
    #[arg(long, default_value_t = 5)]
    seconds: u32,
    /// Seconds of warm-up before each measurement.
    #[arg(long, default_value_t = 2)]
    warmup_seconds: u32,
    /// Seconds of load that Pekko's JIT compiler gets after each start.
    #[arg(long, default_value_t = 120)]
    jit_seconds: u32,
    /// Where `scripts/pekko` has built the Pekko contestant.
    #[arg(long, default_value = "target/pekko")]
    pekko: PathBuf,
    /// Where `scripts/restate install` has put the Restate contestant.
    #[arg(long, default_value = "target/restate")]
    restate: PathBuf,
    /// Where `scripts/fastify` has put the Fastify contestant.
    #[arg(long, default_value = "target/fastify")]
    fastify: PathBuf,
    /// Where `scripts/sdk install` has put the TypeScript module, with its packages.
    #[arg(long, default_value = "target/tmp/sdk")]
    sdk: PathBuf,
    /// Accounts.
    #[arg(long, default_value_t = 10_000)]
    aggregates: u64,
    /// Measure only these, such as `phalanx,rocksdb-floor` or `phalanx-3,postgres-3,etcd-3`.
    #[arg(long, value_delimiter = ',', conflicts_with = "variants")]
    only: Vec<Contestant>,
    /// Measure only transfers, beside deposits to the same accounts, on Phalanx and PostgreSQL.
    #[arg(long, conflicts_with = "variants")]
    transfers: bool,
    /// Where data directories are made. It must be on a real disk and open to other users.
    #[arg(long, default_value = "/var/tmp")]
    scratch_dir: PathBuf,
    /// Where every sample goes as JSON.
    #[arg(long, default_value = "target/compare.json")]
    json: PathBuf,
    #[command(flatten)]
    variants: variants::Options,
    #[command(flatten)]
    scenarios: scenarios::ScenarioOptions,
}

/// Why a contestant could not be measured.
#[derive(Debug, Error)]
pub(crate) enum CompareError {
    /// A file, directory or process could not be used.
    #[error("failed to {action}: {source}")]
    System {
        /// What was tried.
        action: String,
        /// Why it failed.
        #[source]
        source: std::io::Error,
    },
    /// A server ended or did not answer in time.
    #[error("{name} did not start: {reason}; its output ends with:\n{output}")]
    Start {
        name: String,
        reason: String,
        output: String,
    },
    /// A request that must succeed did not.
    #[error("{path} was answered with {status}: {body}")]
    Refused {
        path: String,
        status: u16,
        body: String,
    },
    /// The load generator failed or saw something unexpected.
    #[error("the measurement failed: {0}")]
    Measure(String),
}

impl CompareError {
    /// Returns a `map_err` closure that names the failed action.
    pub(crate) fn system(action: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::System {
            action: action.into(),
            source,
        }
    }
}

/// All samples: by contestant and workload, in the order of the rounds.
type Samples = BTreeMap<&'static str, BTreeMap<&'static str, Vec<Sample>>>;

/// Runs the comparison and prints the table.
pub(crate) fn run(args: &Args) -> ExitCode {
    // Raise the open-file limit, which the load generator inherits. Its 512 clients each connect to three leaders,
    // which makes 1,536 connections.
    let limit = getrlimit(Resource::Nofile);
    let current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, ..limit }) {
        eprintln!("compare: failed to raise the limit on open files: {error}");
    }
    let runtime = match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("compare: failed to start: {error}");
            return ExitCode::FAILURE;
        }
    };
    // A signal drops the comparison's future, which stops all processes and removes their data.
    let ended = runtime.block_on(async {
        tokio::select! {
            biased;
            () = interrupted() => None,
            ended = Box::pin(compare(args)) => Some(ended),
        }
    });
    match ended {
        Some(Ok(failures)) if failures.is_empty() => return ExitCode::SUCCESS,
        Some(Ok(_)) => {}
        Some(Err(error)) => eprintln!("compare: {error}"),
        None => eprintln!("compare: interrupted; stopped all servers and removed their data"),
    }
    ExitCode::FAILURE
}

/// Measures and prints; returns the failures.
async fn compare(args: &Args) -> Result<Vec<String>, CompareError> {
    let mut outcome = Outcome::default();
    let chosen = args.scenarios.chosen();
    if !chosen.is_empty() {
        scenarios::measure(args, &chosen, &mut outcome).await?;
        table::publish(args, &outcome.render(), &outcome)?;
        return Ok(outcome.failures);
    }
    if !args.variants.variants.is_empty() {
        return Box::pin(variants::compare(args)).await;
    }
    let unable = |one: &&Contestant| args.transfers && !one.has_transactions();
    if let Some(contestant) = args.only.iter().find(unable) {
        let why = format!("{} does not support transfers", contestant.name());
        return Err(CompareError::Measure(why));
    }
    let contestants = installed(args, &mut outcome);
    let mut samples = Samples::new();
    let (idle, failures) = measure_all(args, &contestants, &mut samples).await;
    outcome.failures = failures;
    if args.only.is_empty() && !args.transfers {
        scenarios::measure(args, &Scenario::STANDARD, &mut outcome).await?;
    }
    table::print(args, &samples, &idle, &outcome)?;
    Ok(outcome.failures)
}

/// The selected contestants that are installed. Records the missing ones in `outcome`.
fn installed(args: &Args, outcome: &mut Outcome) -> Vec<Contestant> {
    let mut here = Vec::new();
    let wanted = |one: &Contestant| {
        (args.only.is_empty() || args.only.contains(one))
            && (!args.transfers || one.has_transactions())
    };
    for contestant in Contestant::ALL.into_iter().filter(wanted) {
        match contestant.missing(args) {
            None => here.push(contestant),
            Some(reason) => outcome.skip(contestant.name(), &reason),
        }
    }
    here
}

/// Runs the rounds. If `phalanx-3` takes part, also measures the CPU usage of three idle nodes. Returns that usage per
/// node, and the failures.
async fn measure_all(
    args: &Args,
    contestants: &[Contestant],
    samples: &mut Samples,
) -> (Vec<f64>, Vec<String>) {
    let mut failures = all_rounds(args, contestants, samples).await;
    if args.transfers || !contestants.contains(&Contestant::Phalanx3) || !cfg!(target_os = "linux")
    {
        return (Vec::new(), failures);
    }
    eprintln!("compare: measuring the CPU usage of three idle nodes");
    let idle = idle::measure(args).await.unwrap_or_else(|error| {
        failures.push(format!("three idle nodes: {error}"));
        Vec::new()
    });
    (idle, failures)
}

/// Measures every contestant in each round. Returns the failures.
async fn all_rounds(args: &Args, contestants: &[Contestant], samples: &mut Samples) -> Vec<String> {
    let mut failures = Vec::new();
    for round in 0..args.rounds {
        let first = round % contestants.len().max(1);
        let turn = contestants.iter().cycle().skip(first);
        for &contestant in turn.take(contestants.len()) {
            let name = contestant.name();
            eprintln!("compare: round {} of {}: {name}", round + 1, args.rounds);
            if let Err(error) = one_turn(args, contestant, samples).await {
                eprintln!("compare: FAILED {name}: {error}");
                failures.push(format!("{name}, round {}: {error}", round + 1));
            }
        }
    }
    failures
}

/// Starts one contestant on an empty directory, measures every workload, stops it.
async fn one_turn(
    args: &Args,
    contestant: Contestant,
    samples: &mut Samples,
) -> Result<(), CompareError> {
    let mut running = Variant::stock(contestant).start(args).await?;
    running.ready().await?;
    for (setup, workloads) in measure::stages(args, contestant) {
        measure::prepare(args, &running, Load::of(args, &setup)).await?;
        for workload in workloads {
            let load = Load::of(args, &workload);
            let sample = measure::measure(args, &running, load).await?.sample;
            running.check_healthy().await?;
            eprintln!("compare:   {:<36} {}", workload.name, sample.describe());
            let of_contestant = samples.entry(contestant.name()).or_default();
            of_contestant.entry(workload.name).or_default().push(sample);
        }
    }
    Ok(())
}

/// Waits for SIGINT, SIGTERM or SIGHUP. Never returns if the handlers cannot be installed.
async fn interrupted() {
    use tokio::signal::unix::{SignalKind, signal};
    let signals = (
        signal(SignalKind::interrupt()),
        signal(SignalKind::terminate()),
        signal(SignalKind::hangup()),
    );
    let (Ok(mut interrupt), Ok(mut terminate), Ok(mut hangup)) = signals else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
    }
}
