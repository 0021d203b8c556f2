//! The rule between an import and its export, and how two teams change one without deploying together.

use harness::contracts::{importing, parts};
use serde_json::json;

use super::{ALL_SUBJECTS, EVERY_KIND, assert_in_use, printed, run, send_add};
use crate::modules::refusals::RAISE_ADDED;
use crate::modules::{
    Modules as _, activate, assert_refused, fixture, patched, post, put, reasons, serving, tally,
};

#[test]
fn an_owner_may_widen_what_it_takes_and_add_to_what_it_gives() {
    let owner = |edit: &str| tally("tally", &format!("{EVERY_KIND} {edit}"));
    let site = serving(&[]);
    site.deploy("tally", &owner(""));
    let script = fixture("script");
    site.deploy("script", &site.importing(&script, "tally", &ALL_SUBJECTS));
    for edit in [
        "t.commands.Add.schema.properties.amount = {type: 'number'};",
        "t.commands.More = {decide: () => []};",
        "t.events.Added.schema.properties.note = integer;",
        "t.initial.more = 1;",
        "view.columns.note = {type: 'text', nullable: true};",
    ] {
        site.deploy("tally?dry_run=true", &owner(edit));
    }
    let bounded = "t.commands.Add.schema.properties.amount = {type: 'integer', maximum: 9};";
    for (edit, words) in [
        (bounded, "`/amount` may violate its receiver's `maximum`"),
        (
            "m.transactions.Pay.schema = object({fee: integer});",
            "`/fee`",
        ),
        ("m.calls.mail.schema = object({to: integer});", "`/to`"),
        ("view.columns.total = 'float';", "`/total`"),
        ("t.initial = {sum: 0};", "`/total`"),
        (RAISE_ADDED, "does not describe version 2"),
        ("delete m.claims;", "the claim `marks`"),
        ("delete t.erase;", "the erasure of `tally`"),
    ] {
        let request = put("tally?accept_loss=true", owner(edit));
        assert_in_use(&site, &request, words);
    }

    let contract = printed(&site, &[], &owner(bounded));
    let script = importing(&script, &parts(&contract, &ALL_SUBJECTS));
    let both = json!({"modules": {"script": script, "tally": owner(bounded)}});
    site.ok(&post("/v1/modules", both));
    let large = site.answer(&run(&send_add(json!({"amount": 10}))));
    assert_refused(&large, 500, "module-failed", "its import at /amount");
}

#[test]
fn a_field_becomes_required_in_three_steps_that_no_rollback_skips() {
    let optional = "t.commands.Add.schema.properties.note = {type: 'string'};
        t.commands.Add.decide = (_state, {amount}) => [{type: 'Added', data: {amount}}];";
    let required = format!("{optional} t.commands.Add.schema.required.push('note');");
    let required = tally("tally", &required);
    let (site, script) = (serving(&["tally"]), fixture("script"));
    site.deploy("script", &site.importing(&script, "tally", &["Add"]));
    let next = || parts(&printed(&site, &["tally", "--next"], &required), &["Add"]);
    assert!(next().is_empty(), "no body fits both versions");

    site.deploy("tally", &tally("tally", optional));
    assert_in_use(&site, &put("tally", &*required), "`script` imports");
    site.deploy("script", &importing(&script, &next()));
    let without_note = site.answer(&run(&send_add(json!({"amount": 1}))));
    assert_refused(&without_note, 500, "module-failed", "note");
    site.deploy("tally", &required);
    site.ok(&run(&send_add(json!({"amount": 2, "note": "x"}))));
    site.wait_for("/v1/aggregates/tally/a", "/state/total", json!(2));
    site.wait_for("/v1/effects", "/totals/commands", json!(0));

    assert_in_use(&site, &activate("script", 1), "`/note` is required");
    assert_in_use(&site, &activate("tally", 1), "`/note` is not declared");
    site.ok(&activate("tally", 2));
    site.ok(&activate("script", 1));
}

#[test]
fn an_event_is_renamed_once_its_importer_handles_both_names() {
    let rename = "t.events.Counted = t.events.Added;
        t.events.Added = {schema: t.events.Counted.schema, replace: (data) => [{type: 'Counted', data}]};
        t.commands.Add.decide = (_state, data) => [{type: 'Counted', data}];
        delete m.views; delete m.publications;";
    let renamed = tally("tally", rename);
    let reader = |handlers: &str| {
        format!(
            "const sum = (data, {{id}}, rows) => rows.put({{id, total: (rows.get(id)?.total ?? 0) + data.amount}});
            const sums = {{key: 'id', columns: {{id: 'text', total: 'integer'}}, on: {{tally: {{{handlers}}}}}}};
            export default {{api: 3, views: {{sums}}}};"
        )
    };
    let site = serving(&["tally"]);
    let old = reader("Added: sum");
    site.deploy("reader", &site.importing(&old, "tally", &["Added"]));
    site.add("tally/a", 5);
    assert_in_use(&site, &put("tally", &*renamed), "--next FILE");

    let contract = printed(&site, &["tally", "--next"], &renamed);
    let next = parts(&contract, &["Added", "Counted"]);
    assert_in_use(
        &site,
        &put("reader", importing(&old, &next)),
        "but not `Counted`",
    );
    let new_only = importing(&reader("Counted: sum"), &parts(&contract, &["Counted"]));
    assert_in_use(&site, &put("reader", &*new_only), "but not `Added`");
    site.deploy(
        "reader",
        &importing(&reader("Added: sum, Counted: sum"), &next),
    );
    site.wait_for("/v1/views/sums/a", "/total", json!(5));
    site.deploy("tally", &renamed);
    let private = tally("tally", &format!("{rename} delete m.exports;"));
    assert_in_use(&site, &put("tally", private), "exports neither");

    site.deploy("reader", &new_only);
    let back = site.answer(&activate("tally", 1));
    assert_refused(&back, 409, "module-incompatible", "but not `Added`");
    site.add("tally/a", 3);
    site.wait_for("/v1/views/sums/a", "/total", json!(8));
}

