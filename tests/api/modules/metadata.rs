//! Where an event came from: its command's metadata, and the version of its module.

use harness::backup::{self, Ran};
use harness::contracts::importing;
use harness::erasure::{MARKER, erase_and_start_purge, keeping_copies, places, wait_for_only};
use harness::http::Request;
use harness::sse::Stream;
use harness::temp_dir;
use serde_json::{Value, json};

use super::runtimes::import_text;
use super::{
    Modules as _, activate, assert_refused, command, each, fixture, item, patched, post, serving,
    subscribe, tally, text, transaction,
};
use crate::cases::Fixture;

const HEADER: &str = "Phalanx-Metadata";
const SAID: &str = "reason=a%2C%20%22b%22,device=ios";

fn said() -> Value {
    json!({"device": "ios", "reason": "a, \"b\""})
}

fn see(aggregate: &str) -> Request {
    command(aggregate, "See", json!({}))
}

/// The metadata in an event's attributes.
fn attributes(event: &Value) -> Value {
    let all = event.as_object().unwrap().iter();
    all.filter_map(|(name, value)| Some((name.strip_prefix("meta")?, value.clone())))
        .collect()
}

/// Waits for an aggregate's event at `index`. Asserts that it shows this metadata, and that `decide` has seen the same.
#[track_caller]
fn assert_saw(site: &Fixture, aggregate: &str, index: usize, expected: &Value) {
    let target = format!("/v1/aggregates/{aggregate}/events");
    site.wait_for(&target, &format!("/{index}/type"), json!("Seen"));
    let event = site.history(aggregate)[index].take();
    assert_eq!(attributes(&event), *expected, "{event}");
    assert_eq!(event["data"]["seen"], *expected, "{event}");
}

fn search(site: &Fixture, query: &str) -> Value {
    let mut ids = Vec::new();
    let mut next = format!("/v1/events/search?{query}");
    loop {
        let page = site.get(&next);
        let events = page["events"].as_array().unwrap();
        ids.extend(events.iter().map(|it| text(&it["id"]).to_owned()));
        let Some(cursor) = page["next_cursor"].as_str() else {
            ids.sort();
            return json!(ids);
        };
        next = format!("/v1/events/search?{query}&cursor={cursor}");
    }
}

#[test]
fn every_kind_of_request_stores_it_and_a_retry_keeps_the_first() {
    let site = serving(&["witness"]);
    let first = site.ok(&see("witness/one").key("k").header(HEADER, SAID));
    let retry = site.answer(&see("witness/one").key("k").header(HEADER, "reason=other"));
    assert_eq!(retry.header("Idempotent-Replay"), Some("true"));
    assert_eq!(site.row("witness_rows/one", &first)["seen"], said());
    site.ok(&see("witness/plain"));
    assert_saw(&site, "witness/plain", 0, &json!({}));

    let mut batched = item("witness/batch", "See", json!({}));
    batched["metadata"] = said();
    site.ok(&post("/v1/commands", json!({"commands": [batched]})));
    site.ok(&transaction(&[item("witness/list", "See", json!({}))]).header(HEADER, SAID));
    let to = |id: &str| json!({"to": [{"type": "witness", "id": id}]});
    site.ok(&post("/v1/transactions/witness_all", to("named")).header(HEADER, SAID));
    let named = json!({"name": "witness_all", "body": to("both"), "metadata": said()});
    site.ok(&post("/v1/commands", json!({"transactions": [named]})));
    site.ok(&command("witness/later", "See?delay=1ms", json!({})).header(HEADER, SAID));
    let hooked = json!({"id": "hooked", "metadata": said()});
    site.ok(&post("/v1/inbox/witness_hook", hooked));
    for id in ["one", "batch", "list", "named", "both", "later", "hooked"] {
        assert_saw(&site, &format!("witness/{id}"), 0, &said());
    }

    let mut stream = Stream::open(site.node.address, "/v1/events?after=start", None);
    let streamed = stream.events(8);
    let with = streamed.iter().filter(|it| attributes(it) == said());
    assert_eq!(with.count(), 7);
    // The mapping copies its whole `meta`.
    site.ok(&subscribe("all", "witness_feed"));
    let messages = site.pull("all", 8).to_string();
    assert!(!messages.contains("device"), "{messages}");
}

