//! Binaries with edited event types share a data directory, backup or cluster. Each must read stored events correctly,
//! or refuse and say what to do.

mod builds;
mod only_copy;
mod too_old;

use std::time::Duration;

use harness::backup::{self, Ran};
use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::node::{Node, NodeSetup};
use harness::{client, temp_dir, wait};
use serde_json::{Value, json};

use self::builds::{built_as, command};

const EXIT_WITHIN: Duration = Duration::from_secs(60);
const WIDENED: &str = "`capacity` is stored as u32, but the code now declares i64";

fn opened() -> Value {
    json!({"Opened": {"title": "Rust", "body": "Ownership", "capacity": 30}})
}

fn history() -> Vec<Value> {
    vec![
        opened(),
        json!({"Followed": {"who": "ada"}}),
        json!({"Unfollowed": {"who": "ada"}}),
    ]
}

fn record(http: &mut Client, id: &str, events: &[Value]) {
    for event in events {
        let body = json!({ "event": event }).to_string();
        let request = Request::command("course", id, "Record", body);
        client::store(
            http,
            &request.key(&event.to_string().replace([' ', '"'], "")),
        );
    }
}

fn as_recorded(event: &Value) -> Value {
    json!({ event["type"].as_str().unwrap(): event["data"] })
}

fn events(http: &mut Client, id: &str) -> Vec<Value> {
    let answer = http.send(&Request::get(&format!("/v1/aggregates/course/{id}/events")));
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer
        .json()
        .as_array()
        .unwrap()
        .iter()
        .map(as_recorded)
        .collect()
}

fn exported(arguments: &[&str], build: &str) -> Vec<Value> {
    let lines = Ran::of(command(build, &[&["export"], arguments].concat())).ok();
    // Skip the test runner's own output.
    let lines = lines
        .lines()
        .filter_map(|line| Some(&line[line.find('{')?..]));
    lines
        .map(|line| as_recorded(&serde_json::from_str(line).unwrap()))
        .collect()
}

#[track_caller]
fn assert_refused(mut node: Node) {
    let status = node.wait_end(EXIT_WITHIN);
    let log = node.log();
    assert_eq!(status.and_then(|status| status.code()), Some(1), "{log}");
    let remedy = "struct OpenedV1 { title: String, body: String, capacity: u32 }";
    assert!(log.contains(WIDENED) && log.contains(remedy), "{log}");
}

/// A stopped node of the original build with [`history`] in the course `c`, and snapshots of it.
fn filled(setup: NodeSetup) -> NodeSetup {
    let setup = setup.set("ACTORS__SNAPSHOT_EVERY_EVENTS", 1);
    let mut node = built_as(&setup, "original").start();
    record(&mut node.client(), "c", &history());
    node.stop();
    setup
}

#[test]
fn harmless_edits_need_no_upcaster_and_a_rollback_refuses_only_what_is_new() {
    let directory = temp_dir();
    let setup = filled(NodeSetup::new(directory.path()));
    let data_dir = setup.data_dir.to_str().unwrap();
    let verify = ["verify", "--data-dir", data_dir];
    assert!(
        Ran::of(command("edited", &verify))
            .ok()
            .contains("3 events")
    );
    assert_eq!(exported(&["--data-dir", data_dir], "edited"), history());

    let mut node = built_as(&setup, "edited").start();
    let http = &mut node.client();
    assert_eq!(events(http, "c"), history());
    // The snapshot stores `title` and `body` in the opposite order.
    let state = json!({"title": "Rust", "body": "Ownership"});
    assert_eq!(backup::state(http, "course", "c"), Some(state.clone()));
    let mut with_room = opened();
    with_room["Opened"]["room"] = json!("B2");
    let new = [
        ("room", with_room),
        ("Muted", json!({"Muted": {"who": "ada"}})),
    ];
    record(http, "as-before", &history());
    for (id, event) in &new {
        record(http, id, std::slice::from_ref(event));
    }
    node.stop();
    Ran::of(command("edited", &verify)).ok();

    let mut node = built_as(&setup, "original").start();
    let http = &mut node.client();
    for id in ["c", "as-before"] {
        assert_eq!(events(http, id), history());
        assert_eq!(backup::state(http, "course", id), Some(state.clone()));
    }
    for (name, _) in &new {
        let refused = http.get(&format!("/v1/aggregates/course/{name}/events"));
        assert_eq!(
            refused.code(),
            "aggregate-quarantined",
            "{}",
            refused.text()
        );
        let says = |words: &str| refused.text().contains(words);
        assert!(
            says(&format!("`{name}`")) && says("a newer build"),
            "{}",
            refused.text()
        );
    }
    node.stop();

    let node = built_as(&setup, "edited").start();
    for (id, event) in new {
        assert_eq!(events(&mut node.client(), id), [event]);
    }
}

