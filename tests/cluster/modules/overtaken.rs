//! Work that waits while a deployment happens: transactions, parked effects and dead letters.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use harness::client::expect_success;
use harness::cluster::SOON;
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::{temp_dir, wait};
use serde_json::{Value, json};

use super::members::{pull, subscribe};
use super::{SHARDS, deploy, get, put, tally, three};

/// Slow commands queued before the transaction. Most run after the deployment, which makes them fast.
const BACKLOG: usize = 100;
/// How long the node and its clients wait for a command at the end of the backlog.
const TIMEOUT_MS: u64 = 60_000;

fn tolerant(setup: NodeSetup) -> NodeSetup {
    setup
        .set("MODULES__CPU_LIMIT_MS", 10_000)
        .set("HTTP__REQUEST_TIMEOUT_MS", TIMEOUT_MS)
}

fn charging(name: &str, fee: u64) -> String {
    let turns = if fee == 1 { 5_000_000 } else { 0 };
    let spin = format!(
        "m.aggregates.tally.commands.Spin = {{decide: () => {{ for (let i = 0; i < {turns}; i++); return []; }}}};
        m.transactions = {{Both_tally: {{
            participants: () => ['p!idle', 'p!busy'].map(id => ({{type: 'tally', id}})),
            decide: () => ['p!idle', 'p!busy'].map(id => ({{send: 'tally', id, command: 'Add', body: {{amount: {fee} === 1 ? 'outdated' : 0}}}})),
        }}}};"
    );
    tally(name, fee, &spin)
}

/// Deploys while a transaction holds its first participant and waits for its second. Returns the fees charged.
fn fees(address: SocketAddr, [idle, busy]: [&str; 2], deployment: &Request) -> Value {
    let client = || Client::new(address).patient_for(Duration::from_millis(TIMEOUT_MS));
    let send = |request: &Request| expect_success(&mut client(), request);
    for name in [idle, busy] {
        send(&put(name, &charging(name, 1)));
    }
    let item = |kind, id| json!({"aggregate_type": kind, "aggregate_id": id, "command": "Add", "body": {"amount": 0}});
    let body = json!({"commands": [item(idle, "p!idle"), item(busy, "p!busy")]});
    let transaction = match idle {
        "named" => Request::post("/v1/transactions/Both_named", "{}"),
        _ => Request::post("/v1/transactions", body.to_string()),
    };
    let done = AtomicUsize::new(0);
    let let_some_pass = || {
        let wanted = done.load(Ordering::Relaxed) + 3;
        wait::until("slow commands pass", SOON, || {
            (done.load(Ordering::Relaxed) >= wanted).then_some(())
        });
    };
    let reply = std::thread::scope(|scope| {
        for _ in 0..BACKLOG {
            scope.spawn(|| {
                send(&Request::command(busy, "p!busy", "Spin", "{}"));
                done.fetch_add(1, Ordering::Relaxed);
            });
        }
        let_some_pass();
        let reply = scope.spawn(|| client().send_once(&transaction));
        let_some_pass();
        send(deployment);
        reply.join().expect("the client ends")
    });
    assert_eq!(reply.status, 200, "{}", reply.text());
    let fee = |kind, id| {
        let events = Request::get(&format!("/v1/aggregates/{kind}/{id}/events"));
        send(&events).json()[0]["data"]["amount"].take()
    };
    json!([fee(idle, "p!idle"), fee(busy, "p!busy")])
}

fn assert_one_revision_decides(address: SocketAddr) {
    let one = put("one", &charging("one", 2));
    assert_eq!(fees(address, ["one", "one"], &one), json!([2, 2]));
    let both = json!({"modules": {"left": charging("left", 2), "right": charging("right", 2)}});
    let both = Request::post("/v1/modules", both.to_string());
    assert_eq!(fees(address, ["left", "right"], &both), json!([2, 2]));
}

#[test]
fn one_revision_decides_a_waiting_transaction_on_one_node() {
    let directory = temp_dir();
    let setup = tolerant(NodeSetup::new(directory.path())).set("CLUSTER__SHARDS", 1);
    let _node = setup.start();
    assert_one_revision_decides(setup.address);
    let named = put("named", &charging("named", 2));
    assert_eq!(
        fees(setup.address, ["named", "named"], &named),
        json!([2, 2])
    );
}

#[test]
fn one_revision_decides_a_forwarded_transaction() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    cluster.set_up(|setup| tolerant(setup).set("CLUSTER__SHARDS", 1));
    cluster.start_all();
    cluster.transfer(0, 1);
    deploy(&cluster, 2, "one", &charging("one", 1));
    assert_one_revision_decides(cluster.address(2));
}

#[test]
fn a_new_leader_retries_what_replaced_code_has_parked() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    cluster.start_all();
    deploy(&cluster, 1, "tally", &tally("tally", 1, ""));
    cluster.store_at(
        1,
        &Request::command("tally", "a", "Add", r#"{"amount": 0}"#).key("a"),
    );
    let broken =
        "m.aggregates.tally.commands.Add.decide = m.publications.tally_feed.on.tally.Added =
        () => { throw new Error('bug'); };";
    deploy(&cluster, 1, "tally", &tally("tally", 1, broken));
    (0..SHARDS).for_each(|shard| cluster.transfer(shard, 3));
    subscribe(&cluster, "tally");
    let schedule = Request::command("tally", "b", "Add?delay=1s", r#"{"amount": 0}"#).key("b");
    let scheduled = cluster.anywhere().send(&schedule);
    assert_eq!(scheduled.status, 202, "{}", scheduled.text());
    wait::until("both are parked", SOON, || {
        let effects = get(&cluster, 1, "/v1/effects")["totals"].take();
        let subscription = get(&cluster, 1, "/v1/subscriptions/tally");
        (effects["parked"] == 1 && subscription["parked"] == 1).then_some(())
    });

    cluster.kill(3);
    deploy(&cluster, 1, "tally", &tally("tally", 2, ""));
    (0..SHARDS).for_each(|shard| cluster.transfer(shard, 2));
    for event in pull(&cluster, 1, "tally", 2) {
        let fee = if event["subject"] == "a" { 1 } else { 2 };
        assert_eq!(event["data"]["amount"], fee, "{event}");
    }
}
