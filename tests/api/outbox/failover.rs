//! Three nodes under load are killed in turn, while their sinks fail and go away. Every event must
//! arrive, in order.

use std::path::Path;

use harness::cluster::Cluster;
use harness::http::Request;
use harness::load::{self, Load};
use harness::receiver::Receiver;
use harness::{client, number_from_env, temp_dir, wait};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::brokers::{Kafka, Nats};
use super::support::{
    Publisher, SECRETS, SOON, amounts, assert_complete, assert_libraries_read, is_caught_up,
    subscribe, wait_status, webhook,
};

/// Creates a subscription per sink, and kills nodes under load. `outage` starts and stops
/// sink failures. Returns when all subscriptions have caught up.
fn run_with_kills(
    directory: &Path,
    config: &str,
    sinks: &[&str],
    mut outage: impl FnMut(bool),
) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::started_with(directory, |setup| {
        load::patient(setup.production_timers().with_config(config))
    });
    let accounts = cluster.open_accounts(24).into_iter();
    let accounts: Vec<String> = accounts.map(|(id, _)| id).collect();
    let mut http = cluster.anywhere();
    subscribe(&mut http, "pulled", None);
    for sink in sinks {
        subscribe(&mut http, sink, Some(sink));
    }
    let load = Load::start(2, &cluster.addresses(), &accounts);
    for round in 0..number_from_env("PHALANX_OUTBOX_KILLS", 6) {
        let node = round % 3 + 1;
        load.progress(60);
        cluster.kill(node);
        if round % 3 == 1 {
            outage(true);
        }
        load.progress(60);
        cluster.start(node);
        cluster.wait_ready(node);
        if round % 3 == 1 {
            outage(false);
        }
    }
    load.stop();
    for sink in sinks {
        assert_eq!(wait_status(&mut http, sink, is_caught_up)["parked"], 0);
    }
    (cluster, accounts)
}

fn events(messages: &[Value]) -> Vec<Value> {
    let event = |message: &Value| message["body"].as_str().unwrap().parse().unwrap();
    messages.iter().map(event).collect()
}

#[test]
fn a_webhook_nats_and_a_pull_consumer_get_every_event() {
    const TEST: &str = "a_webhook_nats_and_a_pull_consumer_get_every_event";
    let Some(mut nats) = Nats::start(TEST) else {
        return;
    };
    let (directory, receiver) = (temp_dir(), Receiver::start());
    let flaky = || {
        let mut requests = 0;
        move |_: &Value| {
            requests += 1;
            match requests % 20 {
                3 => "500 Internal Server Error",
                9 => "503 Service Unavailable",
                15 => "",
                _ => "200 OK",
            }
        }
    };
    receiver.answer(flaky());
    let config = webhook(directory.path(), "hook", receiver.address) + &nats.sink;
    let outage = |begins| match begins {
        true => {
            receiver.answer(|_| "");
            nats.server.kill();
        }
        false => {
            receiver.answer(flaky());
            nats.server.start();
        }
    };
    let (cluster, accounts) = run_with_kills(directory.path(), &config, &["hook", "nats"], outage);
    let mut http = cluster.anywhere();
    assert_complete(&mut http, &accounts, &receiver.accepted());
    let requests: Vec<Value> = receiver
        .received()
        .into_iter()
        .map(|it| it.message)
        .collect();
    assert_libraries_read(TEST, &requests, &SECRETS);

    let messages = nats.messages();
    let stored = events(&messages);
    assert_complete(&mut http, &accounts, &stored);
    assert!(
        messages
            .iter()
            .zip(&stored)
            .all(|(it, event)| it["headers"]["id"] == event["id"])
    );
    assert_libraries_read(TEST, &messages, &[]);

    // Each batch is pulled at one node and acknowledged at another.
    let mut pulled = Vec::new();
    while !is_caught_up(&wait_status(&mut http, "pulled", |_| true)) {
        let pull = Request::post("/v1/subscriptions/pulled/pull?wait=1s&lease=5s", "");
        let batch = client::expect_success(&mut cluster.node(1).client(), &pull).json();
        pulled.extend_from_slice(batch["events"].as_array().unwrap());
        let ack = json!({"ack_token": batch["ack_token"]}).to_string();
        cluster.send(2, &Request::post("/v1/subscriptions/pulled/ack", ack));
    }
    assert_complete(&mut http, &accounts, &pulled);
}

