//! Measurements, for an optimised build on a quiet machine:
//! `scripts/test --test api outbox::measurements -- --ignored --test-threads 1`.

use std::collections::HashMap;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use harness::backup::Ran;
use harness::receiver::Receiver;
use harness::{client, measured, node, number_from_env, ports, wait};
use serde_json::Value;

use super::brokers::{Kafka, Nats};
use super::sources::bus::Bus;
use super::sources::{self, wait_source};
use super::support::{Publisher, is_caught_up, subscribe, wait_status};

const DELIVERED: &str = "phalanx_subscription_delivered_total";
const LAG: &str = "phalanx_subscription_lag_events";

fn seconds() -> u64 {
    number_from_env("PHALANX_OUTBOX_SECONDS", 15)
}

/// Sends deposits at full speed until dropped.
struct FullLoad(Child);

impl FullLoad {
    fn start(site: &Publisher) -> Self {
        let mut bench = Command::new(node::binary());
        bench.args([
            "bench",
            "--withdrawals",
            "0",
            "--duration",
            "60m",
            "--aggregates",
        ]);
        bench.arg(number_from_env("PHALANX_OUTBOX_AGGREGATES", 10_000).to_string());
        bench.arg(format!("http://{}", site.node.address));
        Self(
            bench
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        )
    }
}

