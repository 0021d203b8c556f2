//! A restore keeps all that it can, and counts and explains the rest. `verify` comes to the same verdict.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use harness::backup::store::{Cloud, TestStore};
use harness::backup::{Ran, balance, ended, point, restore, resume_effects, state, transfer};
use harness::client::id_in;
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::sse::Stream;
use harness::{client, views};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::{BackupSite, files, fund, phalanx, split};

/// Asserts the exit code, and parses stdout as JSON.
#[track_caller]
fn printed(ran: Ran, code: i32) -> Value {
    assert_eq!(ran.code, Some(code), "{ran:?}");
    serde_json::from_str(&ran.out).unwrap()
}

#[track_caller]
fn reason<'a>(result: &'a Value, name: &str) -> &'a Value {
    let mut all = result["left_out"].as_array().unwrap().iter();
    let found = all.find(|part| part["reason"] == name);
    found.unwrap_or_else(|| panic!("no {name} in {result}"))
}

fn verify(site: &BackupSite, more: &[&str]) -> Ran {
    let arguments = [&["backup", "verify", "--from", &site.url], more].concat();
    let setup = site.plain("verify").set("BACKUP__INTERVAL_S", 1);
    Ran::of(setup.subcommand(&arguments))
}

/// The files of a folder at one moment.
struct Snapshot(PathBuf, Vec<(PathBuf, Vec<u8>)>);

impl Snapshot {
    fn of(folder: PathBuf) -> Self {
        let read = |file: PathBuf| (file.clone(), fs::read(file).unwrap());
        let content = files(&folder).into_iter().map(read).collect();
        Self(folder, content)
    }

    fn put_back(&self) {
        fs::remove_dir_all(&self.0).unwrap();
        fs::create_dir(&self.0).unwrap();
        for (file, bytes) in &self.1 {
            fs::write(file, bytes).unwrap();
        }
    }
}

/// A backup whose shard 1 lacks a transfer's withdrawal. Shard 2 has its deposit, between unrelated deposits.
struct Stalled {
    site: BackupSite,
    payer: String,
    payee: String,
    bystander: String,
    transfer: String,
    /// The position of a direct deposit to the payee, made after the transfer.
    dependent: String,
    /// The position of the bystander's last deposit.
    independent: String,
    /// The complete backup of shard 1.
    whole: Snapshot,
}

impl Stalled {
    fn new() -> Self {
        let site = BackupSite::new();
        let node = site.node("a").start();
        let mut http = node.client();
        let (payer, payee) = (id_in(1, "account", "payer"), id_in(2, "account", "payee"));
        let (bystander, id) = (id_in(2, "account", "other"), id_in(2, "transfer", "t"));
        for account in [&payer, &payee, &bystander] {
            fund(&mut http, account, 100);
        }
        point(&mut http, "before");
        let stalled = Snapshot::of(site.shard(1));
        client::store(&mut http, &transfer(&id, &payer, &payee, 5));
        assert_eq!(ended(&mut http, &id).unwrap(), "completed");
        client::store(&mut http, &client::deposit(&bystander, 1));
        let dependent = client::store(&mut http, &client::deposit(&payee, 1000));
        let independent = client::store(&mut http, &client::deposit(&bystander, 2));
        point(&mut http, "after");
        drop(node);
        let whole = Snapshot::of(site.shard(1));
        stalled.put_back();
        fs::remove_file(site.store.join("timeline-0/points/after")).unwrap();
        Self {
            site,
            payer,
            payee,
            bystander,
            transfer: id,
            dependent,
            independent,
            whole,
        }
    }

    fn balances(&self, http: &mut Client) -> [i64; 3] {
        [&self.payer, &self.payee, &self.bystander].map(|id| balance(http, id))
    }
}

