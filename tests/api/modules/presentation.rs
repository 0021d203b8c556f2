//! `present`: how a state is shown to callers with the `read:` permission.

use harness::http::Request;
use harness::sse::Stream;
use harness::{temp_dir, wait};
use serde_json::{Value, json};

use super::access::{by, policy};
use super::{
    Modules as _, SOON, activate_with_loss, assert_refused, command, item, post, put, serving,
    tally, transaction, two_shards,
};
use crate::cases::Fixture;

const SUM: &str = "t.present = (state) => ({sum: state.total}); t.presented = {};";
const WATCH: &str = "/v1/aggregates/tally/a/watch";

fn read() -> Request {
    Request::get("/v1/aggregates/tally/a").header("Phalanx-Justification", "operator")
}

fn add(amount: i64) -> Request {
    command("tally/a", "Add?state=true", json!({"amount": amount}))
}

#[test]
fn reads_replies_and_watches_are_presented_and_the_past_is_real() {
    let site = serving(&[]);
    site.deploy("tally", &tally("tally", SUM));
    assert_eq!(site.ok(&add(5).key("k"))["state"], json!({"sum": 5}));
    let mut watch = Stream::open(site.setup.address, WATCH, None);
    assert_eq!(watch.told().json()["state"], json!({"sum": 5}));
    site.add("tally/a", 1);
    assert_eq!(watch.told().json()["state"], json!({"sum": 6}));
    assert_eq!(site.ok(&add(5).key("k"))["state"], json!({"sum": 5}));
    for id in ["1", "2"] {
        let mut resumed = Stream::open(site.setup.address, WATCH, Some(id));
        assert_eq!(resumed.told().json()["state"], json!({"sum": 6}));
    }

    let fresh = site.answer(&read().header("If-None-Match", "\"2\""));
    assert_eq!(fresh.json()["state"], json!({"sum": 6}));
    assert_eq!(fresh.header("etag"), Some("\"2.0\""));
    assert_eq!(fresh.header("cache-control"), Some("private, no-store"));
    let past = site.get("/v1/aggregates/tally/a?at_sequence=2");
    assert_eq!(past["state"], json!({"total": 6}));
}

#[test]
fn a_deployment_changes_the_form_and_warns_if_it_exposes_the_state() {
    let site = serving(&["tally"]);
    site.add("tally/a", 5);
    let mut watch = Stream::open(site.setup.address, WATCH, None);
    let mut assert_shown = |state: Value| {
        assert_eq!(site.state("tally/a"), state);
        assert_eq!(watch.told().json()["state"], state);
    };
    assert_shown(json!({"total": 5}));
    site.deploy(
        "tally",
        &tally(
            "tally",
            "t.present = (state, caller) => caller; t.presented = {};",
        ),
    );
    assert_shown(json!({"id": "a", "principal": null, "roles": [], "claims": {}}));
    site.deploy(
        "tally",
        &tally("tally", "t.present = () => null; t.presented = {};"),
    );
    assert_shown(Value::Null);
    let warnings = site.ok(&activate_with_loss("tally", 1))["warnings"].to_string();
    assert!(warnings.contains("removes the `present`"), "{warnings}");
    assert_shown(json!({"total": 5}));
}

