//! A running node's backup uploads and their status.

use std::fs;
use std::time::Duration;

use harness::backup::{balance, point, restore, status_when};
use harness::cluster::SOON;
use harness::http::Request;
use harness::{client, wait};

use super::{BackupSite, files, fund, phalanx, split};
use crate::cases::{self, case};

fn post_point(body: &str) -> Request {
    Request::post("/v1/backup/points", body)
}

#[test]
fn points_are_named_once_and_need_a_backup() {
    let site = BackupSite::new();
    let node = site.node("a").start();
    fund(&mut node.client(), "a-1", 5);
    let url = format!("http://{}", node.address);
    // The first round may still be running, and upload a command at once. No other follows for an hour.
    let mut events = 2;
    let status = wait::until("a command is not uploaded", SOON, || {
        events += 1;
        client::expect_success(&mut node.client(), &client::deposit("a-1", 1));
        let status = node.client().get("/v1/backup").json();
        (status["lag"]["events"].as_u64()? > 0).then_some(status)
    });
    let shards = status["shards"].as_array().unwrap().iter();
    let behind =
        shards.map(|it| it["committed"].as_u64().unwrap() - it["stored"].as_u64().unwrap_or(0));
    assert_eq!(status["lag"]["events"], behind.sum::<u64>(), "{status}");
    let said = phalanx(&["backup", "point", "v1.2", "--url", &url]).ok();
    assert!(said.contains("point v1.2 is in the store"), "{said}");
    let said = phalanx(&["backup", "status", "--url", &url]).ok();
    assert!(
        said.contains("running") && said.contains("\n0 events"),
        "{said}"
    );
    cases::run(
        &node,
        &[
            case(
                "taken",
                post_point(r#"{"name":"v1.2"}"#),
                409,
                "backup-refused",
            ),
            case(
                "a path",
                post_point(r#"{"name":"../x"}"#),
                400,
                "malformed-body",
            ),
            case("empty", post_point(r#"{"name":""}"#), 400, "malformed-body"),
            case("no name", post_point("{}"), 400, "malformed-body"),
            case("another", post_point(r#"{"name":"08:30"}"#), 201, ""),
        ],
    );
    let said = phalanx(&["backup", "verify", "--from", &format!("{}/", site.url)]).ok();
    assert!(
        said.contains(&format!("{events} events")) && said.contains("point 08:30"),
        "{said}"
    );

    let plain = site.plain("b").start();
    assert_eq!(plain.client().get("/v1/backup").json()["state"], "off");
    let refused = plain.send(&post_point(r#"{"name":"x"}"#));
    assert_eq!(refused.json()["rejection"], "backup-off");
    let url = format!("http://{}", plain.address);
    phalanx(&["backup", "begin", "--url", &url]).fails(1, "no backup.url");
    phalanx(&["backup", "status", "--url", &url]).fails(1, "no backup.url");
}

#[test]
fn commands_go_on_while_the_store_is_away_and_an_emptied_store_is_filled_on_request() {
    let site = BackupSite::new();
    let setup = site.node("a").set("BACKUP__INTERVAL_S", 1);
    let node = setup.set("HTTP__REQUEST_TIMEOUT_MS", 3000).start();
    let mut http = node.client();
    fund(&mut http, "a-1", 5);
    status_when(&mut http, |status| status["lag"]["events"] == 0);

    fs::rename(&site.store, site.store.with_extension("lost")).unwrap();
    // A write in flight may make the directory again before the file takes its place.
    wait::until("a file blocks the store", Duration::from_secs(60), || {
        fs::remove_dir_all(&site.store).ok();
        fs::write(&site.store, "").ok()
    });
    client::store(&mut http, &client::deposit("a-1", 2).key("two"));
    let status = status_when(&mut http, |status| status["state"] == "failing");
    assert!(status["lag"]["events"].as_u64() >= Some(1), "{status}");
    assert_eq!(
        http.send_once(&post_point(r#"{"name":"x"}"#)).code(),
        "not-ready"
    );
    wait::until("the lag shows as a metric", Duration::from_secs(60), || {
        (node.metric("phalanx_backup_lag_seconds") > Some(0.0)).then_some(())
    });
    assert!(node.metric("phalanx_backup_errors_total") > Some(0.0));

    fs::remove_file(&site.store).unwrap();
    fs::create_dir_all(&site.store).unwrap();
    client::expect_success(&mut http, &Request::new("POST", "/v1/backup/begin"));
    point(&mut http, "back");
    let restored = site.plain("b");
    restore(&restored, &site.url, &[]).ok();
    assert_eq!(balance(&mut restored.start().client(), "a-1"), 7);
}

#[test]
fn a_new_cluster_adds_nothing_to_the_backup_of_an_earlier_one() {
    let site = BackupSite::new();
    let first = site.node("a").start();
    let (used, _) = split(&fund(&mut first.client(), "a-1", 5));
    point(&mut first.client(), "kept");
    drop(first);
    let listing = || {
        (0..4)
            .map(|shard| files(&site.shard(shard)))
            .collect::<Vec<_>>()
    };
    let before = listing();

    // Bootstrap without the backup URL, since the existing backup would prevent that.
    site.plain("b").start().stop();
    let second = site.node("b").set("BACKUP__INTERVAL_S", 1).start();
    let mut http = second.client();
    let ids = (0..24).map(|n| format!("b-{n}"));
    let shards: Vec<u32> = ids.map(|id| split(&fund(&mut http, &id, 1)).0).collect();
    assert!(
        (0..4).all(|shard| shards.contains(&shard)),
        "{used}: {shards:?}"
    );
    status_when(&mut http, |status| {
        let is_refused =
            |shard: &serde_json::Value| shard["error"].to_string().contains("another cluster");
        status["shards"]
            .as_array()
            .is_some_and(|shards| shards.iter().all(is_refused))
    });
    assert_eq!(listing(), before);
}

/// Two processes that lead the same log, as a deposed leader and its successor do.
#[test]
fn a_second_writer_never_overwrites_a_segment() {
    let site = BackupSite::new();
    let (one, other) = (site.node("a"), site.node("b"));
    let mut node = one.start();
    fund(&mut node.client(), "a-1", 5);
    node.stop();
    let mut copy = std::process::Command::new("cp");
    assert!(
        copy.arg("-r")
            .arg(&one.data_dir)
            .arg(&other.data_dir)
            .status()
            .unwrap()
            .success()
    );
    let (winner, loser) = (
        one.start(),
        other.set("HTTP__REQUEST_TIMEOUT_MS", 3000).start(),
    );
    point(&mut winner.client(), "same");
    point(&mut loser.client(), "still-same");

    client::store(&mut winner.client(), &client::deposit("a-1", 10));
    client::store(&mut loser.client(), &client::deposit("a-1", 100).key("k"));
    point(&mut winner.client(), "won");
    assert_eq!(
        loser.send_once(&post_point(r#"{"name":"lost"}"#)).status,
        503
    );
    let restored = site.plain("c");
    restore(&restored, &site.url, &[]).ok();
    assert_eq!(balance(&mut restored.start().client(), "a-1"), 15);
}

#[test]
fn s3_without_a_credentials_file_is_refused_at_the_start() {
    let site = BackupSite::new();
    // Nobody listens there, and nothing is sent.
    let endpoint = format!("http://{}", harness::ports::free_address());
    let setup = site.plain("a").set("BACKUP__ENDPOINT", endpoint);
    restore(&setup, "s3://bucket/x", &[]).fails(2, "backup.credentials_file");
    let setup = setup.set("BACKUP__URL", "s3://bucket/x");
    harness::backup::Ran::of(setup.command()).fails(2, "backup.credentials_file");
    let setup = setup.set("BACKUP__CREDENTIALS_FILE", site.store.display());
    harness::backup::Ran::of(setup.command()).fails(2, "failed to read backup.credentials_file");
}
