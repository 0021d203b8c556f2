//! Views in which each aggregate owns its rows: `from`, `row`, `scope` and `onDemand`.

use harness::erasure::{MARKER, erase_request, places};
use harness::http::Request;
use harness::postgres::Postgres;
use serde_json::{Value, json};

use super::bills::{
    attempt_all, billing, bills, build_of, charge, letters, on_both_stores, purge, rebuild, rows,
};
use super::{Modules as _, each, fixture, patched, post, put, text};
use crate::cases::{Fixture, assert_problem};

fn owning(store: &str, statements: &str) -> Fixture {
    let site = billing(store, "");
    site.deploy("owned", &patched(&fixture("owned"), statements));
    site
}

fn ids(site: &Fixture, view: &str) -> Value {
    each(&json!(rows(site, view)), "id")
}

#[test]
fn a_view_of_a_state_shows_its_fields_or_the_row_that_is_made_of_it() {
    on_both_stores(|store| {
        let mut site = owning(store, "");
        charge(&site, "a", "ada", 5);
        charge(&site, "paid", "bob", 7);
        assert_eq!(ids(&site, "open_bills"), json!(["a", "paid"]));
        // Restart, so that states are read from the database.
        site.kill_and_restart();
        charge(&site, "a", "eve", 6);
        charge(&site, "paid", "bob", -7);
        for _ in 0..2 {
            let a = json!({"id": "a", "person": "eve", "total": 11});
            let paid = json!({"id": "paid", "person": "bob", "total": 0});
            assert_eq!(rows(&site, "bill_states"), [a, paid]);
            assert_eq!(
                rows(&site, "open_bills"),
                [json!({"id": "a", "due": 11, "charges": 2})]
            );
            rebuild(&site, "bill_states");
            rebuild(&site, "open_bills");
        }
    });
}

#[test]
fn a_new_state_version_rebuilds_the_views_of_that_state() {
    on_both_stores(|store| {
        let site = owning(store, "");
        site.row("bill_states/a", &charge(&site, "a", "ada", 5));
        let doubled = "m.aggregates.bill.stateVersion = 2;
            m.aggregates.bill.events.Charged.evolve = (it, {person, amount}) => ({person, total: it.total + 2 * amount});";
        site.deploy("bills", &bills(doubled));
        charge(&site, "a", "ada", 1);
        site.wait_for("/v1/views/bill_states/a", "/total", json!(12));
        site.wait_for("/v1/views/open_bills/a", "/due", json!(12));
    });
}

#[test]
fn a_state_that_gives_no_valid_row_has_a_dead_letter_until_it_changes() {
    on_both_stores(|store| {
        let site = owning(
            store,
            "m.views.open_bills.row = ({total}) => ({due: total / 2, charges: 0});",
        );
        charge(&site, "a", "ada", 2);
        assert_eq!(ids(&site, "open_bills"), json!(["a"]));
        charge(&site, "a", "ada", 1);
        assert!(text(&letters(&site, "open_bills")[0]["reason"]).contains("due"));
        assert_eq!(attempt_all(&site, "open_bills", "retry")["failed"], 1);
        let skip = Request::new("POST", "/v1/projections/open_bills/dead-letters/skip");
        assert_eq!(site.send(&skip).code(), "skip-refused");
        assert_eq!(ids(&site, "open_bills"), json!([]));
        charge(&site, "a", "ada", 1);
        assert_eq!(letters(&site, "open_bills"), json!([]));
        assert_eq!(rows(&site, "open_bills")[0]["due"], 2);
    });
}