#[test]
fn a_stalled_shard_costs_only_what_depends_on_it_and_every_command_says_so() {
    let stalled = Stalled::new();
    let site = &stalled.site;
    let setup = site.plain("b");
    let restored = printed(restore(&setup, &site.url, &["--json"]), 3);
    assert_eq!(reason(&restored, "not-in-backup")["shard"], 1);
    let dependents = reason(&restored, "cause-not-in-backup");
    // Four events: two transfer steps, the transfer's deposit, and the direct deposit.
    assert_eq!(
        (&dependents["shard"], &dependents["events"]),
        (&json!(1), &json!(4))
    );
    assert!(
        dependents["aggregates"]
            .to_string()
            .contains(&stalled.payee)
    );

    let verified = &printed(verify(site, &["--json"]), 3)[0];
    assert_eq!(verified["left_out"], restored["left_out"]);
    assert_eq!(
        (&verified["events"], &verified["restorable_events"]),
        (&json!(13), &json!(9))
    );
    assert_eq!(restored["events"], 9);
    verify(site, &[]).fails(3, "a restore can keep 9 events");
    restore(&site.plain("point"), &site.url, &["--point", "before"]).ok();

    let resharded = site.plain("c").set("CLUSTER__SHARDS", 3);
    restore(&resharded, &site.url, &["--shards", "3"]).fails(3, "4 events with a dependency on");
    for setup in [setup, resharded] {
        let mut node = setup.start();
        let mut http = node.client();
        assert_eq!(stalled.balances(&mut http), [100, 100, 103]);
        resume_effects(&mut http);
        assert_eq!(ended(&mut http, &stalled.transfer).unwrap(), "completed");
        assert_eq!(stalled.balances(&mut http), [95, 105, 103]);
        node.stop();
        phalanx(&["verify", "--data-dir", setup.data_dir.to_str().unwrap()]).ok();
    }
}

#[test]
fn a_position_that_was_left_out_is_refused_and_those_behind_it_stay_valid() {
    let stalled = Stalled::new();
    let (site, payee) = (&stalled.site, &stalled.payee);
    let setup = site.node("b");
    restore(&setup, &site.url, &[]).fails(3, "NOT COMPLETE");
    let check = |setup: &NodeSetup, name: &str| {
        let node = setup.start();
        let mut http = node.client();
        let rows = views::rows(
            &mut http,
            "accounts",
            std::slice::from_ref(&stalled.independent),
        );
        assert_eq!(rows.len(), 3);
        for (after, status) in [(&stalled.dependent, 409), (&stalled.independent, 200)] {
            let view = Request::get(&format!("/v1/views/accounts/{payee}?after={after}"));
            for request in [client::fresh_after(payee, after), view] {
                let answer = http.send(&request);
                assert_eq!(answer.status, status, "{after}: {}", answer.text());
            }
        }
        let stream = Request::get(&format!("/v1/events?after={}", stalled.dependent));
        assert_eq!(
            http.send(&stream.header("Accept", "text/event-stream"))
                .status,
            409
        );
        // Streams and exports skip the omitted events, and can resume from any point.
        let mut events = Stream::open(node.address, "/v1/events", None);
        for _ in 0..9 {
            events.event();
            Stream::open(node.address, "/v1/events", Some(&events.last_id));
        }
        let page = http.get(&format!("/v1/export?after={}", stalled.dependent));
        assert!(page.text().contains(&stalled.bystander), "{}", page.text());
        point(&mut http, name);
    };
    check(&setup, "first");
    let again = site.node("c");
    restore(&again, &site.url, &["--point", "first"]).ok();
    check(&again, "second");
}

harness::on_each_cloud!(verify_waits_for_a_cause_that_a_running_cluster_is_about_to_copy);
fn verify_waits_for_a_cause_that_a_running_cluster_is_about_to_copy(cloud: Cloud) {
    let Stalled { site, whole, .. } = Stalled::new();
    let store = TestStore::serve_as(cloud, &site.store);
    let (reads, upload) = (AtomicUsize::new(0), store.uploader());
    store.before_each(move |method, key| {
        let is_head = (method, key) == ("GET", "timeline-0/shard-1/head");
        if is_head && reads.fetch_add(1, Ordering::SeqCst) == 2 {
            whole.put_back();
            upload();
        }
        None
    });
    let setup = store.reached_by(site.node("verify"));
    let said = Ran::of(setup.subcommand(&["backup", "verify", "--from", &store.url()])).ok();
    assert!(said.contains("13 events") && said.contains("ok:"), "{said}");
}

