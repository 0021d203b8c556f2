//! `POST /v1/commands`.

use harness::client;
use harness::http::Request;
use harness::wait;
use serde_json::{Value, json};

use super::{SOON, balance, bank, get};
use crate::cases::{Fixture, assert_problem};

fn item(id: &str, command: &str, amount_cents: i64) -> Value {
    let body = json!({"amount_cents": amount_cents});
    json!({"aggregate_type": "account", "aggregate_id": id, "command": command, "body": body})
}

fn with(mut item: Value, field: &str, value: impl Into<Value>) -> Value {
    item[field] = value.into();
    item
}

fn results(fixture: &Fixture, batch: &Value) -> Vec<Value> {
    let response = fixture.send(&Request::post("/v1/commands", batch.to_string()));
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()["results"].as_array().unwrap().clone()
}

fn column(results: &[Value], name: &str) -> Value {
    results.iter().map(|result| result[name].clone()).collect()
}

#[test]
fn each_item_gets_the_result_of_the_single_route_and_a_failure_skips_its_aggregate() {
    let fixture = bank();
    let open = with(
        item("c", "OpenAccount", 0),
        "body",
        json!({"owner": "o", "currency": "EUR"}),
    );
    let commands = [
        with(item("a", "Withdraw", 60), "idempotency_key", "k"),
        open,
        item("a", "Withdraw", 60),
        with(item("c", "Deposit", 5), "if_match", 1),
        item("a", "Deposit", 1),
        with(
            with(item("c", "Deposit", 5), "if_match", "\"2\""),
            "occurred_at",
            "2020-01-01T00:00:00Z",
        ),
        with(item("c", "Deposit", 5), "if_match", "2"),
        item("no such id", "Deposit", 1),
        with(item("d", "Deposit", 1), "aggregate_type", "acount"),
        item("e", "Deposti", 1),
        with(item("f", "Deposit", 1), "body", json!({"amount": 1})),
        with(item("g", "Deposit", 1), "occurred_at", "yesterday"),
        with(item("h", "Deposit", 1), "idempotency_key", "two words"),
    ];
    let all = results(&fixture, &json!({"commands": commands}));
    let statuses = json!([
        200, 201, 422, 200, 424, 200, 412, 400, 404, 404, 400, 400, 400
    ]);
    assert_eq!(column(&all, "status"), statuses);
    assert_eq!(all[2]["body"]["rejection"], "insufficient-funds");
    assert_eq!(all[4]["body"]["code"], "skipped");
    let single = Request::command("account", "a", "Withdraw", r#"{"amount_cents": 60}"#).key("k");
    assert_eq!(fixture.send(&single).json(), all[0]["body"]);
    assert_eq!([balance(&fixture, "a"), balance(&fixture, "c")], [40, 10]);
    let events = get(&fixture, "/v1/aggregates/account/c/events");
    assert_eq!(events[2]["occurredat"], "2020-01-01T00:00:00Z");
}

#[test]
fn a_queue_with_lasting_keys_can_be_sent_again_after_ordinary_keys_have_expired() {
    let mut fixture = Fixture::with(|setup| setup.set("JOURNAL__IDEMPOTENCY_RETENTION_S", 1));
    for id in ["a", "b", "c"] {
        client::expect_success(&mut fixture.node.client(), &client::open(id));
    }
    let keyed = |id, command, key: &str| with(item(id, command, 10), "idempotency_key", key);
    let commands = [
        keyed("a", "Deposit", "1"),
        keyed("b", "Withdraw", "2"),
        keyed("d", "Deposit", "3"),
    ];
    let lasting = json!({"keys": "lasting", "commands": commands});
    let ordinary = json!({"commands": [keyed("c", "Deposit", "4")]});
    let first = results(&fixture, &lasting);
    results(&fixture, &ordinary);
    assert_eq!(column(&first, "status"), json!([200, 422, 422]));
    assert_eq!(column(&first, "replayed"), json!([false, false, false]));

    // Both rejected commands would be accepted now.
    for request in [client::deposit("b", 50), client::open("d")] {
        client::expect_success(&mut fixture.node.client(), &request);
    }
    fixture.kill_and_restart();
    wait::until("an ordinary key expires", SOON, || {
        (results(&fixture, &ordinary)[0]["replayed"] == false).then_some(())
    });
    let again = results(&fixture, &lasting);
    assert_eq!(column(&again, "status"), json!([200, 422, 422]));
    assert_eq!(column(&again, "replayed"), json!([true, true, true]));
    assert_eq!(again[0]["body"], first[0]["body"]);
    assert_eq!(again[1]["body"]["balance_cents"], 0);
    let single = Request::command("account", "b", "Withdraw", r#"{"amount_cents":10}"#).key("2");
    assert_problem(&fixture.send(&single), 422, "command-rejected");
    let several = with(keyed("c", "Deposit", "5"), "if_match", r#""1", "3""#);
    let several = json!({"keys": "lasting", "commands": [several]});
    assert_eq!(results(&fixture, &several)[0]["status"], 400);
    let reused = json!({"keys": "lasting", "commands": [keyed("b", "Deposit", "2")]});
    assert_eq!(
        results(&fixture, &reused)[0]["body"]["code"],
        "idempotency-key-reused"
    );
    assert_eq!(["a", "b", "d"].map(|id| balance(&fixture, id)), [10, 50, 0]);
}

#[test]
fn a_batch_of_the_wrong_shape_is_refused_whole() {
    let fixture = bank();
    let deposit = item("a", "Deposit", 1);
    for (batch, pointer) in [
        (json!({"commands": vec![&deposit; 1001]}), "/commands"),
        (
            json!({"commands": [deposit, {"aggregate_type": "account"}]}),
            "/commands/1",
        ),
        (
            json!({"commands": [deposit, with(deposit.clone(), "key", "k")]}),
            "/commands/1",
        ),
        (json!({"commands": [deposit], "keys": "forever"}), ""),
        (json!({}), ""),
    ] {
        let response = fixture.send(&Request::post("/v1/commands", batch.to_string()));
        assert_problem(&response, 400, "malformed-body");
        assert_eq!(response.json()["pointer"], pointer, "{}", response.text());
    }
    let one = json!({"commands": [deposit]});
    let keyed = Request::post("/v1/commands", one.to_string()).key("k");
    assert_problem(&fixture.send(&keyed), 400, "invalid-header");
    assert_eq!(balance(&fixture, "a"), 100);
    assert!(results(&fixture, &json!({"commands": []})).is_empty());
    let marked = fixture.send(&Request::post(
        "/v1/commands",
        format!("\u{feff}{one:#}\r\n"),
    ));
    assert_eq!(marked.json()["results"][0]["status"], 200);
}
