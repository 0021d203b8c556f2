//! `standby promote --drill`: the standby serves those who ask for the drill, and production notices nothing.

use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use harness::backup::point;
use harness::cluster::SOON;
use harness::http::{Client, Request};
use harness::standby::{Site, assert_refused, promote, promote_request};
use harness::{client, wait};
use serde_json::json;

use super::{balance, fund, post};

const DRILL: [&str; 3] = ["standby", "promote", "--drill"];
/// The routes that describe the cluster and its code, and show no data.
const ABOUT_ITSELF: &[&str] = &[
    "/",
    "/asyncapi.json",
    "/console/{folder}/{file}",
    "/docs",
    "/livez",
    "/metrics",
    "/openapi.json",
    "/problems",
    "/problems/{code}",
    "/startupz",
    "/v1/backup",
    "/v1/cluster",
    "/v1/cluster/activity",
    "/v1/cluster/survey",
    "/v1/doctor",
    "/v1/erasures",
    "/v1/inboxes",
    "/v1/modules",
    "/v1/modules/{module}",
    "/v1/modules/{module}/contract",
    "/v1/modules/{module}/versions/{version}",
    "/v1/projections",
    "/v1/projections/{projection}",
    "/v1/publications",
    "/v1/publications/{publication}/events/{event_type}/{version}",
    "/v1/shards",
    "/v1/sources",
    "/v1/sources/{source}",
    "/v1/standby",
    "/v1/subscriptions",
    "/v1/subscriptions/{subscription}",
    "/v1/types",
    "/v1/types/{type}",
    "/v1/types/{type}/events/{event}/{version}",
    "/v1/whoami",
];

fn for_drill(request: Request) -> Request {
    request.header("Phalanx-Drill", "true")
}

#[test]
fn a_drill_serves_only_those_who_ask_for_it_and_leaves_the_source_alone() {
    let source = Site::source(1);
    let position = fund(&source, "a", 5);
    let body = json!({"publication": "payments", "start": "start"}).to_string();
    source.ok(&Request::new("PUT", "/v1/subscriptions/pulled")
        .header("Content-Type", "application/json")
        .body(body));
    let mut drill = source.standby(2);
    drill.catch_up_with(&source);
    assert!(drill.cli(&DRILL).ok().contains("no purge reaches them"));
    source.status_when(|it| it["standbys"] == json!([]) && it["successor"].is_null());

    let row = "/v1/views/accounts/a";
    for total in [6, 7] {
        let deposit = client::deposit("a", 1).key(&format!("d-{total}"));
        for request in [
            deposit.clone(),
            Request::get("/v1/aggregates/account/a").header("Phalanx-Justification", "operator"),
            Request::get(row),
            post("/v1/effects/resume"),
            post("/v1/subscriptions/pulled/resume"),
        ] {
            drill.assert_unavailable(&request, "standby");
        }
        let served = drill.ok(&for_drill(deposit));
        assert_eq!(served.header("Phalanx-Standby"), None);
        drill.wait_for(row, "/balance_cents", total);
        let after_production = for_drill(Request::get(&format!("{row}?after={position}")));
        assert_eq!(drill.send(&after_production).code(), "position-unknown");
        let read = drill.ok(&Request::get("/v1/cluster"));
        assert_eq!(read.header("Phalanx-Standby"), Some("true"));
        drill.assert_unavailable(&for_drill(Request::get("/readyz")), "not-ready");
        drill.wait_for("/v1/effects?state=pending", "/paused", true);
        drill.wait_for("/v1/subscriptions/pulled", "/state", "paused");
        drill.wait_for("/v1/backup", "/drill", true);
        drill.wait_finding("drill");
        drill.cluster.nodes[0].take().unwrap().stop();
        drill.restart();
    }
    assert_eq!(fs::read_dir(drill.store()).unwrap().count(), 0);
    source.ok(&client::deposit("a", 20));
    assert_eq!(balance(&source, "a"), 25);

    // Its nodes become a standby again, under the same name.
    drill.kill();
    fs::remove_dir_all(&drill.cluster.setups[0].data_dir).unwrap();
    let standby = drill.following();
    standby.take_over_from(&source);
    assert_eq!(balance(&standby, "a"), 25);
    standby.cli(&DRILL).fails(1, "cannot become a drill");
}

