//! After a random mix of operations on real nodes, every node's states and rows equal a plain fold of the exported
//! events under the active rules, less the skips.
//!
//! `PHALANX_ORACLE_SEEDS` (default 6) says how many seeds run, and `PHALANX_FIRST_SEED` (default 1) where they begin.
//! The views are in two stores. Even seeds have `reports` in PostgreSQL, and every other one of them the default
//! store too. A seed repeats the choices, but not the timing.

mod fold;
mod operations;
mod rules;

use harness::cluster::SOON;
use harness::http::Request;
use harness::postgres::Postgres;
use harness::{number_from_env, report, temp_dir, views, wait};
use rand::seq::SliceRandom as _;
use serde_json::Value;

use self::fold::{Expected, VIEWS};
use self::operations::{OPERATIONS, POSTGRES_OPERATIONS, Run};
use self::rules::MODULES;
use super::bills::rows_after;

#[test]
fn views_in_sqlite_equal_a_fold_of_the_export() {
    seeds(1).for_each(|seed| run(seed, None));
}

#[test]
fn views_in_postgres_equal_a_fold_of_the_export() {
    for seed in seeds(0) {
        // A server of its own, which is restarted.
        match Postgres::start() {
            Ok(server) => run(seed, Some(server)),
            Err(why) => return harness::skipped("the oracle with PostgreSQL", &why),
        }
    }
}

fn seeds(remainder: u64) -> impl Iterator<Item = u64> {
    let first = number_from_env("PHALANX_FIRST_SEED", 1);
    let all = first..first + number_from_env("PHALANX_ORACLE_SEEDS", 6);
    all.filter(move |seed| seed % 2 == remainder)
}

fn run(seed: u64, server: Option<Postgres>) {
    report(&format!(
        "SEED: the oracle: PHALANX_FIRST_SEED={seed} PHALANX_ORACLE_SEEDS=1"
    ));
    let directory = temp_dir();
    let mut operations = OPERATIONS.to_vec();
    operations.extend(server.iter().flat_map(|_| POSTGRES_OPERATIONS));
    let mut run = Run::start(seed, directory.path(), server);
    operations.shuffle(&mut run.random);
    for (name, operation) in operations {
        run.done.push(name.to_owned());
        run.write();
        operation(&mut run);
        run.write();
        check(&run);
    }
}

fn wait_for_background_checks(run: &Run) {
    for module in MODULES {
        let (show, mut shown) = (Request::get(&format!("/v1/modules/{module}")), Value::Null);
        let done = wait::poll(SOON, || {
            shown = run.cluster.store_at(1, &show).json();
            (shown["check"]["state"] == "done").then_some(())
        });
        assert!(
            done.is_some(),
            "{}\nafter {:?}: {shown}",
            run.cluster.logs(),
            run.done
        );
    }
}

fn check(run: &Run) {
    wait_for_background_checks(run);
    let expected = Expected::of(&run.export(), &run.skips, run.rules);
    // The export has passed through the upcaster.
    assert_eq!(
        expected.first_amount(run.long_bill()),
        run.imported_amount.unwrap_or(run.rules.upcaster)
    );
    let present = views::present(&mut run.cluster.anywhere());
    for node in run.nodes() {
        // Without `onErased`, shared rows keep an erased aggregate until the purge.
        for view in VIEWS.iter().filter(|it| it.is_scoped || !run.has_unpurged) {
            let (wanted, mut found) = (expected.view(view.name), (Vec::new(), Value::Null));
            // A position does not cover a skip that was made at another node.
            let is_equal = wait::poll(SOON, || {
                let rows = rows_after(&run.cluster, node, view.name, &present);
                let page = Request::get(&format!("/v1/views/{}?limit=1", view.name));
                found = (
                    rows,
                    run.cluster.store_at(node, &page).json()["lag"]["dead_letters"].take(),
                );
                let letters = found.1.as_u64().unwrap_or(wanted.1);
                (found.0 == wanted.0 && letters == wanted.1).then_some(())
            });
            let logs = || run.cluster.logs();
            assert!(
                is_equal.is_some(),
                "{}\n{} at node {node} after {:?}:\n{found:?}\nnot\n{wanted:?}",
                logs(),
                view.name,
                run.done
            );
        }
        for (id, state) in &expected.states {
            let read = Request::get(&format!("/v1/aggregates/bill/{id}"))
                .header("Phalanx-Justification", "operator");
            assert_eq!(
                run.cluster.store_at(node, &read).json()["state"],
                *state,
                "{id} at node {node} after {:?}",
                run.done
            );
            // It is folded from this node's replica, which may be behind the rows in PostgreSQL.
            let after = present.join(",");
            let row = Request::get(&format!("/v1/views/bill_states_now/{id}?after={after}"));
            assert_eq!(
                run.cluster.store_at(node, &row).json()["total"],
                state["total"],
                "{id} at node {node} after {:?}",
                run.done
            );
        }
    }
}
