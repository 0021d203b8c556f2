//! Retrying or skipping a dead letter takes effect on every node.

use std::path::Path;

use harness::backup::Ran;
use harness::cluster::{Cluster, SOON};
use harness::{load, temp_dir, wait};
use serde_json::json;

use super::bills::{UNLUCKY, charge, deploy, join, postgres, rows};

/// Three nodes, on each of which the bill `a` has the total 5 and a dead letter.
fn with_dead_letter(directory: &Path, store: &str) -> Cluster {
    let cluster = Cluster::started_with(directory, |setup| {
        load::patient(setup).set("PROJECTIONS__STORE", store)
    });
    deploy(&cluster, "bills", "");
    for amount in [5, UNLUCKY, 7] {
        cluster.store_at(1, &charge("a", "ada", amount));
    }
    assert_totals(&cluster, 5);
    cluster
}

#[track_caller]
fn assert_totals(cluster: &Cluster, total: i64) {
    for node in 1..=cluster.nodes.len() as u64 {
        let mut found = Vec::new();
        let is_right = wait::poll(SOON, || {
            found = rows(cluster, node, "bill_totals");
            (found == [json!({"id": "a", "total": total})]).then_some(())
        });
        assert!(is_right.is_some(), "node {node} has {found:?}");
    }
}

/// Retries or skips all dead letters. Repeats while a leader, the store's writer or the projector is
/// being replaced.
fn attempt_all(cluster: &Cluster, what: &str) {
    let arguments = ["projections", what, "bill_totals", "--all"];
    let passing = ["(not-ready)", "(outcome-unknown)"];
    let ran = wait::until("the dead letters are attempted", SOON, || {
        let ran = Ran::asking(cluster.address(1), &arguments);
        (!passing.iter().any(|it| ran.err.contains(*it))).then_some(ran)
    });
    assert_eq!((ran.code, &*ran.err), (Some(0), ""), "{ran:?}");
}

fn stores(test: &str) -> impl Iterator<Item = String> {
    std::iter::once("sqlite".to_owned()).chain(postgres(test))
}

#[test]
fn a_mended_handler_gets_the_dead_letters_on_every_node() {
    for store in stores("a mended handler with PostgreSQL") {
        let directory = temp_dir();
        let cluster = with_dead_letter(directory.path(), &store);
        deploy(
            &cluster,
            "bills",
            &format!("checked = (amount) => amount % {UNLUCKY};"),
        );
        // Until the rebuilt view takes over, a retry would run the old handler. Afterwards it must
        // apply nothing twice.
        assert_totals(&cluster, 12);
        attempt_all(&cluster, "retry");
        assert_totals(&cluster, 12);
    }
}

#[test]
fn an_id_from_one_node_skips_the_same_event_through_another() {
    let directory = temp_dir();
    let cluster = with_dead_letter(directory.path(), "sqlite");
    let ask = |node: u64, arguments: &[&str]| {
        let arguments = [
            &["projections", arguments[0], "bill_totals"],
            &arguments[1..],
        ]
        .concat();
        Ran::asking(cluster.address(node), &arguments)
    };
    cluster.store_at(1, &charge("b", "ada", UNLUCKY));
    let has_both = |node| ask(node, &["parked"]).out.lines().count() == 3;
    wait::until("both are parked", SOON, || {
        (1..=3).all(has_both).then_some(())
    });
    // A rebuild gives node 2 other numbers.
    ask(2, &["rebuild", "--wait"]).ok();

    let table = ask(1, &["parked"]).ok();
    let id = table.lines().nth(1).unwrap().split(' ').next().unwrap();
    ask(2, &["skip", id]).ok();
    for node in 1..=3 {
        wait::until("only the other bill is parked", SOON, || {
            let table = ask(node, &["parked"]).out;
            (table.contains("bill/b") && !table.contains("bill/a")).then_some(())
        });
    }
    ask(3, &["skip", id]).fails(1, "no parked event of bill/a");
}

#[test]
fn a_skip_holds_on_a_node_that_was_down_and_on_a_new_member() {
    for store in stores("a skip with PostgreSQL") {
        let directory = temp_dir();
        let mut cluster = with_dead_letter(directory.path(), &store);
        cluster.kill(3);
        rows(&cluster, 1, "bill_totals");
        attempt_all(&cluster, "skip");
        cluster.start(3);
        cluster.wait_ready(3);
        join(&mut cluster, directory.path(), |setup| {
            setup.set("PROJECTIONS__STORE", &store)
        });
        assert_totals(&cluster, 12);
    }
}
