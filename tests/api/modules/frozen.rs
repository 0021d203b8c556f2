//! Query responses while a view's rows are outdated, and once they stop updating.

use harness::http::Request;
use harness::live::Live;
use harness::wait;
use serde_json::{Value, json};

use super::bills::{in_store, on_both_stores, send_all};
use super::{Modules as _, SOON, item, post, tally, text};
use crate::cases::Fixture;

const VIEW: &str = "/v1/views/tally_totals";
const ROW: &str = "/v1/views/tally_totals/a";
const STATUS: &str = "/v1/projections/tally_totals";

/// A tally with an extra event, `Tipped`. Its view handler runs `first`, then counts in cents.
fn in_cents(first: &str) -> String {
    let statements = format!(
        "t.events.Tipped = t.events.Added;
        t.commands.Tip = {{decide: () => [{{type: 'Tipped', data: {{amount: 1}}}}]}};
        view.on.tally.Added = view.on.tally.Tipped = (data, {{id}}, rows) => {{
          {first} rows.put({{id, total: (rows.get(id)?.total ?? 0) + 100 * data.amount}});
        }};"
    );
    tally("tally", &statements)
}

/// A node with one shard, whose tally `a` has 100 euros.
fn in_euros(store: &str) -> Fixture {
    let site = Fixture::with(|setup| {
        let setup = in_store(setup, store).set("CLUSTER__SHARDS", 1);
        setup.set("MODULES__VERIFY_SAMPLE", 0)
    });
    site.deploy("tally", &tally("tally", ""));
    site.row("tally_totals/a", &site.add("tally/a", 100));
    site
}

#[test]
fn every_kind_of_answer_says_whether_its_rows_are_outdated() {
    let site = in_euros("sqlite");
    let paths = ["", "/a", "/none", "?group[select]=count"].map(|it| format!("{VIEW}{it}"));
    let queries: Value = paths.iter().map(|it| (it.as_str(), it.as_str())).collect();
    let mut live = Live::open(site.node.address, &queries);
    let mut expect = |is_outdated: bool| {
        for path in &paths {
            site.wait_for(path, "/lag/outdated", json!(is_outdated));
            live.until(path, |seen| {
                seen["lag"]["outdated"] == is_outdated
                    || seen["problem"]["lag"]["outdated"] == is_outdated
            });
        }
        let csv = site.answer(&Request::get(VIEW).header("Accept", "text/csv"));
        let lag = csv.header("Phalanx-Lag").unwrap();
        assert!(lag.ends_with(&format!("outdated={is_outdated}")), "{lag}");
    };
    expect(false);
    site.ok(&post(&format!("{STATUS}/pause"), json!({})));
    site.deploy("tally", &in_cents(""));
    expect(true);
    site.ok(&post(&format!("{STATUS}/resume"), json!({})));
    expect(false);
}

#[test]
fn a_live_query_shows_the_old_code_until_it_cannot_read_an_event_and_then_the_new() {
    on_both_stores(|store| {
        let site = in_euros(store);
        let zero = |id: u32| item(&format!("tally/{id}"), "Add", json!({"amount": 0}));
        send_all(&site, &Vec::from_iter((0..2000).map(zero)));
        site.wait_for(STATUS, "/lag/events", json!(0));
        let mut live = Live::open(site.node.address, &json!({"q": ROW}));

        // Each zero amount spins until the CPU limit, so the rebuild outlasts the test.
        site.deploy("tally", &in_cents("while (data.amount === 0);"));
        let added = site.add("tally/a", 1);
        assert_eq!(live.result_at("q", &added["position"])["total"], 101);
        assert_eq!(live.seen["q"]["lag"]["outdated"], true);

        site.run("tally/a", "Tip", json!({}));
        let last = site.add("tally/a", 1);
        site.wait_for(STATUS, "/whole", json!(false));
        let row = wait::until("both events count as lag", SOON, || {
            Some(site.get(ROW)).filter(|row| row["lag"]["events"].as_u64() >= Some(2))
        });
        assert_eq!(row["total"], 101);
        assert_eq!(row["lag"]["dead_letters"], 0);
        let fresh = format!("{ROW}?after={}&wait=1ms", text(&last["position"]));
        assert_eq!(site.send_once(&Request::get(&fresh)).code(), "view-behind");

        site.deploy("tally", &in_cents(""));
        let seen = live.until("q", |seen| {
            seen["result"]["total"].as_i64().is_some_and(|it| it != 101)
        });
        assert_eq!(seen["result"]["total"], 10_300);
        assert_eq!(seen["lag"]["outdated"], false);
    });
}
