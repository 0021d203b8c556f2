//! Runs the load generator as a child process, and turns its report into a sample.

use std::process::Stdio;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::process::Command;

use super::batches::{self, Batch};
use super::contestant::{Contestant, Group};
use super::running::Running;
use super::sagas::{self, Sagas};
use super::typescript::Work;
use super::variant::Variant;
use super::{Args, CompareError, restate};

/// A kind of load to measure.
#[derive(Debug, Clone, Copy)]
pub(super) struct Workload {
    /// The label in the results table.
    pub(super) name: &'static str,
    clients: usize,
    reads: bool,
    /// The `--route` option of `phalanx bench`, which chooses the node that gets each request. It applies only to
    /// Phalanx; the load generators for other systems always send to the leader.
    route: &'static str,
    ledger: Option<LedgerLoad>,
}

/// A workload on separate "ledger" accounts, which share a partition so that any two can transact.
#[derive(Debug, Clone, Copy)]
enum LedgerLoad {
    Deposits,
    /// Holds the value for `phalanx bench --transfers`.
    Transfers(&'static str),
}

/// What the ids of the ledger accounts begin with.
pub(super) const LEDGER_PREFIX: &str = "ledger!";

/// Workloads for every contestant.
pub(super) const WORKLOADS: [Workload; 3] = [WRITES, ONE_CLIENT, READS];

pub(super) const WRITES: Workload = Workload {
    name: "64 clients, writes",
    clients: 64,
    reads: false,
    route: "leader",
    ledger: None,
};
const ONE_CLIENT: Workload = Workload {
    name: "1 client, writes",
    clients: 1,
    ..WRITES
};
const READS: Workload = Workload {
    name: "64 clients, reads",
    reads: true,
    ..WRITES
};

/// An additional workload for contestants of three nodes.
pub(super) const MANY_CLIENTS: Workload = Workload {
    name: "512 clients, writes",
    clients: 512,
    ..WRITES
};

/// Additional workloads for contestants with transactions.
pub(super) const LEDGER: [Workload; 3] = [LEDGER_DEPOSITS, TRANSFERS, HOT_TRANSFERS];

pub(super) const LEDGER_DEPOSITS: Workload = Workload {
    name: "64 clients, deposits",
    ledger: Some(LedgerLoad::Deposits),
    ..WRITES
};
pub(super) const TRANSFERS: Workload = Workload {
    name: "64 clients, transfers",
    ledger: Some(LedgerLoad::Transfers("any")),
    ..WRITES
};
pub(super) const HOT_TRANSFERS: Workload = Workload {
    name: "64 clients, hot transfers",
    ledger: Some(LedgerLoad::Transfers("hot")),
    ..WRITES
};

/// Pairs of a baseline workload and the same workload forwarded through other Phalanx nodes.
pub(super) const FORWARDED_WORKLOADS: [(Workload, Workload); 5] = [
    (
        WRITES,
        Workload {
            name: "64 clients, writes to any node",
            route: "any",
            ..WRITES
        },
    ),
    (
        WRITES,
        Workload {
            name: "64 clients, writes to a non-leader",
            route: "other",
            ..WRITES
        },
    ),
    (
        READS,
        Workload {
            name: "64 clients, reads from any node",
            route: "any",
            ..READS
        },
    ),
    (
        READS,
        Workload {
            name: "64 clients, reads from a non-leader",
            route: "other",
            ..READS
        },
    ),
    (
        MANY_CLIENTS,
        Workload {
            name: "512 clients, writes to any node",
            route: "any",
            ..MANY_CLIENTS
        },
    ),
];

/// Returns a contestant's stages. Each stage has a workload that creates aggregates, and the
/// workloads that are then measured on them.
pub(super) fn stages(args: &Args, contestant: Contestant) -> Vec<(Workload, Vec<Workload>)> {
    let mut stages = Vec::new();
    if !args.transfers {
        let mut all = WORKLOADS.to_vec();
        if contestant.group() == Group::Three {
            all.push(MANY_CLIENTS);
        }
        if Contestant::FORWARDING.contains(&contestant) {
            all.extend(FORWARDED_WORKLOADS.map(|(_, detour)| detour));
        }
        stages.push((WRITES, all));
    }
    if contestant.has_transactions() {
        stages.push((TRANSFERS, LEDGER.to_vec()));
    }
    stages
}

/// One run of the generator.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load<'a> {
    pub(super) clients: usize,
    /// The share of requests that are reads.
    pub(super) reads: f64,
    pub(super) route: &'a str,
    pub(super) aggregates: u64,
    pub(super) seconds: f64,
    pub(super) warmup_seconds: u32,
    /// Sends only deposits: no withdrawals, and no orders for Phalanx.
    pub(super) only_deposits: bool,
    /// Requests per second in an open loop, or `None` for a closed loop.
    pub(super) rate: Option<f64>,
    /// Whether commands have idempotency keys.
    pub(super) keys: bool,
    sagas: Option<Sagas>,
    batch: Option<Batch>,
    typescript: Option<Work>,
    /// Whether a second generator reads a view meanwhile.
    reader: bool,
    /// Extra generator options, which override those derived from the other fields.
    options: &'static [&'static str],
    ledger: Option<LedgerLoad>,
    /// Whether the aggregates are created first.
    prepare: bool,
}

