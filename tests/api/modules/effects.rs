//! Sends, timers and claims, between modules and with aggregates written in Rust.

use harness::http::Request;
use serde_json::{Value, json};

use super::{Modules as _, each, fixture, fund, patched, serving, text};
use crate::cases::Fixture;

/// Adds reply commands that record `done` or `rejected:CODE`.
pub(super) fn with_replies(mut effect: Value) -> Value {
    effect["done"] = json!({"command": "Reply", "body": {"text": "done"}});
    effect["rejected"] = json!({"command": "Reply", "body": {"text": "rejected"}, "field": "code"});
    effect
}

/// Triggers effects, and waits for all but timers.
#[track_caller]
pub(super) fn set_off(site: &Fixture, id: &str, effects: Value) -> Value {
    let reply = site.run(
        &format!("script/{id}"),
        "Run?wait=9s",
        json!({"effects": effects}),
    );
    assert_eq!(reply["settled"], true, "{reply}");
    reply
}

fn timer(name: &str, after_ms: u64, text: &str) -> Value {
    json!({"timer": name, "at": after_ms, "command": "Reply", "body": {"text": text}})
}

#[test]
fn sends_and_claims_get_their_replies() {
    let site = serving(&["tally"]);
    let script = site.importing(&fixture("script"), "tally", &["Add"]);
    let script = site.importing(&script, "rust", &["Withdraw", "customer-email"]);
    site.deploy("script", &script);
    fund(&site, "a", 10);
    let register = |id: &str, email: &str| {
        let customer = format!("customer/{id}");
        site.run(
            &customer,
            "RegisterCustomer?wait=9s",
            json!({"name": id, "email": email}),
        );
        site.state(&customer)["status"].take()
    };
    assert_eq!(register("ada", "ada@example.com"), "registered");
    let send =
        |kind, id, name, body| json!({"send": kind, "id": id, "command": name, "body": body});
    let withdraw = |cents: i64| send("account", "a", "Withdraw", json!({"amount_cents": cents}));
    let claim = |namespace, value| json!({"claim": namespace, "value": value});
    let table = [
        (
            send("script", "other", "Reply", json!({"text": "internal"})),
            "done",
        ),
        (
            send("script", "other", "Refuse", json!({})),
            "rejected:refused",
        ),
        (send("tally", "a", "Add", json!({"amount": 3})), "done"),
        (withdraw(4), "done"),
        (withdraw(7), "rejected:insufficient-funds"),
        (claim("names", "ada"), "done"),
        (claim("names", "ada"), "rejected:value-taken"),
        (
            claim("customer-email", "ada@example.com"),
            "rejected:value-taken",
        ),
        (claim("customer-email", "bob@example.com"), "done"),
    ];
    for (index, (effect, note)) in table.into_iter().enumerate() {
        let reply = set_off(
            &site,
            &index.to_string(),
            json!([with_replies(effect.clone())]),
        );
        assert_eq!(
            each(&reply["outcome"]["events"], "type"),
            json!(["Noted"]),
            "{effect}"
        );
        assert_eq!(
            site.state(&format!("script/{index}"))["notes"],
            json!([note]),
            "{effect}"
        );
    }
    assert_eq!(site.state("script/other")["notes"], json!(["internal"]));
    assert_eq!(site.state("account/a")["balance_cents"], 6);
    assert_eq!(site.history("tally/a")[0]["causationid"], "script/2/1");
    let saga = site.get("/v1/aggregates/script/4/saga");
    assert_eq!(
        (&saga["status"], &saga["steps"][0]["target"]),
        (&json!("rejected"), &json!("account/a"))
    );

    assert_eq!(register("bob", "bob@example.com"), "rejected");
    set_off(
        &site,
        "8",
        json!([{"release": "customer-email", "value": "bob@example.com"}]),
    );
    assert_eq!(register("bob", "bob@example.com"), "registered");

    let notes = ["1", "2", "3"].map(|it| send("script", "ordered", "Note", json!({"text": it})));
    site.run("script/dry", "Run?dry_run=true", json!({"effects": notes}));
    set_off(&site, "many", json!(notes));
    assert_eq!(
        site.state("script/ordered")["notes"],
        json!(["1", "2", "3"])
    );
}

#[test]
fn timers_are_replaced_and_cancelled_and_outlive_a_deployment_and_a_crash() {
    let mut site = serving(&["script"]);
    site.ok(&Request::new("POST", "/v1/effects/pause"));
    let run = |effects: Value| site.run("script/a", "Run", json!({"effects": effects}));
    run(json!([
        timer("a", 0, "replaced"),
        timer("b", 0, "cancelled"),
        timer("c", 3_600_000, "later")
    ]));
    run(json!([timer("a", 300, "fired"), {"cancel": "b"}]));
    let loud = "m.aggregates.script.commands.Reply.decide = (_, body) => [{type: 'Noted', data: {text: body.text.toUpperCase()}}];";
    site.deploy("script", &patched(&fixture("script"), loud));
    site.kill_and_restart();
    site.ok(&Request::new("POST", "/v1/effects/resume"));
    site.wait_for("/v1/aggregates/script/a", "/state/notes", json!(["FIRED"]));
    site.wait_for("/v1/effects", "/totals/timers", json!(1));
    let pending = site.get("/v1/aggregates/script/a/effects")["effects"][0].take();
    assert_eq!(
        (&pending["timer"], &pending["body"]),
        (&json!("c"), &json!({"text": "later"}))
    );
    let history = site.history("script/a");
    let time = |index: usize| {
        text(&history[index]["time"])
            .parse::<jiff::Timestamp>()
            .unwrap()
            .as_millisecond()
    };
    assert!(time(2) >= time(1) + 300, "it fired early: {history}");
}

#[test]
fn a_saga_lists_its_deadline_while_that_is_pending() {
    let site = serving(&["script"]);
    let send = json!({"send": "script", "id": "other", "command": "Reply", "body": {"text": "x"}});
    set_off(
        &site,
        "s",
        json!([send, timer("deadline", 3_600_000, "late")]),
    );
    let saga = site.get("/v1/aggregates/script/s/saga");
    assert_eq!(saga["status"], "running", "{saga}");
    assert_eq!(each(&saga["steps"], "state"), json!(["done", "pending"]));
    assert_eq!(saga["steps"][1]["timer"], "deadline");
    assert!(saga["steps"][1]["due"].is_string());

    set_off(&site, "s", json!([{"cancel": "deadline"}]));
    let saga = site.get("/v1/aggregates/script/s/saga");
    assert_eq!(saga["status"], "done", "{saga}");
    assert_eq!(each(&saga["steps"], "state"), json!(["done"]));
}
