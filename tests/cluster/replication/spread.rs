//! Where leaders are, and on how many disks a command is.

use std::collections::BTreeMap;
use std::time::Duration;

use harness::client;
use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::node::NodeSetup;
use harness::{ports, temp_dir, wait};

#[test]
fn leaders_are_spread_and_commands_are_on_every_disk() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), NodeSetup::production_timers);
    let mut accounts = cluster.open_accounts(32);
    // A node that comes late gets its share in a while.
    wait::until("leaders are spread", SOON, || {
        let leaders = cluster.leaders(&accounts);
        assert_eq!(leaders.len(), 4, "every shard is served: {leaders:?}");
        let mut led = BTreeMap::from([(1, 0), (2, 0), (3, 0)]);
        for node in leaders.values() {
            *led.entry(*node).or_insert(0) += 1;
        }
        let spread = led.values().all(|count| (1..=2).contains(count));
        spread.then_some(())
    });

    // Kill each node in turn. The other two must have everything, which also shows that restarted
    // nodes catch up.
    for victim in 1..=3 {
        cluster.kill(victim);
        let mut http = cluster.anywhere();
        for (number, (id, position)) in (1..).zip(&mut accounts) {
            let served = cluster.served_by(&mut http, id, position);
            assert_ne!(served.node, victim);
            let read = client::fresh_after(id, position);
            let state = client::expect_success(&mut http, &read).json();
            assert_eq!(state["sequence_number"].as_u64(), Some(victim), "{id}");
            let request = client::deposit(id, number).key(&format!("after-{victim}"));
            *position = client::store(&mut http, &request);
        }
        cluster.start(victim);
    }
    for node in 1..=3 {
        let log = cluster.node(node).log();
        assert!(!log.contains("ERROR"), "node {node}:\n{log}");
    }
}

/// As behind a firewall, or with a certificate that is good for a server only.
#[test]
fn a_node_that_can_be_reached_and_reaches_nobody_is_given_nothing_to_lead() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), NodeSetup::production_timers);
    let accounts = cluster.open_accounts(16);
    cluster.kill(3);
    for other in &cluster.setups[..2] {
        cluster.setups[2].looks_for(other, ports::free_address());
    }
    cluster.start(3);
    wait::until("the operator is told", SOON, || {
        let view = cluster.send(1, &Request::get("/v1/cluster")).json();
        let reason = view["members"][2]["reason"].as_str()?.to_owned();
        reason.contains("cannot reach node 1, node 2").then_some(())
    });
    let transfer = Request::post("/v1/shards/0/transfer", r#"{"to":3}"#.to_owned());
    wait::until("a transfer is refused", SOON, || {
        let refusal = cluster.send_once(1, &transfer).text();
        refusal
            .contains("too few of the shard's voters")
            .then_some(())
    });
    let drain = Request::post("/v1/nodes/1/drain", String::new());
    wait::until("node 2 leads everything", SOON, || {
        cluster.send(1, &drain);
        let mut leaders = cluster.leaders(&accounts).into_values();
        leaders.all(|node| node == 2).then_some(())
    });
}

#[test]
fn a_lost_shard_leaves_nodes_ready_that_have_another() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        setup
            .production_timers()
            .set("CLUSTER__REPLICATION_FACTOR", 2)
            .set("CLUSTER__SHARDS", 2)
    });
    let shards = cluster.send(1, &Request::get("/v1/shards")).json();
    let copies = |node: &u64| {
        let voters = |shard: usize| {
            shards["shards"][shard]["voters"]
                .as_array()
                .expect("a list")
        };
        (0..2)
            .filter(|shard| voters(*shard).contains(&(*node).into()))
            .count()
    };
    let mut nodes = [1, 2, 3];
    nodes.sort_by_key(copies);
    assert_eq!(nodes.each_ref().map(copies), [1, 1, 2], "{shards}");
    let [dead, apart, partner] = nodes;
    cluster.wait_log(apart, "the members of the cluster");
    // Otherwise the dead node would be reported as leader forever.
    cluster.drain(dead, dead);
    cluster.kill(dead);
    let ready = |node| cluster.send(node, &Request::get("/readyz?verbose"));
    wait::until("the lost shard stops counting", SOON, || {
        let answer = ready(partner);
        let counted = (0..2).filter(|shard| answer.text().contains(&format!("shard {shard}")));
        (answer.status == 200 && counted.count() == 1).then_some(())
    });
    // Outlasts the grace period in which a lost shard still counts as ready.
    cluster.node(apart).let_run(Duration::from_secs(2));
    cluster.wait_ready(apart);
    cluster.wait_ready(partner);
    // After this restart, no leader can tell `apart` who votes in the other shard.
    for node in [apart, partner] {
        cluster.kill(node);
    }
    cluster.start(partner);
    cluster.start(apart);
    cluster.wait_ready(apart);
}

#[test]
fn keys_end_by_the_clocks_of_those_that_live() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        setup
            .production_timers()
            .set("JOURNAL__IDEMPOTENCY_RETENTION_S", 1)
    });
    cluster.store_at(1, &client::open("a"));
    // The two that come back never learn what the third one's clock says.
    (1..=3).for_each(|node| cluster.kill(node));
    (1..=2).for_each(|node| cluster.start(node));
    wait::until("a key runs again", SOON, || {
        let reply = cluster
            .store_at(1, &client::deposit("a", 5).key("k"))
            .json();
        (reply["sequence_number"].as_u64()? > 2).then_some(())
    });
}
