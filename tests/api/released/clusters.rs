//! The fixtures `format-<n>-cluster`: the directories of three members that were all stopped. Node 3 stopped first,
//! and lacks the last commands. From format 5 on, the cluster also has a module with unique values.

use std::fs;
use std::path::Path;

use harness::client::expect_success;
use harness::cluster::Cluster;
use harness::node::NodeSetup;
use serde_json::json;

use super::format_5::{bounded, members};
use super::recording::{Recording, released};
use super::{
    aggregates, assert_keeps, assert_whole, at, commands, configured, reply, stop_and_verify,
    unpack, views,
};

const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];
/// The views that every release has.
const VIEW_COUNT: usize = 5;

/// Three members that are not started yet, with their data in these subdirectories of `directory`.
fn cluster_in(directory: &Path, has_module: bool) -> Cluster {
    let mut cluster = Cluster::new(&directory.join("settings"));
    for (setup, name) in cluster.setups.iter_mut().zip(NODES) {
        *setup = configured(setup.clone()).data_in(&directory.join(name));
    }
    if has_module {
        cluster.set_up(bounded);
    }
    cluster
}

/// The commands are sent in the year 2100, so that their idempotency keys do not expire.
#[test]
#[ignore = "records a fixture: PHALANX_OLDER=<binary> PHALANX_FORMAT=<n>, needs faketime"]
fn record_a_fixture() {
    let recording = Recording::new("-cluster");
    let has_module = recording.format() >= 5;
    let mut cluster = cluster_in(recording.path(), has_module);
    // An offset instead of a start time, so that the members' clocks agree.
    let in_the_future = |setup: NodeSetup| at(&released(setup), "").variable("FAKETIME", "+73y");
    cluster.set_up(in_the_future);
    (1..=3).for_each(|node| cluster.start(node));
    (1..=3).for_each(|node| cluster.wait_ready(node));
    let http = &mut cluster.client(1);
    let mut answers = json!({});
    if has_module {
        members::record(http);
        answers["members"] = members::histories(http);
    }
    let mut replies = Vec::new();
    for (number, request) in commands().iter().enumerate() {
        if number == 8 {
            cluster.stop(3);
        }
        replies.push(reply(&expect_success(http, request)));
    }
    answers["replies"] = json!(replies);
    answers["aggregates"] = json!(aggregates(cluster.node(1)));
    answers["views"] = json!(views(cluster.node(1), VIEW_COUNT));
    cluster.stop(2);
    cluster.stop(1);
    recording.save_archives(&NODES);
    recording.save_answers(&answers);
}

fn assert_serves(format: &str) {
    let (directory, answers) = unpack(&format!("{format}-cluster"), &NODES);
    // Without this, the unpacked directories count as copies, and not as upgraded in place.
    for name in NODES {
        drop(fs::remove_file(
            directory.path().join(name).join("fingerprint"),
        ));
    }
    let histories = answers.get("members");
    let mut cluster = cluster_in(directory.path(), histories.is_some());
    cluster.set_up(NodeSetup::inheriting);
    cluster.start_all();

    for node in 1..=3 {
        assert_eq!(json!(aggregates(cluster.node(node))), answers["aggregates"]);
        assert_eq!(
            json!(views(cluster.node(node), VIEW_COUNT)),
            answers["views"]
        );
    }
    assert_whole(cluster.node(3), &answers);
    let http = &mut cluster.client(3);
    if let Some(recorded) = histories {
        assert_keeps(&members::histories(http), recorded, "members");
        members::assert_rules_hold(http);
    }

    // What needs the newest format works at once, also after the loss of a member.
    super::format_6::record(http);
    cluster.kill(1);
    cluster.wait_ready(3);
    super::format_6::finish(http);
    for at in [1, 2] {
        let node = cluster.nodes[at].take().unwrap();
        stop_and_verify(node, &cluster.setups[at]);
    }
}

#[test]
fn a_stopped_cluster_of_0_1_0_starts_together_and_serves() {
    assert_serves("1");
}

#[test]
fn a_stopped_cluster_of_0_5_0_starts_together_and_serves() {
    assert_serves("5");
}

#[test]
fn a_stopped_cluster_of_0_6_0_starts_together_and_serves() {
    assert_serves("6");
}
