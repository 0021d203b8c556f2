//! Pull consumers: leases, tokens, and their checkpoints.

use std::sync::Mutex;

use harness::client;
use harness::http::Request;
use serde_json::{Value, json};

use super::support::{amounts, assert_complete, is_caught_up, pulled};

fn events(batch: &Value) -> &[Value] {
    batch["events"].as_array().unwrap()
}

fn ack(batch: &Value) -> Value {
    json!({"ack_token": batch["ack_token"]})
}

#[test]
fn a_batch_comes_again_until_it_is_acknowledged() {
    let mut site = pulled();
    let empty = json!({"events": [], "ack_token": null});
    assert_eq!(site.act("pull?wait=50ms", json!({})), empty);
    site.deposit("a", 1..=3);
    site.wait_status(|status| status["lag"]["events"] == 3);
    let first = site.act("pull?wait=20s&lease=200ms&limit=2", json!({}));
    assert_eq!(amounts(events(&first))["a"], [1, 2]);
    let second = site.act("pull?wait=20s&limit=2", json!({}));
    assert_eq!(events(&second), events(&first));
    assert_eq!(
        site.act("pull", json!({})),
        empty,
        "3 must wait for 1 and 2"
    );
    assert_eq!(site.post("ack", ack(&first)).code(), "stale-ack-token");
    site.act("ack", ack(&second));
    assert_eq!(site.post("ack", ack(&second)).status, 409);

    let third = site.act("pull?wait=20s", json!({}));
    site.crash();
    assert_eq!(site.post("ack", ack(&third)).status, 409);
    let again = site.act("pull?wait=20s", json!({}));
    assert_eq!(amounts(events(&again))["a"], [3]);

    let mistaken = json!({"ack_token": again["ack_token"], "refused": ["a"]});
    assert_eq!(site.post("ack", mistaken).code(), "malformed-body");
    let refused = json!({"ack_token": again["ack_token"], "refused": [again["events"][0]["id"]]});
    site.act("ack", refused);
    site.deposit("a", [4]);
    let letter = site.letters().remove(0);
    site.resolve(&letter, "retry");
    let mut rest = Vec::new();
    while rest.len() < 2 {
        let batch = site.act("pull?wait=20s", json!({}));
        rest.extend_from_slice(events(&batch));
        site.act("ack", ack(&batch));
    }
    assert_eq!(amounts(&rest)["a"], [3, 4]);
    site.wait_status(|status| status["parked"] == 0 && is_caught_up(status));
}

#[test]
fn several_consumers_share_a_subscription() {
    let mut site = pulled();
    let accounts: Vec<String> = (0..12).map(|n| format!("a-{n}")).collect();
    let handled = Mutex::new(Vec::new());
    let clients = [(); 3].map(|()| site.node.client());
    std::thread::scope(|scope| {
        for mut http in clients {
            let handled = &handled;
            scope.spawn(move || {
                harness::wait::until("all events", super::support::SOON, || {
                    let pull = Request::post("/v1/subscriptions/s/pull?wait=200ms&limit=4", "");
                    let batch = client::expect_success(&mut http, &pull).json();
                    handled.lock().unwrap().extend_from_slice(events(&batch));
                    if !events(&batch).is_empty() {
                        let ack = Request::post("/v1/subscriptions/s/ack", ack(&batch).to_string());
                        client::expect_success(&mut http, &ack);
                    }
                    (handled.lock().unwrap().len() >= 120).then_some(())
                });
            });
        }
        for account in &accounts {
            site.deposit(account, 1..=10);
        }
    });
    let handled = handled.into_inner().unwrap();
    assert_eq!(handled.len(), 120);
    assert_complete(&mut site.http, &accounts, &handled);
}

/// Each acknowledgement appends a record to an internal stream, which rolls over after 1,000.
#[test]
fn a_checkpoint_survives_the_next_generation_of_the_store() {
    let mut site = pulled();
    site.deposit("a", 1..=1011);
    for _ in 0..1010 {
        let batch = site.act("pull?wait=20s&limit=1", json!({}));
        site.act("ack", ack(&batch));
    }
    site.crash();
    let batch = site.act("pull?wait=20s", json!({}));
    assert_eq!(amounts(events(&batch))["a"], [1011]);
    assert_eq!(batch["events"][0]["data"]["balance_cents"], 1011 * 1012 / 2);
}

#[test]
fn the_events_of_a_transaction_come_singly_and_without_its_header() {
    let mut site = pulled();
    let accounts = ["acme!a", "acme!b"].map(str::to_owned);
    for account in &accounts {
        site.deposit(account, []);
    }
    let commands = [("acme!a", 1), ("acme!b", 2), ("acme!a", 3)].map(|(id, cents)| {
        json!({
            "aggregate_type": "account", "aggregate_id": id,
            "command": "Deposit", "body": {"amount_cents": cents},
        })
    });
    let body = json!({"commands": commands}).to_string();
    let request = Request::post("/v1/transactions", body).key("t");
    client::expect_success(&mut site.http, &request);
    let mut pulled = Vec::new();
    while pulled.len() < 3 {
        let batch = site.act("pull?wait=20s", json!({}));
        pulled.extend_from_slice(events(&batch));
        site.act("ack", ack(&batch));
    }
    site.wait_status(is_caught_up);
    assert_complete(&mut site.http, &accounts, &pulled);
    assert_eq!((pulled.len(), site.letters().len()), (3, 0));
    for event in &pulled {
        assert_eq!(event["time"], pulled[0]["time"]);
        assert!(event["correlationid"].is_string(), "{event}");
        assert_eq!(event["correlationid"], pulled[0]["correlationid"]);
    }
}
