//! Misconfigured clusters report the mistake and how to fix it.

use std::fs;
use std::net::SocketAddr;

use harness::cluster::{Cluster, SOON};
use harness::node::NodeSetup;
use harness::{client, ports, temp_dir, wait};

use crate::members::alone::assert_refuses_to_serve;
use crate::members::{cli, newcomer_setup, start_newcomer, three};

fn addresses() -> Vec<(u64, SocketAddr)> {
    (1..=3).map(|id| (id, ports::free_address())).collect()
}

fn assert_cannot_wait(setup: NodeSetup, advice: &str) {
    let mut node = setup.set("CLUSTER__BOOTSTRAP", false).spawn();
    let code = node.wait_end(SOON).and_then(|status| status.code());
    assert!(
        code == Some(1) && node.log().contains(advice),
        "{}",
        node.log()
    );
}

fn assert_join_is_given_up(cluster: &Cluster, id: u64, address: SocketAddr, reason: &str) {
    let (id, address) = (id.to_string(), address.to_string());
    let arguments = [
        "join",
        "--id",
        &id,
        "--address",
        &address,
        "--patience",
        "5",
    ];
    let mut join = cli(cluster, 1, &arguments);
    let ended = wait::poll(SOON, || join.try_wait().expect("it is a child"));
    drop(join.kill());
    let told = join.wait_with_output().expect("its output can be read");
    let told = String::from_utf8_lossy(&told.stderr);
    let code = ended.and_then(|ended| ended.code());
    assert!(code == Some(1) && told.contains(reason), "{told}");
}

#[test]
fn a_newcomer_that_is_reached_and_reaches_nobody_is_not_waited_for_for_ever() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    let (id, setup) = newcomer_setup(&cluster, directory.path(), &[1]);
    setup.looks_for(&cluster.setups[0], ports::free_address());
    let address = setup.cluster_address;
    start_newcomer(&mut cluster, id, setup);
    assert_join_is_given_up(&cluster, id, address, "it cannot reach node 1");
}

#[test]
fn a_newcomer_that_knows_nobody_does_not_start() {
    let directory = temp_dir();
    assert_cannot_wait(NodeSetup::new(directory.path()), "it knows no member");
}

#[test]
fn a_newcomer_that_has_run_alone_does_not_start() {
    let (directory, all) = (temp_dir(), addresses());
    let mut alone = NodeSetup::member(directory.path(), 1, &all[..1]).start();
    client::store(&mut alone.client(), &client::open("a"));
    alone.stop();
    assert_cannot_wait(
        NodeSetup::member(directory.path(), 1, &all),
        "holds a cluster of its own",
    );
}

#[test]
fn nothing_is_founded_while_a_shard_would_have_no_founder() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| setup.set("CLUSTER__REPLICATION_FACTOR", 2));
    for at in [1, 2] {
        let waiting = cluster.setups[at].clone().set("CLUSTER__BOOTSTRAP", false);
        cluster.nodes[at] = Some(waiting.spawn());
    }
    cluster.start(1);
    cluster.wait_log(1, "Set cluster.bootstrap = true on all initial members");
    for node in 1..=3 {
        cluster.kill(node);
    }
    cluster.start_all();
}

#[test]
fn two_clusters_of_one_name_cannot_be_joined() {
    let (directory, all) = (temp_dir(), addresses());
    let setup = |id, members| NodeSetup::member(directory.path(), id, members);
    let mut alone = setup(1, &all[..1]).start();
    client::store(&mut alone.client(), &client::open("of-the-first"));
    alone.stop();
    let mut cluster = Cluster {
        setups: (1..=3).map(|id| setup(id, &all)).collect(),
        nodes: vec![None, None, None],
    };
    cluster.start(2);
    cluster.start(3);
    cluster.wait_log(2, "the members of the cluster");
    assert_refuses_to_serve(&cluster.setups[0]);
    cluster.wait_log(2, "two histories");
    let opened = cluster.store_at(2, &client::open("of-the-first"));
    assert_eq!(opened.header("Idempotent-Replay"), None);

    // The others already list node 1 as a member, so it only needs an empty data directory.
    fs::remove_dir_all(&cluster.setups[0].data_dir).expect("the directory can be removed");
    cluster.set_up(|setup| setup.set("CLUSTER__BOOTSTRAP", false));
    cluster.start(1);
    cluster.wait_ready(1);
    cluster.store_at(1, &client::deposit("of-the-first", 1).key("k"));
}
