//! Every replica keeps snapshots: a new leader replays little, and so do past states.
//!
//! `scripts/test --test cluster a_million_events -- --ignored --nocapture` measures both on a long stream.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use harness::backup::Ran;
use harness::client;
use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::node::{Node, NodeSetup, binary};
use harness::{measured, number_from_env, temp_dir, wait};
use serde_json::{Value, json};

const REPLAYED: &str = "phalanx_replayed_events_total";
const REFRESHED: &str = "phalanx_snapshot_refresh_events_total";
const INTERVAL: u64 = 8;
/// The widest gap between two past snapshots.
const MAX_GAP: u64 = 8 * INTERVAL;
/// Several rounds of the background refresh.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

fn one_shard(setup: NodeSetup) -> NodeSetup {
    setup
        .set("CLUSTER__SHARDS", 1)
        .set("PROJECTIONS__ENABLED", false)
}

fn count(node: &Node, metric: &str) -> u64 {
    node.metric(metric).unwrap_or_default() as u64
}

/// Waits until a node has snapshots for all but a stream's tail. The counter moves when snapshots are
/// queued, not saved, so it must also be stable for a while.
fn wait_warm(node: &Node, events: u64) {
    let mut last_change = (0, Instant::now());
    wait::until("the snapshots are refreshed", SOON, || {
        let folded = count(node, REFRESHED);
        if folded != last_change.0 {
            last_change = (folded, Instant::now());
        }
        (folded + 2 * INTERVAL >= events && last_change.1.elapsed() > QUIET_PERIOD).then_some(())
    });
}

/// The answer to a read, once there is a leader.
fn read(http: &mut Client, request: &Request) -> Value {
    client::expect_success(http, request).json()
}

fn past(id: &str, query: &str) -> Request {
    Request::get(&format!("{}?{query}", client::account_target(id)))
}

#[test]
fn a_new_leader_replays_only_the_tail_also_if_it_had_to_catch_up() {
    const EVENTS: u64 = 300;
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        one_shard(setup).set("ACTORS__SNAPSHOT_EVERY_EVENTS", INTERVAL)
    });
    let (id, position) = &cluster.open_accounts(1)[0];
    let mut http = cluster.anywhere();
    let leader = cluster.served_by(&mut http, id, position).node;
    let late = leader % 3 + 1;
    cluster.kill(late);
    for n in 2..EVENTS {
        client::store(&mut http, &client::deposit(id, 1).key(&n.to_string()));
    }
    cluster.start(late);
    cluster.wait_ready(late);
    wait_warm(cluster.node(late), EVENTS - 1);
    // A new leader waits for this event to be indexed, and so for the snapshots queued before it.
    client::store(&mut http, &client::deposit(id, 1).key("last"));
    let before = count(cluster.node(late), REPLAYED);
    let state = wait::until("the node that came late answers", SOON, || {
        cluster.transfer(0, late);
        let state = read(&mut http, &client::fresh_after(id, position));
        (state["served_by"]["node"] == late).then_some(state)
    });
    assert_eq!(state["state"]["balance_cents"], EVENTS - 1);
    let replayed = count(cluster.node(late), REPLAYED) - before;
    assert!(replayed < MAX_GAP, "{replayed} events were replayed");

    cluster.kill(late);
    let others = [leader, 6 - leader - late];
    let replayed = || -> u64 {
        others
            .iter()
            .map(|n| count(cluster.node(*n), REPLAYED))
            .sum()
    };
    let before = replayed();
    let state = read(&mut http, &client::fresh_after(id, position));
    assert_eq!(state["state"]["balance_cents"], EVENTS - 1);
    let state = read(&mut http, &past(id, "at_sequence=250"));
    assert_eq!(state["state"]["balance_cents"], 249);
    let replayed = replayed() - before;
    assert!(replayed < 2 * MAX_GAP, "{replayed} events were replayed");
}