impl<'a> Load<'a> {
    /// The load for measuring a variant: deposits, unless the variant names other work.
    pub(super) fn of_variant(args: &'a Args, variant: &Variant) -> Self {
        let workload = match (variant.transfers, variant.hot) {
            (true, true) => HOT_TRANSFERS,
            (true, false) => TRANSFERS,
            (false, _) => WRITES,
        };
        Self {
            route: variant.route.unwrap_or(args.variants.route.as_str()),
            aggregates: variant.aggregates.unwrap_or(args.aggregates),
            only_deposits: true,
            keys: variant.features.keys,
            sagas: variant.features.sagas,
            batch: variant.depth.map(|depth| Batch {
                depth,
                transfers: variant.transfers,
                hot: variant.hot,
            }),
            typescript: variant.features.typescript,
            reader: variant.features.reader,
            ..Self::of(args, &workload)
        }
    }

    /// The load of view queries that runs concurrently with this load.
    fn of_reader(self) -> Self {
        Self {
            clients: 4,
            reads: 1.0,
            route: "any",
            rate: Some(READER_RATE),
            options: &["--view", "accounts"],
            prepare: false,
            typescript: None,
            ..self
        }
    }

    /// The load for `workload`, with the duration and aggregate count from `args`.
    pub(super) fn of(args: &Args, workload: &Workload) -> Self {
        Self {
            clients: workload.clients,
            reads: if workload.reads { 1.0 } else { 0.0 },
            route: workload.route,
            aggregates: args.aggregates,
            seconds: args.seconds.into(),
            warmup_seconds: args.warmup_seconds,
            only_deposits: false,
            rate: None,
            keys: false,
            sagas: None,
            batch: None,
            typescript: None,
            reader: false,
            options: &[],
            ledger: workload.ledger,
            prepare: false,
        }
    }
}

/// The result of one generator run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Measured {
    pub(super) sample: Sample,
    /// Requests or items of batches sent, including warm-up. The Redis and etcd drivers report 0.
    pub(super) requests: u64,
}

/// One measurement's outcome.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Sample {
    pub(super) per_second: f64,
    pub(super) p50_us: f64,
    pub(super) p99_us: f64,
}

/// The part of the generator's report that is read here.
#[derive(Debug, Deserialize)]
struct Report {
    commands: Part,
    reads: Part,
    #[serde(default)]
    requests: Requests,
    unexpected: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
struct Requests {
    sent: u64,
    sent_in_warmup: u64,
}

#[derive(Debug, Deserialize)]
struct Part {
    per_second: f64,
    latency: Latency,
}

#[derive(Debug, Deserialize)]
struct Latency {
    p50_us: f64,
    p99_us: f64,
}

impl Sample {
    /// Summarizes requests that an in-process load loop sent in `elapsed`.
    pub(super) fn of(
        mut latencies: Vec<Duration>,
        elapsed: Duration,
    ) -> Result<Self, CompareError> {
        latencies.sort_unstable();
        let percentile_us = |percent: usize| {
            let latency = latencies.get(latencies.len() * percent / 100);
            let latency = latency.map(|latency| 1e6 * latency.as_secs_f64());
            latency.ok_or_else(|| CompareError::Measure("no request was sent".to_owned()))
        };
        Ok(Self {
            per_second: latencies.len() as f64 / elapsed.as_secs_f64(),
            p50_us: percentile_us(50)?,
            p99_us: percentile_us(99)?,
        })
    }

