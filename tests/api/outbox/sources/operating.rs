//! What a source accepts, and how an operator observes and controls it.

use std::fs;

use harness::cases::{self, Fixture, assert_problem, case};
use harness::http::Request;
use harness::{client, temp_dir, wait};
use serde_json::{Value, json};

use super::bus::Bus;
use super::{MODULE, Sources as _, configured, plain, post, reading, scenarios, structured};
use crate::outbox::support::SOON;

#[test]
fn rust_and_module_inboxes_take_cloud_events_in_both_modes() {
    if let Some(mut bus) = Bus::nats("CloudEvents from a source") {
        scenarios::cloud_events_in_both_modes(&mut bus);
    }
}

#[test]
fn plain_json_is_identified_by_its_id_or_by_its_offset() {
    if let Some(mut bus) = Bus::nats("plain JSON from a source") {
        scenarios::plain_json_with_and_without_ids(&mut bus);
    }
}

#[test]
fn messages_wait_until_their_inbox_is_deployed() {
    let Some(mut bus) = Bus::nats("a source without its inbox") else {
        return;
    };
    bus.send([plain("a", 1)]);
    let site = configured(1, 2, &bus.source("plain")).serving();
    site.ok(&client::open("a"));
    site.wait_state("failing", "inbox");
    site.deploy(MODULE);
    site.wait_deposits("a", [1]);
    assert_eq!(site.wait_caught_up()["parked"], 0);
}

#[test]
fn a_pause_survives_a_crash_and_the_lag_stays_visible() {
    let Some(mut bus) = Bus::nats("a paused source") else {
        return;
    };
    let site = reading(&bus.source("payments"));
    bus.send([structured("a", 1)]);
    site.wait_deposits("a", [1]);
    let status = site.wait_source(|it| it["partitions"][0]["offset"] == 2);
    let expected = json!({
        "name": "bank", "kind": "nats", "topic": "deposits", "inbox": "payments",
        "state": "running", "reason": null, "node": 1, "lag": 0, "parked": 0, "blocked": 0,
        "partitions": [
            {"partition": 0, "offset": 2, "end": 2, "lag": 0, "state": "running", "reason": null, "has_gap": false},
        ],
    });
    assert_eq!(status, expected);
    let listed: Value = site.cli(&["sources", "--json"]).ok().parse().unwrap();
    assert_eq!(listed, json!({"sources": [expected]}));
    assert_problem(
        &site.send(&Request::get("/v1/sources/other")),
        404,
        "not-found",
    );
    site.cli(&["sources", "pause", "other"])
        .fails(1, "no such source");

    site.cli(&["sources", "pause", "bank"]).ok();
    bus.send((2..=4).map(|it| structured("a", it)));
    site.wait_gauge("lag_messages", 3);
    let site = site.serving();
    site.wait_source(|it| it["state"] == "paused" && it["lag"] == 3);
    site.wait_gauge("paused", 1);
    site.wait_finding("source-paused");
    assert!(
        site.cli(&["sources", "show", "bank"])
            .ok()
            .contains("paused")
    );
    site.wait_deposits("a", [1]);

    site.cli(&["sources", "resume", "bank"]).ok();
    site.wait_deposits("a", 1..=4);
    site.wait_gauge("paused", 0);
    site.wait_gauge("lag_messages", 0);
    // The pause stored the offset, so the first message was not read again.
    site.wait_counted("handled", 3);

    bus.server.kill();
    site.wait_source(|it| it["state"] == "failing" && it["lag"].is_null());
}

#[test]
fn the_routes_need_operate_and_commands_run_as_the_inbox() {
    let Some(mut bus) = Bus::nats("the permissions of sources") else {
        return;
    };
    // Each principal has its name as its token.
    let policy = [
        ("root", "*"),
        ("ops", "operate"),
        ("sender", "inbox:payments"),
    ]
    .map(|(name, permission)| {
        let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
        let hash: String = digest.as_ref().iter().map(|b| format!("{b:02x}")).collect();
        format!(
            "[roles.{name}]\nallow = [{permission:?}]\n\
             [[tokens]]\nname = {name:?}\nsha256 = {hash:?}\nroles = [{name:?}]\n"
        )
    });
    let directory = temp_dir();
    let file = directory.path().join("policy.toml");
    fs::write(&file, policy.concat()).unwrap();
    let section = bus.source("payments");
    let site = Fixture::with(|setup| {
        setup
            .with_config(&section)
            .set("AUTH__POLICY_FILE", file.display())
    });
    let by = |name: &str, request: Request| request.bearer(name);

    client::expect_success(&mut site.node.client(), &by("root", client::open("a")));
    bus.send([structured("a", 1)]);
    let history = by("root", Request::get("/v1/aggregates/account/a/events"));
    let deposit = wait::until("the deposit", SOON, || {
        site.send(&history).json().get(1).cloned()
    });
    assert_eq!(deposit["authid"], "inbox:payments");

    for (request, status, code) in [
        (Request::get("/v1/sources"), 200, ""),
        (Request::get("/v1/sources/bank"), 200, ""),
        (Request::get("/v1/sources/other"), 404, "not-found"),
        (Request::get("/v1/sources/bank/parked"), 200, ""),
        (post("pause"), 200, ""),
        (post("resume"), 200, ""),
        (post("parked/0-1/retry"), 404, "not-found"),
        (post("parked/0-1/skip"), 404, "not-found"),
    ] {
        let what = format!("{request:?}");
        let expected = [
            case(&what, request.clone(), 401, "unauthenticated"),
            case(&what, by("sender", request.clone()), 403, "forbidden"),
            case(&what, by("ops", request), status, code),
        ];
        cases::run(&site.node, &expected);
    }
}
