//! A fourth node joins three.

use std::net::SocketAddr;
use std::time::Duration;

use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::load::{Load, assert_unharmed, audit, summary};
use harness::node::NodeSetup;
use harness::{client, measured, ports, seeded, temp_dir, wait};
use rand::RngExt as _;
use serde_json::json;

use crate::members::{
    ACCOUNTS, CHANGE, CLIENTS, SHARDS, accounts, assert_spread, cli, finish, member, members,
    newcomer, newcomer_setup, shards, start_newcomer, three,
};

#[test]
fn a_fourth_node_joins_under_load_and_takes_its_share() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    let accounts = accounts(&cluster);
    let load = Load::start(CLIENTS, &cluster.addresses(), &accounts);
    let (id, address) = newcomer(&mut cluster, directory.path());
    cluster.wait_log(id, "is waiting to be added to the cluster");
    let why = cluster.send(id, &Request::get("/readyz?verbose"));
    assert_eq!(why.status, 503);
    assert!(
        why.text().contains("phalanx cluster join --id 4"),
        "{}",
        why.text()
    );
    load.progress(50);
    let (id_text, address_text) = (id.to_string(), address.to_string());
    let join = ["join", "--id", &id_text, "--address", &address_text];
    let told = finish(&cluster, cli(&cluster, 2, &join));
    assert!(told.contains("node 4 has joined the cluster"), "{told}");
    assert!(
        told.contains("node 4: joining") && told.contains("to be moved in the cluster"),
        "no progress: {told}"
    );
    for node in 1..=4 {
        assert_spread(&cluster, node, &[1, 2, 3, 4], 3);
        wait::until("every node knows the members", SOON, || {
            (members(&cluster, node).len() == 4).then_some(())
        });
    }
    cluster.wait_ready(id);
    load.progress(50);
    let deposits = load.stop_after(200);
    measured("join under load", summary(&deposits));
    assert_unharmed(&deposits, 200);
    // The new node serves like any other, also after a restart without anybody's help.
    audit(Client::new(cluster.address(id)), &deposits);
    cluster.kill(id);
    cluster.start(id);
    cluster.wait_ready(id);
    audit(Client::new(cluster.address(id)), &deposits);
    // Repeating the join changes nothing.
    let told = finish(&cluster, cli(&cluster, 1, &join));
    assert!(told.contains("node 4 has joined the cluster"), "{told}");
    assert_spread(&cluster, 1, &[1, 2, 3, 4], 3);
}

#[test]
fn leaders_that_die_in_the_midst_of_a_join_hold_it_up_and_lose_nothing() {
    let mut rng = seeded("kills in a join");
    let directory = temp_dir();
    let mut cluster =
        Cluster::started_with(directory.path(), |setup| member(setup).production_timers());
    let accounts = accounts(&cluster);
    let (id, setup) = newcomer_setup(&cluster, directory.path(), &[1, 2]);
    let address = setup.cluster_address;
    start_newcomer(&mut cluster, id, setup.production_timers());
    let everybody = cluster.addresses();
    let load = Load::start(CLIENTS, &everybody, &accounts);
    let (id_text, address_text) = (id.to_string(), address.to_string());
    let join = ["join", "--id", &id_text, "--address", &address_text];
    let asked = cli(&cluster, 1, &join);
    wait::until("the node is being added", SOON, || {
        members(&cluster, 2).contains_key(&id).then_some(())
    });
    let mut kills = 0;
    for victim in [1_u64, 2, 3] {
        wait::let_pass(Duration::from_millis(rng.random_range(0..400)));
        cluster.kill(victim);
        kills += 1;
        wait::let_pass(Duration::from_millis(rng.random_range(100..1500)));
        cluster.start(victim);
        cluster.wait_ready(victim);
        load.goes_on();
    }
    let told = finish(&cluster, asked);
    assert!(told.contains("node 4 has joined the cluster"), "{told}");
    for node in 1..=4 {
        assert_spread(&cluster, node, &[1, 2, 3, 4], 3);
    }
    let deposits = load.stop_after(200);
    measured(
        "join with kill -9",
        format!("{kills} kills, {}", summary(&deposits)),
    );
    let done = deposits.iter().filter(|deposit| deposit.outcome.is_ok());
    assert!(
        done.count() > 100,
        "too little happened: {}",
        deposits.len()
    );
    audit(cluster.anywhere(), &deposits);
}

