//! Measures a module's views. `PHALANX_OLDER` names an optional binary to compare.

use std::time::{Duration, Instant};

use harness::client::{deposit, open};
use harness::{measured, wait};
use serde_json::json;

use super::bills::{bills, build_of, charge_many, rows, send_all};
use super::many_rows::{basket, stocked};
use super::round_trips::calls_of;
use super::{Modules as _, item, post};
use crate::cases::Fixture;

const PEOPLE: &str = "m.views.people = {key: 'id', columns: {id: 'text'},
    on: {person: {Named: (_, {id}, rows) => rows.put({id})}}};";
const BILLS: usize = 10_000;
const EVENTS: u32 = 100_000;
const ROUNDS: usize = 3;

#[test]
#[ignore = "a measurement: PHALANX_BINARY=<optimised node> PHALANX_OLDER=<another>"]
fn the_costs_of_views() {
    let older = std::env::var("PHALANX_OLDER").ok();
    for binary in std::iter::once(None).chain(older.map(Some)) {
        let name = if binary.is_some() { "older" } else { "this" };
        let site = Fixture::with(|setup| match &binary {
            Some(binary) => setup.built_as(binary),
            None => setup,
        });
        site.deploy("bills", &bills(PEOPLE));
        let named = |n| item(&format!("person/p{n}"), "Name", json!({"name": ""}));
        send_all(&site, &(0..1000).map(named).collect::<Vec<_>>());
        let report = |what: &str, value: String| measured(&format!("{name}: {what}"), value);

        let rare = [1, 9].map(|rounds| {
            (0..rounds).for_each(|_| charge_many(&site, BILLS));
            for view in ["bill_totals", "person_totals", "newest_bills"] {
                rows(&site, view);
            }
            median(|| rebuild(&site, "people", pause))
        });
        report(
            "a rare type's rebuild, then beside ten times the log",
            format!("{rare:?}"),
        );

        let took = median(|| rebuild(&site, "bill_totals", pause));
        let rate = f64::from(EVENTS) / took.as_secs_f64();
        report(
            "events a second in a module's rebuild",
            format!("{rate:.0}"),
        );

        site.ok(&open("a"));
        let mut longest = Duration::ZERO;
        rebuild(&site, "bill_totals", || {
            let (reply, began) = (site.ok(&deposit("a", 1)), Instant::now());
            site.row("accounts/a", &reply);
            longest = longest.max(began.elapsed());
        });
        report(
            "the longest read of an own write beside it",
            format!("{longest:?}"),
        );

        for query in ["limit=20", "limit=20&sort=-total"] {
            let before = site.node.processor_time();
            (0..200).for_each(|_| drop(site.get(&format!("/v1/views/bill_totals?{query}"))));
            let spent = site.node.processor_time().saturating_sub(before) / 200;
            report(&format!("processor time of {query}"), format!("{spent:?}"));
        }
    }
}

#[test]
#[ignore = "a measurement: PHALANX_BINARY=<optimised node>"]
fn the_cost_of_600_updates_in_short_and_long_orders() {
    for (lines, read) in [(1, "get"), (200, "get"), (200, "getMany")] {
        let site = stocked("sqlite", "");
        let order = |n: usize| item(&format!("basket/b{n}"), "Buy", basket(n..n + lines, read));
        send_all(&site, &Vec::from_iter((0..600).step_by(lines).map(order)));
        assert_eq!(rows(&site, "sold").len(), 600);
        let took = median(|| rebuild(&site, "sold", pause));
        let calls = calls_of(&site, || {
            rebuild(&site, "sold", pause);
        });
        measured(
            &format!("a rebuild from {lines}-line orders with {read}"),
            format!("{took:?}, {calls} calls"),
        );
    }
}

fn pause() {
    wait::let_pass(Duration::from_millis(2));
}

fn rebuild(site: &Fixture, view: &str, mut meanwhile: impl FnMut()) -> Duration {
    let (before, began) = (build_of(site, view), Instant::now());
    site.ok(&post(&format!("/v1/projections/{view}/rebuild"), json!({})));
    while build_of(site, view) == before {
        assert!(
            began.elapsed() < 5 * super::SOON,
            "the rebuild does not end"
        );
        meanwhile();
    }
    began.elapsed()
}

fn median(mut measure: impl FnMut() -> Duration) -> Duration {
    let mut times: Vec<_> = (0..ROUNDS).map(|_| measure()).collect();
    times.sort();
    times[ROUNDS / 2]
}
