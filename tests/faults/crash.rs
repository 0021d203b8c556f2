//! Kill -9, at random moments and at each named step of the write path, while clients deposit money
//! and retry every command with its key until it is answered: nothing acknowledged is lost and
//! nothing happens twice.
//!
//! `PHALANX_KILLS=2000 scripts/test --test faults crash:: -- --nocapture`
//! makes a longer run by hand (default 300, half of them at random moments and half at failpoints);
//! `PHALANX_SEED` repeats the choices of a run. Without the feature `failpoints` all kills are
//! random ones.

mod purge;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use harness::audit::{Checked, audit};
use harness::node::{Node, NodeSetup, was_killed};
use harness::workload::{Workload, open_accounts};
use harness::{build, measured, number_from_env, repository, seeded, temp_dir, wait};
use rand::RngExt as _;
use rand::rngs::StdRng;

/// The named steps of the write path: the process kills itself there.
const FAILPOINTS: [&str; 11] = [
    "replication::before_propose",
    "journal::before_write",
    "journal::after_write_before_sync",
    "journal::after_write_before_callback",
    "journal::before_index",
    "journal::after_index",
    "replication::after_commit",
    "replication::before_apply",
    "http::before_reply",
    "projection::before_commit",
    "projection::after_commit",
];

const WRITERS: i64 = 8;
const ACCOUNTS: usize = 16;
/// With fewer acknowledged commands per kill, the node was too idle to prove anything.
const LEAST_COMMANDS_PER_KILL: usize = 10;
const COMMANDS_BEFORE_A_KILL: u64 = 20;
/// The workload hits each failpoint often, so a node that takes longer has hung.
const GETS_THERE_WITHIN: Duration = Duration::from_secs(30);

fn kills() -> u64 {
    number_from_env("PHALANX_KILLS", 300)
}

/// Small limits, so that aggregates leave memory, snapshots are taken and tables are written
/// within a short run.
fn busy_node(directory: &Path) -> NodeSetup {
    NodeSetup::new(directory)
        .set("ACTORS__SNAPSHOT_EVERY_EVENTS", 16)
        .set("ACTORS__MAX_RESIDENT", 8)
        .set("ACTORS__MAX_CONCURRENT_ACTIVATIONS", 8)
        .set("JOURNAL__WRITE_BUFFER_BYTES", 1024 * 1024)
        .set("JOURNAL__INDEX_WRITE_BUFFER_BYTES", 1024 * 1024)
}

/// Runs writers through this many rounds, each of which ends with the death of the node; then lets
/// every command be answered, kills once more and audits.
fn survive(
    name: &str,
    rounds: u64,
    mut round: impl FnMut(&NodeSetup, &mut StdRng, &mut Workload),
) -> Checked {
    let mut rng = seeded(name);
    let directory = temp_dir();
    let setup = busy_node(directory.path());
    let mut node = setup.start();
    let accounts = open_accounts(node.address, ACCOUNTS);
    let mut writers = Workload::start(WRITERS, node.address, &accounts, &mut rng);
    writers.progress(COMMANDS_BEFORE_A_KILL);
    node.kill();
    for _ in 0..rounds {
        round(&setup, &mut rng, &mut writers);
        writers.check();
    }
    let mut node = setup.start();
    writers.progress(COMMANDS_BEFORE_A_KILL);
    let reply_logs = writers.stop();
    node.kill();
    let node = setup.start();
    let checked = audit(node.address, &accounts, &reply_logs);
    measured(name, format!("{rounds} kills, {checked:?}"));
    let least = usize::try_from(rounds).expect("fits") * LEAST_COMMANDS_PER_KILL;
    assert!(checked.acks >= least, "too little happened: {checked:?}");
    checked
}