#[test]
fn invalid_metadata_is_refused_and_not_quoted() {
    let site = serving(&["witness"]);
    let many = Vec::from_iter((0..17).map(|it| format!("k{it}=secret")));
    for (value, words) in [
        ("secret".to_owned(), "key=value"),
        ("a=secret;b".to_owned(), "percent-encode"),
        ("Secret=secret".to_owned(), "a-z and 0-9"),
        ("a=secret,a=secret".to_owned(), "`a` twice"),
        ("a=secret%0A".to_owned(), "control character"),
        (many.join(","), "16 keys"),
        (format!("a={}", "secret".repeat(171)), "1024 bytes"),
    ] {
        let refused = site.answer(&see("witness/a").header(HEADER, &value));
        assert_refused(&refused, 400, "invalid-header", words);
        assert!(!refused.text().contains("ecret"), "{}", refused.text());
    }

    let mut bad = item("witness/a", "See", json!({}));
    bad["metadata"] = json!({"a-b": ""});
    let items = json!({"commands": [bad, item("witness/b", "See", json!({}))]});
    let batch = post("/v1/commands", items);
    assert_eq!(
        each(&site.ok(&batch)["results"], "status"),
        json!([400, 201])
    );
    let refused = site.answer(&batch.header(HEADER, SAID));
    assert_refused(&refused, 400, "invalid-header", "on each item");
    let hooked = json!({"id": "a", "metadata": {"a": "x".repeat(1024)}});
    let refused = site.answer(&post("/v1/inbox/witness_hook", hooked));
    assert_eq!(refused.status, 400, "{}", refused.text());
    let history = site.answer(&Request::get("/v1/aggregates/witness/a/events"));
    assert_eq!(history.status, 404);
    let refused = site.answer(&Request::get("/v1/events/search?metadata%5BA%5D=b"));
    assert_refused(&refused, 400, "invalid-query", "a-z and 0-9");
}

#[test]
fn malformed_metadata_fails_only_its_item_and_is_not_quoted() {
    let site = serving(&["witness"]);
    let to = |id: &str| json!({"to": [{"type": "witness", "id": id}]});
    let named = |id: &str| json!({"name": "witness_all", "body": to(id)});
    let single = |id: &str| item(&format!("witness/{id}"), "See", json!({}));
    for metadata in [json!("secret"), json!({"a": 5_550_123})] {
        for (list, mut bad, good) in [
            ("commands", single("a"), single("b")),
            ("transactions", named("a"), named("b")),
        ] {
            bad["metadata"] = metadata.clone();
            let answer = site.ok(&post("/v1/commands", json!({list: [bad, good]})));
            let results = &answer["results"];
            assert_eq!(results[0]["status"], 400, "{answer}");
            assert_eq!(
                results[0]["body"]["detail"],
                "`metadata` must be an object whose values are strings"
            );
            assert!(results[1]["status"].as_u64().unwrap() < 300, "{answer}");
        }
    }
}

#[test]
fn effects_take_it_along_within_their_module_and_through_a_restart() {
    let mut site = serving(&["witness"]);
    let with_all_of = |source: &str, owner: &str| {
        let contract = site.get(&format!("/v1/modules/{owner}/contract"));
        importing(source, contract["exports"].as_array().unwrap())
    };
    let spy = "m.views.stranger_rows.on.witness = m.views.stranger_rows.on.stranger;
        m.views.stranger_rows.onErased.witness = m.views.stranger_rows.onErased.stranger;";
    let stranger = fixture("witness").replace("witness", "stranger");
    site.deploy(
        "stranger",
        &with_all_of(&patched(&stranger, spy), "witness"),
    );
    site.deploy("witness", &with_all_of(&fixture("witness"), "stranger"));
    let targets =
        |id: &str| json!({"to": [{"type": "witness", "id": id}, {"type": "stranger", "id": id}]});
    let run = |id: &str, effect: Value| {
        let body = json!({"effects": [effect]});
        site.ok(&command(&format!("witness/{id}"), "Run", body).header(HEADER, SAID));
    };
    site.ok(&Request::post("/v1/effects/pause", ""));
    run(
        "a",
        json!({"send": "witness", "id": "own", "command": "See"}),
    );
    let done = json!({"command": "See"});
    run(
        "replied",
        json!({"send": "stranger", "id": "other", "command": "See", "done": done}),
    );
    run("timed", json!({"timer": "now", "command": "See"}));
    run(
        "b",
        json!({"transaction": "witness_all", "body": targets("p!own")}),
    );
    run(
        "c",
        json!({"transaction": "stranger_all", "body": targets("p!other")}),
    );
    site.stop_and_restart();
    site.ok(&Request::post("/v1/effects/resume", ""));

    for (id, index) in [("own", 0), ("replied", 1), ("timed", 1), ("p!own", 0)] {
        assert_saw(&site, &format!("witness/{id}"), index, &said());
    }
    for aggregate in [
        "stranger/other",
        "stranger/p!own",
        "stranger/p!other",
        "witness/p!other",
    ] {
        assert_saw(&site, aggregate, 0, &json!({}));
    }
    let reply = site.ok(&see("witness/viewed").header(HEADER, SAID));
    assert_eq!(site.row("stranger_rows/viewed", &reply)["seen"], json!({}));
}

