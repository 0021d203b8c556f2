//! Streams of events at nodes that hear of commits later than clients do.

use std::fs;

use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::node::NodeSetup;
use harness::sse::Stream;
use harness::tools::copy_directory;
use harness::{client, ports, temp_dir, wait};

#[test]
fn a_stream_from_now_on_shows_nothing_that_was_acknowledged_before_at_any_node() {
    let directory = temp_dir();
    let cluster = Cluster::started(directory.path());
    let (id, _) = &cluster.open_accounts(1)[0];
    for round in 0..18 {
        let (writer, reader) = (round % 3 + 1, round / 3 % 3 + 1);
        let deposit = |when| client::deposit(id, 1).key(&format!("{when}-{round}"));
        cluster.store_at(writer, &deposit("before"));
        let mut stream = Stream::open(cluster.address(reader), "/v1/events?after=now", None);
        let after = cluster.store_at(writer, &deposit("after"));
        assert_eq!(stream.event()["position"], after.json()["position"]);
    }
}

/// Node 3 can connect to the others, but no leader can connect to it, as behind a firewall.
#[test]
fn a_node_that_nobody_finds_fetches_the_events_itself() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), NodeSetup::production_timers);
    let (id, _) = &cluster.open_accounts(1)[0];
    cluster.kill(3);
    cluster.store_at(1, &client::deposit(id, 1).key("before"));
    cluster.setups[2].cluster_address = ports::free_address();
    cluster.start(3);
    cluster.store_at(3, &client::deposit(id, 1).key("first"));
    let mut stream = cluster.stream(3, "/v1/events?after=now");
    for round in 0..3 {
        let stored = cluster.store_at(3, &client::deposit(id, 1).key(&round.to_string()));
        let position = stored.json()["position"].clone();
        assert_eq!(stream.event()["position"], position);
        let position = position.as_str().expect("a position");
        let row = Request::get(&format!("/v1/views/accounts/{id}?after={position}&wait=2s"));
        client::expect_success(&mut cluster.client(3), &row);
    }
    wait::until("the operator is told what to change", SOON, || {
        let view = cluster.send(1, &Request::get("/v1/cluster")).json();
        let reason = view["members"][2]["reason"].as_str()?.to_owned();
        reason.contains("[[cluster.peers]] here").then_some(())
    });
}

/// Repeats a HEAD request until its status is not 503, and returns that status.
fn settled_status(cluster: &Cluster, node: u64, target: &str) -> u16 {
    wait::until("an answer other than 503", SOON, || {
        let status = cluster.send(node, &Request::new("HEAD", target)).status;
        (status != 503).then_some(status)
    })
}

#[test]
fn every_node_accepts_positions_of_this_history_and_refuses_those_of_another() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), NodeSetup::production_timers);
    let (id, _) = &cluster.open_accounts(1)[0];
    let copy = |node: u64| directory.path().join(format!("copy-{node}"));
    for (node, setup) in (1..).zip(cluster.setups.clone()) {
        cluster.kill(node);
        copy_directory(&setup.data_dir, &copy(node));
    }
    // Stores events, and returns requests that resume after the last one: with a checksum, without,
    // and a fresh read.
    let go_on = |cluster: &Cluster, branch: &str, count: u64| {
        let mut stream = cluster.stream(1, "/v1/events");
        let mut position = String::new();
        for n in 0..count {
            let deposit = client::deposit(id, 1).key(&format!("{branch}-{n}"));
            position = client::store(&mut cluster.anywhere(), &deposit);
        }
        while stream.event()["position"] != position {}
        [
            format!("/v1/events?after={}", stream.last_id),
            format!("/v1/events?after={position}"),
            format!("{}?after={position}", client::account_target(id)),
        ]
    };
    let assert_all = |cluster: &Cluster, targets: &[String], status: u16| {
        // Node 3 first, while it may still lag.
        for node in [3, 2, 1] {
            for target in targets {
                let answered = settled_status(cluster, node, target);
                assert_eq!(answered, status, "node {node}: {target}");
            }
        }
    };

    // Node 3 misses the events, and is asked as soon as it listens.
    cluster.start_all();
    cluster.kill(3);
    let lost = go_on(&cluster, "lost", 5);
    cluster.start(3);
    assert_all(&cluster, &lost, 200);

    for (node, setup) in (1..).zip(cluster.setups.clone()) {
        cluster.kill(node);
        fs::remove_dir_all(&setup.data_dir).unwrap();
        fs::rename(copy(node), &setup.data_dir).unwrap();
    }
    // Without a leader, nobody knows whether the position exists.
    cluster.start(3);
    let alone = cluster.send_once(3, &Request::get(&lost[1]));
    assert_eq!(alone.status, 503, "{}", alone.text());
    cluster.start(1);
    cluster.start(2);
    assert_all(&cluster, &lost, 409);
    let kept = go_on(&cluster, "kept", 7);
    assert_all(&cluster, &kept, 200);
    assert_all(&cluster, &lost[..1], 409);
}

#[test]
fn a_lost_shard_outside_the_selection_does_not_disturb_a_stream() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        let setup = setup.set("CLUSTER__SHARDS", 3);
        setup.set("CLUSTER__REPLICATION_FACTOR", 1)
    });
    let accounts = cluster.open_accounts(16);
    // An account and its shard, whose only replica is on this node.
    let on = |node: u64| {
        let mut http = cluster.anywhere();
        let found = accounts.iter().find_map(|(id, position)| {
            let served = cluster.served_by(&mut http, id, position);
            (served.node == node).then(|| (id.clone(), served.shard))
        });
        found.expect("every node has an account")
    };
    let ((id, remote), (_, lost)) = (on(2), on(3));
    let target = format!("/v1/events?shards={remote}&after=now");
    assert_eq!(settled_status(&cluster, 1, &target), 200);
    let mut stream = Stream::open(cluster.address(1), &target, None);

    cluster.kill(3);
    for needs_it in [format!("/v1/events?shards={lost}"), "/v1/events".to_owned()] {
        wait::until("a stream of the lost shard is refused", SOON, || {
            (cluster.send(1, &Request::new("HEAD", &needs_it)).status == 503).then_some(())
        });
    }
    let stored = cluster.store_at(1, &client::deposit(&id, 1).key("live"));
    assert_eq!(stream.event()["position"], stored.json()["position"]);
    let stored = cluster.store_at(1, &client::deposit(&id, 1).key("resumed"));
    let mut resumed = Stream::open(cluster.address(1), &target, Some(&stream.last_id));
    assert_eq!(resumed.event()["position"], stored.json()["position"]);
}
