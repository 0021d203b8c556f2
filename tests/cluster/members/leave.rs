//! A member leaves, alive or dead.

use std::time::{Duration, Instant};

use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::load::{Load, assert_unharmed, audit, summary};
use harness::sse::Stream;
use harness::{client, measured, temp_dir, wait};
use serde_json::json;

use crate::members::{
    CLIENTS, accounts, assert_spread, cli, finish, members, newcomer, shards, three,
};

/// How long to wait for a period without elections, which can be rare on a busy machine.
const CALM_WITHIN: Duration = Duration::from_secs(180);
/// Longer than a node with the harness's timers waits before it starts an election.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(4_500);
/// The interval of keepalive comments on an idle event stream.
const HEARTBEAT: Duration = Duration::from_secs(15);

fn join(cluster: &Cluster, at: u64, id: u64, address: std::net::SocketAddr) {
    let (id, address) = (id.to_string(), address.to_string());
    let arguments = ["join", "--id", &id, "--address", &address];
    finish(cluster, cli(cluster, at, &arguments));
}

fn leave(cluster: &Cluster, at: u64, id: u64) {
    let told = finish(
        cluster,
        cli(cluster, at, &["leave", "--id", &id.to_string()]),
    );
    let expected = format!("node {id} has left the cluster");
    assert!(told.contains(&expected), "{told}");
}

/// The terms of all shards as a node sees them.
fn terms(cluster: &Cluster, at: u64) -> Vec<u64> {
    let shards = shards(cluster, at).expect("the node answers");
    let term = |shard: &serde_json::Value| shard["term"].as_u64().expect("a number");
    shards.iter().map(term).collect()
}

/// A removed node that disturbed elections would raise a term in every timeout.
fn wait_no_election(cluster: &Cluster, at: u64) {
    wait::until("a timeout passes without an election", CALM_WITHIN, || {
        let before = terms(cluster, at);
        cluster.node(at).let_run(ELECTION_TIMEOUT);
        (before == terms(cluster, at)).then_some(())
    });
}

#[test]
fn a_member_leaves_under_load_its_copies_are_rebuilt_and_it_disturbs_nobody() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    let accounts = accounts(&cluster);
    let (id, address) = newcomer(&mut cluster, directory.path());
    join(&cluster, 1, id, address);
    assert_spread(&cluster, 1, &[1, 2, 3, 4], 3);
    cluster.wait_ready(id);
    // Nobody sends to the node that leaves: in the end it answers no more.
    let others = [2_u64, 3, 4].map(|node| cluster.address(node));
    let load = Load::start(CLIENTS, &others, &accounts);
    load.progress(50);
    // Asked at the very node that is to leave.
    let told = finish(
        &cluster,
        cli(&cluster, 1, &["leave", "--id", "1", "--no-wait"]),
    );
    assert!(told.contains("accepted"), "{told}");
    leave(&cluster, 2, 1);
    for node in 2..=4 {
        assert_spread(&cluster, node, &[2, 3, 4], 3);
        wait::until("every node knows the members", SOON, || {
            let left = members(&cluster, node);
            (left.len() == 3 && !left.contains_key(&1)).then_some(())
        });
    }
    cluster.wait_log(1, "was removed from the cluster");
    let why = wait::until("the node says what it is", SOON, || {
        let answer = cluster.send(1, &Request::get("/readyz?verbose")).text();
        answer
            .contains("was removed from the cluster")
            .then_some(answer)
    });
    assert!(why.contains("stop it"), "{why}");
    let deposits = load.stop_after(200);
    measured("leave under load", summary(&deposits));
    assert_unharmed(&deposits, 200);
    audit(Client::anywhere(&others), &deposits);
    wait_no_election(&cluster, 2);
    // A removed node's id cannot be reused.
    let body = json!({"id": 1, "address": "127.0.0.1:9"}).to_string();
    let mut second = Client::new(cluster.address(2));
    let again = second.send(&Request::post("/v1/nodes", body));
    assert_eq!(
        (again.status, &again.json()["rejection"]),
        (409, &json!("id-used"))
    );
    let gone = second.send(&Request::new("DELETE", "/v1/nodes/1"));
    assert_eq!(
        (gone.status, &gone.json()["standing"]),
        (200, &json!("removed"))
    );
}

