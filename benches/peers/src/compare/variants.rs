//! Compares variants under the same load: deposits or fresh reads, with one or several numbers of clients.
//!
//! Variants are started once and then measured in turns, so setup and JIT warm-up happen only once. A turn lasts until
//! the variant is idle, so its deferred work counts as its own CPU time and does not slow the next variant.

mod soak;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::measure::{self, Load, Sample};
use super::plot::{self, Series};
use super::running::Running;
use super::scenarios::Outcome;
use super::table::{median_of, publish};
use super::usage::{processor_time, resident_bytes};
use super::usl::Usl;
use super::variant::{ROUTES, Variant};
use super::{Args, CompareError};
use soak::Soak;

/// A variant is idle when it takes at most `IDLE_TIME` of processor time in `IDLE_WINDOW`.
const IDLE_WINDOW: Duration = Duration::from_millis(200);
const IDLE_TIME: Duration = Duration::from_millis(40);
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// The options that compare variants.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct Options {
    /// Compare these variants' deposit rates with the first variant's, instead of the full comparison.
    ///
    /// Each is a contestant, then any of `+section.key=VALUE` (a setting of Phalanx),
    /// `+VARIABLE=VALUE`, `+binary=PATH` and `+aggregates=COUNT`. `+section.key@2,3=VALUE` applies
    /// to those nodes only. Phalanx also takes `+keys`, `+token`, `+backup`, `+reader`, `+production` (those four),
    /// `+sagas`, `+sagas=awaited`, `+module`, `+module=large`, `+typescript`, `+typescript=nested|saga|transaction`,
    /// `+views=postgres`, `+route=leader` and `+query-nodes=COUNT`. Phalanx, PostgreSQL and Fastify take `+transfers`
    /// and `+transfers+hot`. Phalanx and Fastify take `+depth=COUNT`, which sends batches.
    #[arg(value_name = "VARIANT")]
    pub(super) variants: Vec<Variant>,
    /// Numbers of concurrent clients to measure. With four or more, the results are fitted to the Universal
    /// Scalability Law.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "64",
        requires = "variants"
    )]
    clients: Vec<u16>,
    /// Send fresh reads to the variants, not deposits.
    #[arg(long, requires = "variants")]
    reads: bool,
    /// Which node of a `phalanx-3` variant gets a request; `any` spreads the clients evenly.
    #[arg(long, default_value = "any", value_parser = ROUTES, requires = "variants")]
    pub(super) route: String,
    /// Draw the variants' throughput against clients into this SVG file.
    #[arg(long, requires = "variants")]
    plot: Option<PathBuf>,
    /// Run each variant for this many minutes, in turns of `--seconds`, and report each minute. Replaces `--rounds` and
    /// `--warmup-seconds`.
    #[arg(long, requires = "variants", value_parser = clap::value_parser!(u16).range(1..))]
    soak_minutes: Option<u16>,
}

/// One measurement.
#[derive(Debug, Serialize)]
struct Turn {
    round: usize,
    clients: u16,
    #[serde(flatten)]
    sample: Sample,
    /// CPU time per request, summed over all servers.
    processor_us: f64,
    /// The resident memory of all servers together, when the load ended.
    resident_bytes: u64,
}

/// A variant's measurements.
#[derive(Debug, Serialize)]
struct Results<'a> {
    name: &'a str,
    turns: Vec<Turn>,
}

/// Measures the variants and prints the results as a table. Returns a description of each failed measurement.
pub(super) async fn compare(args: &Args) -> Result<Vec<String>, CompareError> {
    let options = &args.variants;
    let args = &match options.soak_minutes {
        Some(minutes) => soak::schedule(args, minutes)?,
        None => args.clone(),
    };
    for variant in &options.variants {
        if let Some(reason) = variant.missing(args) {
            return Err(CompareError::Measure(format!("{}: {reason}", variant.name)));
        }
        let route = variant.route.unwrap_or(options.route.as_str());
        let has_own_generator = variant.features.sagas.is_some() || variant.depth.is_some();
        if has_own_generator && (options.reads || route != "any") {
            let why = format!(
                "{}: sagas and batches cannot be combined with --reads or --route",
                variant.name
            );
            return Err(CompareError::Measure(why));
        }
    }
    let (results, failures) = measure_all(args, &options.variants).await?;
    report(args, &results, &failures)?;
    Ok(failures)
}

