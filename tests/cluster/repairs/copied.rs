//! A node whose data directory was restored from a copy joins no quorum until it has caught up.

use std::fs;
use std::path::Path;

use harness::cluster::Cluster;
use harness::tools::copy_directory;
use harness::{client, temp_dir};

use super::{ILL, cluster_of, quick_elections, start_ready};

/// A stopped cluster in which only nodes 1 and 3 stored a deposit, and node 3 was then put back to before it.
fn with_forgotten_deposit(directory: &Path) -> Cluster {
    let mut cluster = cluster_of(directory, 3, 1);
    cluster.set_up(|setup| quick_elections(setup).set("CLUSTER__LEADER_WAIT_MS", 500));
    cluster.start_all();
    client::store(&mut cluster.anywhere(), &client::open("a"));
    cluster.wait_same_logs();
    cluster.transfer(0, 1);
    cluster.kill(ILL);
    let (data, old) = (cluster.setups[2].data_dir.clone(), directory.join("old"));
    copy_directory(&data, &old);
    start_ready(&mut cluster, &[ILL]);
    cluster.kill(2);
    cluster.store_at(1, &client::deposit("a", 7).key("acknowledged"));
    cluster.kill(1);
    cluster.kill(ILL);
    fs::remove_dir_all(&data).expect("it can be deleted");
    fs::rename(old, data).expect("it can be put back");
    cluster
}

/// With nodes 2 and 3 running, nothing is served until node 1 returns with the deposit.
fn assert_waits_for_node_1(cluster: &mut Cluster) {
    // It logs this after 10 s, which is several election timeouts.
    cluster.wait_log(ILL, "these replicas are waiting for the other voters");
    for node in [2, ILL] {
        let answer = cluster.send_once(node, &client::deposit("a", 1).key("too-early"));
        assert_eq!(answer.status, 503, "{}", answer.text());
    }
    start_ready(cluster, &[1]);
    cluster.wait_log(ILL, "the copied data directory has caught up");
    cluster.kill(1);
    let stored = cluster.store_at(ILL, &client::deposit("a", 1).key("afterwards"));
    assert_eq!(stored.json()["sequence_number"], 3);
}

#[test]
fn an_old_copy_elects_no_leader_that_lacks_what_it_acknowledged() {
    let directory = temp_dir();
    let mut cluster = with_forgotten_deposit(directory.path());
    cluster.start(2);
    cluster.start(ILL);
    assert_waits_for_node_1(&mut cluster);
}

#[test]
fn neither_does_a_volume_snapshot_that_the_operator_declares() {
    let directory = temp_dir();
    let mut cluster = with_forgotten_deposit(directory.path());
    // Makes the copy as undetectable as a volume snapshot, which keeps its inodes.
    fs::remove_file(cluster.setups[2].data_dir.join("fingerprint")).expect("it is there");
    cluster.start(2);
    cluster.nodes[2] = Some(cluster.setups[2].spawn_with(&["--restored"]));
    assert_waits_for_node_1(&mut cluster);
}

#[test]
fn a_cluster_whose_directories_were_all_copied_starts_from_the_longest_log() {
    let directory = temp_dir();
    let mut cluster = with_forgotten_deposit(directory.path());
    cluster.set_up(|setup| {
        let moved = setup.data_dir.with_file_name("moved");
        copy_directory(&setup.data_dir, &moved);
        setup.data_in(&moved)
    });
    cluster.start_all();
    let stored = cluster.store_at(2, &client::deposit("a", 1).key("afterwards"));
    assert_eq!(stored.json()["sequence_number"], 3);
}
