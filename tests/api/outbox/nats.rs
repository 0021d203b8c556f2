//! Delivery to `nats-server` in the set-ups that people run, and the failures of its connection.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use async_nats::ConnectOptions;
use harness::relay::Relay;
use harness::{temp_dir, tools};
use serde_json::{Value, json};

use super::brokers::Nats;
use super::support::{Publisher, amounts, is_caught_up, subscribe, wait_error, wait_status};

fn sink(name: &str, server: SocketAddr, subject: &str) -> String {
    format!(
        "[sinks.{name}]\nkind = \"nats\"\nservers = [\"nats://{server}\"]\nsubject = \"{subject}\"\n"
    )
}

/// A node whose subscription `s` delivers to the subject `payments`.
fn subscribed(server: SocketAddr, keys: &str) -> Publisher {
    let mut site = Publisher::start(|_| sink("bus", server, "payments") + keys);
    subscribe(&mut site.http, "s", Some("bus"));
    site
}

fn event(message: &Value) -> Value {
    message["body"].as_str().unwrap().parse().unwrap()
}

/// Waits until all is delivered, and returns the amounts of the account `a` in the stream.
fn stored(site: &mut Publisher, nats: &Nats) -> Vec<i64> {
    assert_eq!(site.wait_status(is_caught_up)["parked"], 0);
    let events: Vec<Value> = nats.messages().iter().map(event).collect();
    amounts(&events).remove("a").unwrap_or_default()
}

#[test]
fn a_plain_server_gets_events_unless_tls_is_required() {
    let Some(nats) = Nats::plain("a_plain_server_gets_events") else {
        return;
    };
    let address = nats.server.address;
    let strict = sink("strict", address, "payments") + "tls = true\n";
    let by_url = sink("url", address, "payments").replace("nats://", "tls://");
    let mut site = subscribed(address, &(strict + &by_url));
    subscribe(&mut site.http, "strict", Some("strict"));
    subscribe(&mut site.http, "url", Some("url"));
    site.deposit("a", [1, 2]);
    assert_eq!(stored(&mut site, &nats), [1, 2]);
    let message = &nats.messages()[0];
    assert_eq!(message["headers"]["id"], event(message)["id"]);
    wait_error(&mut site.http, "strict", "does not offer it");
    wait_error(&mut site.http, "url", "does not offer it");
}

#[test]
fn the_answer_of_a_plain_subscriber_is_no_acknowledgement() {
    let Some(nats) = Nats::plain("the_answer_of_a_plain_subscriber") else {
        return;
    };
    let mut service = TcpStream::connect(nats.server.address).unwrap();
    let lines = BufReader::new(service.try_clone().unwrap()).lines();
    service.write_all(b"CONNECT {}\r\nSUB rpc 1\r\n").unwrap();
    // The thread ends when the server stops.
    std::thread::spawn(move || {
        for line in lines.map_while(Result::ok) {
            if let ["MSG", _, _, reply, _] = line.split(' ').collect::<Vec<_>>()[..] {
                drop(write!(service, "PUB {reply} 2\r\nok\r\n"));
            }
        }
    });
    let mut site = Publisher::start(|_| sink("bus", nats.server.address, "rpc"));
    subscribe(&mut site.http, "s", Some("bus"));
    site.deposit("a", [1]);
    wait_error(&mut site.http, "s", "is not a JetStream stream");
    assert_eq!(site.wait_status(|_| true)["lag"]["events"], 1);
}

#[test]
fn two_subjects_of_one_stream_each_get_every_event_once() {
    let Some(nats) = Nats::plain("two_subjects_of_one_stream") else {
        return;
    };
    let address = nats.server.address;
    let mut site = subscribed(address, &sink("audit", address, "payments.audit"));
    subscribe(&mut site.http, "audit", Some("audit"));
    site.deposit("a", 1..=4);
    site.wait_status(is_caught_up);
    wait_status(&mut site.http, "audit", is_caught_up);
    let messages = nats.messages();
    for subject in ["payments", "payments.audit"] {
        let its = messages.iter().filter(|it| it["subject"] == subject);
        let events: Vec<Value> = its.map(event).collect();
        assert_eq!(events.len(), 4, "{subject}");
        assert_eq!(amounts(&events)["a"], [1, 2, 3, 4]);
    }
}

