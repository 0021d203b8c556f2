//! A source that has a successor serves no more, whatever is deleted or restarted.

use std::fs;
use std::time::Duration;

use harness::backup::{file_url, point};
use harness::client;
use harness::http::Request;
use harness::standby::{Site, assert_refused, promote_request, unseal_request};
use harness::store::{Fault, TestStore};
use rustix::process::Signal;

use super::{balance, fund};

/// Kills the source, and promotes its standby without the wait for a heartbeat.
fn lose(source: &mut Site, standby: &Site) {
    standby.catch_up_with(source);
    source.kill();
    let promote = [
        "standby",
        "promote",
        "--source-lost",
        "--ignore",
        "source-alive",
    ];
    standby.cli(&promote).ok();
}

/// Moves the folder away in one step, because the standby may be writing to it.
fn delete_backup(source: &Site) {
    let folder = source.store().join("timeline-0");
    fs::rename(folder, source.directory().join("deleted")).unwrap();
}

/// A source with an account and a standby, whose backup is in a store that can fail.
fn followed_through_a_store() -> (Site, Site, TestStore) {
    let source = Site::new(1, 1);
    let store = TestStore::serve(&source.store());
    let source = source
        .with(|setup| store.reached_by(setup).set("BACKUP__URL", store.url()))
        .serving();
    fund(&source, "a", 5);
    let standby = source.standby(1);
    source.status_when(|it| it["standbys"][0].is_object());
    (source, standby, store)
}

#[test]
fn a_lost_source_takes_no_command_while_it_asks_a_distant_store() {
    let (mut source, standby, store) = followed_through_a_store();
    lose(&mut source, &standby);

    store.set_fault(Some(Fault::Hang));
    source.restart();
    source.assert_unavailable(&client::deposit("a", 1), "sealed");
    source.assert_unavailable(&Request::get("/v1/views/accounts/a"), "sealed");
    let ready = source.http().send_once(&Request::get("/readyz?verbose"));
    assert!(ready.text().contains("--standby-lost"), "{}", ready.text());
    store.set_fault(None);
    source.status_when(|it| it["retired"] == true);
    source.assert_unavailable(&client::deposit("a", 1), "sealed");
}

#[test]
fn a_source_that_starts_without_its_store_serves_once_that_or_an_operator_answers() {
    let (mut source, standby, store) = followed_through_a_store();
    let deposit = |key: &str| client::deposit("a", 1).key(key);
    store.set_fault(Some(Fault::Unavailable));
    source.restart();
    source.assert_unavailable(&deposit("answered"), "sealed");
    store.set_fault(None);
    source.cluster.wait_ready(1);
    source.ok(&deposit("answered"));

    store.set_fault(Some(Fault::Unavailable));
    source.restart();
    source.assert_unavailable(&deposit("told"), "sealed");
    (source.cli(&["cluster", "unseal"])).fails(1, "--standby-lost");
    source.cli(&["cluster", "unseal", "--standby-lost"]).ok();
    source.ok(&deposit("told"));

    store.set_fault(None);
    point(&mut source.http(), "back");
    standby.take_over_from(&source);
    assert_eq!(balance(&standby, "a"), 7);
}

#[test]
fn an_outage_of_the_store_stops_no_cluster_whose_standby_is_forgotten() {
    let (mut source, standby, store) = followed_through_a_store();
    drop(standby);
    source.cli(&["standby", "forget", "standby"]).ok();
    store.set_fault(Some(Fault::Unavailable));
    source.restart();
    source.cluster.wait_ready(1);
    source.ok(&client::deposit("a", 1).key("during-the-outage"));
}

#[test]
fn a_lost_source_takes_no_command_while_its_share_is_away() {
    let mut source = Site::source(1);
    fund(&source, "a", 5);
    let standby = source.standby(1);
    source.status_when(|it| it["standbys"][0].is_object());
    lose(&mut source, &standby);
    drop(standby);
    delete_backup(&source);
    source.restart();
    source.assert_unavailable(&client::deposit("a", 1), "sealed");
    (source.cli(&["backup", "begin"])).fails(1, "sealed");
}

