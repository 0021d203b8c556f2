//! Admin requests in quick succession, at different nodes and without retries, as a script sends them.

use std::path::Path;

use harness::cluster::Cluster;
use harness::http::Request;
use harness::sse::Stream;
use harness::{client, temp_dir, wait};
use serde_json::json;

use crate::members::{CHANGE, assert_spread, members, newcomer, shards, three};

/// Three nodes that move no leader by themselves, and a fourth that was added at the first a moment ago.
fn joining(directory: &Path) -> Cluster {
    let mut cluster = three(directory);
    let (id, address) = newcomer(&mut cluster, directory);
    let body = json!({"id": id, "address": address.to_string()}).to_string();
    let added = cluster.send_once(1, &Request::post("/v1/nodes", body));
    assert_eq!(added.status, 202, "{}", added.text());
    cluster
}

#[test]
fn a_node_that_was_added_is_listed_everywhere() {
    let directory = temp_dir();
    let cluster = joining(directory.path());
    for node in [2, 3] {
        assert!(members(&cluster, node).contains_key(&4), "at node {node}");
    }
}

#[test]
fn streams_open_while_copies_move_away() {
    let directory = temp_dir();
    let cluster = joining(directory.path());
    wait::until("the node has joined", CHANGE, || {
        for node in 1..=3 {
            Stream::open(cluster.address(node), "/v1/events?after=now", None);
        }
        (members(&cluster, 1).get(&4)? == "serving").then_some(())
    });
}

#[test]
fn a_leader_that_was_moved_is_known_everywhere_and_can_be_moved_on() {
    let directory = temp_dir();
    let cluster = joining(directory.path());
    assert_spread(&cluster, 1, &[1, 2, 3, 4], 3);
    cluster.wait_ready(4);
    let (id, position) = &cluster.open_accounts(1)[0];
    // Makes the log too long for an empty replica to qualify as successor.
    for number in 0..300 {
        cluster.store_at(1, &client::deposit(id, 1).key(&number.to_string()));
    }
    let shard = cluster
        .served_by(&mut cluster.anywhere(), id, position)
        .shard;
    let seen_at = |node| {
        shards(&cluster, node)
            .expect("it answers")
            .remove(shard as usize)
    };
    let heirs = seen_at(1)["voters"].as_array().expect("a list").clone();
    for (round, to) in (0..16).zip(heirs.iter().cycle()) {
        let body = json!({ "to": to }).to_string();
        let transfer = Request::post(&format!("/v1/shards/{shard}/transfer"), body);
        let moved = cluster.send_once(round % 4 + 1, &transfer);
        assert_eq!(moved.status, 200, "{}", moved.text());
        if round >= 8 {
            assert_eq!(seen_at((round + 1) % 4 + 1)["leader"], *to);
        }
    }
}
