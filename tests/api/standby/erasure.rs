//! Purges at a source that has a standby.

use harness::erasure::{
    PERSON, assert_erased, assert_purged, erase_and_start_purge, plant, wait_for_only, wait_found,
};
use harness::standby::Site;

use super::post;

/// A source and its standby, which both hold the data of [`PERSON`].
fn planted() -> (Site, Site) {
    let source = Site::source(1);
    plant(&mut source.http());
    let boundary = "[cluster.boundaries]\nbank = ['account']\n";
    let standby = Site::new(1, 4).standby_of(&source);
    let standby = standby
        .with(|setup| setup.with_config(boundary))
        .following();
    standby.catch_up_with(&source);
    wait_found(standby.directory(), "views.sqlite");
    (source, standby)
}

/// Kills the standby, and runs a purge until it waits only for that standby.
fn purge_without(source: &Site, standby: &mut Site) {
    let obstacle = format!("standby-{}", standby.timeline());
    standby.kill();
    erase_and_start_purge(&mut source.http(), &PERSON);
    wait_for_only(&mut source.http(), &PERSON, &[&obstacle]);
}

#[test]
fn a_purge_waits_until_no_file_of_the_standby_holds_the_data() {
    let (source, mut standby) = planted();
    purge_without(&source, &mut standby);
    source.wait_finding("purge-waits-for-standby");
    standby.restart();
    wait_for_only(&mut source.http(), &PERSON, &[]);
    assert_purged(standby.directory());
    assert_erased(&mut standby.http());

    standby.take_over_from(&source);
    wait_for_only(&mut standby.http(), &PERSON, &[]);
    assert_purged(standby.directory());
    standby.stop_and_verify();
}

#[test]
fn a_forgotten_standby_holds_up_no_purge_and_fails_if_it_returns() {
    let (source, mut standby) = planted();
    purge_without(&source, &mut standby);
    source.cli(&["standby", "forget", "standby"]).ok();
    wait_for_only(&mut source.http(), &PERSON, &[]);
    standby.restart();
    standby.status_when(|it| it["state"] == "failing");
    assert!(source.get("/v1/standby")["standbys"][0].is_null());
}

#[test]
fn a_purge_that_is_unfinished_at_the_switch_ends_without_a_new_request() {
    let (source, standby) = planted();
    // The purge waits for the effect that releases the customer's claim.
    source.ok(&post("/v1/effects/pause"));
    erase_and_start_purge(&mut source.http(), &PERSON);
    standby.take_over_from(&source);
    standby.ok(&post("/v1/effects/resume"));
    wait_for_only(&mut standby.http(), &PERSON, &[]);
    assert_purged(standby.directory());
    assert_erased(&mut standby.http());
}
