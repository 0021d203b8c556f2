//! A standby delivers nothing until the switch, and then delivers the pending messages.

use std::ops::Range;

use harness::erasure::{erase_and_start_purge, places, wait_for_only};
use harness::http::Request;
use harness::receiver::Receiver;
use harness::standby::Site;
use harness::{client, wait};
use serde_json::{Value, json};

use super::support::{SOON, amount, is_caught_up, sorted_amounts, subscribe, wait_status, webhook};

const LETTERS: &str = "/v1/subscriptions/s/dead-letters";

/// A node that is not started yet, with the sink `hook`.
fn sending_to(receiver: &Receiver, shards: u64) -> Site {
    let site = Site::new(1, shards);
    let section = webhook(site.directory(), "hook", receiver.address);
    site.with(|setup| setup.with_config(&section))
}

/// Pays the amounts into ten accounts in turn.
fn pay(site: &Site, amounts: Range<i64>) {
    for amount in amounts {
        let id = format!("a-{}", amount % 10);
        site.ok(&client::open(&id));
        site.ok(&client::deposit(&id, amount));
    }
}

#[track_caller]
fn act(site: &Site, action: &str, body: Value) -> Value {
    let target = format!("/v1/subscriptions/s/{action}");
    site.ok(&Request::post(&target, body.to_string())).json()
}

#[test]
fn a_webhook_gets_only_what_is_owed_and_a_dead_letter_keeps_its_message() {
    let (old, new) = (Receiver::start(), Receiver::start());
    old.answer(|event| match amount(event) {
        7 => "422 Unprocessable Content",
        _ => "200 OK",
    });
    let source = sending_to(&old, 2).serving();
    subscribe(&mut source.http(), "s", Some("hook"));
    pay(&source, 1..11);
    let standby = sending_to(&new, 4).standby_of(&source).following();
    pay(&source, 11..21);
    old.wait_accepted(18);
    wait_status(&mut source.http(), "s", is_caught_up);
    old.answer(|_| "503 Service Unavailable");
    pay(&source, 21..27);
    standby.catch_up_with(&source);
    assert!(new.received().is_empty());

    standby.take_over_from(&source);
    pay(&standby, 27..31);
    new.wait_accepted(9);
    wait_status(&mut standby.http(), "s", is_caught_up);
    assert_eq!(
        sorted_amounts(&new.accepted()),
        [21, 22, 23, 24, 25, 26, 28, 29, 30]
    );
    let letters = standby.get(LETTERS)["dead_letters"].take();
    assert_eq!(letters.as_array().unwrap().len(), 1, "{letters}");
    let id = letters[0]["id"].as_str().unwrap();
    act(&standby, &format!("dead-letters/{id}/retry"), json!({}));
    let retried = new.wait_accepted(12).split_off(9);
    assert_eq!(Vec::from_iter(retried.iter().map(amount)), [7, 17, 27]);
    let refused = old.received().into_iter().find(|it| amount(&it.event) == 7);
    assert_eq!(retried[0]["id"], refused.unwrap().event["id"]);
}

#[test]
fn a_paused_consumer_that_is_behind_gets_each_event_once_across_two_switches() {
    let mut received: Vec<Value> = Vec::new();
    let mut pull_until = |site: &Site, count: usize| {
        wait::until("enough events are pulled", SOON, || {
            let batch = act(site, "pull?wait=100ms&limit=3", json!({}));
            let events = batch["events"].as_array().unwrap();
            if !events.is_empty() {
                act(site, "ack", json!({"ack_token": batch["ack_token"]}));
            }
            received.extend_from_slice(events);
            (received.len() >= count).then_some(())
        });
    };
    let mut source = Site::source(1);
    subscribe(&mut source.http(), "s", None);
    pay(&source, 1..41);
    for (shards, count) in [(2, 10), (4, 25)] {
        let standby = source.standby(shards);
        pull_until(&source, count);
        act(&source, "pause", json!({}));
        standby.take_over_from(&source);
        wait_status(&mut standby.http(), "s", |it| it["state"] == "paused");
        act(&standby, "resume", json!({}));
        source = standby;
    }
    pull_until(&source, 40);
    assert_eq!(sorted_amounts(&received), Vec::from_iter(1..41));
    wait_status(&mut source.http(), "s", is_caught_up);
}

#[test]
fn a_purge_removes_a_receivers_answer_from_every_shard_of_the_standby() {
    let receiver = Receiver::start();
    receiver.answer(|event| match amount(event) {
        1 => "422 Unprocessable Content\r\n\r\nno such payer: Zq7xK2vW9pLm",
        _ => "200 OK",
    });
    let source = sending_to(&receiver, 1).serving();
    subscribe(&mut source.http(), "s", Some("hook"));
    pay(&source, 1..3);
    let standby = sending_to(&receiver, 4).standby_of(&source).following();
    let copies = || places(standby.directory(), "Zq7xK2vW9pLm");
    wait::until("the standby has the answer", SOON, || copies().pop());
    for (name, body) in [
        ("Withdraw", r#"{"amount_cents": 1}"#),
        ("CloseAccount", "{}"),
    ] {
        source.ok(&Request::command("account", "a-1", name, body));
    }
    erase_and_start_purge(&mut source.http(), &["account/a-1"]);
    wait_for_only(&mut source.http(), &["account/a-1"], &[]);
    assert_eq!(copies(), Vec::<String>::new());

    standby.take_over_from(&source);
    pay(&standby, 3..4);
    assert_eq!(sorted_amounts(&receiver.wait_accepted(2)), [2, 3]);
}
