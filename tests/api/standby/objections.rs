//! Steps of an operator after which a promotion would give a wrong result, and the objections that refuse it.

use std::fs;
use std::path::Path;

use harness::backup::{Ran, point, restore};
use harness::clock::FakeClock;
use harness::cluster::SOON;
use harness::http::Request;
use harness::inbox::amounts;
use harness::standby::{Site, promote};
use harness::{client, tools, wait};
use serde_json::Value;

use super::{balance, fund, shipping_on_request};

fn take_over(standby: &Site, ignored: &[&str]) -> Ran {
    let mut arguments = vec!["standby", "promote", "--source-lost", "--timeout", "90s"];
    arguments.extend(ignored.iter().flat_map(|code| ["--ignore", code]));
    standby.cli(&arguments)
}

fn has_finding(status: &Value, code: &str) -> bool {
    let mut findings = status["findings"].as_array().into_iter().flatten();
    findings.any(|it| it["code"] == code && it["kind"] == "objection")
}

fn replace(directory: &Path, by: &Path) {
    fs::remove_dir_all(directory).unwrap();
    fs::rename(by, directory).unwrap();
}

#[test]
fn a_live_source_is_replaced_only_with_a_waiver() {
    let source = Site::source(1);
    fund(&source, "a", 5);
    let standby = source.standby(1);
    take_over(&standby, &[]).fails(1, "--ignore source-alive");
    take_over(&standby, &["diverged"]).fails(1, "--ignore source-alive");
    take_over(&standby, &["everything"]).fails(2, "source-alive");
    for body in [
        r#"{"source_lost": true, "ignore": ["has-successor"]}"#,
        r#"{"seal": 1, "ignore": ["diverged"]}"#,
    ] {
        let refused = standby.send(&Request::post("/v1/standby/promote", body));
        assert_eq!(refused.json()["pointer"], "/ignore", "{}", refused.text());
    }
    source.ok(&client::deposit("a", 2));
    standby.wait_for("/v1/views/accounts/a", "/balance_cents", 7);

    take_over(&standby, &["source-alive"]).ok();
    source.wait_for("/v1/views/accounts/a", "/code", "sealed");
}

#[test]
fn a_source_that_seldom_uploads_counts_as_alive() {
    let source = shipping_on_request(1);
    fund(&source, "a", 5);
    point(&mut source.http(), "funded");
    let standby = source.standby(1);
    for amount in [1, 2] {
        source.ok(&client::deposit("a", amount));
        take_over(&standby, &[]).fails(1, "--ignore source-alive");
    }
}

/// A single node would refuse to start. A member cannot tell this from lagging.
#[test]
fn a_source_whose_data_alone_is_put_back_objects_through_its_backup() {
    let mut source = Site::new(3, 1).serving();
    fund(&source, "a", 1);
    source.kill();
    let disks = Vec::from_iter(source.cluster.setups.iter().map(|it| it.data_dir.clone()));
    for path in &disks {
        tools::copy_directory(path, &path.with_extension("snapshot"));
    }
    let mut source = source.serving();
    source.ok(&client::deposit("a", 1000));
    let standby = source.standby(1);
    standby.catch_up_with(&source);
    source.kill();
    for path in &disks {
        replace(path, &path.with_extension("snapshot"));
    }
    let mut source = source.serving();
    source.ok(&client::deposit("a", 2));

    standby.status_when(|it| has_finding(it, "diverged"));
    take_over(&standby, &["diverged"]).fails(1, "--ignore source-alive");
    let url = format!("http://{}", source.address());
    let waiting = standby.cli(&["standby", "promote", "--source", &url, "--wait"]);
    waiting.fails(1, "backup");
    source.kill();
    take_over(&standby, &[]).fails(1, "--ignore diverged");
}

