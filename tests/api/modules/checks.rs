//! The checks of a command where they meet retries, stored bodies, other modules and versions of the first runtime.
//! `modules/sdk/test/parity/strictness.ts` plants each kind of slip in new source.

use std::fs;

use harness::http::Request;
use harness::node::NodeSetup;
use serde_json::{Value, json};

use super::runtimes::stored;
use super::{Modules as _, assert_refused, command, patched, post, put, serving};
use crate::cases::Fixture;

/// `note` stores the body of `Write`. `relay` runs the effects in the body of `Run`, and its inbox and its transaction
/// pass on the commands in theirs.
const NOTES: &str = "const schema = {type: 'object', properties: {title: {type: 'string'}, size: {type: 'integer'}}};
const note = {
    state: {properties: {title: {type: 'string'}, size: {type: 'integer', minimum: 0}}},
    initial: {},
    justifications: {operator: 1000},
    commands: {Write: {schema, decide: (state, data) => [{type: 'Written', data}]}},
    events: {Written: {schema: {}, evolve: (state, data) => ({...state, ...data})}},
};
const Both = {
    schema,
    participants: (body) => [{type: 'note', id: body.title}],
    decide: (states, body) => [{send: 'note', id: body.title, command: 'Write', body}],
};
export default {api: 3, aggregates: {note}, transactions: {Both}, exports: 'all'};";

const RELAY: &str = "const relay = {
    justifications: {operator: 1000},
    commands: {
        Run: {schema: {}, decide: (state, data) => [{type: 'Ran', data}]},
        End: {decide: () => [{type: 'Ended'}]},
    },
    events: {
        Ran: {schema: {}, evolve: (state) => state, effects: (state, data) => data.effects},
        Ended: {evolve: () => ({isEnded: true})},
    },
};
const Pass = {schema: {}, participants: (sent) => [{type: 'note', id: sent.id}], decide: (states, sent) => [sent]};
const relayed = {id: (sent) => sent.body.title, map: (sent) => [{...sent, retryable: []}]};
const properties = {title: {type: 'string'}, size: {type: 'integer'}};
const part = {module: 'notes', forms: [{schema: {type: 'object', properties, additionalProperties: false}}]};
const imports = [{...part, kind: 'command', subject: 'note', member: 'Write'}, {...part, kind: 'transaction', subject: 'Both'}];
export default {api: 3, aggregates: {relay}, transactions: {Pass}, inboxes: {relayed}, claims: ['names'], imports};";

fn misspelt(title: &str) -> Value {
    json!({"title": title, "szie": 1})
}

fn effect(effect: Value) -> Request {
    command("relay/a", "Run", json!({"effects": [effect]}))
}

