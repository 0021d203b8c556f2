//! The fixtures `format-<n>-standby`: a cluster of two shards and its standby of four, before and after a planned switch.
//! Each archive has a data directory and a backup.
//!
//! | archive | holds | deposits into `a` |
//! |---|---|---|
//! | `serving` | the first cluster | 1, 2 |
//! | `following` | the standby, which was stopped before the second deposit | 1 |
//! | `sealed` | the first cluster after the switch | 1, 2 |
//! | `promoted` | the standby after the switch | 1, 2, 3 |

use std::fs;
use std::path::Path;

use harness::backup::{self, file_url};
use harness::client;
use harness::inbox::amounts;
use harness::node::NodeSetup;
use harness::standby::{Site, assert_refused, follow, unseal_request};
use serde_json::{Value, json};

use super::{bounded, members};
use crate::released::recording::{Recording, released};
use crate::released::{assert_keeps, at, unpack};

const FIXTURES: [&str; 2] = ["5-standby", "6-standby"];

fn backup_url(directory: &Path, name: &str) -> String {
    file_url(&directory.join(name).join("backup"))
}

/// A node that is not started yet, with its files in the subdirectory `name`.
fn site(directory: &Path, name: &str, shards: u64) -> Site {
    fs::create_dir_all(directory.join(name).join("backup")).unwrap();
    Site::new(1, shards).with(|setup| {
        bounded(setup)
            .data_in(&directory.join(name).join("data"))
            .set("BACKUP__URL", backup_url(directory, name))
            .set("HTTP__PUBLIC_URL", "https://phalanx.example")
    })
}

fn standby_of(directory: &Path, source: &str, name: &str) -> Site {
    site(directory, name, 4).with(|setup| follow(setup, &backup_url(directory, source)))
}

fn stop(mut site: Site) {
    site.cluster.nodes[0].take().unwrap().stop();
}

#[test]
#[ignore = "records a fixture: PHALANX_OLDER=<binary> PHALANX_FORMAT=<n>, needs faketime"]
fn record_a_fixture() {
    let recording = Recording::new("-standby");
    let directory = recording.path();
    // An offset instead of a start time, because a switch needs clocks that agree.
    let in_the_past = |setup: NodeSetup| at(&released(setup), "").variable("FAKETIME", "-15y");

    let source = site(directory, "serving", 2).with(in_the_past).serving();
    members::record(&mut source.http());
    source.ok(&client::open("a"));
    source.ok(&client::deposit("a", 1));
    let standby = standby_of(directory, "serving", "following");
    let standby = standby.with(in_the_past).following();
    standby.catch_up_with(&source);
    assert_holds_deposits(&standby, &[1]);
    let mut answers = json!({
        "timeline": standby.timeline(),
        "histories": members::histories(&mut source.http()),
    });
    stop(standby);
    answers["position"] = client::store(&mut source.http(), &client::deposit("a", 2)).into();
    backup::point(&mut source.http(), "recorded");
    stop(source);
    recording.save_archives(&["serving", "following"]);

    for (from, to) in [("serving", "sealed"), ("following", "promoted")] {
        fs::rename(directory.join(from), directory.join(to)).unwrap();
    }
    let source = site(directory, "sealed", 2).with(in_the_past).serving();
    let standby = standby_of(directory, "sealed", "promoted");
    let standby = standby.with(in_the_past).following();
    standby.take_over_from(&source);
    standby.ok(&client::deposit("a", 3));
    backup::point(&mut standby.http(), "recorded");
    stop(standby);
    stop(source);
    recording.save_archives(&["sealed", "promoted"]);
    recording.save_answers(&answers);
}

/// Waits until the view has these deposits, and asserts that the history has exactly these.
#[track_caller]
fn assert_holds_deposits(site: &Site, deposits: &[i64]) {
    let balance: i64 = deposits.iter().sum();
    site.wait_for("/v1/views/accounts/a", "/balance_cents", balance);
    assert_eq!(amounts(&mut site.http(), "a"), deposits);
}

#[track_caller]
fn assert_holds(site: &Site, answers: &Value, deposits: &[i64]) {
    assert_holds_deposits(site, deposits);
    let histories = members::histories(&mut site.http());
    assert_keeps(&histories, &answers["histories"], "histories");
}

