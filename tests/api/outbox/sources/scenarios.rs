//! Scenarios that both brokers must pass. Each has its own topic and node, so that they can share a broker.

use std::fs;

use harness::cases::assert_problem;
use harness::inbox::event;
use serde_json::{Value, json};

use super::bus::Bus;
use super::{
    Sources as _, configured, message, payment, plain, post, prepared, reading, structured,
    unmappable,
};
use crate::outbox::brokers::PASSWORD;

/// A CloudEvent in binary mode. The prefix of its headers depends on the broker.
fn binary(prefix: &str, amount: i64) -> Value {
    let event = payment("a", amount);
    let mut message = message("a", &event["data"]);
    message["headers"] = json!({"content-type": "application/json"});
    for name in ["specversion", "source", "id", "type"] {
        message["headers"][format!("{prefix}{name}")] = event[name].clone();
    }
    message
}

pub(super) fn cloud_events_in_both_modes(bus: &mut Bus) {
    let prefix = if bus.is_kafka() { "ce_" } else { "ce-" };
    for (topic, inbox) in [("rust", "payments"), ("module", "events")] {
        bus.create(topic);
        let site = reading(&bus.source(inbox));
        bus.send([
            structured("a", 1),
            binary(prefix, 2),
            // The same events in the other mode are duplicates.
            binary(prefix, 1),
            structured("a", 2),
            message("a", event("other", "payment.announced", json!({}))),
            // The account rejects this amount, which is a final outcome.
            structured("a", 0),
            message("a", payment("a", 3)),
        ]);
        site.wait_deposits("a", 1..=3);
        assert_eq!(site.wait_caught_up()["parked"], 0);
        site.wait_counted("handled", 6);
        site.wait_counted("ignored", 1);
    }
}

pub(super) fn plain_json_with_and_without_ids(bus: &mut Bus) {
    bus.create("plain");
    let mut site = reading(&bus.source("plain"));
    let id_in_body = message("a", json!({"id": "p-2", "account": "a", "cents": 2}));
    let mut id_in_header = plain("a", 3);
    id_in_header["headers"] = json!({"Payment-Id": "p-3"});
    let messages = [plain("a", 1), id_in_body, id_in_header];
    bus.send(messages.iter().chain(&messages).cloned());
    site.wait_deposits("a", [1, 2, 3, 1]);

    // A second source reads the same messages again, and must derive the same ids.
    let second = bus
        .source("plain")
        .replace("sources.bank", "sources.second");
    site = site.with(|setup| setup.with_config(&second)).serving();
    // This message names its account only in its key.
    bus.send([message("a", json!({"cents": 4}))]);
    site.wait_for(
        "/v1/sources/second",
        "/partitions/0/offset",
        bus.first_offset() + 7,
    );
    site.wait_deposits("a", [1, 2, 3, 1, 4]);
}

pub(super) fn a_missing_topic_is_not_created(bus: &mut Bus) {
    bus.topic = "absent";
    let site = prepared(configured(1, 2, &bus.source("plain")));
    let reason = match bus.is_kafka() {
        true => "UnknownTopicOrPartition",
        false => "stream not found",
    };
    assert_eq!(site.wait_state("failing", reason)["lag"], Value::Null);
    site.wait_finding("source-failing");
    site.wait_gauge("failing", 1);
    assert_eq!(bus.request("exists", json!({})), false);
    bus.create("absent");
    bus.send([plain("a", 1)]);
    site.wait_deposits("a", [1]);
    site.wait_gauge("failing", 0);
}

pub(super) fn latest_applies_only_to_the_first_start(bus: &mut Bus) {
    bus.create("latest");
    bus.send([plain("a", 1)]);
    let mut site = reading(&(bus.source("plain") + "start = \"latest\"\n"));
    site.kill();
    bus.send([plain("a", 2)]);
    site.serving().wait_deposits("a", [2]);
}

pub(super) fn earliest_is_the_oldest_retained_message(bus: &mut Bus) {
    bus.create("earliest");
    bus.send((1..=3).map(|it| plain("a", it)));
    let before = bus.first_offset() + 1;
    bus.request("truncate", json!({"before": before}));
    reading(&bus.source("plain")).wait_deposits("a", [2, 3]);
}

