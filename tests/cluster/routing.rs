//! Any node serves any request. Clients know nothing of leaders, while three real nodes are killed,
//! drained and restarted.
//!
//! A client here sends to one node and, if that fails, once more to the next. Nothing that happens
//! to one node at a time may show it an error.

mod bench;
mod demo;
mod drains;
mod failures;
mod hints;
mod moves;
mod overload;
mod resident;
mod sameness;

use std::path::Path;
use std::process::Command;

use harness::client;
use harness::cluster::{Cluster, SOON};
use harness::http::Client;
use harness::node::binary;
use harness::wait;
use serde_json::Value;

/// Three ready nodes, each of which leads a shard.
fn ready_cluster(directory: &Path) -> Cluster {
    ready(Cluster::new(directory))
}

/// Like `ready_cluster`, with long timeouts so that clients see no error.
fn patient_cluster(directory: &Path) -> Cluster {
    let mut cluster = Cluster::new(directory);
    cluster.set_up(harness::load::patient);
    ready(cluster)
}

fn ready(mut cluster: Cluster) -> Cluster {
    cluster.start_all();
    for (shard, node) in (0..3).zip(1..) {
        cluster.transfer(shard, node);
    }
    cluster.wait_settled();
    cluster
}

/// The shards as a node sees them.
fn shards(cluster: &Cluster, node: u64) -> Vec<Value> {
    let answer = Client::new(cluster.address(node)).get("/v1/shards");
    assert_eq!(answer.status, 200, "{}", answer.text());
    let shards = answer.json()["shards"].as_array().cloned();
    shards.expect("shards are listed")
}

/// Who leads each shard, as a node sees it; empty while one has no leader.
fn leaders(cluster: &Cluster, node: u64) -> Vec<u64> {
    let shards = shards(cluster, node);
    let leaders: Option<Vec<u64>> = shards.iter().map(|s| s["leader"].as_u64()).collect();
    leaders.unwrap_or_default()
}

/// Checks a node's cluster status, and returns any mismatch as the error.
fn looked_at(cluster: &Cluster, node: u64) -> Result<(), String> {
    let view = Client::new(cluster.address(node)).get("/v1/cluster").json();
    let members = view["members"].as_array().expect("members are listed");
    let as_it_must_be = |member: &Value| {
        let here = member["id"] == node;
        member["state"] == if here { "this" } else { "connected" }
            && member["role"] == "serving"
            && member["incarnation"].is_string()
    };
    let led: u64 = members.iter().filter_map(|m| m["leads"].as_u64()).sum();
    if members.len() != 3 || !members.iter().all(as_it_must_be) || led != 4 {
        return Err(view.to_string());
    }
    for shard in shards(cluster, node) {
        let followers = shard["followers"].as_array().map(Vec::len);
        let right = shard["voters"] == serde_json::json!([1, 2, 3])
            && shard["serving"] == (shard["leader"] == node)
            && shard["refusal"] == Value::Null
            && followers == Some(2);
        if !right {
            return Err(shard.to_string());
        }
    }
    Ok(())
}

#[test]
fn the_cluster_can_be_looked_at_from_every_node() {
    let directory = harness::temp_dir();
    let mut cluster = ready_cluster(directory.path());
    for node in 1..=3 {
        let view = Client::new(cluster.address(node)).get("/v1/cluster").json();
        assert_eq!(
            (&view["name"], &view["node"], &view["shards"]),
            (&"phalanx".into(), &node.into(), &4.into())
        );
        // Poll, because reports from peers take time and leaders may move.
        let mut last = String::new();
        let seen = wait::poll(SOON, || {
            looked_at(&cluster, node).map_err(|what| last = what).ok()
        });
        assert!(seen.is_some(), "node {node}: {last}");
    }
    cluster.kill(3);
    let status = wait::until("the loss of a node is seen", SOON, || {
        let output = Command::new(binary())
            .args(["cluster", "status", "--url"])
            .arg(format!("http://{}", cluster.address(1)))
            .output()
            .expect("the binary can be started");
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout).expect("UTF-8");
        text.contains("unreachable").then_some(text)
    });
    assert!(status.contains("NODE  ADDRESS"), "{status}");
    assert!(status.contains("SHARD  LEADER"), "{status}");
    // The leaders must report the dead node's replication lag.
    let accounts = cluster.open_accounts(16);
    wait::until("the metrics tell what the lost node lacks", SOON, || {
        for (id, _) in &accounts {
            cluster.store_at(1, &client::deposit(id, 1));
        }
        let lacks = |node| {
            let metrics = Client::new(cluster.address(node)).get("/metrics").text();
            let lag = metrics
                .lines()
                .find(|line| line.starts_with("phalanx_replication_lag_entries{peer=\"3\"}"));
            let lag = lag.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
            lag.is_some_and(|lag| lag >= 1.0)
        };
        (lacks(1) && lacks(2)).then_some(())
    });
}