#[test]
fn each_caller_gets_its_own_form_under_the_current_policy() {
    let directory = temp_dir();
    let file = directory.path().join("policy.toml");
    let give_ada = |roles: &str| {
        let own = format!("roles = {roles}\nclaims = {{tenant = 'acme'}}");
        let text = policy().replace(r#"roles = ["ada"]"#, &own)
            + "[roles.reader]\nallow = ['read:tally/*', 'transaction:Bump']\n[roles.support]\nallow = ['read:tally/*']\n";
        let draft = file.with_extension("new");
        std::fs::write(&draft, text).unwrap();
        std::fs::rename(&draft, &file).unwrap();
    };
    give_ada("['reader', 'support']");
    let site = Fixture::with(|setup| two_shards(setup).set("AUTH__POLICY_FILE", file.display()));
    let statements = "t.present = (state, caller) => caller; t.presented = {};
        m.transactions = {Bump: {participants: () => [{type: 'tally', id: 'a'}],
            decide: () => [{send: 'tally', id: 'a', command: 'Add', body: {amount: 1}}]}};";
    site.ok(&by("root", put("tally", tally("tally", statements))));
    for (principal, data) in [("root", json!({"amount": 1})), ("ada", Value::Null)] {
        let bump = post("/v1/transactions/Bump", json!({}));
        let reply = site.ok(&by(
            principal,
            bump.header("Prefer", "return=representation"),
        ));
        assert_eq!(reply["results"][0]["events"][0]["data"], data);
        let fresh = site.answer(&by(principal, read()));
        assert_eq!(fresh.json()["state"]["principal"], principal);
        assert_eq!(fresh.header("cache-control"), Some("private, no-store"));
    }
    let mut watch = Stream::open_as(site.setup.address, WATCH, "ada");
    assert_eq!(
        watch.told().json()["state"],
        json!({"id": "a", "principal": "ada", "roles": ["reader", "support"], "claims": {"tenant": ["acme"]}})
    );

    give_ada("['reader']");
    wait::until("the role is gone", SOON, || {
        (site.ok(&by("ada", read()))["state"]["roles"] == json!(["reader"])).then_some(())
    });
    site.ok(&by("root", add(1)));
    assert_eq!(watch.told().json()["state"]["roles"], json!(["reader"]));
}

#[test]
fn a_failure_shows_nothing_of_the_state_and_commands_go_on() {
    let site = serving(&[]);
    let missing = site.answer(&put("tally", tally("tally", "t.presented = {};")));
    assert!(missing.text().contains("present must be a function"));
    for statements in [
        "t.present = (state) => { throw new Error(JSON.stringify(state)); };",
        "t.present = () => {};",
        "t.present = (state) => { throw JSON.stringify(state); };",
        "t.present = () => ({total: NaN});",
        "t.present = (state) => state; t.presented = {'~standard': {jsonSchema: {output: () => ({})},
            validate: (value) => ({issues: [{message: JSON.stringify(value)}]})}};",
        "t.present = (state) => state; t.presented = {properties: {total: {type: 'string'}}};",
    ] {
        let statements = format!("t.presented = {{}}; {statements}");
        site.deploy("tally", &tally("tally", &statements));
        let reply = site.ok(&add(1));
        assert_eq!(reply["state_error"]["code"], "module-failed");
        assert!(!reply.to_string().contains("total"), "{reply}");
        for request in [read(), Request::get(WATCH)] {
            let failed = site.answer(&request);
            assert_refused(&failed, 500, "module-failed", "phalanx modules logs tally");
            assert!(!failed.text().contains("total"), "{}", failed.text());
        }
    }
    let log = site.get("/v1/modules/tally/logs").to_string();
    assert!(log.contains("total"), "{log}");
}

#[test]
fn a_failed_command_shows_nothing_of_the_state() {
    let site = serving(&[]);
    let throws = "t.commands.Add.decide = (state) => { throw new Error(JSON.stringify(state)); };";
    site.deploy("tally", &tally("tally", &format!("{SUM} {throws}")));
    let failed = site.answer(&add(1));
    assert_refused(&failed, 500, "module-failed", "phalanx modules logs tally");
    assert!(!failed.text().contains("total"), "{}", failed.text());
    let log = site.get("/v1/modules/tally/logs").to_string();
    assert!(log.contains("total"), "{log}");
}

#[test]
fn only_the_log_says_why_a_transaction_an_effect_or_an_erasure_has_failed() {
    let site = serving(&[]);
    let statements = "const fail = (text) => { throw new Error(text); };
        m.transactions = {Peek: {participants: () => [{type: 'tally', id: 'a'}],
            decide: ([state]) => fail(`Peeked${state.total}`)}};
        t.events.ReminderSet.effects = (state) => [{send: 'tally', id: 'b', command: `Sent${state.total}`}];
        view.keepsErased = true;
        t.erase = (state) => state.total === 5 ? fail(`Erased${state.total}`)
            : [{timer: 'ring', at: 0, command: 'Remind'}];";
    site.deploy("tally", &tally("tally", &format!("{SUM} {statements}")));
    site.add("tally/a", 5);
    site.add("tally/b", 6);
    let erase = |id: &str| Request::post(&format!("/v1/aggregates/tally/{id}/erase"), "");
    for (request, cause) in [
        (post("/v1/transactions/Peek", json!({})), "Peeked5"),
        (command("tally/a", "Remind", json!({})), "Sent5"),
        (erase("a"), "Erased5"),
        (erase("b"), "sets a timer"),
    ] {
        let failed = site.answer(&request);
        assert_refused(&failed, 500, "module-failed", "phalanx modules logs");
        assert!(!failed.text().contains(cause), "{}", failed.text());
        let log = site.get("/v1/modules/tally/logs").to_string();
        assert!(log.contains(cause), "{log}");
    }
}

