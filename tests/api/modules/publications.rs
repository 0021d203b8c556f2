//! A module's publications, as a pull subscription gets them.

use harness::cases::Fixture;
use harness::contracts::{importing, parts};
use harness::erasure::erase_request;
use serde_json::{Value, json};

use super::{
    Modules as _, command, each, fixture, fund, place, post, serving, subscribe, tally, text,
};

#[test]
fn a_subscription_gets_mapped_events_with_their_states_and_parks_those_that_fail() {
    let mut site = serving(&["script", "readers"]);
    for note in ["one", "private", "two"] {
        site.run("script/a", "Note", json!({"text": note}));
    }
    site.ok(&subscribe("worker", "notes"));
    let events = site.pull("worker", 2);
    assert_eq!(
        each(&events, "data"),
        json!([{"script": "a", "notes": ["one"]}, {"script": "a", "notes": ["one", "private", "two"]}])
    );
    assert_eq!(
        json!([
            events[1]["type"],
            events[1]["source"],
            events[1]["dataschema"]
        ]),
        json!([
            "script.noted",
            "/v1/aggregates/script/a",
            "phalanx:/v1/publications/notes/events/script.noted/1"
        ])
    );
    site.kill_and_restart();
    fund(&site, "a", 7);
    assert_eq!(each(&site.pull("worker", 1), "data"), json!([{"cents": 7}]));

    let thrown = place("readers", "publication");
    let failures = [
        ("throw", &*thrown),
        ("invalid", "/notes"),
        ("forgotten", "undefined"),
    ];
    for (note, _) in failures {
        site.run(&format!("script/{note}"), "Note", json!({"text": note}));
    }
    site.run("script/b", "Note", json!({"text": "passes"}));
    assert_eq!(each(&site.pull("worker", 1), "subject"), json!(["b"]));
    site.wait_for("/v1/subscriptions/worker", "/parked", json!(3));
    let letters = site.get("/v1/subscriptions/worker/dead-letters")["dead_letters"].take();
    for letter in letters.as_array().unwrap() {
        let (_, words) = failures
            .iter()
            .find(|(id, _)| letter["aggregate_id"] == *id)
            .unwrap();
        assert!(
            text(&letter["reason"]).contains(words),
            "no {words:?} in {letter}"
        );
    }

    // The running subscription applies the new mapping to its dead letters too, and picks up the added type.
    site.deploy("tally", &fixture("tally"));
    let more =
        "m.publications.notes.on.tally = {Added: data => ({type: 'balance.changed', data})};";
    let fixed = super::patched(
        &fixture("readers").replace("if (text ===", "if (meta ==="),
        more,
    );
    let added = parts(&site.get("/v1/modules/tally/contract"), &["tally"]);
    site.deploy("readers", &importing(&fixed, &added));
    let mut subjects = each(&site.pull("worker", 3), "subject")
        .as_array()
        .unwrap()
        .clone();
    subjects.sort_by_key(ToString::to_string);
    assert_eq!(subjects, ["forgotten", "invalid", "throw"]);
    site.add("tally/a", 3);
    assert_eq!(
        each(&site.pull("worker", 1), "data"),
        json!([{"amount": 3}])
    );
}

#[test]
fn a_message_names_the_user_only_if_its_mapping_does() {
    let site = Fixture::with(|setup| setup.set("HTTP__PRINCIPAL_HEADER", "X-User"));
    let mapping = "feed.on.tally.Added = (data, meta) =>
        ({type: 'added', data: {amount: data.amount === 1 ? 0 : meta.principal.length}});";
    site.deploy("tally", &tally("tally", mapping));
    site.ok(&subscribe("worker", "tally_feed"));
    for amount in [1, 2] {
        site.ok(&command("tally/a", "Add", json!({"amount": amount})).header("X-User", "grace"));
    }
    let events = site.pull("worker", 2);
    assert_eq!(each(&events, "data"), json!([{"amount": 0}, {"amount": 5}]));
    assert!(!events.to_string().contains("grace"), "{events}");
}

/// A tally that stores many amounts at once, and publishes those of at least `least`. Publishing 13 fails.
fn linked(least: i64, is_linked: bool) -> String {
    let statements = format!(
        "t.commands.AddAll = {{schema: object({{all: {{type: 'array'}}}}),
            decide: (_, body) => body.all.map(amount => ({{type: 'Added', data: {{amount}}}}))}};
        t.erase = () => []; view.keepsErased = true;
        feed.previousSequence = {is_linked};
        feed.on.tally.Added = data => data.amount < {least} ? null : {{type: data.amount === 13 ? 'unknown' : 'added', data}};
        feed.onErased = {{tally: () => ({{type: 'added', data: {{amount: 0}}}})}};
        delete m.views;"
    );
    tally("tally", &statements)
}