#[test]
fn each_seek_delivers_again_within_the_duplicate_window() {
    let Some(nats) = Nats::plain("each_seek_delivers_again") else {
        return;
    };
    let mut site = subscribed(nats.server.address, "");
    site.deposit("a", [1, 2]);
    assert_eq!(stored(&mut site, &nats), [1, 2]);
    for last in [3, 4] {
        site.act("seek", json!({"to": "start"}));
        site.deposit("a", [last]);
        site.wait_status(is_caught_up);
    }
    let events: Vec<Value> = nats.messages().iter().map(event).collect();
    let copies = events.iter().filter(|it| **it == events[0]);
    assert_eq!(copies.count(), 3, "{events:?}");
}

#[test]
fn a_silent_connection_is_replaced() {
    let Some(nats) = Nats::plain("a_silent_connection_is_replaced") else {
        return;
    };
    let relay = Relay::start(nats.server.address, Duration::ZERO);
    let mut site = subscribed(relay.address, "timeout_ms = 2000\n");
    site.deposit("a", [1]);
    assert_eq!(stored(&mut site, &nats), [1]);
    relay.silence_connections();
    site.deposit("a", [2, 3]);
    assert_eq!(stored(&mut site, &nats), [1, 2, 3]);
}

#[test]
fn a_denial_is_named_and_heals_with_the_permission_or_the_password() {
    let users = |password: &str, permissions: &str| {
        format!(
            "authorization {{ timeout: 30, users: [{{user: admin, password: admin}}, \
             {{user: phalanx, password: {password}, permissions: {{{permissions}}}}}] }}\n"
        )
    };
    let admin = ConnectOptions::with_user_and_password("admin".into(), "admin".into());
    let denied = users("first", "publish: {deny: payments}");
    let Some(mut nats) = Nats::configured("a_denial_is_named", &denied, admin) else {
        return;
    };
    let directory = temp_dir();
    let file = directory.path().join("password");
    fs::write(&file, "first").unwrap();
    let keys = format!("username = \"phalanx\"\npassword_file = {file:?}\n");
    let mut site = subscribed(nats.server.address, &keys);
    site.deposit("a", [1]);
    wait_error(&mut site.http, "s", "Permissions Violation for Publish");

    nats.reload(&users("first", "subscribe: {deny: \"_INBOX.>\"}"));
    wait_error(
        &mut site.http,
        "s",
        "Permissions Violation for Subscription",
    );
    nats.reload(&users("first", ""));
    assert_eq!(stored(&mut site, &nats), [1]);

    nats.reload(&users("second", ""));
    nats.server.kill();
    nats.server.start();
    site.deposit("a", [2]);
    wait_error(&mut site.http, "s", "authorization violation");
    fs::write(&file, "second\n").unwrap();
    assert_eq!(stored(&mut site, &nats), [1, 2]);
}

#[test]
fn a_creds_file_logs_in_and_is_read_again() {
    const TEST: &str = "a_creds_file_logs_in_and_is_read_again";
    let Some(directory) = super::support::node_programs(TEST) else {
        return;
    };
    let mut program = Command::new("node");
    tools::run(program.arg("make_nats_creds.mjs").current_dir(&directory));
    let read = |name: &str| fs::read_to_string(directory.path().join(name)).unwrap();
    let admin = ConnectOptions::with_credentials(&read("writer.creds")).unwrap();
    let Some(nats) = Nats::configured(TEST, &read("operator.conf"), admin) else {
        return;
    };
    let file = directory.path().join("phalanx.creds");
    fs::write(&file, read("reader.creds")).unwrap();
    let keys = format!("credentials_file = {file:?}\n");
    let mut site = subscribed(nats.server.address, &keys);
    site.deposit("a", [1, 2]);
    wait_error(&mut site.http, "s", "Permissions Violation for Publish");

    let on_windows = format!("\u{feff}{}", read("writer.creds").replace('\n', "\r\n"));
    fs::write(&file, on_windows).unwrap();
    assert_eq!(stored(&mut site, &nats), [1, 2]);

    let config = directory.path().join("node.toml");
    let as_token = keys.replace("credentials_file", "token_file");
    fs::write(&config, sink("x", nats.server.address, "x") + &as_token).unwrap();
    let mut check = Command::new(harness::node::binary());
    let refusal = tools::try_run(check.arg("check-config").arg(config)).unwrap_err();
    assert!(
        refusal.to_string().contains("set `credentials_file`"),
        "{refusal}"
    );
}