#[test]
fn a_changed_type_is_refused_until_it_has_an_upcaster() {
    let directory = temp_dir();
    let setup = filled(NodeSetup::new(directory.path()));
    let data_dir = setup.data_dir.to_str().unwrap();
    assert_refused(built_as(&setup, "widened").spawn());
    for offline in ["verify", "export"] {
        Ran::of(command("widened", &[offline, "--data-dir", data_dir])).fails(1, WIDENED);
    }

    let node = built_as(&setup, "upcast").start();
    assert_eq!(events(&mut node.client(), "c"), history());
}

#[test]
fn a_new_node_without_peers_or_backup_spends_no_position_on_its_shapes() {
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path()).set("CLUSTER__SHARDS", 1);
    let node = built_as(&setup, "original").start();
    let body = json!({"event": opened()}).to_string();
    let position = client::store(
        &mut node.client(),
        &Request::command("course", "d", "Record", body),
    );
    assert_eq!(position, "0:1");
}

#[test]
fn a_backup_carries_the_shapes_of_a_directory_that_had_none_before() {
    let directory = temp_dir();
    let url = backup::file_url(&directory.path().join("backup"));
    let setup = filled(NodeSetup::new(directory.path()));
    let mut node = built_as(&setup.clone().set("BACKUP__URL", &url), "edited").start();
    let muted = json!({"Muted": {"who": "ada"}});
    record(&mut node.client(), "c", std::slice::from_ref(&muted));
    backup::point(&mut node.client(), "all");
    node.stop();
    let all = [history(), vec![muted]].concat();
    assert_eq!(exported(&["--from", &url], "edited"), all);

    let restored = setup.data_in(&directory.path().join("restored"));
    let restored = restored.set("CLUSTER__SHARDS", 3);
    backup::restore(&built_as(&restored, "edited"), &url, &["--shards", "3"]).ok();
    assert_refused(built_as(&restored, "widened").spawn());
    let node = built_as(&restored, "edited").start();
    assert_eq!(events(&mut node.client(), "c"), all);
}

#[test]
fn a_rolling_deployment_of_harmless_edits_disturbs_no_member_and_a_bad_one_stops_at_the_first() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |it| built_as(&it, "original"));
    let mut http = cluster.anywhere();
    let mut courses = Vec::new();
    let mut add_courses = |http: &mut Client| {
        for _ in 0..8 {
            let id = format!("c-{}", courses.len());
            record(http, &id, &history());
            courses.push(id);
        }
    };
    add_courses(&mut http);
    wait::until("the shapes are recorded", SOON, || {
        let logs = (1..=3).map(|node| cluster.node(node).log());
        logs.collect::<String>()
            .contains("recorded this binary's event shapes")
            .then_some(())
    });

    // Without its `shapes` file, the node must learn the recorded shapes from the cluster.
    cluster.kill(3);
    std::fs::remove_file(cluster.setups[2].data_dir.join("shapes")).unwrap();
    assert_refused(built_as(&cluster.setups[2], "widened").spawn());

    for node in [3, 2] {
        let at = usize::try_from(node - 1).unwrap();
        drop(cluster.nodes[at].take());
        cluster.setups[at] = built_as(&cluster.setups[at], "edited");
        // Force a view rebuild from events that the `original` binary wrote.
        for file in ["views.sqlite", "views.sqlite-wal", "views.sqlite-shm"] {
            std::fs::remove_file(cluster.setups[at].data_dir.join(file)).ok();
        }
        cluster.start(node);
        cluster.wait_ready(node);
        add_courses(&mut http);
    }
    // The `edited` nodes now lead every shard, and the `original` node reads their events.
    cluster.drain(2, 1);
    add_courses(&mut http);
    let last = json!({"event": {"Followed": {"who": "grace"}}}).to_string();
    let position = client::store(
        &mut http,
        &Request::command("course", "z", "Record", last).key("z"),
    );
    for id in &courses {
        assert_eq!(events(&mut http, id), history(), "{id}");
    }
    for node in 1..=3 {
        let row = |who: &str| {
            let request = Request::get(&format!(
                "/v1/views/followers/{who}?after={position}&wait=9s"
            ));
            cluster.send(node, &request).json()["follows"].clone()
        };
        assert_eq!(row("grace"), 1, "node {node}");
        wait::until("ada no longer follows", SOON, || {
            (row("ada") == 0).then_some(())
        });
        let letters = cluster.send(
            node,
            &Request::get("/v1/projections/followers/dead-letters"),
        );
        assert!(
            letters.status == 200 && !letters.text().contains("course"),
            "{}",
            letters.text()
        );
    }
}