/// Measures the variants as one table of a scenario.
pub(super) async fn tabulate(
    args: &Args,
    title: &str,
    variants: &[Variant],
    outcome: &mut Outcome,
) {
    match measure_all(args, variants).await {
        Ok((results, failures)) => {
            let text = format!("\n{title}: {}", table(args, "requests/s", &results));
            outcome.add(title, &text, serde_json::json!(results));
            outcome.failures.extend(failures);
        }
        Err(error) => outcome.failures.push(format!("{title}: {error}")),
    }
}

/// Returns each variant's turns, and a description of each failed one.
async fn measure_all<'a>(
    args: &Args,
    variants: &'a [Variant],
) -> Result<(Vec<Results<'a>>, Vec<String>), CompareError> {
    let mut started = Vec::new();
    for variant in variants {
        eprintln!("compare: preparing {}", variant.name);
        let mut running = variant.start(args).await?;
        running.ready().await?;
        measure::prepare(args, &running, load(args, variant, 64)).await?;
        wait_until_idle(&running).await?;
        let (name, turns) = (variant.name.as_str(), Vec::new());
        started.push((variant, running, Results { name, turns }));
    }
    let mut failures = Vec::new();
    for round in 1..=args.rounds {
        for &clients in &args.variants.clients {
            // Each round starts with a different variant.
            let first = (round - 1) % started.len();
            let (late, early) = started.split_at_mut(first);
            for (variant, running, results) in early.iter_mut().chain(late) {
                let title = format!("round {round}, {clients} clients, {}", variant.name);
                match turn(args, variant, running, round, clients).await {
                    Ok(turn) => {
                        eprintln!("compare: {}   {title}", turn.sample.describe());
                        results.turns.push(turn);
                    }
                    Err(error) => {
                        eprintln!("compare: FAILED {title}: {error}");
                        failures.push(format!("{title}: {error}"));
                    }
                }
            }
        }
    }
    let results = started.into_iter().map(|(.., results)| results);
    Ok((results.collect(), failures))
}

fn load<'a>(args: &'a Args, variant: &Variant, clients: u16) -> Load<'a> {
    let mut load = Load::of_variant(args, variant);
    load.clients = clients.into();
    load.reads = if args.variants.reads { 1.0 } else { 0.0 };
    load
}

async fn turn(
    args: &Args,
    variant: &Variant,
    running: &mut Running,
    round: usize,
    clients: u16,
) -> Result<Turn, CompareError> {
    running.ready().await?;
    let before = processor_time(&running.processes)?;
    let measured = measure::measure(args, running, load(args, variant, clients)).await?;
    let resident_bytes = resident_bytes(&running.processes)?;
    let used = wait_until_idle(running).await?.saturating_sub(before);
    running.check_healthy().await?;
    Ok(Turn {
        round,
        clients,
        sample: measured.sample,
        processor_us: 1e6 * used.as_secs_f64() / measured.requests as f64,
        resident_bytes,
    })
}

/// Waits until the servers are idle, and returns their total CPU time so far.
async fn wait_until_idle(running: &Running) -> Result<Duration, CompareError> {
    let give_up = Instant::now() + IDLE_TIMEOUT;
    let mut before = processor_time(&running.processes)?;
    loop {
        tokio::time::sleep(IDLE_WINDOW).await;
        let now = processor_time(&running.processes)?;
        if now.saturating_sub(before) <= IDLE_TIME {
            return Ok(now);
        }
        if Instant::now() >= give_up {
            let name = running.contestant.name();
            eprintln!(
                "compare: {name} is still busy after {IDLE_TIMEOUT:?} and will slow the next measurement"
            );
            return Ok(now);
        }
        before = now;
    }
}

