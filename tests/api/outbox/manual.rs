//! Runs the examples of `docs/outbox.md`, changing only addresses and paths.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command};

use harness::backup::Ran;
use harness::http::Request;
use harness::node::NodeSetup;
use harness::{build, client, ports, skipped, temp_dir, tools, wait};
use serde_json::{Value, json};

use super::brokers::{Kafka, Nats};
use super::support::{Publisher, SOON, amounts, is_caught_up, subscribe, wait_status};
use crate::docs::history_page::has_curl_with_json;

const PAGE: &str = include_str!("../../../docs/outbox.md");

// Unique substrings that identify the examples.
const START: &str = "phalanx serve";
const RECEIVER: &str = "class Receiver";
const SUBSCRIBE: &str = "create billing";
const MESSAGE: &str = "\"specversion\"";
const STATUS: &str = "\"unavailable_shards\"";
const PULL: &str = "create worker";
const KAFKA: &str = "kind = \"kafka\"";
const NATS: &str = "kind = \"nats\"";

/// The fenced blocks, without those in Rust, which are doctests.
fn examples() -> impl Iterator<Item = &'static str> {
    let fenced = PAGE.split("\n```").skip(1).step_by(2);
    let blocks = fenced.map(|block| block.split_once('\n').unwrap());
    blocks.filter_map(|(language, text)| (language != "rust").then_some(text))
}

fn example(marker: &str) -> &'static str {
    let found: Vec<&str> = examples().filter(|it| it.contains(marker)).collect();
    assert_eq!(found.len(), 1, "examples with {marker}");
    found[0]
}

/// Panics if `from` is missing, so that no test contacts the page's example addresses.
fn replaced(text: &str, from: &str, to: impl ToString) -> String {
    assert!(text.contains(from), "no {from} in {text}");
    text.replace(from, &to.to_string())
}

