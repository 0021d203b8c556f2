//! A restored cluster and its original never confuse their histories.

use std::time::Duration;

use harness::backup::{balance, point, restore, status_when};
use harness::http::Request;
use harness::postgres::Postgres;
use harness::sse::Stream;
use harness::{client, skipped, views, wait};
use serde_json::json;

use super::{BackupSite, files, fund, split};
use crate::cases::{self, case};

#[test]
fn a_lost_position_is_refused_however_far_the_log_grows_again() {
    let site = BackupSite::new();
    let node = site.node("a").start();
    let mut http = node.client();
    let kept = fund(&mut http, "a-1", 1);
    point(&mut http, "p");
    let lost = client::store(&mut http, &client::deposit("a-1", 2));
    let mut events = Stream::open(node.address, "/v1/events", None);
    events.events(2);
    let kept_id = events.last_id.clone();
    events.event();
    let lost_id = events.last_id.clone();
    assert_eq!(http.get("/v1/backup").header("Phalanx-Timeline"), None);
    drop((events, node));

    let setup = site.plain("b");
    restore(&setup, &site.url, &[]).ok();
    let node = setup.start();
    let mut http = node.client();
    let answer = http.send(&client::deposit("a-1", 10));
    let timeline = answer.header("Phalanx-Timeline").unwrap();
    let new = client::store(&mut http, &client::deposit("a-1", 20));
    assert!(split(&new).1 > split(&lost).1);
    let view = |after: &str| Request::get(&format!("/v1/views/accounts/a-1?after={after}&wait=9s"));
    let stream = |query: &str| {
        Request::get(&format!("/v1/events{query}")).header("Accept", "text/event-stream")
    };
    let guarded = |timeline| {
        client::deposit("a-1", 1)
            .header("If-Match", "\"4\"")
            .header("Phalanx-Timeline", timeline)
    };
    let unknown = "position-unknown";
    let one_shard = format!("?shards={}", split(&lost).0);
    cases::run(
        &node,
        &[
            case(
                "stream of one shard, lost id",
                stream(&one_shard).header("Last-Event-ID", &format!("only,{lost_id}")),
                409,
                unknown,
            ),
            case("read, kept", client::fresh_after("a-1", &kept), 200, ""),
            case("read, new", client::fresh_after("a-1", &new), 200, ""),
            case(
                "read, lost",
                client::fresh_after("a-1", &lost),
                409,
                unknown,
            ),
            case("view, kept", view(&kept), 200, ""),
            case("view, new", view(&new), 200, ""),
            case("view, lost", view(&lost), 409, unknown),
            case(
                "stream, lost",
                stream(&format!("?after={lost}")),
                409,
                unknown,
            ),
            case(
                "stream, lost id",
                stream("").header("Last-Event-ID", &lost_id),
                409,
                unknown,
            ),
            case("old timeline", guarded("0"), 409, unknown),
            case("no number", guarded("x"), 400, "invalid-header"),
            case("this timeline", guarded(timeline), 200, ""),
        ],
    );
    let mut resumed = Stream::open(node.address, "/v1/events", Some(&kept_id));
    assert_eq!(resumed.event()["data"]["amount_cents"], 10);
    let target = format!("/v1/events{one_shard}");
    let mut resumed = Stream::open(node.address, &target, Some(&kept_id));
    assert_eq!(resumed.event()["data"]["amount_cents"], 10);
    // Resuming also works with idle shards, whose positions are at the end of the restore's gap.
    let mut now = Stream::open(node.address, "/v1/events?after=now", None);
    client::store(&mut http, &client::deposit("a-1", 7));
    now.event();
    Stream::open(node.address, "/v1/events", Some(&now.last_id));
}

