//! Sources that read from Kafka. The broker starts slowly, so each test runs several scenarios.

use harness::cases::assert_problem;
use harness::wait;
use serde_json::{Value, json};

use super::bus::Bus;
use super::{
    Sources as _, configured, message, plain, post, prepared, reading, scenarios, unmappable,
};
use crate::outbox::support::SOON;

fn with(mut message: Value, field: &str, value: impl Into<Value>) -> Value {
    message[field] = value.into();
    message
}

fn only_committed_transactions_are_applied(bus: &mut Bus) {
    let send = |bus: &mut Bus, transaction: &str, amount: i64| {
        bus.request(
            "send",
            json!({"transaction": transaction, "messages": [plain("a", amount)]}),
        );
    };
    bus.create("transactions");
    let site = reading(&bus.source("plain"));
    // Two producers interleave, and each commits and aborts in turn.
    for (committed, aborted, amount) in [("x", "y", 1), ("y", "x", 2)] {
        send(bus, aborted, 98);
        send(bus, committed, amount);
        send(bus, aborted, 99);
        bus.request("commit", json!({"transaction": committed}));
        bus.request("abort", json!({"transaction": aborted}));
    }
    site.wait_deposits("a", [1, 2]);
    // The offset passes six records and four markers.
    site.wait_source(|it| it["partitions"][0]["offset"] == 10 && it["lag"] == 0);

    // An open transaction holds back later messages too. A new node reads the whole topic in one fetch.
    send(bus, "x", 3);
    bus.send([plain("a", 4)]);
    let sites = [site, prepared(configured(1, 2, &bus.source("plain")))];
    for site in &sites {
        site.wait_deposits("a", [1, 2]);
        // Operators wait for a lag of 0 before an export, so it must include the messages that are held back.
        site.wait_source(|it| it["partitions"][0]["offset"] == 10 && it["lag"] == 2);
        site.wait_state("waiting", "open transaction");
    }
    bus.request("commit", json!({"transaction": "x"}));
    for site in &sites {
        site.wait_deposits("a", 1..=4);
        assert_eq!(site.wait_caught_up()["parked"], 0);
    }
}

fn every_codec_is_read_and_a_retry_starts_inside_a_batch(bus: &mut Bus) {
    bus.create("codecs");
    let site = reading(&bus.source("plain"));
    for (amount, codec) in (1..).zip(["gzip", "snappy", "lz4", "zstd"]) {
        // The padding makes the batch span several compression blocks.
        let body = json!({"account": "a", "cents": amount, "padding": "x".repeat(70_000)});
        let large = with(message("a", body), "headers", json!({"empty": null}));
        let messages = [large, unmappable("a-1", amount), plain("a-2", amount)];
        bus.request("send", json!({"codec": codec, "messages": messages}));
    }
    site.wait_parked(&["0-1", "0-4", "0-7", "0-10"]);
    site.deploy_fix();
    site.cli(&["sources", "retry", "bank", "--all"]).ok();
    for account in ["a", "a-1", "a-2"] {
        site.wait_deposits(account, 1..=4);
    }
}

fn compaction_leaves_gaps_and_tombstones(bus: &mut Bus) {
    let keyed = |key: &str, amount: i64| with(plain("a", amount), "key", key);
    bus.topic = "compacted";
    let config =
        json!({"cleanup.policy": "compact", "segment.ms": 1, "min.cleanable.dirty.ratio": 0});
    bus.request("create", json!({"config": config}));
    let mut site = reading(&bus.source("plain"));
    bus.send([with(unmappable("a", 99), "key", "a")]);
    site.wait_parked(&["0-0"]);
    site.store_progress();
    site.kill();

    // Compaction removes the parked message, and the first, a middle and the last record of this batch.
    let tombstone = json!({"key": "c", "body": null});
    bus.send([
        keyed("a", 98),
        keyed("b", 1),
        keyed("a", 2),
        keyed("c", 97),
        tombstone,
        keyed("d", 96),
    ]);
    bus.send([keyed("d", 3)]);
    bus.send([keyed("e", 4)]);
    wait::until("the broker compacts the topic", SOON, || {
        (bus.request("offsets", json!({})) == json!([2, 3, 5, 7, 8])).then_some(())
    });
    let site = site.serving();
    site.wait_source(|it| it["blocked"] == 3);
    site.wait_deposits("a", [1]);
    site.wait_counted("ignored", 1);
    // The retry must not mistake the next record for the parked one.
    assert_problem(
        &site.send(&post("parked/0-0/retry")),
        409,
        "source-conflict",
    );
    site.act("parked/0-0/skip");
    site.wait_deposits("a", 1..=4);
}

fn added_partitions_are_read_from_their_start(bus: &mut Bus) {
    let in_partition = |partition: u32| with(plain("a", 1), "partition", partition);
    bus.create("growing");
    let mut site = reading(&(bus.source("plain") + "start = \"latest\"\n"));
    bus.request("grow", json!({"partitions": 2}));
    bus.send((0..2).map(in_partition));
    site.wait_deposits("a", [1; 2]);

    // These are more partitions than a node reads at a time.
    site.kill();
    bus.request("grow", json!({"partitions": 20}));
    bus.send((2..20).map(in_partition));
    let site = site.serving();
    site.wait_deposits("a", [1; 20]);
    site.wait_caught_up();
    bus.send([with(plain("a-1", 2), "partition", 19)]);
    site.wait_deposits("a-1", [2]);
}

#[test]
fn messages_are_read_from_transactions_compressed_batches_and_compacted_topics() {
    let Some(mut bus) = Bus::kafka("the messages of a Kafka source", None) else {
        return;
    };
    scenarios::cloud_events_in_both_modes(&mut bus);
    scenarios::plain_json_with_and_without_ids(&mut bus);
    only_committed_transactions_are_applied(&mut bus);
    every_codec_is_read_and_a_retry_starts_inside_a_batch(&mut bus);
    compaction_leaves_gaps_and_tombstones(&mut bus);
}

#[test]
fn a_source_with_tls_and_scram_notices_changes_to_its_topic() {
    let Some(mut bus) = Bus::kafka("changes to a source's topic", Some("scram-sha-512")) else {
        return;
    };
    scenarios::a_missing_topic_is_not_created(&mut bus);
    scenarios::earliest_is_the_oldest_retained_message(&mut bus);
    scenarios::latest_applies_only_to_the_first_start(&mut bus);
    added_partitions_are_read_from_their_start(&mut bus);
    scenarios::dropped_offsets_stop_the_source(&mut bus);
    scenarios::a_recreated_topic_stops_the_source(&mut bus);
    scenarios::a_corrected_password_is_reloaded(&mut bus, "SaslAuthenticationFailed");
}

#[test]
fn a_truncated_partition_stops_the_source_until_the_gap_is_accepted() {
    if let Some(mut bus) = Bus::kafka("a source of a truncated partition", None) {
        scenarios::a_restored_topic_that_has_grown_again_stops_the_source(&mut bus);
    }
}