#[test]
fn a_source_whose_clock_is_ahead_does_not_hide_the_lag() {
    let Some(clock) = FakeClock::create("a standby's lag behind a fast clock") else {
        return;
    };
    clock.set(3600);
    let mut source = Site::new(1, 1).with(|it| clock.given_to(it)).serving();
    clock.clean_up_after(source.cluster.node(1));
    fund(&source, "a", 5);
    let standby = source.standby(1);
    // A heartbeat of the first read may prove nothing, so wait for one that does.
    standby.status_when(|it| it["findings"][0]["code"] == "clock" && it["lag_seconds"].is_number());
    source.kill();
    let status = standby.status_when(|it| it["lag_seconds"].as_f64() > Some(2.0));
    let until: jiff::Timestamp = status["complete_until"].as_str().unwrap().parse().unwrap();
    assert!(until < jiff::Timestamp::now(), "{status}");
}

#[test]
fn a_record_from_the_future_does_not_hide_the_lag() {
    let Some(clock) = FakeClock::create("a standby's lag after a fast clock") else {
        return;
    };
    clock.set(3600);
    let mut source = Site::new(1, 1).with(|it| clock.given_to(it)).serving();
    clock.clean_up_after(source.cluster.node(1));
    fund(&source, "a", 5);
    point(&mut source.http(), "funded");
    source.kill();
    let standby = source.standby(1);
    standby.wait_for("/v1/views/accounts/a", "/balance_cents", 5);
    let status = standby.get("/v1/standby");
    assert_eq!(status["lag_seconds"], Value::Null, "{status}");
    let bounded = Request::get("/v1/views/accounts/a").header("Phalanx-Max-Lag", "1s");
    assert_eq!(standby.http().send_once(&bounded).code(), "view-behind");
    let promoted = take_over(&standby, &[]).ok();
    assert!(
        promoted.contains("up to the last backup that was copied"),
        "{promoted}"
    );
}

#[test]
fn a_sealed_source_does_not_count_as_alive() {
    let source = Site::source(1);
    fund(&source, "a", 5);
    let standby = source.standby(1);
    source.seal_for(&standby);
    take_over(&standby, &[]).ok();
    assert_eq!(standby.get("/v1/standby")["source_lost"], false);
}

#[test]
fn a_forgotten_standby_needs_a_waiver_and_does_not_seal_the_source() {
    let source = Site::source(1);
    fund(&source, "a", 5);
    let standby = source.standby(1);
    source.cli(&["standby", "forget", "standby"]).ok();
    take_over(&standby, &[]).fails(1, "--ignore unregistered");
    take_over(&standby, &["unregistered"]).ok();
    assert!(source.get("/v1/standby")["successor"].is_null());
    source.ok(&client::deposit("a", 2));
}

#[test]
fn a_standby_does_not_replace_a_source_that_was_restored_and_then_lost() {
    let mut source = Site::source(1);
    fund(&source, "a", 5);
    point(&mut source.http(), "good");
    source.ok(&client::deposit("a", 1000));
    let standby = source.standby(1);
    standby.catch_up_with(&source);
    source.kill();
    let setup = &source.cluster.setups[0];
    fs::remove_dir_all(&setup.data_dir).unwrap();
    restore(setup, &source.store_url(), &["--point", "good"]).ok();
    let mut source = source.serving();
    point(&mut source.http(), "restored");
    source.kill();
    take_over(&standby, &[]).fails(1, "--ignore source-restored");
    standby.assert_unavailable(&client::deposit("a", 1), "standby");
}

