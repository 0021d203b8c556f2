//! Backups of many small segments: how a node merges them, and how a restore reads them.

use std::fs;
use std::path::PathBuf;
use std::sync::Once;
use std::time::Duration;

use harness::backup::azurite::{Azurite, CONTAINER};
use harness::backup::segments::{cut_up, decompressed, lower_format, objects};
use harness::backup::{balance, point, restore, status_when};
use harness::http::Request;
use harness::node::{Node, NodeSetup};
use harness::store::{Cloud, Fault, TestStore};
use harness::{client, repository, wait};

use super::{BackupSite, phalanx};

const SOON: Duration = Duration::from_secs(90);
/// Enough segments to merge into one pack file.
const DEPOSITS: i64 = 270;

fn one_shard(setup: NodeSetup) -> NodeSetup {
    let setup = setup.set("CLUSTER__SHARDS", 1);
    setup.set("PROJECTIONS__ENABLED", false)
}

/// A stopped node whose backup has one segment per command, and the restore point `early` at balance 100.
fn aged(site: &BackupSite) -> NodeSetup {
    let setup = one_shard(site.node("a"));
    let node = setup.start();
    let mut http = node.client();
    client::store(&mut http, &client::open("a-1"));
    for balance in 1..=DEPOSITS {
        client::store(&mut http, &client::deposit("a-1", 1));
        if balance == 100 {
            point(&mut http, "early");
        }
    }
    point(&mut http, "late");
    drop(node);
    cut_up(&site.shard(0), 1);
    setup.set("BACKUP__INTERVAL_S", 1)
}

/// Starts the node, and waits until a pack file has replaced the old segments.
fn merging(site: &BackupSite, setup: &NodeSetup) -> (Node, PathBuf) {
    let node = setup.start();
    wait::until("the old segments are merged", SOON, || {
        (objects(&site.shard(0), "segment").len() < 30).then_some(())
    });
    (node, objects(&site.shard(0), "pack").remove(0))
}

fn restored_balance(setup: NodeSetup, url: &str, more: &[&str]) -> i64 {
    let setup = one_shard(setup);
    restore(&setup, url, more).ok();
    balance(&mut setup.start().client(), "a-1")
}

