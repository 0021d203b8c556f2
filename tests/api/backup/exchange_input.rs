//! The CloudEvents formats that an import accepts, and its deduplication.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::backup::balance;
use harness::node::NodeSetup;
use serde_json::{Value, json};

use super::exchange::import;
use super::{BackupSite, phalanx};

fn event(id: &str, name: &str, data: Value, more: Value) -> Value {
    let mut event = json!({
        "specversion": "1.0", "id": id, "source": "/account/a-1", "type": name,
        "time": "2020-01-02T00:00:00Z", "data": data,
    });
    let attributes = event.as_object_mut().unwrap();
    attributes.extend(more.as_object().unwrap().clone());
    event
}

fn opened(id: &str, more: Value) -> Value {
    let data = json!({"owner": "Zo\u{eb} ]", "currency": "EUR"});
    event(id, "AccountOpened", data, more)
}

fn deposit(id: &str, amount_cents: i64, more: Value) -> Value {
    let data = json!({"amount_cents": amount_cents});
    event(id, "MoneyDeposited", data, more)
}

fn lines(events: &[Value]) -> String {
    events.iter().map(|event| format!("{event}\n")).collect()
}

fn export(setup: &NodeSetup) -> String {
    phalanx(&["export", "--data-dir", setup.data_dir.to_str().unwrap()]).ok()
}

/// Imports a text, and returns the summary and the export of the result.
fn round_trip(text: &str) -> (String, String) {
    let site = BackupSite::new();
    let setup = site.plain("a");
    (import(&site, &setup, text.as_bytes()).ok(), export(&setup))
}

#[track_caller]
fn assert_refused(text: &str, words: &str) {
    let site = BackupSite::new();
    let setup = site.plain("a");
    import(&site, &setup, text.as_bytes()).fails(1, words);
    assert!(!setup.data_dir.exists());
}

#[test]
fn a_repeated_event_is_stored_once_and_a_reused_id_is_refused() {
    let events = [opened("1", json!({})), deposit("2", 5, json!({}))];
    let (_, once) = round_trip(&lines(&events));
    // Simulate a broker's redelivery, and two overlapping exports.
    for text in [lines(&events).repeat(2), once.repeat(2)] {
        let (said, stored) = round_trip(&text);
        assert!(said.contains("2 events were skipped"), "{said}");
        assert_eq!(stored, once);
    }
    let reused = lines(&events) + &lines(&[deposit("2", 6, json!({}))]);
    assert_refused(&reused, "line 3: an earlier event has the same `source`");
    let edited = once.replace("\"amount_cents\":5", "\"amount_cents\":6");
    assert_refused(&(once + &edited), "line 4: an earlier event has the same");

    // Ids are unique per source, and an event without an id is never a duplicate.
    let unnamed = deposit("", 5, json!({"id": null}));
    let other = opened("1", json!({"source": "/account/a-2"}));
    let (said, _) = round_trip(&lines(&[
        events[0].clone(),
        other,
        unnamed.clone(),
        unnamed,
    ]));
    assert!(said.starts_with("imported 4 events"), "{said}");
}

#[test]
fn subjects_of_one_source_are_never_one_aggregate() {
    let events = |source: &str| {
        let of = |subject| json!({"source": source, "subject": subject});
        lines(&[
            opened("1", of("a")),
            opened("2", of("b")),
            deposit("3", 5, of("a")),
            deposit("4", 7, of("b")),
        ])
    };
    assert_refused(&events("/account/europe"), "line 2: its `subject` is `b`");
    let unnamed = opened("1", json!({"source": "/bank/account"}));
    assert_refused(&lines(&[unnamed]), "with the id in `subject`");
    let site = BackupSite::new();
    let setup = site.plain("a");
    let text = events("https://bank.example/account");
    import(&site, &setup, text.as_bytes()).ok();
    let node = setup.start();
    let mut http = node.client();
    assert_eq!((balance(&mut http, "a"), balance(&mut http, "b")), (5, 7));
}

#[test]
fn a_correlation_id_is_kept() {
    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let given = [
        json!({"correlationid": "order \"17\""}),
        json!({"correlationid": "order-17", "causationid": "order/17/2"}),
        json!({"correlationid": "order-17", "traceparent": trace}),
        json!({"correlationid": "k", "causationid": "k"}),
    ];
    let deposits = (1..).zip(&given);
    let deposits = deposits.map(|(n, more)| deposit(&n.to_string(), n, more.clone()));
    let mut events = vec![opened("0", json!({}))];
    events.extend(deposits);
    let (_, stored) = round_trip(&lines(&events));
    assert_eq!(stored.lines().count(), 5);
    for (line, given) in stored.lines().skip(1).zip(&given) {
        let event: Value = serde_json::from_str(line).unwrap();
        for attribute in ["correlationid", "causationid", "traceparent"] {
            assert_eq!(event[attribute], given[attribute], "{line}");
        }
    }
}

#[test]
fn every_form_of_the_json_format_gives_the_same() {
    let events = [opened("1", json!({})), deposit("2", 5, json!({}))];
    let (_, expected) = round_trip(&lines(&events));
    let encoded = events.clone().map(|mut event| {
        let data = event.as_object_mut().unwrap().remove("data").unwrap();
        event["data_base64"] = STANDARD.encode(data.to_string()).into();
        event
    });
    let [first, second] = &events;
    for text in [
        json!(events).to_string(),
        format!("\u{feff}{:#}\n", json!(events)).replace('\n', "\r\n"),
        format!("[{first}][]\n[{second}]"),
        format!("{first:#}\n{second:#}"),
        lines(&encoded),
    ] {
        assert_eq!(round_trip(&text).1, expected, "{text}");
    }

    let binary = |data: Value, encoded| {
        lines(&[event(
            "1",
            "AccountOpened",
            data,
            json!({"data_base64": encoded}),
        )])
    };
    let unknown = event("2", "Deposited", json!({}), json!({}));
    for (text, words) in [
        (format!("[{first},{second}"), "no closing `]`"),
        (format!("[{first}\n{second}]"), "followed by `,` or `]`"),
        (
            format!("[{first},\n\n{unknown}]"),
            "line 3, event 2 of the batch: `account` has no event",
        ),
        ("[]".to_owned(), "holds no events"),
        (binary(Value::Null, "e30!"), "is not base64"),
        (binary(Value::Null, "AAEC"), "fields as JSON"),
        (binary(json!({}), "e30="), "both `data` and `data_base64`"),
    ] {
        assert_refused(&text, words);
    }
}

#[test]
fn the_limit_of_size_is_that_of_an_event_and_not_of_a_batch() {
    let site = BackupSite::new();
    let setup = site.plain("a").set("TRANSPORT__MAX_MESSAGE_BYTES", 4 << 20);
    let batch = |count: usize, bytes: usize| {
        let padded = |n: usize| deposit(&n.to_string(), 1, json!({"note": "x".repeat(bytes)}));
        Value::from_iter((0..count).map(padded)).to_string()
    };
    let refused = import(&site, &setup, batch(1, 3 << 20).as_bytes());
    refused.fails(
        1,
        "event 1 of the batch: the event is larger than 2097152 bytes",
    );
    let said = import(&site, &setup, batch(50, 100_000).as_bytes()).ok();
    assert!(said.starts_with("imported 50 events"), "{said}");
}
