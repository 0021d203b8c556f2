//! A node that joins relieves the disks of the others.

use harness::backup::Ran;
use harness::cluster::Cluster;
use harness::http::{Client, Request};
use harness::load::{Load, audit};
use harness::scratch_disk::MemoryDisk;
use harness::tables::log_files;
use harness::{client, erasure, skipped, temp_dir, wait};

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
    // Founders must not bootstrap the Raft groups of their discarded replicas again.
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

#[test]
fn a_cluster_whose_disks_are_all_full_can_stop_its_work_and_move_to_new_nodes() {
    const RESERVE_BYTES: u64 = 32 << 20;
    let directory = temp_dir();
    let disk = match MemoryDisk::create(directory.path(), 8 * RESERVE_BYTES) {
        Ok(disk) => disk,
        Err(why) => return skipped("three full disks", &why),
    };
    let small = |setup| {
        member(setup)
            .set("CLUSTER__SHARDS", 2)
            .set("JOURNAL__RESERVE_FREE_BYTES", RESERVE_BYTES)
            .set("JOURNAL__WRITE_BUFFER_BYTES", 4 << 20)
    };
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        let data_dir = disk.path().join(setup.address.port().to_string());
        small(setup).data_in(&data_dir)
    });
    let (address, mut http) = (cluster.address(3), cluster.client(3));
    erasure::plant(&mut http);
    client::store(&mut http, &client::open("a"));
    let subscribe = Request::new("PUT", "/v1/subscriptions/s")
        .header("Content-Type", "application/json")
        .body(r#"{"publication":"payments","start":"now"}"#);
    client::expect_success(&mut http, &subscribe);
    let later = Request::post(
        "/v1/aggregates/account/a/commands/CloseAccount?delay=1h",
        "{}",
    );
    let later = http.send(&later.key("later")).json();

    let filler = vec![0; usize::try_from(disk.free_bytes() - RESERVE_BYTES / 2).unwrap()];
    std::fs::write(disk.path().join("filler"), filler).unwrap();
    (1..=3).for_each(|node| cluster.wait_log(node, "disk space is below the reserve"));
    let deposit = client::deposit("a", 5).key("deposit");
    assert_eq!(http.send(&deposit).status, 507);

    Ran::asking(address, &["effects", "pause"]).ok();
    Ran::asking(address, &["subscriptions", "pause", "s"]).ok();
    client::store(&mut http, &erasure::erase_request("account/ada"));
    let schedule = format!("/v1/scheduled/{}", later["schedule_id"].as_str().unwrap());
    client::expect_success(&mut http, &Request::new("DELETE", &schedule));
    for _ in 0..3 {
        let id = cluster.start_newcomer(directory.path(), small);
        cluster.admit(id);
    }
    for id in ["1", "2"] {
        finish(&cluster, cli(&cluster, 3, &["leave", "--id", id]));
    }
    wait::until("commands are stored again", CHANGE, || {
        (http.send(&deposit).status == 200).then_some(())
    });
}
