//! `Phalanx-Route` names the answering node and the shard's leader.

use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::{client, temp_dir, wait};
use serde_json::json;

use crate::routing::leaders;

#[test]
fn every_reply_of_a_shard_names_its_leader() {
    let directory = temp_dir();
    let cluster = Cluster::started_with(directory.path(), |setup| setup.set("CLUSTER__SHARDS", 1));
    cluster.store_at(1, &client::open("p!a"));
    let item = json!({"aggregate_type": "account", "aggregate_id": "p!a", "command": "Deposit",
        "body": {"amount_cents": 1}});
    let list = json!({"commands": [item]}).to_string();
    let later = "/v1/aggregates/account/p!a/commands/Deposit?delay=1d";
    let requests = [
        // A replay at two of the nodes.
        client::deposit("p!a", 1).key("once"),
        client::fresh("p!a"),
        Request::post("/v1/commands", list.clone()),
        Request::post("/v1/transactions", list),
        Request::post(later, "{\"amount_cents\":1}"),
    ];
    for node in 1..=3 {
        let mut http = cluster.client(node);
        let own = format!("node=n{node}t0");
        assert_eq!(http.get("/livez").header("Phalanx-Route"), Some(&*own));
        for request in &requests {
            wait::until(&format!("{request:?} names the leader"), SOON, || {
                let leader = leaders(&cluster, node).pop()?;
                let hint = format!("{own}, leader=n{leader}t0, shard=0, shards=1");
                let reply = http.send(request);
                (reply.header("Phalanx-Route") == Some(&*hint)).then_some(())
            });
        }
    }
}