/// An import leaves a directory without snapshots, as a restore does, and as 0.1.0 does on followers.
#[test]
fn a_directory_without_snapshots_becomes_warm_without_any_request() {
    const EVENTS: u64 = 3_000;
    let directory = temp_dir();
    let setup = one_shard(NodeSetup::new(directory.path()));
    let setup = setup.set("ACTORS__SNAPSHOT_EVERY_EVENTS", INTERVAL);
    let time = |n: u64| format!("2020-01-01T00:{:02}:{:02}Z", n / 60, n % 60);
    let line = |n: u64| {
        let (kind, data) = match n {
            1 => ("AccountOpened", json!({"owner": "ada", "currency": "EUR"})),
            _ => ("MoneyDeposited", json!({"amount_cents": 1})),
        };
        let source = "/v1/aggregates/account/a-1";
        json!({"specversion": "1.0", "id": n.to_string(), "source": source, "type": kind, "time": time(n), "data": data})
            .to_string()
    };
    let file = directory.path().join("events.ndjson");
    let lines: Vec<String> = (1..=EVENTS).map(line).collect();
    fs::write(&file, lines.join("\n")).expect("the file can be written");
    Ran::of(setup.subcommand(&["import", file.to_str().expect("a path")])).ok();

    let mut node = setup.start();
    wait::until("the snapshots are built", SOON, || {
        (count(&node, REFRESHED) == EVENTS).then_some(())
    });
    node.stop();
    let node = setup.start();
    let mut http = node.client();
    for n in [1, 1_500, 2_990, EVENTS] {
        for query in [format!("at_sequence={n}"), format!("as_of={}", time(n))] {
            let before = count(&node, REPLAYED);
            let state = read(&mut http, &past("a-1", &query));
            assert_eq!(state["state"]["balance_cents"], n - 1, "{query}");
            let replayed = count(&node, REPLAYED) - before;
            assert!(replayed < MAX_GAP, "{query}: {replayed} events");
            assert!(replayed > 0 || n > 1, "replays are counted");
        }
    }
    assert!(count(&node, REFRESHED) < MAX_GAP, "a restart folds little");
}

#[test]
#[ignore = "a measurement, for an optimised build"]
fn a_million_events_answer_soon_after_a_failover() {
    let wanted = number_from_env("PHALANX_LONG_STREAM", 1_000_000);
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        one_shard(setup.production_timers()).set("HTTP__REQUEST_TIMEOUT_MS", 30_000)
    });
    // The first id of the load generator.
    let id = "long-00000000";
    let mut http = Client::anywhere(&cluster.addresses()).patient_for(SOON);
    let position = client::store(&mut http, &client::open(id));
    let fresh = client::fresh_after(id, &position);
    let newest = read(&mut http, &fresh);
    let url = format!("http://{}", cluster.address(leader_of(&newest)));
    let began = Instant::now();
    let (events, leader, position) = loop {
        let mut bench = Command::new(binary());
        bench.args(["bench", &url, "--aggregates", "1", "--prefix", "long-"]);
        bench.args(["--skip-setup", "--withdrawals", "0", "--clients", "200"]);
        bench.args([
            "--warmup",
            "0",
            "--duration",
            "2s",
            "--allow-status",
            "503,504",
        ]);
        Ran::of(bench).ok();
        let key = began.elapsed().as_micros().to_string();
        let position = client::store(&mut http, &client::deposit(id, 1).key(&key));
        let state = read(&mut http, &client::fresh_after(id, &position));
        let events = state["sequence_number"].as_u64().expect("a number");
        assert!(events > 100, "the load goes to {id}");
        if events >= wanted {
            break (events, leader_of(&state), position);
        }
    };
    measured(
        "long stream",
        format!("{events} events written in {:.1?}", began.elapsed()),
    );

    cluster.kill(leader);
    let killed = Instant::now();
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let successor = wait::until("another node leads", SOON, || {
        let serves = |node: &u64| {
            cluster
                .shards(*node)
                .is_some_and(|s| s[0]["serving"] == true)
        };
        others.into_iter().find(serves)
    });
    let election = killed.elapsed();
    let mut http = Client::new(cluster.address(successor)).patient_for(SOON);
    let mut timed = |request: &Request| -> (Duration, Value) {
        let asked = Instant::now();
        let state = read(&mut http, request);
        (asked.elapsed(), state)
    };
    let (first, state) = timed(&client::fresh_after(id, &position));
    assert!(state["sequence_number"].as_u64() >= Some(events));
    measured(
        "first answer after a failover",
        format!("{first:.1?} after an election of {election:.1?}"),
    );
    for (what, at) in [
        ("near the end", events - 1_000),
        ("in the middle", events / 2),
    ] {
        let (took, state) = timed(&past(id, &format!("at_sequence={at}")));
        assert_eq!(state["sequence_number"], at);
        measured(&format!("past state {what}"), format!("{took:.1?}"));
    }
    let replayed = count(cluster.node(successor), REPLAYED);
    measured("events replayed for these answers", replayed);
}

fn leader_of(state: &Value) -> u64 {
    state["served_by"]["node"].as_u64().expect("a node")
}
