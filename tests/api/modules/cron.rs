//! Timers that repeat.

use std::collections::BTreeSet;
use std::time::Duration;

use harness::backup::{file_url, point, restore, resume_effects};
use harness::erasure::erase_request;
use harness::http::Request;
use harness::node::NodeSetup;
use harness::{temp_dir, wait};
use serde_json::{Value, json};

use super::{Modules, SOON, command, each, fixture, patched, serving, subscribe, text, two_shards};
use crate::cases::Fixture;

fn every_second(command: &str, body: Value) -> Value {
    json!({"timer": "tick", "cron": "* * * * * *", "command": command, "body": body})
}

fn set(node: &impl Modules, id: &str, timer: Value) {
    node.run(&format!("script/{id}"), "Run", json!({"effects": [timer]}));
}

fn pending(id: &str) -> String {
    format!("/v1/aggregates/script/{id}/effects")
}

fn wait_moved_on(node: &impl Modules, id: &str) {
    let due = || text(&node.get(&pending(id))["effects"][0]["due"]).to_owned();
    let first = due();
    wait::until("a later occurrence", SOON, || (due() > first).then_some(()));
}

#[test]
fn a_cron_timer_repeats_until_it_is_cancelled_replaced_or_erased() {
    let site = serving(&[]);
    let feed = "m.publications = {ticks: {events: {tick: {}}, on: {script: {Noted: () => ({type: 'tick'})}}}};";
    site.deploy("script", &patched(&fixture("script"), feed));
    site.ok(&subscribe("ticks", "ticks"));
    let yearly = json!({"timer": "tick", "cron": "0 3 29 2 *", "zone": "Europe/Berlin", "command": "Ignore"});
    set(
        &site,
        "noted",
        every_second("Reply", json!({"text": "tick"})),
    );
    set(&site, "refused", every_second("Refuse", json!({})));
    set(
        &site,
        "cancelled",
        every_second("Run", json!({"effects": [{"cancel": "tick"}]})),
    );
    set(
        &site,
        "replaced",
        every_second("Run", json!({"effects": [yearly]})),
    );

    wait_moved_on(&site, "refused");
    wait_moved_on(&site, "refused");
    let ids = each(&site.pull("ticks", 2), "id");
    assert_ne!(ids[0], ids[1], "a receiver would drop the second");
    site.wait_for(&pending("cancelled"), "/effects", json!([]));
    site.wait_for(
        &pending("replaced"),
        "/effects/0/zone",
        json!("Europe/Berlin"),
    );
    site.ok(&erase_request("script/noted"));
    site.ok(&erase_request("script/refused"));
    site.wait_for("/v1/effects", "/totals/timers", json!(1));
    let left = site.get("/v1/effects")["effects"][0].take();
    assert_eq!(left["cron"], "0 3 29 2 *");
    assert!(text(&left["due"]).ends_with("-02-29T02:00:00Z"), "{left}");

    for (key, value, words) in [
        (
            "zone",
            json!("Europe/Bonn"),
            "`Europe/Bonn` is not an IANA time zone",
        ),
        ("cron", json!("0 24 * * *"), "`24` is not *"),
        ("at", json!(1), "either `at`, or `cron`"),
    ] {
        let mut timer = yearly.clone();
        timer[key] = value;
        let answer = site.answer(&command("script/bad", "Run", json!({"effects": [timer]})));
        assert!(
            answer.status == 500 && answer.text().contains(words),
            "{}",
            answer.text()
        );
    }
}

#[test]
fn discarding_a_parked_occurrence_keeps_the_timer() {
    let site = serving(&["script"]);
    // `Run` throws without a list of effects.
    set(&site, "a", every_second("Run", json!({})));
    site.wait_for(&pending("a"), "/effects/0/state", json!("parked"));
    let due = || text(&site.get(&pending("a"))["effects"][0]["due"]).to_owned();
    let parked = due();
    site.ok(&Request::new("POST", "/v1/effects/discard"));
    assert!(due() > parked);
}

