//! Histories, past states, streams and descriptions of a module's types.

use harness::http::Request;
use harness::sse::Stream;
use serde_json::{Value, json};

use super::{
    Modules as _, each, example, fixture, fund, patched, post, serving, tally, text, two_shards,
};
use crate::cases::{Fixture, assert_problem};

fn named<'a>(list: &'a Value, name: &str) -> &'a Value {
    let found = list
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it["name"] == name);
    found.unwrap_or_else(|| panic!("no {name} in {}", each(list, "name")))
}

/// Follows the example in `docs/history.md`.
#[test]
fn the_past_and_what_might_have_been_are_told() {
    let site = Fixture::with(|setup| {
        let setup = two_shards(setup).set("MODULES__SAMPLES", false);
        setup.set("ACTORS__SNAPSHOT_EVERY_EVENTS", 2)
    });
    site.deploy("account", &example("account"));
    site.run(
        "account/ada",
        "OpenAccount",
        json!({"owner": "ada", "currency": "EUR"}),
    );
    site.run("account/ada", "Deposit", json!({"amount_cents": 10_050}));
    for _ in 0..3 {
        site.run(
            "account/ada",
            "ReceivePremium",
            json!({"amount_cents": 2000}),
        );
        site.run(
            "account/ada",
            "CreditInterest",
            json!({"rate_percent": "1"}),
        );
    }
    let base = "/v1/aggregates/account/ada";
    let history = site.history("account/ada");
    let event = &history[3];
    assert_eq!(
        json!([
            event["id"],
            event["type"],
            event["command"],
            event["dataschema"],
            event["data"]
        ]),
        json!([
            "account/ada/4", "InterestCredited", "CreditInterest", "phalanx:/v1/types/account/events/InterestCredited/1",
            {"rate_percent": "1", "amount_cents": 121},
        ])
    );
    assert_eq!(
        site.get(&format!("{base}/events?order=desc&limit=1"))[0],
        history[7]
    );
    let balance =
        |query: &str| site.get(&format!("{base}?{query}"))["state"]["balance_cents"].take();
    assert_eq!(balance("at_sequence=2"), 10_050);
    assert_eq!(balance("at_sequence=8"), 16_476);
    assert_eq!(balance(&format!("as_of={}", text(&event["time"]))), 12_171);
    let replaced =
        |value: i64| json!([{"op": "replace", "path": "/balance_cents", "value": value}]);
    assert_eq!(
        site.get(&format!("{base}/diff?from=2&to=4"))["difference"],
        replaced(12_171)
    );
    assert_eq!(
        site.get("/v1/aggregates/account")["aggregates"],
        json!([{"aggregate_id": "ada", "sequence_number": 8}])
    );
    let found = site.get("/v1/events/search?aggregate_type=account&event_type=MoneyDeposited");
    assert_eq!(
        (&found["events"], &found["unreadable"]),
        (&json!([history[1]]), &json!([]))
    );

    let what_if = |kind: &str, cents: Value| {
        let insert = json!({"after_sequence": 2, "type": kind, "data": {"amount_cents": cents}});
        site.answer(&post(
            &format!("{base}/what-if"),
            json!({"insert": [insert]}),
        ))
    };
    assert_eq!(
        what_if("MoneyDeposited", json!(5055)).json()["difference"],
        replaced(21_684)
    );
    assert_problem(&what_if("Unheard", json!(1)), 400, "malformed-body");
    assert_problem(
        &what_if("MoneyDeposited", json!("1")),
        400,
        "malformed-body",
    );
    assert_problem(
        &what_if("MoneyDeposited", json!((1_i64 << 53) - 1)),
        422,
        "what-if-failed",
    );
    assert_eq!(site.state("account/ada")["balance_cents"], 16_476);
}

#[test]
fn open_streams_go_on_through_deployments_and_show_only_events() {
    let site = serving(&[]);
    let mut all = Stream::open(site.node.address, "/v1/events?after=start", None);
    fund(&site, "a", 1);
    assert_eq!(
        each(&all.events(2).into(), "id"),
        json!(["account/a/1", "account/a/2"])
    );
    site.deploy("tally", &fixture("tally"));
    site.add("tally/a", 1);
    let mut added = Stream::open(
        site.node.address,
        "/v1/events?after=start&aggregate_type=tally&event_type=Added",
        None,
    );
    let mut watch = Stream::open(site.node.address, "/v1/aggregates/tally/a/watch", None);
    assert_eq!(watch.event()["state"], json!({"total": 1}));

    let clear = "t.events.Cleared = {evolve: () => ({total: 0})};
        t.commands.Clear = {decide: () => [{type: 'Cleared'}]};";
    site.deploy("tally", &tally("tally", clear));
    site.run("tally/a", "Clear", json!({}));
    let change = watch.event();
    assert_eq!(
        (each(&change["events"], "type"), &change["state"]),
        (json!(["Cleared"]), &json!({"total": 0}))
    );
    site.add("tally/a", 2);
    assert_eq!(watch.event()["state"], json!({"total": 2}));

    let history = site.history("tally/a");
    assert_eq!(each(&history, "type"), json!(["Added", "Cleared", "Added"]));
    assert_eq!(Value::from(all.events(3)), history);
    assert_eq!(
        Value::from(added.events(2)),
        json!([history[0], history[2]])
    );

    // After `stateVersion` changes, the watch must not apply new events to the old state.
    let renamed = "t.stateVersion = 2; t.initial = {sum: 0};
        t.events.Added.evolve = (it, data) => ({sum: it.sum + data.amount});
        t.events.Cleared.evolve = () => ({sum: 0});";
    site.deploy("tally", &tally("tally", &format!("{clear}{renamed}")));
    site.add("tally/a", 3);
    let newest = std::iter::repeat_with(|| watch.event()).find(|it| it["sequence_number"] != 3);
    assert_eq!(newest.unwrap()["state"], json!({"sum": 5}));
}

