//! What a paused, frozen or outdated view no longer shows: hidden columns, and the rows of erased aggregates.

use harness::cluster::Cluster;
use harness::erasure::erase_request;
use harness::http::Request;
use harness::live::Live;
use harness::postgres::Postgres;
use harness::{skipped, temp_dir};
use serde_json::{Value, json};

use super::bills::{billing, bills, charge, in_store, letters, on_both_stores, rows, send_all};
use super::{Modules, each, fixture, item, post};
use crate::cases::Fixture;

const STAFF: &str = "m.views = {
    staff: {
      from: 'bill', key: 'id', links: {payer: {column: 'person', view: 'staff'}},
      columns: {id: 'text', person: {type: 'text', searchable: true}, total: 'integer'},
    },
    desks: {from: 'bill', key: 'id', columns: {id: 'text'}, links: {of: {column: 'id', view: 'staff'}}},
};";

/// `action` is `pause` or `resume`.
fn operate(site: &impl Modules, view: &str, action: &str) {
    site.ok(&post(
        &format!("/v1/projections/{view}/{action}"),
        json!({}),
    ));
}

fn keys(site: &impl Modules, view: &str) -> Value {
    each(&site.get(&format!("/v1/views/{view}"))["rows"], "id")
}

#[test]
fn a_column_that_becomes_hidden_is_gone_before_the_rebuild_ends() {
    on_both_stores(|store| {
        let mut site = billing(store, STAFF);
        let charged = charge(&site, "a", "secret", 7);
        site.row("staff/a", &charged);
        site.row("desks/a", &charged);
        let mut live = Live::open(site.node.address, &json!({"q": "/v1/views/staff/a"}));
        live.expect("q", "/result/person", "secret");

        operate(&site, "staff", "pause");
        let hiding = "m.views.staff.columns.person = {type: 'text', hidden: true};
            delete m.views.staff.links;";
        site.deploy("bills", &bills(&format!("{STAFF} {hiding}")));
        let check = |site: &Fixture| {
            let shown = json!({"id": "a", "total": 7});
            assert_eq!(site.get("/v1/views/staff")["rows"][0], shown);
            assert_eq!(site.row("staff/a", &charged), shown);
            let linking = site.get("/v1/views/desks?page[with]=of");
            assert_eq!(linking["rows"][0]["of"], shown);
            for query in [
                "person=secret",
                "person[search]=secret",
                "sort=person",
                "page[fields]=person",
                "page[with]=payer",
                "group[by]=person",
            ] {
                let answer = site.send_once(&Request::get(&format!("/v1/views/staff?{query}")));
                assert_eq!(answer.status, 400, "{query}: {}", answer.text());
            }
        };
        check(&site);
        live.expect("q", "/result", json!({"id": "a", "total": 7}));
        drop(live);
        site.stop_and_restart();
        check(&site);
    });
}

#[test]
fn a_live_query_loses_a_column_that_its_paused_link_hides() {
    on_both_stores(|store| {
        let site = billing(store, STAFF);
        let charged = charge(&site, "a", "secret", 7);
        site.row("staff/a", &charged);
        site.row("desks/a", &charged);
        operate(&site, "staff", "pause");
        // The cursor of the first result is beyond the paused view.
        site.row("desks/b", &charge(&site, "b", "secret", 1));
        let query = json!({"q": "/v1/views/desks?page[with]=of"});
        let mut live = Live::open(site.node.address, &query);
        live.expect("q", "/result/rows/0/of/person", "secret");

        let hiding = "m.views.staff.columns.person = {type: 'text', hidden: true};
            delete m.views.staff.links;";
        site.deploy("bills", &bills(&format!("{STAFF} {hiding}")));
        live.expect("q", "/result/rows/0/of", json!({"id": "a", "total": 7}));
        live.expect("q", "/lag/outdated", true);
    });
}

