//! Erased aggregates in backup purges, restores and exports.

use std::fs;
use std::path::Path;
use std::time::Duration;

use harness::backup::azurite::{Azurite, CONTAINER};
use harness::backup::{Ran, point, restore, resume_effects, state, status_when};
use harness::doctor::wait_findings;
use harness::erasure::{self, places};
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::store::{Cloud, Fault, TestStore};
use harness::{client, wait};
use serde_json::{Value, json};

use super::{BackupSite, files, phalanx};

const SOON: Duration = Duration::from_secs(90);
const ADA: &str = "/v1/aggregates/customer/ada";

fn small(setup: NodeSetup) -> NodeSetup {
    let setup = setup.set("CLUSTER__SHARDS", 2);
    setup.set("PROJECTIONS__ENABLED", false)
}

fn registration(id: &str, email: &str) -> Request {
    let body = json!({"name": format!("name of {id}"), "email": email}).to_string();
    Request::command("customer", id, "RegisterCustomer", body).key("register")
}

/// Returns the customer's status once the email claim is decided.
fn register(http: &mut Client, id: &str, email: &str) -> String {
    client::store(http, &registration(id, email));
    wait::until("the address is decided", SOON, || {
        let status = state(http, "customer", id)?["status"].as_str()?.to_owned();
        (status != "pending").then_some(status)
    })
}

/// Creates the restore points `empty`, `before` (Ada and Bob exist) and `after` (Ada is erased).
fn erase_ada(http: &mut Client) {
    point(http, "empty");
    for id in ["ada", "bob"] {
        let status = register(http, id, &format!("{id}@example.com"));
        assert_eq!(status, "registered");
    }
    point(http, "before");
    let erase = Request::new("POST", &format!("{ADA}/erase?wait=9s"));
    client::expect_success(http, &erase);
    point(http, "after");
}

fn is_ada_erased(http: &mut Client) -> bool {
    let read = Request::get(&format!("{ADA}?as_of=2200-01-01T00:00:00Z"));
    let answer = http.send(&read);
    assert!(matches!(answer.status, 200 | 410), "{}", answer.text());
    answer.status == 410
}

fn purge(http: &mut Client) {
    let answer = http.send(&Request::new("POST", "/v1/erasures/purge"));
    assert_eq!(answer.status, 202, "{}", answer.text());
}

fn waiting_for(http: &mut Client) -> Value {
    let answer = http.send(&Request::get(&format!("{ADA}/erasure")));
    answer.json()["waiting_for"].clone()
}

fn wait_for_only(http: &mut Client, obstacles: &[&str]) {
    erasure::wait_for_only(http, &["customer/ada"], obstacles);
}

fn holds(path: &Path, text: &str) -> bool {
    !places(path, text).is_empty()
}

/// Restores, and returns the report's `erasures`.
fn restored(setup: &NodeSetup, site: &BackupSite, more: &[&str]) -> Value {
    let ran = restore(setup, &site.url, &[more, &["--json"]].concat());
    let said: Value = serde_json::from_str(&ran.out).unwrap_or_else(|_| panic!("{ran:?}"));
    let is_whole = said["erasures"]["withheld"] == json!([]);
    assert_eq!(ran.code, Some(if is_whole { 0 } else { 3 }), "{ran:?}");
    said["erasures"].clone()
}

#[test]
fn an_earlier_point_keeps_the_aggregate_erased_and_frees_its_claim() {
    let site = BackupSite::new();
    let setup = small(site.node("a"));
    let mut node = setup.start();
    erase_ada(&mut node.client());
    node.stop();

    let data_dir = setup.data_dir.to_str().unwrap();
    let sources: [&[&str]; 3] = [
        &["--from", &site.url, "--point", "before"],
        &["--from", &site.url],
        &["--data-dir", data_dir],
    ];
    for source in sources {
        let events = phalanx(&[&["export"], source].concat()).ok();
        assert!(events.contains("name of bob"), "{events}");
        assert!(!events.contains("customer/ada"), "{events}");
        assert!(!events.contains("name of ada"), "{events}");
    }

    for (target, shards, claims) in [("before", "2", 1), ("before", "3", 1), ("empty", "2", 0)] {
        let setup = small(site.plain(&format!("{target}-{shards}")));
        let setup = setup.set("CLUSTER__SHARDS", shards);
        let report = restored(&setup, &site, &["--point", target, "--shards", shards]);
        assert_eq!(report["erased_later"], 1, "{report}");
        assert_eq!(report["released_claims"], claims, "{report}");
        let withheld = match target {
            "before" => json!([{"aggregate": "customer/ada", "other_timeline": null}]),
            _ => json!([]),
        };
        assert_eq!(report["withheld"], withheld);
        let mut node = setup.start();
        let mut http = node.client();
        assert!(is_ada_erased(&mut http));
        resume_effects(&mut http);
        assert_eq!(register(&mut http, "eve", "ada@example.com"), "registered");
        if target == "before" {
            assert_eq!(register(&mut http, "max", "bob@example.com"), "rejected");
        }
        node.stop();
        phalanx(&["verify", "--data-dir", setup.data_dir.to_str().unwrap()]).ok();
    }
}

