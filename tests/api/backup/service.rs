//! A node reports an unrestorable backup, and completes its backup on shutdown.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use harness::backup::store::{Cloud, Fault, TestStore};
use harness::backup::{Ran, balance, point, restore, resume_effects, status_when};
use harness::http::Request;
use harness::node::{Node, NodeSetup};
use harness::{client, wait};

use super::{BackupSite, files, fund, phalanx, split};

const FAILING: &str = "phalanx_backup_failing_shards";

fn impatient(setup: NodeSetup, interval_s: u32) -> NodeSetup {
    setup
        .set("BACKUP__INTERVAL_S", interval_s)
        .set("HTTP__REQUEST_TIMEOUT_MS", 3000)
}

/// Backs up a balance of 7 for `a-1` in at least two segments. Returns the shard's folder.
fn fill(site: &BackupSite, node: &Node) -> PathBuf {
    let mut http = node.client();
    let (shard, _) = split(&fund(&mut http, "a-1", 5));
    point(&mut http, "five");
    client::store(&mut http, &client::deposit("a-1", 2).key("two"));
    point(&mut http, "seven");
    site.shard(shard)
}

#[test]
fn a_single_node_does_not_serve_a_copy_that_is_older_than_its_backup() {
    let site = BackupSite::new();
    let setup = site.node("a");
    let mut node = setup.start();
    fill(&site, &node);
    node.stop();
    let copy = setup.data_dir.with_extension("copy");
    harness::tools::copy_directory(&setup.data_dir, &copy);
    let mut node = setup.start();
    client::store(&mut node.client(), &client::deposit("a-1", 100));
    node.stop();

    let older = setup.data_in(&copy);
    let mut refused = older.spawn();
    assert!(refused.wait_ready(harness::cluster::SOON).is_err());
    assert!(refused.log().contains("older than its backup"));
    let node = older.set("BACKUP__URL", "").start();
    assert_eq!(balance(&mut node.client(), "a-1"), 7);
}

fn oldest_segment(folder: &Path) -> PathBuf {
    folder.join("00000000000000000001.segment")
}

fn flip_a_bit(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).unwrap();
}

fn wait_metric(node: &Node, name: &str, is_wanted: impl Fn(f64) -> bool) {
    wait::until(name, Duration::from_secs(60), || {
        node.metric(name).filter(|value| is_wanted(*value))
    });
}

/// Waits for the state `failing` with these words, and checks the metric.
fn wait_failing(node: &Node, words: &str) {
    status_when(&mut node.client(), |status| {
        status["state"] == "failing" && status.to_string().contains(words)
    });
    wait_metric(node, FAILING, |shards| shards > 0.0);
}

