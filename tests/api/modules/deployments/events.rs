//! Stored events keep their meaning and their fields.

use harness::backup::Ran;
use harness::temp_dir;
use serde_json::json;

use super::{assert_refused, wait_for_total, without_sample};
use crate::modules::{Modules as _, activate, activate_with_loss, each, put, serving, tally};

/// JavaScript that renames the event `from` to `to`.
fn rename(from: &str, to: &str, replacement: &str) -> String {
    format!(
        "t.events.{to} = {{schema: t.events.{from}.schema, evolve: t.events.{from}.evolve}};
        delete t.events.{from}.evolve;
        t.events.{from}.replace = (data, meta) => [{{type: '{to}', {replacement}}}];
        t.commands.Add.decide = (_, data) => [{{type: '{to}', data}}];
        view.on.tally = {{{to}: view.on.tally.{from}}};
        delete m.publications;"
    )
}

#[test]
fn a_replacement_is_upcast_from_the_version_that_it_was_written_for() {
    let mut site = serving(&[]);
    let raise = "t.stateVersion = 2; Object.assign(t.events.Charged, {version: 2, upcast: {1: it => ({amount: it.amount * 100})}});";
    // What `replace` returns before and after its event gets version 2, when `factor` goes from 1 to 100.
    let by_helper = "data: {amount: data.amount * factor}";
    let table = [
        ("unchanged", "data", "data"),
        ("updated", "data", "data: {amount: data.amount * 100}"),
        ("helper", by_helper, by_helper),
        ("says_old", "data", "version: 1, data: {...data}"),
        (
            "says_new",
            "data",
            "version: 2, data: {amount: data.amount * 100}",
        ),
    ];
    for (name, before, after) in table {
        let id = format!("{name}/a");
        site.deploy(name, &tally(name, ""));
        site.add(&id, 5);
        site.deploy(
            name,
            &tally(
                name,
                &(rename("Added", "Charged", before) + "const factor = 1;"),
            ),
        );
        site.add(&id, 5);
        let mut statements = rename("Added", "Charged", after) + "const factor = 100;";
        for more in [raise, "/* again */", &rename("Charged", "Billed", "data")] {
            statements += more;
            site.deploy(name, &tally(name, &statements));
            assert_eq!(site.state(&id)["total"], 1000, "{name}: {more}");
            wait_for_total(&site, &format!("{name}_totals/a"), 1000);
        }
    }
    site.kill_and_restart();
    for (name, ..) in table {
        let history = site.history(&format!("{name}/a"));
        assert_eq!(each(&history, "type"), json!(["Billed", "Billed"]));
        assert_eq!(
            each(&each(&history, "data"), "amount"),
            json!([500, 500]),
            "{name}"
        );
    }
}

#[test]
fn upcasters_and_replace_get_the_meta_of_views() {
    let site = serving(&[]);
    let open = "t.events.Added.schema = {type: 'object'};
        view.columns = {id: 'text', meta: 'json'};
        view.on.tally.Added = (_, meta, rows) => rows.put({id: meta.id, meta});";
    site.deploy("tally", &tally("tally", open));
    site.add("tally/a", 1);
    let add = crate::modules::command("tally/a", "Add", json!({"amount": 1}));
    let reply = site.ok(&add.header("Phalanx-Occurred-At", "2001-01-01T00:00:00Z"));
    let meta = site.row("tally_totals/a", &reply)["meta"].take();
    let edit = format!(
        "{open} t.stateVersion = 2;
        Object.assign(t.events.Added, {{version: 2, upcast: {{1: (_, upcast) => ({{upcast}})}}, evolve: (_, data) => data}});
        {}",
        rename("Added", "Seen", "data: {...data, replace: meta}")
    );
    site.deploy("tally", &tally("tally", &edit));
    let expected = json!({"upcast": meta, "replace": meta});
    assert_eq!(site.state("tally/a"), expected);
    assert_eq!(site.history("tally/a")[1]["data"], expected);
}

