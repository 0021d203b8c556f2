//! Incompatible deployments that are refused, and similar ones that are accepted.

use harness::contracts::reading;
use harness::http::Request;
use serde_json::json;

use super::{
    Modules as _, activate, command, fund, put, reasons, serving, subscribe, tally, two_shards,
};
use crate::cases::{Fixture, assert_problem};

pub(super) const RAISE_ADDED: &str =
    "t.events.Added.version = 2; t.events.Added.upcast = {1: it => it};";
const NEW_EVENT: &str = "t.events.Cleared = {evolve: () => ({total: 0})};";
const DOUBLE: &str =
    "t.events.Added.evolve = (state, data) => ({total: state.total + 2 * data.amount});";

/// A module whose view or publication handles `Added` of a tally.
fn reader(kind: &str, name: &str, of: &str) -> String {
    let rest = match kind {
        "views" => "key: 'id', columns: {id: 'text'},",
        _ => "",
    };
    format!(
        "export default {{api: 3, {kind}: {{{name}: {{{rest} on: {{{of}: {{Added: () => null}}}}}}}}}};"
    )
}

#[test]
fn a_version_that_would_misread_history_or_strand_a_timer_is_refused() {
    let site = Fixture::with(two_shards);
    let amount = "t.events.Added.schema.properties.amount";
    // The active version, the candidate, and the refusal reason (empty if accepted).
    let table = [
        ("", "m.aggregates.account = {};", "name-taken"),
        ("", "m.views.accounts = view;", "name-taken"),
        ("", "m.publications.payments = feed;", "name-taken"),
        ("", "m.aggregates.case0 = {};", "name-taken"),
        ("", "m.views.case0_totals = view;", "name-taken"),
        ("", "m.publications.case0_feed = feed;", "name-taken"),
        (
            "",
            "delete m.aggregates; delete m.views; delete m.publications;",
            "event-unreadable",
        ),
        ("", "delete t.events.ReminderSet;", "event-unreadable"),
        (RAISE_ADDED, "", "event-unreadable"),
        (
            "",
            &format!("{amount} = {{type: 'string'}};"),
            "schema-changed",
        ),
        ("", "t.events.Added.schema.required = [];", "schema-changed"),
        (
            "",
            "t.events.Added.schema = object({amount: integer, by: integer});",
            "schema-changed",
        ),
        ("", DOUBLE, "replay-diverged"),
        ("", "t.initial = {total: 1};", "replay-diverged"),
        (
            "",
            "t.stateVersion = 2; t.events.Added.evolve = it => it.missing.field;",
            "replay-diverged",
        ),
        (
            "",
            "t.events.Added.version = 2; t.events.Added.upcast = {1: () => { throw 1; }};",
            "replay-diverged",
        ),
        (
            "",
            "t.stateVersion = 2; t.events.Added.evolve = it => it;
             t.events.Added.version = 2; t.events.Added.upcast = {1: it => ({amount: it.typo})};",
            "replay-diverged",
        ),
        ("", "delete t.commands.Ring;", "pending-command"),
        (
            "",
            "t.commands.Ring.schema = object({bells: integer});",
            "pending-command",
        ),
        ("", NEW_EVENT, ""),
        // An event type that was never stored can be removed.
        (NEW_EVENT, "", ""),
        ("", RAISE_ADDED, ""),
        ("", &format!("t.stateVersion = 2; {DOUBLE}"), ""),
        ("", "t.events.Added.schema.properties.by = integer;", ""),
        (
            "",
            &format!("{amount} = {{type: 'integer', description: 'new'}};"),
            "",
        ),
        (
            "",
            "delete t.commands.Remind; delete m.views; delete m.publications;",
            "",
        ),
        // States are hashed with sorted keys.
        (
            "t.events.Added.evolve = (it, data) => ({total: it.total + data.amount, a: 1});",
            "t.events.Added.evolve = (it, data) => ({a: 1, total: it.total + data.amount});",
            "",
        ),
    ];
    let mut failures = Vec::new();
    for (index, (active, candidate, reason)) in table.into_iter().enumerate() {
        let name = format!("case{index}");
        let id = format!("{name}/a");
        site.deploy(&name, &tally(&name, active));
        site.add(&id, 5);
        site.run(&id, "Remind", json!({}));
        for query in ["?dry_run=true", ""] {
            let answer = site.answer(&put(&format!("{name}{query}"), tally(&name, candidate)));
            let is_expected = match reason {
                "" => answer.status < 300 && answer.json()["sampled"] == 1,
                _ => answer.status == 409 && reasons(&answer).iter().any(|it| it == reason),
            };
            if !is_expected {
                failures.push(format!(
                    "{candidate:?}{query}, expected {reason:?}: {}",
                    answer.text()
                ));
            }
        }
        let versions = site.get(&format!("/v1/modules/{name}"))["versions"].take();
        let expected = if reason.is_empty() {
            json!([1, 2])
        } else {
            json!([1])
        };
        if versions != expected || site.add(&id, 1)["sequence_number"] != 3 {
            failures.push(format!("{candidate:?} leaves the versions {versions}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_rollback_gets_the_same_checks() {
    let site = serving(&["tally"]);
    site.add("tally/a", 5);
    site.deploy("tally", &tally("tally", NEW_EVENT));

    // A schedule of a command that only the third version has.
    let clear = "t.commands.Clear = {decide: () => [{type: 'Cleared'}]};";
    site.deploy("tally", &tally("tally", &format!("{NEW_EVENT}{clear}")));
    let schedule = site.run("tally/a", "Clear?delay=1h", json!({}));
    let refused = site.answer(&activate("tally", 2));
    assert_eq!(reasons(&refused), ["pending-command"]);
    let advice = "no command `Clear`; keep it until none is pending";
    assert!(refused.text().contains(advice), "{}", refused.text());
    let target = format!("/v1/scheduled/{}", super::text(&schedule["schedule_id"]));
    site.ok(&Request::new("DELETE", &target));
    assert_eq!(site.ok(&activate("tally", 2))["version"], 2);
    let gone = site.answer(&command("tally/a", "Clear", json!({})));
    assert_problem(&gone, 404, "unknown-command");
}

#[test]
fn what_a_subscription_or_another_module_needs_stays() {
    let site = serving(&["tally"]);
    let refusal = |source: &str| reasons(&site.answer(&put("tally", source)));

    site.ok(&subscribe("worker", "tally_feed"));
    let without_feed = tally("tally", "delete m.publications;");
    assert_eq!(refusal(&without_feed), ["in-use"]);
    let deleted = site.answer(&Request::new("DELETE", "/v1/subscriptions/worker"));
    assert!(deleted.status < 300, "{}", deleted.text());
    site.deploy("tally", &without_feed);
    assert!(site.answer(&subscribe("worker", "tally_feed")).status >= 400);

    let raised = tally("tally", RAISE_ADDED);
    let readers = [("views", "seen"), ("publications", "told")];
    let of_active_version =
        |kind: &str, name: &str| site.importing(&reader(kind, name, "tally"), "tally", &["Added"]);
    for (kind, name) in readers {
        site.deploy(name, &of_active_version(kind, name));
    }
    for (kind, name) in readers {
        let refused = site.answer(&put("tally", &*raised));
        assert!(
            reasons(&refused).iter().all(|it| it == "in-use"),
            "{}",
            refused.text()
        );
        assert!(refused.text().contains(name), "{}", refused.text());
        site.deploy(name, &reading(&reader(kind, name, "tally"), "tally"));
    }
    site.deploy("tally", &raised);
    site.deploy("fresh", &of_active_version("views", "fresh"));
    let third = "t.events.Added.version = 3; t.events.Added.upcast = {1: it => it, 2: it => it};";
    assert!(
        refusal(&tally("tally", third))
            .iter()
            .any(|it| it == "in-use")
    );
}

#[test]
fn a_module_cannot_take_over_the_streams_that_rust_wrote() {
    let mut site = Fixture::with(two_shards);
    fund(&site, "a", 5);
    site.setup = site.setup.clone().set("MODULES__SAMPLES", false);
    site.stop_and_restart();
    let refused = site.answer(&put("account", super::example("account")));
    assert!(
        reasons(&refused).iter().any(|it| it == "name-taken"),
        "{}",
        refused.text()
    );
    // The Rust sample `order` stored no events, so its name is free.
    site.deploy("order", &tally("order", ""));
    site.add("order/a", 1);
}

#[test]
fn the_sample_has_a_limit() {
    let site = Fixture::with(|setup| {
        setup
            .set("CLUSTER__SHARDS", 1)
            .set("MODULES__VERIFY_SAMPLE", 4)
    });
    site.deploy("tally", &tally("tally", ""));
    for id in 0..10 {
        site.add(&format!("tally/{id}"), 1);
    }
    assert_eq!(
        site.deploy("tally", &tally("tally", NEW_EVENT))["sampled"],
        4
    );
}
