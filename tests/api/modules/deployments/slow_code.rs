//! Code that is slow, but within its CPU limit, does not make a deployment's checks time out.

use serde_json::json;

use super::{assert_refused, repeat, with_helpers};
use crate::cases::Fixture;
use crate::modules::{Modules as _, put};

/// A tally whose `statements` can call `slowly`, which returns its argument after a long loop.
fn source(statements: &str) -> String {
    let slowly = "const slowly = it => { for (let i = 0; i < 3e6; i++); return it; };";
    with_helpers("tally", &format!("{slowly} {statements}"))
}

fn serving_tally(statements: &str) -> Fixture {
    let site = Fixture::with(|setup| setup.set("MODULES__CPU_LIMIT_MS", 2000));
    site.deploy("tally", &source(statements));
    site
}

#[test]
fn a_slow_view_neither_blocks_a_deployment_nor_hides_a_changed_state() {
    let site = serving_tally("");
    repeat(&site, "tally/a", 1, 256);
    let slow = "scale = it => slowly(slowly(it));";
    let changed = put("tally", source(&format!("{slow} weigh = it => 2 * it;")));
    assert_refused(&site, &changed, "replay-diverged", "tally/a");
    let reply = site.deploy("tally", &source(slow));
    assert_eq!(reply["rebuilds"], json!([]));
}

#[test]
fn slow_events_after_fast_ones_neither_block_a_deployment_nor_hide_a_changed_state() {
    let site = serving_tally("");
    for _ in 0..4 {
        site.add("tally/a", 1);
    }
    repeat(&site, "tally/a", 2, 512);
    let changed = put("tally", source("weigh = it => it === 2 ? slowly(it) : 0;"));
    assert_refused(&site, &changed, "replay-diverged", "tally/a");
    let reply = site.deploy(
        "tally",
        &source("weigh = it => it === 2 ? slowly(it) : it;"),
    );
    assert_eq!(reply["sampled"], 1);
}

#[test]
fn a_search_through_a_slow_upcaster_continues_until_it_finds_the_event() {
    let optional = "m.views = {}; for (const it of [t.commands.Add, t.events.Added]) it.schema.properties.note = integer;";
    let site = serving_tally(optional);
    for _ in 0..8 {
        site.add("tally/a", 1);
    }
    site.run("tally/a", "Add", json!({"amount": 1, "note": 1}));
    for _ in 0..200 {
        site.add("tally/a", 1);
    }
    let upcasting =
        format!("{optional} Object.assign(t.events.Added, {{version: 2, upcast: {{1: slowly}}}});");
    site.deploy("tally", &source(&upcasting));
    let narrowed = format!("{upcasting} delete t.events.Added.schema.properties.note;");
    assert_refused(
        &site,
        &put("tally", source(&narrowed)),
        "schema-changed",
        "stored in tally/a",
    );
}