#[test]
fn without_its_header_a_drill_answers_only_about_itself() {
    let source = Site::source(1);
    fund(&source, "a", 5);
    let drill = source.standby(1);
    drill.catch_up_with(&source);
    drill.cli(&DRILL).ok();
    drill.ok(&for_drill(client::open("practised")));
    drill.wait_for("/v1/views/accounts/practised", "/balance_cents", 0);

    let document = drill.get("/openapi.json");
    let paths = document["paths"].as_object().unwrap();
    let mut served = Vec::new();
    for (path, _) in paths.iter().filter(|(_, item)| item["get"].is_object()) {
        let target = path
            .replace("{type}", "account")
            .replace("{id}", "practised");
        let target = target.replace("{view}", "accounts").replace(['{', '}'], "");
        // With HEAD, a stream that is served ends too.
        if drill
            .http()
            .send_once(&Request::new("HEAD", &target))
            .status
            != 503
        {
            served.push(path.as_str());
        }
    }
    served.retain(|path| !ABOUT_ITSELF.contains(path));
    assert!(served.is_empty(), "{served:?}");
    drill.assert_unavailable(&Request::post("/v1/live", "{}"), "standby");
}

#[test]
fn a_drill_never_takes_over() {
    let mut source = Site::source(1);
    fund(&source, "a", 5);
    point(&mut source.http(), "funded");
    let drill = source.standby(1);

    source.seal_for(&drill);
    drill.catch_up_with(&source);
    drill.cli(&DRILL).fails(1, "sealed");
    source.cli(&["cluster", "unseal"]).ok();
    drill.catch_up_with(&source);
    drill.cli(&DRILL).ok();
    drill.cli(&DRILL).ok();

    promote(drill.address(), source.address()).fails(1, "is a drill");
    assert_refused(&drill.send(&promote_request(2)), "not-a-standby");
    source.ok(&client::deposit("a", 1));
    source.kill();
    (drill.cli(&["standby", "promote", "--source-lost"])).fails(1, "is a drill");
}

#[test]
fn a_drill_beside_a_busy_source_leaves_nothing_out_and_can_be_exported() {
    let source = Site::source(8);
    let accounts = source.cluster.open_accounts(16);
    let drill = source.standby(8);
    let source_address = source.address();
    let is_done = AtomicBool::new(false);
    let ran = thread::scope(|scope| {
        scope.spawn(|| {
            let mut http = Client::new(source_address);
            for round in (0..1000_u32).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                for (id, _) in &accounts {
                    client::expect_success(&mut http, &client::deposit(id, 1));
                }
                point(&mut http, &format!("p-{round}"));
            }
        });
        let ran = drill.cli(&DRILL);
        is_done.store(true, Ordering::Relaxed);
        ran
    });
    ran.ok();
    drill.ok(&for_drill(client::open("practised")));
    drill.cli(&["export"]).fails(1, "--in-drill");
    assert!(
        drill
            .cli(&["export", "--in-drill"])
            .ok()
            .contains("practised")
    );
}

#[test]
fn a_standby_whose_source_is_silent_is_not_used_up() {
    let mut source = Site::source(1);
    fund(&source, "a", 5);
    let standby = source.standby(1);
    let pulse = source.store().join("timeline-0/shipped/pulse");
    wait::until("the source has a pulse", SOON, || {
        pulse.exists().then_some(())
    });
    source.kill();
    standby.status_when(|it| it["lag_seconds"].as_f64() > Some(8.0));
    standby.cli(&DRILL).fails(1, "may be lost");
    standby.cli(&["standby", "promote", "--source-lost"]).ok();
}
