//! After a repair, events can still be read as they were written: `?stored=true` and `export --stored`.

use std::fs;

use harness::backup::{Ran, file_url, point};
use harness::erasure::erase_request;
use harness::http::Request;
use harness::node::NodeSetup;
use harness::sse::Stream;
use harness::temp_dir;
use serde_json::{Value, json};

use super::access::{by, policy_of};
use super::backup::phalanx;
use super::{Modules as _, command, each, fixture, put, serving, tally, two_shards};
use crate::cases::{Fixture, assert_problem};

const STORED: &str = "/v1/aggregates/tally/a/events?stored=true";
/// Corrects the amount 900 to 9, drops `ReminderSet`, and allows erasure.
const REPAIR: &str = "t.stateVersion = 2;
    t.events.Added.version = 2;
    t.events.Added.upcast = {1: it => ({amount: it.amount === 900 ? 9 : it.amount})};
    t.events.ReminderSet = {replace: () => []};
    t.erase = () => [];
    view.keepsErased = true;";

/// Gives `tally/a` two events before the repair, and one after it.
fn repair(site: &Fixture) {
    site.deploy("tally", &fixture("tally"));
    site.add("tally/a", 900);
    site.run("tally/a", "Remind", json!({}));
    site.deploy("tally", &tally("tally", REPAIR));
    site.add("tally/a", 1);
}

#[test]
fn a_history_shows_what_was_written_and_marks_what_was_upcast() {
    let site = serving(&[]);
    repair(&site);
    let upcast = site.history("tally/a");
    assert_eq!(each(&upcast, "data"), json!([{"amount": 9}, {"amount": 1}]));
    assert_eq!(each(&upcast, "storedversion"), json!(["1", null]));
    assert_eq!(each(&upcast, "stored"), json!([null, null]));
    assert_eq!(site.get(&STORED.replace("true", "false")), upcast);
    let mut stream = Stream::open(site.node.address, "/v1/events?after=start", None);
    assert_eq!(json!(stream.events(2)), upcast);

    let stored = site.get(STORED);
    assert_eq!(
        each(&stored, "type"),
        json!(["Added", "ReminderSet", "Added"])
    );
    assert_eq!(stored[0]["data"], json!({"amount": 900}));
    assert_eq!(
        stored[0]["dataschema"],
        "phalanx:/v1/types/tally/events/Added/1"
    );
    assert_eq!(stored[0]["position"], upcast[0]["position"]);
    assert_eq!(each(&stored, "stored"), json!(["true", "true", "true"]));
    assert_eq!(each(&stored, "storedversion"), json!([null, null, null]));

    for order in ["asc", "desc"] {
        let first = site.answer(&Request::get(&format!("{STORED}&limit=1&order={order}")));
        let (next, _) = first.header("Link").unwrap()[1..].split_once('>').unwrap();
        assert_eq!(site.get(next), json!([stored[1]]), "{order}");
    }
    let words = ["entity", "history", "tally/a", "--stored"];
    let table = Ran::asking(site.node.address, &words).ok();
    assert!(table.contains(r#"{"amount":900}"#), "{table}");
    assert!(!table.contains("UPCAST FROM"), "{table}");
    let table = Ran::asking(site.node.address, &words[..3]).ok();
    assert!(table.contains("UPCAST FROM"), "{table}");
    let unclear = Request::get(&STORED.replace("true", "yes"));
    assert_problem(&site.answer(&unclear), 400, "invalid-query");
}

#[test]
fn every_source_exports_stored_events_but_no_erased_ones_and_an_import_refuses_them() {
    let directory = temp_dir();
    let url = file_url(&directory.path().join("store"));
    let mut site = Fixture::with(|setup| two_shards(setup).set("BACKUP__URL", &url));
    repair(&site);
    site.add("tally/gone", 2);
    site.ok(&erase_request("tally/gone"));
    let gone = Request::get("/v1/aggregates/tally/gone/events?stored=true");
    assert_problem(&site.answer(&gone), 410, "aggregate-erased");

    let mut stored = site.get(STORED);
    for event in stored.as_array_mut().unwrap() {
        event["moduleruntime"] = json!("2");
    }
    let export = |source: &str, place: &str| {
        let text = phalanx(&["export", "--stored", source, place]).ok();
        let parse = |line: &str| serde_json::from_str::<Value>(line).unwrap();
        assert_eq!(
            text.lines().map(parse).collect::<Value>(),
            stored,
            "{source}"
        );
        text
    };
    let exported = export("--url", &format!("http://{}", site.node.address));
    // The link to the second shard keeps the form, wherever the events are.
    let page = site.answer(&Request::get("/v1/export?stored=true"));
    assert!(page.header("Link").unwrap().contains("&stored=true"));
    point(&mut site.node.client(), "end");
    site.node.stop();
    export("--from", &url);
    export("--data-dir", site.setup.data_dir.to_str().unwrap());

    let file = directory.path().join("events.ndjson");
    fs::write(&file, exported).unwrap();
    let target = NodeSetup::new(directory.path());
    Ran::of(target.subcommand(&["import", file.to_str().unwrap()])).fails(1, "`export --stored`");
}

#[test]
fn stored_events_need_the_history_of_the_whole_type() {
    let directory = temp_dir();
    let file = directory.path().join("policy.toml");
    let callers = [
        ("root", r#""*""#),
        ("auditor", r#""history:tally/*", "events:*""#),
        ("owner", r#""history:tally/a", "events:tally/a""#),
        ("consumer", r#""events:*""#),
    ];
    fs::write(&file, policy_of(&callers)).unwrap();
    let site = Fixture::with(|setup| {
        setup
            .set("CLUSTER__SHARDS", 1)
            .set("AUTH__POLICY_FILE", file.display())
    });
    site.ok(&by("root", put("tally", fixture("tally"))));
    site.ok(&by(
        "root",
        command("tally/a", "Add", json!({"amount": 900})),
    ));
    site.ok(&by("root", put("tally", tally("tally", REPAIR))));

    let get = |principal: &str, target: &str| site.answer(&by(principal, Request::get(target)));
    let export = "/v1/export?aggregate_type=tally&stored=true";
    for target in [STORED, export] {
        let shown = get("auditor", target).text();
        assert!(shown.contains(r#"{"amount":900}"#), "{shown}");
        let upcast = get("owner", &target.replace("true", "false")).text();
        assert!(upcast.contains(r#"{"amount":9}"#), "{upcast}");
        for principal in ["owner", "consumer"] {
            assert_problem(&get(principal, target), 403, "forbidden");
        }
    }
    assert_eq!(
        get("consumer", export).json()["permission"],
        "history:tally/*"
    );
    let all_types = get("auditor", "/v1/export?stored=true");
    assert_eq!(all_types.json()["permission"], "history:*/*");
}
