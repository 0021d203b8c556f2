//! Views answer while their file is checked at start.

use std::io::{BufWriter, Write as _};
use std::process::Stdio;
use std::time::{Duration, Instant};

use harness::cluster::SOON;
use harness::http::{Client, Request};
use harness::node::{Node, NodeSetup};
use harness::{build, client, measured, number_from_env, temp_dir, wait};
use serde_json::Value;
use sqlx::Connection as _;

fn answer(setup: &NodeSetup, target: &str) -> Value {
    client::expect_success(&mut Client::new(setup.address), &Request::get(target)).json()
}

fn status(setup: &NodeSetup) -> Value {
    answer(setup, "/v1/projections/accounts")
}

/// Three accounts with 5 cents each, and a killed node. Returns the table of their rows.
fn fill_and_kill(setup: &NodeSetup) -> String {
    let mut node = setup.start();
    for id in ["a-1", "a-2", "a-3"] {
        client::store(&mut node.client(), &client::open(id));
        let at = client::store(&mut node.client(), &client::deposit(id, 5));
        let target = format!("/v1/views/accounts/{id}?after={at}&wait=5s");
        answer(setup, &target);
    }
    let build = status(setup)["build"].clone();
    node.kill();
    format!("b{build}_accounts")
}

/// Corrupts the data through SQL, so that SQLite's own checks cannot notice.
fn change(setup: &NodeSetup, statement: String) {
    let url = format!("sqlite:{}", setup.data_dir.join("views.sqlite").display());
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let mut file = sqlx::SqliteConnection::connect(&url)
            .await
            .expect("the file opens");
        let query = sqlx::query(sqlx::AssertSqlSafe(statement));
        assert_eq!(
            query
                .execute(&mut file)
                .await
                .expect("the statement runs")
                .rows_affected(),
            1
        );
        file.close().await.expect("the file closes");
    });
}

fn start_holding_check(setup: &NodeSetup, action: &str) -> Node {
    let failpoints = format!("projection::hold_check={action}");
    setup.clone().variable("FAILPOINTS", &failpoints).start()
}

#[test]
fn rows_and_lists_answer_during_the_check_but_never_with_an_altered_row() {
    if build::lacks_failpoints("answers during the check") {
        return;
    }
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path());
    let table = fill_and_kill(&setup);
    let mut node = start_holding_check(&setup, "return");
    let list = answer(&setup, "/v1/views/accounts?sort=owner");
    assert_eq!(list["rows"].as_array().unwrap().len(), 3);
    let at = client::store(&mut node.client(), &client::deposit("a-1", 2));
    let target = format!("/v1/views/accounts/a-1?after={at}&wait=5s");
    assert_eq!(answer(&setup, &target)["balance_cents"], 7);
    assert_eq!(status(&setup)["state"], "checking");
    node.kill();

    let alter = format!("UPDATE {table} SET balance_cents = 999 WHERE id = 'a-2'");
    change(&setup, alter);
    let node = start_holding_check(&setup, "return");
    let row = answer(&setup, "/v1/views/accounts/a-2");
    assert_eq!(row["balance_cents"], 5);
    assert!(node.log().contains("are damaged"), "{}", node.log());
}

#[test]
fn a_missing_row_is_restored_when_the_check_ends_and_a_long_wait_hides_it() {
    if build::lacks_failpoints("a missing row") {
        return;
    }
    for wait_ms in [0, 3_600_000] {
        let directory = temp_dir();
        let setup = NodeSetup::new(directory.path()).set("PROJECTIONS__CHECK_WAIT_MS", wait_ms);
        let table = fill_and_kill(&setup);
        change(&setup, format!("DELETE FROM {table} WHERE id = 'a-2'"));
        let _node = start_holding_check(&setup, "15*return");
        wait::until("the row is back", SOON, || {
            let list = answer(&setup, "/v1/views/accounts");
            let is_whole = list["rows"].as_array().unwrap().len() == 3;
            assert!(is_whole || wait_ms == 0, "{list}");
            is_whole.then_some(())
        });
    }
}

fn import_accounts(setup: &NodeSetup, accounts: u64) {
    let mut command = setup.subcommand(&["import", "-"]);
    let command = command.stdin(Stdio::piped()).stdout(Stdio::null());
    let mut child = command.spawn().expect("the import starts");
    let mut input = BufWriter::with_capacity(1 << 20, child.stdin.take().expect("a pipe"));
    for n in 0..accounts {
        writeln!(
            input,
            r#"{{"specversion":"1.0","source":"account/a-{n}","command":"OpenAccount","causationid":"{n:032}","type":"AccountOpened","data":{{"owner":"owner {n}","currency":"EUR"}}}}"#
        )
        .expect("the import reads");
    }
    drop(input);
    assert!(child.wait().expect("the import ends").success());
}

#[test]
#[ignore = "a measurement: PHALANX_BINARY=<optimised node> PHALANX_ROWS=1000000"]
fn the_time_until_views_answer_after_a_kill() {
    const LONG: Duration = Duration::from_secs(900);
    let rows = number_from_env("PHALANX_ROWS", 1_000_000);
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path());
    let setup = setup.set("CLUSTER__SHARDS", 8);
    import_accounts(&setup, rows);
    let mut node = setup.start();
    wait::until("the views are built", LONG, || {
        let all = answer(&setup, "/v1/projections");
        let is_built = |view: &Value| view["lag"]["events"] == 0;
        let views = all["projections"].as_array().unwrap();
        let totals = answer(&setup, "/v1/views/account_totals");
        (totals["rows"][0]["accounts"] == rows && views.iter().all(is_built)).then_some(())
    });
    let at = client::store(&mut node.client(), &client::deposit("a-0", 5));
    node.kill();

    let began = Instant::now();
    let node = setup.spawn();
    let note = |what: &str| {
        let what = format!("{what} after kill -9, {rows} rows");
        measured(&what, format!("{:.2?}", began.elapsed()));
    };
    let row = answer(&setup, &format!("/v1/views/accounts/a-0?after={at}"));
    note("a row answers");
    let list = answer(&setup, "/v1/views/accounts?sort=owner&limit=10");
    note("a list answers");
    assert_eq!(row["balance_cents"], 5);
    assert_eq!(list["rows"].as_array().unwrap().len(), 10);
    wait::until("the check ends", LONG, || {
        let has_passed = node.log().contains("passed the integrity check");
        has_passed.then_some(())
    });
    note("the check ends");
}
