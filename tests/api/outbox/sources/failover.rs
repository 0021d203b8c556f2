//! Three nodes apply each message once and in order, while nodes and the broker are killed.

use std::collections::BTreeMap;

use harness::backup::balance;
use harness::standby::Site;
use harness::wait;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::bus::Bus;
use super::{
    Sources as _, account_for, configured, plain, prepared, spread, structured, unmappable,
};
use crate::outbox::support::SOON;

const MESSAGES_PER_KILL: i64 = 2_000;
/// A kill that comes after the last message was applied is repeated with new messages.
const MAX_ATTEMPTS: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    Reader,
    OtherNode,
    Broker,
    AllNodes,
}

/// Asserts that the export has the deposits from 1 to `last`, once each and in order within each account. Returns
/// the time of the newest one.
fn check_export(site: &Site, last: i64) -> Timestamp {
    let export = site.cli(&["export", "--type", "account"]).ok();
    let (mut found, mut newest) = (BTreeMap::<String, Vec<i64>>::new(), Timestamp::MIN);
    for line in export.lines() {
        let event: Value = line.parse().unwrap();
        if let Some(amount) = event["data"]["amount_cents"].as_i64() {
            let account = event["subject"].as_str().unwrap().to_owned();
            found.entry(account).or_default().push(amount);
            newest = newest.max(event["time"].as_str().unwrap().parse().unwrap());
        }
    }
    let mut expected = BTreeMap::<String, Vec<i64>>::new();
    for amount in 1..=last {
        expected
            .entry(account_for(amount))
            .or_default()
            .push(amount);
    }
    assert_eq!(found, expected);
    newest
}

/// Builds a backlog that ends with the amount `last`, and kills the victim once the source has begun to apply it.
/// Returns whether a part of the backlog was applied only after the kill.
fn kill_during_backlog(
    site: &mut Site,
    bus: &mut Bus,
    victim: Victim,
    mut backlog: Vec<Value>,
    last: i64,
) -> bool {
    if victim == Victim::Broker {
        // The padding makes the backlog too large to fetch at once.
        for message in &mut backlog {
            message["body"] = format!("{:4000}", message["body"].as_str().unwrap()).into();
        }
    }
    site.act("pause");
    bus.send(backlog);
    let reader = site.wait_source(|it| it["node"].is_u64())["node"]
        .as_u64()
        .unwrap();
    let nodes = match victim {
        Victim::Reader => vec![reader],
        Victim::OtherNode => vec![reader % 3 + 1],
        Victim::Broker => vec![],
        Victim::AllNodes => vec![1, 2, 3],
    };
    let mut http = site.any_node();
    let before = balance(&mut http, "a-1");
    site.act("resume");
    wait::until_closely("the first deposit of the backlog", SOON, || {
        (balance(&mut http, "a-1") > before).then_some(())
    });

    nodes.iter().for_each(|&node| site.cluster.kill(node));
    if victim == Victim::Broker {
        bus.server.kill();
        site.wait_source(|it| it["state"] == "failing" && it["lag"].is_null());
    }
    let killed_at = Timestamp::now();
    match victim {
        // The other two nodes must finish without it.
        Victim::Reader | Victim::OtherNode => site.wait_spread(last),
        Victim::Broker => bus.server.start(),
        Victim::AllNodes => {}
    }
    nodes.iter().for_each(|&node| site.cluster.start(node));
    site.cluster.wait_settled();
    site.wait_spread(last);
    assert_eq!(site.wait_caught_up()["parked"], 0);
    check_export(site, last) > killed_at
}

fn apply_under_kills(bus: &mut Bus, inbox: &str, encode: fn(&str, i64) -> Value) {
    use Victim::{AllNodes, Broker, OtherNode, Reader};

    let mut site = prepared(configured(3, 4, &bus.source(inbox)));
    site.wait_caught_up();
    let mut last = 0;
    for victim in [Reader, Broker, OtherNode, AllNodes, Reader] {
        let was_interrupted = (0..MAX_ATTEMPTS).any(|_| {
            let backlog = spread(encode, last + 1..=last + MESSAGES_PER_KILL);
            last += MESSAGES_PER_KILL;
            kill_during_backlog(&mut site, bus, victim, backlog, last)
        });
        assert!(was_interrupted, "every kill of {victim:?} came too late");
    }
}

#[test]
fn kafka_delivers_10_000_cloud_events_once_and_in_order_under_kills() {
    if let Some(mut bus) = Bus::kafka("a Kafka source under kills", Some("plain")) {
        bus.request("grow", json!({"partitions": 3}));
        apply_under_kills(&mut bus, "payments", structured);
    }
}

#[test]
fn nats_delivers_10_000_messages_without_ids_once_and_in_order_under_kills() {
    if let Some(mut bus) = Bus::nats("a NATS source under kills") {
        apply_under_kills(&mut bus, "plain", plain);
    }
}

#[test]
fn a_leader_transfer_moves_the_reader_and_its_gauges_and_any_node_answers() {
    let Some(mut bus) = Bus::nats("a source after a leader transfer") else {
        return;
    };
    let site = prepared(configured(3, 2, &bus.source("plain")));
    bus.send([unmappable("a", 4)]);
    for reader in 1..=3_u64 {
        site.cluster.transfer(0, reader);
        bus.send([plain("a", reader as i64)]);
        site.wait_deposits("a", 1..=reader as i64);
        for node in 1..=3 {
            super::wait_source(&mut site.cluster.client(node), |it| {
                it["node"] == reader && it["lag"] == 0 && it["parked"] == 1
            });
            wait::until("only the reader reports the parked message", SOON, || {
                let parked = site.cluster.node(node).metric("phalanx_source_parked");
                ((parked == Some(1.0)) == (node == reader)).then_some(())
            });
        }
    }
    site.deploy_fix();
    wait::until(
        "node 1 forwards the retry to the corrected inbox",
        SOON,
        || (site.send(&super::post("parked/0-1/retry")).status == 200).then_some(()),
    );
    site.wait_deposits("a", 1..=4);
}
