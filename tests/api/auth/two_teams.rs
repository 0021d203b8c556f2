//! Two teams change, deploy and roll back their modules in a drawn order, under load, each with its own token. A plain
//! model says which deployments must be accepted and which refused. No marker in private data may reach the other
//! team, no deployment may break it, and the module that lies to the node may change nothing of the other's.
//!
//! `PHALANX_TEAM_SEEDS` (default 20) says how many seeds run, and `PHALANX_SEED` where they begin. A seed repeats the
//! choices, but not the timing.

mod checks;
mod lies;
mod model;
mod operations;
mod run;
mod shape;
mod source;
mod traffic;

use std::thread::{self, JoinHandle};

use harness::{measured, number_from_env, report};
use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use self::operations::OPERATIONS;
use self::run::{Counted, Run, Tally};

/// A seed often waits for its node, so several run at a time.
const CONCURRENT_SEEDS: usize = 4;

/// The least that ten seeds must do, so that a node which refuses everything does not pass.
const MIN_PER_TEN_SEEDS: [(Counted, u64); 8] = [
    (Counted::Deployment, 40),
    (Counted::Rollback, 3),
    (Counted::Breach, 9),
    (Counted::AnnouncedChange, 3),
    (Counted::Delivery, 9),
    (Counted::HeardTopic, 9),
    (Counted::Lie, 100),
    (Counted::ForgedDecision, 2),
];

#[test]
fn neither_team_can_read_break_or_forge_what_the_other_has() {
    let first = number_from_env("PHALANX_SEED", rand::random::<u32>().into());
    let count = number_from_env("PHALANX_TEAM_SEEDS", 20);
    report(&format!(
        "SEED: two teams: PHALANX_SEED={first} PHALANX_TEAM_SEEDS={count}"
    ));
    let mut total = Tally::new();
    for seeds in Vec::from_iter(first..first + count).chunks(CONCURRENT_SEEDS) {
        let running = Vec::from_iter(seeds.iter().copied().map(start));
        // Join all before failing, so that no node outlives the test.
        let ended = Vec::from_iter(running.into_iter().map(JoinHandle::join));
        for tally in ended {
            for (what, times) in tally.expect("every seed passes") {
                *total.entry(what).or_default() += times;
            }
        }
    }
    measured(
        &format!("what two teams did in {count} seeds"),
        format!("{total:?}"),
    );
    for (what, per_ten) in MIN_PER_TEN_SEEDS {
        let times = total.get(&what).copied().unwrap_or(0);
        assert!(
            times >= count * per_ten / 10,
            "too few of {what:?}: {total:?}"
        );
    }
}

/// The thread's name, which a panic prints, says how to repeat the seed.
fn start(seed: u64) -> JoinHandle<Tally> {
    let name = format!("PHALANX_SEED={seed} PHALANX_TEAM_SEEDS=1");
    let thread = thread::Builder::new().name(name);
    thread.spawn(move || run_seed(seed)).unwrap()
}

fn run_seed(seed: u64) -> Tally {
    let mut run = Run::start(seed);
    let mut operations = OPERATIONS;
    operations.shuffle(&mut run.rng);
    operations::open(&mut run);
    for operation in operations {
        let team = run.rng.random_range(0..2);
        operation(&mut run, team);
    }
    run.check();
    run.check_histories();
    run.tally.clone()
}
