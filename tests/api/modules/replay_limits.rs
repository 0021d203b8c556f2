//! Events accepted within the CPU and memory limits also replay within them.

use serde_json::json;

use super::{Modules as _, command, tally, text, two_shards};
use crate::cases::{Fixture, assert_problem};

/// Each event copies a state of 8,000 keys.
const COPYING: &str = "
    t.initial = {total: 0, keys: Object.fromEntries(Array.from({length: 8000}, (_, n) => [`k${n}`, n]))};
    const copy = (state, {amount}) => ({total: state.total + 1, keys: {...state.keys, [`k${amount}`]: 0}});
    t.events.Added.evolve = copy;";

fn limited(setting: &str, limit: usize) -> Fixture {
    Fixture::with(|setup| {
        (harness::load::patient(two_shards(setup)).set(setting, limit))
            .set("MODULES__ENGINES", 1)
            .set("MODULES__VERIFY_SAMPLE", 0)
    })
}

#[test]
fn each_event_of_a_replay_has_its_own_cpu_limit_and_a_failure_names_its_event() {
    let mut site = limited("MODULES__CPU_LIMIT_MS", 100);
    site.deploy("tally", &tally("tally", COPYING));
    for amount in 1..=240 {
        site.add("tally/a", amount);
    }
    site.kill_and_restart();
    site.wait_for("/v1/aggregates/tally/a", "/state/total", json!(240));

    let looping = "t.events.Added.evolve = (state, data) => { while (data.amount === 100); return copy(state, data); };";
    site.deploy("tally", &tally("tally", &format!("{COPYING} {looping}")));
    let refused = site.answer(&command("tally/a", "Remind", json!({})).key("again"));
    assert_problem(&refused, 500, "aggregate-quarantined");
    let problem = refused.json();
    for words in ["event 100 ", "cpu_limit_ms"] {
        assert!(text(&problem["detail"]).contains(words), "{problem}");
    }
}

#[test]
fn events_that_exceed_the_heap_only_together_replay() {
    let mut site = limited("MODULES__HEAP_BYTES", 8 << 20);
    let bulky = "t.events.Added.schema = {type: 'object'};
        t.commands.Add.decide = (_, body) => [{type: 'Added', data: {...body, list: Array(2000).fill({a: 1})}}];";
    site.deploy("tally", &tally("tally", bulky));
    for _ in 0..80 {
        site.add("tally/a", 1);
    }
    site.kill_and_restart();
    assert_eq!(site.state("tally/a")["total"], 80);
}

#[test]
fn the_cached_states_of_other_aggregates_fail_no_command() {
    let site = limited("MODULES__HEAP_BYTES", 8 << 20);
    // A command fits into the heap beside its own state, but not beside a full cache.
    let sparse = "t.initial = {total: 0, slots: Array(4000).fill({})};
        t.events.Added.evolve = (state) => (new ArrayBuffer(6 << 20), {...state, total: state.total + 1});";
    site.deploy("tally", &tally("tally", sparse));
    for id in (0..40).chain(0..40) {
        site.add(&format!("tally/{id}"), 1);
    }
    assert_eq!(site.state("tally/0")["total"], 2);
}
