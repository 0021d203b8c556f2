//! `api: 3` on a node. `modules/sdk/test/third-api.test.ts` tests each rule in the runtime that the test kit shares,
//! and `cli/modules/libraries.rs` deploys its example with zod.

use harness::http::Request;
use harness::temp_dir;
use serde_json::{Value, json};

use super::access::by;
use super::bills::{bills, build_of, charge, in_store, on_both_stores, rows};
use super::runtimes::stored;
use super::{Modules as _, assert_refused, command, each, patched, put, serving, text};
use crate::cases::{Fixture, assert_problem};

const TASKS: &str = "const properties = {
    ownerName: {type: 'string', default: ''}, isDone: {type: 'boolean', default: false},
    hoursLeft: {type: 'number', default: 0}, tagList: {type: 'array', items: {type: 'string'}, default: []},
};
const task = {
    state: {properties},
    justifications: {operator: 1000},
    commands: {Set: {schema: {properties}, decide: (state, body) => [{type: 'Set', data: body}]}},
    events: {Set: {schema: {}, evolve: (state, data) => ({...state, ...data})}},
};
export default {api: 3, aggregates: {task}, views: {tasks: {from: 'task', indexes: [['ownerName']]}}};";

fn ids(page: &Value) -> Value {
    each(&page["rows"], "id")
}

#[test]
fn columns_keep_their_capitals_in_both_stores() {
    on_both_stores(|store| {
        let site = Fixture::with(|setup| in_store(setup, store).set("CLUSTER__SHARDS", 1));
        let found = "m.views.found = {from: 'task', columns: {tagList: 'list', ownerName: {type: 'text', searchable: true}}};";
        site.deploy("tasks", &patched(TASKS, found));
        let first = json!({"ownerName": "Ada", "hoursLeft": 1.5, "tagList": ["x"]});
        site.run("task/a", "Set", first);
        let reply = site.run("task/b", "Set", json!({"ownerName": "Bo", "isDone": true}));
        let row =
            json!({"id": "b", "ownerName": "Bo", "isDone": true, "hoursLeft": 0.0, "tagList": []});
        let mut stored = site.row("tasks/b", &reply);
        stored["hoursLeft"] = stored["hoursLeft"].as_f64().into();
        assert_eq!(stored, row);
        site.row("found/b", &reply);
        for (query, expected) in [
            ("tasks?isDone=true", json!(["b"])),
            ("tasks?hoursLeft[gte]=1", json!(["a"])),
            ("tasks?sort=-ownerName", json!(["b", "a"])),
            ("found?tagList[has]=x", json!(["a"])),
            ("found?ownerName[search]=ada", json!(["a"])),
        ] {
            let page = site.get(&format!("/v1/views/{query}"));
            assert_eq!(ids(&page), expected, "{query}");
        }
        let refused = site.answer(&Request::get("/v1/views/tasks?isdone=true"));
        assert_eq!(refused.status, 400, "{}", refused.text());
    });
}

#[test]
fn a_policy_filters_on_a_column_with_capitals() {
    let directory = temp_dir();
    let file = directory.path().join("policy.toml");
    let roles = [
        ("admin", r#""*""#),
        ("ada", r#""view:tasks?ownerName=Ada""#),
    ];
    let policy = roles.map(|(name, allow)| {
        let hash = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
        let hash = hash.as_ref().iter().map(|byte| format!("{byte:02x}"));
        let hash = hash.collect::<Vec<_>>().concat();
        format!("[roles.{name}]\nallow = [{allow}]\n[[tokens]]\nname = \"{name}\"\nsha256 = \"{hash}\"\nroles = [\"{name}\"]\n")
    });
    std::fs::write(&file, policy.concat()).unwrap();
    let site = Fixture::with(|setup| {
        (setup.set("CLUSTER__SHARDS", 1)).set("AUTH__POLICY_FILE", file.display())
    });
    site.ok(&by("admin", put("tasks", TASKS)));
    let [_, reply] = [("task/a", "Ada"), ("task/b", "Bo")].map(|(task, owner)| {
        let set = command(task, "Set", json!({"ownerName": owner}));
        site.ok(&by("admin", set))
    });
    let target = format!("/v1/views/tasks?after={}&wait=9s", text(&reply["position"]));
    let page = site.ok(&by("ada", Request::get(&target)));
    assert_eq!(ids(&page), json!(["a"]));
}

#[test]
fn an_empty_value_is_not_unique() {
    let site = serving(&[]);
    let unique = "task.unique = {owner: (state) => state.ownerName};";
    site.deploy("tasks", &patched(TASKS, unique));
    for task in ["task/a", "task/b"] {
        site.run(task, "Set", json!({"isDone": true}));
    }
    let set = |task| command(task, "Set", json!({"ownerName": "Ada"}));
    site.ok(&set("task/a"));
    assert!(site.answer(&set("task/b")).text().contains("value-taken"));
}

#[test]
fn mistakes_are_refused_together_and_a_stored_older_module_keeps_them() {
    let site = serving(&[]);
    let mistakes = "task.commands.Set.schema.requried = []; task.erase = undefined;
        task.state = {properties: {owner: {type: 'integer'}}}; task.initial = {owner: 0};
        m.views.tasks = {from: 'task', key: 'id', columns: {id: 'text', owner: 'text'}};";
    let refused = site.answer(&put("tasks", patched(TASKS, mistakes)));
    let older = patched(TASKS, &format!("{mistakes} m.api = 2;"));
    stored("tasks", &older, &[("task/a", "Set", json!({}))]).run("task/a", "Set", json!({}));
    for words in [
        "did you mean `required`",
        "erase is undefined",
        "owner is text",
    ] {
        assert_refused(&refused, 422, "module-invalid", words);
    }

    let many = "for (let n = 0; n < 40; n++) task.commands[`C${n}`] = {};";
    let refused = site.answer(&put("tasks", patched(TASKS, many)));
    assert_problem(&refused, 422, "module-invalid");
    assert!(refused.text().contains("C39.decide"), "{}", refused.text());
}

#[test]
fn raising_the_version_keeps_states_and_rows() {
    let charged = ("bill/a", "Charged", json!({"person": "ada", "amount": 1}));
    let site = stored("bills", &bills("m.api = 2;"), &[charged]);
    let reply = charge(&site, "b", "ada", 5);
    site.row("person_totals/ada", &reply);
    let seen = || {
        let view = "person_totals";
        (
            site.state("bill/b"),
            rows(&site, view),
            build_of(&site, view),
        )
    };
    let before = seen();
    let deployed = site.deploy("bills", &bills(""));
    assert_eq!(deployed["rebuilds"], json!([]));
    assert_eq!(seen(), before);
}

#[test]
fn the_plain_module_of_the_reference_runs() {
    let site = serving(&[]);
    site.deploy("notes", &super::documented("reference/modules.md", "js"));
    let reply = site.run("note/a", "Write?state=true", json!({"title": "Milk"}));
    assert_eq!(reply["state"], json!({"title": "Milk"}));
    let untitled = site.answer(&command("note/a", "Write", json!({})));
    assert_refused(&untitled, 400, "malformed-body", "title");
}
