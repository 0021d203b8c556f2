//! What an application's publications deliver and drop when an aggregate is erased.

use harness::wait;
use phalanx::domain::publications::{ErasureEvent, Erasures, Payments};
use phalanx::domain::{Account, AccountEvent, Customer, Order};
use phalanx::prelude::*;
use serde_json::{Value, json};

use super::SOON;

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
        // The reply is sent on commit, just before the leader applies the erasure.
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
fn a_worker_that_has_not_read_the_tombstone_drops_them_too() {
    let bank = Bank::start();
    // Overfill one shard's read window, so that the worker does not reach the tombstone.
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
    // The shard is read in order, so `Erased` would precede this message unless it is held back.
    bank.open("b", "grace");
    assert_eq!(types(&bank.pull("60s")), ["Named"]);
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

/// A publication with the same name as a sample's.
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
