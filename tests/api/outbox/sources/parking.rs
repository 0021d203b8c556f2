//! Messages that cannot be applied, or cannot be applied yet.

use harness::backup::point;
use harness::cases::assert_problem;
use harness::client;
use harness::erasure::{MARKER, erase_and_start_purge, places, wait_for_only, wait_found};
use serde_json::json;

use super::bus::Bus;
use super::{Sources as _, configured, message, plain, post, prepared, reading, unmappable};

#[test]
fn parked_messages_survive_a_crash_and_are_retried_after_a_fix_or_skipped() {
    let Some(mut bus) = Bus::nats("the parked messages of a source") else {
        return;
    };
    let site = reading(&bus.source("plain"));
    bus.send([
        unmappable("a", 2),
        message("b", "not JSON"),
        message("b", ""),
        message("b", json!({"refuse": "unknown payer"})),
        unmappable("a", 3),
        plain("a", 1),
    ]);
    let ids = ["0-1", "0-2", "0-3", "0-4", "0-5"];
    let parked = site.wait_parked(&ids);
    site.wait_deposits("a", [1]);
    site.wait_counted("parked", 5);
    site.store_progress();

    let site = site.serving();
    site.wait_caught_up();
    assert_eq!(site.wait_parked(&ids), parked);
    site.wait_gauge("parked", 5);
    site.wait_finding("source-parked");
    let table = site.cli(&["sources", "parked", "bank"]).ok();
    assert!(ids.iter().all(|id| table.contains(id)), "{table}");
    let run = |action: &str, id: &str| site.cli(&["sources", action, "bank", id]);
    run("retry", "0-4").fails(1, "the data of the message: unknown payer");
    assert_problem(
        &site.send(&post("parked/0-1/retry")),
        409,
        "source-conflict",
    );

    site.deploy_fix();
    run("retry", "0-1").ok();
    assert_problem(&site.send(&post("parked/0-1/retry")), 404, "not-found");
    run("skip", "0-2").ok();
    run("retry", "--all").fails(1, "still parked: 2");
    site.wait_parked(&["0-3", "0-4"]);
    run("skip", "--all").ok();
    site.wait_gauge("parked", 0);

    let site = site.serving();
    bus.send([plain("a", 4)]);
    site.wait_deposits("a", 1..=4);
    assert_eq!(site.wait_caught_up()["parked"], 0);
}

#[test]
fn retrying_all_waits_after_a_deployment_and_reports_counts_in_an_outage() {
    let Some(mut bus) = Bus::nats("retries just after a deployment") else {
        return;
    };
    let site = prepared(configured(3, 2, &bus.source("plain")));
    // After the fix, the first message maps to a command whose body is invalid.
    let invalid = message("b", json!({"account": "a-1", "cents": "1.5"}));
    bus.send([invalid, unmappable("a", 1)]);
    site.wait_parked(&["0-1", "0-2"]);
    site.store_progress();
    let retry_all = || site.cli(&["sources", "retry", "bank", "--all"]);
    site.deploy_fix();
    retry_all().fails(1, "messages handled: 1, still parked: 1");
    site.wait_deposits("a", [1]);

    bus.server.kill();
    retry_all().fails(1, "messages handled: 0, still parked: 1");
}

#[test]
fn a_retryable_rejection_delays_only_its_aggregate_and_keeps_the_order() {
    let Some(mut bus) = Bus::nats("a source that waits") else {
        return;
    };
    let site = reading(&(bus.source("plain") + "retry_for_s = 3600\n"));
    bus.send([plain("late", 1), plain("a", 1), plain("late", 2)]);
    site.wait_state("waiting", "account-not-open");
    bus.send([plain("a", 2), plain("late", 3)]);
    site.wait_deposits("a", [1, 2]);

    // A pause stores the offset, which must not pass the waiting message.
    site.act("pause");
    let site = site.serving();
    site.act("resume");
    assert_eq!(site.wait_state("waiting", "")["partitions"][0]["offset"], 1);
    site.ok(&client::open("late"));
    site.wait_deposits("late", 1..=3);
    assert_eq!(site.wait_caught_up()["parked"], 0);
    site.wait_deposits("a", [1, 2]);
}

