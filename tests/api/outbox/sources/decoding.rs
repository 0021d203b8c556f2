//! Records that are not JSON in UTF-8: inboxes with `decode`, and what a source does without it.

use std::panic::{AssertUnwindSafe, catch_unwind};

use harness::client;
use harness::contracts::{with_account, with_rust_contract};
use harness::http::Request;
use harness::inbox::amounts;
use harness::standby::Site;
use serde_json::{Value, json};

use super::bus::Bus;
use super::{MODULE, Sources as _, configured, message, payment, post};

const DECODERS: &str = include_str!("decoding.js");
const PAGE: &str = include_str!("../../../../docs/sources/decoding.md");
/// What a schema registry's serializer writes before a value: a zero, and the schema's id.
const PREFIX: &str = "\0\0\0\0\x07";

/// Inboxes without `decode`.
const UNDECODED: &str = r#"
const deposit = (cents) => [{ send: "account", id: "a", command: "Deposit", body: { amount_cents: cents }, retryable: [] }];
export default {
  api: 3,
  inboxes: {
    keyed: { id: (body, headers) => headers["payment-id"] ?? headers["phalanx-key"], map: (body) => deposit(body.cents) },
    pings: { map: (event) => deposit(Number(event.id)) },
  },
};"#;

fn hex(bytes: impl AsRef<[u8]>) -> String {
    let digits = bytes.as_ref().iter().map(|it| format!("{it:02x}"));
    Vec::from_iter(digits).concat()
}

/// Starts a node that has read the whole topic with this inbox. The accounts `a`, `a-200` and `a-201` are open.
fn read_by(bus: &Bus, module: &str, inbox: &str) -> Site {
    let site = configured(1, 1, &bus.source(inbox)).serving();
    for account in ["a", "a-200", "a-201"] {
        site.ok(&client::open(account));
    }
    match module.contains("rust.contract") {
        true => site.deploy_as_is(&with_rust_contract(module, site.address())),
        false => site.deploy(module),
    }
    site.wait_caught_up();
    site
}

/// Sends records whose key, body and headers' values are in [`hex`] to a new topic.
fn send_hex(bus: &mut Bus, topic: &'static str, records: impl IntoIterator<Item = Value>) {
    bus.create(topic);
    bus.request("send_hex", json!({"messages": Value::from_iter(records)}));
}

fn history(site: &Site, account: &str) -> String {
    let path = format!("/v1/aggregates/account/{account}/events");
    site.any_node().get(&path).text()
}

fn an_event_without_data_is_applied(bus: &mut Bus) {
    let event = |id: &str| {
        json!({"headers": {
            "ce_specversion": hex("1.0"), "ce_source": hex("/bank"), "ce_type": hex("ping"), "ce_id": hex(id),
        }})
    };
    let tombstone = json!({"key": hex("k"), "headers": {"ce_type": hex("ping")}});
    send_hex(
        bus,
        "pings",
        [event("1"), tombstone, event("2"), event("1")],
    );
    let site = read_by(bus, UNDECODED, "pings");
    assert_eq!(amounts(&mut site.any_node(), "a"), [1, 2]);
    site.wait_counted("ignored", 1);
}

fn integer_keys_stay_distinct(bus: &mut Bus) {
    let record = |it: u32| json!({"key": hex(it.to_be_bytes()), "body": hex(json!({"cents": it + 1}).to_string())});
    send_hex(bus, "keys", (0..200).map(record));
    let site = read_by(bus, UNDECODED, "keyed");
    assert_eq!(amounts(&mut site.any_node(), "a").len(), 200);
}

fn a_binary_header_is_left_out(bus: &mut Bus) {
    let record = |it: u8| json!({"headers": {"payment-id": hex([it])}, "body": hex(json!({"cents": it}).to_string())});
    send_hex(bus, "headers", [254, 255].map(record));
    let site = read_by(bus, UNDECODED, "keyed");
    assert_eq!(amounts(&mut site.any_node(), "a"), [254, 255]);
}

fn a_binary_attribute_is_left_out(bus: &mut Bus) {
    let headers = json!({
        "ce_specversion": hex("1.0"), "ce_source": hex("/bank"), "ce_type": hex("ping"), "ce_id": hex("1"),
        "ce_checksum": hex([255]),
    });
    let record = json!({"headers": headers, "body": hex("{}")});
    send_hex(bus, "attributes", [record]);
    let site = read_by(bus, UNDECODED, "pings");
    assert_eq!(amounts(&mut site.any_node(), "a"), [1]);
}

