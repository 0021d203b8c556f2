//! Export and import of CloudEvents.

use std::fs;
use std::time::Duration;

use harness::backup::{Ran, balance, ended, point, state, transfer};
use harness::http::Request;
use harness::node::NodeSetup;
use harness::{client, erasure, wait};
use serde_json::{Value, json};

use super::{BackupSite, fund, phalanx};

pub(super) fn import(site: &BackupSite, setup: &NodeSetup, text: &[u8]) -> Ran {
    let file = site.directory.path().join("events.ndjson");
    fs::write(&file, text).unwrap();
    Ran::of(setup.subcommand(&["import", file.to_str().unwrap()]))
}

/// The exported events, sorted by id and without positions.
fn events(export: &str) -> Vec<Value> {
    let read = |line| {
        let mut event: Value = serde_json::from_str(line).unwrap();
        event["position"].take();
        event
    };
    let mut events: Vec<Value> = export.lines().map(read).collect();
    events.sort_by_key(|event| event["id"].to_string());
    events
}

fn line(id: &str, event: &str, more: Value) -> String {
    let source = format!("/v1/aggregates/account/{id}");
    let mut line = json!({"specversion": "1.0", "source": source, "type": event});
    line.as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    line.to_string()
}

fn opened(id: &str) -> String {
    let data = json!({"owner": "Zo\u{eb}", "currency": "EUR"});
    line(
        id,
        "AccountOpened",
        json!({"sequence": "1", "time": "2020-01-02T00:00:00Z", "data": data}),
    )
}

#[test]
fn every_source_exports_the_same_and_an_import_gives_it_back() {
    let site = BackupSite::new();
    let setup = site.node("a");
    let mut node = setup.start();
    let mut http = node.client();
    for id in ["a-1", "a+b@example.com", "a-3"] {
        fund(&mut http, id, 100);
    }
    client::store(&mut http, &transfer("t-1", "a-1", "a-3", 30));
    ended(&mut http, "t-1");
    point(&mut http, "p");
    let url = format!("http://{}", node.address);
    let exported = phalanx(&["export", "--url", &url]).ok();
    assert_eq!(events(&exported).len(), 11);
    let transfers = phalanx(&["export", "--url", &url, "--type", "transfer"]).ok();
    assert_eq!(transfers.lines().count(), 3);
    phalanx(&["export", "--url", &url, "--type", "acount"]).fails(1, "acount");
    node.stop();
    let data_dir = setup.data_dir.to_str().unwrap();
    for source in [["--from", &site.url], ["--data-dir", data_dir]] {
        let offline = phalanx(&["export", source[0], source[1]]).ok();
        assert_eq!(events(&offline), events(&exported), "{source:?}");
    }

    let saved = format!("\u{feff}{}\r\n", exported.replace('\n', "\r\n\r\n"));
    let setup = site.plain("b").set("CLUSTER__SHARDS", 3);
    let said = import(&site, &setup, saved.as_bytes()).ok();
    assert!(
        said.starts_with("imported 11 events of 4 aggregates"),
        "{said}"
    );
    let mut node = setup.start();
    let mut http = node.client();
    let url = format!("http://{}", node.address);
    assert_eq!(
        events(&phalanx(&["export", "--url", &url]).ok()),
        events(&exported)
    );
    // Once this transfer ends, any effects of the imported transfer would have run too.
    client::store(&mut http, &transfer("t-2", "a-1", "a-3", 1));
    ended(&mut http, "t-2");
    assert_eq!(
        (balance(&mut http, "a-1"), balance(&mut http, "a-3")),
        (69, 131)
    );
    node.stop();
    phalanx(&["verify", "--data-dir", setup.data_dir.to_str().unwrap()]).ok();
}

