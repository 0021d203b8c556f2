//! Acknowledgements are durable, and a disconnected worker holds no lease.

use std::time::Duration;

use harness::cluster::Cluster;
use harness::http::{Client, Connection, Request};
use harness::node::Node;
use harness::receiver::Receiver;
use harness::{client, temp_dir};
use serde_json::{Value, json};

use super::healing::{deposit_many, one_shard};
use super::support::{amounts, assert_complete, is_caught_up, subscribe, wait_status, webhook};

fn post(http: &mut Client, action: &str, body: Value) -> Value {
    let request = Request::post(&format!("/v1/subscriptions/s/{action}"), body.to_string());
    client::expect_success(http, &request).json()
}

/// Pulls a batch and acknowledges it.
fn take(http: &mut Client, limit: usize) -> Vec<Value> {
    let batch = post(http, &format!("pull?wait=20s&limit={limit}"), json!({}));
    post(http, "ack", json!({"ack_token": batch["ack_token"]}));
    batch["events"].as_array().unwrap().clone()
}

#[test]
fn an_acknowledged_batch_does_not_return_after_a_crash_but_after_a_seek() {
    let mut site = one_shard(None);
    for amount in 1..=100 {
        site.deposit("a", [amount]);
        site.deposit("b", [amount]);
    }
    site.wait_status(|status| status["lag"]["events"] == 200);
    assert_eq!(amounts(&take(&mut site.http, 100))["a"].len(), 100);
    site.crash();
    let rest = amounts(&take(&mut site.http, 50));
    assert_eq!(json!(rest), json!({"b": (1..=50).collect::<Vec<_>>()}));
    site.wait_status(|status| status["lag"]["events"] == 50);

    site.act("seek", json!({"to": "start"}));
    site.crash();
    site.wait_status(|status| status["lag"]["events"] == 200);
}

#[test]
fn the_backlog_of_one_aggregate_holds_up_no_other_and_survives_a_crash() {
    let mut site = one_shard(None);
    site.deposit("busy", []);
    deposit_many(&site, "busy", 2400);
    site.deposit("quiet", [1]);
    site.wait_status(|status| status["lag"]["events"] == 2401);
    let slow = site.act("pull?wait=20s&lease=600s", json!({}));
    let mut events = take(&mut site.http, 100);
    assert_eq!(json!(amounts(&events)), json!({"quiet": [1]}));
    events.extend_from_slice(slow["events"].as_array().unwrap());
    site.act("ack", json!({"ack_token": slow["ack_token"]}));
    while events.len() < 1500 {
        events.extend(take(&mut site.http, 300));
    }
    site.crash();
    while events.len() < 2401 {
        events.extend(take(&mut site.http, 300));
    }
    site.wait_status(is_caught_up);
    assert_eq!(events.len(), 2401);
    assert_complete(
        &mut site.http,
        &["busy", "quiet"].map(String::from),
        &events,
    );
}

fn one_shard_cluster(directory: &std::path::Path, config: &str) -> (Cluster, u64) {
    let cluster = Cluster::started_with(directory, |setup| {
        setup.with_config(config).set("CLUSTER__SHARDS", 1)
    });
    let shards = cluster.send(1, &Request::get("/v1/shards")).json();
    let leader = shards["shards"][0]["leader"].as_u64().unwrap();
    (cluster, leader)
}

#[test]
fn a_leader_transfer_repeats_nothing() {
    let (directory, receiver) = (temp_dir(), Receiver::start());
    let config = webhook(directory.path(), "hook", receiver.address);
    let (cluster, leader) = one_shard_cluster(directory.path(), &config);
    let mut http = cluster.anywhere();
    subscribe(&mut http, "s", Some("hook"));
    client::expect_success(&mut http, &client::open("a"));
    for amount in 1..=300 {
        client::store(&mut http, &client::deposit("a", amount));
    }
    receiver.wait_accepted(300);
    cluster.transfer(0, leader % 3 + 1);
    client::store(&mut http, &client::deposit("a", 301).key("last"));
    wait_status(&mut http, "s", is_caught_up);
    assert_eq!(receiver.wait_accepted(301).len(), 301);
}

fn leave_during_a_long_poll(node: &Node) {
    let mut worker = Connection::open(node.address).unwrap();
    let pull = Request::post("/v1/subscriptions/s/pull?wait=60s&lease=600s", "");
    worker.write(&pull.to_bytes(node.address)).unwrap();
    node.let_run(Duration::from_millis(300));
}

#[test]
fn a_worker_that_left_during_a_long_poll_is_leased_nothing() {
    let directory = temp_dir();
    let (cluster, leader) = one_shard_cluster(directory.path(), "");
    let mut http = cluster.anywhere();
    subscribe(&mut http, "s", None);
    client::expect_success(&mut http, &client::open("a"));
    for (amount, node) in [(1, leader), (2, leader % 3 + 1)] {
        leave_during_a_long_poll(cluster.node(node));
        client::store(&mut http, &client::deposit("a", amount));
        // Let the event age first, so that the abandoned poll, if still active, would lease it.
        wait_status(&mut http, "s", |status| {
            status["lag"]["seconds"].as_f64() > Some(0.3)
        });
        assert_eq!(amounts(&take(&mut http, 100))["a"], [amount]);
    }
}
