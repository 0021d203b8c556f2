//! `unique` in deployments, descriptions and reports.

use harness::backup::Ran;
use harness::doctor::{assert_says, wait_findings};
use harness::erasure::erase_request;
use harness::http::Request;
use serde_json::{Value, json};

use super::{
    Modules as _, activate_with_loss, assert_refused, command, documented, each, put, reasons,
    serving, tally, two_shards,
};
use crate::cases::Fixture;

const BY_TOTAL: &str = "t.unique = {total: ({total}) => (total === 13 ? total : String(total))};";

#[track_caller]
fn finds(site: &Fixture, codes: &[&str]) -> Vec<Value> {
    let arguments = ["doctor", "--json", "--ignore", "no-auth,no-backup"];
    wait_findings(|| Ran::asking(site.node.address, &arguments), codes)
}

#[test]
fn the_example_of_the_manual_is_served_and_described() {
    let Some(module) = super::documented_module("unique.md", "") else {
        return;
    };
    let site = serving(&[]);
    site.deploy("users", &module);
    let set = |user: &str, email: &str| command(user, "SetEmail", json!({"email": email}));
    site.ok(&set("user/a", "ada@example.com"));
    let refused = site.answer(&set("user/b", "Ada@example.com")).json();
    let expected: Value = serde_json::from_str(&documented("unique.md", "json")).unwrap();
    for (member, value) in expected.as_object().unwrap() {
        assert_eq!(refused[member], *value, "{refused}");
    }
    let question = documented("unique.md", "sh");
    let question = Request::post(
        "/v1/unique/user/email",
        question.split('\'').nth(1).unwrap(),
    );
    assert_eq!(site.ok(&question), json!({"aggregate_id": "a"}));
    site.ok(&set("user/a", "lovelace@example.com"));
    site.ok(&set("user/b", "Ada@example.com"));

    let document = site.get("/openapi.json");
    let schema = &document["components"]["schemas"]["user.Rejected.value-taken"];
    assert_eq!(schema["properties"]["unique"]["enum"], json!(["email"]));
    assert!(schema["required"].to_string().contains("unique"));
}

#[test]
fn null_and_undefined_in_a_list_are_ignored() {
    let site = serving(&[]);
    let sparse = "t.unique = {total: ({total}) => [null, String(total), undefined]};";
    site.deploy("tally", &tally("tally", sparse));
    site.add("tally/a", 1);
    site.add("tally/b", 2);
    let refused = site.answer(&command("tally/a", "Add", json!({"amount": 1})));
    assert_eq!(refused.json()["rejection"], "value-taken");
}

#[test]
fn a_declared_value_taken_shares_its_schema() {
    let site = serving(&[]);
    let own = "t.rejections = {'value-taken': object({by: integer})};";
    site.deploy("tally", &tally("tally", &[BY_TOTAL, own].concat()));
    let described = site.get("/v1/types/tally");
    let properties =
        json!({"by": {"type": "integer"}, "unique": {"type": "string", "enum": ["total"]}});
    assert_eq!(
        each(&described["rejections"], "schema"),
        json!([{"type": "object", "properties": properties, "required": []}])
    );
}

#[test]
fn a_function_must_fit_the_newest_states_and_its_removal_warns() {
    let site = serving(&[]);
    let erasable = "t.erase = () => []; view.keepsErased = true;";
    site.deploy("tally", &tally("tally", erasable));
    site.add("tally/a", 13);
    site.add("tally/erased", 13);
    site.ok(&erase_request("tally/erased"));
    let deployment = put("tally", tally("tally", &[BY_TOTAL, erasable].concat()));
    let refused = site.answer(&deployment);
    assert_eq!(reasons(&refused), ["replay-diverged"]);
    for words in ["tally/a", "returned a number"] {
        assert!(refused.text().contains(words), "{}", refused.text());
    }

    site.add("tally/a", 1);
    site.ok(&deployment);
    let failed = site.answer(&command("tally/a", "Add", json!({"amount": -1})));
    assert_refused(&failed, 500, "module-failed", "`unique` of tally.total");
    assert_eq!(site.state("tally/a"), json!({"total": 14}));
    let warnings = site.ok(&activate_with_loss("tally", 1))["warnings"].to_string();
    assert!(warnings.contains("removes `unique.total`"), "{warnings}");
}

#[test]
fn a_change_of_the_functions_warns_of_the_pass_and_of_sampled_duplicates() {
    const PASS: &str = "get 503; `phalanx modules show tally`";
    let site = serving(&["tally"]);
    let ids = ["a", "b", "c", "d", "e", "f"];
    for id in ids {
        site.add(&format!("tally/{id}"), 1);
    }
    let warnings = |name: &str, functions: &str| {
        let source = tally("tally", &format!("t.unique = {{{functions}}};"));
        site.deploy(name, &source)["warnings"].to_string()
    };
    // Some of these pairs span both shards.
    for id in &ids[1..] {
        let function = format!("key: (_, id) => (id === '{id}' ? 'a' : id)");
        let told = warnings("tally?dry_run=true", &function);
        let pair = format!("tally/a and tally/{id} already share a value of `unique.key`");
        assert!(told.contains(PASS) && told.contains(&pair), "{told}");
    }
    for (functions, has_pass) in [
        ("key: (_, id) => [id, id], other: (_, id) => id", true),
        ("key: (_, id) => [id, id]", true),
        ("key: (_, id) => id", true),
        ("/* the same */ key: (_, id) => id", false),
        ("", false),
    ] {
        let told = warnings("tally?accept_loss=true", functions);
        assert_eq!(told.contains(PASS), has_pass, "{functions}: {told}");
        assert!(!told.contains("already share"), "{functions}: {told}");
    }
}

#[test]
fn duplicates_and_unreadable_aggregates_are_named_until_they_are_mended() {
    let site = Fixture::with(|setup| two_shards(setup).set("MODULES__VERIFY_SAMPLE", 0));
    site.deploy("tally", &tally("tally", ""));
    for (aggregate, amount) in [("tally/a", 5), ("tally/b", 5), ("tally/c", 13)] {
        site.add(aggregate, amount);
    }
    for name in ["tally", "other"] {
        site.deploy(name, &tally(name, BY_TOTAL));
    }
    let found = finds(&site, &["unique-duplicates", "unique-unreadable"]);
    assert_says(&found[0], "`a` and `b` (total)");
    assert_says(&found[1], "`c`");
    let shown = Ran::asking(site.node.address, &["modules", "show", "tally"]).ok();
    for words in [
        "tally: done; aggregates checked: 3",
        "tally/a and tally/b have the same total",
        "tally/c cannot be computed",
    ] {
        assert!(shown.contains(words), "{shown}");
    }
    let other = site.get("/v1/modules/other");
    assert_eq!(each(&other["unique"], "aggregate_type"), json!(["other"]));

    site.add("tally/b", 1);
    site.add("tally/c", 1);
    finds(&site, &[]);
}