pub(super) fn dropped_offsets_stop_the_source(bus: &mut Bus) {
    bus.create("dropped");
    let (site, first) = (reading(&bus.source("plain")), bus.first_offset());
    let parked = format!("0-{first}");
    bus.send([unmappable("a", 9), plain("a", 1)]);
    site.wait_parked(&[&parked]);
    site.wait_deposits("a", [1]);
    site.wait_caught_up();
    site.act("pause");
    bus.send((2..=5).map(|it| plain("a", it)));
    bus.request("truncate", json!({"before": first + 4}));

    // The restart discards anything that the node has fetched in advance.
    let site = site.serving();
    let gap = format!("offsets {} to {}", first + 2, first + 3);
    site.wait_state("paused", &gap);
    site.act("resume");
    let status = site.wait_state("stopped", &gap);
    assert_eq!(status["partitions"][0]["has_gap"], true);
    site.wait_finding("source-stopped");
    site.wait_gauge("failing", 1);
    assert_problem(&site.send(&post("resume")), 409, "source-conflict");
    site.cli(&["sources", "resume", "bank"]).fails(1, &gap);
    site.wait_deposits("a", [1]);

    site.cli(&["sources", "resume", "bank", "--accept-gap"])
        .ok();
    site.wait_deposits("a", [1, 4, 5]);
    site.wait_gauge("failing", 0);
    let retry = site.send(&post(&format!("parked/{parked}/retry")));
    assert_problem(&retry, 409, "source-conflict");
    site.wait_parked(&[&parked]);
}

pub(super) fn a_recreated_topic_stops_the_source(bus: &mut Bus) {
    bus.create("recreated");
    let mut site = reading(&bus.source("plain"));
    bus.send([plain("a", 1), unmappable("a", 9)]);
    site.wait_source(|it| it["parked"] == 1 && it["lag"] == 0);
    let mut expected = vec![1];
    // Each new topic is longer than the old one, so the stored offset exists in it. Its first message has the same
    // offset and body as before, but is a new message.
    for (is_node_down, count) in [(true, 3), (false, 5)] {
        if is_node_down {
            site.kill();
        }
        bus.request("delete", json!({}));
        bus.create("recreated");
        bus.send((1..=count).map(|it| plain("a", it)));
        if is_node_down {
            site = site.serving();
        }
        let status = site.wait_state("stopped", "");
        assert_eq!(status["partitions"][0]["has_gap"], true);
        site.wait_deposits("a", expected.clone());
        site.act("resume?accept_gap=true");
        expected.extend(1..=count);
        site.wait_deposits("a", expected.clone());
        assert_eq!(site.wait_caught_up()["parked"], 0);
    }
}

pub(super) fn a_restored_topic_that_has_grown_again_stops_the_source(bus: &mut Bus) {
    bus.create("restored");
    bus.send([plain("a", 1)]);
    bus.back_up();
    bus.send([unmappable("a", 9), plain("a", 2)]);
    let site = reading(&bus.source("plain"));
    site.wait_deposits("a", [1, 2]);
    // The pause and the restart keep the source from seeing the topic while it is shorter.
    site.act("pause");
    let site = site.serving();
    bus.restore();
    bus.send((3..=5).map(|it| plain("a", it)));

    // A retry must not apply the message that now has the parked one's offset.
    site.wait_source(|it| it["lag"] == 1);
    let parked = format!("0-{}", bus.first_offset() + 1);
    site.cli(&["sources", "retry", "bank", &parked])
        .fails(1, "lost or replaced");
    site.act("resume");
    let status = site.wait_state("stopped", "lost or replaced");
    assert_eq!(status["partitions"][0]["has_gap"], true);
    site.wait_deposits("a", [1, 2]);
    site.act("resume?accept_gap=true");
    site.wait_deposits("a", 1..=5);
    assert_eq!(site.wait_caught_up()["parked"], 0);
}

/// The broker must require a login. `refusal` is a part of the error for a wrong password.
pub(super) fn a_corrected_password_is_reloaded(bus: &mut Bus, refusal: &str) {
    const WRONG: &str = "incorrect-zebra";
    bus.create("login");
    bus.send([plain("a", 1)]);
    let file = bus.server.directory.path().join("password");
    fs::write(&file, WRONG).unwrap();
    let site = prepared(configured(1, 2, &bus.source("plain")));
    let status = site.wait_state("failing", refusal).to_string();
    assert!(!(status + &site.cluster.node(1).log()).contains(WRONG));
    fs::write(&file, PASSWORD).unwrap();
    site.wait_deposits("a", [1]);
}
