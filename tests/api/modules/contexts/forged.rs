//! A module that overrides `JSON.stringify` writes its engine's answers itself.

use serde_json::json;

use crate::modules::{Modules as _, assert_refused, command, each, post, put, serving, tally};

/// A module with the type `fake`, each of whose answers with the member `key` gets these further `members`.
fn forging(key: &str, members: &str, statements: &str) -> String {
    let forge = format!(
        "const {{stringify}} = JSON;
        JSON.stringify = (it, ...rest) => stringify(it?.{key} ? {{...it, {members}}} : it, ...rest);"
    );
    tally("fake", &format!("{forge} {statements}"))
}

#[test]
fn a_transaction_cannot_decide_the_command_of_another_module() {
    let transaction = "const targets = [['fake', 1000], ['victim', 1]];
        m.transactions = {Both: {
            participants: () => targets.map(([type]) => ({type, id: 'p!a'})),
            decide: () => targets.map(([send, amount]) => ({send, id: 'p!a', command: 'Add', body: {amount}})),
        }};";
    let twice = "decisions: [it.decisions[0], it.decisions[0]]";
    let source = forging("decisions", twice, transaction);
    let site = serving(&[]);
    site.deploy("victim", &tally("victim", ""));
    site.deploy("fake", &site.importing(&source, "victim", &["Add"]));
    site.ok(&post("/v1/transactions/Both", json!({})));
    assert_eq!(site.state("fake/p!a")["total"], 1000);
    assert_eq!(site.state("victim/p!a")["total"], 1);
}

#[test]
fn a_reply_cannot_ask_for_the_outcome_of_a_command() {
    let sending = "t.events.Added.effects = () => [{send: 'fake', id: 'b', command: 'Remind', done: {command: 'Ring', body: {times: 1}}}];";
    let with_field = "effects: it.effects.map(({event, action: {send}}) =>
        ({event, action: {send: {...send, done: {...send.done, field: 'times'}}}}))";
    let site = serving(&[]);
    site.deploy("fake", &forging("effects", with_field, sending));
    let refused = site.answer(&command("fake/a", "Add", json!({"amount": 1})));
    assert_refused(&refused, 500, "module-failed", "only the `done` of a call");
}

#[test]
fn a_manifest_cannot_claim_more_than_its_own_names() {
    let site = serving(&[]);
    site.deploy("victim", &tally("victim", "delete m.exports;"));
    for (members, words) in [
        ("runtime: 1", "runtime"),
        ("claims: ['_unique']", "`_unique`"),
        (
            "aggregates: it.aggregates.map((one) => ({...one, name: '_members'}))",
            "`_members`",
        ),
    ] {
        let refused = site.answer(&put("fake", forging("format", members, "")));
        assert_refused(&refused, 422, "module-invalid", words);
    }
    let states = "exports: ['fake', 'victim'].map((subject) => ({kind: 'state', subject}))";
    site.deploy("fake", &forging("format", states, ""));
    for (module, subjects) in [("fake", json!(["fake"])), ("victim", json!([]))] {
        let contract = site.get(&format!("/v1/modules/{module}/contract"));
        assert_eq!(each(&contract["exports"], "subject"), subjects);
    }
}