#[test]
fn kafka_gets_every_event_in_the_partition_that_java_picks() {
    const TEST: &str = "kafka_gets_every_event_in_the_partition_that_java_picks";
    let Some(mut kafka) = Kafka::start(TEST, "") else {
        return;
    };
    let directory = temp_dir();
    let config = kafka.sink("plain", "plain") + &kafka.sink("scram", "SCRAM-SHA-512");
    let outage = |begins| match begins {
        true => kafka.server.kill(),
        false => kafka.server.start(),
    };
    let (cluster, accounts) =
        run_with_kills(directory.path(), &config, &["plain", "scram"], outage);
    for topic in ["plain", "scram"] {
        let records = kafka.records(topic);
        let stored = events(&records);
        assert_complete(&mut cluster.anywhere(), &accounts, &stored);
        for (record, event) in records.iter().zip(&stored) {
            assert_eq!(record["partition"], record["java_partition"], "{record}");
            let subject = event["subject"].as_str().unwrap();
            assert_eq!(record["key"], format!("account/{subject}"));
        }
        assert_libraries_read(TEST, &records, &[]);
    }
}

#[test]
fn kafka_refuses_a_large_record_and_takes_its_neighbours() {
    const TEST: &str = "kafka_refuses_a_large_record_and_takes_its_neighbours";
    let Some(kafka) = Kafka::start(TEST, "message.max.bytes=1000") else {
        return;
    };
    let mut site = Publisher::start(|_| kafka.sink("small", "plain"));
    subscribe(&mut site.http, "s", Some("small"));
    site.act("pause", json!({}));
    // Cover every key length modulo four, in batches that exceed the broker's size limit.
    let accounts = ["a", "ab", "abc", "abcd", "x~|z@", &"long".repeat(50)];
    for account in accounts {
        site.deposit(account, 1..=4);
    }
    site.act("resume", json!({}));
    site.wait_status(|status| status["parked"] == 1 && is_caught_up(status));
    assert_eq!(site.letters()[0]["aggregate_id"], accounts[5]);
    let records = kafka.records("small");
    assert!(
        records
            .iter()
            .all(|it| it["partition"] == it["java_partition"])
    );
    let arrived = amounts(&events(&records));
    assert_eq!(arrived.into_values().collect::<Vec<_>>(), [[1, 2, 3, 4]; 5]);
}

/// The request waits in the socket of a frozen leader, which may apply it when it runs again.
#[test]
fn a_change_that_a_leader_may_have_got_has_an_unknown_outcome() {
    let directory = temp_dir();
    let cluster = Cluster::started_with(directory.path(), |setup| {
        setup.production_timers().set("CLUSTER__SHARDS", 1)
    });
    let accounts = cluster.open_accounts(1);
    subscribe(&mut cluster.anywhere(), "s", None);
    for target in ["/v1/subscriptions/s/pause", "/v1/effects/pause"] {
        let pause = Request::new("POST", target);
        // On a slow machine, the node may give up its leader before the request arrives.
        let was_unknown = (0..3).any(|_| {
            cluster.wait_settled();
            let leader = cluster.leaders(&accounts)[&0];
            let (asked, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
            let frozen = [other, leader].map(|it| cluster.node(it));
            frozen.iter().for_each(|it| it.freeze());
            let first = cluster.send_once(asked, &pause);
            wait::until("a refusal that names no leader", SOON, || {
                let unsent = cluster.send_once(asked, &pause).json();
                (unsent["code"] == "no-leader" && unsent["outcome"] == "not_applied").then_some(())
            });
            frozen.iter().for_each(|it| it.signal(Signal::CONT));
            first.status == 504 && first.json()["outcome"] == "unknown"
        });
        assert!(was_unknown, "{target}");
    }
}
