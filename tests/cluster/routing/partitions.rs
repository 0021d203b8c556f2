//! Ids with a partition, and transactions, during a rolling upgrade.

use harness::client;
use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::{build, temp_dir, wait};
use serde_json::json;

#[test]
fn partitions_and_transactions_wait_for_the_last_upgrade() {
    if build::lacks_failpoints("the version gate") {
        return;
    }
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    let upgraded = cluster.setups[2].clone();
    cluster.setups[2] = match build::named_by("PHALANX_RELEASE_0_2") {
        Some(binary) => upgraded.clone().built_as(&binary),
        None => (upgraded.clone()).variable("FAILPOINTS", "cluster::protocol=return(5-7)"),
    };
    cluster.start_all();
    cluster.store_at(1, &client::open("plain"));

    let body = json!({"from": "acme!a", "to": "acme!b", "amount_cents": 20});
    let transfer = Request::post("/v1/transactions/MoveMoney", body.to_string()).key("k");
    let item = json!({"aggregate_type": "account", "aggregate_id": "plain", "if_match": 1});
    let list = Request::post("/v1/transactions", json!({"commands": [item]}).to_string());
    let history = Request::get("/v1/aggregates/account/acme!a/events");
    let (open, read) = (client::open("acme!a"), client::fresh("acme!a"));
    for node in [1, 2] {
        // A node can be ready before it has spoken to node 3.
        let refused = wait::until("the older member is named", SOON, || {
            let refused = cluster.send_once(node, &transfer);
            assert!(matches!(refused.status, 503 | 504), "{}", refused.text());
            let is_named = refused.text().contains("node 3 runs a release");
            is_named.then_some(refused)
        });
        assert_eq!(refused.code(), "not-ready");
        // Concurrently, because each request waits for the version gate before it is refused.
        std::thread::scope(|scope| {
            for request in [&open, &read, &history, &transfer, &list] {
                let mut http = cluster.client(node);
                scope.spawn(move || {
                    let refused = http.send_once(request);
                    assert_eq!(refused.status, 503, "{}", refused.text());
                });
            }
        });
    }

    cluster.kill(3);
    cluster.setups[2] = upgraded;
    cluster.start(3);
    cluster.wait_ready(3);
    let deposit = client::deposit("acme!a", 50).key("deposit");
    for request in [&open, &client::open("acme!b"), &deposit] {
        cluster.store_at(1, request);
    }
    for node in 1..=3 {
        let reply = cluster.store_at(node, &transfer);
        assert_eq!(reply.json()["results"][1]["sequence_number"], 2);
    }
    let state = cluster.anywhere().send(&read).json();
    assert_eq!(state["state"]["balance_cents"], 30);
}
