//! A module reaches only what it imports and others export. Here `tally` is the owner, and `script` the importer.

mod changes;
mod forged;
mod permissions;

use std::fs;

use harness::backup::Ran;
use harness::contracts::{importing, parts};
use harness::http::Request;
use harness::wait;
use serde_json::{Value, json};

use super::{
    Modules as _, SOON, assert_refused, command, each, fixture, patched, post, put, reasons,
    scripts, serving, subscribe, tally,
};
use crate::cases::Fixture;

/// Gives a tally one export of each kind.
const EVERY_KIND: &str = "t.erase = () => [];
    view.keepsErased = true;
    m.claims = ['marks'];
    m.transactions = {Pay: {schema: object({}), participants: () => [{type: 'tally', id: 'a'}], decide: () => []}};
    m.calls = {mail: {endpoint: 'post', schema: object({}), request: () => ({}), response: () => ({output: null})}};";
const ALL_SUBJECTS: [&str; 5] = ["tally", "tally_totals", "Pay", "mail", "marks"];

fn send_add(body: Value) -> Value {
    json!({"send": "tally", "id": "a", "command": "Add", "body": body})
}

fn run(effect: &Value) -> Request {
    command("script/a", "Run", json!({"effects": [effect]}))
}

/// What `phalanx modules contract` prints if a file `tally.js` with this source follows the arguments.
fn printed(site: &Fixture, arguments: &[&str], source: &str) -> Value {
    let file = site.directory().join("tally.js");
    fs::write(&file, source).unwrap();
    let mut all = vec!["modules", "contract", "--json"];
    all.extend(arguments);
    all.push(file.to_str().unwrap());
    serde_json::from_str(&Ran::asking(site.node.address, &all).ok()).unwrap()
}

#[track_caller]
fn assert_in_use(site: &Fixture, request: &Request, words: &str) {
    let answer = site.answer(request);
    assert_refused(&answer, 409, "module-incompatible", words);
    assert!(
        reasons(&answer).iter().all(|it| it == "in-use"),
        "{}",
        answer.text()
    );
}

#[test]
fn an_effect_or_an_inbox_without_its_import_fails_with_the_line_to_add() {
    let site = serving(&[]);
    site.deploy("tally", &tally("tally", EVERY_KIND));
    site.deploy("script", &scripts());
    let add = send_add(json!({"amount": 1}));
    let uses = [
        (add.clone(), "`tally.aggregates.tally.commands.Add`"),
        (
            json!({"erase": "tally", "id": "b"}),
            "`tally.aggregates.tally.erase`",
        ),
        (json!({"transaction": "Pay"}), "`tally.transactions.Pay`"),
        (json!({"call": "mail"}), "`tally.calls.mail`"),
        (
            json!({"claim": "marks:eu", "value": "x"}),
            "the claim `marks` is not declared",
        ),
    ];
    for (effect, line) in &uses {
        assert_refused(&site.answer(&run(effect)), 500, "module-failed", line);
    }
    let webhook = post("/v1/inbox/relay", json!({"id": "1", "sends": [add]}));
    assert_refused(&site.answer(&webhook), 500, "module-failed", uses[0].1);

    site.deploy(
        "script",
        &site.importing(&scripts(), "tally", &ALL_SUBJECTS),
    );
    for (effect, _) in &uses {
        site.ok(&run(effect));
    }
    site.ok(&webhook);
    site.wait_for("/v1/aggregates/tally/a", "/state/total", json!(2));

    for (effect, words) in [
        (send_add(json!({"amount": "1"})), "its import at /amount"),
        (
            json!({"send": "account", "id": "a", "command": "CloseAccount"}),
            "`rust.aggregates.account.commands.CloseAccount`",
        ),
    ] {
        assert_refused(&site.answer(&run(&effect)), 500, "module-failed", words);
    }
    let shown = site.get("/v1/modules/script")["imports"].to_string();
    assert!(shown.contains("tally.calls.mail"), "{shown}");
}

#[test]
fn a_reader_needs_its_import_and_that_needs_its_export() {
    let site = serving(&["tally"]);
    let table = "key: 'id', columns: {id: 'text'}";
    let readers = [
        (
            format!("views: {{seen: {{{table}, on: {{tally: {{Added() {{}}}}}}}}}}"),
            "aggregates.tally.events.Added",
        ),
        (
            format!("views: {{seen: {{{table}, from: 'tally'}}}}"),
            "aggregates.tally.state",
        ),
        (
            "publications: {told: {onErased: {tally: () => null}}}".to_owned(),
            "aggregates.tally",
        ),
    ];
    let mut importers = Vec::new();
    for (reader, path) in readers {
        let source = format!("export default {{api: 3, {reader}}};");
        let line = format!("add `tally.{path}` to `imports`");
        assert_refused(
            &site.answer(&put("reader", &*source)),
            422,
            "module-invalid",
            &line,
        );
        importers.push(site.importing(&source, "tally", &["tally"]));
    }
    let linking = "m.views = {notes: {from: 'script', columns: {notes: 'json'}, links: {sum: {column: 'id', view: 'tally_totals'}}}};";
    let refused = site.answer(&put("script", patched(&fixture("script"), linking)));
    assert_refused(
        &refused,
        422,
        "module-invalid",
        "`tally.views.tally_totals`",
    );

    site.deploy("tally", &tally("tally", "delete m.exports;"));
    assert_eq!(site.get("/v1/modules/tally/contract")["exports"], json!([]));
    let private = site.answer(&put("script", patched(&fixture("script"), linking)));
    assert_refused(&private, 422, "module-invalid", "`tally` must export it");
    for source in importers {
        assert_in_use(
            &site,
            &put("reader", source),
            "which `tally` does not export",
        );
    }
}