#[test]
fn only_a_rollback_withdraws_an_event_whose_beginning_was_announced() {
    const READER: &str = "export default {api: 3, views: {seen: {key: 'id', columns: {id: 'text'}, on: {tally: {Added() {}}}}}};";
    let site = serving(&[]);
    let announce = |next: &str| {
        let contract = printed(&site, &["tally", "--next"], next);
        site.deploy("reader", &importing(READER, &parts(&contract, &["Added"])));
    };
    let (exporting, private) = (fixture("tally"), tally("tally", "m.exports = {};"));
    site.deploy("tally", &tally("tally", "delete m.exports;"));
    announce(&exporting);
    site.deploy("tally", &exporting);
    assert_in_use(&site, &put("tally", &*private), "--next FILE");
    site.ok(&activate("tally", 1));

    site.ok(&activate("tally", 2));
    announce(&private);
    site.deploy("tally", &private);
}

#[test]
fn an_import_that_effects_have_used_is_not_dropped_by_mistake() {
    let (site, script) = (serving(&["tally"]), fixture("script"));
    site.deploy("script", &site.importing(&script, "tally", &["Add"]));
    site.ok(&post("/v1/effects/pause", json!({})));
    site.ok(&run(&send_add(json!({"amount": 1}))));
    let accepting = put("script?accept_loss=true", &*script);
    assert_eq!(reasons(&site.answer(&accepting)), ["pending-command"]);

    site.ok(&post("/v1/effects/resume", json!({})));
    site.wait_for("/v1/aggregates/tally/a", "/state/total", json!(1));
    site.wait_for("/v1/effects?state=pending", "/effects", json!([]));
    let line = "add `tally.aggregates.tally.commands.Add` to `imports`";
    assert_in_use(&site, &put("script", &*script), line);
    site.ok(&accepting);
}

#[test]
fn a_reply_takes_any_code_that_an_owner_may_add() {
    let listed = "t.commands.Listed = {...t.commands.Reply, schema: {...note, properties: {...note.properties, code: {enum: ['refused']}}}};";
    let script = patched(
        &fixture("script"),
        &format!("{{ const t = m.aggregates.script; {listed} }}"),
    );
    let site = serving(&["tally"]);
    site.deploy("script", &site.importing(&script, "tally", &["Add"]));
    let replying = |command: &str| {
        let mut effect = send_add(json!({"amount": 1}));
        effect["rejected"] = json!({"command": command, "body": {"text": "no"}, "field": "code"});
        run(&effect)
    };
    site.ok(&replying("Reply"));
    let refused = site.answer(&replying("Listed"));
    assert_refused(&refused, 500, "module-failed", "must take any code");
}

#[test]
fn the_import_of_a_private_event_does_not_keep_its_owner_from_retiring_it() {
    const READER: &str = "export default {api: 3, views: {seen: {key: 'id', columns: {id: 'text'}, on: {tally: {Added() {}}}}}};";
    let owner = |edit: &str| {
        let both = "t.events.Counted = t.events.Added; delete m.views; delete m.publications;
            m.exports = {aggregates: {tally: {events: ['Counted']}}};";
        tally("tally", &format!("{both} {edit}"))
    };
    let site = serving(&[]);
    site.deploy("tally", &owner(""));
    let made_up = json!({
        "module": "tally", "kind": "event", "subject": "tally", "member": "Added",
        "forms": [{"version": 1, "schema": {}}], "isOptional": true,
    });
    site.deploy("reader", &importing(READER, &[made_up]));
    let retired = "t.events.Added = {schema: t.events.Counted.schema, replace: (data) => [{type: 'Counted', data}]};
        t.commands.Add.decide = (_state, data) => [{type: 'Counted', data}];";
    site.ok(&put("tally", owner(retired)));
}

#[test]
fn an_arriving_owner_must_take_the_effects_that_wait_for_it() {
    let (site, script) = (serving(&[]), fixture("script"));
    let bounded = "t.commands.Add.schema.properties.amount = {type: 'integer', maximum: 9};";
    let (wide, narrow) = (fixture("tally"), tally("tally", bounded));
    let importer = |owner: &str| importing(&script, &parts(&printed(&site, &[], owner), &["Add"]));
    site.deploy("script", &importer(&wide));
    site.ok(&run(&send_add(json!({"amount": 10}))));
    site.deploy("script", &importer(&narrow));
    let refused = site.answer(&put("tally", &*narrow));
    assert_eq!(reasons(&refused), ["pending-command"]);

    site.deploy("tally", &wide);
    site.wait_for("/v1/aggregates/tally/a", "/state/total", json!(10));
}