#[test]
fn waiting_messages_that_are_deleted_during_a_restart_are_parked() {
    let Some(mut bus) = Bus::nats("a source whose waiting messages are deleted") else {
        return;
    };
    let mut site = reading(&(bus.source("plain") + "retry_for_s = 3600\n"));
    bus.send([
        plain("a", 1),
        plain("late", 1),
        plain("late", 2),
        plain("a", 2),
        plain("late", 3),
    ]);
    site.wait_state("waiting", "account-not-open");
    site.wait_counted("handled", 2);
    site.store_progress();
    site.kill();

    // The first message stays, so the start of the stream does not move. Message 4 was handled and is not a loss.
    for offset in [2, 3, 4] {
        bus.request("remove", json!({"offset": offset}));
    }
    let site = site.serving();
    site.ok(&client::open("late"));
    site.wait_deposits("late", [3]);
    assert_eq!(site.wait_caught_up()["parked"], 2);
    site.wait_parked(&["0-2", "0-3"]);
    site.wait_deposits("a", [1, 2]);
}

#[test]
fn a_retryable_rejection_is_parked_when_its_time_is_up() {
    let Some(mut bus) = Bus::nats("a source that stops waiting") else {
        return;
    };
    let site = reading(&(bus.source("payments") + "retry_for_s = 1\n"));
    bus.send([super::structured("late", 1)]);
    let reason = site.wait_parked(&["0-1"])[0]["reason"].to_string();
    assert!(reason.contains("account-not-open"), "{reason}");
    assert_problem(
        &site.send(&post("parked/0-1/retry")),
        409,
        "source-conflict",
    );
    site.ok(&client::open("late"));
    site.wait_deposits("late", [1]);
}

#[test]
fn a_full_list_of_parked_messages_stops_the_source_until_there_is_room() {
    let Some(mut bus) = Bus::nats("a source with too many parked messages") else {
        return;
    };
    let site = reading(&bus.source("plain"));
    bus.send(vec![message("b", "not JSON"); 1_001]);
    site.wait_source(|it| it["state"] == "stopped" && it["parked"] == 1_000);
    let status = site.wait_state("stopped", "parked already");
    assert_eq!(status["partitions"][0]["has_gap"], false);
    let refused = site.send(&post("resume"));
    assert_problem(&refused, 409, "source-conflict");
    assert!(refused.text().contains("too many messages are parked"));
    site.act("parked/0-1/skip");
    bus.send([plain("a", 1)]);
    site.wait_deposits("a", [1]);
    site.wait_source(|it| it["lag"] == 0 && it["parked"] == 1_000);
    site.act("parked/0-1001/skip");
}

#[test]
fn a_purge_leaves_nothing_of_applied_or_parked_messages() {
    let Some(mut bus) = Bus::nats("a purge beside a source") else {
        return;
    };
    let site = reading(&bus.source("plain"));
    let deposit = message(
        MARKER,
        json!({"account": "a", "cents": 5, "reference": MARKER}),
    );
    bus.send([
        deposit.clone(),
        message(
            MARKER,
            json!({"account": "a", "cents": "6", "reference": MARKER}),
        ),
        message(MARKER, json!({"refuse": MARKER})),
    ]);
    site.wait_deposits("a", [5]);
    site.wait_parked(&["0-2", "0-3"]);
    // A failed retry shows the full error, but must not store it.
    site.cli(&["sources", "retry", "bank", "0-3"])
        .fails(1, MARKER);
    let folders = [site.cluster.setups[0].data_dir.clone(), site.store()];
    folders.iter().for_each(|it| wait_found(it, ""));
    for (name, body) in [
        ("Withdraw", json!({"amount_cents": 5})),
        ("CloseAccount", json!({})),
    ] {
        site.ok(&client::command("account", "a", name, &body));
    }
    erase_and_start_purge(&mut site.http(), &["account/a"]);
    wait_for_only(&mut site.http(), &["account/a"], &[]);

    // Neither a retry nor a late message brings the data back.
    site.deploy_fix();
    site.act("parked/0-2/retry");
    bus.send([deposit]);
    site.wait_source(|it| it["partitions"][0]["offset"] == 5);
    site.wait_parked(&["0-3"]);
    site.act("parked/0-3/skip");
    site.wait_source(|it| it["blocked"] == 0);
    point(&mut site.http(), "purged");
    for folder in &folders {
        assert_eq!(places(folder, MARKER), Vec::<String>::new());
    }
}