#[test]
fn a_restored_cron_timer_fires_once_for_what_it_has_missed() {
    let (first, second) = (temp_dir(), temp_dir());
    let url = file_url(&first.path().join("store"));
    let mut node = two_shards(NodeSetup::new(first.path()))
        .set("BACKUP__URL", &url)
        .start();
    node.deploy("script", &fixture("script"));
    set(&node, "a", every_second("Inspect", json!({})));
    wait_moved_on(&node, "a");
    point(&mut node.client(), "ticking");
    node.kill();
    wait::let_pass(Duration::from_secs(2));

    let setup = NodeSetup::new(second.path()).set("CLUSTER__SHARDS", 3);
    restore(&setup, &url, &["--point", "ticking", "--shards", "3"]).ok();
    let node = setup.start();
    let seconds = || -> Vec<i64> {
        let history = node.history("script/a");
        let events = history.as_array().unwrap().iter();
        events
            .filter_map(|it| Some(it["data"]["now"].as_i64()? / 1000))
            .collect()
    };
    let before = seconds().len();
    resume_effects(&mut node.client());
    let all = wait::until("two more occurrences", SOON, || {
        Some(seconds()).filter(|it| it.len() >= before + 2)
    });
    assert_eq!(BTreeSet::from_iter(&all).len(), all.len(), "{all:?}");
}

#[test]
fn an_export_counts_a_cron_timer_once_however_often_it_has_fired() {
    let site = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 1));
    site.deploy("script", &fixture("script"));
    set(&site, "a", every_second("Inspect", json!({})));
    wait_moved_on(&site, "a");
    let page = site.answer(&Request::get("/v1/export"));
    assert!(page.text().lines().count() >= 2, "{}", page.text());
    assert_eq!(
        page.header("Phalanx-Omitted"),
        Some("claims=0, timers=1, commands=0, erasures=0, inbox_keys=0")
    );
}

/// Pauses effects, sets a timer that sends `Inspect`, and waits until it is overdue. Returns its due time.
fn overdue(site: &Fixture) -> jiff::Timestamp {
    site.ok(&Request::new("POST", "/v1/effects/pause"));
    set(site, "a", every_second("Inspect", json!({})));
    let due = due_time(site);
    wait::until("the timer is overdue", SOON, || {
        (jiff::Timestamp::now().as_second() > due.as_second()).then_some(())
    });
    due
}

fn due_time(site: &Fixture) -> jiff::Timestamp {
    text(&site.get(&pending("a"))["effects"][0]["due"])
        .parse()
        .expect("a time")
}

/// The contexts that `Inspect` has stored.
fn contexts(site: &Fixture) -> Vec<Value> {
    let history = site.get("/v1/aggregates/script/a/events?limit=1000");
    let data = history
        .as_array()
        .expect("events")
        .iter()
        .map(|it| it["data"].clone());
    data.filter(|it| it["now"].is_number()).collect()
}

#[test]
fn an_equal_schedule_keeps_the_pending_time_and_another_one_does_not() {
    let mut site = serving(&["script"]);
    let due = overdue(&site);
    let mut timer = every_second("Ignore", json!({}));
    set(&site, "a", timer.clone());
    assert_eq!(due_time(&site), due);
    site.kill_and_restart();
    assert_eq!(due_time(&site), due);
    assert_eq!(site.get(&pending("a"))["effects"][0]["command"], "Ignore");
    timer["zone"] = "Europe/Berlin".into();
    set(&site, "a", timer);
    assert!(due_time(&site) > due);
}

#[test]
fn a_late_run_is_told_when_it_was_due() {
    let site = serving(&["script"]);
    let due = overdue(&site).as_millisecond();
    site.ok(&Request::new("POST", "/v1/effects/resume"));
    let context = wait::until("a run", SOON, || contexts(&site).into_iter().next());
    assert_eq!(context["occurredAt"], due);
    assert!(context["now"].as_i64() >= Some(due + 1000));
}

#[test]
fn a_timer_that_is_set_all_the_time_loses_and_repeats_no_run() {
    let site = serving(&["script"]);
    let runs = wait::until("four runs", SOON, || {
        set(&site, "a", every_second("Inspect", json!({})));
        Some(contexts(&site)).filter(|it| it.len() >= 4)
    });
    for pair in runs.windows(2) {
        let next_second = pair[0]["now"].as_i64().unwrap() / 1000 + 1;
        assert_eq!(pair[1]["occurredAt"], next_second * 1000, "{runs:?}");
    }
}