#[test]
fn a_dead_node_is_replaced_by_a_new_one_that_joined_before() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    let accounts = accounts(&cluster);
    let living = [1_u64, 2].map(|node| cluster.address(node));
    let load = Load::start(CLIENTS, &living, &accounts);
    load.progress(50);
    cluster.kill(3);
    let (id, address) = newcomer(&mut cluster, directory.path());
    join(&cluster, 1, id, address);
    leave(&cluster, 2, 3);
    for node in [1, 2, 4] {
        assert_spread(&cluster, node, &[1, 2, 4], 3);
    }
    let deposits = load.stop_after(100);
    measured("replacement of a dead node", summary(&deposits));
    assert_unharmed(&deposits, 100);
    audit(Client::new(cluster.address(id)), &deposits);
    // The dead node restarts and learns of its removal.
    cluster.start(3);
    cluster.wait_log(3, "was removed from the cluster");
    wait_no_election(&cluster, 1);
    // With the replacement, the cluster survives another failure.
    cluster.wait_ready(id);
    cluster.kill(1);
    audit(
        Client::anywhere(&[cluster.address(2), cluster.address(4)]),
        &deposits,
    );
}

#[test]
fn a_dead_node_leaves_first_and_its_successor_joins_afterwards() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    let accounts = accounts(&cluster);
    let living = [1_u64, 2].map(|node| cluster.address(node));
    let load = Load::start(CLIENTS, &living, &accounts);
    load.progress(50);
    cluster.kill(3);
    leave(&cluster, 1, 3);
    assert_spread(&cluster, 1, &[1, 2], 2);
    let (id, address) = newcomer(&mut cluster, directory.path());
    join(&cluster, 2, id, address);
    assert_spread(&cluster, id, &[1, 2, 4], 3);
    let deposits = load.stop_after(100);
    measured("a successor of a dead node", summary(&deposits));
    assert_unharmed(&deposits, 100);
    audit(Client::new(cluster.address(id)), &deposits);
}

/// The membership shard has no leader until the returning member accepts a node that it has never heard of.
#[test]
fn a_member_that_missed_a_join_makes_a_majority_with_the_newcomer() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    let accounts = accounts(&cluster);
    cluster.kill(3);
    let (id, address) = newcomer(&mut cluster, directory.path());
    join(&cluster, 1, id, address);
    let all = shards(&cluster, 1).expect("the node answers");
    let shard = client::shard_of("_members", "cluster", all.len() as u64);
    let voters = &all[shard as usize]["voters"];
    let gone = voters[0].as_u64().expect("a number");
    assert_eq!(*voters, json!([gone, 3, id]), "or nothing is tried");
    cluster.kill(gone);
    cluster.start(3);
    for account in &accounts {
        cluster.store_at(3, &client::deposit(account, 1).key("back"));
    }
    leave(&cluster, 3, gone);
}

#[test]
fn the_clients_of_a_member_that_leaves_are_left_in_no_doubt() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    let accounts = accounts(&cluster);
    let (id, address) = newcomer(&mut cluster, directory.path());
    join(&cluster, 1, id, address);
    cluster.wait_ready(id);
    // Half of the deposits go to the leaving node, with one retry at node 1. Without an idempotency key, a
    // deposit is retried only if it was certainly not stored.
    let load = Load::start(32, &[id, 1].map(|node| cluster.address(node)), &accounts);
    load.goes_on();
    let mut stream = Stream::open(
        cluster.address(id),
        "/v1/events?after=now&aggregate_type=order",
        None,
    );
    leave(&cluster, 1, id);
    cluster.wait_log(id, "was removed from the cluster");
    let told = Instant::now();
    stream.drain(SOON);
    assert!(told.elapsed() < HEARTBEAT / 2, "{:?}", told.elapsed());
    load.goes_on();
    let deposits = load.stop();
    measured("the clients of a member that leaves", summary(&deposits));
    assert_unharmed(&deposits, 200);
    audit(Client::new(cluster.address(1)), &deposits);
    wait::until("it says why it serves no more", SOON, || {
        let answer = cluster
            .send_once(id, &client::deposit(&accounts[0], 1))
            .text();
        answer.contains("removed from the cluster").then_some(())
    });
    // The node must report its removal, not serve stale rows or blame the network.
    let reads = [
        "/v1/views/accounts?wait=0".to_owned(),
        "/v1/views/accounts?after=0:999999999&wait=5s".to_owned(),
        format!("/v1/views/accounts/{}?wait=0", accounts[0]),
        "/v1/views/accounts/changes".to_owned(),
        "/v1/events?after=now".to_owned(),
        format!("/v1/aggregates/account/{}/watch", accounts[0]),
    ];
    let reads = reads.iter().map(|target| Request::get(target));
    for request in reads.chain([client::deposit(&accounts[0], 1)]) {
        let answer = cluster.send_once(id, &request);
        let text = answer.text();
        assert!(text.contains("removed from the cluster"), "{text}");
        assert_eq!(answer.json()["code"], "not-ready", "{text}");
    }
}
