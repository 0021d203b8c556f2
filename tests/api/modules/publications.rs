//! A module's publications, as a pull subscription gets them.

use serde_json::json;

use super::{Modules as _, each, fixture, fund, place, serving, subscribe, text};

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

    // The running subscription takes up the new mapping, also for its dead letters, and a type that it has not read so far.
    site.deploy("tally", &fixture("tally"));
    let more =
        "m.publications.notes.on.tally = {Added: data => ({type: 'balance.changed', data})};";
    let fixed = super::patched(
        &fixture("readers").replace("if (text ===", "if (meta ==="),
        more,
    );
    site.deploy("readers", &fixed);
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
