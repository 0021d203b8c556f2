//! Views do not hold each other up.

use serde_json::json;

use super::bills::{billing, bills, build_of, charge, on_both_stores, rows, send_all};
use super::{Modules as _, item, post};

#[test]
fn an_own_write_is_read_before_a_slow_view_has_caught_up() {
    const SLOW: &str = "m.views.slow = {key: 'id', columns: {id: 'text'}, on: {person: {Named: (_, {id}, rows) => {
        for (let turn = 0; turn < 500000; turn++);
        rows.put({id});
    }}}};";
    on_both_stores(|store| {
        let site = billing(store, SLOW);
        rows(&site, "slow");
        site.ok(&post("/v1/projections/slow/pause", json!({})));
        let name = |n| item(&format!("person/p{n}"), "Name", json!({"name": ""}));
        send_all(&site, &(0..1000).map(name).collect::<Vec<_>>());
        site.ok(&post("/v1/projections/slow/resume", json!({})));

        for total in 1..=30 {
            let reply = charge(&site, "a", "ada", 1);
            assert_eq!(site.row("bill_totals/a", &reply)["total"], total);
        }
        let slow = site.get("/v1/projections/slow");
        assert!(slow["lag"]["events"].as_u64() > Some(0), "{slow}");
    });
}

#[test]
fn a_row_whose_key_is_in_another_row_is_read_for_thousands_of_events() {
    const CHAINED: &str = "m.views.chained = {key: 'id', columns: {id: 'text', next: 'text'}, on: {
        bill: {Charged: ({person}, {id}, rows) => {
            const own = rows.get(id);
            rows.put({id, next: own ? `${rows.get(own.next)?.next}` : person.toUpperCase()});
        }},
    }};";
    on_both_stores(|store| {
        let site = billing(store, "m.views = {};");
        let one = |n| {
            let body = json!({"person": format!("p{}", n / 2), "amount": 1});
            item(&format!("bill/b{}", n / 2), "Charge", body)
        };
        send_all(&site, &(0..20_000).map(one).collect::<Vec<_>>());
        site.deploy("bills", &bills(&format!("m.views = {{}}; {CHAINED}")));
        site.wait_for("/v1/projections/chained", "/whole", json!(true));
        let page = site.get("/v1/views/chained?next=undefined&page[count]=true");
        assert_eq!(page["total"], 10_000, "{page}");
    });
}

#[test]
fn a_deployment_leaves_the_streams_of_unchanged_views_open() {
    on_both_stores(|store| {
        let site = billing(store, "");
        site.row("bill_totals/a", &charge(&site, "a", "ada", 1));
        let build = build_of(&site, "bill_totals");
        let mut changes =
            harness::sse::Stream::open(site.node.address, "/v1/views/bill_totals/changes", None);
        assert_eq!(changes.told().kind, "reset");

        site.deploy(
            "bills",
            &bills("m.views.newest_bills.version = 2; delete m.views.person_totals;"),
        );
        site.wait_for("/v1/projections/newest_bills", "/version", json!(2));
        charge(&site, "a", "ada", 2);
        let change = changes.told();
        assert_eq!(change.kind, "change", "{change:?}");
        assert_eq!(build_of(&site, "bill_totals"), build);
    });
}
