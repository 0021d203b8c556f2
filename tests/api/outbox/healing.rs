//! A failure is blamed on the message if others succeed, and on the sink if all fail.

use std::collections::BTreeSet;
use std::time::Duration;

use harness::receiver::Receiver;
use harness::{client, ports, wait};
use serde_json::{Value, json};

use super::support::{Publisher, SOON, amounts, assert_complete, is_caught_up, subscribe, webhook};

/// A node with one shard, so that all aggregates share a delivery window.
pub(super) fn one_shard(receiver: Option<&Receiver>) -> Publisher {
    let mut site = Publisher::with(|setup, directory| {
        let sink = receiver.map(|it| webhook(directory, "hook", it.address));
        setup
            .with_config(&sink.unwrap_or_default())
            .set("CLUSTER__SHARDS", 1)
    });
    subscribe(&mut site.http, "s", receiver.map(|_| "hook"));
    site
}

/// Pays 1, 2, 3 ... into an open account from several connections, in any order.
pub(super) fn deposit_many(site: &Publisher, account: &str, count: i64) {
    std::thread::scope(|scope| {
        for first in 1..=16 {
            let mut http = site.node.client();
            scope.spawn(move || {
                for amount in (first..=count).step_by(16) {
                    client::expect_success(&mut http, &client::deposit(account, amount));
                }
            });
        }
    });
}

