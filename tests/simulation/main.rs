//! The real code of a cluster over a simulated network, clock and disk, one seed after the other.
//!
//! Each seed runs in a process of its own, on one thread with simulated time, and replays exactly.
//! See `tests/README.md`.

mod checks;
mod clients;
mod connection;
mod damage_tracker;
mod effects;
mod erasure;
mod faults;
mod key_filters;
mod model;
mod network;
mod node;
mod originals;
mod plots;
mod seeded_rng;
mod siege;
mod transactions;
mod unique;
mod watch;
mod world;

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use world::Report;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Seeds of a full test run.
const SEEDS: u64 = 240;
/// Seeds that once found a bug; see `tests/README.md`. Code changes alter what a seed does, so each
/// bug also has its own test.
const FAILED_ONCE: [u64; 15] = [
    11,
    50,
    86,
    141,
    2_612,
    3_063,
    2_000_021,
    8_100_177,
    8_200_385,
    9_200_659,
    10_011_115,
    10_013_695,
    53,
    1_798_947_583,
    2_614,
];
/// The minimum average of acknowledged commands per run. About 300 is typical.
const FLOOR_ON_AVERAGE: u64 = 100;
/// At least one run in this many must repair damage. About two in five do.
const RUNS_PER_REPAIR: u64 = 5;
/// With fewer seeds the share of repairs varies too much, and one repair is enough.
const SEEDS_FOR_A_SHARE: u64 = 50;
/// At least one run in this many must finish a purge during the faults.
const RUNS_PER_CONFIRMED_PURGE: u64 = 20;
/// How often a running seed is polled.
const LOOK: Duration = Duration::from_millis(5);
/// After this many polls a run counts as hung. Counting polls ignores stalls of the machine.
const MOST_LOOKS: u32 = 24_000;

fn number(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().expect(name))
}

/// Runs one seed on a new thread, whose thread-local random state is still unused.
fn simulate(seed: u64, prints: bool) -> Report {
    phalanx_entropy::seed(seed);
    if let Ok(filter) = std::env::var("PHALANX_LOG") {
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_ansi(false)
            .without_time()
            .init();
    }
    let run = move || {
        let _counting = metrics::set_default_local_recorder(&key_filters::FilterRecorder);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        let report = runtime.block_on(Box::pin(world::run(seed, prints)));
        // Abandon the remaining tasks.
        runtime.shutdown_background();
        report
    };
    let panics = std::sync::Arc::new(Mutex::new(Vec::new()));
    let seen = std::sync::Arc::clone(&panics);
    std::panic::set_hook(Box::new(move |info| {
        eprintln!("{info}");
        seen.lock().unwrap().push(info.to_string());
    }));
    let ended = std::thread::Builder::new()
        .stack_size(16 << 20)
        .spawn(run)
        .unwrap()
        .join();
    let _hook = std::panic::take_hook();
    let panics = std::mem::take(&mut *panics.lock().unwrap());
    let mut report = ended.unwrap_or_else(|_| panic!("seed {seed}: {panics:?}"));
    report.violations.extend(panics);
    report
}

