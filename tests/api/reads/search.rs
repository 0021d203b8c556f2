//! `GET /v1/events/search`.

use harness::client;
use harness::http::Request;
use serde_json::{Value, json};

use crate::cases::{Fixture, assert_problem};

/// The events of all pages.
fn search(fixture: &Fixture, query: &str) -> Vec<Value> {
    let (mut all, mut cursor) = (Vec::new(), String::new());
    loop {
        let target = format!("/v1/events/search?{query}&cursor={cursor}");
        let answer = fixture.send(&Request::get(&target));
        assert_eq!(answer.status, 200, "{target}: {}", answer.text());
        let page = answer.json();
        assert_eq!(page["unreadable"], json!([]));
        all.extend(page["events"].as_array().unwrap().iter().cloned());
        match page["next_cursor"].as_str() {
            Some(next) => cursor = next.to_owned(),
            None => return all,
        }
    }
}

fn ids(fixture: &Fixture, query: &str) -> Vec<String> {
    let id = |event: &Value| event["id"].as_str().unwrap().to_owned();
    search(fixture, query).iter().map(id).collect()
}

#[test]
fn past_events_are_found_by_type_time_and_correlation_id() {
    let fixture = Fixture::new();
    let order = json!({"customer": "ada"}).to_string();
    for request in [
        client::open("a"),
        client::open("b"),
        client::deposit("a", 1).key("the+key"),
        Request::post("/v1/aggregates/order/o/commands/CreateOrder", order),
        client::deposit("b", 2),
    ] {
        client::expect_success(&mut fixture.node.client(), &request);
    }
    let all = ids(&fixture, "");
    let expected = "account/b/2 order/o/1 account/a/2 account/b/1 account/a/1";
    assert_eq!(all.join(" "), expected);
    assert_eq!(ids(&fixture, "limit=2"), all);
    assert_eq!(ids(&fixture, "aggregate_type=order"), ["order/o/1"]);
    assert_eq!(ids(&fixture, "event_type=AccountOpened"), all[3..]);
    let deposit = search(&fixture, "").swap_remove(2);
    let history = fixture.send(&Request::get("/v1/aggregates/account/a/events"));
    assert_eq!(deposit, history.json()[1]);
    let [time, correlation] = ["time", "correlationid"].map(|it| deposit[it].as_str().unwrap());
    let pasted = format!("correlation_id=%20{correlation}%20");
    assert_eq!(ids(&fixture, &pasted), ["account/a/2"]);
    assert_eq!(ids(&fixture, &format!("since={time}")), all[..3]);
    assert_eq!(ids(&fixture, &format!("until={time}")), all[3..]);
    for bad in [
        "aggregate_type=_claim",
        "aggregate_type=order&event_type=AccountOpened",
        "since=yesterday",
        "since=2030-01-02T00:00:00Z&until=2030-01-01T00:00:00Z",
        "limit=1001",
        "cursor=x",
    ] {
        let answer = fixture.send(&Request::get(&format!("/v1/events/search?{bad}")));
        assert_problem(&answer, 400, "invalid-query");
    }
}

#[test]
fn the_pages_of_a_long_log_have_each_event_once() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    client::expect_success(&mut http, &client::open("a"));
    let deposit = json!({
        "aggregate_type": "account", "aggregate_id": "a", "command": "Deposit", "body": {"amount_cents": 1},
    });
    let batch = json!({"commands": vec![deposit; 100]}).to_string();
    for _ in 0..4 {
        client::expect_success(&mut http, &Request::post("/v1/commands", batch.clone()));
    }
    let expected: Vec<String> = (1..=401).rev().map(|n| format!("account/a/{n}")).collect();
    for limit in [37, 128, 1000] {
        assert_eq!(ids(&fixture, &format!("limit={limit}")), expected);
    }
    assert_eq!(ids(&fixture, "event_type=AccountOpened"), ["account/a/1"]);
}

#[test]
fn a_search_near_a_position_leaves_out_other_shards_and_distant_events() {
    let fixture = Fixture::new();
    let http = &mut fixture.node.client();
    for id in ["acme!a", "acme!b", "c", "d", "e"] {
        client::expect_success(http, &client::open(id));
    }
    let position = |event: &Value| -> (u64, u64) {
        let (shard, number) = event["position"].as_str().unwrap().split_once(':').unwrap();
        (shard.parse().unwrap(), number.parse().unwrap())
    };
    let mut events = search(&fixture, "");
    let (shard, first) = position(events.last().unwrap());
    events.retain(|event| position(event).0 == shard);
    let near = |number: u64| search(&fixture, &format!("limit=1&near={shard}:{number}"));
    assert_eq!(near(first), events);
    assert_eq!(near(first + 1000), events);
    assert_eq!(near(first + 1001), events[..events.len() - 1]);
    for wrong in ["17", "9999:1"] {
        let answer = fixture.send(&Request::get(&format!("/v1/events/search?near={wrong}")));
        assert_eq!(answer.json()["parameter"], "near");
    }
}