#[test]
fn killed_at_random_moments_nothing_acknowledged_is_lost_and_nothing_happens_twice() {
    let _alone = crate::exclusive();
    let rounds = if build::has_failpoints() {
        kills().div_ceil(2)
    } else {
        kills()
    };
    let checked = survive("random kills", rounds, |setup, rng, writers| {
        let mut node = setup.spawn();
        // Sometimes before it is ready, mostly in the middle of work.
        if rng.random_range(0..4) > 0 {
            writers.progress(COMMANDS_BEFORE_A_KILL);
        }
        wait::let_pass(Duration::from_millis(rng.random_range(0..250)));
        let status = node.kill();
        assert!(
            was_killed(status),
            "ended by itself: {status}\n{}",
            node.log()
        );
    });
    assert!(
        checked.replays > 0,
        "some first attempt must have lost its answer: {checked:?}"
    );
}

#[test]
fn killed_at_each_step_of_the_write_path_nothing_acknowledged_is_lost_and_nothing_happens_twice() {
    let _alone = crate::exclusive();
    if build::lacks_failpoints("kills at failpoints") {
        return;
    }
    let mut fired: BTreeMap<&str, u64> = FAILPOINTS.map(|name| (name, 0)).into();
    let mut turn = 0;
    survive("kills at failpoints", kills() / 2, |setup, rng, _| {
        let name = FAILPOINTS[turn % FAILPOINTS.len()];
        turn += 1;
        if dies_at(setup, name, rng) {
            *fired.entry(name).or_default() += 1;
        }
    });
    measured("failpoints that killed the node", format!("{fired:?}"));
    for (name, count) in fired {
        assert!(count > 0, "the failpoint {name} never killed the node");
    }
}

/// Starts a node that kills itself at the failpoint; says whether it did. One that does not get there
/// is killed from outside.
fn dies_at(setup: &NodeSetup, failpoint: &str, rng: &mut StdRng) -> bool {
    let passes = match rng.random_range(0..5) {
        0 => rng.random_range(0..20),
        // Read models are committed less often.
        _ if failpoint.starts_with("projection") => rng.random_range(0..50),
        _ => rng.random_range(0..150),
    };
    let action = format!("{failpoint}={passes}*off->return");
    // Nobody reads the read models, so they would be committed only once a second.
    let setup = setup.clone().set("PROJECTIONS__UNREAD_INTERVAL_MS", 50);
    let mut node: Node = setup.variable("FAILPOINTS", &action).spawn();
    match node.wait_end(GETS_THERE_WITHIN) {
        Some(status) => {
            assert!(
                was_killed(status),
                "{action}: ended by itself: {status}\n{}",
                node.log()
            );
            true
        }
        None => {
            node.kill();
            false
        }
    }
}

#[test]
fn every_crash_point_of_the_sources_is_visited_here() {
    let _alone = crate::exclusive();
    let mut found = Vec::new();
    let mut waiting = vec![repository().join("src"), repository().join("crates")];
    while let Some(directory) = waiting.pop() {
        for entry in fs::read_dir(directory).expect("the sources can be read") {
            let path = entry.expect("the sources can be read").path();
            if path.is_dir() {
                waiting.push(path);
            } else if let Ok(text) = fs::read_to_string(&path) {
                let calls = text.split("crash_point!(\"").skip(1);
                found.extend(calls.filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())));
            }
        }
    }
    found.sort_unstable();
    found.dedup();
    // Tested elsewhere: repairs need other members, bulk loads need a rebuild, and switches need a
    // standby.
    let elsewhere = concat!(
        include_str!("../api/standby/crashes.rs"),
        include_str!("../cluster/views/kills.rs"),
        include_str!("../cluster/repairs.rs"),
        include_str!("../cluster/repairs/whole.rs")
    );
    found.retain(|point| {
        FAILPOINTS.contains(&point.as_str()) || !elsewhere.contains(&format!("\"{point}\""))
    });
    let mut visited = purge::FAILPOINTS.concat();
    visited.extend(FAILPOINTS);
    visited.sort_unstable();
    assert_eq!(found, visited);
}
