//! Several modules in one deployment.

use harness::backup::Ran;
use harness::temp_dir;
use serde_json::json;

use super::{LONG, assert_refused, repeat, wait_for_total, with_helpers};
use crate::cases::{Fixture, assert_problem};
use crate::modules::bills::{bills, charge};
use crate::modules::{Modules as _, each, fixture, post, serving, tally};

const RETIRED: &str = "export default {api: 3};";

#[test]
fn all_modules_of_a_request_are_activated_or_none() {
    let site = serving(&[]);
    let both = |query: &str, bills: &str, other: &str| {
        // Module `a` reads the events of `bills`, but sorts before it.
        post(
            &format!("/v1/modules{query}"),
            json!({"modules": {"a": other, "bills": bills}}),
        )
    };
    let active = || each(&site.get("/v1/modules")["modules"], "version");
    let (first, owned) = (bills(""), fixture("owned"));
    assert_problem(
        &site.answer(&both("", "const", &tally("a", ""))),
        422,
        "module-invalid",
    );
    assert_problem(
        &site.answer(&both("?keeprows=true", &first, &owned)),
        400,
        "invalid-query",
    );
    assert_refused(&site, &both("", &first, &first), "name-taken", "bill");
    for modules in [json!([]), json!({"a": 1}), json!({"Upper": RETIRED})] {
        let answer = site.answer(&post("/v1/modules", json!({"modules": modules})));
        assert!(
            matches!(answer.status, 400 | 422),
            "{modules}: {}",
            answer.text()
        );
    }
    assert_eq!(
        site.answer(&both("?dry_run=true", &first, &owned)).status,
        200
    );
    assert_eq!(active(), json!([]));

    // More than `http.max_body_bytes`.
    let large = bills(&format!("//{}", "x".repeat(2 << 20)));
    for (source, status, version) in [(&first, 201, 1), (&first, 200, 1), (&large, 201, 2)] {
        let answer = site.answer(&both("", source, &owned));
        assert_eq!(answer.status, status, "{}", answer.text());
        assert_eq!(
            each(&answer.json()["modules"], "name"),
            json!(["a", "bills"])
        );
        assert_eq!(
            each(&answer.json()["modules"], "version"),
            json!([1, version])
        );
    }
    site.row("bill_states/a", &charge(&site, "a", "ada", 5));
    assert_refused(
        &site,
        &both("", RETIRED, RETIRED),
        "event-unreadable",
        "bill",
    );
    assert_eq!(active(), json!([1, 2]));
}

#[test]
fn a_module_is_split_merged_and_retired_from_the_command_line() {
    let (mut site, directory) = (serving(&["bills"]), temp_dir());
    let deploy = |site: &Fixture, modules: &[(&str, &str)]| {
        let write = |(name, source): &(&str, &str)| {
            let file = directory.path().join(format!("{name}.js"));
            std::fs::write(&file, source).unwrap();
            file.display().to_string()
        };
        let files: Vec<String> = modules.iter().map(write).collect();
        let mut arguments = vec!["deploy"];
        arguments.extend(files.iter().map(String::as_str));
        Ran::asking(site.node.address, &arguments)
    };
    site.run("person/ada", "Name", json!({"name": "Ada"}));
    charge(&site, "a", "ada", 5);
    let people = bills("delete m.aggregates.bill; delete m.views;");
    let charges = bills("delete m.aggregates.person;");
    deploy(&site, &[("charges", &charges)]).fails(1, "name-taken");
    deploy(&site, &[("bills", &people)]).fails(1, "event-unreadable");
    // A type that moves between modules is still checked against its history.
    let negated = charges.replace("state.total + amount", "state.total - amount");
    deploy(&site, &[("bills", &people), ("charges", &negated)]).fails(1, "replay-diverged");

    let merged = bills("checked = it => 2 * it;");
    let split = [("bills", &*people), ("charges", &*charges)];
    let merge = [("bills", RETIRED), ("charges", RETIRED), ("shop", &*merged)];
    for (modules, state, row) in [(&split[..], 10, 10), (&merge[..], 15, 30)] {
        let said = deploy(&site, modules).ok();
        assert!(
            modules
                .iter()
                .all(|(name, _)| said.contains(&format!("{name} version"))),
            "{said}"
        );
        charge(&site, "a", "ada", 5);
        wait_for_total(&site, "person_totals/ada", row);
        site.kill_and_restart();
        assert_eq!(site.state("bill/a")["total"], state);
        assert_eq!(site.history("person/ada")[0]["data"]["name"], "Ada");
    }
}

#[test]
fn a_type_is_refolded_as_it_moves() {
    let site = serving(&[]);
    site.deploy("tally", &with_helpers("tally", ""));
    repeat(&site, "tally/short", 1, 256);
    repeat(&site, "tally/long", 1, LONG);
    let doubled = with_helpers("tally", "weigh = it => 2 * it;");
    site.ok(&post(
        "/v1/modules?refold=true",
        json!({"modules": {"tally": RETIRED, "other": doubled}}),
    ));
    assert_eq!(site.state("tally/long")["total"], 2 * LONG);
}