#[test]
fn what_cannot_be_is_refused_with_the_reason() {
    let directory = temp_dir();
    let cluster = three(directory.path());
    let taken = cluster.setups[0].cluster_address.to_string();
    let mut http = Client::new(cluster.address(2));
    let mut ask = |method: &str, target: &str, body: serde_json::Value| {
        let request = Request::new(method, target);
        let request = if body.is_null() {
            request
        } else {
            Request::post(target, body.to_string())
        };
        http.send(&request)
    };
    let answer = ask(
        "POST",
        "/v1/nodes",
        json!({"id": 3, "address": "127.0.0.1:9"}),
    );
    assert_eq!(
        (answer.status, answer.code()),
        (409, "membership-refused".to_owned())
    );
    assert_eq!(answer.json()["rejection"], "id-taken");
    let answer = ask("POST", "/v1/nodes", json!({"id": 4, "address": taken}));
    assert_eq!(
        (answer.status, &answer.json()["rejection"]),
        (409, &json!("address-taken"))
    );
    for body in [
        json!({"id": 4}),
        json!({"id": 0, "address": "a:1"}),
        json!({"id": 4, "address": "nowhere"}),
        json!({"id": 4, "address": "a:1", "zone": "b"}),
    ] {
        let answer = ask("POST", "/v1/nodes", body);
        assert_eq!(
            (answer.status, answer.code()),
            (400, "malformed-body".to_owned())
        );
    }
    let answer = ask("DELETE", "/v1/nodes/9", serde_json::Value::Null);
    assert_eq!(
        (answer.status, answer.code()),
        (404, "unknown-node".to_owned())
    );
    let answer = ask("DELETE", "/v1/nodes/x", serde_json::Value::Null);
    assert_eq!(
        (answer.status, answer.code()),
        (404, "unknown-node".to_owned())
    );
    // Adding an existing member with its own address succeeds.
    let own = cluster.setups[2].cluster_address.to_string();
    let answer = ask("POST", "/v1/nodes", json!({"id": 3, "address": own}));
    assert_eq!(
        (answer.status, &answer.json()["standing"]),
        (200, &json!("member"))
    );
    // The membership is stored in an aggregate that clients cannot see.
    let types = http.get("/v1/types").text();
    assert!(!types.contains("_members"), "{types}");
    for target in [
        "/v1/aggregates/_members/cluster?at_sequence=1",
        "/v1/aggregates/_members/cluster/events",
        "/v1/types/_members",
    ] {
        let answer = http.get(target);
        assert_eq!(
            (answer.status, answer.code()),
            (404, "unknown-aggregate-type".to_owned())
        );
    }
    let target = "/v1/aggregates/_members/cluster/commands/RemoveNode";
    let answer = http.send(&Request::post(target, json!({"id": 1}).to_string()));
    assert_eq!(
        (answer.status, answer.code()),
        (404, "unknown-aggregate-type".to_owned())
    );
    assert_eq!(accounts(&cluster).len(), ACCOUNTS);
}

#[test]
fn a_cluster_of_one_says_what_it_needs_to_grow_and_then_grows() {
    let directory = temp_dir();
    let (first, second) = (ports::free_address(), ports::free_address());
    let setup = |id, members: &[(u64, SocketAddr)]| {
        NodeSetup::member(directory.path(), id, members).set("CLUSTER__SHARDS", SHARDS)
    };
    let both = [(1, first), (2, second)];
    let mut cluster = Cluster {
        setups: vec![
            setup(1, &[(1, first)]),
            setup(2, &both).set("CLUSTER__BOOTSTRAP", false),
        ],
        nodes: vec![None, None],
    };
    cluster.start(1);
    cluster.wait_ready(1);
    let accounts = accounts(&cluster);
    cluster.start(2);
    cluster.wait_log(2, "is waiting to be added to the cluster");

    let address = second.to_string();
    let join = ["join", "--id", "2", "--address", &address];
    let mut asked = cli(&cluster, 1, &join);
    let ended = wait::until("the command ends", SOON, || {
        asked.try_wait().expect("a child can be waited for")
    });
    let output = asked.wait_with_output().expect("its output can be read");
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(!ended.success(), "{told}");
    let advice = "started without [[cluster.peers]] and does not listen for members; add the new \
                  node to [[cluster.peers]], restart this node, and try again";
    assert!(told.contains(advice), "{told}");
    let mut http = Client::new(cluster.address(1));
    let body = json!({"id": 2, "address": address}).to_string();
    let answer = http.send(&Request::post("/v1/nodes", body));
    assert_eq!(
        (answer.status, answer.code()),
        (409, "membership-refused".to_owned())
    );
    assert_eq!(answer.json()["rejection"], "cluster-of-one");
    let answer = http.send(&Request::new("DELETE", "/v1/nodes/2"));
    assert_eq!(
        (answer.status, answer.code()),
        (404, "unknown-node".to_owned())
    );

    // Follow the error's advice: name the peer and restart.
    cluster.kill(1);
    cluster.setups[0] = setup(1, &both);
    cluster.start(1);
    cluster.wait_ready(1);
    let told = finish(&cluster, cli(&cluster, 1, &join));
    assert!(told.contains("node 2 has joined the cluster"), "{told}");
    cluster.wait_ready(2);
    for node in [1, 2] {
        assert_spread(&cluster, node, &[1, 2], 2);
        for id in &accounts {
            let deposit = client::deposit(id, 5).key(&format!("at-{node}"));
            client::store(&mut Client::new(cluster.address(node)), &deposit);
        }
    }
}

