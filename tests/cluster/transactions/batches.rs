//! A batch of transactions keeps its order when a follower forwards it.

use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::{client, temp_dir, wait};
use serde_json::{Value, json};

#[test]
fn every_node_runs_a_batch_of_transactions_in_order() {
    let directory = temp_dir();
    let cluster = Cluster::started_with(directory.path(), |setup| setup.set("CLUSTER__SHARDS", 1));
    // Two of the three nodes follow.
    for node in 1..=3 {
        let id = |n: usize| format!("p{node}!{n}");
        for n in 0..=8 {
            cluster.store_at(node, &client::open(&id(n)));
        }
        cluster.store_at(node, &client::deposit(&id(0), 5).key("fund"));
        // Each account passes on the money that the one before has paid it, so any other order is rejected.
        let pay = |from: usize, to: usize| {
            let body = json!({"from": id(from), "to": id(to), "amount_cents": 5});
            json!({"name": "MoveMoney", "body": body, "idempotency_key": format!("{from}-{to}")})
        };
        let mut items: Vec<Value> = (0..8).map(|n| pay(n, n + 1)).collect();
        items.extend([pay(7, 0), pay(8, 0)]);
        let request = Request::post("/v1/commands", json!({"transactions": items}).to_string());
        let statuses = wait::until("no transaction fails transiently", SOON, || {
            let answer = cluster.send(node, &request).json();
            let results = answer["results"].as_array()?.iter();
            let statuses: Vec<u64> = results.filter_map(|it| it["status"].as_u64()).collect();
            statuses
                .iter()
                .all(|status| *status < 500)
                .then_some(statuses)
        });
        assert_eq!(
            statuses,
            [200, 200, 200, 200, 200, 200, 200, 200, 422, 424],
            "node {node}"
        );
    }
}