/// Runs `PHALANX_SEED` (default 1). The other tests start this one in a child process.
#[test]
fn one_seed() {
    let seed = number("PHALANX_SEED").unwrap_or(1);
    let prints = std::env::var_os("PHALANX_TRACE").is_some();
    let began = Instant::now();
    let report = simulate(seed, prints);
    println!(
        "SEED {seed} hash={:016x} steps={} acknowledged={} reads={} unknown={} crashes={} cuts={} \
         pauses={} slow_disks={} full_disks={} clock_steps={} joins_when_full={} \
         damages={} refusals={} repairs={} moves={} changes={} \
         plots={} effects={} receipts={} transfers={} refunds={} timers={} dropped_timers={} \
         taken_values={} transactions={} in_doubt={} rolled_back={} transaction_replays={} \
         name_takeovers={} name_moves={} taken_names={} deployed_names={} restored_names={} \
         erased={} purges={} confirmed_purges={} names_after_purges={} \
         filtered_keys={} outage_ms={} simulated_ms={} real_ms={}",
        report.hash,
        report.steps,
        report.acknowledged,
        report.reads,
        report.unknown,
        report.injected.crashes,
        report.injected.cuts,
        report.injected.pauses,
        report.injected.slow_disks,
        report.injected.full_disks,
        report.injected.clock_steps,
        report.injected.joins_when_full,
        report.injected.damages,
        report.tally.refusals,
        report.tally.repairs,
        report.injected.moves,
        report.injected.changes,
        report.injected.plots,
        report.effects.commands,
        report.effects.receipts,
        report.effects.transfers,
        report.effects.refunds,
        report.effects.timers,
        report.effects.dropped_timers,
        report.effects.taken_values,
        report.transactions.committed,
        report.transactions.in_doubt,
        report.transactions.rolled_back,
        report.transactions.replays,
        report.names.takeovers,
        report.names.moves,
        report.names.rejections,
        report.stages.deployed,
        report.stages.restored,
        report.erasures.erased,
        report.erasures.purges,
        report.erasures.confirmed,
        report.erasures.names_after_purges,
        key_filters::ruled_out(),
        report.outage.as_millis(),
        report.simulated.as_millis(),
        began.elapsed().as_millis(),
    );
    for violation in report.violations.iter().take(10) {
        println!("VIOLATED {violation}");
    }
    assert!(
        report.violations.is_empty(),
        "seed {seed}: {} violations",
        report.violations.len()
    );
}

/// Runs a seed in a process of its own; returns what it printed.
fn in_process(seed: u64) -> Result<String, String> {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["one_seed", "--exact", "--nocapture", "--test-threads=1"])
        .env("PHALANX_SEED", seed.to_string())
        .env_remove("PHALANX_TRACE")
        .env_remove("PHALANX_LOG")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut looks = 0;
    let timed_out = loop {
        if child.try_wait().unwrap().is_some() {
            break false;
        }
        looks += 1;
        if looks > MOST_LOOKS {
            child.kill().unwrap();
            break true;
        }
        std::thread::sleep(LOOK);
    };
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(text);
    }
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    let hung = if timed_out { "it hung\n" } else { "" };
    Err(format!("{hung}{text}{errors}"))
}

/// A run's summary line without `real_ms`, which is not deterministic.
fn summary(output: &str) -> &str {
    let line = output.lines().find_map(|line| {
        let at = line.find("SEED ")?;
        Some(&line[at..])
    });
    let line = line.expect("a run prints its figures");
    line.split(" real_ms").next().unwrap()
}

fn figures(output: &str, sums: &mut BTreeMap<String, u64>) {
    for part in summary(output).split_whitespace() {
        if let Some((name, value)) = part.split_once('=')
            && let Ok(value) = value.parse::<u64>()
            && name != "hash"
        {
            *sums.entry(name.to_owned()).or_default() += value;
        }
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in [1, 7, 42] {
        let [first, second] = [0, 1].map(|_| in_process(seed).unwrap_or_else(|e| panic!("{e}")));
        assert_eq!(summary(&first), summary(&second));
    }
    let [a, b] = [1, 2].map(|seed| in_process(seed).unwrap_or_else(|e| panic!("{e}")));
    assert_ne!(summary(&a), summary(&b));
}

/// Whether one of the first seeds reports this violation when the variable is set.
fn is_noticed(variable: &str, violation: &str) -> bool {
    // In some runs, the variable does no harm.
    (1..=24).any(|seed: u64| {
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["one_seed", "--exact", "--nocapture"])
            .env("PHALANX_SEED", seed.to_string())
            .env(variable, "1")
            .output()
            .unwrap();
        String::from_utf8_lossy(&output.stdout).contains(&format!("VIOLATED {violation}"))
    })
}

#[test]
fn the_checks_notice_an_effect_that_is_decided_twice() {
    assert!(is_noticed(effects::FORGET_KEYS, "money is not conserved"));
}

