//! What the globals of `api: 2` and `api: 3` change for replays and views. `cli/modules/libraries.rs` tests its globals.

use harness::contracts::reading;
use harness::http::Request;
use harness::postgres::Postgres;
use harness::receiver::Receiver;
use harness::wait;
use serde_json::json;

use super::bills::{billing, bills, build_of, charge, in_store, on_both_stores, rows};
use super::runtimes::import;
use super::{
    Modules as _, SOON, assert_refused, fixture, patched, post, put, reasons, subscribe, two_shards,
};
use crate::cases::{Fixture, assert_problem};

const SECOND: &str = "const charged = m.aggregates.bill.events.Charged;";

/// A node whose stored version of `bills.js` has `api: 1`, and has charged Zoe on the bill `a`.
fn with_first_api(store: &str, statements: &str) -> Fixture {
    let source = bills(&format!("{statements} m.api = 1;"));
    let charged = ("bill/a", "Charged", json!({"person": "zoe", "amount": 1}));
    Fixture::with(|setup| import(in_store(setup, store), &[("bills", &source)], &[charged]))
}

#[test]
fn readers_have_the_time_of_their_event() {
    let site = billing("sqlite", "");
    charge(&site, "a", "ada", 1);
    charge(&site, "b", "ada", 1);
    let clocks = "const row = (_, {id, time}) => ({id, ahead: Date.now() - time});
        const table = {key: 'id', columns: {id: 'text', ahead: 'integer'}};
        export default {api: 3, views: {
          of_state: {...table, from: 'bill', row},
          of_events: {...table, scope: 'aggregate', on: {bill: {Charged: (_, meta, rows) => rows.put(row(_, meta))}}},
        }, publications: {
          clocks: {events: {read: {}}, on: {bill: {Charged: (_, meta) => ({type: 'read', data: row(_, meta)})}}},
        }};";
    site.deploy("clocks", &reading(clocks, "bills"));
    for view in ["of_state", "of_events"] {
        let expected = json!([{"id": "a", "ahead": 0}, {"id": "b", "ahead": 0}]);
        site.wait_for(&format!("/v1/views/{view}"), "/rows", expected);
    }
    site.ok(&subscribe("reader", "clocks"));
    assert_eq!(site.pull("reader", 1)[0]["data"]["ahead"], 0);
}

#[test]
fn moving_up_is_checked_against_history() {
    let sorting =
        "m.aggregates.bill.events.Charged.evolve = () => ({order: [1, 2].sort(() => 1)});";
    let site = with_first_api("sqlite", sorting);
    let upcasting =
        "charged.version = 2; charged.upcast = {1: (it) => ({...it, amount: Date.now()})};";
    for (target, statements) in [("bills", sorting), ("bills?refold=true", upcasting)] {
        let refused = site.answer(&put(target, bills(&format!("{SECOND} {statements}"))));
        assert_eq!(reasons(&refused)[0], "replay-diverged");
    }
}

#[test]
fn an_evolve_that_was_answered_from_a_cache_of_zones_still_replays() {
    let caching = "let cached;
        const day = () => cached ??= new Date(0).toLocaleDateString('en', {timeZone: 'America/Lima'});
        m.aggregates.bill.commands.Charge.decide = (_, data) => (day(), [{type: 'Charged', data}]);
        charged.evolve = () => ({day: day()});";
    let mut site = billing("sqlite", &format!("{SECOND} {caching}"));
    charge(&site, "a", "ada", 1);
    site.kill_and_restart();
    assert_eq!(site.state("bill/a")["day"], "12/31/1969");
}

