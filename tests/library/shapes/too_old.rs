//! Work that stalls on an event too new for the binary resumes automatically after the upgrade.

use std::path::Path;

use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::node::{Node, NodeSetup};
use harness::postgres::Postgres;
use harness::{client, skipped, temp_dir, wait};
use serde_json::{Value, json};

use super::builds::built_as;
use super::{events, record};

const NEWER: &str = "a newer build";
const LATEST: &str = "/v1/views/latest/follower";

fn followed(who: &str) -> Value {
    json!({"Followed": {"who": who}})
}

fn muted() -> Value {
    json!({"Muted": {"who": "ada"}})
}

/// Polls `target` until its JSON has `value` at `pointer`.
#[track_caller]
fn await_value(http: &mut Client, target: &str, pointer: &str, value: impl Into<Value>) {
    let (value, mut last) = (value.into(), Value::Null);
    let found = wait::poll(SOON, || {
        last = http.try_send(&Request::get(target)).ok()?.json();
        (last.pointer(pointer) == Some(&value)).then_some(())
    });
    assert!(found.is_some(), "{target}{pointer} is not {value}: {last}");
}

fn post(http: &mut Client, target: &str, body: String) -> Value {
    client::expect_success(http, &Request::post(target, body)).json()
}

fn start(setup: &NodeSetup, build: &str) -> (Node, Client) {
    let node = built_as(setup, build).start();
    let http = node.client();
    (node, http)
}

/// Stores the new `Muted` event, with old events before and after it.
fn store_around_a_new_event(http: &mut Client) {
    record(http, "other", &[followed("ada")]);
    record(http, "new", &[muted(), followed("bob")]);
    record(http, "other", &[followed("cy")]);
}

fn assert_views_are_right(http: &mut Client) {
    for view in ["latest", "followers"] {
        let status = format!("/v1/projections/{view}");
        await_value(http, &status, "/whole", true);
        await_value(http, &status, "/dead_letters", 0);
    }
    await_value(http, LATEST, "/who", "cy");
    await_value(http, "/v1/views/followers/bob", "/follows", 1);
}

#[test]
fn the_views_of_old_members_are_right_during_a_deployment_and_after_it() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |it| built_as(&it, "original"));
    let upgrade = |cluster: &mut Cluster, node: u64| {
        let at = usize::try_from(node - 1).unwrap();
        cluster.kill(node);
        cluster.setups[at] = built_as(&cluster.setups[at], "edited");
        cluster.start(node);
        cluster.wait_ready(node);
    };
    let old = &mut Client::new(cluster.address(3));
    record(old, "first", &[followed("first")]);
    await_value(old, LATEST, "/who", "first");
    upgrade(&mut cluster, 1);
    upgrade(&mut cluster, 2);
    cluster.drain(1, 3);
    store_around_a_new_event(&mut Client::new(cluster.address(1)));

    await_value(old, "/v1/projections/latest", "/state", "failing");
    await_value(old, "/v1/projections/followers", "/whole", false);
    let status = old.get("/v1/projections/latest");
    assert!(status.text().contains(NEWER), "{}", status.text());
    await_value(old, LATEST, "/who", "cy");
    await_value(old, "/v1/views/followers/bob", "/follows", 1);

    upgrade(&mut cluster, 3);
    assert_views_are_right(&mut Client::new(cluster.address(3)));
}

fn roll_back_and_forward(setup: &NodeSetup) {
    let without_views = setup.clone().set("PROJECTIONS__ENABLED", false);
    start(&without_views, "original").0.stop();
    let (mut node, mut http) = start(&without_views, "edited");
    store_around_a_new_event(&mut http);
    node.stop();
    // The second iteration checks that the state survives a restart.
    for _ in 0..2 {
        let (mut node, mut http) = start(setup, "original");
        await_value(&mut http, "/v1/projections/latest", "/state", "failing");
        await_value(&mut http, LATEST, "/who", "ada");
        await_value(&mut http, "/v1/views/latest", "/lag/events", 3);
        await_value(&mut http, "/v1/views/followers/cy", "/follows", 1);
        await_value(&mut http, "/v1/projections/followers", "/dead_letters", 1);
        let missing = http.send_once(&Request::get("/v1/views/followers/bob"));
        assert_eq!(missing.code(), "not-ready");
        node.stop();
    }
    let (_node, mut http) = start(setup, "edited");
    assert_views_are_right(&mut http);
}