#[test]
fn a_node_compresses_its_timeline_and_raises_the_manifest_of_an_old_one() {
    let site = BackupSite::new();
    let setup = one_shard(site.node("a"));
    let compresses = |name: &str| {
        let node = setup.start();
        client::store(&mut node.client(), &client::open(name));
        point(&mut node.client(), name);
        let newest = objects(&site.shard(0), "segment").pop().unwrap();
        decompressed(&fs::read(newest).unwrap()).is_some()
    };
    assert!(compresses("new"));
    assert!(compresses("restarted"));
    lower_format(&site.store);
    assert!(compresses("upgraded"));
    let manifest = fs::read_to_string(site.store.join("timeline-0/manifest")).unwrap();
    assert!(manifest.contains(r#""format":3"#), "{manifest}");
}

#[test]
fn old_segments_become_a_pack_that_keeps_every_point() {
    let site = BackupSite::new();
    let setup = aged(&site);
    lower_format(&site.store);
    let (node, pack) = merging(&site, &setup);
    assert!(pack.ends_with(format!("{:020}-{:020}.pack", 1, 256)));
    drop(node);

    let node = setup.start();
    client::store(&mut node.client(), &client::deposit("a-1", 1000));
    point(&mut node.client(), "merged");
    let said = phalanx(&["backup", "verify", "--from", &site.url]).ok();
    assert!(said.contains(&format!("{} events", DEPOSITS + 2)), "{said}");
    let newest = restored_balance(site.plain("b"), &site.url, &[]);
    let early = restored_balance(site.plain("c"), &site.url, &["--point", "early"]);
    assert_eq!((newest, early), (DEPOSITS + 1000, 100));
}

harness::on_each_cloud!(a_restore_fetches_many_segments_at_once_and_outlasts_their_merge);
fn a_restore_fetches_many_segments_at_once_and_outlasts_their_merge(cloud: Cloud) {
    let site = BackupSite::new();
    let (setup, folder) = (aged(&site), site.shard(0));
    let read = |path: PathBuf| (fs::read(&path).unwrap(), path);
    let mut merged: Vec<_> = objects(&folder, "segment").into_iter().map(read).collect();
    merged.truncate(256);
    let (pack_bytes, pack) = read(merging(&site, &setup).1);
    // Undo the merge, then redo it during the restore.
    fs::remove_file(&pack).unwrap();
    for (bytes, path) in &merged {
        fs::write(path, bytes).unwrap();
    }
    let (store, merge) = (TestStore::serve_as(cloud, &site.store), Once::new());
    let upload = store.uploader();
    store.set_latency(Duration::from_millis(200));
    store.before_each(move |method, key| {
        if method == "GET" && key.ends_with("0200.segment") {
            merge.call_once(|| {
                fs::write(&pack, &pack_bytes).unwrap();
                for (_, path) in &merged {
                    fs::remove_file(path).unwrap();
                }
                upload();
            });
        }
        None
    });
    let restored = restored_balance(store.reached_by(site.plain("b")), &store.url(), &[]);
    assert_eq!(restored, DEPOSITS);
    assert!(store.requests().iter().any(|it| it.ends_with(".pack")));
    assert!(store.most_concurrent() > 32, "{}", store.most_concurrent());
}

harness::on_each_cloud!(a_store_that_refuses_deletes_gets_packs_and_is_not_failing);
fn a_store_that_refuses_deletes_gets_packs_and_is_not_failing(cloud: Cloud) {
    let site = BackupSite::new();
    let setup = aged(&site);
    let store = TestStore::serve_as(cloud, &site.store);
    store.set_fault(Some(Fault::RefusesDeletes));
    let setup = store.reached_by(setup.set("BACKUP__URL", store.url()));
    let before = store.count_objects(".segment");
    let node = setup.start();
    wait::until("the node says that segments stay", SOON, || {
        node.log().contains("refuses deletes").then_some(())
    });
    point(&mut node.client(), "kept");
    assert_eq!(node.client().get("/v1/backup").json()["state"], "running");
    assert_eq!(node.metric("phalanx_backup_errors_total"), Some(0.0));
    drop(node);
    assert!(store.count_objects(".segment") >= before);

    let reading = store.second_endpoint();
    let restored = restored_balance(reading.reached_by(site.plain("b")), &reading.url(), &[]);
    assert_eq!(restored, DEPOSITS);
    assert!(reading.requests().len() < 100, "{:?}", reading.requests());

    store.set_fault(None);
    let _node = setup.start();
    wait::until("the old segments are deleted", SOON, || {
        (store.count_objects(".segment") < 30).then_some(())
    });
    assert!(store.count_objects(".pack") > 0);
}

#[test]
fn azurite_deletes_merged_segments_with_a_sas_token() {
    let Some(server) = Azurite::start("packs on Azure") else {
        return;
    };
    let site = BackupSite::new();
    let setup = server.reached_by(aged(&site)).set("BACKUP__URL", CONTAINER);
    server.write_credentials(&server.administer(&["sas-url", "rwdl"]));
    server.administer(&["mirror", site.store.to_str().unwrap()]);
    let node = setup.start();
    wait::until("the old segments are deleted", SOON, || {
        let names = server.administer(&["list"]);
        (names.matches(".segment").count() < 30).then_some(())
    });
    drop(node);
    let restored = restored_balance(server.reached_by(site.plain("b")), CONTAINER, &[]);
    assert_eq!(restored, DEPOSITS);
}

#[test]
fn a_truncated_or_missing_pack_fails_the_node_s_backup_verify_and_restore() {
    let site = BackupSite::new();
    let setup = aged(&site).set("HTTP__REQUEST_TIMEOUT_MS", 1000);
    let (node, pack) = merging(&site, &setup);
    let (mut http, whole) = (node.client(), fs::read(&pack).unwrap());
    let target = one_shard(site.plain("b"));
    let mut assert_fails = |words: &str| {
        restore(&target, &site.url, &[]).fails(1, words);
        phalanx(&["backup", "verify", "--from", &site.url]).fails(1, words);
        let refused = http.send_once(&Request::post("/v1/backup/points", r#"{"name":"x"}"#));
        assert_eq!(refused.status, 503, "{}", refused.text());
        status_when(&mut http, |status| {
            status["state"] == "failing" && status.to_string().contains(words)
        });
    };
    fs::write(&pack, &whole[..whole.len() / 2]).unwrap();
    assert_fails("256.pack is damaged");
    fs::remove_file(&pack).unwrap();
    assert_fails("001.segment, or the pack that replaced it, is missing");

    fs::write(&pack, whole).unwrap();
    status_when(&mut http, |status| status["state"] == "running");
    restore(&target, &site.url, &[]).ok();
}

/// Released backup formats must stay readable.
#[test]
fn backups_of_formats_2_and_3_are_restored() {
    for format in [2, 3] {
        let fixture = repository().join(format!("tests/fixtures/backup-{format}"));
        let url = fixture.to_str().unwrap();
        let site = BackupSite::new();
        assert_eq!(restored_balance(site.plain("a"), url, &[]), 260);
    }
}
