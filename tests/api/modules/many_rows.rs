//! Handlers that read many rows for one event.

use std::ops::Range;

use serde_json::{Value, json};

use super::bills::{in_store, letters, on_both_stores};
use super::round_trips::calls_of;
use super::{Modules as _, fixture, patched, text};
use crate::cases::Fixture;

/// A body of `Buy` with N of each product `pN`. `read` is `get` or `getMany`.
pub(super) fn basket(products: Range<usize>, read: &str) -> Value {
    let lines = products.map(|n| json!({"sku": format!("p{n}"), "count": n}));
    json!({"lines": Vec::from_iter(lines), "read": read})
}

/// A node that serves `stock.js`, patched by `statements`.
pub(super) fn stocked(store: &str, statements: &str) -> Fixture {
    let site = Fixture::with(|setup| in_store(setup, store).set("MODULES__CPU_LIMIT_MS", 5000));
    site.deploy("stock", &patched(&fixture("stock"), statements));
    site
}

#[test]
fn an_event_with_many_lines_takes_a_few_calls() {
    on_both_stores(|store| {
        let mut site = stocked(store, "");
        for round in 1..=2_usize {
            for (products, read) in [(0..1000, "getMany"), (1000..1200, "get")] {
                let calls = calls_of(&site, || {
                    let bought = site.run("basket/b", "Buy", basket(products.clone(), read));
                    for n in products.step_by(99) {
                        assert_eq!(site.row(&format!("sold/p{n}"), &bought)["count"], round * n);
                    }
                });
                assert!((2.0..20.0).contains(&calls), "{read}: {calls} calls");
            }
            if round == 1 {
                // Restart, so that rows are read from the database.
                site.stop_and_restart();
            }
        }
    });
}

#[test]
fn a_refused_get_many_makes_a_dead_letter_that_says_why() {
    let site = stocked(
        "sqlite",
        "m.views.scoped = {...m.views.sold, scope: 'aggregate'};",
    );
    let mut mistyped = basket(0..3, "getMany");
    mistyped["lines"][2]["sku"] = json!(7);
    site.run("basket/p0", "Buy", mistyped);
    site.run("basket/long", "Buy", basket(0..1001, "getMany"));
    for (view, words) in [
        ("sold", "at most 1000 keys"),
        ("sold", "it must be a string"),
        ("scoped", "`p1` does not belong to this aggregate"),
    ] {
        site.wait_for(
            &format!("/v1/projections/{view}"),
            "/dead_letters",
            json!(2),
        );
        let letters = letters(&site, view);
        let says = |it: &Value| text(&it["reason"]).contains(words);
        assert!(letters.as_array().unwrap().iter().any(says), "{letters}");
    }
}
