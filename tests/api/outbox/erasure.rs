//! What subscriptions deliver, drop and forget when an aggregate is erased.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use harness::http::Request;
use harness::receiver::Receiver;
use harness::{client, wait};
use phalanx::domain::publications::{ErasureEvent, Erasures, Payments};
use phalanx::domain::{Account, AccountEvent, Customer, Order};
use phalanx::prelude::*;
use serde_json::{Value, json};

use super::support::{SOON, Site, amounts, is_caught_up, put, subscribe};

const DROPPED: &str = "phalanx_subscription_erased_total";
/// Stands for personal data in a receiver's answer.
const MARKER: &str = "Zq7xK2vW9pLm";

#[derive(Debug, PartialEq, Serialize, JsonSchema)]
enum OwnerEvent {
    Named { owner: String },
    Erased {},
}

/// Publishes an account's data and its erasure.
#[derive(Debug)]
struct Owners;

impl Publication for Owners {
    const NAME: &'static str = "owners";
    const VERSION: u16 = 1;
    const DESCRIPTION: &'static str = "The owner of each account.";

    type Event = OwnerEvent;

    fn mappings() -> Mappings<OwnerEvent> {
        Mappings::default()
            .on::<Account>(|event, _| match event {
                AccountEvent::AccountOpened { owner, .. } => Some(OwnerEvent::Named {
                    owner: owner.clone(),
                }),
                _ => None,
            })
            .on_erased::<Account>(|_| Some(OwnerEvent::Erased {}))
    }
}

/// A node whose subscription `s` to [`Owners`] is pulled.
struct Bank(TestNode);

impl Bank {
    fn start() -> Self {
        let builder = Node::builder().aggregate::<Account>();
        let bank = Self(TestNode::start(builder.publication::<Owners>()));
        let create = bank.0.request("PUT", "/v1/subscriptions/s");
        let created = create.json(json!({"publication": "owners"})).send();
        assert_eq!(created.status, 201);
        bank
    }

    fn post(&self, action: &str, body: Value) -> Value {
        let path = format!("/v1/subscriptions/s/{action}");
        let response = self.0.request("POST", &path).json(body).send();
        assert_eq!(response.status, 200, "{action}");
        response.json()
    }

    fn open(&self, id: &str, owner: &str) {
        let body = json!({"owner": owner, "currency": "EUR"});
        let reply = self.0.command("account", id, "OpenAccount", body).send();
        assert_eq!(reply.status, 201);
    }

    fn erase(&self, id: &str) {
        let reply = self.0.command("account", id, "CloseAccount", "{}").send();
        assert_eq!(reply.status, 200);
        assert_eq!(self.0.erase("account", id).send().status, 200);
        // The reply leaves at the commit, a moment before the leader applies it.
        let status = format!("/v1/aggregates/account/{id}/erasure");
        wait::until("the erasure is applied", SOON, || {
            (self.0.get(&status).send().status == 200).then_some(())
        });
    }

    /// Leases a batch that has events.
    fn pull(&self, lease: &str) -> Value {
        wait::until("a batch", SOON, || {
            let batch = self.post(&format!("pull?wait=1s&lease={lease}"), json!({}));
            batch["ack_token"].is_string().then_some(batch)
        })
    }

    fn refuse(&self, batch: &Value) {
        let refused = [&batch["events"][0]["id"]];
        let body = json!({"ack_token": batch["ack_token"], "refused": refused});
        self.post("ack", body);
    }

    fn letters(&self) -> Value {
        let listed = self.0.get("/v1/subscriptions/s/dead-letters").send();
        listed.json()["dead_letters"].take()
    }
}

fn types(batch: &Value) -> Vec<&str> {
    let events = batch["events"].as_array().unwrap().iter();
    events.map(|it| it["type"].as_str().unwrap()).collect()
}

/// Empties and closes an account, so that it can be erased.
fn close(site: &mut Site, id: &str, balance_cents: i64) {
    let withdrawal = json!({"amount_cents": balance_cents}).to_string();
    for (command, body) in [("Withdraw", withdrawal.as_str()), ("CloseAccount", "{}")] {
        let request = Request::command("account", id, command, body).key(command);
        client::expect_success(&mut site.http, &request);
    }
}

fn erase(site: &mut Site, id: &str) {
    let request = Request::new("POST", &format!("/v1/aggregates/account/{id}/erase"));
    client::expect_success(&mut site.http, &request);
    wait_state(site, id, "erased");
}

fn purge(site: &mut Site, id: &str) {
    let request = Request::new("POST", "/v1/erasures/purge");
    assert_eq!(site.http.send_until_answered(&request).status, 202);
    wait_state(site, id, "purged");
}

fn wait_state(site: &mut Site, id: &str, state: &str) {
    let status = Request::get(&format!("/v1/aggregates/account/{id}/erasure"));
    wait::until(state, SOON, || {
        (site.http.send(&status).json()["state"] == state).then_some(())
    });
}

fn holds_marker(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| holds_marker(&entry.path())),
        Err(_) => fs::read(path).is_ok_and(|it| String::from_utf8_lossy(&it).contains(MARKER)),
    }
}