#[test]
fn an_undone_erasure_keeps_its_claim_and_stays_undone() {
    let site = BackupSite::new();
    let node = small(site.node("a")).start();
    erase_ada(&mut node.client());
    drop(node);

    for target in ["before", "after"] {
        let setup = small(site.node(target));
        let arguments = ["--timeline", "0", "--point", target, "--undo-erasures"];
        assert_eq!(restored(&setup, &site, &arguments)["undone"], 1);
        let node = setup.start();
        let mut http = node.client();
        let ada = state(&mut http, "customer", "ada").unwrap();
        assert_eq!(ada["name"], "name of ada");
        resume_effects(&mut http);
        assert_eq!(register(&mut http, "eve", "ada@example.com"), "rejected");
        point(&mut http, &format!("undone-{target}"));
    }

    // Timeline 0 still has the tombstone.
    let setup = small(site.plain("again"));
    let report = restored(&setup, &site, &["--point", "undone-after"]);
    assert_eq!(report["erased"], 0);
    assert!(!is_ada_erased(&mut setup.start().client()));
}

#[test]
fn a_purged_backup_goes_on_and_restores_everything_else() {
    let site = BackupSite::new();
    let setup = small(site.node("a"));
    let node = setup.start();
    let mut http = node.client();
    erase_ada(&mut http);
    assert!(holds(&site.store, "name of ada"));
    purge(&mut http);
    wait_for_only(&mut http, &[]);
    assert!(!holds(&site.store, "name of ada") && !holds(&site.store, "ada@example.com"));
    assert!(holds(&site.store, "name of bob"));
    drop(node);

    let node = setup.start();
    let mut http = node.client();
    register(&mut http, "max", "max@example.com");
    point(&mut http, "purged");
    status_when(&mut http, |status| status["state"] == "running");
    phalanx(&["backup", "verify", "--from", &site.url]).ok();
    drop(node);

    let setup = small(site.plain("b"));
    restore(
        &small(site.plain("final")),
        &site.url,
        &["--point", "before"],
    )
    .fails(3, "erasure is final");
    let ran = restore(&setup, &site.url, &["--point", "before", "--undo-erasures"]);
    ran.fails(3, "cannot be brought back");
    let node = setup.start();
    let mut http = node.client();
    assert!(is_ada_erased(&mut http));
    let bob = state(&mut http, "customer", "bob").unwrap();
    assert_eq!(bob["name"], "name of bob");
    resume_effects(&mut http);
    assert_eq!(register(&mut http, "eve", "ada@example.com"), "registered");
}

#[test]
fn a_restored_cluster_purges_its_own_timeline_and_names_the_other() {
    let site = BackupSite::new();
    let node = small(site.node("a")).start();
    erase_ada(&mut node.client());
    drop(node);

    let setup = small(site.node("b"));
    restored(&setup, &site, &["--point", "before"]);
    let node = setup.start();
    let mut http = node.client();
    resume_effects(&mut http);
    point(&mut http, "restored");
    purge(&mut http);
    wait_for_only(&mut http, &["timeline-0"]);
    let ignored = "--ignore=no-auth";
    let doctor = || Ran::asking(node.address, &["doctor", "--json", ignored]);
    wait_findings(doctor, &["purge-waits-for-timeline"]);
    fs::remove_dir_all(site.store.join("timeline-0")).unwrap();
    wait_for_only(&mut http, &[]);
    wait_findings(doctor, &[]);
    assert!(!holds(&site.store, "name of ada") && holds(&site.store, "name of bob"));
}

#[test]
fn a_restore_names_what_a_later_erasure_or_a_drill_withholds() {
    let site = BackupSite::new();
    let node = small(site.node("a")).start();
    erase_ada(&mut node.client());
    drop(node);

    let drill = small(site.node("drill"));
    let ran = restore(&drill, &site.url, &["--point", "before"]);
    ran.fails(3, "is missing: customer/ada.");
    ran.fails(3, "restore with --drill");
    let node = drill.start();
    let mut http = node.client();
    client::store(
        &mut http,
        &Request::new("POST", "/v1/aggregates/customer/bob/erase"),
    );
    point(&mut http, "drilled");
    drop(node);

    let ran = restore(&small(site.plain("b")), &site.url, &["--timeline", "0"]);
    ran.fails(
        3,
        "erased them: customer/bob. If that cluster was only a test",
    );
    assert!(!ran.err.contains("customer/ada"), "{ran:?}");
}

