//! Saga search, a saga's steps, and cluster activity.

use harness::cluster::Cluster;
use harness::http::Request;
use harness::{client, temp_dir, wait};
use serde_json::{Value, json};

use super::rejected::{park_transfer, shallow_bank};
use super::{SOON, bank, command, get, post};
use crate::cases::{Fixture, assert_problem};

fn transfer(id: &str, to: &str, query: &str) -> Request {
    let body = json!({"from": "a", "to": to, "amount_cents": 5});
    command("transfer", id, &format!("StartTransfer{query}"), &body).key(id)
}

fn settle(fixture: &Fixture, id: &str, to: &str) {
    let reply = fixture.send(&transfer(id, to, "?wait=9s")).json();
    assert_eq!(reply["settled"], true, "{reply}");
}

/// Selects the fields `names` from each item.
fn columns(items: &Value, names: &[&str]) -> Value {
    let row = |item: &Value| names.iter().map(|it| item[*it].clone()).collect::<Value>();
    items.as_array().unwrap().iter().map(row).collect()
}

/// The id and status of each saga, over all pages.
fn search(fixture: &Fixture, query: &str) -> Value {
    let (mut all, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = get(fixture, &format!("/v1/sagas?{query}&cursor={cursor}"));
        all.extend(page["sagas"].as_array().unwrap().iter().cloned());
        match page["next_cursor"].as_str() {
            Some(next) => cursor = next.to_owned(),
            None => return columns(&Value::from(all), &["aggregate_id", "status"]),
        }
    }
}

#[test]
fn the_steps_of_a_refunded_transfer_include_the_rejected_one() {
    let fixture = bank();
    settle(&fixture, "t", "nobody");
    let saga = get(&fixture, "/v1/aggregates/transfer/t/saga");
    assert_eq!(saga["status"], "rejected");
    assert_eq!(saga["complete"], true);
    let names = [
        "command",
        "target",
        "state",
        "rejection",
        "target_sequence_number",
        "reply_sequence_number",
    ];
    let expected = json!([
        ["Withdraw", "account/a", "done", null, 3, 2],
        [
            "Deposit",
            "account/nobody",
            "rejected",
            "account-not-open",
            null,
            3
        ],
        ["Deposit", "account/a", "done", null, 4, 4],
    ]);
    assert_eq!(columns(&saga["steps"], &names), expected);
    let refund = get(&fixture, "/v1/aggregates/transfer/t/saga?from_sequence=3");
    assert_eq!(
        columns(&refund["steps"], &["target"]),
        json!([["account/a"]])
    );
}

#[test]
fn an_event_that_began_no_saga_is_not_called_done() {
    let fixture = bank();
    let none = json!({"status": "none", "complete": true, "steps": []});
    for query in ["", "?from_sequence=2"] {
        let target = format!("/v1/aggregates/account/a/saga{query}");
        assert_eq!(get(&fixture, &target), none);
    }
    let ask = |path: &str| fixture.send(&Request::get(&format!("/v1/aggregates/account/{path}")));
    let beyond = ask("a/saga?from_sequence=3");
    assert_problem(&beyond, 404, "sequence-not-reached");
    assert_eq!(beyond.json()["current_sequence_number"], 2);
    for missing in ["other/saga", "other/saga?from_sequence=3"] {
        assert_problem(&ask(missing), 404, "aggregate-not-found");
    }
}

#[test]
fn sagas_are_found_by_status_type_and_time() {
    let fixture = bank();
    settle(&fixture, "paid", "b");
    settle(&fixture, "refunded", "nobody");
    post(&fixture, "/v1/effects/pause");
    fixture.send(&transfer("held", "b", ""));
    let all = json!([
        ["held", "running"],
        ["refunded", "rejected"],
        ["paid", "done"]
    ]);
    assert_eq!(search(&fixture, ""), all);
    assert_eq!(search(&fixture, "limit=1&aggregate_type=transfer"), all);
    assert_eq!(search(&fixture, "aggregate_type=account"), json!([]));
    let refunded = get(&fixture, "/v1/sagas?status=rejected")["sagas"].take();
    assert_eq!(
        columns(&refunded, &["aggregate_id", "last_event", "rejections"]),
        json!([["refunded", "TransferRefunded", ["account-not-open"]]])
    );
    let began = refunded[0]["time"].as_str().unwrap();
    assert_eq!(search(&fixture, &format!("until={began}")), json!([all[2]]));
    let later = json!([all[0], all[1]]);
    assert_eq!(search(&fixture, &format!("since={began}")), later);
    let unknown = fixture.send(&Request::get("/v1/sagas?status=refunded"));
    assert_problem(&unknown, 400, "invalid-query");
}

#[test]
fn a_parked_step_and_a_discarded_one_show() {
    let fixture = shallow_bank();
    let id = park_transfer(&fixture, "t");
    let states = || {
        let saga = get(&fixture, "/v1/aggregates/transfer/t/saga");
        columns(&saga["steps"], &["state"])
    };
    wait::until("the deposit is parked", SOON, || {
        (states() == json!([["done"], ["parked"]])).then_some(())
    });
    assert_eq!(search(&fixture, "status=parked"), json!([["t", "parked"]]));
    post(&fixture, &format!("/v1/effects/{id}/discard"));
    assert_eq!(states(), json!([["done"], ["discarded"]]));
    assert_eq!(search(&fixture, ""), json!([["t", "rejected"]]));
}

#[test]
fn every_member_finds_a_saga_and_counts_the_commands_of_all() {
    let directory = temp_dir();
    let mut cluster = Cluster::started(directory.path());
    let mut http = cluster.client(1);
    for account in 0..12 {
        http.send(&client::open(&format!("a-{account}")));
    }
    http.send(&transfer("t", "b", ""));
    for node in 1..=3 {
        let mut http = cluster.client(node);
        wait::until("the failed transfer is found", SOON, || {
            let page = http.get("/v1/sagas?status=rejected").json();
            (page["sagas"][0]["last_event"] == "TransferFailed").then_some(())
        });
        let activity = wait::until("all members answer", SOON, || {
            let activity = http.get("/v1/cluster/activity").json();
            (activity["missing"] == json!([])).then_some(activity)
        });
        let nodes = &activity["nodes"];
        assert_eq!(columns(nodes, &["node"]), json!([[1], [2], [3]]));
        let counts = nodes.as_array().unwrap().iter();
        let commands: u64 = counts.map(|it| it["commands"].as_u64().unwrap()).sum();
        assert!(commands >= 13, "{activity}");
        assert!(nodes[0]["requests"].as_u64().unwrap() >= 13, "{activity}");
    }
    cluster.kill(3);
    wait::until("the killed member is missing", SOON, || {
        (http.get("/v1/cluster/activity").json()["missing"] == json!([3])).then_some(())
    });
}
