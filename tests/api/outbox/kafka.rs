//! Kafka as people run it: with its defaults, a quota, a broker that is down, and a new password.

use std::fs;
use std::time::Duration;

use harness::relay::Relay;
use serde_json::{Value, json};

use super::brokers::Kafka;
use super::support::{Publisher, assert_complete, is_caught_up, subscribe};

fn accounts(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{prefix}-{n}")).collect()
}

fn error_says(status: &Value, words: &str) -> bool {
    let error = status["last_error"].as_str();
    error.is_some_and(|error| error.contains(words))
}

/// Asserts that the topic holds each deposit of the accounts exactly once, and returns its records.
fn assert_stored_once(
    kafka: &Kafka,
    site: &mut Publisher,
    topic: &str,
    (accounts, deposits): (&[String], usize),
) -> Vec<Value> {
    let records = kafka.records(topic);
    let event = |record: &Value| record["body"].as_str().unwrap().parse().unwrap();
    let events: Vec<Value> = records.iter().map(event).collect();
    assert_complete(&mut site.http, accounts, &events);
    assert_eq!(events.len(), accounts.len() * deposits);
    records
}

#[test]
fn a_broker_with_a_quota_stores_each_payment_once() {
    let Some((kafka, _)) = Kafka::plain("a_broker_with_a_quota_stores_each_payment_once", 1) else {
        return;
    };
    // The payments take about 300 kB, and the broker averages over ten seconds.
    kafka.administer("quota 15000");
    // The timeout is shorter than the broker's throttle delays.
    let mut site = Publisher::start(|_| kafka.plain_sink("payments") + "timeout_ms = 3000\n");
    subscribe(&mut site.http, "s", Some("payments"));
    site.act("pause", json!({}));
    let accounts = accounts("a", 30);
    for account in &accounts {
        site.deposit(account, 1..=20);
    }
    site.act("resume", json!({}));
    assert_eq!(site.wait_status(is_caught_up)["parked"], 0);
    // Lift the quota, because the reader writes to another topic.
    kafka.administer("quota 1000000000");
    assert_stored_once(&kafka, &mut site, "payments", (&accounts, 20));
}

#[test]
fn a_partition_that_is_offline_holds_back_only_its_own_accounts() {
    const TEST: &str = "a_partition_that_is_offline_holds_back_only_its_own_accounts";
    let Some((kafka, mut others)) = Kafka::plain(TEST, 2) else {
        return;
    };
    for topic in ["payments", "twin"] {
        kafka.administer(&format!("topic {topic} 2 1 1 1 1"));
    }
    others[0].kill();
    let mut site = Publisher::start(|_| kafka.plain_sink("payments"));
    subscribe(&mut site.http, "s", Some("payments"));
    let accounts = accounts("a", 100);
    // The second half begins when the partition is known to be offline.
    for (done, half) in [50, 100].into_iter().zip(accounts.chunks(50)) {
        for account in half {
            site.deposit(account, 1..=3);
        }
        let status = site.wait_status(|status| {
            // A fifth of the accounts is in partition 0.
            status["lag"]["events"].as_u64() < Some(done)
                && error_says(status, "partition 0 has no leader")
        });
        assert_eq!(status["parked"], 0, "{status}");
    }

    others[0].start();
    assert_eq!(site.wait_status(is_caught_up)["parked"], 0);
    let records = assert_stored_once(&kafka, &mut site, "payments", (&accounts, 3));
    assert!(records.iter().any(|it| it["partition"] == 0));
    let is_where_java_puts_it = |it: &Value| it["partition"] == it["java_partition"];
    assert!(records.iter().all(is_where_java_puts_it));
}

#[test]
fn a_cut_off_broker_that_names_itself_leader_is_passed_over() {
    const TEST: &str = "a_cut_off_broker_that_names_itself_leader_is_passed_over";
    // Broker 1 answers later than broker 2, which reaches the controller through the last relay.
    let mut relays: Vec<Relay> = Vec::new();
    let started = Kafka::configured(TEST, 2, |id, address, controller| {
        if id == 1 {
            relays.push(Relay::start(address, Duration::from_millis(50)));
            relays.push(Relay::start(controller, Duration::ZERO));
        }
        let (slow, cut) = (relays[0].address, relays[1].address);
        // A broker sends heartbeats to the configured address, and fetches metadata from the advertised one.
        match id {
            1 => format!("advertised.listeners=PLAINTEXT://{slow},CONTROLLER://{cut}\n"),
            _ => format!("controller.quorum.voters=1@{cut}\n"),
        }
    });
    let Some((kafka, others)) = started else {
        return;
    };
    kafka.administer("topic payments 2,1");
    let [far, near] = [&kafka.server, &others[0]].map(|it| it.address.to_string());
    let sink = kafka.plain_sink("payments").replace(&far, &near);
    let mut site = Publisher::start(|_| sink + "timeout_ms = 4000\n");
    subscribe(&mut site.http, "s", Some("payments"));
    site.deposit("a", [1]);
    site.wait_status(is_caught_up);

    drop(relays.pop());
    kafka.administer("await payments 1");
    kafka.administer_at(others[0].address, "await payments 2");
    site.deposit("a", [2, 3]);
    assert_eq!(site.wait_status(is_caught_up)["parked"], 0);
    let event = |record: &Value| record["body"].as_str().unwrap().parse().unwrap();
    let events: Vec<Value> = kafka.records("payments").iter().map(event).collect();
    assert_complete(&mut site.http, &["a".to_owned()], &events);
}

#[test]
fn a_wrong_password_is_named_and_a_corrected_one_needs_no_restart() {
    const TEST: &str = "a_wrong_password_is_named_and_a_corrected_one_needs_no_restart";
    let Some(kafka) = Kafka::start(TEST, "") else {
        return;
    };
    let password = fs::read(kafka.password_file()).unwrap();
    fs::write(kafka.password_file(), "last-years-password").unwrap();
    let mut site = Publisher::start(|_| kafka.sink("payments", "scram-sha-512"));
    subscribe(&mut site.http, "s", Some("payments"));
    let accounts = accounts("a", 1);
    site.deposit(&accounts[0], [5]);
    let status = site.wait_status(|status| error_says(status, "SaslAuthenticationFailed"));
    assert!(!status.to_string().contains("last-years-password"));

    fs::write(kafka.password_file(), password).unwrap();
    assert_eq!(site.wait_status(is_caught_up)["parked"], 0);
    assert_stored_once(&kafka, &mut site, "payments", (&accounts, 1));
}