#[test]
fn a_state_gives_only_its_exported_fields_and_is_null_without_an_import() {
    const SHOW: &str = "export default {api: 3, transactions: {Show: {
        rejections: {shown: {}},
        participants: () => [{type: 'tally', id: 'a'}],
        decide: ([seen]) => ({rejection: 'shown', seen: [seen]}),
    }}};";
    const READERS: &str =
        "m.views = {mirror: {from: 'tally', columns: {seen: 'json'}, row: (seen) => ({seen})}};
        const Added = (_data, _meta, data) => ({type: 'seen', data});
        m.publications = {told: {withState: true, events: {seen: {}}, on: {tally: {Added}}}};";
    let owner = "t.initial.secret = 'hidden';
        t.events.Added.evolve = (it, data) => ({...it, total: it.total + data.amount});
        m.exports = {aggregates: {tally: {commands: ['Add'], events: ['Added'], state: ['total']}}};";
    let site = serving(&[]);
    site.deploy("tally", &tally("tally", owner));
    site.add("tally/a", 5);
    let contract = site.get("/v1/modules/tally/contract").to_string();
    assert!(!contract.contains("secret"), "{contract}");

    let show = || site.answer(&post("/v1/transactions/Show", json!({})));
    site.deploy("reader", SHOW);
    assert_refused(&show(), 500, "module-failed", "nothing of `tally`");
    site.deploy("reader", &site.importing(SHOW, "tally", &["Add"]));
    assert_eq!(show().json()["seen"], json!([null]));

    let reader = patched(SHOW, READERS);
    site.deploy("reader", &site.importing(&reader, "tally", &["tally"]));
    let exported = json!({"total": 5});
    assert_eq!(show().json()["seen"], json!([exported]));
    site.ok(&subscribe("worker", "told"));
    assert_eq!(site.pull("worker", 1)[0]["data"], exported);
    site.wait_for("/v1/views/mirror/a", "/seen", exported);

    let state =
        json!({"module": "tally", "kind": "state", "subject": "tally", "forms": [{"schema": {}}]});
    let whole = importing(SHOW, &[state]);
    assert_in_use(&site, &put("reader", whole), "all of the state");
}

#[test]
fn an_importer_runs_without_its_owner_whose_names_are_reserved() {
    let site = serving(&[]);
    let wait_unmet = |wanted: bool| {
        wait::until("the doctor has noticed", SOON, || {
            let codes = each(&site.get("/v1/doctor")["findings"], "code");
            (codes.to_string().contains("import-unmet") == wanted).then_some(())
        });
    };
    let contract = printed(&site, &[], &fixture("tally"));
    let mirror = "m.views = {mirror: {from: 'tally', columns: {total: 'integer'}}};";
    let script = patched(&fixture("script"), mirror);
    site.deploy("script", &importing(&script, &parts(&contract, &["tally"])));
    site.ok(&run(&send_add(json!({"amount": 3}))));
    site.wait_for("/v1/views/mirror", "/rows", json!([]));
    wait_unmet(true);
    let refused = site.answer(&put("other", fixture("tally")));
    assert_refused(&refused, 409, "module-incompatible", "reserved for `tally`");
    let private = tally("tally", "delete m.exports;");
    assert_in_use(&site, &put("tally", private), "does not export");

    site.deploy("tally", &fixture("tally"));
    assert_eq!(site.get("/v1/modules/tally/contract"), contract);
    site.wait_for("/v1/views/mirror/a", "/total", json!(3));
    wait_unmet(false);
}

#[test]
fn no_new_module_takes_the_name_of_the_program() {
    let refused = serving(&[]).answer(&put("rust", fixture("tally")));
    assert_refused(&refused, 422, "module-invalid", "`rust` is reserved");
}

#[test]
fn a_build_that_lacks_an_imported_export_says_why_it_does_not_start() {
    let mut site = Fixture::with(|setup| setup.set("MODULES__SAMPLES", false));
    let gone = json!({"module": "rust", "kind": "command", "subject": "account", "member": "Gone", "forms": [{"schema": {}}]});
    site.deploy("script", &importing(&fixture("script"), &[gone]));
    site.node.stop();
    let mut node = site.setup.clone().set("MODULES__SAMPLES", true).spawn();
    assert!(!node.wait_end(SOON).expect("it ends").success());
    let log = node.log();
    for words in ["the command `Gone`", "start the previous build"] {
        assert!(log.contains(words), "{log}");
    }
}
