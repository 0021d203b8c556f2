//! The routes below `/v1/modules`, and the modules that do not load.

use harness::http::Request;
use serde_json::json;

use super::{
    Modules as _, activate, command, each, example, patched, post, put, tally, text, two_shards,
};
use crate::cases::{self, Fixture, assert_problem, case, problem_fault};

fn sha256(source: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, source.as_bytes());
    digest.as_ref().iter().map(|b| format!("{b:02x}")).collect()
}

#[test]
fn a_node_without_types_gets_a_module_a_second_version_and_a_rollback() {
    let mut site = Fixture::with(|setup| two_shards(setup).set("MODULES__SAMPLES", false));
    let first = example("seats");
    let second = first.replace("the seat is already held", "besetzt, désolé");
    let hold = command("seat/1", "Hold", json!({"guest": "ada"}));
    assert_eq!(site.get("/v1/types")["types"], json!([]));

    let tried = site.answer(&put("seats?dry_run=true", &*first));
    assert_eq!(tried.status, 200, "{}", tried.text());
    assert_eq!(site.get("/v1/modules")["modules"], json!([]));
    assert_problem(&site.answer(&hold), 404, "unknown-aggregate-type");

    let created = site.answer(&put("seats", &*first));
    assert_eq!(created.status, 201, "{}", created.text());
    let reply = created.json();
    assert_eq!(
        json!([
            reply["name"],
            reply["version"],
            reply["sha256"],
            reply["sampled"]
        ]),
        json!(["seats", 1, sha256(&first), 0])
    );
    assert!(reply["load_ms"].is_number(), "{reply}");
    assert!(reply["heap_bytes"].as_u64() > Some(0), "{reply}");
    assert_eq!(site.answer(&hold).status, 201);

    // The request, the reply's status and version, and the active version afterwards.
    let steps = [
        (put("seats", &*first), 200, 1, 1),
        (put("seats?dry_run=true", &*second), 200, 2, 1),
        (put("seats", &*second), 201, 2, 2),
        (activate("seats", 1), 200, 1, 1),
        (activate("seats", 1), 200, 1, 1),
        (put("seats", &*second), 200, 2, 2),
        (put("seats", &*first), 200, 1, 1),
    ];
    let details = ["", "the seat is already held", "besetzt, désolé"];
    for (step, (request, status, version, active)) in steps.into_iter().enumerate() {
        let answer = site.answer(&request);
        assert_eq!(answer.status, status, "step {step}: {}", answer.text());
        assert_eq!(answer.json()["version"], version, "step {step}");
        assert_eq!(
            site.get("/v1/modules/seats")["version"],
            active,
            "step {step}"
        );
        assert_eq!(
            site.answer(&hold).json()["detail"],
            details[active],
            "step {step}"
        );
    }

    site.kill_and_restart();
    assert_eq!(site.send_once(&hold).json()["detail"], details[1]);
    super::deployments::finished_check(&site, "seats");
    let shown = site.get("/v1/modules/seats");
    assert_eq!(
        json!([
            shown["name"],
            shown["version"],
            shown["sha256"],
            shown["versions"]
        ]),
        json!(["seats", 1, sha256(&first), [1, 2]])
    );
    let listed = site.get("/v1/modules");
    assert_eq!(each(&listed["modules"], "name"), json!(["seats"]));
    assert_eq!(each(&listed["modules"], "version"), json!([1]));
    for (version, source) in [(1, &first), (2, &second)] {
        let stored = site.answer(&Request::get(&format!(
            "/v1/modules/seats/versions/{version}"
        )));
        assert_eq!(stored.text(), *source);
        assert!(
            stored
                .header("Content-Type")
                .unwrap()
                .starts_with("text/javascript")
        );
    }

    let get = |path: &str| Request::get(&format!("/v1/modules/{path}"));
    let as_json = put("seats", &*first)
        .without("Content-Type")
        .header("Content-Type", "application/json");
    let activation = |body| post("/v1/modules/seats/activate", body);
    cases::run(
        &site.node,
        &[
            case("another module", get("other"), 404, "unknown-module"),
            case("its source", get("other/versions/1"), 404, "unknown-module"),
            case(
                "its activation",
                activate("other", 1),
                404,
                "unknown-module",
            ),
            case(
                "a later source",
                get("seats/versions/3"),
                404,
                "unknown-module",
            ),
            case("source 0", get("seats/versions/0"), 404, "unknown-module"),
            case(
                "a later version",
                activate("seats", 3),
                404,
                "unknown-module",
            ),
            case("no version", activation(json!({})), 400, "malformed-body"),
            case(
                "a version in words",
                activation(json!({"version": "two"})),
                400,
                "malformed-body",
            ),
            case("upper case", put("Seats", &*first), 422, "module-invalid"),
            case(
                "a reserved name",
                put("_modules", &*first),
                422,
                "module-invalid",
            ),
            case(
                "a long name",
                put(&"s".repeat(65), &*first),
                422,
                "module-invalid",
            ),
            case(
                "a misspelt dry run",
                put("seats?dryrun=true", &*second),
                400,
                "invalid-query",
            ),
            case("another media type", as_json, 415, "*"),
            case(
                "a deletion",
                Request::new("DELETE", "/v1/modules/seats"),
                405,
                "*",
            ),
            case(
                "the hidden type",
                Request::get("/v1/aggregates/_modules"),
                404,
                "*",
            ),
        ],
    );
    assert_eq!(site.get("/v1/modules/seats"), shown);
}

