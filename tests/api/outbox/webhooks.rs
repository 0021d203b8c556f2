//! Delivery to a webhook: signatures, order, checkpoints, and every kind of failure.

use std::time::{Duration, Instant};

use harness::receiver::Receiver;
use harness::wait;
use serde_json::{Value, json};

use super::healing::{one_shard, with_traffic};
use super::support::{
    Publisher, SECRETS, SOON, amounts, assert_complete, assert_libraries_read, is_caught_up,
    subscribe, webhook,
};

/// Longer than the interval between two checkpoints.
const CHECKPOINT_PAUSE: Duration = Duration::from_secs(6);

fn refuse_13(status: &'static str) -> impl FnMut(&Value) -> &'static str {
    move |event| match event["data"]["amount_cents"] == 13 {
        true => status,
        false => "200 OK",
    }
}

#[test]
fn events_arrive_signed_and_a_restart_repeats_none() {
    let receiver = Receiver::start();
    let mut site = Publisher::start(|directory| webhook(directory, "hook", receiver.address));
    site.deposit("a.1|x", [100]);
    subscribe(&mut site.http, "s", Some("hook"));
    site.deposit("a.1|x", 1..=5);
    let events = receiver.wait_accepted(5);
    assert_eq!(amounts(&events)["a.1|x"], [1, 2, 3, 4, 5]);
    let data = json!({"account": "a.1|x", "amount_cents": 2, "balance_cents": 103});
    assert_eq!(events[1]["data"], data);
    assert_eq!(events[1]["sequence"], "00000000000000000004");
    let schema = events[1]["dataschema"].as_str().unwrap();
    let schema = site.http.get(schema.trim_start_matches("phalanx:")).json();
    assert!(
        schema["properties"]["balance_cents"].is_object(),
        "{schema}"
    );

    site.node.stop();
    site.crash();
    site.deposit("a.1|x", [6]);
    site.wait_status(is_caught_up);
    let messages: Vec<Value> = receiver
        .received()
        .into_iter()
        .map(|it| it.message)
        .collect();
    assert_eq!(messages.len(), 6);
    assert_libraries_read("events_arrive_signed", &messages, &SECRETS);

    let rotated = "whsec_YSB0aGlyZCBzZWNyZXQgb2YgdGhlc2UgdGVzdHM=";
    std::fs::write(site.directory.path().join("old.key"), rotated).unwrap();
    wait::let_pass(Duration::from_secs(2));
    site.deposit("a.1|x", [7]);
    receiver.wait_accepted(7);
    let last = receiver.received().pop().unwrap().message;
    assert_libraries_read("events_arrive_signed", &[last], &[SECRETS[0], rotated]);
}

#[test]
fn an_idle_subscription_writes_nothing_and_its_checkpoint_survives_a_crash() {
    let receiver = Receiver::start();
    let mut site = Publisher::subscribed(receiver.address);
    site.deposit("a", 1..=3);
    receiver.wait_accepted(3);
    let (mut heads, mut changed) = (Value::Null, Instant::now());
    wait::until("a log that stops growing", SOON, || {
        let quiet = changed.elapsed();
        let now = site.http.get("/v1/shards").json();
        if now == heads {
            return (quiet >= CHECKPOINT_PAUSE).then_some(());
        }
        (heads, changed) = (now, Instant::now());
        None
    });
    site.crash();
    site.deposit("a", [4]);
    site.wait_status(is_caught_up);
    assert_eq!(receiver.received().len(), 4);
}

#[test]
fn a_dead_sink_opens_the_breaker_parks_nothing_and_holds_up_no_other() {
    let (dead, alive) = (Receiver::absent(), Receiver::start());
    let mut site = Publisher::start(|directory| {
        webhook(directory, "dead", dead.address) + &webhook(directory, "alive", alive.address)
    });
    subscribe(&mut site.http, "s", Some("dead"));
    subscribe(&mut site.http, "other", Some("alive"));
    let accounts: Vec<String> = (0..10).map(|n| format!("a-{n}")).collect();
    for account in &accounts {
        site.deposit(account, 1..=3);
    }
    alive.wait_accepted(30);
    let status = site.wait_status(|it| it["breaker"] == "open" && it["lag"]["events"] == 30);
    assert!(
        status["last_error"].as_str().unwrap().contains("refused"),
        "{status}"
    );
    wait::until("the gauges follow", SOON, || {
        let gauge = |name: &str| site.node.metric(&format!("phalanx_subscription_{name}"));
        (gauge("lag_events") >= Some(30.0) && gauge("breaker_open") == Some(1.0)).then_some(())
    });

    site.crash();
    dead.answer(|_| "500 Internal Server Error");
    dead.listen();
    site.wait_status(|it| it["breaker"] == "open" && it["last_error"].to_string().contains("500"));
    dead.answer(|_| "200 OK");
    let status = site.wait_status(is_caught_up);
    assert_eq!(
        (&status["parked"], &status["breaker"]),
        (&json!(0), &json!("closed"))
    );
    assert_complete(&mut site.http, &accounts, &dead.accepted());
}

#[test]
fn retry_after_is_honoured_and_gone_pauses() {
    let receiver = Receiver::start();
    let mut answers = ["429 Too Many Requests\r\nRetry-After: 2", "410 Gone"].into_iter();
    receiver.answer(move |_| answers.next().unwrap_or("204 No Content"));
    let mut site = Publisher::subscribed(receiver.address);
    site.deposit("a", [1, 2]);
    let status = site.wait_status(|status| status["state"] == "paused");
    assert!(
        status["paused_reason"].to_string().contains("410"),
        "{status}"
    );
    let received = receiver.received();
    assert_eq!(received.len(), 2);
    assert!(received[1].at - received[0].at >= Duration::from_secs(2));
    site.act("resume", json!({}));
    assert_eq!(amounts(&receiver.wait_accepted(2))["a"], [1, 2]);
}

#[test]
fn a_refused_message_parks_its_aggregate_until_it_is_retried_or_skipped() {
    let receiver = Receiver::start();
    receiver.answer(refuse_13("422 Unprocessable Content"));
    let mut site = Publisher::subscribed(receiver.address);
    site.deposit("retried", [1, 13]);
    site.deposit("skipped", [1, 13, 2]);
    // More events than a dead-letter retry reads at once.
    site.deposit("retried", 100..170);
    site.deposit("healthy", [1, 2]);
    site.wait_status(|status| status["parked"] == 2 && is_caught_up(status));
    site.node.stop();
    site.crash();
    site.deposit("skipped", [3]);
    site.wait_status(|status| status["parked"] == 2 && is_caught_up(status));
    let arrived = amounts(&receiver.accepted());
    assert_eq!(
        json!(arrived),
        json!({"healthy": [1, 2], "retried": [1], "skipped": [1]})
    );

    let mut letters = site.letters();
    letters.sort_by_key(|letter| letter["aggregate_id"].to_string());
    assert_eq!(letters[0]["sequence_number"], 3);
    assert!(letters[0]["reason"].to_string().contains("422"));
    site.resolve(&letters[1], "skip");
    site.wait_status(|status| status["parked"] == 1);
    assert_eq!(amounts(&receiver.accepted())["skipped"], [1, 2, 3]);

    // A retry that was accepted goes on after a crash.
    receiver.answer(|_| "503 Service Unavailable");
    site.resolve(&letters[0], "retry");
    site.crash();
    receiver.answer(|_| "200 OK");
    site.deposit("retried", 200..210);
    site.wait_status(|status| status["parked"] == 0 && is_caught_up(status));
    let mut events = receiver.accepted();
    events.retain(|event| event["subject"] == "retried");
    assert_complete(&mut site.http, &["retried".to_owned()], &events);
}

#[test]
fn a_message_that_alone_gets_500_is_parked() {
    let receiver = Receiver::start();
    receiver.answer(refuse_13("500 Internal Server Error"));
    let mut site = Publisher::subscribed(receiver.address);
    site.deposit("poisoned", [13, 1]);
    wait::until("the first attempt", SOON, || receiver.received().pop());
    site.deposit("healthy", [1]);
    let status = site.wait_status(|status| status["parked"] == 1);
    assert_eq!(status["breaker"], "closed");
    assert_eq!(
        json!(amounts(&receiver.accepted())),
        json!({"healthy": [1]})
    );
}

#[test]
fn too_many_parked_aggregates_pause_the_subscription() {
    let receiver = Receiver::start();
    receiver.answer(|event| match event["subject"] == "healthy" {
        true => "200 OK",
        false => "400 Bad Request",
    });
    let mut site = one_shard(Some(&receiver));
    for n in 0..105 {
        site.deposit(&format!("a-{n}"), [1]);
    }
    let status = with_traffic(&mut site, |status| status["state"] == "paused");
    assert_eq!(status["parked"], 100);
    assert!(status["lag"]["events"].as_u64() >= Some(5), "{status}");
}
