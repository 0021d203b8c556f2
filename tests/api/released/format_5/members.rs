//! The members of `members.js`, whose addresses are unique and hidden by `present`. They share a boundary.

use harness::client::{self, expect_success};
use harness::cluster::SOON;
use harness::http::{Client, Request};
use harness::wait;
use serde_json::{Value, json};

use crate::released::requests::{deploy, get, post};

const MODULE: &str = include_str!("members.js");
const IDS: [&str; 5] = ["ada", "twin", "bo", "cy", "dee"];

/// Gives a member the address `<name>@example.com`.
pub(super) fn set_email(id: &str, name: &str) -> Request {
    let body = json!({"email": format!("{name}@example.com")});
    client::command("member", id, "SetEmail", &body)
}

/// The names in the addresses that a member has had, oldest first.
pub(super) fn names(http: &mut Client, id: &str) -> Vec<String> {
    let events = get(http, &format!("/v1/aggregates/member/{id}/events"));
    let name = |event: &Value| Some(event["data"]["email"].as_str()?.replace("@example.com", ""));
    events.as_array().unwrap().iter().filter_map(name).collect()
}

/// The status of the unique addresses, once no pass is running.
pub(super) fn finished_pass(http: &mut Client) -> Value {
    wait::until("the pass has ended", SOON, || {
        let status = get(http, "/v1/modules/members")["unique"][0].clone();
        let has_ended = status["takes_values"] == true && status["unfinished_shards"] == json!([]);
        has_ended.then_some(status)
    })
}

/// Records a pass that finds a duplicate, new claims, a takeover, and a claim whose holder has lost the value.
pub(crate) fn record(http: &mut Client) {
    deploy(http, "members", MODULE);
    for (id, name) in [("ada", "ada"), ("twin", "Ada"), ("bo", "inherited")] {
        expect_success(http, &set_email(id, name));
    }
    let version_2 = MODULE.replace("VERSION = 1", "VERSION = 2");
    deploy(http, "members", &version_2);
    finished_pass(http);
    for (id, name) in [
        ("bo", "bo"),
        ("cy", "inherited"),
        ("dee", "abandoned"),
        ("dee", "dee"),
    ] {
        expect_success(http, &set_email(id, name));
    }
}

/// The histories by id, without the positions, which differ on a standby.
pub(crate) fn histories(http: &mut Client) -> Value {
    let mut histories = json!({});
    for id in IDS {
        histories[id] = get(http, &format!("/v1/aggregates/member/{id}/events"));
        for event in histories[id].as_array_mut().unwrap() {
            event.as_object_mut().unwrap().remove("position");
        }
    }
    histories
}

/// Asserts that `unique`, `present` and the boundary still apply. Changes the members.
pub(crate) fn assert_rules_hold(http: &mut Client) {
    let duplicates = finished_pass(http)["duplicates"].take();
    assert_eq!(duplicates[0]["ids"], json!(["ada", "twin"]), "{duplicates}");
    for (name, status, id) in [
        ("inherited", 200, json!("cy")),
        ("abandoned", 404, Value::Null),
        ("ada", 409, Value::Null),
    ] {
        let body = json!({"value": format!("{name}@example.com")}).to_string();
        let found = http.send(&Request::post("/v1/unique/member/email", body));
        assert_eq!(found.status, status, "{}", found.text());
        assert_eq!(found.json()["aggregate_id"], id);
    }
    for name in ["ADA", "bo", "inherited", "dee"] {
        let reply = http.send(&set_email("rival", name)).json();
        assert_eq!(reply["rejection"], "value-taken", "{name}: {reply}");
    }
    expect_success(http, &set_email("rival", "abandoned"));
    // The claim lists both duplicates, so the value is free only when both have lost it.
    expect_success(http, &set_email("ada", "lovelace"));
    let reply = http.send(&set_email("rival", "ada")).json();
    assert_eq!(reply["rejection"], "value-taken", "{reply}");
    expect_success(http, &set_email("twin", "twin"));
    expect_success(http, &set_email("rival", "ada"));

    let read = client::get(http, "/v1/aggregates/member/bo");
    assert_eq!(read["state"], json!({"domain": "example.com"}), "{read}");

    post(http, "/v1/transactions/Swap", &json!({"ids": ["bo", "cy"]}));
    assert_eq!(names(http, "cy"), ["inherited", "bo"]);
}