#[test]
fn a_paused_view_serves_no_scoped_row_of_an_erased_aggregate() {
    on_both_stores(|store| {
        let mut site = billing(store, "");
        site.deploy("owned", &fixture("owned"));
        for bill in ["a", "b", "c"] {
            charge(&site, bill, "ada", 1);
        }
        for view in ["bill_lines", "bill_states"] {
            rows(&site, view);
            operate(&site, view, "pause");
        }
        let mut live = Live::open(site.node.address, &json!({"q": "/v1/views/bill_states"}));
        live.expect("q", "/result/rows/0/id", "a");

        charge(&site, "a", "ada", 1);
        charge(&site, "c", "ada", 1);
        site.ok(&erase_request("bill/a"));
        site.wait_for(
            "/v1/views/bill_lines_now/a",
            "/code",
            json!("row-not-found"),
        );
        assert_eq!(keys(&site, "bill_lines"), json!(["b", "b/1", "c", "c/1"]));
        live.expect("q", "/result/rows/0/id", "b");
        drop(live);

        site.ok(&erase_request("bill/b"));
        site.kill_and_restart();
        assert_eq!(keys(&site, "bill_lines"), json!(["c", "c/1"]));
        operate(&site, "bill_lines", "resume");
        let resumed = each(&rows(&site, "bill_lines").into(), "id");
        assert_eq!(resumed, json!(["c", "c/1", "c/2"]));
        assert_eq!(letters(&site, "bill_lines"), json!([]));
    });
}

#[test]
fn frozen_rows_of_an_erased_aggregate_are_not_served() {
    let scoped = "m.views = {sums: {...m.views.bill_totals, scope: 'aggregate'}};";
    // The old code cannot read the new events. The new code spins at each zero, so the rebuild outlasts the test.
    let stalling =
        "Object.assign(m.aggregates.bill.events.Charged, {version: 2, upcast: {1: (it) => it}});
        m.views.sums.version = 2;
        m.views.sums.on = {bill: {Charged: ({amount}) => { while (amount === 0); }}};";
    on_both_stores(|store| {
        let site = Fixture::with(|setup| {
            let setup = in_store(setup, store).set("CLUSTER__SHARDS", 1);
            setup.set("MODULES__VERIFY_SAMPLE", 0)
        });
        site.deploy("bills", &bills(scoped));
        let zero = json!({"person": "ada", "amount": 0});
        let zero = |id: u32| item(&format!("bill/z{id}"), "Charge", zero.clone());
        send_all(&site, &Vec::from_iter((0..2000).map(zero)));
        site.row("sums/a", &charge(&site, "a", "ada", 1));
        site.deploy("bills", &bills(&format!("{scoped} {stalling}")));
        charge(&site, "b", "ada", 1);
        site.wait_for("/v1/projections/sums", "/whole", json!(false));

        site.ok(&erase_request("bill/a"));
        site.wait_for("/v1/views/sums?limit=1", "/rows/0/id", json!("z0"));
        assert_eq!(site.get("/v1/views/sums")["lag"]["outdated"], true);
    });
}

#[test]
fn the_parked_event_of_an_erased_aggregate_is_not_quoted_by_a_paused_view() {
    let quoting =
        "m.views.person_totals.on.bill.Charged = ({person}) => { throw new Error(person); };";
    let site = billing("sqlite", quoting);
    charge(&site, "a", "first-name", 1);
    charge(&site, "b", "second-name", 1);
    rows(&site, "person_totals");
    operate(&site, "person_totals", "pause");
    site.ok(&erase_request("bill/a"));
    let target = "/v1/projections/person_totals/dead-letters";
    harness::wait::until("the reason is withheld", super::SOON, || {
        (!site.get(target).to_string().contains("first-name")).then_some(())
    });
    assert!(site.get(target).to_string().contains("second-name"));
}

#[test]
fn no_node_of_a_shared_store_serves_the_paused_row_of_an_erased_aggregate() {
    let server = match Postgres::shared() {
        Ok(server) => server,
        Err(why) => return skipped("an erasure in a paused view of PostgreSQL", &why),
    };
    let (directory, database) = (temp_dir(), server.database());
    let cluster = Cluster::started_with(directory.path(), |setup| {
        in_store(setup, &server.url(&database))
    });
    let nodes = [1, 2, 3].map(|id| cluster.node(id));
    let on_demand = "m.views.now = {...m.views.desks, links: undefined, onDemand: true};";
    nodes[0].deploy("bills", &bills(&format!("{STAFF} {on_demand}")));
    for bill in ["a", "b"] {
        let body = json!({"person": "ada", "amount": 1});
        nodes[0].run(&format!("bill/{bill}"), "Charge", body);
        for node in nodes {
            node.wait_for(&format!("/v1/views/staff/{bill}"), "/total", json!(1));
        }
    }
    operate(nodes[0], "staff", "pause");
    for node in nodes {
        node.wait_for("/v1/projections/staff", "/state", json!("paused"));
    }
    nodes[0].ok(&erase_request("bill/a"));
    for node in nodes {
        node.wait_for("/v1/views/now/a", "/code", json!("row-not-found"));
        assert_eq!(keys(node, "staff"), json!(["b"]));
    }
}
