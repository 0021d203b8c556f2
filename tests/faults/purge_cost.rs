//! Measures what erasure costs: a purge's memory, and the rate of commands during a purge and without one.
//!
//! These tests are ignored, because their figures mean something only for an optimised node (`PHALANX_BINARY`) on a
//! quiet machine.

use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use harness::backup::Ran;
use harness::erasure::erase_and_start_purge;
use harness::http::Request;
use harness::node::{Node, NodeSetup, binary};
use harness::{build, measured, number_from_env, temp_dir, wait};
use serde_json::Value;

const ERASED: u64 = 1_000;
const ENDS_WITHIN: Duration = Duration::from_secs(1_800);
const TURNS: usize = 5;
const MIB: u64 = 1 << 20;

fn setup(directory: &Path, build: &str) -> NodeSetup {
    (NodeSetup::new(directory).built_as(build)).set("CLUSTER__SHARDS", 8)
}

fn aggregates() -> u64 {
    number_from_env("PHALANX_AGGREGATES", 1_000_000)
}

/// Starts a node with this many accounts, and waits for its views. Returns [`ERASED`] closed ones, which are spread
/// evenly over the log.
fn filled(directory: &Path, count: u64) -> (Node, Vec<String>) {
    assert!(count >= ERASED, "PHALANX_AGGREGATES is too small");
    let setup = setup(directory, binary());
    let mut import = setup.subcommand(&["import", "-"]);
    let import = import.stdin(Stdio::piped()).stdout(Stdio::null());
    let mut import = import.spawn().expect("the binary starts");
    let mut input = BufWriter::new(import.stdin.take().expect("a pipe"));
    let mut closed = Vec::new();
    for number in 0..count {
        let source = format!("account/a-{number}");
        let mut write = |event: &str, data: &str| {
            let line = format!(
                r#"{{"specversion":"1.0","source":"{source}","type":"{event}","data":{data}}}"#
            );
            writeln!(input, "{line}").expect("the import reads");
        };
        write("AccountOpened", r#"{"owner":"ada","currency":"EUR"}"#);
        if (number * ERASED) % count < ERASED {
            write("AccountClosed", "{}");
            closed.push(source);
        }
    }
    input.flush().expect("the import reads");
    drop(input);
    assert!(import.wait().expect("it was started").success());
    let node = setup.start();
    wait::until("the views have caught up", ENDS_WITHIN, || {
        let totals = node
            .send(&Request::get("/v1/views/account_totals/EUR"))
            .json();
        let row = node.send(&Request::get("/v1/views/accounts/a-0")).json();
        (totals["lag"]["events"] == 0 && row["lag"]["events"] == 0).then_some(())
    });
    (node, closed)
}

fn start_purge(node: &Node, aggregates: &[String]) {
    let aggregates: Vec<&str> = aggregates.iter().map(String::as_str).collect();
    erase_and_start_purge(&mut node.client(), &aggregates);
}

fn is_purged(node: &Node) -> bool {
    let progress = node.send(&Request::get("/v1/erasures")).json();
    progress["waiting_for"]
        .as_array()
        .is_some_and(Vec::is_empty)
}

/// Measures commands per second for one second. The first call creates the aggregates.
fn rate(node: &Node, is_first: bool) -> f64 {
    let mut bench = Command::new(binary());
    bench.args(["bench", &format!("http://{}", node.address)]);
    bench.args("--duration 1s --warmup 0s --aggregates 1000 --json --quiet".split(' '));
    bench.args((!is_first).then_some("--skip-setup"));
    let report: Value = serde_json::from_str(&Ran::of(bench).ok()).expect("JSON");
    report["commands"]["per_second"].as_f64().expect("a rate")
}

fn mean(rates: &[f64]) -> f64 {
    rates.iter().sum::<f64>() / rates.len() as f64
}

#[test]
#[ignore = "a measurement: PHALANX_BINARY=<optimised node> PHALANX_AGGREGATES=1000000"]
fn the_memory_of_a_purge() {
    let _alone = crate::exclusive();
    for count in [aggregates() / 4, aggregates()] {
        let directory = temp_dir();
        let (node, closed) = filled(directory.path(), count);
        let (before, began) = (node.anonymous_bytes(), Instant::now());
        let mut peak = before;
        start_purge(&node, &closed);
        wait::until("the purge ends", ENDS_WITHIN, || {
            peak = peak.max(node.anonymous_bytes());
            is_purged(&node).then_some(())
        });
        let (before, peak, took) = (before / MIB, peak / MIB, began.elapsed());
        measured(
            &format!("a purge of {} of {count} aggregates", closed.len()),
            format!("{before} MiB before, at most {peak} MiB, in {took:.1?}"),
        );
    }
}

#[test]
#[ignore = "a measurement: PHALANX_BINARY=<optimised node> PHALANX_AGGREGATES=1000000"]
fn the_rate_of_commands_during_a_purge() {
    let _alone = crate::exclusive();
    let directory = temp_dir();
    let (node, closed) = filled(directory.path(), aggregates());
    rate(&node, true);
    let turns = || -> Vec<f64> { (0..TURNS).map(|_| rate(&node, false)).collect() };
    let (before, mut during) = (turns(), Vec::new());
    start_purge(&node, &closed);
    wait::until("the purge ends", ENDS_WITHIN, || {
        during.push(rate(&node, false));
        is_purged(&node).then_some(())
    });
    // The purge ended during the last sample.
    during.pop();
    assert!(!during.is_empty(), "the purge was too short to measure");
    let idle = mean(&[before, turns()].concat());
    let worst = during.iter().copied().fold(f64::INFINITY, f64::min);
    measured(
        "commands a second during a purge, to before and after it",
        format!(
            "{:.2} over {} turns, {:.2} in the worst; {idle:.0} without",
            mean(&during) / idle,
            during.len(),
            worst / idle
        ),
    );
}

#[test]
#[ignore = "a measurement: PHALANX_BINARY=<optimised node> PHALANX_BASELINE=<optimised node without erasure>"]
fn the_rate_of_commands_without_an_erasure() {
    let _alone = crate::exclusive();
    let Some(baseline) = build::named_by("PHALANX_BASELINE") else {
        return harness::skipped("the rate without an erasure", "PHALANX_BASELINE is not set");
    };
    let directories = [temp_dir(), temp_dir()];
    let old = setup(directories[0].path(), &baseline).start();
    let new = setup(directories[1].path(), binary()).start();
    rate(&old, true);
    rate(&new, true);
    // In this order, a drift of the machine cancels out.
    let pair = |_| {
        let [a, b, c, d] = [&old, &new, &new, &old].map(|node| rate(node, false));
        (b + c) / (a + d)
    };
    let ratios: Vec<f64> = (0..TURNS).map(pair).collect();
    measured(
        "commands a second, to the baseline",
        format!("{:.2}, from {ratios:.2?}", mean(&ratios)),
    );
}
