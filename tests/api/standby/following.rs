//! Disruptions that a standby survives, and those that make it fail.

use std::fs;

use harness::backup::segments::{cut_up, objects};
use harness::backup::{point, restore};
use harness::cluster::SOON;
use harness::http::Request;
use harness::standby::{Site, assert_refused, promote, seal_request};
use harness::{client, wait};

use super::{assert_replays, balance, fund, move_money, shipping_on_request};

#[track_caller]
fn wait_failing(standby: &Site, words: &str) {
    standby.status_when(|it| it["state"] == "failing" && it["cause"].to_string().contains(words));
}

#[test]
fn a_standby_resumes_inside_a_pack_that_has_replaced_its_segments() {
    let mut source = shipping_on_request(1);
    source.ok(&client::open("a"));
    let pay = |count: u64, name: &str| {
        let mut http = source.http();
        for _ in 0..count {
            client::store(&mut http, &client::deposit("a", 1));
        }
        point(&mut http, name);
    };
    pay(100, "early");
    let mut standby = source.standby(2);
    standby.kill();
    pay(170, "late");
    source.kill();
    let folder = source.store().join("timeline-0/shard-0");
    cut_up(&folder, 1);
    let source = source
        .with(|setup| setup.set("BACKUP__INTERVAL_S", 1))
        .serving();
    wait::until("the old segments are merged", SOON, || {
        (objects(&folder, "segment").len() < 100).then_some(())
    });
    let mut standby = standby.following();
    standby.take_over_from(&source);
    assert_eq!(balance(&standby, "a"), 270);
    standby.stop_and_verify();
}

#[test]
fn a_damaged_segment_fails_the_standby_until_it_is_repaired() {
    let source = shipping_on_request(1);
    fund(&source, "a", 5);
    point(&mut source.http(), "early");
    let mut standby = source.standby(1);
    standby.kill();
    source.ok(&client::deposit("a", 2));
    point(&mut source.http(), "late");
    let folder = source.store().join("timeline-0/shard-0");
    let segment = objects(&folder, "segment").pop().unwrap();
    let whole = fs::read(&segment).unwrap();
    fs::write(&segment, &whole[..whole.len() / 2]).unwrap();
    standby.restart();
    wait_failing(&standby, "damaged");
    assert_eq!(balance(&standby, "a"), 5);

    fs::write(&segment, whole).unwrap();
    // The switch does not wait for the backup's interval of an hour.
    source.ok(&client::deposit("a", 3));
    standby.take_over_from(&source);
    assert_eq!(balance(&standby, "a"), 10);
}

#[test]
fn a_transaction_that_the_layout_splits_fails_the_standby_unless_that_is_allowed() {
    let source = Site::source(1);
    let [from, to] = [2, 3].map(|shard| client::id_in(shard, "account", "a"));
    fund(&source, &from, 100);
    fund(&source, &to, 100);
    let standby = source.standby(4);
    standby.catch_up_with(&source);
    source.ok(&move_money(&from, &to, 5));
    wait_failing(&standby, "split_transactions");
    source.status_when(|it| it["standbys"][0]["state"] == "failing");
    for site in [&source, &standby] {
        site.cli(&["standby", "status"]).fails(3, "failing");
        site.wait_finding("standby-failing");
    }
    promote(standby.address(), source.address()).fails(1, "standby-not-ready");
    assert_eq!([&from, &to].map(|id| balance(&standby, id)), [100, 100]);
    source.ok(&client::deposit(&to, 1));

    let mut standby = standby
        .with(|setup| setup.set("STANDBY__SPLIT_TRANSACTIONS", true))
        .following();
    standby.take_over_from(&source);
    assert_eq!([&from, &to].map(|id| balance(&standby, id)), [95, 106]);
    standby.stop_and_verify();
}

#[test]
fn a_shard_count_that_is_no_multiple_fails_the_start_and_registers_nothing() {
    let source = Site::source(2);
    point(&mut source.http(), "begun");
    let standby = Site::new(1, 3).standby_of(&source);
    let mut node = standby.cluster.setups[0].spawn();
    let status = node.wait_end(SOON).expect("the start fails");
    assert!(!status.success() && node.log().contains("multiple"));
    assert!(source.get("/v1/standby")["standbys"][0].is_null());
}

#[test]
fn of_several_standbys_only_one_succeeds_the_source() {
    let source = Site::source(1);
    fund(&source, "a", 5);
    let first = source.standby(2);
    let mut namesake = Site::new(1, 2).standby_of(&source);
    namesake.restart();
    wait_failing(&namesake, "forget");
    // `namesake` never completes its initial copy, so it serves no reads.
    for target in [
        "/v1/views/accounts",
        "/v1/views/not_copied",
        "/v1/aggregates/account/a/events",
    ] {
        namesake.assert_unavailable(&Request::get(target), "standby");
    }
    let second = Site::new(1, 1).standby_of(&source);
    let second = second
        .with(|setup| setup.set("STANDBY__NAME", "second"))
        .following();
    assert_eq!(promote(namesake.address(), source.address()).code, Some(1));
    source.ok(&client::deposit("a", 2));

    first.take_over_from(&source);
    assert_eq!(balance(&first, "a"), 7);
    assert_refused(
        &source.send(&seal_request(second.timeline())),
        "has-successor",
    );
    second.status_when(|it| it["state"] == "failing");
    for loser in [&namesake, &second] {
        let planned = promote(loser.address(), source.address());
        let forced = loser.cli(&["standby", "promote", "--source-lost", "--timeout", "30s"]);
        assert_eq!(
            [planned.code, forced.code],
            [Some(1); 2],
            "{planned:?} {forced:?}"
        );
        loser.assert_unavailable(&client::deposit("a", 1), "standby");
    }
}

#[test]
fn a_restore_of_the_source_fails_the_standby() {
    let mut source = Site::source(1);
    fund(&source, "a", 5);
    point(&mut source.http(), "funded");
    let standby = source.standby(1);
    source.kill();
    let setup = &source.cluster.setups[0];
    fs::remove_dir_all(&setup.data_dir).unwrap();
    restore(setup, &source.store_url(), &[]).ok();
    source.restart();
    source.cluster.wait_settled();
    wait_failing(&standby, &source.timeline().to_string());
    assert_eq!(promote(standby.address(), source.address()).code, Some(1));
    source.ok(&client::deposit("a", 1));
}

#[test]
fn a_standby_writes_its_own_timeline_to_a_shared_store_only_after_the_switch() {
    let source = Site::source(1);
    fund(&source, "a", 5);
    let (url, standby) = (source.store_url(), Site::new(1, 2).standby_of(&source));
    let standby = standby
        .with(|setup| setup.set("BACKUP__URL", &url))
        .following();
    standby.catch_up_with(&source);
    let timeline = standby.timeline().to_string();
    assert!(!source.store().join(format!("timeline-{timeline}")).exists());
    standby.take_over_from(&source);
    standby.ok(&client::deposit("a", 2));
    point(&mut standby.http(), "promoted");

    let restored = Site::new(1, 2);
    restore(
        &restored.cluster.setups[0],
        &url,
        &["--timeline", &timeline],
    )
    .ok();
    let restored = restored.serving();
    assert_replays(&restored, &client::deposit("a", 5).key("fund"));
    assert_eq!(balance(&restored, "a"), 7);
}