    pub(super) fn describe(&self) -> String {
        format!(
            "{:>9.0}/s   p50 {:>7.0} us   p99 {:>7.0} us",
            self.per_second, self.p50_us, self.p99_us
        )
    }
}

/// The id that the generator gives the account with this number.
pub(super) fn account_id(number: u64) -> String {
    format!("bench-{number:08}")
}

/// Creates the aggregates of `load`, and warms up a contestant that has a JIT compiler.
pub(super) async fn prepare(
    args: &Args,
    running: &Running,
    load: Load<'_>,
) -> Result<(), CompareError> {
    if running.contestant == Contestant::Restate {
        return restate::prepare(running, load.aggregates).await;
    }
    let mut load = Load {
        clients: 256,
        reads: 0.0,
        route: "any",
        seconds: 0.2,
        warmup_seconds: 0,
        rate: None,
        prepare: true,
        typescript: None,
        ..load
    };
    generate(args, running, load).await?;
    if load.sagas.is_some() {
        let options: &[&str] = &FUNDS;
        generate(args, running, Load { options, ..load }).await?;
    }
    if load.reader {
        // Give the view time to catch up; 404s during warm-up are ignored.
        let mut reader = load.of_reader();
        reader.warmup_seconds = 2;
        generate(args, running, reader).await?;
    }
    if !matches!(running.contestant, Contestant::Pekko | Contestant::Pekko3) {
        return Ok(());
    }
    // Warm up reads and writes. Print each step's rate, to show it levelling off.
    (load.clients, load.reads, load.prepare) = (64, 0.2, false);
    for done in (0..args.jit_seconds).step_by(JIT_STEP_SECONDS.into()) {
        load.seconds = (args.jit_seconds - done)
            .min(JIT_STEP_SECONDS.into())
            .into();
        let sample = generate(args, running, load).await?.sample;
        let name = format!("JIT warm-up from {done} s");
        eprintln!("compare:   {name:<36} {}", sample.describe());
    }
    Ok(())
}

/// Applies the load once. The requests of a view reader are not counted.
pub(super) async fn measure(
    args: &Args,
    running: &Running,
    load: Load<'_>,
) -> Result<Measured, CompareError> {
    let commands = Box::pin(async {
        match (load.sagas, load.batch) {
            (Some(mode), _) => sagas::measure(running, mode, load).await,
            (None, Some(batch)) => batches::measure(running, batch, load).await,
            (None, None) if running.contestant == Contestant::Restate => {
                restate::measure(running, load).await
            }
            (None, None) => generate(args, running, load).await,
        }
    });
    if !load.reader {
        return commands.await;
    }
    let reader = Box::pin(generate(args, running, load.of_reader()));
    let (measured, _) = tokio::try_join!(commands, reader)?;
    Ok(measured)
}

/// Runs the generator once.
async fn generate(
    args: &Args,
    running: &Running,
    load: Load<'_>,
) -> Result<Measured, CompareError> {
    let mut command = generator(args, running, load)?;
    command
        .args(["--clients", &load.clients.to_string()])
        .args(["--duration", &load.seconds.to_string()])
        .args(["--warmup", &load.warmup_seconds.to_string()])
        .args(["--aggregates", &load.aggregates.to_string()])
        .args(["--reads", &load.reads.to_string()])
        .args(load.options);
    if !load.prepare {
        command.arg("--skip-setup");
    }
    let output = command
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .map_err(CompareError::system("run the load generator"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let report: Report = serde_json::from_slice(&output.stdout).map_err(|_| {
        CompareError::Measure(format!("no report, {}: {}", output.status, stderr.trim()))
    })?;
    if !report.unexpected.is_empty() || !output.status.success() {
        return Err(CompareError::Measure(format!(
            "{}: {}",
            output.status,
            report.unexpected.join("; ")
        )));
    }
    let part = if load.reads > 0.5 {
        report.reads
    } else {
        report.commands
    };
    let sample = Sample {
        per_second: part.per_second,
        p50_us: part.latency.p50_us,
        p99_us: part.latency.p99_us,
    };
    let requests = report.requests.sent + report.requests.sent_in_warmup;
    Ok(Measured { sample, requests })
}

/// The load generator's command. Redis and etcd have their own drivers, with the same options.
fn generator(args: &Args, running: &Running, load: Load<'_>) -> Result<Command, CompareError> {
    let driver = |name: &str, option: &str| {
        let program = std::env::current_exe().map_err(CompareError::system("find this program"))?;
        let addresses: Vec<String> = running.addresses.iter().map(|a| a.to_string()).collect();
        let mut command = Command::new(program);
        command.args([name, option, &addresses.join(",")]);
        Ok(command)
    };
    match running.contestant {
        Contestant::Redis => return driver("redis-bench", "--address"),
        Contestant::Etcd3 => return driver("etcd-bench", "--addresses"),
        _ => {}
    }
    let mut command = Command::new(&args.phalanx);
    command.arg("bench");
    for address in &running.addresses {
        command.arg(format!("http://{address}"));
    }
    command.args(["--json", "--quiet"]);
    if running.contestant == Contestant::Phalanx3 {
        command.args(["--route", load.route]);
    }
    if let Some(token) = &running.token {
        command.env("PHALANX_TOKEN", token);
        command.env_remove("PHALANX_TOKEN_FILE");
    }
    if let Some(rate) = load.rate {
        command.args(["--mode", "open", "--rate", &rate.to_string()]);
    }
    if load.keys {
        command.args(["--keys", "client"]);
    }
    if load.prepare {
        // A JVM can take several seconds to serve its first requests.
        command.args(["--timeout", "60s"]);
    }
    if let Some(ledger) = load.ledger {
        command
            .args(["--prefix", LEDGER_PREFIX])
            .args(match ledger {
                LedgerLoad::Deposits => ["--withdrawals", "0"],
                LedgerLoad::Transfers(pairs) => ["--transfers", pairs],
            });
        return Ok(command);
    }
    if let Some(options) = load
        .typescript
        .map(Work::command)
        .filter(|it| !it.is_empty())
    {
        command.args(options);
        return Ok(command);
    }
    // The other systems support only accounts, and store 100 bytes per event. Phalanx gets orders, whose
    // events can be padded to that size.
    match running.contestant {
        _ if load.only_deposits => command.args(DEPOSITS),
        Contestant::Phalanx | Contestant::Phalanx3 => command.args(ORDERS),
        _ => &mut command,
    };
    Ok(command)
}

const JIT_STEP_SECONDS: u8 = 10;

/// Rows that the view reader requests per second. The exact rate hardly matters: any reader makes a
/// node commit its views every `projections.commit_interval_ms` instead of every
/// `projections.unread_interval_ms`.
const READER_RATE: f64 = 100.0;

/// Load generator options that deposit enough into each account that no transfer saga is rejected.
const FUNDS: [&str; 4] = [
    "--setup-command",
    "Deposit",
    "--setup-body",
    r#"{"amount_cents":1000000000}"#,
];

/// The generator's options for sending only deposits. Without withdrawals an account needs no initial deposit, so its
/// setup takes one command instead of two.
const DEPOSITS: [&str; 6] = [
    "--withdrawals",
    "0",
    "--setup-command",
    "OpenAccount",
    "--setup-body",
    r#"{"owner":"{pad}","currency":"EUR"}"#,
];

/// Load generator options that send orders, with events padded to the other systems' record size.
const ORDERS: [&str; 4] = ["--type", "order", "--event-bytes", "100"];
