//! No new cluster bootstraps over an earlier cluster's backup, and no import continues another import's backup.

use std::fs;
use std::time::Duration;

use harness::backup::{Ran, balance, file_url, point, restore, status_when};
use harness::http::Request;
use harness::node::{Node, NodeSetup};
use harness::{client, wait};
use serde_json::json;

use super::{BackupSite, fund};

/// Starts a node that stays unready, with `words` in its reason.
fn refusing(setup: &NodeSetup, words: &str) -> Node {
    let node = setup.spawn();
    wait::until("the node refuses", Duration::from_secs(60), || {
        let ready = node.client().try_send(&Request::get("/readyz?verbose"));
        let ready = ready.ok()?;
        assert_eq!(ready.status, 503, "it has founded a cluster");
        ready.text().contains(words).then_some(())
    });
    assert!(
        node.log().contains("will not bootstrap a cluster"),
        "{}",
        node.log()
    );
    node
}

/// A node whose volume was emptied, after its backup got a balance of 5.
fn emptied(site: &BackupSite) -> NodeSetup {
    let setup = site.node("a");
    let node = setup.start();
    fund(&mut node.client(), "a-1", 5);
    point(&mut node.client(), "p");
    drop(node);
    fs::remove_dir_all(&setup.data_dir).unwrap();
    setup
}

#[test]
fn an_emptied_node_refuses_remembers_that_and_is_restored_in_place() {
    let site = BackupSite::new();
    let setup = emptied(&site);
    let mut node = refusing(&setup, "phalanx restore");
    assert_eq!(node.send_once(&client::open("a-1")).status, 503);
    restore(&setup, &site.url, &[]).fails(1, "in use");
    node.stop();

    // Make the store look empty, like an unmounted volume.
    let away = site.store.with_extension("away");
    fs::rename(&site.store, &away).unwrap();
    drop(refusing(&setup, "an earlier cluster's data"));
    restore(&setup, &site.url, &[]).fails(1, "no backup");
    let without_url = setup.clone().set("BACKUP__URL", "");
    drop(refusing(&without_url, "an earlier cluster's data"));
    fs::rename(&away, &site.store).unwrap();

    fs::write(setup.data_dir.join("notes.txt"), "mine").unwrap();
    restore(&setup, &site.url, &[]).fails(1, "is not empty");
    fs::remove_file(setup.data_dir.join("notes.txt")).unwrap();
    restore(&setup, &site.url, &[]).ok();
    let node = setup.start();
    assert_eq!(balance(&mut node.client(), "a-1"), 5);
    drop(node);
    restore(&setup, &site.url, &["--timeline", "0"]).fails(1, "is not empty");
}

#[test]
fn a_refusing_node_begins_anew_in_the_ways_that_it_names() {
    let site = BackupSite::new();
    let setup = emptied(&site);
    drop(refusing(&setup, "another backup.url"));
    let elsewhere = file_url(&site.store.with_extension("other"));
    let node = setup.clone().set("BACKUP__URL", elsewhere).start();
    assert_eq!(node.send(&client::open("a-1")).status, 201);
    drop(node);

    let setup = site.node("b");
    let file = setup.data_dir.join(".founding-refused");
    drop(refusing(&setup, &format!("delete {}", file.display())));
    fs::remove_dir_all(&site.store).unwrap();
    fs::remove_file(file).unwrap();
    assert_eq!(setup.start().send(&client::open("a-1")).status, 201);
}

#[test]
fn a_new_node_waits_for_a_store_that_cannot_be_asked() {
    let site = BackupSite::new();
    let manifest = site.store.join("timeline-0/manifest");
    fs::create_dir_all(manifest.parent().unwrap()).unwrap();
    fs::write(&manifest, "unreadable").unwrap();
    let setup = site.node("a");
    refusing(&setup, "manifest is damaged").stop();
    let mut node = refusing(&setup, "manifest is damaged");
    // Empty folders and `.DS_Store` files do not count as a backup.
    fs::create_dir_all(site.store.join("timeline-7")).unwrap();
    fs::write(site.store.join("timeline-7/.DS_Store"), "").unwrap();
    fs::remove_file(manifest).unwrap();
    node.wait_ready(Duration::from_secs(60)).unwrap();
}

#[test]
fn the_backup_of_an_unused_node_is_no_history_and_makes_room() {
    let site = BackupSite::new();
    for (name, shards) in [("a", 4), ("b", 4), ("c", 2)] {
        let node = site.node(name).set("CLUSTER__SHARDS", shards).start();
        // Wait for the startup record that stores the event shapes.
        status_when(&mut node.client(), |status| {
            let mut shards = status["shards"].as_array().into_iter().flatten();
            shards.any(|shard| shard["committed"] == 1)
        });
        point(&mut node.client(), name);
    }
    let node = site.node("used").start();
    fund(&mut node.client(), "a-1", 5);
    point(&mut node.client(), "p");
    let restored = site.plain("restored");
    restore(&restored, &site.url, &[]).ok();
    assert_eq!(balance(&mut restored.start().client(), "a-1"), 5);
}

#[test]
fn an_import_does_not_continue_the_backup_of_its_rehearsal() {
    let site = BackupSite::new();
    let setup = site.node("a");
    let import_and_run = |amount_cents: i64| {
        // The corrected event is not the last one of its shard.
        let deposit = |cents: i64| ("MoneyDeposited", json!({"amount_cents": cents}));
        let opened = ("AccountOpened", json!({"owner": "ada", "currency": "EUR"}));
        let events = [opened, deposit(amount_cents), deposit(1)];
        let lines = events.iter().zip(1..).map(|((event, data), day)| {
            let line = json!({
                "specversion": "1.0", "id": day.to_string(), "source": "/account/a-1", "type": event,
                "time": format!("2020-01-0{day}T00:00:00Z"), "data": data,
            });
            format!("{line}\n")
        });
        let file = site.directory.path().join("events.ndjson");
        fs::write(&file, lines.collect::<String>()).unwrap();
        Ran::of(setup.subcommand(&["import", file.to_str().unwrap()])).ok();
        let node = setup.start();
        point(&mut node.client(), &format!("with-{amount_cents}"));
        let timeline = node.client().get("/v1/backup").json()["timeline"].to_string();
        drop(node);
        fs::remove_dir_all(&setup.data_dir).unwrap();
        timeline
    };
    let (rehearsal, real) = (import_and_run(5), import_and_run(500));
    assert_ne!(rehearsal, real);

    let restored = |name: &str, more: &[&str]| {
        let setup = site.plain(name);
        restore(&setup, &site.url, more).ok();
        balance(&mut setup.start().client(), "a-1")
    };
    restore(&site.plain("unclear"), &site.url, &[]).fails(1, &real);
    assert_eq!(restored("real", &["--timeline", &real]), 501);
    let earlier = ["--timeline", &real, "--to", "2020-01-02T12:00:00Z"];
    assert_eq!(restored("earlier", &earlier), 500);
    drop(refusing(&setup, "an earlier cluster's data"));
}
