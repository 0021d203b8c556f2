//! `phalanx sources seek`.

use std::time::Duration;

use harness::cases::assert_problem;
use harness::http::Request;
use harness::standby::Site;
use harness::wait;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::bus::Bus;
use super::{MODULE, Sources as _, plain, reading, unmappable};

fn request(to: &str) -> Request {
    Request::post("/v1/sources/bank/seek", json!({"to": to}).to_string())
}

/// Returns `[partition, to, skipped, repeated]` of each partition.
#[track_caller]
fn seek(site: &Site, to: &str) -> Value {
    let answer = harness::client::expect_success(&mut site.any_node(), &request(to)).json();
    let moves = answer["partitions"].as_array().unwrap().iter();
    moves
        .map(|it| json!([it["partition"], it["to"], it["skipped"], it["repeated"]]))
        .collect()
}

/// A time after all messages so far, and before all later ones.
fn time_between() -> String {
    wait::let_pass(Duration::from_millis(5));
    let time = Timestamp::now().to_string();
    wait::let_pass(Duration::from_millis(5));
    time
}

#[test]
fn a_seek_skips_or_repeats_and_leaves_parked_messages() {
    let Some(mut bus) = Bus::nats("a seek of a source") else {
        return;
    };
    let site = reading(&bus.source("plain"));
    bus.send([plain("a", 1), unmappable("a", 9)]);
    site.wait_parked(&["0-2"]);
    assert_problem(&site.send(&request("end")), 409, "source-conflict");
    site.act("pause");
    bus.send([plain("a", 2)]);
    let time = time_between();
    bus.send([plain("a", 3), plain("a", 4)]);
    for to in ["", "soon", "-1", "0:1,0:2", "2027-01-04"] {
        assert_problem(&site.send(&request(to)), 400, "malformed-body");
    }
    for (to, words) in [
        ("7", "offsets 1 to 6"),
        ("0", "offsets 1 to 6"),
        ("0:1,1:1", "no partition 1"),
    ] {
        site.cli(&["sources", "seek", "bank", to]).fails(1, words);
    }
    assert_eq!(seek(&site, "end"), json!([[0, 6, 3, 0]]));
    assert_eq!(seek(&site, &time), json!([[0, 4, 1, 0]]));
    site.cli(&["sources", "seek", "bank", "5"]).ok();

    let site = site.serving();
    site.act("resume");
    site.wait_deposits("a", [1, 4]);
    site.wait_caught_up();
    site.act("pause");
    assert_eq!(seek(&site, "start"), json!([[0, 1, 0, 5]]));
    site.deploy_fix();
    site.act("resume");
    site.wait_caught_up();
    site.wait_deposits("a", [1, 4, 2, 3]);
    site.wait_parked(&["0-2"]);
}

#[test]
fn a_seek_applies_a_parked_message_that_a_retry_has_ignored() {
    let Some(mut bus) = Bus::nats("a seek after an ignored retry") else {
        return;
    };
    let site = reading(&bus.source("plain"));
    bus.send([unmappable("a", 9)]);
    site.wait_parked(&["0-1"]);
    site.deploy(&MODULE.replace(
        "if (body.refuse)",
        "if (body.cents) return [];\nif (body.refuse)",
    ));
    site.cli(&["sources", "retry", "bank", "0-1"]).ok();
    site.deploy_fix();
    site.act("pause");
    seek(&site, "start");
    site.act("resume");
    site.wait_deposits("a", [9]);
}

pub(super) fn partitions_move_together_or_alone(bus: &mut Bus) {
    let send = |bus: &mut Bus, partition: u32, amount: i64| {
        let mut message = plain(&format!("a-{partition}"), amount);
        message["partition"] = partition.into();
        bus.send([message]);
    };
    bus.topic = "seeking";
    bus.request("create", json!({"partitions": 2}));
    let site = reading(&bus.source("plain"));
    site.act("pause");
    send(bus, 0, 1);
    send(bus, 1, 1);
    let time = time_between();
    send(bus, 0, 2);
    assert_problem(&site.send(&request("1")), 409, "source-conflict");
    assert_eq!(seek(&site, &time), json!([[0, 1, 1, 0], [1, 1, 1, 0]]));
    assert_eq!(seek(&site, "1:0"), json!([[1, 0, 0, 0]]));
    site.act("resume");
    site.wait_deposits("a-0", [2]);
    site.wait_deposits("a-1", [1]);
}
