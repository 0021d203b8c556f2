//! A leader whose wall clock is off by weeks does not use it for timers, erasures, purges or
//! timestamps.

use std::time::Duration;

use harness::client::{self, command};
use harness::clock::FakeClock;
use harness::cluster::{Cluster, SOON};
use harness::erasure::{erase_request, status_request};
use harness::http::{Client, Request};
use harness::node::{Node, NodeSetup};
use harness::{temp_dir, wait};
use jiff::Timestamp;
use serde_json::{Value, json};

const STEP_S: i64 = 40 * 86_400;
const DAY_MS: i64 = 86_400_000;

fn deploy(node: &Node) {
    let put = Request::new("PUT", "/v1/modules/script")
        .header("Content-Type", "text/javascript")
        .body(include_str!("../api/modules/js/script.js"));
    client::expect_success(&mut node.client(), &put);
}

fn set_off(http: &mut Client, id: &str, effect: &Value) {
    let run = command("script", id, "Run", &json!({"effects": [effect]}));
    client::store(http, &run.key(&rand::random::<u64>().to_string()));
}

fn timer(after_ms: i64) -> Value {
    json!({"timer": "t", "at": after_ms, "command": "Inspect"})
}

fn newest_event(http: &mut Client, id: &str) -> Value {
    client::get(
        http,
        &format!("/v1/aggregates/script/{id}/events?order=desc"),
    )[0]
    .clone()
}

/// Runs a scenario at a three-node cluster's leader, whose clock starts with this offset.
fn at_leader(offset_s: i64, scenario: impl FnOnce(&FakeClock, &Node)) {
    let Some(clock) = FakeClock::create("a leader's wrong clock") else {
        return;
    };
    clock.set(offset_s);
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| setup.set("CLUSTER__SHARDS", 1));
    cluster.setups[0] = clock.given_to(cluster.setups[0].clone());
    cluster.start_all();
    clock.clean_up_after(cluster.node(1));
    cluster.transfer(0, 1);
    deploy(cluster.node(1));
    scenario(&clock, cluster.node(1));
}

fn nothing_fires_early(clock: &FakeClock, node: &Node) {
    let http = &mut node.client();
    set_off(http, "timer", &timer(7 * DAY_MS));
    set_off(http, "cart", &json!({"eraseAt": 30 * DAY_MS}));
    clock.set(STEP_S);
    // A new timer makes the leader look for due ones before its next ping.
    set_off(http, "busy", &timer(DAY_MS));
    node.let_run(Duration::from_secs(2));
    for id in ["timer", "cart"] {
        assert_eq!(newest_event(http, id)["type"], "Ran", "{id}");
    }
    clock.wait_skew(node);
}

fn nothing_is_purged_early(clock: &FakeClock, node: &Node) {
    let http = &mut node.client();
    set_off(http, "erased", &timer(DAY_MS));
    client::store(http, &erase_request("script/erased"));
    clock.set(STEP_S);
    node.let_run(Duration::from_secs(4));
    let status = http.send(&status_request("script/erased")).json();
    assert_eq!(status, json!({"state": "erased", "waiting_for": ["purge"]}));
    clock.wait_skew(node);
}

fn a_short_timer_fires_at_the_true_time(node: &Node) {
    let http = &mut node.client();
    set_off(http, "dated", &timer(1000));
    wait::until("the timer fires", SOON, || {
        let event = newest_event(http, "dated");
        let time: Timestamp = event["time"].as_str()?.parse().ok()?;
        let error = time.duration_since(Timestamp::now());
        assert!(error.as_mins().abs() < 5, "{event}");
        event["data"]["now"].as_i64()
    });
}

#[test]
fn a_step_fires_no_timer_and_ends_no_retention() {
    at_leader(0, nothing_fires_early);
}

#[test]
fn a_step_purges_no_fresh_erasure() {
    at_leader(0, nothing_is_purged_early);
}

#[test]
fn events_get_the_majoritys_time_from_the_start_and_after_each_step() {
    at_leader(STEP_S, |clock, node| {
        for offset_s in [STEP_S, 0, -STEP_S] {
            clock.set(offset_s);
            a_short_timer_fires_at_the_true_time(node);
            clock.wait_skew(node);
        }
    });
}

#[test]
fn a_single_node_keeps_its_time_after_a_forward_step_and_says_so() {
    let Some(clock) = FakeClock::create("a single node's wrong clock") else {
        return;
    };
    let directory = temp_dir();
    let node = clock.given_to(NodeSetup::new(directory.path())).start();
    clock.clean_up_after(&node);
    deploy(&node);
    for scenario in [nothing_fires_early, nothing_is_purged_early] {
        clock.set(0);
        scenario(&clock, &node);
    }
    a_short_timer_fires_at_the_true_time(&node);
    assert!(node.log().contains("the system clock has jumped"));
}

#[test]
fn a_single_node_holds_a_step_in_either_direction_across_a_kill() {
    let Some(clock) = FakeClock::create("a restart with a wrong clock") else {
        return;
    };
    for offset_s in [STEP_S, -STEP_S] {
        clock.set(0);
        let directory = temp_dir();
        let setup = clock.given_to(NodeSetup::new(directory.path()));
        let mut node = setup.start();
        clock.clean_up_after(&node);
        deploy(&node);
        clock.set(offset_s);
        a_short_timer_fires_at_the_true_time(&node);
        node.let_run(Duration::from_secs(1));
        node.kill();
        let node = setup.start();
        clock.clean_up_after(&node);
        a_short_timer_fires_at_the_true_time(&node);
        clock.wait_skew(&node);
    }
}

#[test]
fn two_members_of_three_that_restart_do_not_believe_a_slow_clock() {
    let Some(clock) = FakeClock::create("a slow clock without a majority") else {
        return;
    };
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    cluster.setups[0] = clock.given_to(cluster.setups[0].clone());
    cluster.start_all();
    clock.clean_up_after(cluster.node(1));
    deploy(cluster.node(1));
    // For every member to record the time.
    cluster.node(1).let_run(Duration::from_secs(3));
    (1..=3).for_each(|node| cluster.kill(node));
    clock.set(-STEP_S);
    (1..=2).for_each(|node| cluster.start(node));
    cluster.wait_ready(1);
    clock.clean_up_after(cluster.node(1));
    a_short_timer_fires_at_the_true_time(cluster.node(1));
    clock.wait_skew(cluster.node(1));
}