#[test]
fn a_view_of_a_state_keeps_every_digit_of_its_numbers() {
    let site = billing(
        "sqlite",
        "m.aggregates.bill.events.Charged.evolve = (_, {amount}) => ({share: amount / 73, more: {z: [amount / 73], a: 1}});
        m.aggregates.bill.initial = {share: 0, more: {}};
        m.views = {shares: {from: 'bill', key: 'id', columns: {id: 'text', share: 'float', more: 'json'}}};",
    );
    for amount in 2190..2230_i32 {
        let position = charge(&site, "a", "ada", amount.into())["position"].take();
        let share = f64::from(amount) / 73.0;
        let target = format!(
            "/v1/views/shares?share={share}&after={}&wait=9s",
            text(&position)
        );
        let page = site.answer(&Request::get(&target)).text();
        assert!(
            page.contains(&format!(r#"{{"z":[{share}],"a":1}}"#)),
            "{share}: {page}"
        );
    }
}

#[test]
fn a_view_that_returns_does_not_answer_with_the_rows_that_it_had() {
    on_both_stores(|store| {
        let site = owning(store, "");
        site.row("bill_states/a", &charge(&site, "a", "ada", 5));
        site.ok(&post("/v1/projections/bill_states/pause", json!({})));
        site.deploy(
            "owned",
            &patched(&fixture("owned"), "state.onDemand = true;"),
        );
        site.ok(&erase_request("bill/a"));
        site.wait_for("/v1/projections/bill_states", "/status", json!(404));
        site.deploy("owned", &patched(&fixture("owned"), "// again"));
        site.wait_for("/v1/projections/bill_states", "/state", json!("paused"));
        assert_problem(
            &site.send_once(&Request::get("/v1/views/bill_states/a")),
            503,
            "not-ready",
        );
        site.ok(&post("/v1/projections/bill_states/resume", json!({})));
        assert_eq!(ids(&site, "bill_states"), json!([]));
    });
}

#[test]
fn a_key_outside_the_scope_makes_a_dead_letter() {
    let site = owning(
        "sqlite",
        "m.views.bill_lines.on.bill.Charged = ({person, amount}, _, rows) =>
            amount ? rows.put({id: person, person, running: 0}) : void rows.get(person);",
    );
    for (bill, key, amount) in [("a", "a", 1), ("b", "b/", 1), ("c", "cd", 1), ("d", "a", 0)] {
        charge(&site, bill, key, amount);
    }
    assert_eq!(ids(&site, "bill_lines"), json!(["a", "b/"]));
    let letters = letters(&site, "bill_lines");
    let reasons = each(&letters, "reason").to_string();
    assert_eq!(reasons.matches("does not belong").count(), 2, "{letters}");
}

#[test]
fn what_a_scope_forbids_is_refused_at_the_deployment() {
    let site = billing("sqlite", "");
    for (statements, words) in [
        ("lines.onErased = {bill: () => {}};", "onErased"),
        ("lines.on.person = {Named: () => {}};", "only one type"),
        ("lines.scope = 'shard';", "aggregate"),
        ("lines.row = () => null;", "needs `from`"),
        ("lines.key = 'running';", "text"),
        ("state.on = lines.on;", "cannot have `on`"),
        ("state.from = 'bills';", "bills"),
        (
            "m.views.rust = {from: 'account', key: 'id', columns: {id: 'text', balnce: 'integer'}};
            m.imports.push({module: 'rust', kind: 'state', subject: 'account', forms: [{schema: {}}]});",
            "balnce",
        ),
    ] {
        let answer = site.answer(&put("owned", patched(&fixture("owned"), statements)));
        let is_refused = (400..500).contains(&answer.status) && answer.text().contains(words);
        assert!(is_refused, "{statements}: {}", answer.text());
    }
}

#[test]
fn a_view_on_demand_folds_the_row_that_is_read() {
    let site = owning("sqlite", "");
    charge(&site, "a", "ada", 5);
    let reply = charge(&site, "a", "bob", 6);
    for (view, key) in [
        ("bill_states", "a"),
        ("bill_lines", "a"),
        ("bill_lines", "a%2F1"),
    ] {
        let stored = site.row(&format!("{view}/{key}"), &reply);
        assert_eq!(site.row(&format!("{view}_now/{key}"), &reply), stored);
    }
    let get = |target: &str| site.answer(&Request::get(&format!("/v1/views/{target}")));
    assert_problem(&get("bill_states_now"), 400, "invalid-query");
    assert_problem(&get("bill_states_now/changes"), 400, "invalid-query");
    let absent = get("bill_states/b").json()["code"].take();
    for target in [
        "bill_states_now/b",
        "bill_lines_now/a%2F3",
        "bill_lines_now/%20",
    ] {
        assert_problem(&get(target), 404, text(&absent));
    }
    let get_after = |row: &str, reply: &Value| {
        get(&format!("{row}?after={}&wait=9s", text(&reply["position"])))
    };
    let failed = get_after("bill_lines_now/a", &charge(&site, "a", "bob", 13));
    assert!(
        failed.status == 500 && failed.text().contains("unlucky"),
        "{}",
        failed.text()
    );
    let erased = site.ok(&erase_request("bill/a"));
    assert_problem(&get_after("bill_states_now/a", &erased), 404, text(&absent));
}

#[test]
fn an_erasure_deletes_the_owned_rows_and_a_purge_every_trace_without_a_replay() {
    on_both_stores(|store| {
        let site = owning(store, "");
        for (bill, person, amount) in [
            ("a", MARKER, 1),
            ("a", MARKER, 13),
            ("ab", "kept", 1),
            ("p", MARKER, 1),
        ] {
            charge(&site, bill, person, amount);
        }
        site.ok(&erase_request("bill/a"));
        assert_eq!(ids(&site, "bill_lines"), json!(["ab", "ab/1", "p", "p/1"]));
        assert_eq!(letters(&site, "bill_lines"), json!([]));
        assert_eq!(ids(&site, "bill_states"), json!(["ab", "p"]));

        // Change the handler, so that a rebuild would produce different rows.
        let changed = "m.views.bill_lines.on.bill.Charged = () => {};";
        site.deploy("owned?keep_rows=true", &patched(&fixture("owned"), changed));
        site.ok(&post("/v1/projections/bill_lines/pause", json!({})));
        let build = build_of(&site, "bill_states");
        assert!(has_marker(&site, store));
        purge(&site, "bill/p").ok();
        assert!(!has_marker(&site, store));
        let found = site.get("/v1/views/bill_lines?person[search]=kept");
        assert_eq!(each(&found["rows"], "id"), json!(["ab", "ab/1"]));
        assert!(store != "sqlite" || build_of(&site, "bill_states") == build);

        site.ok(&post("/v1/projections/bill_lines/resume", json!({})));
        charge(&site, "ab", "kept", 2);
        assert_eq!(ids(&site, "bill_lines"), json!(["ab", "ab/1"]));
        let kept = json!({"id": "ab", "person": "kept", "total": 3});
        assert_eq!(rows(&site, "bill_states"), [kept]);
    });
}

/// Whether the files of the views hold [`MARKER`].
fn has_marker(site: &Fixture, store: &str) -> bool {
    if store == "sqlite" {
        return places(&site.setup.data_dir, MARKER)
            .iter()
            .any(|it| it.contains("sqlite"));
    }
    let server = Postgres::shared().unwrap();
    let database = store.rsplit('/').next().unwrap().split('?').next().unwrap();
    server.sql(database, "CHECKPOINT");
    let oid = server.sql(
        database,
        "SELECT oid FROM pg_database WHERE datname = current_database()",
    );
    let files = server.sql(database, "SHOW data_directory");
    let files = format!("{}/base/{}", files.trim(), oid.trim());
    !places(files.as_ref(), MARKER).is_empty()
}