fn shell(node: SocketAddr, script: &str) -> String {
    let script = replaced(script, "127.0.0.1:8080", node);
    let mut bash = Command::new("bash");
    bash.args(["-euo", "pipefail", "-c", &script]);
    bash.env("PATH", build::search_path());
    bash.env("PHALANX_URL", format!("http://{node}"));
    Ran::of(bash).ok()
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[test]
fn every_example_has_a_test() {
    let markers = [
        START, RECEIVER, SUBSCRIBE, MESSAGE, STATUS, PULL, KAFKA, NATS,
    ];
    let tested = markers.map(example);
    let untested: Vec<&str> = examples().filter(|it| !tested.contains(it)).collect();
    assert_eq!(untested, [""; 0]);
}

#[test]
fn the_webhook_and_the_pull_consumer_get_what_the_page_shows() {
    let test = "the examples of public events";
    if !has_curl_with_json() {
        return skipped(test, "no curl of 7.82 or newer");
    }
    let Some(python) = tools::python(test) else {
        return;
    };
    let (directory, hook) = (temp_dir(), ports::free_address());
    let home = directory.path();
    let start = replaced(example(START), "127.0.0.1:9000", hook);
    let start = replaced(&start, "phalanx serve", "exec phalanx serve");
    let setup = NodeSetup::new(home).variable("PATH", &build::search_path());
    let script = format!("cd {home:?}\n{start}");
    let node = setup.wrapped_by(&["bash", "-euc", &script]).start();

    let printed = home.join("printed");
    let mut receiver = Command::new(python.join("python"));
    receiver.args(["-c", &replaced(example(RECEIVER), "9000", hook.port())]);
    receiver.current_dir(home);
    receiver.stdout(File::create(&printed).unwrap());
    let _receiver = Running(receiver.spawn().unwrap());
    wait::until("the receiver", SOON, || TcpStream::connect(hook).ok());

    let listed = shell(node.address, example(SUBSCRIBE));
    assert!(listed.contains("running"), "{listed}");
    let line = wait::until("the event", SOON, || {
        Some(fs::read_to_string(&printed).unwrap()).filter(|text| text.ends_with('\n'))
    });
    let data = "{'account': 'a-1', 'amount_cents': 15000, 'balance_cents': 15000}";
    assert_eq!(line, format!("payment.received {data}\n"));
    let http = &mut node.client();
    let status = wait_status(http, "billing", is_caught_up);
    assert_eq!(status, example(STATUS).parse::<Value>().unwrap());

    let (pull, rest) = example(PULL).split_at(example(PULL).find("curl --json").unwrap());
    let output = shell(node.address, pull);
    let batch: Value = output.lines().last().unwrap().parse().unwrap();
    let (mut shown, event) = (
        example(MESSAGE).parse::<Value>().unwrap(),
        &batch["events"][0],
    );
    for varying in ["id", "time", "position"] {
        shown[varying] = event[varying].as_str().unwrap().into();
    }
    assert_eq!(*event, shown);
    let schema = replaced(shown["dataschema"].as_str().unwrap(), "phalanx:", "");
    assert_eq!(http.send(&Request::get(&schema)).status, 200);

    let variable = pull.lines().find(|line| line.starts_with("S=")).unwrap();
    let rest = replaced(rest, "6.4be1...", batch["ack_token"].as_str().unwrap());
    let answers = shell(node.address, &format!("{variable}\n{rest}"));
    let answers = serde_json::Deserializer::from_str(&answers).into_iter();
    assert_eq!(
        answers.collect::<Result<Vec<Value>, _>>().unwrap(),
        [json!({"lease_ms": 30_000}), json!({"acknowledged": true})]
    );
    wait_status(http, "worker", is_caught_up);

    // An unpublished event causes no gap. Seeking past a payment does, and seeking back fills it.
    let act = |action: &str, body: &str| {
        Request::post(&format!("/v1/subscriptions/billing/{action}"), body)
    };
    let withdraw = Request::command("account", "a-1", "Withdraw", r#"{"amount_cents": 1}"#);
    let deposit = |amount| client::deposit("a-1", amount);
    let (now, start) = (r#"{"to": "now"}"#, r#"{"to": "start"}"#);
    let mut lines: Vec<String> = Vec::new();
    for (requests, count) in [
        (vec![withdraw.key("w"), deposit(4)], 2),
        (
            vec![
                act("pause", "{}"),
                deposit(5),
                act("seek", now),
                act("resume", "{}"),
                deposit(6),
            ],
            4,
        ),
        (vec![act("seek", start)], 5),
    ] {
        for request in &requests {
            client::expect_success(http, request);
        }
        wait_status(http, "billing", is_caught_up);
        wait::until("the receiver prints", SOON, || {
            lines = fs::read_to_string(&printed)
                .unwrap()
                .lines()
                .map(str::to_owned)
                .collect();
            (lines.len() >= count).then_some(())
        });
    }
    assert_eq!(lines.len(), 5, "{lines:?}");
    assert_eq!(
        lines[2],
        "missed /v1/aggregates/account/a-1 00000000000000000005"
    );
    assert!(lines[4].contains("'amount_cents': 5,"), "{lines:?}");
}

/// The example's section that contains `marker`.
fn section(marker: &str) -> &'static str {
    let mut sections = example(marker).split("\n\n");
    sections.find(|it| it.contains(marker)).unwrap()
}

/// Subscribes the sink, and waits until it has taken three deposits.
fn deliver(mut site: Publisher, sink: &str) {
    subscribe(&mut site.http, "s", Some(sink));
    site.deposit("a", 1..=3);
    site.wait_status(is_caught_up);
}

fn assert_delivered(messages: &[Value]) {
    let event = |message: &Value| message["body"].as_str().unwrap().parse().unwrap();
    let events: Vec<Value> = messages.iter().map(event).collect();
    assert_eq!(amounts(&events)["a"], [1, 2, 3]);
}

#[test]
fn the_nats_sink_of_the_page_delivers() {
    let Some(nats) = Nats::plain("the manual's NATS sink") else {
        return;
    };
    let sink = replaced(section(NATS), "127.0.0.1:4222", nats.server.address);
    deliver(Publisher::start(|_| sink), "bus");
    assert_delivered(&nats.messages());
}

#[test]
fn the_kafka_sink_of_the_page_delivers() {
    let Some(kafka) = Kafka::start("the manual's Kafka sink", "") else {
        return;
    };
    let brokers = r#""kafka-1:9093", "kafka-2:9093""#;
    let sink = replaced(
        section(KAFKA),
        brokers,
        format!("\"{}\"", kafka.server.address),
    );
    let password = kafka.password_file();
    let sink = replaced(&sink, "/etc/phalanx/kafka.password", password.display());
    // The example trusts the system's CAs.
    let ca = password.with_file_name("ca.crt");
    let site = Publisher::with(|setup, _| {
        setup
            .with_config(&sink)
            .variable("SSL_CERT_FILE", ca.to_str().unwrap())
    });
    deliver(site, "events");
    assert_delivered(&kafka.records("payments"));
}