/// A node whose account `id` was opened an hour ago, and has a deposit of 7 that is dated 30 minutes ahead.
fn with_future_event(site: &BackupSite, id: &str) -> NodeSetup {
    let line = |kind: &str, minutes: i64, data: Value| {
        let time = Timestamp::now() + SignedDuration::from_mins(minutes);
        let source = format!("/account/{id}");
        json!({"specversion": "1.0", "id": kind, "source": source, "type": kind, "time": time.to_string(), "data": data})
    };
    let opened = line(
        "AccountOpened",
        -60,
        json!({"owner": "ada", "currency": "EUR"}),
    );
    let deposited = line("MoneyDeposited", 30, json!({"amount_cents": 7}));
    let file = site.directory.path().join("events.ndjson");
    fs::write(&file, format!("{opened}\n{deposited}\n")).unwrap();
    let setup = site.node("a");
    Ran::of(setup.subcommand(&["import", file.to_str().unwrap()])).ok();
    setup
}

#[test]
fn an_event_that_is_dated_ahead_costs_only_itself_and_what_follows_from_it() {
    let site = BackupSite::new();
    let [early, payee, bystander] = ["early", "payee", "other"].map(|it| id_in(1, "account", it));
    let node = with_future_event(&site, &early).start();
    let mut http = node.client();
    fund(&mut http, &payee, 100);
    // The withdrawal is future-dated too, because an aggregate's timestamps never decrease.
    client::store(&mut http, &transfer("t", &early, &payee, 5));
    assert_eq!(ended(&mut http, "t").unwrap(), "completed");
    fund(&mut http, &bystander, 20);
    let present = Timestamp::now().to_string();
    client::store(&mut http, &client::deposit(&bystander, 1000));
    point(&mut http, "end");
    drop(node);

    let setup = site.plain("b");
    let restored = printed(restore(&setup, &site.url, &["--to", &present, "--json"]), 3);
    let ahead = reason(&restored, "dated-ahead");
    assert_eq!(ahead["events"], 2);
    assert_eq!(ahead["aggregates"], json!([format!("account/{early}")]));
    assert_eq!(reason(&restored, "cause-after-target")["events"], 3);
    let node = setup.start();
    let mut http = node.client();
    let balances = [&early, &payee, &bystander].map(|id| balance(&mut http, id));
    assert_eq!(balances, [0, 100, 20]);
    assert_eq!(
        state(&mut http, "transfer", "t").unwrap()["status"],
        "started"
    );
    restore(&site.plain("newest"), &site.url, &[]).ok();
}

/// Deposits 10, creates a restore point, and returns the new segment in `folder`.
fn segment_of(http: &mut Client, folder: &std::path::Path, name: &str, id: &str) -> PathBuf {
    let before = files(folder);
    client::store(http, &client::deposit(id, 10));
    point(http, name);
    let mut new = files(folder).into_iter().filter(|it| !before.contains(it));
    new.next().unwrap()
}

/// The value that an error recommends for an option.
#[track_caller]
fn recommended(said: &str, option: &str) -> String {
    let (_, rest) = said.split_once(&format!("{option} ")).expect(said);
    rest.split([' ', ';']).next().unwrap().to_owned()
}

#[test]
fn a_lost_segment_names_the_way_out_and_only_earlier_targets_are_restored() {
    let site = BackupSite::new();
    let node = site.node("a").start();
    let mut http = node.client();
    let (id, other) = (id_in(1, "account", "a"), id_in(2, "account", "b"));
    fund(&mut http, &other, 1);
    fund(&mut http, &id, 1);
    let before = Timestamp::now().to_string();
    client::store(&mut http, &client::deposit(&id, 2));
    point(&mut http, "good");
    let lost = segment_of(&mut http, &site.shard(1), "lost", &id);
    let within = Timestamp::now().to_string();
    segment_of(&mut http, &site.shard(1), "behind", &id);
    segment_of(&mut http, &site.shard(2), "end", &other);
    let behind = Timestamp::now().to_string();
    drop(node);
    fs::remove_file(&lost).unwrap();

    let missing = format!(
        "{}, or the pack that replaced it, is missing",
        lost.display()
    );
    let setup = site.plain("refused");
    for target in [["--to", &within], ["--to", &behind], ["--point", "behind"]] {
        restore(&setup, &site.url, &target).fails(1, &missing);
    }
    let refused = restore(&setup, &site.url, &[]);
    refused.fails(1, "move the shard's folder away");
    assert!(!setup.data_dir.exists());
    let latest = recommended(&refused.err, "--to");
    assert_eq!(recommended(&refused.err, "--point"), "good");
    verify(&site, &[]).fails(1, &format!("--to {latest} or --point good"));

    let cases: [(&[&str], i32, [i64; 2]); 4] = [
        (&["--to", &before], 0, [1, 1]),
        (&["--to", &latest], 0, [3, 1]),
        (&["--point", "good"], 0, [3, 1]),
        (&["--allow-loss"], 3, [3, 11]),
    ];
    for (n, (target, code, expected)) in cases.into_iter().enumerate() {
        let setup = site.plain(&format!("b-{n}"));
        let words = if code == 0 { "restored" } else { &missing };
        restore(&setup, &site.url, target).fails(code, words);
        let node = setup.start();
        let balances = [&id, &other].map(|id| balance(&mut node.client(), id));
        assert_eq!(balances, expected, "{target:?}");
    }
}