/// Each way in which `relay` sends a [`misspelt`] body to a note, by the note's id.
fn relayed() -> [(&'static str, Request); 5] {
    let send = |id| json!({"send": "note", "id": id, "command": "Write", "body": misspelt(id)});
    let transact = |id| json!({"transaction": "Both", "body": misspelt(id)});
    [
        ("a", effect(send("a"))),
        ("b", effect(transact("b"))),
        ("c", post("/v1/inbox/relayed", send("c"))),
        ("d", post("/v1/inbox/relayed", transact("d"))),
        ("e", post("/v1/transactions/Pass", send("e"))),
    ]
}

fn stored_relay() -> Fixture {
    stored("relay", RELAY, &[("relay/first", "Ran", json!({}))])
}

#[test]
fn an_undeclared_field_is_refused_on_each_route_of_a_client() {
    let site = serving(&[]);
    site.deploy("notes", NOTES);
    for request in [
        command("note/a", "Write", misspelt("a")),
        command("note/a", "Write?at=2100-01-01T00:00:00Z", misspelt("a")),
        super::transaction(&[super::item("note/a", "Write", misspelt("a"))]),
        post("/v1/transactions/Both", misspelt("a")),
    ] {
        assert_refused(&site.answer(&request), 400, "malformed-body", "/szie");
    }
}

#[test]
fn a_retry_gets_its_reply_and_a_stored_body_is_trimmed_after_a_field_is_dropped() {
    let site = serving(&[]);
    site.deploy(
        "notes",
        &patched(
            NOTES,
            "schema.properties.szie = {}; note.state.properties.szie = {};",
        ),
    );
    site.deploy("relay", &patched(RELAY, "properties.szie = {};"));
    let requests = [
        command("note/a", "Write", misspelt("a")),
        post("/v1/transactions/Both", misspelt("b")),
    ]
    .map(|it| it.header("Idempotency-Key", "once"));
    let replies = requests.each_ref().map(|it| site.ok(it));
    site.ok(&post("/v1/effects/pause", json!({})));
    site.ok(&effect(
        json!({"send": "note", "id": "c", "command": "Write", "body": misspelt("c")}),
    ));

    site.deploy("relay", RELAY);
    site.deploy("notes?accept_loss=true", NOTES);
    for (request, reply) in requests.iter().zip(replies) {
        assert_eq!(site.ok(request)["position"], reply["position"]);
    }
    site.ok(&post("/v1/effects/resume", json!({})));
    site.wait_for("/v1/aggregates/note/c", "/state", json!({"title": "c"}));
}

#[test]
fn a_function_that_reads_an_undeclared_field_fails_its_command() {
    let site = serving(&[]);
    // The first `data.totl` belongs to another `data`, and the second is reached only above 9.
    let evolve = "t.events.Added.evolve = (state, data) => data.amount > 9
        ? {total: data.totl ?? 0}
        : [{totl: data.amount}].map((data) => ({total: state.total + data.totl}))[0];";
    site.deploy("tally", &super::tally("tally", evolve));
    site.add("tally/a", 5);
    let large = command("tally/a", "Add", json!({"amount": 10}));
    assert_refused(
        &site.answer(&large),
        500,
        "module-failed",
        "it reads `totl`",
    );
}

#[test]
fn a_body_for_another_module_fails_when_it_is_made() {
    let site = serving(&[]);
    site.deploy("notes", NOTES);
    site.deploy("relay", RELAY);
    for (id, request) in relayed() {
        let answer = site.answer(&request);
        assert_eq!(answer.status, 500, "{id}: {}", answer.text());
        assert!(answer.text().contains("szie"), "{id}: {}", answer.text());
    }
}

#[test]
fn a_version_of_the_first_runtime_keeps_what_may_be_correct() {
    let site = stored_relay();
    site.deploy("notes", NOTES);
    for (id, request) in relayed() {
        site.ok(&request);
        let target = format!("/v1/aggregates/note/{id}");
        site.wait_for(&target, "/state", json!({"title": id}));
    }
    let without_effects = command("relay/a", "Run", json!({}));
    let public_reply =
        effect(json!({"claim": "names", "value": "ada", "done": {"command": "End"}}));
    site.ok(&without_effects);
    site.ok(&public_reply);
    site.wait_for("/v1/aggregates/relay/a", "/state/isEnded", json!(true));

    site.ok(&put("relay", patched(RELAY, "")));
    for (request, words) in [
        (without_effects, "returned undefined"),
        (public_reply, "`internal: true`"),
    ] {
        assert_refused(&site.answer(&request), 500, "module-failed", words);
    }
}

#[test]
fn a_version_of_the_first_runtime_stores_no_wrong_data() {
    let site = stored(
        "notes",
        NOTES,
        &[("note/old", "Written", json!({"size": -50}))],
    );
    let write = |note, size: i64| command(note, "Write", json!({"size": size}));
    assert_refused(
        &site.answer(&write("note/new", -50)),
        500,
        "module-failed",
        "at /size",
    );
    site.ok(&write("note/old", -40));
    let answer = site.answer(&command("note/new", "Write", misspelt("a")));
    assert_refused(&answer, 400, "malformed-body", "/szie");

    let older = "m.api = 2; note.erase = () => [];
        const validate = (value) => (typeof value === 'number' ? {value} : {issues: [{message: 'no number'}]});
        note.commands.Write.schema = {size: {'~standard': {validate}}};
        note.events.Written.effects = (state, data, {now}) => [{eraseAt: now / 1000 + data.size}];";
    let site = stored(
        "notes",
        &patched(NOTES, older),
        &[("note/old", "Written", json!({}))],
    );
    let answer = site.answer(&command("note/a", "Write", json!({"size": "lots"})));
    assert_refused(&answer, 400, "malformed-body", "no number");
    assert_refused(
        &site.answer(&write("note/a", 60)),
        500,
        "module-failed",
        "in 1970",
    );
}

#[test]
fn the_first_runtime_keeps_its_decoder_and_its_clone() {
    let shows = "delete note.state; note.events.Written.evolve = () => ({
        length: new TextDecoder().decode(Uint8Array.of(0xef, 0xbb, 0xbf, 0x61)).length,
        isBytes: structuredClone(Uint8Array.of(1)) instanceof Uint8Array,
    });";
    let site = stored(
        "notes",
        &patched(NOTES, shows),
        &[("note/a", "Written", json!({}))],
    );
    assert_eq!(site.state("note/a"), json!({"length": 2, "isBytes": false}));
    site.deploy("notes?refold=true", &patched(NOTES, &format!("{shows};")));
    assert_eq!(site.state("note/a"), json!({"length": 1, "isBytes": true}));
}

#[test]
fn an_import_refuses_a_field_that_a_standard_schema_would_drop() {
    let drops = "const describe = () => schema;
        const validate = ({title}) => ({value: {title}});
        note.events.Written.schema = {'~standard': {validate, jsonSchema: {input: describe, output: describe}}};";
    let directory = harness::temp_dir();
    let [module, file] = ["notes.js", "events"].map(|it| directory.path().join(it));
    let event = json!({"specversion": "1.0", "source": "/note/a", "type": "Written", "data": misspelt("a")});
    fs::write(&module, patched(NOTES, drops)).unwrap();
    fs::write(&file, format!("{event}\n")).unwrap();
    let setup = NodeSetup::new(directory.path());
    let mut import = setup.subcommand(&["import"]);
    let output = import
        .arg(file)
        .arg("--module")
        .arg(module)
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && errors.contains("/szie"),
        "{errors}"
    );
}
