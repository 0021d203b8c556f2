//! Kill -9 under load: views are the fold of the journal, exactly.

use std::time::Duration;

use harness::http::Request;
use harness::node::{NodeSetup, was_killed};
use harness::postgres::Postgres;
use harness::views::{check_accounts, histories};
use harness::workload::{Workload, open_accounts};
use harness::{build, measured, number_from_env, seeded, skipped, temp_dir, wait};
use rand::RngExt as _;

/// The named steps of the writer of read models.
const FAILPOINTS: [&str; 2] = ["projection::before_commit", "projection::after_commit"];
/// There is always something to commit, so a node that takes longer to reach the failpoint has
/// hung.
const GETS_THERE_WITHIN: Duration = Duration::from_secs(60);

#[test]
fn killed_over_and_over_under_load_views_are_the_fold_of_the_journal() {
    let kills = number_from_env("PHALANX_VIEW_KILLS", 30);
    kill_over_and_over("kills with views", kills, "sqlite");
}

#[test]
fn killed_over_and_over_under_load_views_in_postgres_are_the_fold_of_the_journal() {
    let name = "kills with views in PostgreSQL";
    match Postgres::shared() {
        Ok(server) => {
            let kills = number_from_env("PHALANX_VIEW_KILLS", 16);
            kill_over_and_over(name, kills, &server.url(&server.database()));
        }
        Err(why) => skipped(name, &why),
    }
}

#[test]
fn a_bulk_load_that_is_killed_after_its_commits_goes_on() {
    kill_during_flushes("sqlite");
}

#[test]
fn a_bulk_load_in_postgres_that_is_killed_after_its_commits_goes_on() {
    match Postgres::shared() {
        Ok(server) => kill_during_flushes(&server.url(&server.database())),
        Err(why) => skipped("kills of a bulk load in PostgreSQL", &why),
    }
}

fn kill_during_flushes(store: &str) {
    if build::lacks_failpoints("kills at the failpoints of views") {
        return;
    }
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path())
        .set("PROJECTIONS__STORE", store)
        .set("PROJECTIONS__REBUILD_BUFFER_BYTES", 4096);
    let failpoint = "projection::after_flush_commit";
    let doomed = setup
        .clone()
        .variable("FAILPOINTS", &format!("{failpoint}=return"));
    let mut node = doomed.start();
    // Otherwise the first fill might load in bulk, and reach the failpoint.
    wait::until("a whole view", GETS_THERE_WITHIN, || {
        (node.send(&Request::get("/v1/views/accounts")).status == 200).then_some(())
    });
    let accounts = open_accounts(node.address, 100);
    let expected = histories(&mut node.client(), &accounts);
    check_accounts(&mut node.client(), &expected);
    let status = Request::get("/v1/projections/accounts");
    let before = node.send(&status).json()["build"].take();
    // The node may die before it replies.
    let _reply = node
        .client()
        .send(&Request::post("/v1/projections/accounts/rebuild", ""));
    assert!(
        node.wait_end(GETS_THERE_WITHIN).is_some_and(was_killed),
        "{}",
        node.log()
    );
    // A bulk load's flush takes at least two transactions, so the node dies again during recovery.
    let mut node = doomed.spawn();
    assert!(
        node.wait_end(GETS_THERE_WITHIN).is_some_and(was_killed),
        "{}",
        node.log()
    );
    let node = setup.start();
    wait::until("the swap", GETS_THERE_WITHIN, || {
        (node.send(&status).json()["build"].as_i64() > before.as_i64()).then_some(())
    });
    check_accounts(&mut node.client(), &expected);
    assert!(
        !node.log().contains("building them again"),
        "{}",
        node.log()
    );
}

fn kill_over_and_over(name: &str, kills: u64, store: &str) {
    let mut rng = seeded(name);
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path())
        .set("PROJECTIONS__STORE", store)
        .set("PROJECTIONS__CACHE_ROWS", 8)
        .set("PROJECTIONS__BATCH_BYTES", 4096)
        .set("ACTORS__SNAPSHOT_EVERY_EVENTS", 16);
    let mut node = setup.start();
    let accounts = open_accounts(node.address, 16);
    let mut writers = Workload::start(8, node.address, &accounts, &mut rng);
    writers.progress(20);
    node.kill();
    let mut fired = [0; 2];
    for round in 0..kills {
        // Kill at the view writer's failpoints, during a rebuild, or at a random moment.
        let step = usize::try_from(round % 4).expect("fits");
        match FAILPOINTS.get(step) {
            Some(failpoint) if build::has_failpoints() => {
                let passes = rng.random_range(0..60);
                let action = format!("{failpoint}={passes}*off->return");
                // Nobody reads the views, so they would be committed only once a second.
                let eager = setup.clone().set("PROJECTIONS__UNREAD_INTERVAL_MS", 50);
                let mut node = eager.variable("FAILPOINTS", &action).spawn();
                match node.wait_end(GETS_THERE_WITHIN) {
                    Some(status) => {
                        assert!(was_killed(status), "{action}: {status}\n{}", node.log());
                        fired[step] += 1;
                    }
                    None => drop(node.kill()),
                }
            }
            _ => {
                let mut node = setup.start();
                if step == 3 {
                    let rebuild = Request::post("/v1/projections/account_totals/rebuild", "");
                    let begun = node.send(&rebuild);
                    assert!(matches!(begun.status, 200 | 409), "{}", begun.text());
                }
                writers.progress(20);
                wait::let_pass(Duration::from_millis(rng.random_range(0..400)));
                let status = node.kill();
                assert!(was_killed(status), "{status}\n{}", node.log());
            }
        }
        writers.check();
    }
    let mut node = setup.start();
    drop(writers.stop());
    let expected = histories(&mut node.client(), &accounts);
    let total = check_accounts(&mut node.client(), &expected);
    // And once more from what is on disk.
    node.kill();
    let node = setup.start();
    assert_eq!(check_accounts(&mut node.client(), &expected), total);
    let events: usize = expected.values().map(Vec::len).sum();
    measured(
        name,
        format!("{kills} kills, {events} events, at failpoints {fired:?}"),
    );
    let least = usize::try_from(kills).expect("fits") * 10;
    assert!(events >= least, "too little happened: {events} events");
    if kills >= 8 && !build::lacks_failpoints("kills at the failpoints of views") {
        assert!(fired.iter().all(|count| *count > 0), "{fired:?}");
    }
    let letters = node.send(&Request::get("/v1/projections/account_totals/dead-letters"));
    assert_eq!(
        letters.json()["dead_letters"].as_array().map(Vec::len),
        Some(0)
    );
}