/// Asserts that the node has the history, takes commands, and has sound data.
#[track_caller]
fn assert_serves(mut site: Site, answers: &Value, deposits: &[i64]) {
    assert_holds(&site, answers, deposits);
    members::assert_rules_hold(&mut site.http());
    site.ok(&client::deposit("a", 100));
    assert_holds_deposits(&site, &[deposits, &[100]].concat());
    site.stop_and_verify();
}

/// Asserts that a client's position from before the switch is still valid.
#[track_caller]
fn assert_accepts_old_position(site: &Site, answers: &Value) {
    let read = client::fresh_after("a", answers["position"].as_str().unwrap());
    site.ok(&read.header("Phalanx-Timeline", "0"));
}

#[test]
fn a_standby_serves_its_own_copy_while_the_backup_is_missing() {
    for fixture in FIXTURES {
        let (directory, answers) = unpack(fixture, &["following"]);
        let mut standby = standby_of(directory.path(), "serving", "following");
        standby.restart();
        assert_holds(&standby, &answers, &[1]);
        standby.assert_unavailable(&client::deposit("a", 1), "standby");
    }
}

#[test]
fn a_standby_goes_on_following_and_takes_over_in_a_switch() {
    for fixture in FIXTURES {
        let (directory, answers) = unpack(fixture, &["serving", "following"]);
        let standby = standby_of(directory.path(), "serving", "following").following();
        assert_eq!(standby.timeline(), answers["timeline"]);
        assert_holds(&standby, &answers, &[1, 2]);

        let source = site(directory.path(), "serving", 2).serving();
        source.ok(&client::deposit("a", 4));
        assert_holds_deposits(&standby, &[1, 2, 4]);
        standby.take_over_from(&source);
        assert_accepts_old_position(&standby, &answers);
        assert_serves(standby, &answers, &[1, 2, 4]);
    }
}

#[test]
fn a_standby_takes_over_from_a_lost_cluster() {
    for fixture in FIXTURES {
        let (directory, answers) = unpack(fixture, &["serving", "following"]);
        let standby = standby_of(directory.path(), "serving", "following").following();
        let promote = ["standby", "promote", "--source-lost", "--timeout", "60s"];
        standby.cli(&promote).ok();
        standby.cluster.wait_settled();
        assert_serves(standby, &answers, &[1, 2]);
    }
}

#[test]
fn a_promoted_standby_serves_and_continues_its_backup() {
    for fixture in FIXTURES {
        // `[standby]` stays in the settings until the old cluster is retired.
        for is_retired in [false, true] {
            let (directory, answers) = unpack(fixture, &["sealed", "promoted"]);
            let promoted = match is_retired {
                false => standby_of(directory.path(), "sealed", "promoted").serving(),
                true => site(directory.path(), "promoted", 4).serving(),
            };
            promoted.status_when(|it| it["state"] == "promoted");
            assert_eq!(promoted.timeline(), answers["timeline"]);
            assert_accepts_old_position(&promoted, &answers);
            backup::point(&mut promoted.http(), "continued");
            assert_serves(promoted, &answers, &[1, 2, 3]);
        }
    }
}

#[test]
fn the_backups_from_both_sides_of_a_switch_restore_whole() {
    for fixture in FIXTURES {
        for (name, shards, deposits) in [("sealed", 2, &[1, 2][..]), ("promoted", 4, &[1, 2, 3])] {
            let (directory, answers) = unpack(fixture, &[name]);
            let restored = site(directory.path(), "restored", shards);
            let url = backup_url(directory.path(), name);
            backup::restore(&restored.cluster.setups[0], &url, &[]).ok();
            assert_serves(restored.serving(), &answers, deposits);
        }
    }
}

#[test]
fn a_sealed_cluster_stays_sealed_and_knows_its_successor() {
    for fixture in FIXTURES {
        let (directory, _) = unpack(fixture, &["sealed"]);
        // Without the backup, which names the successor, only the data directory has the seal.
        let mut sealed = site(directory.path(), "sealed", 2).with(|it| it.set("BACKUP__URL", ""));
        sealed.restart();
        sealed.status_when(|it| it["seal"] == 1);
        sealed.assert_unavailable(&client::deposit("a", 1), "sealed");
        sealed.kill();

        let mut sealed = site(directory.path(), "sealed", 2);
        sealed.restart();
        sealed.status_when(|it| it["seal"] == 1);
        assert_refused(&sealed.send(&unseal_request()), "has-successor");
    }
}
