//! A panic in a background task fails the health checks, and ends the process with the task's name.

use std::path::Path;
use std::time::Duration;

use harness::backup::{file_url, transfer};
use harness::http::{Connection, Request};
use harness::node::{Node, NodeSetup};
use harness::{build, client, ports, wait};

const EXIT_PANICKED: i32 = 101;
const SOON: Duration = Duration::from_secs(60);

fn breaking(setup: NodeSetup, task: &str) -> NodeSetup {
    setup
        .variable("FAILPOINTS", &format!("task::{task}=panic(as told)"))
        .set("NODE__SHUTDOWN_GRACE_MS", 1000)
}

/// Describes the failure, unless the node exits and blames a panic in `task`.
fn missed_stop(node: &mut Node, task: &str) -> Option<String> {
    let code = node.wait_end(SOON).map(|status| status.code());
    let log = node.log();
    let is_named = log.contains(&format!("the background task `{task}` panicked"));
    (code != Some(Some(EXIT_PANICKED)) || !is_named).then(|| format!("{task}: {code:?}\n{log}"))
}

fn assert_each_stops_the_node(tasks: &[&str], setup: impl Fn(&Path) -> NodeSetup) {
    let missed = tasks.iter().filter_map(|task| {
        let directory = harness::temp_dir();
        missed_stop(&mut breaking(setup(directory.path()), task).spawn(), task)
    });
    let missed: Vec<String> = missed.collect();
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

#[test]
fn the_tasks_of_a_single_node_stop_it() {
    if build::lacks_failpoints("panics on a single node") {
        return;
    }
    let tasks = [
        "backup",
        "backup-gauges",
        "ballast",
        "clock",
        "clock-file",
        "cluster-role",
        "damage-watch",
        "effects",
        "expired-keys",
        "heartbeats",
        "http",
        "journal-stand-in",
        "journal-writer",
        "leader-report",
        "leadership",
        "metrics",
        "outbox",
        "passivation",
        "projector-supervisor",
        "projector-waker",
        "quorum-watch",
        "raft",
        "read-gate",
        "readiness",
        "scrub",
        "sequencer",
        "shard",
        "snapshots",
        "survey",
        "term-watch",
        "unique-values",
        "view-gauges",
        "view-placement",
        "view-replicas",
        "view-scrub",
        "view-writer",
        "vote-floor",
    ];
    assert_each_stops_the_node(&tasks, |directory| {
        NodeSetup::new(directory).set("BACKUP__URL", file_url(&directory.join("store")))
    });
}

#[test]
fn the_tasks_of_a_member_stop_it() {
    if build::lacks_failpoints("panics on a member") {
        return;
    }
    let tasks = [
        "bootstrap",
        "disk-space",
        "feed",
        "format-gate",
        "leader-balancer",
        "membership",
        "peer-lane",
        "peer-listener",
        "raft-bootstrap",
        "reclaim",
        "repair",
        "standby",
    ];
    let members = [1, 2, 3].map(|id| (id, ports::free_address()));
    assert_each_stops_the_node(&tasks, |directory| {
        NodeSetup::member(directory, 1, &members)
    });
}

#[test]
fn the_task_of_a_standby_stops_it() {
    if build::lacks_failpoints("panics on a standby") {
        return;
    }
    // A node that waits to join does not need the source's backup to start.
    let members = [1, 2].map(|id| (id, ports::free_address()));
    assert_each_stops_the_node(&["standby-follower"], |directory| {
        NodeSetup::member(directory, 1, &members)
            .set("CLUSTER__BOOTSTRAP", false)
            .set("STANDBY__FROM", file_url(&directory.join("store")))
    });
}

#[test]
fn the_tasks_of_a_source_stop_the_node() {
    const TEST: &str = "panics in the tasks of a source";
    if build::lacks_failpoints(TEST) || build::lacks_sink(TEST, "kafka") {
        return;
    }
    let broker = ports::free_address();
    let section = format!(
        "[sources.s]\nkind = \"kafka\"\nbrokers = [\"{broker}\"]\ntopic = \"t\"\ninbox = \"payments\"\n"
    );
    assert_each_stops_the_node(&["source", "source-settings"], |directory| {
        NodeSetup::new(directory).with_config(&section)
    });
}

#[test]
fn the_tasks_that_requests_start_stop_the_node() {
    if build::lacks_failpoints("panics in the tasks of requests") {
        return;
    }
    let subscribe =
        Request::new("PUT", "/v1/subscriptions/s").body(r#"{"publication":"payments"}"#);
    for (task, request) in [
        ("effect-delivery", transfer("t", "a", "b", 1)),
        ("subscription", subscribe),
        (
            "view-rebuild",
            Request::post("/v1/projections/accounts/rebuild", ""),
        ),
        ("watch", Request::get("/v1/aggregates/account/a/watch")),
    ] {
        let directory = harness::temp_dir();
        let mut node = breaking(NodeSetup::new(directory.path()), task).start();
        client::store(&mut node.client(), &client::open("a"));
        let mut connection = Connection::open(node.address).unwrap();
        connection.write(&request.to_bytes(node.address)).unwrap();
        assert_eq!(missed_stop(&mut node, task), None);
    }
}

#[test]
fn the_health_checks_fail_until_the_process_has_ended_and_a_restart_recovers() {
    if build::lacks_failpoints("health checks after a panic") {
        return;
    }
    let directory = harness::temp_dir();
    // A stopping node answers one more request on each open connection.
    let setup = NodeSetup::new(directory.path());
    let mut node = breaking(setup.clone(), "effect-delivery")
        .set("NODE__SHUTDOWN_GRACE_MS", 30_000)
        .set("HTTP__SHUTDOWN_LINGER_MS", 10_000)
        .start();
    for request in [
        client::open("a"),
        client::open("b"),
        client::deposit("a", 5),
    ] {
        client::store(&mut node.client(), &request);
    }
    let probes = ["/livez?verbose", "/readyz?verbose"].map(|path| {
        let mut connection = Connection::open(node.address).unwrap();
        assert_eq!(connection.send(&Request::get(path)).unwrap().status, 200);
        (path, connection)
    });
    client::store(&mut node.client(), &transfer("t", "a", "b", 2));
    wait::until("the panic is logged", SOON, || {
        (node.log().contains(r#""task":"effect-delivery""#)).then_some(())
    });
    for (path, mut connection) in probes {
        let response = connection.send(&Request::get(path)).unwrap();
        assert_eq!(response.status, 503, "{path}: {}", response.text());
        assert_eq!(
            response.json()["checks"][0]["reason"],
            "the background task `effect-delivery` panicked"
        );
    }
    assert_eq!(missed_stop(&mut node, "effect-delivery"), None);

    let node = setup.start();
    let mut http = node.client();
    wait::until("the transfer arrives", SOON, || {
        (harness::backup::balance(&mut http, "b") == 2).then_some(())
    });
}