#[test]
fn the_recommended_target_is_before_the_damage_of_every_shard() {
    let site = BackupSite::new();
    let node = site.node("a").start();
    let mut http = node.client();
    let (idle, busy) = (id_in(1, "account", "a"), id_in(2, "account", "b"));
    fund(&mut http, &idle, 1);
    fund(&mut http, &busy, 1);
    point(&mut http, "good");
    let first = segment_of(&mut http, &site.shard(2), "idle-is-whole", &busy);
    let second = segment_of(&mut http, &site.shard(1), "end", &idle);
    drop(node);
    fs::write(first, "damaged").unwrap();
    fs::remove_file(second).unwrap();

    let refused = restore(&site.plain("refused"), &site.url, &[]);
    assert_eq!(recommended(&refused.err, "--point"), "good");
    let latest = recommended(&refused.err, "--to");
    restore(&site.plain("b"), &site.url, &["--to", &latest]).ok();
}

#[test]
fn an_event_that_is_dated_ahead_does_not_hide_a_lost_segment_behind_it() {
    let site = BackupSite::new();
    let [early, other] = ["early", "other"].map(|it| id_in(1, "account", it));
    let node = with_future_event(&site, &early).start();
    let mut http = node.client();
    fund(&mut http, &other, 1);
    client::store(&mut http, &client::deposit(&early, 1));
    point(&mut http, "good");
    let timeline = http.get("/v1/backup").json()["timeline"].take();
    let folder = site.store.join(format!("timeline-{timeline}/shard-1"));
    let lost = segment_of(&mut http, &folder, "lost", &other);
    drop(node);
    fs::remove_file(lost).unwrap();
    let present = Timestamp::now().to_string();
    restore(&site.plain("b"), &site.url, &["--to", &present]).fails(1, "is missing");
}

#[test]
fn a_shard_without_a_head_is_restored_as_far_as_it_goes_and_reported() {
    let site = BackupSite::new();
    let node = site.node("a").start();
    let mut http = node.client();
    let (shard, _) = split(&fund(&mut http, "a-1", 1));
    point(&mut http, "kept");
    let newest = segment_of(&mut http, &site.shard(shard), "end", "a-1");
    drop(node);
    fs::remove_file(site.store.join("timeline-0/points/end")).unwrap();
    let head = site.shard(shard).join("head");
    let check = |name: &str, words: &str, expected: i64| {
        let setup = site.plain(name);
        let restored = printed(restore(&setup, &site.url, &["--json"]), 3);
        assert_eq!(reason(&restored, "end-unknown")["shard"], shard);
        assert_eq!(balance(&mut setup.start().client(), "a-1"), expected);
        verify(&site, &[]).fails(3, words);
        let at_point = site.plain(&format!("{name}-point"));
        restore(&at_point, &site.url, &["--point", "kept"]).ok();
    };
    fs::write(&head, "").unwrap();
    check("b", "head is damaged", 11);
    // Simulate an interrupted copy that went in file name order.
    fs::remove_file(head).unwrap();
    fs::remove_file(newest).unwrap();
    check("c", "head is missing", 1);
}