/// `sequence` and `previoussequence` of each event.
fn links(events: &Value) -> Vec<(u64, Option<u64>)> {
    let number = |value: &Value| text(value).parse().expect("a number");
    let link = |it: &Value| {
        (
            number(&it["sequence"]),
            it.get("previoussequence").map(number),
        )
    };
    events
        .as_array()
        .expect("a list")
        .iter()
        .map(link)
        .collect()
}

#[test]
fn previoussequence_follows_the_active_mapping_whatever_is_cached() {
    let site = serving(&[]);
    site.deploy("tally", &linked(1, true));
    let add = |id: &str, all: &[i64]| {
        site.run(&format!("tally/{id}"), "AddAll", json!({"all": all}))["position"].take()
    };
    let seek = |to: &Value| site.ok(&post("/v1/subscriptions/worker/seek", json!({"to": to})));
    let pull = |count: usize| links(&site.pull("worker", count));
    site.ok(&subscribe("worker", "tally_feed"));
    let stages: [(usize, &[i64], &[_]); 4] = [
        (2, &[1, 0, 1], &[(3, Some(0)), (5, Some(3))]),
        (999, &[1], &[(1005, Some(5))]),
        (1000, &[1], &[(2006, None)]),
        (1, &[2, 1], &[(2008, Some(2006)), (2009, Some(2008))]),
    ];
    for (internal, amounts, expected) in stages {
        let mut before = Value::Null;
        for zeros in vec![0; internal].chunks(90) {
            before = add("a", zeros);
        }
        add("a", amounts);
        assert_eq!(pull(expected.len()), expected);
        // A seek drops the cache.
        seek(&before);
        assert_eq!(pull(expected.len()), expected);
    }

    site.deploy("tally", &linked(2, true));
    add("a", &[2]);
    assert_eq!(pull(1), [(2010, Some(2008))]);
    add("a", &[13]);
    add("a", &[2]);
    site.wait_for("/v1/subscriptions/worker", "/parked", json!(1));
    site.ok(&post(
        "/v1/subscriptions/worker/dead-letters/skip",
        json!({}),
    ));
    assert_eq!(pull(1), [(2012, Some(2011))]);
    site.ok(&erase_request("tally/a"));
    assert_eq!(pull(1), [(2013, None)]);

    site.deploy("tally", &linked(2, false));
    add("b", &[2]);
    assert_eq!(pull(1), [(1, None)]);
}

#[test]
fn waiting_messages_are_mapped_by_the_code_that_is_deployed_when_they_are_sent() {
    let site = serving(&["tally"]);
    let action = |name: &str| {
        site.ok(&post(
            &format!("/v1/subscriptions/worker/{name}"),
            json!({}),
        ))
    };
    site.ok(&subscribe("worker", "tally_feed"));
    site.add("tally/a", 1);
    let leased = action("pull?wait=9s&limit=1");
    assert_eq!(each(&leased["events"], "data"), json!([{"amount": 1}]));
    for (id, amount) in [("b", 2), ("a", 3), ("c", 4)] {
        site.add(&format!("tally/{id}"), amount);
    }
    site.wait_for("/v1/subscriptions/worker", "/lag/events", json!(4));

    let tenfold = "feed.on.tally.Added = ({amount}) => amount === 4 ? null : {type: 'added', data: {amount: 10 * amount}};";
    site.deploy("tally", &tally("tally", tenfold));
    let token = json!({"ack_token": leased["ack_token"]});
    site.ok(&post("/v1/subscriptions/worker/ack", token));
    site.add("tally/c", 5);
    let events = each(&site.pull("worker", 3), "data");
    let mut amounts = Vec::from_iter(
        events
            .as_array()
            .unwrap()
            .iter()
            .map(|it| it["amount"].as_i64()),
    );
    amounts.sort_unstable();
    assert_eq!(amounts, [20, 30, 50].map(Some));
}

#[test]
fn the_messages_of_a_running_retry_are_mapped_again_after_a_deployment() {
    let site = serving(&[]);
    let deploy = |factor: i64| {
        let mapping = format!(
            "feed.on.tally.Added = ({{amount}}) => ({{type: {factor} ? 'added' : 'unknown', data: {{amount: {factor} * amount}}}});"
        );
        site.deploy("tally", &tally("tally", &mapping));
    };
    deploy(0);
    site.ok(&subscribe("worker", "tally_feed"));
    for amount in [1, 2, 3] {
        site.add("tally/a", amount);
    }
    site.wait_for("/v1/subscriptions/worker", "/parked", json!(1));

    deploy(10);
    let pull = post("/v1/subscriptions/worker/pull?wait=9s&limit=1", json!({}));
    let leased = site.ok(&pull);
    assert_eq!(each(&leased["events"], "data"), json!([{"amount": 10}]));
    deploy(100);
    let token = json!({"ack_token": leased["ack_token"]});
    site.ok(&post("/v1/subscriptions/worker/ack", token));
    assert_eq!(
        each(&site.pull("worker", 2), "data"),
        json!([{"amount": 200}, {"amount": 300}])
    );
    site.wait_for("/v1/subscriptions/worker", "/parked", json!(0));
}