#[test]
fn an_export_warns_of_the_timers_claims_and_commands_that_it_drops() {
    let site = BackupSite::new();
    let setup = site.node("a");
    let mut node = setup.start();
    let mut http = node.client();
    let url = format!("http://{}", node.address);
    fund(&mut http, "a-1", 100);
    assert_eq!(phalanx(&["export", "--url", &url]).err, "");
    let mut send = |kind, id, name, body: Value| {
        client::store(
            &mut http,
            &Request::command(kind, id, name, body.to_string()),
        );
        wait::until("its effects end", Duration::from_secs(90), || {
            let effects = http.send(&Request::get("/v1/effects"));
            (effects.json()["totals"]["commands"] == 0).then_some(())
        });
    };
    for id in ["c-1", "c-2", "c-3"] {
        let body = json!({"name": id, "email": format!("{id}@example.com")});
        send("customer", id, "RegisterCustomer", body);
    }
    let body = json!({"email": "other@example.com"});
    send("customer", "c-1", "ChangeEmail", body);
    let order = json!({"from": "a-1", "to": "a-2", "amount_cents": 1, "every_s": 86_400});
    for id in ["s-1", "s-2", "s-3"] {
        send("standing_order", id, "StartStandingOrder", order.clone());
    }
    send("standing_order", "s-3", "StopStandingOrder", json!({}));
    client::expect_success(&mut http, &Request::new("POST", "/v1/effects/pause"));
    client::store(&mut http, &transfer("t-1", "a-1", "a-2", 30));
    point(&mut http, "p");

    let expected = "2 timers and scheduled commands, 3 claims of unique values and 1 pending";
    phalanx(&["export", "--url", &url]).fails(0, expected);
    node.stop();
    phalanx(&["export", "--from", &site.url]).fails(0, expected);
    phalanx(&["export", "--data-dir", setup.data_dir.to_str().unwrap()]).fails(0, expected);
}

#[test]
fn an_export_counts_the_erasures_that_it_drops() {
    let site = BackupSite::new();
    let setup = site.node("a");
    let mut node = setup.start();
    let mut http = node.client();
    erasure::plant(&mut http);
    point(&mut http, "before");
    // The purge also erases the account's schedule, which the export does not count.
    erasure::erase_and_start_purge(&mut http, &["account/ada"]);
    erasure::wait_for_only(&mut http, &["account/ada"], &[]);
    client::store(&mut http, &erasure::erase_request("customer/ada"));
    point(&mut http, "after");

    let expected = "lack 2 erasures, so the erased ids can be used again";
    phalanx(&["export", "--url", &format!("http://{}", node.address)]).fails(0, expected);
    node.stop();
    phalanx(&["export", "--from", &site.url, "--point", "before"]).fails(0, expected);
    phalanx(&["export", "--data-dir", setup.data_dir.to_str().unwrap()]).fails(0, expected);
}

#[test]
fn an_export_of_a_backup_reports_what_the_cut_leaves_out() {
    let site = BackupSite::new();
    let node = site.node("a").start();
    let mut http = node.client();
    let (shard, _) = super::split(&fund(&mut http, "payer", 100));
    let mut others = (0..).map(|n| format!("payee-{n}"));
    let payee = others.find(|id| super::split(&fund(&mut http, id, 1)).0 != shard);
    point(&mut http, "before");
    let (kept, head) = (
        super::files(&site.shard(shard)),
        site.shard(shard).join("head"),
    );
    let old_head = fs::read(&head).unwrap();
    client::store(&mut http, &transfer("t-1", "payer", &payee.unwrap(), 37));
    ended(&mut http, "t-1");
    point(&mut http, "after");
    drop(node);
    for file in super::files(&site.shard(shard)) {
        if !kept.contains(&file) {
            fs::remove_file(file).unwrap();
        }
    }
    fs::write(head, old_head).unwrap();
    fs::remove_dir_all(site.store.join("timeline-0/points")).unwrap();

    let exported = phalanx(&["export", "--from", &site.url, "--type", "account"]);
    exported.fails(3, "NOT COMPLETE");
    assert!(exported.out.contains("payer") && !exported.out.contains("\"amount_cents\":37"));
}