fn assert_no_point(site: &BackupSite, node: &Node) {
    let answer = node.send_once(&Request::post("/v1/backup/points", r#"{"name":"refused"}"#));
    assert_eq!(answer.status, 503, "{}", answer.text());
    assert!(!site.store.join("timeline-0/points/refused").exists());
}

/// Asserts that the backup runs again, verifies, and restores the `expected` balance.
fn assert_whole(site: &BackupSite, node: &Node, expected: i64) {
    assert_whole_at(&site.url, &site.plain("restored"), node, expected);
}

fn assert_whole_at(url: &str, restored: &NodeSetup, node: &Node, expected: i64) {
    point(&mut node.client(), "whole");
    status_when(&mut node.client(), |status| status["state"] == "running");
    wait_metric(node, FAILING, |shards| shards == 0.0);
    Ran::of(restored.subcommand(&["backup", "verify", "--from", url])).ok();
    restore(restored, url, &[]).ok();
    assert_eq!(balance(&mut restored.start().client(), "a-1"), expected);
}

fn restored_balance(site: &BackupSite) -> i64 {
    let restored = site.plain("restored");
    restore(&restored, &site.url, &[]).ok();
    balance(&mut restored.start().client(), "a-1")
}

#[test]
fn a_lost_segment_refuses_the_next_point_until_it_is_put_back() {
    let site = BackupSite::new();
    let node = impatient(site.node("a"), 3600).start();
    let segment = oldest_segment(&fill(&site, &node));
    let kept = site.store.with_extension("kept");
    fs::rename(&segment, &kept).unwrap();

    client::store(&mut node.client(), &client::deposit("a-1", 10).key("ten"));
    assert_no_point(&site, &node);
    wait_failing(&node, "00000000000000000001.segment");
    // New events are still backed up.
    status_when(&mut node.client(), |status| {
        status["state"] == "failing" && status["lag"]["events"] == 0
    });
    let url = format!("http://{}", node.address);
    phalanx(&["backup", "status", "--url", &url]).fails(1, "put it back");

    fs::rename(&kept, &segment).unwrap();
    assert_whole(&site, &node, 17);
}

#[test]
fn a_lost_segment_is_noticed_without_a_point_and_its_shard_is_copied_again() {
    let site = BackupSite::new();
    let node = impatient(site.node("a"), 1).start();
    let folder = fill(&site, &node);
    fs::remove_file(oldest_segment(&folder)).unwrap();
    wait_failing(&node, &format!("move file://{} away", folder.display()));

    fs::rename(&folder, site.store.with_extension("moved")).unwrap();
    assert_whole(&site, &node, 7);
}

#[test]
fn a_damaged_old_segment_is_found_and_stays_known_after_a_restart() {
    let site = BackupSite::new();
    let mut node = impatient(site.node("a"), 1).start();
    let folder = fill(&site, &node);
    flip_a_bit(&oldest_segment(&folder));
    wait_failing(&node, "is damaged");
    assert_no_point(&site, &node);

    node.stop();
    let node = impatient(site.node("a"), 3600).start();
    assert_no_point(&site, &node);
    wait_failing(&node, "is damaged");

    fs::rename(&folder, site.store.with_extension("moved")).unwrap();
    assert_whole(&site, &node, 7);
}

#[test]
fn a_damaged_manifest_fails_and_a_missing_one_is_written_again() {
    let site = BackupSite::new();
    let node = impatient(site.node("a"), 3600).start();
    let folder = fill(&site, &node);
    let manifest = site.store.join("timeline-0/manifest");
    flip_a_bit(&manifest);
    assert_no_point(&site, &node);
    wait_failing(&node, "delete it so that a leader writes it again");

    fs::remove_file(&manifest).unwrap();
    flip_a_bit(&folder.join("head"));
    assert_whole(&site, &node, 7);
}

#[test]
fn a_point_waits_until_a_lost_tail_is_copied_again() {
    let site = BackupSite::new();
    let node = site.node("a").start();
    let folder = fill(&site, &node);
    let mut objects = files(&folder);
    objects.retain(|file| *file != oldest_segment(&folder));
    for file in objects {
        fs::remove_file(file).unwrap();
    }
    assert_whole(&site, &node, 7);
    assert!(
        node.log().contains("uploading them again"),
        "{}",
        node.log()
    );
}

#[test]
fn a_directory_that_vanishes_is_not_created_again() {
    let site = BackupSite::new();
    let setup = impatient(site.node("a"), 1);
    let node = setup.start();
    fill(&site, &node);
    status_when(&mut node.client(), |status| status["lag"]["events"] == 0);
    fs::rename(&site.store, site.store.with_extension("lost")).unwrap();
    wait_failing(&node, "has vanished");
    assert_no_point(&site, &node);
    drop(node);
    let node = setup.start();
    wait_failing(&node, "has vanished");
    assert!(!site.store.exists());

    Ran::asking(node.address, &["backup", "begin"]).ok();
    assert_whole(&site, &node, 7);
}

/// Makes the site's store show the directory `name` beside it, as mounting and unmounting do. Returns that directory.
fn mount(site: &BackupSite, name: &str) -> PathBuf {
    let [directory, link] = [name, "link"].map(|it| site.store.with_extension(it));
    fs::create_dir_all(&directory).unwrap();
    if site.store.is_dir() && !site.store.is_symlink() {
        fs::remove_dir(&site.store).unwrap();
    }
    symlink(&directory, &link).unwrap();
    fs::rename(link, &site.store).unwrap();
    directory
}

#[test]
fn nothing_is_backed_up_to_the_disk_under_a_share_that_has_gone_away() {
    let site = BackupSite::new();
    mount(&site, "share");
    let setup = impatient(site.node("a"), 1);
    let node = setup.start();
    fill(&site, &node);
    let local = mount(&site, "local");
    client::store(&mut node.client(), &client::deposit("a-1", 10).key("ten"));
    assert_no_point(&site, &node);
    wait_failing(&node, "has vanished");
    assert_eq!(fs::read_dir(&local).unwrap().count(), 0);

    drop(node);
    fs::write(local.join("NOT-MOUNTED"), "").unwrap();
    let node = setup.start();
    assert_no_point(&site, &node);
    wait_failing(&node, "phalanx backup begin");
    assert_eq!(fs::read_dir(&local).unwrap().count(), 1);

    mount(&site, "share");
    assert_whole(&site, &node, 17);
    restore(&site.plain("five"), &site.url, &["--point", "five"]).ok();
}

#[test]
fn a_share_that_returns_over_a_new_backup_gets_no_hole() {
    let site = BackupSite::new();
    mount(&site, "share");
    let node = site.node("a").set("BACKUP__INTERVAL_S", 3600).start();
    let mut http = node.client();
    fill(&site, &node);
    mount(&site, "local");
    client::store(&mut http, &client::deposit("a-1", 10).key("ten"));
    http.send(&Request::new("POST", "/v1/backup/begin"));
    point(&mut http, "local");

    // Both backups have a segment 1, and they end at different positions.
    mount(&site, "share");
    client::store(&mut http, &client::deposit("a-1", 100).key("hundred"));
    assert_whole(&site, &node, 117);
}

harness::on_each_cloud!(a_store_that_hangs_is_failing_within_seconds);
fn a_store_that_hangs_is_failing_within_seconds(cloud: Cloud) {
    let site = BackupSite::new();
    let store = TestStore::serve_as(cloud, &site.store);
    let setup = store.reached_by(impatient(site.plain("a"), 1));
    let node = setup.set("BACKUP__URL", store.url()).start();
    fill(&site, &node);
    store.set_fault(Some(Fault::Hang));
    client::store(&mut node.client(), &client::deposit("a-1", 10).key("ten"));
    wait_failing(&node, "has not answered for more than 5 s");

    store.set_fault(None);
    let restored = store.reached_by(site.plain("restored"));
    assert_whole_at(&store.url(), &restored, &node, 17);
}

#[test]
fn a_clean_stop_completes_the_backup() {
    let site = BackupSite::new();
    let mut node = site.node("a").start();
    fill(&site, &node);
    client::store(&mut node.client(), &client::deposit("a-1", 10).key("ten"));
    node.stop();
    assert!(!node.log().contains("backup lacks"), "{}", node.log());
    assert_eq!(restored_balance(&site), 17);
}

harness::on_each_cloud!(a_stop_that_cannot_complete_the_backup_counts_the_events);
fn a_stop_that_cannot_complete_the_backup_counts_the_events(cloud: Cloud) {
    for fault in [Fault::Hang, Fault::Unavailable] {
        let site = BackupSite::new();
        let store = TestStore::serve_as(cloud, &site.store);
        let setup = store.reached_by(site.node("a"));
        let setup = setup.set("NODE__SHUTDOWN_GRACE_MS", 2000);
        let mut node = setup.set("BACKUP__URL", store.url()).start();
        fill(&site, &node);
        store.set_fault(Some(fault));
        for amount in 1..=3 {
            client::store(&mut node.client(), &client::deposit("a-1", amount));
        }
        node.stop();
        let log = node.log();
        let said = |line: &str| line.contains("ERROR") && line.contains("backup lacks 3 events");
        assert!(log.lines().any(said), "{log}");
    }
}

harness::on_each_cloud!(a_stop_that_never_reached_the_store_says_that_it_may_lack_more);
fn a_stop_that_never_reached_the_store_says_that_it_may_lack_more(cloud: Cloud) {
    let site = BackupSite::new();
    let store = TestStore::serve_as(cloud, &site.store);
    let setup = store.reached_by(site.node("a"));
    let setup = setup.set("NODE__SHUTDOWN_GRACE_MS", 2000);
    let setup = setup.set("BACKUP__URL", store.url());
    fill(&site, &setup.start());
    store.set_fault(Some(Fault::Unavailable));
    let mut node = setup.start();
    client::store(&mut node.client(), &client::deposit("a-1", 1));
    node.stop();
    assert!(node.log().contains(" events or more"), "{}", node.log());
}

#[test]
fn effects_that_a_restore_paused_show_in_the_metric_of_their_alert() {
    let site = BackupSite::new();
    fill(&site, &site.node("a").start());
    let restored = site.plain("b");
    restore(&restored, &site.url, &[]).ok();
    let node = restored.start();
    wait_metric(&node, "phalanx_effects_paused", |shards| shards == 4.0);
    resume_effects(&mut node.client());
    wait_metric(&node, "phalanx_effects_paused", |shards| shards == 0.0);
}
