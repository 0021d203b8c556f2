//! After random operations on real nodes, all states and rows must equal a replay of the exported events under the
//! active code, without the skipped dead letters. During the operations, each view answer must equal such a replay
//! under one code version, over some prefix of each shard, and its lag must count what it lacks.
//!
//! `PHALANX_ORACLE_SEEDS` (default 6) says how many seeds run, and `PHALANX_FIRST_SEED` (default 1) where they begin.
//! The views are in two stores. Even seeds have `reports` in PostgreSQL, and every other one of them the default
//! store too. A seed repeats the choices, but not the timing.

mod fold;
mod lag;
mod operations;
mod pauses;
mod prefixes;
mod reader;
mod rules;
mod switch;

use harness::cluster::SOON;
use harness::http::Request;
use harness::postgres::Postgres;
use harness::{measured, number_from_env, report, temp_dir, views, wait};
use rand::seq::SliceRandom as _;
use serde_json::Value;

use self::fold::{Charge, Skips, VIEWS, parse_position};
use self::operations::{OPERATIONS, POSTGRES_OPERATIONS, Run};
use self::prefixes::Prefixes;
use self::reader::{Answer, Reader};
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
    let mut run = Run::start(seed, directory.path(), server, |setup| setup);
    operations.shuffle(&mut run.random);
    let mut present = views::present(&mut run.cluster.anywhere());
    let (mut checked, mut outdated) = (0_u64, 0_u64);
    for (name, operation) in operations {
        run.done.push(name.to_owned());
        run.reader = Some(Reader::start(run.cluster.addresses(), &present));
        let before = Baseline {
            present,
            skips: run.skips.clone(),
            erased: run.erased.len(),
            has_unpurged: run.has_unpurged,
        };
        run.write();
        operation(&mut run);
        run.write();
        wait_for_background_checks(&run);
        let log = fold::charges(&run.export());
        present = views::present(&mut run.cluster.anywhere());
        check(&run, &log, &present);
        for answer in check_answers(&mut run, &log, &before) {
            checked += 1;
            outdated += u64::from(answer.page["lag"]["outdated"] == true);
        }
        lag::check_refusals(&mut run, &log);
    }
    measured(
        &format!("answers that the oracle checked during the operations of seed {seed}"),
        format!("{checked}, of which {outdated} were outdated"),
    );
    assert!(outdated > 0, "no answer had `lag.outdated`");
}

/// How things stood when an operation began.
struct Baseline {
    present: Vec<String>,
    skips: Skips,
    erased: usize,
    has_unpurged: bool,
}

/// Stops the reader, and returns the answers that were checked.
fn check_answers(run: &mut Run, log: &[Charge], before: &Baseline) -> Vec<Answer> {
    let mut answers = run.reader.take().map(Reader::finish).unwrap_or_default();
    answers.append(&mut run.answers);
    // Until the purge, a person's total may include charges that the export lacks.
    if before.has_unpurged || before.erased < run.erased.len() {
        answers.retain(|it| it.view != "person_totals");
    }
    let prefixes = Prefixes {
        log,
        reached: before.present.iter().map(|it| parse_position(it)).collect(),
        codes: run.codes(),
        skips: [&run.skips, &before.skips],
        erased: &run.erased,
    };
    let wrong = VIEWS
        .iter()
        .find_map(|it| prefixes.unexplained(it.name, &answers));
    if let Some(answer) = wrong {
        fail(run, answer, "no version and no prefix give");
    }
    for view in &VIEWS {
        let is_reached = |it: &Charge| it.position.1 <= prefixes.reached[&it.position.0];
        let held = fold::held_back(view.name, log, &run.skips, is_reached);
        for answer in answers.iter().filter(|it| it.view == view.name) {
            if !lag::counts(answer, &held) {
                fail(
                    run,
                    answer,
                    "the lag does not count the held-back events of",
                );
            }
            let Some(heard) = &answer.heard else {
                continue;
            };
            if view.is_scoped && prefixes.has_erased_rows(answer) {
                fail(run, answer, "an erased bill has rows in");
            }
            let promised = Prefixes {
                reached: lag::promised(answer, log, heard),
                ..prefixes.clone()
            };
            if (promised.unexplained(view.name, std::slice::from_ref(answer))).is_some() {
                fail(run, answer, "no replay up to the stated lag gives");
            }
        }
    }
    answers
}

fn fail(run: &Run, answer: &Answer, why: &str) -> ! {
    let Answer {
        view, node, page, ..
    } = answer;
    let (logs, done) = (run.cluster.logs(), &run.done);
    panic!("{logs}\n{view} at node {node} after {done:?}: {why}\n{page}");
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

fn check(run: &Run, log: &[Charge], present: &[String]) {
    let first = log.iter().find(|it| it.bill == run.long_bill());
    // The export has passed through the upcaster.
    assert_eq!(
        first.expect("a charge").amount,
        run.imported_amount.unwrap_or(run.rules.upcaster)
    );
    // Without `onErased`, shared rows keep an erased aggregate until the purge.
    let compared = VIEWS.iter().filter(|it| it.is_scoped || !run.has_unpurged);
    let expected: Vec<_> = compared
        .map(|it| (it, fold::rows(it.name, log, &run.skips, run.rules)))
        .collect();
    let states = fold::states(log, run.rules);
    for node in run.nodes() {
        for (view, wanted) in &expected {
            let mut found = (Vec::new(), Value::Null);
            // Poll, because `after` does not wait for a dead letter skipped at another node.
            let is_equal = wait::poll(SOON, || {
                let rows = rows_after(&run.cluster, node, view.name, present);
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
        for (id, state) in &states {
            let read = Request::get(&format!("/v1/aggregates/bill/{id}"))
                .header("Phalanx-Justification", "operator");
            assert_eq!(
                run.cluster.store_at(node, &read).json()["state"],
                *state,
                "{id} at node {node} after {:?}",
                run.done
            );
            // This row is computed from the node's replica, which may lag behind the rows in PostgreSQL.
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
