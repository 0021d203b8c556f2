//! What deployments and their background work cost.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use harness::{measured, number_from_env, wait};
use serde_json::json;

use super::{add_to_many, check, repeat, wait_for_total, with_helpers, without_sample};
use crate::cases::Fixture;
use crate::modules::bills::{build_of, rows};
use crate::modules::{Modules as _, SOON, command};

const CLIENTS: usize = 8;
const ROUND: Duration = Duration::from_secs(2);
/// No further pair of rounds begins after this.
const ROUNDS_TIME: Duration = Duration::from_secs(50);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[test]
#[ignore = "a measurement: PHALANX_BINARY=<optimised node>"]
fn the_costs_of_deployments() {
    commands_beside_deployments();
    a_long_stream();
    reads_during_a_rebuild();
}

fn commands_beside_deployments() {
    let aggregates = number_from_env("PHALANX_AGGREGATES", 20_000);
    let site = Fixture::new();
    let deploy =
        |round: usize| site.deploy("tally", &with_helpers("tally", &format!("// {round}")));
    deploy(0);
    add_to_many(&site, "tally", aggregates.try_into().unwrap());
    rows(&site, "tally_totals");
    // Send the commands to another module, so that every background check has the same work.
    site.deploy("busy", &with_helpers("busy", "delete m.views;"));
    let rate_until =
        |state: &str| under_load(&site, "busy", || wait_for_check(&site, state, ROUND)).per_second;
    rate_until("running");

    let (began, mut ratios) = (Instant::now(), Vec::new());
    while began.elapsed() < ROUNDS_TIME {
        let without = rate_until("running");
        deploy(ratios.len() + 1);
        let deployed = Instant::now();
        let during = rate_until("done");
        assert!(wait_for_check(&site, "done", 2 * SOON));
        measured(
            "commands a second without and during a check, and its time",
            format!("{without:.0}, {during:.0}, {:.1?}", deployed.elapsed()),
        );
        ratios.push(during / without);
    }
    ratios.sort_by(f64::total_cmp);
    measured(
        "the command rate during a check against without",
        format!(
            "{:.2}, the median of {ratios:.2?}",
            ratios[ratios.len() / 2]
        ),
    );

    let load = under_load(&site, "tally", || {
        [1, 2, 3].map(|round| {
            let began = Instant::now();
            deploy(ratios.len() + round);
            began.elapsed()
        })
    });
    measured(
        &format!("deployments under load at {aggregates} aggregates"),
        format!(
            "{:.2?}; {:.0} commands a second, {} failed",
            load.result, load.per_second, load.failed
        ),
    );
}

fn a_long_stream() {
    const EVENTS: i64 = 200_000;
    let site = without_sample();
    site.deploy("tally", &with_helpers("tally", "delete m.views;"));
    repeat(&site, "tally/long", 1, EVENTS);
    site.deploy(
        "tally",
        &with_helpers("tally", "delete m.views; weigh = it => 2 * it;"),
    );
    let began = Instant::now();
    site.add("tally/long", 0);
    let first = began.elapsed();
    wait::until("the stream is verified", 2 * SOON, || {
        (site.state("tally/long")["total"] == 2 * EVENTS).then_some(())
    });
    measured(
        "a stream of 200,000 events under new code",
        format!(
            "answers after {first:.1?}, is verified after {:.1?}",
            began.elapsed()
        ),
    );
}

fn reads_during_a_rebuild() {
    let site = Fixture::new();
    site.deploy("tally", &with_helpers("tally", ""));
    for id in 0..1000 {
        repeat(&site, &format!("tally/{id}"), 1, 60);
    }
    rows(&site, "tally_totals");
    let before = build_of(&site, "tally_totals");
    site.deploy(
        "tally",
        &with_helpers("tally", "").replace("scale(data.amount)", "100 * data.amount"),
    );
    let (began, mut times) = (Instant::now(), Vec::new());
    wait::until("the rebuild ends", SOON, || {
        let (reply, asked) = (site.add("tally/own", 1), Instant::now());
        site.row("tally_totals/own", &reply);
        times.push(asked.elapsed());
        (build_of(&site, "tally_totals") != before).then_some(())
    });
    measured(
        "the longest read with `after` during a rebuild of 60,000 events",
        format!(
            "{:.1?} of {} in {:.1?}",
            times.iter().max().unwrap(),
            times.len(),
            began.elapsed()
        ),
    );
    wait_for_total(&site, "tally_totals/0", 6000);
}

/// Whether the background check reaches `state` in time.
fn wait_for_check(site: &Fixture, state: &str, within: Duration) -> bool {
    let reached = wait::poll(within, || {
        wait::let_pass(POLL_INTERVAL);
        (check(site, "tally")["state"] == state).then_some(())
    });
    reached.is_some()
}

struct Loaded<T> {
    result: T,
    per_second: f64,
    failed: u32,
}

/// Sends commands, without retries, to a thousand aggregates of a type until `work` ends.
fn under_load<T: Send>(site: &Fixture, kind: &str, work: impl FnOnce() -> T + Send) -> Loaded<T> {
    let (stored, failed, is_over) = (AtomicU32::new(0), AtomicU32::new(0), AtomicBool::new(false));
    let began = Instant::now();
    let result = std::thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(|| {
                let mut http = site.node.client();
                while !is_over.load(Relaxed) {
                    let id = format!("{kind}/{:04}", rand::random_range(0..1000));
                    let answer = http.send_once(&command(&id, "Add", json!({"amount": 1})));
                    let counter = if matches!(answer.status, 200 | 201) {
                        &stored
                    } else {
                        &failed
                    };
                    counter.fetch_add(1, Relaxed);
                }
            });
        }
        // In a thread, so that the clients also stop after a panic.
        let result = scope.spawn(work).join();
        is_over.store(true, Relaxed);
        result.unwrap()
    });
    Loaded {
        result,
        per_second: f64::from(stored.into_inner()) / began.elapsed().as_secs_f64(),
        failed: failed.into_inner(),
    }
}