impl Results<'_> {
    fn with(&self, clients: u16) -> impl Iterator<Item = &Turn> {
        self.turns.iter().filter(move |t| t.clients == clients)
    }

    fn median(&self, clients: u16, figure: fn(&Turn) -> f64) -> Option<f64> {
        median_of(self.with(clients).map(figure))
    }

    /// Per-round throughput relative to `first`: median, lowest and highest.
    fn ratios(&self, first: &Self, clients: u16) -> Option<[f64; 3]> {
        let ratios = || {
            self.with(clients).filter_map(|turn| {
                let other = first
                    .with(clients)
                    .find(|other| other.round == turn.round)?;
                Some(turn.sample.per_second / other.sample.per_second)
            })
        };
        let (lowest, highest) = (ratios().reduce(f64::min)?, ratios().reduce(f64::max)?);
        Some([median_of(ratios())?, lowest, highest])
    }

    fn line(&self, first: &Self, clients: u16) -> Option<String> {
        let ratios = self.ratios(first, clients).map_or_else(
            || "-".to_owned(),
            |[median, lowest, highest]| format!("{median:.2} ({lowest:.2} to {highest:.2})"),
        );
        Some(format!(
            "{clients:>7}{:>12.0}{ratios:>24}{:>9.0}{:>9.0}{:>9.1}{:>8}  {}\n",
            self.median(clients, |turn| turn.sample.per_second)?,
            self.median(clients, |turn| turn.sample.p50_us)?,
            self.median(clients, |turn| turn.sample.p99_us)?,
            self.median(clients, |turn| turn.processor_us)?,
            self.with(clients).map(|turn| turn.resident_bytes).max()? / 1_000_000,
            self.name,
        ))
    }

    fn series(&self, clients: &[u16]) -> Series<'_> {
        let point = |&clients: &u16| {
            let rate = self.median(clients, |turn| turn.sample.per_second)?;
            Some((f64::from(clients), rate))
        };
        let points: Vec<_> = clients.iter().filter_map(point).collect();
        let (name, fit) = (self.name, Usl::fit(&points));
        Series { name, points, fit }
    }
}

fn table(args: &Args, unit: &str, results: &[Results<'_>]) -> String {
    let (options, rounds, seconds) = (&args.variants, args.rounds, args.seconds);
    let mut text = format!(
        "medians of {rounds} rounds of {seconds} s; the servers' processor time for each request or item of a batch, \
         and their peak memory\nclients{unit:>12}{:>24}   p50 us   p99 us   cpu us      MB\n",
        "vs first row (range)"
    );
    for &clients in &options.clients {
        let line = |one: &Results<'_>| one.line(results.first()?, clients);
        text.extend(results.iter().filter_map(line));
    }
    text
}

fn report(args: &Args, results: &[Results<'_>], failures: &[String]) -> Result<(), CompareError> {
    let (options, seconds) = (&args.variants, args.seconds);
    let unit = if options.reads {
        "reads/s"
    } else if options.variants.iter().any(|v| v.features.sagas.is_some()) {
        "completed/s"
    } else if options.variants.iter().all(|v| v.transfers) {
        "transfers/s"
    } else if options.variants.iter().any(|v| v.depth.is_some()) {
        "items/s"
    } else if options
        .variants
        .iter()
        .any(|v| v.transfers || v.features.typescript.is_some())
    {
        "requests/s"
    } else {
        "deposits/s"
    };
    let mut text = table(args, unit, results);
    let series: Vec<_> = results.iter().map(|r| r.series(&options.clients)).collect();
    for one in series.iter().filter(|one| one.fit.is_some()) {
        text += &format!("{}\n", one.describe());
    }
    let mut soaks = Vec::new();
    if options.soak_minutes.is_some() {
        for &clients in &options.clients {
            let of_each = results.iter().map(|one| Soak::new(one, clients, seconds));
            let all: Vec<Soak<'_>> = of_each.collect();
            text.extend(all.iter().filter_map(|one| Some(one.table(all.first()?))));
            soaks.extend(all);
        }
    }
    for line in failures {
        text += &format!("FAILED {line}\n");
    }
    let file = serde_json::json!({
        "unit": unit, "seconds": seconds, "aggregates": args.aggregates,
        "variants": results, "medians": series, "soak": soaks, "failures": failures,
    });
    publish(args, &text, &file)?;
    options.plot.as_ref().map_or(Ok(()), |path| {
        std::fs::write(path, plot::svg(&series, unit))
            .map_err(CompareError::system(format!("write {}", path.display())))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn results(rates: &[(usize, f64)]) -> Results<'static> {
        let turn = |&(round, per_second): &(usize, f64)| Turn {
            round,
            clients: 64,
            sample: Sample {
                per_second,
                p50_us: 1.0,
                p99_us: 2.0,
            },
            processor_us: 3.0,
            resident_bytes: 4,
        };
        let turns = rates.iter().map(turn).collect();
        Results { name: "x", turns }
    }

    #[test]
    fn ratios_are_taken_within_a_round_even_when_a_turn_failed() {
        let first = results(&[(1, 100.0), (3, 10.0), (4, 40.0)]);
        let other = results(&[(1, 50.0), (2, 999.0), (3, 20.0), (4, 30.0)]);
        assert_eq!(other.ratios(&first, 64), Some([0.75, 0.5, 2.0]));
        assert_eq!(other.ratios(&first, 1), None);
    }
}