#[test]
fn an_etag_or_a_watch_id_of_a_lost_event_does_not_name_the_event_that_takes_its_number() {
    const WATCH: &str = "/v1/aggregates/account/a-1/watch";
    let site = BackupSite::new();
    let node = site.node("a").start();
    let mut http = node.client();
    let opening = client::open("a-1").header("If-Match", "\"0\"");
    client::store(&mut http, &opening);
    point(&mut http, "p");
    let mut watch = Stream::open(node.address, WATCH, None);
    watch.told();
    let kept_id = watch.last_id.clone();
    let lost = client::expect_success(&mut http, &client::deposit("a-1", 2));
    watch.told();
    let (lost_tag, lost_id) = (lost.header("ETag").unwrap(), watch.last_id.clone());
    drop((watch, node));

    let setup = site.plain("b");
    restore(&setup, &site.url, &[]).ok();
    let node = setup.start();
    let mut http = node.client();
    let new = client::expect_success(&mut http, &client::deposit("a-1", 10));
    assert_eq!(new.json()["sequence_number"], 2);
    let new_tag = new.header("ETag").unwrap();

    let watch = Request::new("HEAD", WATCH).header("Last-Event-ID", &lost_id);
    let cached = |tag| client::fresh("a-1").header("If-None-Match", tag);
    let guarded = |tag| client::deposit("a-1", 1).header("If-Match", tag);
    let item = json!({"aggregate_type": "account", "aggregate_id": "a-1", "command": "Deposit",
        "body": {"amount_cents": 1}, "idempotency_key": "item", "if_match": lost_tag});
    let batch = Request::post("/v1/commands", json!({"commands": [item]}).to_string());
    let statuses = json!({
        "watch": http.send(&watch).status,
        "cached, lost": http.send(&cached(lost_tag)).status,
        "cached, new": http.send(&cached(new_tag)).status,
        "command, lost": http.send(&guarded(lost_tag)).status,
        "batch, lost": http.send(&batch).json()["results"][0]["status"],
        "command, new": http.send(&guarded(new_tag)).status,
        "command, bare number": http.send(&guarded("\"3\"")).status,
    });
    let expected = json!({
        "watch": 409,
        "cached, lost": 200,
        "cached, new": 304,
        "command, lost": 412,
        "batch, lost": 412,
        "command, new": 200,
        "command, bare number": 200,
    });
    assert_eq!(statuses, expected);
    assert!(http.send(&guarded(lost_tag)).text().contains("restore"));

    // What the restore kept stays valid: a watch resumes, and a retry gets its reply whatever its tag says.
    let mut resumed = Stream::open(node.address, WATCH, Some(&kept_id));
    assert_eq!(resumed.event()["events"][0]["sequence_number"], 2);
    let retry = client::open("a-1").header("If-Match", "\"0.0\"");
    assert_eq!(http.send(&retry).header("Idempotent-Replay"), Some("true"));
}

#[test]
fn a_restored_cluster_has_a_backup_of_its_own_and_can_be_restored_in_turn() {
    let site = BackupSite::new();
    let original = site.node("a").start();
    let (shard, _) = split(&fund(&mut original.client(), "a-1", 1));
    point(&mut original.client(), "first");
    let before = files(&site.shard(shard));

    let setup = site.node("b");
    restore(&setup, &site.url, &[]).ok();
    let second = setup.start();
    let mut http = second.client();
    point(&mut http, "inherited");
    client::store(&mut http, &client::deposit("a-1", 10));
    let status = status_when(&mut http, |status| status["lag"]["events"] == 1);
    point(&mut http, "second");
    assert_eq!(files(&site.shard(shard)), before);

    let restored = |name: &str, more: &[&str]| {
        let setup = site.plain(name);
        restore(&setup, &site.url, more).ok();
        balance(&mut setup.start().client(), "a-1")
    };
    assert_eq!(restored("newer", &["--point", "second"]), 11);
    assert_eq!(restored("older", &["--point", "first"]), 1);
    // The original cluster keeps running, as after a trial restore.
    client::store(&mut original.client(), &client::deposit("a-1", 100));
    point(&mut original.client(), "third");
    let timeline = status["timeline"].to_string();
    restore(&site.plain("unclear"), &site.url, &[]).fails(1, &timeline);
    assert_eq!(restored("original", &["--timeline", "0"]), 101);
    assert_eq!(restored("drill", &["--timeline", &timeline]), 11);
}

#[test]
fn the_views_of_another_timeline_in_postgres_are_refused() {
    let server = match Postgres::shared() {
        Ok(server) => server,
        Err(why) => return skipped("PostgreSQL after a restore", &why),
    };
    let (site, database) = (BackupSite::new(), server.database());
    let node = site
        .node("a")
        .set("PROJECTIONS__STORE", server.url(&database))
        .start();
    let mut http = node.client();
    fund(&mut http, "a-1", 1);
    point(&mut http, "p");
    let lost = client::store(&mut http, &client::deposit("a-1", 2));
    views::rows(&mut http, "accounts", &[lost]);
    drop(node);

    let setup = site
        .plain("b")
        .set("PROJECTIONS__STORE", server.url(&database));
    let said = restore(&setup, &site.url, &[]).ok();
    assert!(said.contains("PostgreSQL"), "{said}");
    let node = setup.start();
    let mut http = node.client();
    wait::until("the database is refused", Duration::from_secs(60), || {
        http.get("/v1/projections")
            .text()
            .contains("another cluster")
            .then_some(())
    });
    let row = Request::get("/v1/views/accounts/a-1");
    assert_eq!(http.send_once(&row).status, 503);
    server.sql(&database, "DROP SCHEMA phalanx CASCADE");
    let position = client::store(&mut http, &client::deposit("a-1", 10));
    assert_eq!(
        views::rows(&mut http, "accounts", &[position])[0]["balance_cents"],
        11
    );
}
