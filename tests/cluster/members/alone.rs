//! Three machines are each started alone, and get the list of peers afterwards.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use harness::backup::Ran;
use harness::cluster::{Cluster, SOON};
use harness::node::{Node, NodeSetup, binary};
use harness::{client, ports, temp_dir, wait};

use crate::members::{assert_spread, cli, finish, members};

/// Runs each node alone, and opens account `a` on some. Returns them stopped, with peers in their settings.
fn after_running_alone(directory: &Path, with_events: &[u64]) -> Cluster {
    let all: Vec<(u64, SocketAddr)> = (1..=3).map(|id| (id, ports::free_address())).collect();
    let setups = all.iter().map(|&(id, address)| {
        let mut alone = NodeSetup::member(directory, id, &[(id, address)]).start();
        if with_events.contains(&id) {
            client::store(&mut alone.client(), &client::open("a"));
        }
        alone.stop();
        harness::load::patient(NodeSetup::member(directory, id, &all))
    });
    Cluster {
        setups: setups.collect(),
        nodes: vec![None, None, None],
    }
}

fn assert_names_the_way_out(node: &mut Node) {
    let code = node.wait_end(SOON).and_then(|status| status.code());
    let log = node.log();
    assert_eq!(code, Some(1), "{log}");
    let advice = ["each hold a cluster of their own", "phalanx cluster join"];
    assert!(advice.iter().all(|words| log.contains(words)), "{log}");
}

pub(super) fn assert_refuses_to_serve(setup: &NodeSetup) {
    assert_names_the_way_out(&mut setup.spawn());
}

fn empty(setup: &NodeSetup) {
    fs::remove_dir_all(&setup.data_dir).expect("the directory can be removed");
}

/// Account `a` is opened at most once, and all nodes pay into it.
fn assert_one_cluster(cluster: &Cluster) {
    cluster.store_at(1, &client::open("a"));
    for node in 1..=3 {
        let deposit = client::deposit("a", 1).key(&node.to_string());
        let paid = cluster.store_at(node, &deposit).json();
        assert_eq!(paid["sequence_number"], node + 1);
        assert_eq!(members(cluster, node).len(), 3);
    }
    assert_spread(cluster, 1, &[1, 2, 3], 3);
}

#[test]
fn nodes_that_have_stored_nothing_form_the_cluster() {
    let directory = temp_dir();
    let mut cluster = after_running_alone(directory.path(), &[]);
    cluster.start_all();
    assert_one_cluster(&cluster);
}

#[test]
fn a_node_that_has_stored_nothing_still_grows_by_joins() {
    let directory = temp_dir();
    let mut cluster = after_running_alone(directory.path(), &[]);
    for setup in &mut cluster.setups[1..] {
        *setup = setup.clone().set("CLUSTER__BOOTSTRAP", false);
    }
    for node in 1..=3 {
        cluster.start(node);
    }
    cluster.wait_ready(1);
    for (id, at) in [("2", 1), ("3", 2)] {
        let address = cluster.setups[at].cluster_address.to_string();
        let join = ["join", "--id", id, "--address", &address];
        finish(&cluster, cli(&cluster, 1, &join));
    }
    assert_one_cluster(&cluster);
}

#[test]
fn of_nodes_with_events_the_first_serves_and_the_others_name_a_way_out_that_works() {
    let directory = temp_dir();
    let mut cluster = after_running_alone(directory.path(), &[1, 2, 3]);
    cluster.start(1);
    cluster.wait_ready(1);
    cluster.wait_log(1, "names nodes that are not members");
    for (id, at) in [(2, 1), (3, 2)] {
        let setup = cluster.setups[at].clone();
        assert_refuses_to_serve(&setup);
        let mut export = Command::new(binary());
        export.args(["export", "--data-dir"]).arg(&setup.data_dir);
        assert!(Ran::of(export).ok().contains("AccountOpened"));
        empty(&setup);
        let address = setup.cluster_address.to_string();
        cluster.setups[at] = setup.set("CLUSTER__BOOTSTRAP", false);
        cluster.start(id);
        let join = ["join", "--id", &id.to_string(), "--address", &address];
        finish(&cluster, cli(&cluster, 1, &join));
    }
    assert_one_cluster(&cluster);
}

#[test]
fn of_nodes_with_events_that_start_at_once_at_most_one_goes_on() {
    let directory = temp_dir();
    let cluster = after_running_alone(directory.path(), &[1, 2, 3]);
    let mut nodes: Vec<Node> = cluster.setups.iter().map(NodeSetup::spawn).collect();
    for _ in 0..2 {
        let ended = wait::until("a node ends", SOON, || {
            nodes.iter_mut().position(|node| node.status().is_some())
        });
        assert_names_the_way_out(&mut nodes.remove(ended));
    }
}

#[test]
fn empty_nodes_wait_beside_one_with_events_and_take_it_once_it_is_emptied() {
    let directory = temp_dir();
    let mut cluster = after_running_alone(directory.path(), &[1]);
    cluster.start(1);
    cluster.wait_ready(1);
    for node in [2, 3] {
        cluster.start(node);
        cluster.wait_log(node, "will not bootstrap a cluster");
    }
    // Node 1 has contacted node 2, which must not tie that id to its current data directory.
    cluster.wait_log(2, "a peer refused to connect with this node");
    cluster.kill(1);
    empty(&cluster.setups[0]);
    cluster.start(1);
    cluster.wait_settled();
    assert_one_cluster(&cluster);
}

#[test]
fn empty_nodes_that_get_their_peers_first_do_not_outvote_the_one_with_events() {
    let directory = temp_dir();
    let mut cluster = after_running_alone(directory.path(), &[1]);
    for node in [2, 3] {
        cluster.start(node);
    }
    for node in [2, 3] {
        cluster.wait_log(node, "waiting for all initial members");
    }
    cluster.start(1);
    cluster.wait_ready(1);
    for node in [2, 3] {
        cluster.wait_log(node, "will not bootstrap a cluster");
    }
    let paid = cluster
        .store_at(1, &client::deposit("a", 1).key("k"))
        .json();
    assert_eq!(paid["sequence_number"], 2);
}
