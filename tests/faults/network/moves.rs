//! Compares request latency before and during planned leader transfers.

use std::time::{Duration, Instant};

use harness::load::{Deposit, Load, assert_unharmed, assert_went_on, audit, patient};
use harness::{measured, skipped, wait};

use super::net::NODES;
use super::testbed::{Testbed, percentile, spread};

const CLIENTS: i64 = 6;
const BEFORE: Duration = Duration::from_secs(3);
const BETWEEN: Duration = Duration::from_millis(150);
const TRANSFERS: u64 = 16;
/// The guarantee: p99 latency grows by at most this factor.
const TIMES: u32 = 3;
/// A higher baseline p99 means that the nodes compete for CPUs, so latency says little about the
/// transfers.
const QUIET: Duration = Duration::from_millis(100);
/// Extra latency allowed for machine noise.
const GRACE: Duration = Duration::from_millis(150);

/// The sorted times of the deposits that began in this period.
fn times(deposits: &[Deposit], from: Instant, to: Instant) -> Vec<Duration> {
    let within = deposits.iter().filter(|d| (from..to).contains(&d.began));
    let mut times: Vec<Duration> = within.map(|deposit| deposit.took).collect();
    times.sort_unstable();
    times
}

/// Prints both distributions, and checks the p99 limit unless the machine stalled.
fn compare(what: &str, before: &[Duration], during: &[Duration], calm: bool) {
    let (was, is) = (percentile(before, 99), percentile(during, 99));
    measured(
        what,
        format!(
            "before: {}; meanwhile: {}; p99 x {:.2}",
            spread(before),
            spread(during),
            is.as_secs_f64() / was.as_secs_f64()
        ),
    );
    if !calm {
        return skipped(what, "the machine stood still meanwhile");
    }
    if was > QUIET {
        return skipped(what, "the machine did other things before");
    }
    assert!(
        is < was * TIMES + GRACE,
        "{what}: p99 {was:?} before, {is:?} meanwhile"
    );
}

#[test]
fn planned_moves_are_hardly_noticed() {
    let _alone = crate::exclusive();
    let Some(mut testbed) = Testbed::start_with("planned moves", |_, setup| patient(setup)) else {
        return;
    };
    let load = Load::start(
        CLIENTS,
        &testbed.cluster.addresses(),
        &testbed.writers_accounts(),
    );
    wait::let_pass(Duration::from_millis(500));
    let began = Instant::now();
    wait::let_pass(BEFORE);
    let moving = Instant::now();
    for round in 0..TRANSFERS {
        let shard = usize::try_from(round % 4).expect("fits");
        let leader = testbed.leaders()[shard];
        testbed.transfer(shard, leader % 3 + 1);
        wait::let_pass(BETWEEN);
    }
    load.goes_on();
    let moved = Instant::now();
    let calm = testbed.stall_detector.held(began, moved);
    wait::let_pass(Duration::from_millis(500));
    let restarting = Instant::now();
    for node in NODES {
        let at = usize::try_from(node - 1).expect("fits");
        let mut stopped = testbed.cluster.nodes[at].take().expect("the node runs");
        stopped.stop();
        testbed.cluster.start(node);
        testbed.wait_whole();
    }
    load.goes_on();
    let restarted = Instant::now();
    let calm_restarts = testbed.stall_detector.held(began, moving)
        && testbed.stall_detector.held(restarting, restarted);
    let deposits = load.stop_after(300);
    assert_unharmed(&deposits, 300);
    assert_went_on(&deposits, moving, moved);
    assert_went_on(&deposits, restarting, restarted);
    audit(testbed.cluster.anywhere(), &deposits);
    let before = times(&deposits, began, moving);
    compare(
        &format!("{TRANSFERS} planned moves"),
        &before,
        &times(&deposits, moving, moved),
        calm,
    );
    compare(
        "rolling restart",
        &before,
        &times(&deposits, restarting, restarted),
        calm_restarts,
    );
}
