//! What `deploy:NAME` gives. The caller `deployer` has `deploy:tally`, and `root` has everything.

use std::fs;

use harness::contracts::reading;
use harness::http::Request;
use harness::receiver::Receiver;
use harness::{temp_dir, wait};
use serde_json::json;
use tempfile::TempDir;

use crate::cases::{Fixture, assert_problem};
use crate::modules::access::{by, policy, policy_of};
use crate::modules::{
    Modules as _, SOON, assert_refused, command, each, fixture, post, put, tally, two_shards,
};

/// A node with these further sections in its policy and its settings.
fn secured(in_policy: &str, in_settings: &str) -> (TempDir, Fixture) {
    let directory = temp_dir();
    let file = directory.path().join("policy.toml");
    fs::write(&file, policy() + in_policy).unwrap();
    let site = Fixture::with(|setup| {
        let setup = two_shards(setup).set("AUTH__POLICY_FILE", file.display());
        setup.with_config(in_settings)
    });
    (directory, site)
}

fn calling(endpoint: &str) -> String {
    format!(
        "m.calls = {{mail: {{endpoint: '{endpoint}', request: () => ({{}}), response: () => ({{output: null}})}}}};"
    )
}

#[test]
fn a_section_belongs_to_the_modules_that_it_lists() {
    let provider = Receiver::absent();
    let address = provider.address;
    let (_policy, mut site) = secured(
        "[claims.ours]\nview = 'ours'\nprincipal = 'id'\nvalue = 'id'\nmodules = ['tally']
        [claims.open]\nview = 'open'\nprincipal = 'id'\nvalue = 'id'\n",
        &format!(
            "[inboxes.ours]\nmodules = ['tally']
            [inboxes.open]\nretryable = ['early']
            [sources.bank]\nkind = 'nats'\nservers = ['nats://{address}']\nstream = 'payments'\ninbox = 'fed'
            [endpoints.ours]\nurl = 'http://{address}'\nmodules = ['tally']
            [endpoints.theirs]\nurl = 'http://{address}'\nmodules = ['other']
            [endpoints.open]\nurl = 'http://{address}'\n"
        ),
    );
    let inbox = |name: &str| format!("m.inboxes = {{{name}: {{map: () => []}}}};");
    let view =
        |name: &str| format!("m.views.{name} = {{from: 'tally', columns: {{total: 'integer'}}}};");
    let trying = |caller: &str, statements: &str| {
        site.answer(&by(
            caller,
            put("tally?dry_run=true", tally("tally", statements)),
        ))
    };
    for statements in [calling("ours"), inbox("ours"), inbox("own"), view("ours")] {
        assert_eq!(trying("deployer", &statements).status, 200, "{statements}");
    }
    for (statements, section) in [
        (calling("open"), "[endpoints.open]"),
        (calling("absent"), "[endpoints.absent]"),
        (inbox("open"), "[inboxes.open]"),
        (inbox("fed"), "[sources.bank]"),
        (view("open"), "[claims.open]"),
    ] {
        assert_refused(&trying("deployer", &statements), 403, "forbidden", section);
        assert_eq!(trying("root", &statements).status, 200, "{statements}");
    }
    let excluded = trying("root", &calling("theirs"));
    assert_refused(&excluded, 403, "forbidden", "do not list it");

    let open = calling("open");
    site.ok(&by("root", put("tally", tally("tally", &open))));
    let edited = tally("tally", &format!("{open} // Edited."));
    site.ok(&by("deployer", put("tally", edited)));

    // The line joins the last section.
    site.setup = site.setup.clone().with_config("modules = ['other']\n");
    site.stop_and_restart();
    wait::until("the doctor names the module", SOON, || {
        let report = site.ok(&by("root", Request::get("/v1/doctor")));
        let codes = each(&report["findings"], "code").to_string();
        codes.contains("module-unlisted").then_some(())
    });
}

