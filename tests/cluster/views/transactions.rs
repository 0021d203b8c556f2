//! Every answer of a view sums to one total while transactions move money, also on a member without replicas, which
//! gets the records in pages that are smaller than a transaction.

use std::net::SocketAddr;
use std::thread;

use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::{client, temp_dir, views, wait};
use serde_json::{Value, json};

const ACCOUNTS: usize = 5;
const FUNDS: i64 = 1_000;
const TOTAL: i64 = 5_000;
const ROUNDS: usize = 20;
const REMOTE: u64 = 4;
/// One is scoped, and one has shared rows.
const VIEWS: [&str; 2] = ["accounts", "account_totals"];

fn account(number: usize) -> String {
    format!("acme!a-{}", number % ACCOUNTS)
}

/// Three members with replicas, and one that has only views.
fn start(directory: &std::path::Path) -> Cluster {
    let mut cluster = Cluster::started(directory);
    cluster.start_newcomer(directory, |setup| {
        let setup = setup.set("NODE__ROLES", "query,gateway");
        setup.set("PROJECTIONS__BATCH_BYTES", 4096)
    });
    cluster.admit(REMOTE);
    cluster
}

/// Moves 50 cents to the next account. The withdrawals come first, so any partial application changes the total.
fn transfer(round: usize) -> Request {
    let item = |number: usize, command: &str| {
        json!({
            "aggregate_type": "account", "aggregate_id": account(number),
            "command": command, "body": {"amount_cents": 1},
        })
    };
    let mut commands = vec![item(round, "Withdraw"); 50];
    commands.extend(vec![item(round + 1, "Deposit"); 50]);
    let body = json!({"commands": commands}).to_string();
    Request::post("/v1/transactions", body).key(&format!("round-{round}"))
}

fn sum(rows: &[Value], column: &str) -> i64 {
    let value = |row: &Value| row[column].as_i64().expect("a number");
    rows.iter().map(value).sum()
}

fn assert_total(http: &mut Client, view: &str) {
    let request = Request::get(&format!("/v1/views/{view}?page[count]=true"));
    let page = client::expect_success(http, &request).json();
    let rows = page["rows"].as_array().expect("rows");
    assert_eq!(sum(rows, "balance_cents"), TOTAL, "{view}: {page}");
}

/// Waits until both views of each node have reached a position.
fn await_views(addresses: &[SocketAddr], position: &str, events: usize) {
    let after = [position.to_owned()];
    for address in addresses {
        let http = &mut Client::new(*address);
        let totals = views::rows(http, "account_totals", &after);
        assert_eq!(sum(&totals, "balance_cents"), TOTAL);
        let accounts = views::rows(http, "accounts", &after);
        assert_eq!(sum(&accounts, "balance_cents"), TOTAL);
        let shown = sum(&accounts, "sequence_number");
        assert_eq!(usize::try_from(shown), Ok(events));
    }
}

#[test]
fn every_answer_sums_to_one_total_live_in_a_rebuild_and_without_replicas() {
    let directory = temp_dir();
    let cluster = start(directory.path());
    let mut http = cluster.anywhere();
    let mut position = String::new();
    for id in (0..ACCOUNTS).map(account) {
        client::store(&mut http, &client::open(&id));
        position = client::store(&mut http, &client::deposit(&id, FUNDS).key("funds"));
    }
    await_views(&cluster.addresses(), &position, 2 * ACCOUNTS);

    let remote = cluster.address(REMOTE);
    let writer = thread::spawn(move || {
        for round in 0..ROUNDS {
            if round == ROUNDS / 2 {
                for view in VIEWS {
                    let rebuild = Request::post(&format!("/v1/projections/{view}/rebuild"), "");
                    let begun = Client::new(remote).send(&rebuild);
                    assert!(matches!(begun.status, 200 | 202), "{}", begun.text());
                }
            }
            let reply = client::expect_success(&mut http, &transfer(round)).json();
            position = reply["position"].as_str().expect("a position").to_owned();
        }
        position
    });
    let mut readers = [remote, cluster.address(1)].map(Client::new);
    let mut read = || {
        for http in &mut readers {
            assert_total(http, "accounts");
            assert_total(http, "account_totals");
        }
    };
    while !writer.is_finished() {
        read();
    }
    let position = writer.join().expect("the transactions are stored");
    wait::until("the rebuild ends", SOON, || {
        read();
        let has_ended = |view: &str| {
            let status = cluster.send(REMOTE, &Request::get(&format!("/v1/projections/{view}")));
            status.status == 200 && status.json()["rebuild"].is_null()
        };
        VIEWS.into_iter().all(has_ended).then_some(())
    });
    await_views(&cluster.addresses(), &position, 2 * ACCOUNTS + 100 * ROUNDS);
}