#[test]
fn a_purge_removes_it_from_the_directory_and_the_backup() {
    let store = temp_dir();
    let site = Fixture::with(|setup| keeping_copies(setup, store.path()));
    site.deploy("witness", &fixture("witness"));
    let secret = format!("reason={}", [MARKER; 8].join("+"));
    let run = |query: &str| {
        let effects = json!({"effects": [{"send": "witness", "id": "a", "command": "Run", "body": {"effects": []}}]});
        command("witness/a", &format!("Run{query}"), effects).header(HEADER, &secret)
    };
    site.ok(&run("?wait=9s"));
    site.ok(&run("?delay=1d"));
    let listed = item("witness/a", "Run", json!({"effects": []}));
    site.ok(&transaction(&[listed]).header(HEADER, &secret));
    let mut http = site.node.client();
    backup::point(&mut http, "stored");
    assert!(!places(store.path(), MARKER).is_empty());

    erase_and_start_purge(&mut http, &["witness/a"]);
    wait_for_only(&mut http, &["witness/a"], &[]);
    for path in [&site.setup.data_dir, store.path()] {
        assert_eq!(places(path, MARKER), [""; 0]);
    }
    assert!(!site.node.log().contains(MARKER));
}

#[test]
fn events_name_their_version_and_an_import_keeps_only_the_metadata() {
    let site = Fixture::with(|setup| setup.set("HTTP__PRINCIPAL_HEADER", "X-User"));
    let add = || command("tally/a", "Add", json!({"amount": 1}));
    site.deploy("tally", &fixture("tally"));
    site.ok(&add().header(HEADER, SAID));
    // Another module's deployment takes a revision too.
    site.deploy("witness", &fixture("witness"));
    site.deploy("tally", &tally("tally", "// Version 2."));
    site.ok(&add().header(HEADER, "device=ios").header("X-User", "ada"));
    site.ok(&activate("tally", 1));
    site.ok(&add());
    let history = site.history("tally/a");
    assert_eq!(each(&history, "moduleversion"), json!(["1", "2", "1"]));

    let activations = site.get("/v1/modules/tally")["activations"].take();
    assert_eq!(each(&activations, "version"), json!([1, 2, 1]));
    let time = |it: &Value| text(&it["time"]).parse::<jiff::Timestamp>().unwrap();
    for index in 0..3 {
        assert!(time(&activations[index]) <= time(&history[index]));
    }
    for (query, found) in [
        ("moduleversion=1", json!(["tally/a/1", "tally/a/3"])),
        ("principal=ada", json!(["tally/a/2"])),
        (
            "metadata%5Bdevice%5D=ios",
            json!(["tally/a/1", "tally/a/2"]),
        ),
        (
            "metadata%5Bdevice%5D=ios&metadata%5Breason%5D=a,+%22b%22",
            json!(["tally/a/1"]),
        ),
        ("metadata%5Bdevice%5D=ios&moduleversion=3", json!([])),
    ] {
        assert_eq!(search(&site, query), found, "{query}");
    }

    let exported = Ran::asking(site.node.address, &["export"]).ok();
    let source = fixture("tally");
    let modules = [("tally", source.as_str())];
    let imported = Fixture::with(|setup| import_text(setup, &modules, &exported));
    // The records of a transaction have no fingerprint either, and must not count as imported.
    imported.ok(&transaction(&[item(
        "tally/a",
        "Add",
        json!({"amount": 1}),
    )]));
    let history = imported.history("tally/a");
    assert_eq!(attributes(&history[0]), said());
    assert_eq!(
        each(&history, "moduleversion"),
        json!([null, null, null, "1"])
    );
    let of_another_store = exported.replace("position", "other");
    let imported = Fixture::with(|setup| import_text(setup, &modules, &of_another_store));
    assert_eq!(attributes(&imported.history("tally/a")[0]), json!({}));
}