#[test]
fn a_backup_without_its_manifest_is_restored_with_the_right_count_of_shards() {
    let site = BackupSite::new();
    let node = site.node("a").start();
    fund(&mut node.client(), "a-1", 5);
    point(&mut node.client(), "end");
    drop(node);
    fs::remove_file(site.store.join("timeline-0/manifest")).unwrap();
    let setup = site.plain("b");
    restore(&setup, &site.url, &[]).fails(1, "restore --allow-loss");
    for shards in [3, 5] {
        let wrong = setup.clone().set("CLUSTER__SHARDS", shards);
        restore(&wrong, &site.url, &["--allow-loss"]).fails(1, "manifest is missing");
    }
    let present = Timestamp::now().to_string();
    let said = restore(&setup, &site.url, &["--allow-loss", "--to", &present]).ok();
    assert!(said.contains("before the requested restore time"), "{said}");
    assert_eq!(balance(&mut setup.start().client(), "a-1"), 5);
}

#[test]
fn a_lost_end_that_only_a_point_shows_is_reported() {
    let site = BackupSite::new();
    let node = site.node("a").start();
    let mut http = node.client();
    let (shard, last) = split(&fund(&mut http, "a-1", 1));
    let before = Timestamp::now().to_string();
    point(&mut http, "kept");
    let older = Snapshot::of(site.shard(shard));
    segment_of(&mut http, &site.shard(shard), "lost", "a-1");
    drop(node);
    older.put_back();

    let present = Timestamp::now().to_string();
    for (name, target) in [("b", &["--json"][..]), ("c", &["--json", "--to", &present])] {
        let restored = printed(restore(&site.plain(name), &site.url, target), 3);
        let lost = reason(&restored, "not-in-backup");
        assert_eq!(
            (&lost["first"], &lost["events"]),
            (&json!(last + 1), &json!(1))
        );
    }
    restore(&site.plain("d"), &site.url, &["--to", &before]).ok();
    restore(&site.plain("e"), &site.url, &["--point", "lost"]).fails(1, "--point kept");
    verify(&site, &[]).fails(1, "point lost needs it");
}

#[test]
fn restore_asks_whenever_two_timelines_fit_and_ignores_empty_folders() {
    let site = BackupSite::new();
    let original = site.node("a").start();
    let mut http = original.client();
    fund(&mut http, "a-1", 1);
    point(&mut http, "drill");
    client::store(&mut http, &client::deposit("a-1", 100));
    point(&mut http, "end");
    let before_drill = Timestamp::now().to_string();
    drop(original);
    fs::create_dir_all(site.store.join("timeline-7/shard-0")).unwrap();
    fs::write(site.store.join("timeline-7/.DS_Store"), "x").unwrap();
    verify(&site, &[]).ok();
    restore(&site.plain("only"), &site.url, &[]).ok();

    // A trial restore keeps `backup.url`, and the original cluster writes nothing more.
    let setup = site.node("b");
    let drill = printed(
        restore(&setup, &site.url, &["--point", "drill", "--json"]),
        0,
    );
    point(&mut setup.start().client(), "drilled");
    let (drill, present) = (&drill["timeline"], Timestamp::now().to_string());
    let setup = site.plain("c");
    for target in [&[][..], &["--to", &present]] {
        let asked = restore(&setup, &site.url, target);
        asked.fails(1, "--timeline 0: the original, last written at 2");
        asked.fails(1, &format!("--timeline {drill}: restored at 2"));
        assert_eq!(asked.err.matches(" bytes").count(), 2, "{asked:?}");
    }
    restore(&site.plain("d"), &site.url, &["--to", &before_drill]).ok();

    let manifest = site.store.join(format!("timeline-{drill}/manifest"));
    fs::remove_file(manifest).unwrap();
    restore(&setup, &site.url, &[]).fails(1, "manifest is missing");
    let verified = verify(&site, &[]);
    verified.fails(1, "manifest is missing");
    verified.fails(1, "ok: every segment");
    restore(&site.plain("e"), &site.url, &["--point", "end"]).ok();
    restore(&setup, &site.url, &["--timeline", "0"]).ok();
    assert_eq!(balance(&mut setup.start().client(), "a-1"), 101);
}