impl Drop for FullLoad {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[test]
#[ignore = "a measurement"]
fn latency_from_the_reply_to_the_webhook() {
    const CLIENTS: u64 = 20;
    let rate = number_from_env("PHALANX_OUTBOX_RATE", 1000);
    let receiver = Receiver::start();
    let mut site = Publisher::subscribed(receiver.address);
    for account in 0..CLIENTS * 10 {
        site.deposit(&format!("a-{account}"), []);
    }
    let (began, count) = (Instant::now(), rate * seconds());
    let send = |first: u64| {
        let mut http = site.node.client();
        let deposit = move |n: u64| {
            let due = began + Duration::from_secs_f64(n as f64 / rate as f64);
            wait::let_pass(due.saturating_duration_since(Instant::now()));
            let request = client::deposit(&format!("a-{}", n % (CLIENTS * 10)), 1);
            let reply = client::expect_success(&mut http, &request);
            (
                reply.header("phalanx-position").unwrap().to_owned(),
                Instant::now(),
            )
        };
        let mine = (first..count).step_by(CLIENTS as usize);
        std::thread::spawn(move || mine.map(deposit).collect::<Vec<_>>())
    };
    let clients: Vec<_> = (0..CLIENTS).map(send).collect();
    let replies = clients
        .into_iter()
        .flat_map(|client| client.join().unwrap());
    let replied: HashMap<String, Instant> = replies.collect();
    let reached = count as f64 / began.elapsed().as_secs_f64();
    receiver.wait_accepted(replied.len());
    let mut latencies: Vec<Duration> = (receiver.received().iter())
        .map(|it| {
            it.at
                .saturating_duration_since(replied[it.event["position"].as_str().unwrap()])
        })
        .collect();
    latencies.sort();
    let [p50, p99, max] = [50, 99, 100].map(|p| latencies[(latencies.len() - 1) * p / 100]);
    let figures = format!("p50 {p50:.1?}, p99 {p99:.1?}, max {max:.1?} at {reached:.0} commands/s");
    measured("reply to webhook", figures);
}

fn keep_up(sink: &str, config: String) {
    let mut site = Publisher::start(|_| config);
    subscribe(&mut site.http, "s", Some(sink));
    let load = FullLoad::start(&site);
    let metric = |name| site.node.metric(name).unwrap_or(0.0);
    wait::until("the first delivery", Duration::from_secs(300), || {
        (metric(DELIVERED) > 0.0).then_some(())
    });
    wait::let_pass(Duration::from_secs(seconds() / 3));
    let (delivered, lag, began) = (metric(DELIVERED), metric(LAG), Instant::now());
    wait::let_pass(Duration::from_secs(seconds()));
    let (delivered, last_lag) = (metric(DELIVERED) - delivered, metric(LAG));
    let (elapsed, stopped) = (began.elapsed().as_secs_f64(), Instant::now());
    drop(load);
    wait_status(&mut site.http, "s", is_caught_up);
    let stored = delivered + last_lag - lag;
    let figures = format!(
        "{:.0} delivered/s of {:.0} stored/s, lag {last_lag} events, caught up {:.1?} after the load",
        delivered / elapsed,
        stored / elapsed,
        stopped.elapsed()
    );
    measured(&format!("{sink} at full load"), figures);
}

#[test]
#[ignore = "a measurement"]
fn nats_at_full_load() {
    if let Some(nats) = Nats::start("nats_at_full_load") {
        keep_up("nats", nats.sink.clone());
    }
}

#[test]
#[ignore = "a measurement"]
fn kafka_at_full_load() {
    if let Some(kafka) = Kafka::start("kafka_at_full_load", "") {
        keep_up("kafka", kafka.sink("kafka", "plain"));
    }
}

/// The rate of single deposits over HTTP, from the 64 clients of `phalanx bench`.
fn command_rate(aggregates: u64) -> f64 {
    let site = Publisher::start(|_| String::new());
    let arguments = format!(
        "bench --json --quiet --withdrawals 0 --aggregates {aggregates} --duration {}",
        seconds()
    );
    let report = Ran::asking(site.node.address, &Vec::from_iter(arguments.split(' '))).ok();
    let report: Value = report.parse().unwrap();
    report["commands"]["per_second"].as_f64().unwrap()
}

/// The rate at which a new node applies the deposits that wait in the topic. The first tenth is the warm-up.
fn source_rate(bus: &mut Bus, aggregates: u64) -> f64 {
    let count = number_from_env("PHALANX_SOURCE_MESSAGES", 200_000);
    let mut site = Publisher::start(|_| bus.source("payments"));
    wait_source(&mut site.http, |it| it["lag"] == 0);
    client::expect_success(&mut site.http, &sources::post("pause"));
    let account = |number: u64| format!("a-{}", number % aggregates);
    (0..aggregates).for_each(|it| site.deposit(&account(it), []));
    for chunk in Vec::from_iter(1..=count).chunks(10_000) {
        bus.send(
            chunk
                .iter()
                .map(|&it| sources::structured(&account(it), it as i64)),
        );
    }
    client::expect_success(&mut site.http, &sources::post("resume"));
    let series = r#"phalanx_inbox_commands_total{inbox="payments",outcome="accepted"}"#;
    let [(first, began), (last, ended)] = [count / 10, count].map(|goal| {
        wait::until("the deposits are applied", Duration::from_secs(900), || {
            let applied = sources::metric(&mut site.http, series)?;
            (applied >= goal as f64).then(|| (applied, Instant::now()))
        })
    });
    (last - first) / (ended - began).as_secs_f64()
}

#[test]
#[ignore = "a measurement"]
fn sources_against_single_commands() {
    const TEST: &str = "sources_against_single_commands";
    let aggregates = number_from_env("PHALANX_OUTBOX_AGGREGATES", 10_000);
    for kind in ["nats", "kafka"] {
        let commands = command_rate(aggregates);
        let bus = match kind {
            "nats" => Bus::nats(TEST),
            _ => Bus::kafka(TEST, None),
        };
        let Some(mut bus) = bus else { continue };
        let messages = source_rate(&mut bus, aggregates);
        let ratio = messages / commands;
        let figures =
            format!("{messages:.0} messages/s, {ratio:.2} of {commands:.0} single commands/s");
        measured(&format!("a {kind} source with one partition"), figures);
    }
}

/// The journal's caches grow under any load, so a node without a subscription is measured too.
#[test]
#[ignore = "a measurement"]
fn memory_while_a_sink_is_away() {
    let events = number_from_env("PHALANX_OUTBOX_EVENTS", 1_000_000) as f64;
    let away = Publisher::subscribed(ports::free_address());
    for (what, site) in [
        ("a sink away", away),
        ("no subscription", Publisher::start(|_| String::new())),
    ] {
        let _load = FullLoad::start(&site);
        let resident = [0.25, 0.5, 0.75, 1.0].map(|share| {
            wait::until("the events", Duration::from_secs(1800), || {
                let stored = site.node.metric("phalanx_commands_total");
                (stored >= Some(events * share)).then_some(())
            });
            site.node.anonymous_bytes() >> 20
        });
        let figures = format!("{resident:?} MiB after each quarter of {events} events");
        measured(&format!("memory with {what}"), figures);
    }
}
