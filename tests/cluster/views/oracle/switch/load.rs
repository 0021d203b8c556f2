//! The traffic during the oracle's switch, and the checks of its replies.

use std::collections::BTreeSet;
use std::time::Duration;

use harness::backup::{balance, ended, transfer};
use harness::client;
use harness::cluster::Cluster;
use harness::http::{Client, Request};
use harness::standby::traffic::{Success, Traffic};
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use crate::views::bills::charge;

const CLIENTS: usize = 4;
const PAUSE: Duration = Duration::from_millis(100);
const PARTITIONS: u64 = 8;
const FUNDS: i64 = 1_000_000;

pub(super) fn start(source: &Cluster, standby: &Cluster) -> Traffic {
    for partition in 0..PARTITIONS {
        source.store_at(1, &charge(&format!("p{partition}!left"), "ada", 1));
    }
    for account in ["payer", "payee"] {
        source.store_at(1, &client::open(account));
    }
    source.store_at(1, &client::deposit("payer", FUNDS).key("funds"));
    Traffic::start(source, standby, CLIENTS, PAUSE, request)
}

fn request(key: &str, random: &mut StdRng) -> Request {
    let number = random.random_range(0..PARTITIONS);
    let bills = ["left", "right"].map(|name| format!("p{number}!{name}"));
    // They have no partition, so only the boundary keeps them together.
    let people = [number, number + 1].map(|it| format!("person-{it}"));
    let amount: i64 = random.random_range(-3..=3);
    let charge = json!({"person": "eve", "amount": amount});
    let together = |kind: &str, ids: [String; 2], command: &str, body: &Value| {
        let commands = ids.map(|id| json!({"aggregate_type": kind, "aggregate_id": id, "command": command, "body": body}));
        Request::post(
            "/v1/transactions",
            json!({"commands": commands}).to_string(),
        )
        .key(key)
    };
    match random.random_range(0..6) {
        0 => together("bill", bills, "Charge", &charge),
        1 => together("person", people, "Name", &json!({"name": key})),
        2 => transfer(key, "payer", "payee", 1),
        3 => Request::get(&format!("/v1/aggregates/bill/{}", bills[0]))
            .header("Phalanx-Justification", "operator"),
        _ => client::command("bill", &bills[0], "Charge", &charge).key(key),
    }
}

/// Each transfer has ended, and has moved its cent once.
pub(super) fn check_transfers(http: &mut Client, successes: &[Success]) {
    let mut moved = 0;
    for Success { key, reply, .. } in successes {
        if reply["aggregate_type"] == "transfer" {
            assert_eq!(ended(http, key).as_deref(), Some("completed"), "{key}");
            moved += 1;
        }
    }
    let balances = ["payer", "payee"].map(|id| balance(http, id));
    assert_eq!(balances, [FUNDS - moved, moved]);
}

/// The events under the traffic's keys are exactly those that the replies name.
pub(super) fn check_stored_once(export: &str, successes: &[Success]) {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut acknowledged = BTreeSet::new();
    for Success { key, reply, .. } in successes {
        let results = reply["results"].as_array();
        for result in results.map_or(std::slice::from_ref(reply), Vec::as_slice) {
            let (kind, id) = (
                text(&result["aggregate_type"]),
                text(&result["aggregate_id"]),
            );
            if result["events"].is_array() && kind != "transfer" {
                let event = format!("{kind}/{id}/{}", result["sequence_number"]);
                acknowledged.insert((key.clone(), event));
            }
        }
    }
    let mut stored = BTreeSet::new();
    for line in export.lines() {
        let event: Value = serde_json::from_str(line).expect("an event");
        let key = text(&event["causationid"]);
        if key.starts_with("traffic-") {
            assert!(stored.insert((key, text(&event["id"]))), "twice: {event}");
        }
    }
    let lost: Vec<_> = acknowledged.difference(&stored).collect();
    let extra: Vec<_> = stored.difference(&acknowledged).collect();
    assert!(
        lost.is_empty() && extra.is_empty(),
        "lost: {lost:?}\nnever acknowledged: {extra:?}"
    );
    assert!(!stored.is_empty());
}