/// Asserts that each `$ref` in `value` resolves in `document`.
fn assert_references_resolve(document: &Value, value: &Value) {
    if let Some(reference) = value["$ref"].as_str() {
        assert!(document.pointer(&reference[1..]).is_some(), "{reference}");
    }
    let members = value.as_object().into_iter().flat_map(|it| it.values());
    for part in members.chain(value.as_array().into_iter().flatten()) {
        assert_references_resolve(document, part);
    }
}

#[test]
fn the_descriptions_follow_the_active_version() {
    let site = serving(&[]);
    let hold = "/v1/aggregates/seat/{id}/commands/Hold";
    let before = site.get("/openapi.json");
    assert!(before["paths"][hold].is_null());
    assert!(before["paths"]["/v1/modules/{module}"]["put"].is_object());
    assert!(site.get("/asyncapi.json")["channels"]["holds"].is_null());

    site.deploy("seats", &example("seats"));
    let types = site.get("/v1/types");
    let seat = named(&types["types"], "seat");
    let guest = json!({
        "type": "object", "properties": {"guest": {"type": "string"}}, "required": ["guest"], "additionalProperties": false,
    });
    assert_eq!(
        seat["description"],
        "A seat that one guest at a time can hold."
    );
    assert_eq!(each(&seat["commands"], "name"), json!(["Hold"]));
    assert_eq!(seat["commands"][0]["schema"], guest);
    assert_eq!(each(&seat["events"], "name"), json!(["Held", "Freed"]));
    assert_eq!(named(&seat["rejections"], "seat-taken")["schema"], guest);
    assert_eq!(site.get("/v1/types/seat/events/Held/1"), guest);
    let unjustified = site.answer(&Request::get("/v1/aggregates/seat/1")).json();
    assert_eq!(unjustified["views"], json!(["seats"]));

    let openapi = site.get("/openapi.json");
    assert!(openapi["paths"][hold]["post"].is_object());
    assert!(openapi["paths"][&hold.replace("Hold", "Expire")].is_null());
    assert!(openapi["paths"]["/v1/views/seats/{key}"]["get"].is_object());
    for name in [
        "seat.command.Hold",
        "seat.CloudEvent",
        "seat.Rejected.seat-taken",
        "seats.Row",
        "account.State",
    ] {
        assert!(openapi["components"]["schemas"][name].is_object(), "{name}");
    }
    let asyncapi = site.get("/asyncapi.json");
    assert!(asyncapi["channels"]["holds"]["messages"]["seat.held"].is_object());
    let publications = site.get("/v1/publications");
    assert_eq!(
        named(&publications["publications"], "holds")["aggregate_types"],
        json!(["seat"])
    );

    let next = "const party = {
          type: 'object', properties: {guest: {$ref: '#/$defs/name'}, friends: {type: 'array', items: {$ref: '#'}}},
          $defs: {name: {type: 'string'}},
        };
        m.aggregates.seat.commands.Share = {schema: party, decide: () => []};
        m.aggregates.seat.justifications = {usher: 5};
        m.publications = {parties: {events: {party}, on: {seat: {Held: () => null}}}};
        delete m.views;";
    site.deploy("seats", &patched(&example("seats"), next));
    let (openapi, asyncapi) = (site.get("/openapi.json"), site.get("/asyncapi.json"));
    assert!(openapi["paths"][&hold.replace("Hold", "Share")].is_object());
    assert!(openapi["paths"]["/v1/views/seats"].is_null());
    assert!(asyncapi["channels"]["holds"].is_null() && asyncapi["channels"]["parties"].is_object());
    assert_references_resolve(&openapi, &openapi);
    assert_references_resolve(&asyncapi, &asyncapi);
    assert_problem(
        &site.answer(&Request::get("/v1/views/seats")),
        404,
        "unknown-view",
    );
    let nested = super::command("seat/1", "Share", json!({"friends": [{"guest": 1}]}));
    assert_eq!(site.answer(&nested).json()["pointer"], "/friends/0/guest");

    site.run("seat/1", "Hold", json!({"guest": "ada"}));
    let read = |reason| {
        site.send_once(
            &Request::get("/v1/aggregates/seat/1").header("Phalanx-Justification", reason),
        )
    };
    assert_problem(&read("operator"), 403, "justification-unknown");
    assert_eq!(read("usher").json()["state"], json!({"guest": "ada"}));
    assert!((0..1000).any(|_| read("usher").status == 429));
}
