//! The three forms of the HTTP binding, as senders write them, and what is refused.

use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::http::{Connection, Request};
use harness::{client, skipped};
use serde_json::{Value, json};

use super::{amounts, binary, blocks, counted, event, outcomes, payment, structured, typed};
use crate::cases::{Fixture, assert_problem};
use crate::docs::history_page::has_curl_with_json;

fn with(mut event: Value, name: &str, value: Value) -> Value {
    event[name] = value;
    event
}

#[test]
fn an_event_is_the_same_in_every_form_and_spelling() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    client::store(&mut http, &client::open("a"));
    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let paid = with(
        payment("17", "a", 5),
        "time",
        json!("2026-11-21T09:30:00.123456789+01:00"),
    );
    let paid = with(paid, "traceparent", json!(trace));
    let first = http.send(&structured(&paid));
    assert_eq!(outcomes(&first), ["accepted"]);

    let encoded = STANDARD.encode(paid["data"].to_string());
    let without_data = with(paid.clone(), "data", Value::Null);
    let other_spelling = json!({"amount_cents": 5.0, "account": "a", "more": 1});
    for request in [
        binary(&paid),
        binary(&paid).without("Content-Type"),
        binary(&with(paid.clone(), "source", json!("\"%2Fbank\""))),
        structured(&json!([paid])),
        structured(&with(paid.clone(), "id", json!(17))),
        structured(&with(paid.clone(), "subject", Value::Null)),
        structured(&with(paid.clone(), "data", other_spelling)),
        structured(&with(without_data, "data_base64", json!(encoded))),
        structured(&paid).header("ce-id", "a copy that does not count"),
        typed("application/json", paid.to_string()),
        typed(
            "Application/CloudEvents+JSON; charset=UTF-8",
            format!("\u{feff}{paid:#}\r\n"),
        ),
    ] {
        assert_eq!(
            outcomes(&http.send(&request)),
            ["accepted again"],
            "{request:?}"
        );
    }
    assert_eq!(amounts(&mut http, "a"), [5]);

    let stored = &http.get("/v1/aggregates/account/a/events").json()[1];
    assert_eq!(stored["occurredat"], "2026-11-21T08:30:00.123456Z");
    assert_eq!(stored["traceparent"], trace);
    assert_eq!(
        stored["position"],
        first.json()["results"][0]["commands"][0]["position"]
    );
    // The stored idempotency key must stay stable: SHA-256 of the source's length, the source and the id.
    assert_eq!(
        stored["causationid"],
        "inbox payments e4341e638ad40dbf11d1684ccd295e4c 0"
    );

    let elsewhere = with(paid, "source", json!("/other"));
    assert_eq!(outcomes(&http.send(&binary(&elsewhere))), ["accepted"]);
}

#[test]
fn headers_that_an_sdk_has_not_escaped_name_the_same_event() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    client::store(&mut http, &client::open("a"));
    let paid = |source: &str, id: &str| with(payment(id, "a", 5), "source", json!(source));
    let first = paid("/tills/front%20desk", "50%25-Zoë");
    assert_eq!(outcomes(&http.send(&structured(&first))), ["accepted"]);

    let escaped = paid("/tills/front%2520desk", "50%2525-Zo%C3%AB");
    for event in [&first, &escaped] {
        assert_eq!(outcomes(&http.send(&binary(event))), ["accepted again"]);
    }
    let address = fixture.node.address;
    let request = String::from_utf8(binary(&first).to_bytes(address)).unwrap();
    let latin_1: Vec<u8> = request.chars().map(|it| it.try_into().unwrap()).collect();
    let mut connection = Connection::open(address).unwrap();
    connection.write(&latin_1).unwrap();
    let reply = connection.read_response(false).unwrap();
    assert_eq!(outcomes(&reply), ["accepted again"]);

    let other = paid("/tills/front%21desk", "50%25-Zoë");
    assert_eq!(outcomes(&http.send(&binary(&other))), ["accepted"]);
}

#[test]
fn a_batch_keeps_each_accounts_order_and_passes_over_unknown_types() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    client::store(&mut http, &client::open("a"));
    client::store(&mut http, &client::open("b"));
    let account = |amount: i64| if amount % 2 == 0 { "a" } else { "b" };
    let mut batch = vec![
        payment("0", "a", 0),
        event("x", "payment.failed", json!("text")),
    ];
    batch.extend((1..=40).map(|n| payment(&n.to_string(), account(n), n)));
    batch.push(payment("2", "a", 2));

    let reply = http.send_once(&structured(&json!(batch)));

    let expected = [
        &["amount-not-positive"][..],
        &["accepted"; 40],
        &["accepted again"],
    ];
    assert_eq!(outcomes(&reply), expected.concat());
    let results = &reply.json()["results"];
    assert_eq!(
        results[1],
        json!({"id": "x", "ignored": true, "commands": []})
    );
    assert_eq!(results[2]["commands"][0]["aggregate_id"], "b");
    assert_eq!(amounts(&mut http, "a"), Vec::from_iter((2..=40).step_by(2)));
    assert_eq!(amounts(&mut http, "b"), Vec::from_iter((1..=39).step_by(2)));

    let xml = binary(&batch[1])
        .without("Content-Type")
        .header("Content-Type", "text/xml");
    assert_eq!(
        http.send(&xml.body("<a/>")).json()["results"][0]["ignored"],
        true
    );
    assert_eq!(
        http.send(&structured(&json!([]))).json(),
        json!({"results": []})
    );
    assert_eq!(counted(&mut http, "events", "ignored"), 2);
    assert_eq!(counted(&mut http, "events", "handled"), 42);
    assert_eq!(counted(&mut http, "commands", "accepted"), 40);
}