/// The source's new history has records and segments at the same positions as the one that the standby has copied.
#[test]
fn a_standby_copies_nothing_more_from_a_source_that_is_put_back_from_a_snapshot() {
    let mut source = Site::source(1);
    fund(&source, "a", 1);
    let mut standby = source.standby(2);
    standby.catch_up_with(&source);
    standby.kill();
    source.kill();
    let disk = [source.cluster.setups[0].data_dir.clone(), source.store()];
    for path in &disk {
        tools::copy_directory(path, &path.with_extension("snapshot"));
    }
    let mut source = source.serving();
    source.ok(&client::deposit("a", 1000));
    let mut standby = standby.following();
    standby.catch_up_with(&source);
    standby.kill();
    source.kill();
    for path in &disk {
        replace(path, &path.with_extension("snapshot"));
    }
    let mut source = source.serving();
    for (amount, name) in [(2, "first"), (3, "second")] {
        source.ok(&client::deposit("a", amount));
        point(&mut source.http(), name);
    }

    standby.restart();
    standby.status_when(|it| it["state"] == "failing" && has_finding(it, "diverged"));
    source.status_when(|it| has_finding(&it["standbys"][0], "diverged"));
    for site in [&source, &standby] {
        (site.cli(&["standby", "status"])).fails(3, "objection `diverged`");
    }
    promote(standby.address(), source.address()).fails(1, "different histories");
    assert_eq!(balance(&source, "a"), 6);
    source.kill();
    take_over(&standby, &[]).fails(1, "--ignore diverged");
    // The standby remembers the objection while it cannot read the backup.
    let away = source.directory().join("away");
    fs::rename(source.store(), &away).unwrap();
    standby.status_when(|it| !it["cause"].to_string().contains("different histories"));
    take_over(&standby, &[]).fails(1, "--ignore diverged");
    fs::rename(away, source.store()).unwrap();
    take_over(&standby, &["diverged"]).fails(3, "held another history");
    assert_eq!(amounts(&mut standby.http(), "a"), [1, 1000]);
}

#[test]
fn a_standby_rescues_a_deleted_source_and_leaves_the_stranger_in_its_folder_alone() {
    let mut source = Site::source(1);
    fund(&source, "a", 5);
    let mut standby = source.standby(1);
    standby.catch_up_with(&source);
    standby.kill();
    source.kill();
    fs::remove_dir_all(&source.cluster.setups[0].data_dir).unwrap();
    fs::remove_dir_all(source.store().join("timeline-0")).unwrap();
    let stranger = source.serving();
    fund(&stranger, "a", 70);
    point(&mut stranger.http(), "founded");
    stranger.ok(&client::deposit("a", 800));
    point(&mut stranger.http(), "used");

    standby.restart();
    standby.status_when(|it| has_finding(it, "unregistered"));
    take_over(&standby, &["unregistered"]).fails(1, "--ignore diverged");
    take_over(&standby, &["unregistered", "diverged"]).fails(3, "held another history");
    assert_eq!(amounts(&mut standby.http(), "a"), [5]);
    assert!(stranger.get("/v1/standby")["successor"].is_null());
}

#[test]
fn a_standby_behind_a_copy_of_the_backup_does_not_take_its_silence_for_idleness() {
    let mut source = Site::source(1);
    fund(&source, "a", 5);
    point(&mut source.http(), "copied");
    source
        .cluster
        .node(1)
        .let_run(std::time::Duration::from_secs(2));
    // No source writes to this backup any more.
    source.kill();
    let standby = source.standby(1);
    let status = standby.get("/v1/standby");
    assert!(status["lag_seconds"].as_f64() >= Some(2.0), "{status}");
    let bounded = Request::get("/v1/views/accounts/a").header("Phalanx-Max-Lag", "1s");
    assert_eq!(standby.http().send_once(&bounded).code(), "view-behind");

    // An idle source causes little lag.
    source.restart();
    standby.status_when(|it| it["lag_seconds"].as_f64().is_some_and(|it| it < 1.0));
}

#[test]
fn the_lag_is_unknown_while_a_shard_has_neither_a_record_nor_a_heartbeat() {
    let mut source = Site::source(8);
    point(&mut source.http(), "copied");
    source.kill();
    let standby = source.standby(8);
    assert!(standby.get("/v1/standby")["lag_seconds"].is_null());
    wait::until("the gauge does not say 0", SOON, || {
        let lag = standby
            .cluster
            .node(1)
            .metric("phalanx_standby_lag_seconds");
        lag.filter(|it| it.is_infinite())
    });
}