#[test]
fn a_long_history_is_exported_in_pages_and_backed_up_in_segments() {
    let site = BackupSite::new();
    let setup = site
        .node("a")
        .set("CLUSTER__SHARDS", 1)
        .set("PROJECTIONS__ENABLED", false);
    let padded = json!({"data": {"amount_cents": 1}, "causationid": "k".repeat(1000)});
    let deposit = line("a-1", "MoneyDeposited", padded) + "\n";
    let text = opened("a-1") + "\n" + &deposit.repeat(4999);
    import(&site, &setup, text.as_bytes()).ok();
    let node = setup.start();
    let url = format!("http://{}", node.address);
    assert!(node.client().get("/v1/export").header("Link").is_some());
    let exported = phalanx(&["export", "--url", &url]).ok();
    let sequence = |line| serde_json::from_str::<Value>(line).unwrap()["sequence"].take();
    let expected = (1..=5000).map(|n| Value::from(format!("{n:020}")));
    assert!(exported.lines().map(sequence).eq(expected));
    point(&mut node.client(), "p");
    let timeline = &super::files(&site.store)[0];
    assert!(super::files(&timeline.join("shard-0")).len() > 3);
    assert!(phalanx(&["export", "--from", &site.url]).ok() == exported);
}

#[test]
fn events_of_another_store_are_renumbered_and_their_times_kept_in_order() {
    let site = BackupSite::new();
    let more =
        json!({"sequence": 5, "time": "2020-01-01T00:00:00+01:00", "data": {"amount_cents": 7}});
    let text = format!("{}\n{}", opened("a-1"), line("a-1", "MoneyDeposited", more));
    let setup = site.plain("a");
    let said = import(&site, &setup, text.as_bytes()).ok();
    assert!(
        said.contains("1 events have a new sequence number"),
        "{said}"
    );
    let node = setup.start();
    let mut http = node.client();
    assert_eq!(
        state(&mut http, "account", "a-1").unwrap()["owner"],
        "Zo\u{eb}"
    );
    let deposit = &http.get("/v1/aggregates/account/a-1/events").json()[1];
    assert_eq!(deposit["id"], "account/a-1/2");
    assert_eq!(deposit["time"], "2020-01-02T00:00:00Z");
    assert_eq!(deposit["occurredat"], "2019-12-31T23:00:00Z");
}

#[test]
fn a_bad_line_is_named_by_its_number_and_nothing_is_left() {
    let site = BackupSite::new();
    let setup = site.plain("a");
    let deposit = |mut more: Value| {
        let fields = more.as_object_mut().unwrap();
        fields.entry("data").or_insert(json!({"amount_cents": 1}));
        line("a-1", "MoneyDeposited", more)
    };
    for (bad, words) in [
        ("17".to_owned(), "the value is not a JSON object"),
        (
            "{\"specversion\":".to_owned(),
            "the value is not a CloudEvent",
        ),
        (opened("a-1"), "event 1 of account/a-1 comes after event 1"),
        (opened("a b"), "the id in `source`"),
        (
            line("a-1", "Deposited", json!({})),
            "`account` has no event `Deposited`",
        ),
        (
            deposit(json!({"data": {"amount_cents": "1"}})),
            "/data/amount_cents",
        ),
        (
            deposit(json!({"data": {"amount_cents": 1, "fee": 2}})),
            "/data/fee",
        ),
        (
            deposit(json!({"source": "/_members/cluster"})),
            "this program has no aggregate type `_members`; if a module defines it, pass that with --module",
        ),
        (
            deposit(json!({"time": "yesterday"})),
            "`time` must be an RFC 3339 time",
        ),
        (
            deposit(json!({"time": "2300-01-01T00:00:00Z"})),
            "`time` is more than an hour",
        ),
        (
            deposit(json!({"dataschema": "x:/events/MoneyDeposited/9"})),
            "`dataschema` names version 9",
        ),
    ] {
        let text = format!("{}\n\n{bad}\n", opened("a-1"));
        import(&site, &setup, text.as_bytes()).fails(1, &format!("line 3: {words}"));
        assert!(!setup.data_dir.exists());
    }
    import(&site, &setup, b"\r\n").fails(1, "holds no events");
}
