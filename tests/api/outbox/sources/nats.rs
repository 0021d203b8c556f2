//! Sources that read from JetStream, while the stream and the server change.

use serde_json::json;

use super::bus::Bus;
use super::{Sources as _, configured, plain, prepared, reading, scenarios};

#[test]
fn a_source_waits_for_its_stream_and_starts_where_it_is_configured_to() {
    if let Some(mut bus) = Bus::nats("the start of a NATS source") {
        scenarios::a_missing_topic_is_not_created(&mut bus);
        scenarios::earliest_is_the_oldest_retained_message(&mut bus);
        scenarios::latest_applies_only_to_the_first_start(&mut bus);
    }
}

#[test]
fn a_purged_stream_stops_the_source_until_the_gap_is_accepted() {
    if let Some(mut bus) = Bus::nats("a source of a purged stream") {
        scenarios::dropped_offsets_stop_the_source(&mut bus);
    }
}

#[test]
fn a_recreated_stream_stops_the_source_until_the_gap_is_accepted() {
    if let Some(mut bus) = Bus::nats("a source of a recreated stream") {
        scenarios::a_recreated_topic_stops_the_source(&mut bus);
    }
}

#[test]
fn a_restored_stream_stops_the_source_until_the_gap_is_accepted() {
    if let Some(mut bus) = Bus::nats("a source of a restored stream") {
        scenarios::a_restored_topic_that_has_grown_again_stops_the_source(&mut bus);
    }
}

#[test]
fn a_deleted_last_message_is_passed_but_a_replaced_one_of_any_subject_is_not() {
    let Some(mut bus) = Bus::nats("a source whose last message changes") else {
        return;
    };
    bus.send([plain("a", 1), plain("a", 2)]);
    let mut site = reading(&(bus.source("plain") + "subjects = [\"deposits.a\"]\n"));
    bus.request("remove", json!({"offset": 2}));
    bus.send([plain("a", 3)]);
    site.wait_deposits("a", 1..=3);

    bus.back_up();
    bus.send([plain("a-1", 9)]);
    site.wait_source(|it| it["partitions"][0]["offset"] == 5);
    site.store_progress();
    site.kill();
    // The stream gets its former length again, so there is nothing new to fetch.
    bus.restore();
    bus.send([plain("a", 4)]);
    let site = site.serving();
    site.wait_state("stopped", "lost or replaced");
    site.act("resume?accept_gap=true");
    site.wait_deposits("a", 1..=4);
}

#[test]
fn a_source_logs_in_over_tls_and_reloads_its_password() {
    if let Some(mut bus) = Bus::secure_nats("the login of a NATS source") {
        scenarios::a_corrected_password_is_reloaded(&mut bus, "authorization violation");
    }
}

/// Some servers report another creation time for a stream that was updated between two restarts.
#[test]
fn an_updated_stream_is_not_mistaken_for_a_new_one() {
    let Some(mut bus) = Bus::nats("a source of an updated stream") else {
        return;
    };
    let site = reading(&bus.source("plain"));
    bus.send([plain("a", 1)]);
    site.wait_deposits("a", [1]);
    bus.restart();
    bus.request("update", json!({"config": {"description": "updated"}}));
    bus.restart();
    bus.send([plain("a", 2)]);
    site.wait_deposits("a", [1, 2]);
    site.wait_source(|it| it["partitions"][0]["offset"] == 3);
    site.store_progress();
    let site = site.serving();
    site.wait_caught_up();

    // It is still the same stream when the messages from before the update have expired.
    bus.request("truncate", json!({"before": 2}));
    let site = site.serving();
    bus.send([plain("a", 3)]);
    site.wait_deposits("a", 1..=3);
}

#[test]
fn other_subjects_and_deleted_messages_leave_no_lag() {
    let Some(mut bus) = Bus::nats("a source with a subject filter") else {
        return;
    };
    let accounts = ["a", "a", "a-1", "a-2", "a", "a-2", "a"];
    bus.send((1..).zip(accounts).map(|(amount, it)| plain(it, amount)));
    for offset in [2, 7] {
        bus.request("remove", json!({"offset": offset}));
    }
    let site = reading(&(bus.source("plain") + "subjects = [\"deposits.a\", \"*.a-1\"]\n"));
    site.wait_deposits("a", [1, 5]);
    site.wait_deposits("a-1", [3]);
    site.wait_deposits("a-2", []);
}

/// The message has the form of the marker that NATS 2.11 stores when a subject's last message expires.
#[test]
fn the_marker_of_an_expired_subject_is_ignored() {
    let Some(mut bus) = Bus::nats("a source that reads a marker") else {
        return;
    };
    let marker = json!({"key": "b", "body": "", "headers": {"Nats-Marker-Reason": "MaxAge"}});
    bus.send([plain("a", 1), marker, plain("a", 2)]);
    let site = reading(&bus.source("plain"));
    site.wait_deposits("a", [1, 2]);
    let status = site.wait_source(|it| it["partitions"][0]["offset"] == 4);
    assert_eq!(status["parked"], 0, "{status}");
}

#[test]
fn a_work_queue_is_refused() {
    let Some(mut bus) = Bus::nats("a source of a work queue") else {
        return;
    };
    bus.topic = "jobs";
    bus.request("create", json!({"config": {"retention": "workqueue"}}));
    prepared(configured(1, 2, &bus.source("plain"))).wait_state("failing", "retention");
}