#[test]
fn the_test_kit_maps_the_erasures_of_declared_types() {
    testkit::publishing::<Erasures>()
        .when::<Account>("a", AccountEvent::AccountClosed {})
        .then([])
        .when_erased::<Customer>("c")
        .then([ErasureEvent::Erased {
            aggregate_type: "customer".to_owned(),
            aggregate_id: "c".to_owned(),
        }])
        .when_erased::<Order>("o")
        .then([]);
    testkit::publishing::<Payments>()
        .when_erased::<Account>("a")
        .then([]);
}

#[test]
fn undelivered_messages_are_dropped_and_counted() {
    let mut site = Site::start(|_| String::new());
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
fn a_worker_that_has_not_read_the_tombstone_drops_them_too() {
    let bank = Bank::start();
    // One shard, and more than its window takes.
    let owner = "x".repeat(120_000);
    for number in 0..40 {
        bank.open(&format!("p!{number}"), &owner);
    }
    bank.erase("p!0");
    let mut events = Vec::new();
    while events.len() < 40 {
        let batch = bank.pull("60s");
        events.extend_from_slice(batch["events"].as_array().unwrap());
        bank.post("ack", json!({"ack_token": batch["ack_token"]}));
    }
    events.retain(|event| event["subject"] == "p!0");
    assert_eq!(types(&json!({"events": events})), ["Erased"]);
}

#[test]
fn the_erasure_waits_for_a_leased_message_which_is_not_parked() {
    let bank = Bank::start();
    bank.open("a", "ada");
    let leased = bank.pull("60s");
    bank.erase("a");
    assert_eq!(bank.post("pull?wait=300ms", json!({}))["events"], json!([]));
    bank.refuse(&leased);
    assert_eq!(bank.letters(), json!([]));
    assert_eq!(types(&bank.pull("60s")), ["Erased"]);
}

#[test]
fn an_expired_lease_does_not_bring_an_erased_message_back() {
    let bank = Bank::start();
    bank.open("a", "ada");
    assert_eq!(types(&bank.pull("1s")), ["Named"]);
    bank.erase("a");
    assert_eq!(types(&bank.pull("60s")), ["Erased"]);
}

#[test]
fn a_dead_letter_goes_unless_it_is_about_the_erasure() {
    let bank = Bank::start();
    bank.open("p!1", "ada");
    bank.refuse(&bank.pull("60s"));
    assert_eq!(bank.letters()[0]["event_type"], "Named");
    bank.erase("p!1");
    assert_eq!(bank.letters(), json!([]));

    let announcement = bank.pull("60s");
    assert_eq!(types(&announcement), ["Erased"]);
    bank.refuse(&announcement);
    // Another erasure in the shard makes the worker look at its dead letters again.
    bank.open("p!2", "grace");
    bank.erase("p!2");
    let letter = bank.letters()[0].take();
    assert_eq!(letter["event_type"], "Erased");
    let retry = format!("dead-letters/{}/retry", letter["id"].as_str().unwrap());
    bank.post(&retry, json!({}));
    wait::until("the retry", SOON, || {
        let batch = bank.pull("60s");
        bank.post("ack", json!({"ack_token": batch["ack_token"]}));
        let events = batch["events"].as_array().unwrap();
        events.contains(&announcement["events"][0]).then_some(())
    });
}

#[test]
fn the_purge_removes_a_receivers_answer_and_keeps_the_subscription() {
    let receiver = Receiver::start();
    receiver.answer(|event| match event["subject"] == "a" {
        true => "422 Unprocessable Content\r\n\r\nno such payer: Zq7xK2vW9pLm",
        false => "200 OK",
    });
    let mut site = Site::subscribed(receiver.address);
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
    let mut site = Site::subscribed(receiver.address);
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

/// Has the name of a sample.
#[derive(Debug)]
struct OwnErasures;

impl Publication for OwnErasures {
    const NAME: &'static str = "erasures";
    const VERSION: u16 = 7;
    const DESCRIPTION: &'static str = "The application's own.";

    type Event = OwnerEvent;

    fn mappings() -> Mappings<OwnerEvent> {
        Owners::mappings()
    }
}

#[test]
fn an_applications_publication_replaces_the_sample_of_its_name() {
    for builder in [
        Node::builder().samples().publication::<OwnErasures>(),
        Node::builder().publication::<OwnErasures>().samples(),
    ] {
        let node = TestNode::start(builder);
        let described = node.get("/v1/publications").send().json();
        let first = &described["publications"][0];
        assert_eq!(first["name"], "erasures");
        assert_eq!(first["description"], OwnErasures::DESCRIPTION);
    }
}

#[test]
fn an_erasure_is_announced_alike_before_and_after_the_purge() {
    let mut site = Site::start(|_| String::new());
    let create = put("s", &json!({"publication": "erasures"}));
    client::expect_success(&mut site.http, &create);
    site.deposit("a", [5]);
    close(&mut site, "a", 5);
    erase(&mut site, "a");
    let before = site.act("pull?wait=20s", json!({}));
    assert_eq!(types(&before), ["aggregate.erased"]);
    let data = json!({"aggregate_type": "account", "aggregate_id": "a"});
    assert_eq!(before["events"][0]["data"], data);

    purge(&mut site, "a");
    site.act("seek", json!({"to": "start"}));
    let after = site.act("pull?wait=20s", json!({}));
    assert_eq!(after["events"], before["events"]);
    assert_eq!(site.node.metric(DROPPED), Some(0.0));
}