#[test]
fn a_drill_leaves_the_backup_alone_across_restarts() {
    let site = BackupSite::new();
    let node = small(site.node("a")).start();
    register(&mut node.client(), "ada", "ada@example.com");
    point(&mut node.client(), "registered");
    drop(node);

    let drill = small(site.node("drill"));
    restore(&drill, &site.url, &["--drill"]).ok();
    for _ in 0..2 {
        let mut node = drill.start();
        let doctor = || Ran::asking(node.address, &["doctor", "--json"]);
        wait_findings(doctor, &["drill", "no-auth"]);
        let mut http = node.client();
        resume_effects(&mut http);
        client::store(&mut http, &Request::new("POST", &format!("{ADA}/erase")));
        purge(&mut http);
        wait_for_only(&mut http, &[]);
        status_when(&mut http, |it| it["state"] == "off" && it["drill"] == true);
        let point = Request::post("/v1/backup/points", r#"{"name":"x"}"#);
        assert_eq!(http.send(&point).json()["rejection"], "backup-off");
        node.stop();
    }
    assert_eq!(files(&site.store), [site.store.join("timeline-0")]);
    assert_eq!(restored(&small(site.plain("b")), &site, &[])["erased"], 0);
}

#[test]
fn schedules_do_not_count_as_aggregates_after_a_restore_into_more_shards() {
    let site = BackupSite::new();
    let node = small(site.node("a")).start();
    let mut http = node.client();
    let later = format!("{ADA}/commands/RegisterCustomer?delay=30d");
    let later = Request::post(&later, r#"{"name": "a", "email": "a@example.com"}"#);
    assert_eq!(http.send(&later).status, 202);
    erase_ada(&mut http);
    purge(&mut http);
    wait_for_only(&mut http, &[]);
    drop(node);

    let setup = small(site.plain("b")).set("CLUSTER__SHARDS", 3);
    restored(&setup, &site, &["--shards", "3"]);
    let node = setup.start();
    let progress = (node.client()).send(&Request::get("/v1/erasures"));
    assert_eq!(progress.json()["erased"], 1);
}

harness::on_each_cloud!(
    a_bucket_with_versions_is_purged_only_when_the_old_ones_have_expired,
    on_s3: S3,
    on_azure_mock: Azure
);
fn a_bucket_with_versions_is_purged_only_when_the_old_ones_have_expired(cloud: Cloud) {
    let site = BackupSite::new();
    let store = TestStore::serve_as(cloud, &site.store);
    let setup = store.reached_by(small(site.node("a")));
    let node = setup.set("BACKUP__URL", store.url()).start();
    let mut http = node.client();
    store.keep_versions();
    erase_ada(&mut http);
    purge(&mut http);
    wait_for_only(&mut http, &["backup"]);
    wait::until("the leader asks for an old version", SOON, || {
        assert_eq!(waiting_for(&mut http), json!(["backup"]));
        (store.version_requests() > 1).then_some(())
    });
    assert!(!holds(&site.store, "name of ada"));
    assert_eq!(waiting_for(&mut http), json!(["backup"]));
    store.expire_versions();
    wait_for_only(&mut http, &[]);
}

#[test]
fn a_container_is_purged_with_a_sas_token_once_its_snapshots_are_deleted() {
    let Some(server) = Azurite::start("a purge on Azure") else {
        return;
    };
    server.write_credentials(&server.administer(&["sas-url", "rwdl"]));
    let site = BackupSite::new();
    let setup = |name| server.reached_by(small(site.plain(name)));
    let backed_up = setup("a").set("BACKUP__URL", CONTAINER);
    let node = backed_up.set("BACKUP__INTERVAL_S", 1).start();
    let mut http = node.client();
    erase_ada(&mut http);
    server.administer(&["snapshot"]);
    purge(&mut http);
    wait::until("the log says why the purge waits", SOON, || {
        wait_for_only(&mut http, &["backup"]);
        node.log()
            .contains("snapshot or soft-deleted")
            .then_some(())
    });
    assert_eq!(waiting_for(&mut http), json!(["backup"]));
    server.administer(&["delete-snapshots"]);
    wait_for_only(&mut http, &[]);
    drop(node);

    server.administer(&["download", site.store.to_str().unwrap()]);
    assert!(holds(&site.store, "name of bob") && !holds(&site.store, "name of ada"));
    let restored = setup("b");
    restore(&restored, CONTAINER, &["--point", "after"]).ok();
    assert!(is_ada_erased(&mut restored.start().client()));
}

fn refuse_version_lists(store: &TestStore) {
    store.before_each(|method, _| {
        (method == "VERSIONS").then_some(Fault::Refuses(403, "AccessDenied"))
    });
}

harness::on_each_cloud!(
    a_deleted_timeline_holds_the_purge_back_until_its_versions_have_expired,
    on_s3: S3,
    on_azure_mock: Azure
);
fn a_deleted_timeline_holds_the_purge_back_until_its_versions_have_expired(cloud: Cloud) {
    let site = BackupSite::new();
    let store = TestStore::serve_as(cloud, &site.store);
    store.keep_versions();
    let url = format!("{}/bank", store.url());
    let setup = |name| {
        store
            .reached_by(small(site.node(name)))
            .set("BACKUP__URL", &url)
    };
    erase_ada(&mut setup("a").start().client());

    // Only the old timeline holds Ada's data.
    let setup = setup("b");
    restore(&setup, &url, &["--point", "empty"]).ok();
    fs::remove_dir_all(site.store.join("bank/timeline-0")).unwrap();
    let node = setup.start();
    let mut http = node.client();
    purge(&mut http);
    // The purge shortens the new timeline's tombstone, which leaves an old version too.
    wait_for_only(&mut http, &["backup", "timeline-0"]);
    refuse_version_lists(&store);
    wait_for_only(&mut http, &["backup"]);
    let words = match cloud {
        Cloud::S3 => "s3:ListBucketVersions",
        Cloud::Azurite | Cloud::Azure => "listing its versions, snapshots and soft-deleted blobs",
    };
    wait::until("the log names the permission", SOON, || {
        node.log().contains(words).then_some(())
    });
    store.before_each(|_, _| None);
    store.expire_versions();
    wait_for_only(&mut http, &[]);
}

#[test]
fn a_bucket_without_versions_need_not_allow_listing_them() {
    let site = BackupSite::new();
    let store = TestStore::serve(&site.store);
    refuse_version_lists(&store);
    let setup = store.reached_by(small(site.node("a")));
    let node = setup.set("BACKUP__URL", store.url()).start();
    let mut http = node.client();
    erase_ada(&mut http);
    purge(&mut http);
    wait_for_only(&mut http, &[]);
}

#[test]
fn a_lost_or_damaged_note_of_a_tombstone_is_reported() {
    let site = BackupSite::new();
    let node = small(site.node("a")).start();
    erase_ada(&mut node.client());
    drop(node);
    let verify = || phalanx(&["backup", "verify", "--from", &site.url]);
    verify().ok();

    let folder = files(&site.store.join("timeline-0/erased")).remove(0);
    let note = files(&folder).remove(0);
    fs::write(&note, "damaged").unwrap();
    verify().fails(1, "is damaged");
    let setup = small(site.plain("b"));
    restore(&setup, &site.url, &["--point", "before"]).fails(1, "bring them back");
    phalanx(&["export", "--from", &site.url]).fails(1, "is damaged");
    let accepted = restore(&setup, &site.url, &["--point", "before", "--allow-loss"]);
    accepted.fails(3, "erase them again");

    fs::remove_file(note).unwrap();
    verify().fails(1, "for customer/ada, move");
}

#[test]
fn a_pending_claim_is_discarded_and_an_undo_reports_the_next_holder() {
    let site = BackupSite::new();
    let node = small(site.node("a")).start();
    let mut http = node.client();
    client::expect_success(&mut http, &Request::new("POST", "/v1/effects/pause"));
    client::store(&mut http, &registration("ada", "ada@example.com"));
    point(&mut http, "pending");
    resume_effects(&mut http);
    erase_ada(&mut http);
    assert_eq!(register(&mut http, "eve", "ada@example.com"), "registered");
    point(&mut http, "taken");
    drop(node);

    let arguments = ["--point", "taken", "--undo-erasures", "--json"];
    let undone = restore(&small(site.plain("b")), &site.url, &arguments);
    undone.fails(3, "customer/ada (taken by customer/eve)");

    let setup = small(site.plain("c"));
    restored(&setup, &site, &["--point", "pending"]);
    let node = setup.start();
    let mut http = node.client();
    resume_effects(&mut http);
    assert_eq!(register(&mut http, "eve", "ada@example.com"), "registered");
}