#[test]
fn a_share_that_returns_releases_no_source_before_its_successor_has_named_itself() {
    let mut source = Site::source(1);
    fund(&source, "a", 5);
    let standby = source.standby(1);
    source.status_when(|it| it["standbys"][0].is_object());
    standby.catch_up_with(&source);
    source.kill();
    delete_backup(&source);
    let promote = ["standby", "promote", "--source-lost", "--ignore"];
    let promoted = standby.cli(&[&promote[..], &["source-alive"]].concat());
    assert_eq!(promoted.code, Some(3), "{promoted:?}");
    source.restart();
    source.wait_finding("cluster-held");

    // The successor is between two attempts when the share returns.
    standby.cluster.node(1).freeze();
    let folder = source.store().join("timeline-0");
    // A report that was in flight may have created the folder again. A share that returns hides that.
    drop(fs::remove_dir_all(&folder));
    fs::rename(source.directory().join("deleted"), folder).unwrap();
    source.status_when(|it| it["standbys"][0].is_object());
    source.cluster.node(1).let_run(Duration::from_secs(2));
    source.assert_unavailable(&client::deposit("a", 1), "sealed");
    standby.cluster.node(1).signal(Signal::CONT);
    source.status_when(|it| it["retired"] == true);
}

#[test]
fn nothing_unseals_a_source_that_has_seen_its_successor() {
    let mut source = Site::source(2);
    fund(&source, "a", 5);
    let standby = source.standby(2);
    standby.take_over_from(&source);
    source.status_when(|it| it["retired"] != false);
    source.kill();
    delete_backup(&source);
    source.restart();
    assert_refused(&source.send(&unseal_request()), "has-successor");
    (source.cli(&["cluster", "unseal", "--standby-lost"])).fails(1, "has taken over");
    source.assert_unavailable(&client::deposit("a", 1), "sealed");
    assert!(source.cli(&["standby", "status"]).ok().contains("for good"));
}

#[test]
fn an_unseal_without_the_backup_needs_a_flag() {
    let mut source = Site::source(1);
    fund(&source, "a", 5);
    let standby = source.standby(1);
    let seal = source.seal_for(&standby);
    standby.catch_up_with(&source);
    source.kill();
    standby.ok(&promote_request(seal));
    drop(standby);
    delete_backup(&source);
    source.restart();
    source.wait_for("/v1/backup", "/state", "failing");
    assert!(!source.store().join("timeline-0/manifest").exists());
    assert_refused(&source.send(&unseal_request()), "backup-lost");
    (source.cli(&["cluster", "unseal"])).fails(1, "--standby-lost");

    source.cli(&["cluster", "unseal", "--standby-lost"]).ok();
    source.ok(&client::deposit("a", 2));
    source.cli(&["backup", "begin"]).ok();
    point(&mut source.http(), "again");
}

#[test]
fn an_old_source_that_keeps_its_data_takes_no_command_as_a_standby_of_its_successor() {
    let mut source = Site::source(1);
    fund(&source, "a", 5);
    let successor = source.standby(2);
    lose(&mut source, &successor);
    point(&mut successor.http(), "promoted");
    let elsewhere = file_url(&source.directory().join("new-backup"));
    let mut source = (source.standby_of(&successor)).with(|it| it.set("BACKUP__URL", &elsewhere));
    source.restart();
    source.assert_unavailable(&client::deposit("a", 1), "sealed");
    (source.cli(&["standby", "status"])).fails(3, "empty data directories");
    assert_refused(&source.send(&unseal_request()), "has-successor");

    // Any other cluster goes on serving.
    let mut other = Site::source(1);
    fund(&other, "a", 70);
    other.kill();
    let other = other.standby_of(&successor).serving();
    other.ok(&client::deposit("a", 1));
    other.wait_finding("standby-failing");
}

#[test]
fn the_successor_in_another_clusters_backup_retires_nobody() {
    let source = Site::source(1);
    fund(&source, "a", 5);
    source.standby(1).take_over_from(&source);
    let mut other = Site::source(1);
    fund(&other, "a", 70);
    point(&mut other.http(), "own");
    let own = other.store_url();
    other.kill();
    let mut other = other.with(|it| it.set("BACKUP__URL", source.store_url()));
    other.restart();
    other.wait_for("/v1/backup", "/state", "failing");
    other.cluster.node(1).let_run(Duration::from_secs(2));
    assert_eq!(
        other.send(&Request::get("/v1/standby")).json()["retired"],
        false
    );

    let other = other.with(|it| it.set("BACKUP__URL", &own)).serving();
    other.ok(&client::deposit("a", 1));
    assert_eq!(balance(&other, "a"), 71);
}
