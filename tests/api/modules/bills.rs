//! What the tests of `bills.js` and `owned.js` share.

use harness::backup::Ran;
use harness::erasure::erase_request;
use harness::node::NodeSetup;
use harness::postgres::Postgres;
use serde_json::{Value, json};

use super::{Modules as _, fixture, item, patched, post, text};
use crate::cases::Fixture;

/// Runs `test` with two values of `projections.store`: SQLite, and a new PostgreSQL database.
pub(super) fn on_both_stores(test: impl Fn(&str)) {
    test("sqlite");
    match Postgres::shared() {
        Ok(server) => test(&server.url(&server.database())),
        Err(why) => harness::skipped("views of bills in PostgreSQL", &why),
    }
}

pub(super) fn in_store(setup: NodeSetup, store: &str) -> NodeSetup {
    setup.set("PROJECTIONS__STORE", store)
}

/// A node that serves `bills.js`, patched by `statements`.
pub(super) fn billing(store: &str, statements: &str) -> Fixture {
    let site = Fixture::with(|setup| in_store(setup, store));
    site.deploy("bills", &bills(statements));
    site
}

/// `bills.js`, patched by `statements`. A view with shared rows keeps those of erased aggregates, unless it says otherwise.
pub(super) fn bills(statements: &str) -> String {
    let keeping = "for (const it of Object.values(m.views ?? {})) {
          if (it.scope || it.from || it.onDemand) delete it.keepsErased;
          else if (!it.onErased) it.keepsErased ??= true;
        }";
    patched(&fixture("bills"), &format!("{statements}\n{keeping}"))
}

pub(super) fn charge(site: &Fixture, bill: &str, person: &str, amount: i64) -> Value {
    let body = json!({"person": person, "amount": amount});
    site.run(&format!("bill/{bill}"), "Charge", body)
}

/// Charges 1 to the bills `b0`, `b1`, ... of the people `p0`, `p1`, ...
pub(super) fn charge_many(site: &Fixture, count: usize) {
    let one = |n| {
        let body = json!({"person": format!("p{n}"), "amount": 1});
        item(&format!("bill/b{n}"), "Charge", body)
    };
    send_all(site, &(0..count).map(one).collect::<Vec<_>>());
}

pub(super) fn send_all(site: &Fixture, items: &[Value]) {
    for items in items.chunks(100) {
        let answer = site.ok(&post("/v1/commands", json!({"commands": items})));
        let results = answer["results"].as_array().unwrap();
        assert!(
            results.iter().all(|it| it["body"]["code"].is_null()),
            "{answer}"
        );
    }
}

/// All rows of a view, once it has every stored event.
pub(super) fn rows(site: &Fixture, view: &str) -> Vec<Value> {
    let mut http = site.node.client();
    let present = harness::views::present(&mut http);
    harness::views::rows(&mut http, view, &present)
}

pub(super) fn letters(site: &Fixture, view: &str) -> Value {
    rows(site, view);
    site.get(&format!("/v1/projections/{view}/dead-letters"))["dead_letters"].take()
}

/// `what` is `retry` or `skip`.
pub(super) fn attempt_all(site: &Fixture, view: &str, what: &str) -> Value {
    rows(site, view);
    let target = format!("/v1/projections/{view}/dead-letters/{what}");
    site.ok(&post(&target, json!({})))
}

pub(super) fn build_of(site: &Fixture, view: &str) -> Value {
    let status = site.get(&format!("/v1/projections/{view}"));
    assert!(status["build"].is_u64(), "{status}");
    status["build"].clone()
}

pub(super) fn rebuild(site: &Fixture, view: &str) {
    let (before, target) = (build_of(site, view), format!("/v1/projections/{view}"));
    site.ok(&post(&format!("{target}/rebuild"), json!({})));
    harness::wait::until("a rebuild ends", super::SOON, || {
        (build_of(site, view) != before).then_some(())
    });
}

/// Erases an aggregate, and runs `phalanx purge --wait`.
pub(super) fn purge(site: &Fixture, aggregate: &str) -> Ran {
    text(&site.ok(&erase_request(aggregate))["position"]);
    Ran::asking(site.node.address, &["purge", "--wait"])
}