#[test]
fn after_a_rollback_views_answer_what_they_can_and_then_catch_up() {
    let directory = temp_dir();
    roll_back_and_forward(&NodeSetup::new(directory.path()));
}

#[test]
fn views_in_postgres_catch_up_after_a_rollback_too() {
    let server = match Postgres::shared() {
        Ok(server) => server,
        Err(why) => return skipped("a rollback with PostgreSQL", &why),
    };
    let directory = temp_dir();
    let url = server.url(&server.database());
    roll_back_and_forward(&NodeSetup::new(directory.path()).set("PROJECTIONS__STORE", url));
}

/// On the `edited` variant, runs `before` and stores a new event in the course `new`. Then rolls back.
fn rolled_back(directory: &Path, before: impl FnOnce(&mut Client)) -> (NodeSetup, Node, Client) {
    let setup = NodeSetup::new(directory);
    start(&setup, "original").0.stop();
    let (mut node, mut http) = start(&setup, "edited");
    before(&mut http);
    record(&mut http, "new", &[muted()]);
    node.stop();
    let (node, http) = start(&setup, "original");
    (setup, node, http)
}

#[test]
fn effects_to_and_from_an_aggregate_with_a_new_event_resume() {
    let directory = temp_dir();
    let (setup, mut node, mut http) = rolled_back(directory.path(), |http| {
        post(http, "/v1/effects/pause", String::new());
        record(http, "new", &[followed("course:target")]);
    });
    record(&mut http, "source", &[followed("course:new")]);
    let later = "/v1/aggregates/course/new/commands/Record?delay=0";
    let body = json!({"event": followed("later")}).to_string();
    assert_eq!(http.send(&Request::post(later, body)).status, 202);
    post(&mut http, "/v1/effects/resume", String::new());
    await_value(&mut http, "/v1/effects", "/totals/parked", 3);
    let parked = http.get("/v1/effects?state=parked");
    let resuming = parked.text().matches("resumes by itself").count();
    assert_eq!(resuming, 3, "{}", parked.text());
    node.stop();

    let (_node, mut http) = start(&setup, "edited");
    let none = json!({"commands": 0, "timers": 0, "parked": 0, "rejected": 0});
    await_value(&mut http, "/v1/effects", "/totals", none);
    let new = events(&mut http, "new");
    let reply = json!({"Unfollowed": {"who": "course:target"}});
    for event in [followed("saga"), followed("later"), reply] {
        assert!(new.len() == 5 && new.contains(&event), "{new:?}");
    }
}

#[test]
fn a_subscription_goes_on_with_an_aggregate_that_has_a_new_event() {
    const SUBSCRIPTION: &str = "/v1/subscriptions/s";
    let directory = temp_dir();
    let (setup, mut node, mut http) = rolled_back(directory.path(), |http| {
        record(http, "new", &[muted(), followed("bob")]);
    });
    let subscribe = Request::new("PUT", SUBSCRIPTION)
        .header("Content-Type", "application/json")
        .body(json!({"publication": "follows", "start": "start"}).to_string());
    client::expect_success(&mut http, &subscribe);
    let letters = Request::get(&format!("{SUBSCRIPTION}/dead-letters"));
    wait::until("the aggregate is parked", SOON, || {
        http.send(&letters).text().contains(NEWER).then_some(())
    });
    node.stop();

    let (_node, mut http) = start(&setup, "edited");
    let pull = format!("{SUBSCRIPTION}/pull?wait=1s");
    wait::until("the event behind the new one arrives", SOON, || {
        let batch = post(&mut http, &pull, String::new());
        (batch["events"][0]["data"]["who"] == "bob").then_some(())
    });
}