#[test]
fn a_bad_event_is_refused_with_its_cause_and_applies_nothing() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    client::store(&mut http, &client::open("a"));
    let good = || payment("1", "a", 5);
    let bad = |name: &str, value: Value| with(good(), name, value);
    let wrong_data = bad("data", json!({"account": "a", "amount_cents": "5"}));
    let garbled = with(bad("data", Value::Null), "data_base64", json!("?"));
    for (request, pointer, words) in [
        (structured(&bad("id", json!(" "))), "/id", "missing"),
        (structured(&bad("id", json!({}))), "/id", "a string"),
        (
            structured(&bad("source", Value::Null)),
            "/source",
            "missing",
        ),
        (
            structured(&bad("specversion", json!("0.3"))),
            "/specversion",
            "1.0",
        ),
        (
            structured(&bad("time", json!("today"))),
            "/time",
            "RFC 3339",
        ),
        (structured(&bad("data", Value::Null)), "/data", "`account`"),
        (structured(&bad("data", json!("5"))), "/data", "JSON object"),
        (structured(&garbled), "/data_base64", "base64"),
        (
            structured(&wrong_data),
            "/data/amount_cents",
            "invalid type",
        ),
        (binary(&wrong_data), "/amount_cents", "invalid type"),
        (
            structured(&json!([good(), wrong_data])),
            "/1/data/amount_cents",
            "invalid type",
        ),
        (structured(&json!([good(), 5])), "/1", "JSON object"),
        (structured(&good()["data"]), "/specversion", "missing"),
        (typed("application/json", "{\"id\":"), "", "EOF"),
    ] {
        let reply = http.send(&request);
        assert_problem(&reply, 400, "malformed-body");
        assert_eq!(reply.json()["pointer"], pointer, "{}", reply.text());
        assert!(reply.text().contains(words), "{}", reply.text());
    }
    let as_text = binary(&good())
        .without("Content-Type")
        .header("Content-Type", "text/plain");
    let unsupported = "unsupported-media-type";
    for (request, status, code) in [
        (binary(&good()).without("ce-id"), 400, "invalid-header"),
        (binary(&good()).header("ce-id", "2"), 400, "invalid-header"),
        (binary(&bad("id", json!("%ff"))), 400, "invalid-header"),
        (
            structured(&json!([good(), payment("2", "a b", 1)])),
            400,
            "invalid-id",
        ),
        (
            structured(&json!(vec![good(); 1001])),
            413,
            "content-too-large",
        ),
        (as_text, 415, unsupported),
        (
            typed("application/cloudevents+protobuf", "x"),
            415,
            unsupported,
        ),
        (
            structured(&good()).header("Content-Encoding", "gzip"),
            415,
            unsupported,
        ),
        (
            Request::post("/v1/inbox/payment", good().to_string()),
            404,
            "not-found",
        ),
    ] {
        assert_problem(&http.send(&request), status, code);
    }
    assert_eq!(amounts(&mut http, "a"), [0; 0]);
    assert_eq!(outcomes(&http.send(&structured(&good()))), ["accepted"]);
}

#[test]
fn the_commands_of_the_page_give_what_it_shows() {
    if !has_curl_with_json() {
        return skipped("the page about inboxes", "no curl of 7.82 or newer");
    }
    let fixture = Fixture::new();
    let address = fixture.setup.address.to_string();
    let script = blocks("sh").join("\n").replace("127.0.0.1:8080", &address);
    let mut shell = Command::new("sh");
    let output = shell
        .args(["-ec", &script])
        .env("no_proxy", "127.0.0.1")
        .output()
        .unwrap();
    let replies = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    let replies: Vec<Value> = replies.map(Result::unwrap).collect();

    let mut shown: Value = blocks("json")[0].parse().unwrap();
    let position = &replies[1]["results"][0]["commands"][0]["position"];
    shown["results"][0]["commands"][0]["position"] = position.clone();
    assert_eq!(replies[1], shown);
    shown["results"][0]["commands"][0]["replayed"] = true.into();
    assert_eq!(replies[2], shown);

    let listed = &fixture.send(&Request::get("/v1/inboxes")).json()["inboxes"][0];
    assert_eq!(listed["name"], "payments");
    assert_eq!(listed["events"][0]["type"], "payment.received");
    assert_eq!(
        listed["events"][0]["schema"]["required"],
        json!(["account", "amount_cents"])
    );
}