#[test]
fn a_team_reads_every_contract_and_learns_nothing_else_of_other_modules() {
    const READER: &str = "export default {api: 3, views: {private_sums: {
        key: 'id', columns: {id: 'text', total: 'integer'},
        on: {tally: {Added: ({amount}, {id}, rows) => rows.put({id, total: amount})}},
    }}};";
    let (_policy, site) = secured("", "");
    site.ok(&by("deployer", put("tally", fixture("tally"))));
    site.ok(&by("root", put("reader", reading(READER, "tally"))));
    site.ok(&by("root", command("tally/a", "Add", json!({"amount": 1}))));
    let contract = |caller: &str, module: &str| {
        site.answer(&by(
            caller,
            Request::get(&format!("/v1/modules/{module}/contract")),
        ))
    };
    for module in ["reader", "rust"] {
        assert_eq!(contract("deployer", module).status, 200);
    }
    assert_problem(&contract("ops", "reader"), 403, "forbidden");
    assert_problem(&contract("deployer", "nobody"), 404, "unknown-module");

    let doubling = tally(
        "tally",
        "t.events.Added.version = 2; t.events.Added.upcast = {1: (it) => ({amount: 2 * it.amount})};",
    );
    let plan = |caller: &str| {
        site.ok(&by(
            caller,
            put("tally?refold=true&dry_run=true", &*doubling),
        ))
    };
    assert!(plan("root").to_string().contains("private_sums"));
    let shown = plan("deployer");
    assert!(!shown.to_string().contains("private_sums"), "{shown}");
    assert_eq!(each(&shown["plan"]["modules"], "name"), json!(["reader"]));

    let keeping = put("tally?refold=true&keep_rows=true", &*doubling);
    let refused = site.answer(&by("deployer", keeping));
    assert_refused(&refused, 403, "forbidden", "`deploy:reader`");
}

#[test]
fn a_section_that_is_newer_than_a_module_keeps_its_messages_and_its_endpoint_from_it() {
    let provider = Receiver::absent();
    let mut site = Fixture::with(two_shards);
    let inboxes = "m.inboxes = {ours: {map: () => []}, theirs: {map: () => []}};";
    site.deploy(
        "tally",
        &tally("tally", &format!("{inboxes} {}", calling("theirs"))),
    );
    site.setup = site.setup.clone().with_config(&format!(
        "[inboxes.ours]\nmodules = ['tally']
        [inboxes.theirs]\nmodules = ['other']
        [endpoints.theirs]\nurl = 'http://{}'\nmodules = ['other']\n",
        provider.address
    ));
    site.stop_and_restart();
    let served = each(&site.get("/v1/inboxes")["inboxes"], "name").to_string();
    assert!(served.contains("ours"), "{served}");
    let webhook = site
        .node
        .send_once(&post("/v1/inbox/theirs", json!({"id": "1"})));
    assert_refused(&webhook, 503, "not-ready", "this inbox is configured");
    wait::until("the call has no endpoint", SOON, || {
        let codes = each(&site.get("/v1/doctor")["findings"], "code").to_string();
        codes.contains("endpoint-missing").then_some(())
    });
}

#[test]
fn a_claim_is_not_read_from_a_module_that_a_newer_policy_excludes() {
    let (directory, mut site) = secured("", "");
    let view = "m.views.own = {from: 'tally', columns: {total: 'integer'}};";
    site.ok(&by("deployer", put("tally", tally("tally", view))));
    site.ok(&by(
        "root",
        command("tally/eve", "Add", json!({"amount": 1})),
    ));
    for (module, status) in [("tally", 200), ("other", 503)] {
        let claim = format!(
            "[claims.own]\nview = 'own'\nprincipal = 'id'\nvalue = 'id'\nmodules = ['{module}']\n"
        );
        let eve = policy_of(&[("eve", r#""command:tally/{claim:own}/Add""#)]);
        fs::write(
            directory.path().join("policy.toml"),
            policy() + &eve + &claim,
        )
        .unwrap();
        site.stop_and_restart();
        let add = by("eve", command("tally/eve", "Add", json!({"amount": 1})));
        wait::until(module, SOON, || {
            let answer = site.node.send_once(&add);
            let is_explained = status == 200 || answer.text().contains("do not list");
            (answer.status == status && is_explained).then_some(())
        });
    }
}