#[test]
fn the_example_of_the_manual_is_served_and_described() {
    let opens = "wallet.commands = {Open: {decide: () => [{type: 'Opened'}]}};
        wallet.events = {Opened: {evolve: (state) => state}};";
    let Some(module) = super::documented_module("presenting.md", opens) else {
        return;
    };
    let site = serving(&[]);
    site.deploy("wallet", &module);
    let reply = site.run("wallet/a", "Open?state=true", json!({}));
    assert_eq!(reply["state"], json!({"balance": 0}));
    assert_eq!(
        site.get("/v1/types/wallet")["presented"]["required"],
        json!(["balance"])
    );
    let document = site.get("/openapi.json");
    let (paths, schemas) = (&document["paths"], &document["components"]["schemas"]);
    for (part, schema) in [
        (&paths["/v1/aggregates/wallet/{id}"], "wallet.Presented"),
        (&schemas["wallet.CommandReply"], "wallet.Presented"),
        (&paths["/v1/aggregates/wallet/{id}/diff"], "wallet.State"),
    ] {
        assert!(part.to_string().contains(schema), "{part}");
    }
}

#[test]
fn a_plain_schema_drops_the_fields_that_it_does_not_declare() {
    let site = serving(&[]);
    let statements = "
        t.present = (state) => {
            const it = {...state, kind: 'a'};
            return {...state, one: it, list: [it, null], map: {x: it}, open: it, tagged: it};
        };
        const part = {$ref: '#/$defs/part'};
        t.presented = {type: 'object', $defs: {part: {properties: {kind: {const: 'a'}}}}, properties: {
            one: part,
            list: {items: {anyOf: [{type: 'null'}, part]}},
            map: {additionalProperties: part},
            open: {type: 'object', additionalProperties: true},
            tagged: {oneOf: [{properties: {kind: {const: 'b'}, total: integer}}, part]},
        }};";
    site.deploy("tally", &tally("tally", statements));
    let part = json!({"kind": "a"});
    let shown = json!({
        "one": part, "list": [part, null], "map": {"x": part}, "tagged": part,
        "open": {"kind": "a", "total": 5},
    });
    assert_eq!(site.ok(&add(5))["state"], shown);
    assert_eq!(site.state("tally/a"), shown);
    let mut watch = Stream::open(site.setup.address, WATCH, None);
    assert_eq!(watch.told().json()["state"], shown);
}

#[test]
fn event_data_in_a_reply_needs_the_permission_for_the_history() {
    let directory = temp_dir();
    let file = directory.path().join("policy.toml");
    let text = policy().replace(r#"roles = ["ada"]"#, "roles = ['sender']")
        + "[roles.sender]\nallow = ['command:tally/*/Add', 'command:plain/*/Add', 'read:tally/*', 'history:tally/own']\n";
    std::fs::write(&file, text).unwrap();
    let site = Fixture::with(|setup| two_shards(setup).set("AUTH__POLICY_FILE", file.display()));
    site.ok(&by("root", put("tally", tally("tally", SUM))));
    site.ok(&by("root", put("plain", tally("plain", ""))));
    let asking = |request: Request| by("ada", request.header("Prefer", "return=representation"));
    let data = json!({"amount": 1});

    for (aggregate, is_shown) in [("tally/a", false), ("tally/own", true), ("plain/a", true)] {
        let assert_data = |reply: &Value| {
            let event = &reply["events"][0];
            assert_eq!(event["type"], "Added", "{reply}");
            assert_eq!(event.get("data"), is_shown.then_some(&data), "{reply}");
        };
        let send = |name: &str| command(aggregate, name, data.clone());
        let items = [item(aggregate, "Add", data.clone())];
        for (request, pointer) in [
            (send("Add").key("one"), ""),
            (send("Add?dry_run=true"), ""),
            (transaction(&items).key("list"), "/results/0"),
        ] {
            let response = site.answer(&asking(request));
            assert_data(response.json().pointer(pointer).unwrap());
            assert_eq!(response.header("preference-applied").is_some(), is_shown);
        }
        let batch = post("/v1/commands", json!({"commands": items}));
        assert_data(&site.ok(&asking(batch))["results"][0]["body"]);

        // A retry gets the original reply's format, even without `Prefer`.
        assert_data(&site.ok(&by("ada", send("Add").key("one"))));
        assert_data(&site.ok(&by("ada", transaction(&items).key("list")))["results"][0]);
    }
}