#[test]
fn json_columns_keep_the_order_of_their_keys_after_moving_up() {
    let views = "const add = (it, {person}) => ({people: {...it?.people, [person]: 1}});
        m.aggregates.bill.initial = {people: {}};
        m.aggregates.bill.events.Charged.evolve = add;
        const table = {key: 'id', columns: {id: 'text', people: 'json'}};
        m.views = {
          fields: {...table, from: 'bill'},
          shaped: {...table, from: 'bill', row: (it) => it},
          handled: {...table, scope: 'aggregate', on: {bill: {Charged: (data, {id}, rows) => rows.put({id, ...add(rows.get(id), data)})}}},
        };";
    on_both_stores(|store| {
        let site = with_first_api(store, views);
        let all_show = |people: &str| {
            for view in ["fields", "shaped", "handled"] {
                let read = || {
                    site.answer(&Request::get(&format!("/v1/views/{view}/a")))
                        .text()
                };
                let shown = wait::poll(SOON, || read().contains(people).then_some(()));
                assert!(shown.is_some(), "{view}: {}", read());
            }
        };
        charge(&site, "a", "ada", 1);
        all_show(r#"{"ada":1,"zoe":1}"#);
        site.deploy("bills", &bills(views));
        all_show(r#"{"zoe":1,"ada":1}"#);
        charge(&site, "a", "eve", 1);
        all_show(r#"{"zoe":1,"ada":1,"eve":1}"#);
    });
}

#[test]
fn a_view_must_say_what_an_erasure_does_to_its_rows() {
    let site = billing("sqlite", "delete m.aggregates.person.erase;");
    let reader = |keys: &str| {
        let source = format!(
            "export default {{api: 3, views: {{names: {{key: 'id', columns: {{id: 'text'}}, \
             on: {{person: {{Named() {{}}}}}}, {keys}}}}}}};"
        );
        reading(&source, "bills")
    };
    site.deploy("names", &reader(""));
    assert_eq!(reasons(&site.answer(&put("bills", bills("")))), ["in-use"]);
    site.deploy("names", &reader("keepsErased: true"));
    site.deploy("bills", &bills(""));
    site.deploy("names", &reader("onErased: {person() {}}"));
    site.deploy("names", &reader("scope: 'aggregate'"));
    for request in [
        put("names", reader("")),
        put("bills", bills("m.views.bill_totals.keepsErased = false;")),
    ] {
        let refused = site.answer(&request);
        assert_problem(&refused, 422, "module-invalid");
        assert!(refused.text().contains("keepsErased"), "{}", refused.text());
    }
}

#[test]
fn a_newer_database_of_zones_rebuilds_the_views_that_can_read_it() {
    let server = match Postgres::shared() {
        Ok(server) => server,
        Err(why) => return harness::skipped("a newer database of zones", &why),
    };
    let database = server.database();
    let plain = "m.views.plain = {from: 'bill', key: 'id', columns: {id: 'text'}};";
    let mut site = billing(&server.url(&database), &format!("{SECOND} {plain}"));
    charge(&site, "a", "ada", 1);
    let [totals, plain] = ["bill_totals", "plain"].map(|view| {
        rows(&site, view);
        build_of(&site, view)
    });
    site.node.kill();
    server.sql(
        &database,
        r#"UPDATE phalanx.phalanx_store SET value = replace(value, '"zones":"20', '"zones":"19') WHERE key LIKE 'notes %'"#,
    );
    site.node = site.setup.start();
    let rebuilt = || (build_of(&site, "bill_totals").as_u64() > totals.as_u64()).then_some(());
    assert!(wait::poll(SOON, rebuilt).is_some());
    assert_eq!(build_of(&site, "plain"), plain);
}

#[test]
fn a_helper_that_only_reorders_keys_rebuilds_its_view() {
    let version = |pair: &str| {
        format!(
            "const pair = () => ({pair});
            m.views = {{pairs: {{from: 'bill', key: 'id', columns: {{id: 'text', pair: 'json'}}, row: () => ({{pair: pair()}})}}}};"
        )
    };
    let site = billing("sqlite", &version("{a: 1, b: 2}"));
    site.row("pairs/a", &charge(&site, "a", "ada", 1));
    site.deploy("bills", &bills(&version("{b: 2, a: 1}")));
    wait::until("the keys are reordered", SOON, || {
        let row = site.answer(&Request::get("/v1/views/pairs/a"));
        row.text().contains(r#"{"b":2,"a":1}"#).then_some(())
    });
}

#[test]
fn a_schema_that_reads_the_clock_takes_a_valid_body_from_every_sender() {
    let provider = Receiver::start();
    let endpoint = format!("[endpoints.archive]\nurl = 'http://{}'\n", provider.address);
    let site = Fixture::with(|setup| two_shards(setup).with_config(&endpoint));
    let diary = include_str!("../../../modules/sdk/test/diary.js");
    let diary = diary.replace("api: 3,", "api: 3, exports: 'all',");
    site.deploy("diary", &diary);
    let begin = |at: i64| post("/v1/transactions/begin", json!({"at": at}));
    assert_refused(
        &site.answer(&begin(1 << 50)),
        400,
        "malformed-body",
        "in the future",
    );
    site.ok(&begin(5));
    // One note comes from the effect, and one from the call's reply.
    site.wait_for("/v1/aggregates/diary/a", "/state/notes", json!(2));

    site.deploy(
        "script",
        &site.importing(&fixture("script"), "diary", &["Note"]),
    );
    let early = json!({"send": "diary", "id": "a", "command": "Note", "body": {"at": 1_i64 << 50}});
    site.run("script/a", "Run", json!({"effects": [early]}));
    site.wait_for("/v1/effects", "/totals/parked", json!(1));
    // Each scan of parked effects reruns the schema. Seeing two runs proves that one scan finished.
    let calls = || site.node.metric("phalanx_module_calls_total");
    for _ in 0..2 {
        let before = calls();
        wait::until("the parked effect is probed", SOON, || {
            (calls() > before).then_some(())
        });
    }
    assert!(!site.node.log().contains("resumed parked effects"));

    let retired = "const {events} = m.aggregates.diary;
        events.Written = events.Noted;
        events.Noted = {schema, replace: (data) => [{type: 'Written', data}]};";
    site.deploy("diary", &patched(&diary, retired));
    assert_eq!(site.history("diary/a")[1]["data"]["at"], 5);
}