/// A tally whose `Added` has extra optional `fields`, given as JavaScript.
fn with_fields(name: &str, fields: &str) -> String {
    let statements = format!(
        "const optional = properties => ({{...object(properties), required: []}});
        const kind = (name, more) => ({{...object({{kind: {{type: 'string', const: name}}, ...more}}), required: ['kind']}});
        t.commands.Add.schema = {{type: 'object'}};
        Object.assign(t.events.Added.schema.properties, {{{fields}}});"
    );
    tally(name, &statements)
}

#[test]
fn renaming_a_field_that_a_stored_event_has_needs_accept_loss() {
    let (site, directory) = (without_sample(), temp_dir());
    let table = [
        ("top", "tip: integer", json!({"tip": 1})),
        (
            "nested",
            "x: optional({tip: integer})",
            json!({"x": {"tip": 1}}),
        ),
        (
            "list",
            "x: {type: 'array', items: optional({tip: integer})}",
            json!({"x": [{}, {"tip": 1}]}),
        ),
        (
            "record",
            "x: {type: 'object', additionalProperties: optional({tip: integer})}",
            json!({"x": {"k": {"tip": 1}}}),
        ),
        (
            "nullable",
            "x: {anyOf: [optional({tip: integer}), {type: 'null'}]}",
            json!({"x": {"tip": 1}}),
        ),
        (
            "tagged",
            "x: {oneOf: [kind('a', {tip: integer}), kind('b', {tip: integer})]}",
            json!({"x": {"kind": "a", "tip": 1}}),
        ),
    ];
    for (name, fields, mut data) in table {
        let id = format!("{name}/a");
        let renamed = with_fields(name, &fields.replacen("tip", "bonus", 1));
        site.deploy(name, &with_fields(name, fields));
        site.add(&id, 1);
        site.deploy(&format!("{name}?dry_run=true"), &renamed);

        data["amount"] = json!(1);
        site.run(&id, "Add", data.clone());
        assert_refused(
            &site,
            &put(name, &*renamed),
            "schema-changed",
            "--accept-loss",
        );
        let file = directory.path().join(format!("{name}.js"));
        std::fs::write(&file, &renamed).unwrap();
        Ran::asking(
            site.node.address,
            &["deploy", file.to_str().unwrap(), "--accept-loss"],
        )
        .ok();
        // Later deployments do not need `--accept-loss` again, but a rollback loses the new field.
        site.deploy(name, &format!("{renamed}// again"));
        let with_bonus = data.to_string().replace("tip", "bonus");
        site.run(&id, "Add", with_bonus.parse().unwrap());
        assert_refused(&site, &activate(name, 1), "schema-changed", "bonus");
        site.ok(&activate_with_loss(name, 1));
        assert_eq!(site.history(&id)[1]["data"], data);
    }
}

#[test]
fn a_new_member_of_a_union_needs_no_version() {
    let site = serving(&[]);
    for (name, keyword) in [("one", "oneOf"), ("some", "anyOf")] {
        let mut members = "kind('a', {tip: integer}), kind('b')".to_owned();
        for x in [json!({"kind": "a", "tip": 1}), json!({"iban": 1})] {
            site.deploy(
                name,
                &with_fields(name, &format!("x: {{{keyword}: [{members}]}}")),
            );
            site.run(&format!("{name}/a"), "Add", json!({"amount": 1, "x": x}));
            members.insert_str(0, "object({iban: integer}), ");
        }
    }
}

#[test]
fn an_event_may_gain_a_required_field_until_it_is_stored_without_it() {
    let site = serving(&[]);
    let module = |required: &str| {
        format!(
            "const schema = {{type: 'object', properties: {{a: {{type: 'integer'}}, b: {{type: 'integer'}}}}, required: [{required}]}};
            export default {{api: 3, aggregates: {{note: {{
                initial: {{}},
                commands: {{Write: {{decide: () => [{{type: 'Written', data: {{a: 1}}}}]}}}},
                events: {{Written: {{schema, evolve: (state) => state}}}},
            }}}}}};"
        )
    };
    site.deploy("notes", &module(""));
    site.deploy("notes", &module("'a'"));
    site.run("note/n", "Write", json!({}));
    let stricter = put("notes", &*module("'a', 'b'"));
    assert_refused(&site, &stricter, "schema-changed", "`/b` is now required");
}