#[test]
fn the_checks_notice_a_transfer_in_two_commits() {
    let violation = "a commit changes the total";
    assert!(is_noticed(transactions::SPLIT_TRANSFERS, violation));
}

#[test]
fn the_checks_notice_a_text_that_a_purge_leaves() {
    assert!(is_noticed(erasure::COPY_TEXTS, "a purged text is left"));
}

#[test]
fn the_checks_notice_a_name_that_two_profiles_have() {
    assert!(is_noticed(
        unique::PRIVATE_NAMES,
        "two states share a value"
    ));
}

#[test]
fn the_checks_notice_a_deployment_without_a_pass() {
    assert!(is_noticed(unique::SKIP_PASS, "two states share a value"));
}

#[test]
fn the_checks_notice_a_restore_that_ignores_dependencies() {
    assert!(is_noticed(unique::SKIP_CUT, "two states share a value"));
}

#[test]
fn seeds_that_failed_once_hold() {
    for seed in FAILED_ONCE {
        if let Err(output) = in_process(seed) {
            panic!("seed {seed} fails again; {}\n{output}", replay(seed));
        }
    }
}

/// `PHALANX_SEEDS` says how many, `PHALANX_FIRST_SEED` where to begin.
#[test]
fn no_seed_breaks_a_promise() {
    let first = number("PHALANX_FIRST_SEED").unwrap_or(1);
    let count = number("PHALANX_SEEDS").unwrap_or(SEEDS);
    let next = AtomicU64::new(first);
    let failed = Mutex::new(Vec::new());
    let sums = Mutex::new(BTreeMap::new());
    let began = Instant::now();
    let workers = std::thread::available_parallelism().map_or(2, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::SeqCst);
                    if seed >= first + count {
                        return;
                    }
                    match in_process(seed) {
                        Ok(output) => figures(&output, &mut sums.lock().unwrap()),
                        Err(output) => {
                            println!("SEED {seed} fails. Replay it with\n  {}", replay(seed));
                            let last: Vec<&str> = output
                                .lines()
                                .filter(|line| {
                                    let marks = ["VIOLATED", "panic", "it hung"];
                                    marks.iter().any(|mark| line.contains(mark))
                                })
                                .take(4)
                                .collect();
                            println!("{}", last.join("\n"));
                            failed.lock().unwrap().push(seed);
                        }
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap();
    let sums = sums.into_inner().unwrap();
    println!(
        "MEASURED: simulation: {count} seeds from {first} in {:.1} s, {} failed; sums {:?}",
        began.elapsed().as_secs_f64(),
        failed.len(),
        sums
    );
    let sum = |name: &str| sums.get(name).copied().unwrap_or_default();
    assert!(
        sum("acknowledged") >= count * FLOOR_ON_AVERAGE,
        "a cluster that stands still passes"
    );
    for name in [
        "receipts",
        "transfers",
        "refunds",
        "timers",
        "dropped_timers",
        "taken_values",
        "transactions",
        "in_doubt",
        "rolled_back",
        "transaction_replays",
        "name_takeovers",
        "name_moves",
        "taken_names",
        "deployed_names",
        "restored_names",
        "erased",
        "purges",
        "filtered_keys",
        "clock_steps",
    ] {
        assert!(sum(name) >= count / 4, "too few {name} to say anything");
    }
    assert!(
        sum("confirmed_purges") >= count / RUNS_PER_CONFIRMED_PURGE,
        "a status that never says `purged` under faults passes"
    );
    assert!(
        sum("names_after_purges") >= count / RUNS_PER_CONFIRMED_PURGE,
        "too few names are taken after a purge of claims"
    );
    let mut repairs = count / RUNS_PER_REPAIR;
    if count < SEEDS_FOR_A_SHARE {
        repairs = repairs.min(1);
    }
    assert!(sum("repairs") >= repairs, "damage that nobody finds passes");
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
}

fn replay(seed: u64) -> String {
    format!(
        "PHALANX_SEED={seed} PHALANX_TRACE=1 scripts/test --test simulation one_seed -- --exact \
         --nocapture"
    )
}