/// Two new nodes are a majority of three, so they could bootstrap without the node that has the data.
#[test]
fn nodes_that_a_cluster_does_not_know_found_none_beside_it() {
    let directory = temp_dir();
    let all: Vec<(u64, SocketAddr)> = (1..=3).map(|id| (id, ports::free_address())).collect();
    let setup = |id, members: &[(u64, SocketAddr)]| {
        NodeSetup::member(directory.path(), id, members).set("CLUSTER__SHARDS", SHARDS)
    };
    let mut cluster = Cluster {
        setups: vec![setup(1, &all[..1]), setup(2, &all), setup(3, &all)],
        nodes: vec![None, None, None],
    };
    cluster.start(1);
    cluster.wait_ready(1);
    let accounts = accounts(&cluster);
    cluster.kill(1);
    cluster.setups[0] = setup(1, &all);
    cluster.start(1);
    cluster.wait_ready(1);
    for node in [2, 3] {
        cluster.start(node);
    }
    for node in [2, 3] {
        cluster.wait_log(node, "will not bootstrap a cluster");
        let why = cluster.send(node, &Request::get("/readyz?verbose"));
        let advice = format!("phalanx cluster join --id {node}");
        assert_eq!(why.status, 503);
        assert!(why.text().contains(&advice), "{}", why.text());
    }
    for id in &accounts {
        let deposit = client::deposit(id, 5).key("alone");
        client::store(&mut Client::new(cluster.address(1)), &deposit);
    }
    for (id, address) in &all[1..] {
        let (id, address) = (id.to_string(), address.to_string());
        let join = ["join", "--id", &id, "--address", &address];
        finish(&cluster, cli(&cluster, 1, &join));
    }
    for node in 1..=3 {
        cluster.wait_ready(node);
        assert_spread(&cluster, node, &[1, 2, 3], 3);
    }
    // The old data survives: retrying the deposit with its idempotency key adds no event.
    for id in &accounts {
        let deposit = client::deposit(id, 5).key("alone");
        client::store(&mut Client::new(cluster.address(3)), &deposit);
        let history = client::history(&mut Client::new(cluster.address(2)), id);
        assert_eq!(history.expect("a history").len(), 2);
    }
}

#[test]
fn one_founder_that_wants_a_single_copy_does_not_get_its_way() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| setup.set("CLUSTER__SHARDS", SHARDS));
    cluster.setups[2] = cluster.setups[2]
        .clone()
        .set("CLUSTER__REPLICATION_FACTOR", 1);
    cluster.start_all();
    assert_eq!(accounts(&cluster).len(), ACCOUNTS);
    for node in 1..=3 {
        assert_spread(&cluster, node, &[1, 2, 3], 3);
    }
    cluster.kill(1);
    cluster.start(1);
    cluster.wait_ready(1);
    // Node 3 runs the rebalancer now, which confirms a join only after a round without moves.
    let shard = client::shard_of("_members", "cluster", SHARDS as u64);
    cluster.transfer(shard as usize, 3);
    let (id, setup) = newcomer_setup(&cluster, directory.path(), &[1, 2]);
    let address = setup.cluster_address.to_string();
    start_newcomer(&mut cluster, id, setup.set("NODE__ROLES", r#"["gateway"]"#));
    let join = ["join", "--id", "4", "--address", &address];
    finish(&cluster, cli(&cluster, 1, &join));
    assert_spread(&cluster, 2, &[1, 2, 3], 3);
}

/// With two replicas of each shard in two zones, the node that is alone in its zone has one of every
/// shard.
#[test]
fn copies_of_a_shard_go_to_different_zones() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| setup.set("CLUSTER__REPLICATION_FACTOR", 2));
    for (setup, zone) in cluster.setups.iter_mut().zip(["east", "east", "west"]) {
        *setup = setup.clone().set("NODE__ZONE", zone);
    }
    cluster.start_all();
    let mut last = String::new();
    let spread = wait::poll(CHANGE, || {
        let shards = shards(&cluster, 1)?;
        last = format!("{shards:?}");
        let right = |shard: &serde_json::Value| {
            let voters = shard["voters"].as_array()?;
            Some(voters.len() == 2 && voters.contains(&json!(3)))
        };
        shards
            .iter()
            .all(|shard| right(shard) == Some(true))
            .then_some(())
    });
    assert!(spread.is_some(), "{last}");
}

#[test]
fn a_second_join_corrects_a_mistyped_address() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    let (id, setup) = super::newcomer_setup(&cluster, directory.path(), &[1]);
    let [wrong, right] =
        [harness::ports::free_address(), setup.cluster_address].map(|it| it.to_string());
    for address in [&wrong, &right] {
        let join = ["join", "--id", "4", "--address", address, "--no-wait"];
        finish(&cluster, cli(&cluster, 1, &join));
    }
    super::start_newcomer(&mut cluster, id, setup);
    cluster.admit(id);
    assert_spread(&cluster, 1, &[1, 2, 3, id], 3);
}