fn the_example_of_the_manual_works(bus: &mut Bus) {
    let key = hex(200_i32.to_be_bytes());
    let deposit = json!({"key": key, "body": hex(format!("{PREFIX}{{\"cents\": 5}}"))});
    let unframed = json!({"key": key, "body": hex("{}")});
    let tombstone = json!({"key": hex(201_i32.to_be_bytes())});
    let records = [deposit.clone(), deposit, unframed, tombstone];
    send_hex(bus, "manual", records);
    let (_, example) = PAGE.split_once("```js\n").unwrap();
    let site = read_by(bus, example.split_once("```").unwrap().0, "deposits");
    assert_eq!(amounts(&mut site.any_node(), "a-200"), [5, 5]);
    site.wait_parked(&["0-2"]);
    assert!(history(&site, "a-201").contains("Closed"));
}

fn equal_tombstones_stay_distinct(bus: &mut Bus) {
    let tombstone = json!({"headers": {"Binary": hex([0, 255]), "empty": null}});
    send_hex(bus, "tombstones", [tombstone.clone(), tombstone]);
    let site = read_by(bus, DECODERS, "record");
    let history = history(&site, "a");
    for offset in 0..2 {
        let seen = format!("\"||Binary=0,255,empty=null|tombstones|0|{offset}|true\"");
        assert!(history.contains(&seen), "{history}");
    }
}

/// The broker starts slowly, so the scenarios share it. All of them run, even if one fails.
#[test]
fn kafka_records_of_every_shape_are_applied() {
    let Some(mut bus) = Bus::kafka("kafka_records_of_every_shape_are_applied", None) else {
        return;
    };
    let scenarios: [fn(&mut Bus); 6] = [
        an_event_without_data_is_applied,
        integer_keys_stay_distinct,
        a_binary_header_is_left_out,
        a_binary_attribute_is_left_out,
        the_example_of_the_manual_works,
        equal_tombstones_stay_distinct,
    ];
    let passed = scenarios.map(|it| catch_unwind(AssertUnwindSafe(|| it(&mut bus))).is_ok());
    assert_eq!(passed, [true; 6]);
}

#[test]
fn decode_reads_another_content_type_and_ignores_or_parks() {
    let Some(mut bus) = Bus::nats("decode_reads_another_content_type_and_ignores_or_parks") else {
        return;
    };
    let large = format!("p-2,3,{}", "é".repeat(10_000));
    let lines = [
        "p-1,1",
        "p-1,1",
        "heartbeat",
        "Lovelace",
        ",2",
        ",2",
        &large,
    ];
    bus.send(
        lines.map(|it| json!({"key": it.len().to_string(), "body": it, "headers": {"Content-Type": "text/csv"}})),
    );
    let site = read_by(&bus, DECODERS, "csv");
    site.wait_deposits("a", [1, 2, 2, 3]);
    assert!(history(&site, "a").contains("text/csv"));
    site.wait_counted("ignored", 1);

    let parked = site.wait_parked(&["0-4"]);
    let reason = "module-failed: the message cannot be read or mapped";
    assert_eq!(parked[0]["reason"], reason);
    assert!(!site.act("resume").to_string().contains("Lovelace"));
    let retried = site.any_node().send(&post("parked/0-4/retry")).text();
    assert!(retried.contains("no amount for Lovelace"), "{retried}");

    site.ok(&Request::post(
        "/v1/inbox/csv",
        r#"{"id": "p-3", "cents": 4}"#,
    ));
    site.wait_deposits("a", [1, 2, 2, 3, 4]);
}

#[test]
fn a_decoded_cloud_event_is_identified_by_its_source_and_id() {
    let Some(mut bus) = Bus::nats("a_decoded_cloud_event_is_identified_by_its_source_and_id")
    else {
        return;
    };
    bus.send([1, 1, 2].map(|it| message("a", format!("{PREFIX}{}", payment("a", it)))));
    let site = read_by(&bus, DECODERS, "wrapped");
    for amount in [2, 3] {
        let event = payment("a", amount).to_string();
        site.ok(&Request::post("/v1/inbox/wrapped", event));
    }
    site.wait_deposits("a", [1, 2, 3]);
}

#[test]
fn a_deployment_is_refused_for_an_inbox_that_loses_decode() {
    let site = configured(1, 1, "").serving();
    site.deploy(&MODULE.replace("plain: {", "plain: { decode: () => undefined,"));
    let request = Request::new("PUT", "/v1/modules/bank").header("Content-Type", "text/javascript");
    let answer = site.any_node().send(&request.body(with_account(MODULE)));
    assert_eq!(answer.status, 409, "{}", answer.text());
    let reason = "the inbox `plain` loses its `decode`";
    assert!(answer.text().contains(reason), "{}", answer.text());
}