#[test]
fn a_module_that_does_not_load_or_has_the_wrong_form_is_refused_with_the_cause() {
    let site = Fixture::with(|setup| two_shards(setup).set("MODULES__CPU_LIMIT_MS", 50));
    // The source map points line 1 at line 7 of `rules.ts`.
    let map = r#"{"version":3,"sources":["rules.ts"],"names":[],"mappings":"AAMA"}"#;
    let map = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, map);
    let mapped = format!(
        "throw new Error('early');\n//# sourceMappingURL=data:application/json;base64,{map}\n"
    );
    let whole = [
        ("", "export default"),
        ("\n\nconst = 1;", "bad.js:3"),
        ("\nthrow new Error('early');", "bad.js:2: Error: early"),
        (&mapped, "rules.ts:7"),
        ("import {z} from 'zod'; export default {api: 3};", "import"),
        ("for (;;);", "cpu_limit_ms"),
        ("new Uint8Array(2 ** 30);", "heap_bytes"),
        (
            "await new Promise(() => {}); export default {api: 3};",
            "promise",
        ),
        ("export default {api: 4};", "api: 3"),
    ];
    let changes = [
        ("m.reactors = {};", "`reactors`"),
        ("t.comands = {};", "`comands`"),
        ("m.aggregates.Upper = t;", "`Upper`"),
        ("delete t.commands.Add.decide;", "commands.Add.decide"),
        ("t.commands.Add.decide = async () => [];", "async"),
        ("delete t.events.Added.evolve;", "events.Added.evolve"),
        (
            "t.events.Added.version = 3; t.events.Added.upcast = {1: it => it};",
            "upcast[2]",
        ),
        ("t.initial = {seen: new Map()};", "Map"),
        ("t.commands.Add.schema = {type: 'array'};", "object"),
        (
            "t.commands.Add.schema.properties.amount = {type: 'whole'};",
            "Add",
        ),
        (
            "t.commands.Add.schema.properties.amount = {$ref: 'other.json'};",
            "local references",
        ),
        ("view.key = 'missing';", "missing"),
        ("view.indexes = [['missing']];", "missing"),
        ("view.columns.limit = 'text';", "limit"),
        ("view.columns.total = 'decimal';", "columns.total"),
        ("view.columns.id = 'json';", "id"),
        ("view.on.tally.Addded = () => {};", "Addded"),
        ("feed.on.tally.Addded = () => null;", "Addded"),
    ];
    let whole = whole.map(|(source, words)| (source, source.to_owned(), words));
    let changed = changes.map(|(change, words)| (change, tally("bad", change), words));
    let mut failures = Vec::new();
    for (what, source, words) in whole.into_iter().chain(changed) {
        let answer = site.answer(&put("bad", source));
        let is_refused = answer.status == 422 && problem_fault(&answer, "module-invalid").is_none();
        if !is_refused || !text(&answer.json()["detail"]).contains(words) {
            failures.push(format!(
                "{what:?} lacks {words:?}: {} {}",
                answer.status,
                answer.text()
            ));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_problem(
        &site.answer(&put("bad", *b"// \xff")),
        422,
        "module-invalid",
    );
    assert_problem(
        &site.answer(&put("bad?dry_run=true", "const")),
        422,
        "module-invalid",
    );
    assert_eq!(site.get("/v1/modules")["modules"], json!([]));
    assert_eq!(site.deploy("bad", &tally("bad", ""))["version"], 1);
}

#[test]
fn a_source_may_have_four_mebibytes() {
    const LIMIT: usize = 4 << 20;
    let mut site = Fixture::with(two_shards);
    let source = patched(&example("seats"), "") + "//";
    let padded = |bytes: usize| source.clone() + &"x".repeat(bytes - source.len());
    assert_problem(&site.answer(&put("seats", padded(LIMIT + 1))), 413, "*");
    site.deploy("seats", &padded(LIMIT));

    // The limit concerns new sources only.
    site.setup = site.setup.clone().set("MODULES__MAX_SOURCE_BYTES", 65_536);
    site.kill_and_restart();
    site.run("seat/1", "Hold", json!({"guest": "ada"}));
    let stored = site.answer(&Request::get("/v1/modules/seats/versions/1"));
    assert!(stored.text() == padded(LIMIT), "another source");
    assert_problem(&site.answer(&put("seats", padded(65_537))), 413, "*");
    assert_eq!(site.deploy("seats", &padded(65_536))["version"], 2);
}