fn fail_bad(status: &'static str) -> impl FnMut(&Value) -> &'static str {
    move |event| match event["subject"].as_str().unwrap().starts_with("bad") {
        true => status,
        false => "200 OK",
    }
}

/// Deposits into a healthy account until the subscription's status satisfies `holds`.
pub(super) fn with_traffic(site: &mut Publisher, holds: impl Fn(&Value) -> bool) -> Value {
    wait::until("the status under traffic", SOON, || {
        site.deposit("healthy", [1]);
        Some(site.wait_status(|_| true)).filter(&holds)
    })
}

#[test]
fn a_receiver_that_refuses_everything_parks_nothing_and_heals() {
    let receiver = Receiver::start();
    receiver.answer(|_| "400 Bad Request");
    let mut site = one_shard(Some(&receiver));
    site.act("pause", json!({}));
    let accounts: Vec<String> = (0..120).map(|n| format!("a-{n}")).collect();
    for account in &accounts {
        site.deposit(account, [1]);
    }
    site.act("resume", json!({}));
    // The circuit breaker opens after at most 13 requests.
    wait::until("a dozen probes", SOON, || {
        (receiver.received().len() >= 25).then_some(())
    });
    let status = site.wait_status(|it| it["last_error"].to_string().contains("400"));
    assert!(
        status["parked"] == 0 && status["state"] == "running",
        "{status}"
    );
    let received = receiver.received();
    let probed: BTreeSet<_> = received.iter().map(|it| it.event["id"].as_str()).collect();
    assert!(probed.len() * 2 > received.len(), "probes must differ");

    receiver.answer(|_| "200 OK");
    let status = site.wait_status(is_caught_up);
    assert!(
        status["parked"] == 0 && status["last_error"].is_null(),
        "{status}"
    );
    assert_complete(&mut site.http, &accounts, &receiver.accepted());
}

#[test]
fn a_lone_refused_message_is_parked_and_retried_by_itself() {
    let receiver = Receiver::start();
    receiver.answer(|_| "400 Bad Request");
    let mut site = one_shard(Some(&receiver));
    site.deposit("a", 1..=3);
    site.wait_status(|status| status["parked"] == 1);
    site.node.stop();
    receiver.answer(|_| "200 OK");
    site.crash();
    site.wait_status(|status| status["parked"] == 0 && is_caught_up(status));
    assert_eq!(amounts(&receiver.accepted())["a"], [1, 2, 3]);
}

#[test]
fn a_message_that_gets_404_is_shown_holds_up_nobody_and_is_parked_once_others_pass() {
    let receiver = Receiver::start();
    receiver.answer(fail_bad("404 Not Found"));
    let mut site = one_shard(Some(&receiver));
    site.deposit("bad", []);
    deposit_many(&site, "bad", 2400);
    let status = site.wait_status(|it| it["lag"]["events"] == 2400);
    assert_eq!(status["parked"], 0);
    let status = site.wait_status(|it| it["breaker"] == "open");
    let error = status["last_error"].as_str().unwrap();
    assert!(
        error.starts_with("account/bad: ") && error.contains("404"),
        "{status}"
    );

    site.deposit("other", 1..=20);
    receiver.wait_accepted(20);
    // A restart redelivers nothing, although the checkpoint cannot advance yet.
    site.node.stop();
    site.crash();
    with_traffic(&mut site, |status| status["parked"] == 1);
    let others = receiver.accepted().into_iter();
    assert_eq!(others.filter(|it| it["subject"] == "other").count(), 20);
    let letter = site.letters().remove(0);
    assert!(letter["reason"].to_string().contains("404"), "{letter}");
    assert_eq!(letter["sequence_number"], 2);
}

#[test]
fn messages_that_always_get_500_do_not_delay_a_healthy_account() {
    let receiver = Receiver::start();
    receiver.answer(fail_bad("500 Internal Server Error"));
    let mut site = one_shard(Some(&receiver));
    for n in 0..10 {
        site.deposit(&format!("bad-{n}"), [1]);
    }
    site.wait_status(|status| status["breaker"] == "open");
    wait::let_pass(Duration::from_secs(1));
    site.deposit("healthy", [1]);
    let before = receiver.received().len();
    receiver.wait_accepted(1);
    let turn = receiver.received().iter().position(|it| it.is_accepted);
    assert!(turn <= Some(before + 2), "request {turn:?}, after {before}");
    let status = with_traffic(&mut site, |status| status["parked"] == 10);
    assert_eq!(status["breaker"], "closed");
}

#[test]
fn backlogs_of_failing_aggregates_leave_room_and_arrive_in_order() {
    let receiver = Receiver::start();
    let mut site = one_shard(Some(&receiver));
    site.act("pause", json!({}));
    let mut accounts: Vec<String> = (0..40).map(|n| format!("bad-{n}")).collect();
    for account in &accounts {
        site.deposit(account, []);
        deposit_many(&site, account, 60);
    }
    site.deposit("healthy", [1]);
    accounts.push("healthy".to_owned());
    receiver.answer(fail_bad("503 Service Unavailable"));
    site.act("resume", json!({}));
    receiver.wait_accepted(1);
    receiver.answer(|_| "200 OK");
    site.wait_status(|status| is_caught_up(status) && status["parked"] == 0);
    assert_eq!(receiver.accepted().len(), 2401);
    assert_complete(&mut site.http, &accounts, &receiver.accepted());
}

/// Deposits 8 to 18 in one shard, and pulls them with a worker that crashes on 13.
fn pull_with_crashes(account_of: impl Fn(i64) -> String) -> (Publisher, Vec<i64>) {
    let mut site = one_shard(None);
    for amount in 8..=18 {
        site.deposit(&account_of(amount), [amount]);
    }
    site.wait_status(|status| status["lag"]["events"] == 11);
    let (mut crashes, mut handled) = (0, Vec::new());
    wait::until("a parked aggregate and no lag", SOON, || {
        let batch = site.act("pull?wait=100ms&lease=500ms", json!({}));
        let events = batch["events"].as_array().unwrap();
        let pulled: Vec<i64> = amounts(events).into_values().flatten().collect();
        if pulled.contains(&13) {
            crashes += 1;
            assert!(crashes <= 6, "it still returns, in {pulled:?}");
        } else if site
            .post("ack", json!({"ack_token": batch["ack_token"]}))
            .status
            == 200
        {
            handled.extend(pulled);
        }
        let status = site.http.get("/v1/subscriptions/s").json();
        (status["parked"] == 1 && is_caught_up(&status)).then_some(())
    });
    handled.sort_unstable();
    (site, handled)
}

#[test]
fn an_event_that_crashes_a_pull_worker_is_parked_and_its_neighbours_finish() {
    let (mut site, handled) = pull_with_crashes(|amount| format!("a-{amount}"));
    assert_eq!(handled, [8, 9, 10, 11, 12, 14, 15, 16, 17, 18]);
    let letter = site.letters().remove(0);
    assert_eq!(letter["aggregate_id"], "a-13");
    assert!(letter["reason"].to_string().contains("lease"), "{letter}");

    let (mut site, handled) = pull_with_crashes(|_| "a".to_owned());
    assert_eq!(handled, [8, 9, 10, 11, 12]);
    let letter = site.letters().remove(0);
    site.resolve(&letter, "skip");
    let batch = site.act("pull?wait=20s", json!({}));
    let rest = amounts(batch["events"].as_array().unwrap());
    assert_eq!(rest["a"], [14, 15, 16, 17, 18]);
}

#[test]
fn the_lag_of_a_subscription_whose_sink_was_renamed_has_an_age() {
    let address = ports::free_address();
    let mut site = Publisher::subscribed(address);
    site.node.stop();
    let config = site.directory.path().join("node.toml");
    let renamed = std::fs::read_to_string(&config).unwrap();
    std::fs::write(&config, renamed.replace("[sinks.hook]", "[sinks.renamed]")).unwrap();
    site.crash();
    let status = site.wait_status(|it| it["last_error"].to_string().contains("sinks.hook"));
    assert_eq!(status["lag"]["seconds"], 0.0);
    site.deposit("a", [1]);
    site.wait_status(|status| status["lag"]["seconds"].as_f64() > Some(1.5));
}
