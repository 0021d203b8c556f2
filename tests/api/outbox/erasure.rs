//! What subscriptions deliver, drop and forget when an aggregate is erased.

use std::collections::BTreeMap;
use std::path::Path;

use harness::erasure::places;
use harness::http::Request;
use harness::receiver::Receiver;
use harness::{client, wait};
use serde_json::json;

use super::support::{Publisher, SOON, amounts, is_caught_up, put, subscribe};

const DROPPED: &str = "phalanx_subscription_erased_total";
/// Stands for personal data in a receiver's answer.
const MARKER: &str = "Zq7xK2vW9pLm";

/// Empties and closes an account, so that it can be erased.
fn close(site: &mut Publisher, id: &str, balance_cents: i64) {
    let withdrawal = json!({"amount_cents": balance_cents}).to_string();
    for (command, body) in [("Withdraw", withdrawal.as_str()), ("CloseAccount", "{}")] {
        let request = Request::command("account", id, command, body).key(command);
        client::expect_success(&mut site.http, &request);
    }
}

fn erase(site: &mut Publisher, id: &str) {
    let request = Request::new("POST", &format!("/v1/aggregates/account/{id}/erase"));
    client::expect_success(&mut site.http, &request);
    wait_state(site, id, "erased");
}

fn purge(site: &mut Publisher, id: &str) {
    let request = Request::new("POST", "/v1/erasures/purge");
    assert_eq!(site.http.send(&request).status, 202);
    wait_state(site, id, "purged");
}

fn wait_state(site: &mut Publisher, id: &str, state: &str) {
    let status = Request::get(&format!("/v1/aggregates/account/{id}/erasure"));
    wait::until(state, SOON, || {
        (site.http.send(&status).json()["state"] == state).then_some(())
    });
}

fn holds_marker(path: &Path) -> bool {
    !places(path, MARKER).is_empty()
}

#[test]
fn undelivered_messages_are_dropped_and_counted() {
    let mut site = Publisher::start(|_| String::new());
    subscribe(&mut site.http, "s", None);
    site.deposit("a", 1..=3);
    site.deposit("b", [7]);
    close(&mut site, "a", 6);
    site.wait_status(|status| status["lag"]["events"] == 4);
    erase(&mut site, "a");

    let batch = site.act("pull?wait=20s", json!({}));
    let pulled = amounts(batch["events"].as_array().unwrap());
    assert_eq!(pulled, BTreeMap::from([("b".to_owned(), vec![7])]));
    site.act("ack", json!({"ack_token": batch["ack_token"]}));
    site.wait_status(is_caught_up);
    assert_eq!(site.node.metric(DROPPED), Some(3.0));
}

#[test]
fn the_purge_removes_a_receivers_answer_and_keeps_the_subscription() {
    let receiver = Receiver::start();
    receiver.answer(|event| match event["subject"] == "a" {
        true => "422 Unprocessable Content\r\n\r\nno such payer: Zq7xK2vW9pLm",
        false => "200 OK",
    });
    let mut site = Publisher::subscribed(receiver.address);
    site.deposit("a", [5]);
    site.wait_status(|status| status["parked"] == 1);
    assert!(site.letters()[0]["reason"].to_string().contains(MARKER));
    let data = site.setup.data_dir.clone();
    wait::until("the dead letter is stored", SOON, || {
        holds_marker(&data).then_some(())
    });

    close(&mut site, "a", 5);
    erase(&mut site, "a");
    site.wait_status(|status| status["parked"] == 0 && status["last_error"].is_null());
    purge(&mut site, "a");
    assert!(!holds_marker(&data));
    assert!(!site.node.log().contains(MARKER));

    site.crash();
    site.deposit("b", [7]);
    assert_eq!(amounts(&receiver.wait_accepted(1))["b"], [7]);
    assert!(site.letters().is_empty());
}

#[test]
fn the_log_says_why_a_sink_fails_without_its_answer() {
    let receiver = Receiver::start();
    receiver.answer(|_| "500 Internal Server Error\r\n\r\nno such payer: Zq7xK2vW9pLm");
    let mut site = Publisher::subscribed(receiver.address);
    for number in 0..10 {
        site.deposit(&format!("a-{number}"), [1]);
    }
    site.wait_status(|status| status["last_error"].to_string().contains(MARKER));
    wait::until("the breaker's warning", SOON, || {
        let log = site.node.log();
        log.contains("the sink answered 500").then_some(())
    });
    assert!(!site.node.log().contains(MARKER));
}

#[test]
fn an_erasure_is_announced_alike_before_and_after_the_purge() {
    let mut site = Publisher::start(|_| String::new());
    let create = put("s", &json!({"publication": "erasures"}));
    client::expect_success(&mut site.http, &create);
    site.deposit("a", [5]);
    close(&mut site, "a", 5);
    erase(&mut site, "a");
    let before = site.act("pull?wait=20s", json!({}));
    assert_eq!(before["events"].as_array().unwrap().len(), 1);
    assert_eq!(before["events"][0]["type"], "aggregate.erased");
    let data = json!({"aggregate_type": "account", "aggregate_id": "a"});
    assert_eq!(before["events"][0]["data"], data);

    purge(&mut site, "a");
    site.act("seek", json!({"to": "start"}));
    let after = site.act("pull?wait=20s", json!({}));
    assert_eq!(after["events"], before["events"]);
    assert_eq!(site.node.metric(DROPPED), Some(0.0));
}
