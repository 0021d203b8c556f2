//! Every kind of live query matches the equivalent GET as rows change, on SQLite and PostgreSQL.

use harness::erasure::erase_request;
use harness::http::Request;
use harness::live::Live;
use serde_json::{Value, json};

use super::bills::{attempt_all, billing, charge, on_both_stores, purge, rebuild};
use super::{Modules as _, fixture, patched, serving, tally, text};

const EDGES: &str = "m.views.edges = {
    from: 'bill', key: 'id', columns: {id: 'text', person: 'text', total: 'integer', tags: 'list'},
    row: ({person, total}) => ({person, total, tags: [person, 'all']}),
    links: {payer: {column: 'person', view: 'person_totals'}},
};";

#[test]
fn each_kind_of_query_equals_its_get_as_rows_enter_and_leave() {
    on_both_stores(|store| {
        let site = billing(store, EDGES);
        site.deploy("owned", &fixture("owned"));
        let paths = [
            "edges?",
            "edges/a?",
            "edges?person=b&page[count]=true",
            "edges?person[in]=c,d&total=3",
            "edges?tags[has]=b",
            "edges?total[gt]=2&sort=-total&limit=1",
            "edges?id=a&page[with]=payer",
            "edges?person=c&group[by]=person&group[select]=sum:total",
            "edges?id=a&group[by]=payer.total",
            "edges?id=a&payer.total[gt]=2&group[select]=distinct:person",
            "edges?id=a&group[by]=id&group[having]=max:payer.total:gt:2",
            "edges?walk[edge]=id,person&walk[from]=a&walk[depth]=3",
            "bill_states_now/a?",
            "bill_lines_now/a%2F2?",
        ];
        let queries = paths.iter().map(|it| (*it, format!("/v1/views/{it}")));
        let mut live = Live::open(site.node.address, &queries.collect());
        let mut compare = |reply: Value| {
            for path in paths {
                let target = format!("/v1/views/{path}&after={}", text(&reply["position"]));
                let mut expected = site.send(&Request::get(&target)).json();
                expected.as_object_mut().unwrap().remove("lag");
                if expected["code"] == "row-not-found" {
                    expected = Value::Null;
                }
                live.until(path, |seen| {
                    seen["cursor"].is_string() && seen["result"] == expected
                });
            }
        };
        compare(charge(&site, "a", "b", 1));
        compare(charge(&site, "b", "b", 5));
        compare(charge(&site, "a", "c", 2));
        rebuild(&site, "edges");
        compare(charge(&site, "b", "c", 1));
        compare(site.ok(&erase_request("bill/a")));
    });
}

#[test]
fn a_skipped_dead_letter_and_a_purge_reach_an_open_stream() {
    let site = billing("sqlite", "");
    let mut live = Live::open(
        site.node.address,
        &json!({"q": "/v1/views/person_totals/ada"}),
    );
    for (bill, amount) in [("a", 1), ("a", 13), ("a", 2), ("b", 10)] {
        charge(&site, bill, "ada", amount);
    }
    live.expect("q", "/result/total", 11);
    live.expect("q", "/lag/dead_letters", 1);
    attempt_all(&site, "person_totals", "skip");
    live.expect("q", "/result/total", 13);
    purge(&site, "bill/a").ok();
    live.expect("q", "/result/total", 10);
}

#[test]
fn a_query_follows_its_view_through_deployments() {
    let site = serving(&[]);
    let mut live = Live::open(site.node.address, &json!({"q": "/v1/views/tally_totals/a"}));
    live.expect("q", "/problem/code", "unknown-view");
    site.deploy("tally", &fixture("tally"));
    site.add("tally/a", 1);
    live.expect("q", "/result/total", 1);
    for (total, statement) in [
        (2, ""),
        (3, "view.store = 'other';"),
        (4, "view.onDemand = true;"),
        (5, "view.onDemand = true;"),
    ] {
        let handler =
            format!("view.on.tally.Added = (_, {{id}}, rows) => rows.put({{id, total: {total}}});");
        site.deploy("tally", &tally("tally", &format!("{handler} {statement}")));
        live.expect("q", "/result/total", total);
    }
    site.deploy("tally", &patched(&fixture("tally"), "delete m.views;"));
    live.expect("q", "/problem/code", "unknown-view");
}
