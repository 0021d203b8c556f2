//! The private tables and the links of views.

use harness::erasure::erase_request;
use serde_json::json;

use super::bills::{billing, bills, charge, letters, on_both_stores, rebuild, rows};
use super::{Modules as _, put, reasons, text};
use crate::cases::assert_problem;

/// A view of sums that tracks each bill's share, to subtract it on erasure.
const SUMS: &str = "
    const add = (rows, id, amount) => rows.put({id, total: (rows.get(id)?.total ?? 0) + amount});
    m.views = {sums: {
      key: 'id', columns: {id: 'text', total: 'integer'},
      tables: {shares: {key: 'bill', columns: {bill: 'text', person: 'text', amount: 'integer'}}},
      on: {bill: {Charged({person, amount}, {id}, rows) {
        const shares = rows.table('shares');
        shares.put({bill: id, person, amount: (shares.get(id)?.amount ?? 0) + amount});
        add(rows, person, amount);
      }}},
      onErased: {bill({id}, rows) {
        const share = rows.table('shares').get(id);
        if (share) add(rows, share.person, -share.amount);
        rows.table('shares').delete(id);
      }},
    }};";

#[test]
fn a_private_table_keeps_its_rows_apart_through_a_rebuild_and_a_restart() {
    on_both_stores(|store| {
        let mut site = billing(store, SUMS);
        // The key `ada` is in both tables.
        for (bill, amount) in [("ada", 1), ("b", 20), ("ada", 300)] {
            charge(&site, bill, "ada", amount);
        }
        assert_eq!(rows(&site, "sums"), [json!({"id": "ada", "total": 321})]);
        rebuild(&site, "sums");
        site.kill_and_restart();
        site.ok(&erase_request("bill/ada"));
        site.wait_for("/v1/views/sums/ada", "/total", json!(20));

        let narrowed = format!("{SUMS} m.views.sums.tables.shares.columns.amount = 'text';");
        site.deploy("bills", &bills(&narrowed));
        let reason = harness::wait::poll(super::SOON, || {
            Some(letters(&site, "sums")[0]["reason"].as_str()?.to_owned())
        });
        assert!(reason.unwrap().contains("`amount` of table `shares`"));
    });
}

#[test]
fn a_link_follows_deployments_and_holds_its_target() {
    let site = billing("sqlite", "");
    let linking = |links: &str| {
        let source = format!(
            "export default {{api: 3, views: {{debts: {{from: 'bill', key: 'id', \
             columns: {{id: 'text', person: 'text', total: 'integer'}}, links: {{{links}}}}}}}}};"
        );
        site.importing(&source, "bills", &["bill", "person_totals"])
    };
    site.deploy("debts", &linking(""));
    charge(&site, "a", "ada", 5);
    charge(&site, "b", "ada", 6);
    site.deploy(
        "debts",
        &linking("all: {column: 'person', view: 'person_totals'}"),
    );
    site.wait_for(
        "/v1/views/debts?id=a&page[with]=all",
        "/rows/0/all/total",
        json!(11),
    );

    for (link, words) in [
        ("all: {column: 'person', view: 'nobody'}", "`nobody`"),
        ("all: {column: 'total', view: 'debts'}", "a different type"),
        ("all: {column: 'typo', view: 'debts'}", "visible column"),
    ] {
        let refused = site.answer(&put("debts", linking(link)));
        assert_problem(&refused, 422, "module-invalid");
        assert!(refused.text().contains(words), "{}", refused.text());
    }
    let removal = put("bills", bills("delete m.views.person_totals;"));
    assert_eq!(reasons(&site.answer(&removal))[0], "in-use");
}

#[test]
fn a_time_beyond_the_last_names_the_range() {
    let site = billing(
        "sqlite",
        "m.views = {ends: {key: 'id', columns: {id: 'text', at: 'time'}, on: {bill: {
            Charged: ({amount}, {id}, rows) => rows.put({id, at: Date.UTC(9999, 11, 30, 22) + amount})}}}};",
    );
    charge(&site, "last", "ada", 0);
    charge(&site, "beyond", "ada", 1);
    assert_eq!(rows(&site, "ends").len(), 1);
    let letters = letters(&site, "ends");
    assert!(
        text(&letters[0]["reason"]).contains("to 9999-12-30T22:00:00Z"),
        "{letters}"
    );
}

#[test]
fn a_time_without_an_offset_names_the_wanted_form() {
    let site = billing(
        "sqlite",
        "m.views = {times: {from: 'bill', key: 'id', columns: {id: 'text', person: 'time'}}};",
    );
    charge(&site, "a", "2021-01-02 09:30:00", 1);
    let letters = letters(&site, "times");
    let form = "RFC 3339 time with `Z` or an offset";
    assert!(text(&letters[0]["reason"]).contains(form), "{letters}");
}
