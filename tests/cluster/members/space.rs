//! A node that joins relieves the disks of the others.

use harness::cluster::Cluster;
use harness::http::{Client, Request};
use harness::load::{Load, audit};
use harness::tables::log_files;
use harness::{client, temp_dir, wait};

use crate::members::{CHANGE, accounts, assert_spread, cli, everything, finish, member, newcomer};

const DISCARDED: &str = "discarded a replica that moved";

/// The size of the logs of the first three nodes, as far as they lie in table files.
fn log_bytes(cluster: &Cluster) -> usize {
    let files = cluster.setups[..3]
        .iter()
        .flat_map(|it| log_files(&it.data_dir));
    files.map(|(_, bytes)| bytes.len()).sum()
}

/// Stops the first three nodes, which puts their logs into files, and starts them again.
fn restart(cluster: &mut Cluster) {
    for node in &mut cluster.nodes[..3] {
        node.take().expect("the node runs").stop();
    }
    cluster.start_all();
}

#[test]
fn replicas_that_moved_free_their_space_and_can_move_back() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        member(setup).set("JOURNAL__KEEP_MOVED_REPLICAS_S", 1)
    });
    let accounts = accounts(&cluster);
    let mut http = cluster.anywhere();
    let fillers: Vec<String> = (0..800).map(|n| format!("filler-{n}")).collect();
    for id in &fillers {
        client::store(&mut http, &client::open(id));
    }
    restart(&mut cluster);
    let before = log_bytes(&cluster);

    let (id, address) = newcomer(&mut cluster, directory.path());
    let join = ["join", "--id", "4", "--address", &address.to_string()];
    finish(&cluster, cli(&cluster, 1, &join));
    assert_spread(&cluster, 1, &[1, 2, 3, id], 3);
    let freed = wait::poll(CHANGE, || {
        let logs = (1..=3).map(|node| cluster.node(node).log());
        let discards: usize = logs.map(|log| log.matches(DISCARDED).count()).sum();
        // The new node took a quarter of the 24 replicas.
        (discards >= 6 && log_bytes(&cluster) < before).then_some(())
    });
    assert!(freed.is_some(), "{}", everything(&cluster));
    for node in 1..=3 {
        let log = cluster.node(node).log();
        assert!(!log.contains("damaged"), "{log}");
        assert!(!log.contains("the shard is refused"), "{log}");
        assert_eq!(cluster.send(node, &Request::get("/readyz")).status, 200);
    }
    // Initial members must not bootstrap the groups of their empty logs again.
    restart(&mut cluster);
    let after = log_bytes(&cluster);
    assert!(after * 10 < before * 9, "{after} of {before} bytes");
    for node in 1..=3 {
        assert_spread(&cluster, node, &[1, 2, 3, id], 3);
    }

    let load = Load::start(2, &cluster.addresses()[..3], &accounts);
    finish(&cluster, cli(&cluster, 1, &["leave", "--id", "4"]));
    assert_spread(&cluster, 1, &[1, 2, 3], 3);
    let deposits = load.stop_after(50);
    cluster.wait_same_logs();
    audit(Client::new(cluster.address(1)), &deposits);
    let accounts = [accounts, fillers].concat();
    let histories = harness::views::histories(&mut cluster.anywhere(), &accounts);
    for node in 1..=3 {
        harness::views::check_accounts(&mut Client::new(cluster.address(node)), &histories);
    }
}
