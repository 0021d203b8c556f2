//! Later versions of a module read what earlier ones have stored.

use harness::http::Request;
use serde_json::{Value, json};

use super::{
    Modules as _, activate, command, each, fixture, serving, subscribe, tally, two_shards,
};
use crate::cases::{Fixture, assert_problem};

/// `Added` counts in tenths from version 2 on, and in hundredths from 3 on. The state stays in units.
fn in_fractions(version: u32) -> String {
    format!(
        "const factor = 10 ** {}, steps = [[1, it => ({{parts: it.amount * 10}})], [2, it => ({{parts: it.parts * 10}})]];
        t.events.Added = {{
          version: {version}, upcast: Object.fromEntries(steps.slice(0, {})), schema: object({{parts: integer}}),
          evolve: (it, data) => ({{total: it.total + data.parts / factor}}),
        }};
        t.commands.Add.decide = (_, body) => [{{type: 'Added', data: {{parts: body.amount * factor}}}}];
        view.version = {version};
        view.on.tally.Added = (data, {{id}}, rows) => rows.put({{id, total: (rows.get(id)?.total ?? 0) + data.parts}});
        feed.on.tally.Added = data => ({{type: 'added', data: {{amount: data.parts}}}});",
        version - 1,
        version - 1,
    )
}

#[test]
fn every_reader_gets_upcast_events() {
    let mut site = serving(&["tally"]);
    site.add("tally/a", 1);
    site.deploy("tally", &tally("tally", &in_fractions(2)));
    site.add("tally/a", 2);
    assert_eq!(
        each(&site.history("tally/a"), "data"),
        json!([{"parts": 10}, {"parts": 20}])
    );
    site.deploy("tally", &tally("tally", &in_fractions(3)));
    site.add("tally/a", 3);
    for round in ["live", "restarted"] {
        let history = site.history("tally/a");
        assert_eq!(
            each(&history, "data"),
            json!([{"parts": 100}, {"parts": 200}, {"parts": 300}])
        );
        assert_eq!(
            history[0]["dataschema"],
            "phalanx:/v1/types/tally/events/Added/3"
        );
        assert_eq!(site.state("tally/a"), json!({"total": 6}));
        assert_eq!(
            site.get("/v1/aggregates/tally/a?at_sequence=2")["state"],
            json!({"total": 3})
        );
        site.wait_for("/v1/views/tally_totals/a", "/total", json!(600));
        site.ok(&subscribe(round, "tally_feed"));
        assert_eq!(
            each(&each(&site.pull(round, 3), "data"), "amount"),
            json!([100, 200, 300])
        );
        site.kill_and_restart();
    }
}

#[test]
fn a_retired_event_is_read_as_its_replacements() {
    let site = serving(&["tally"]);
    site.add("tally/a", 2);
    site.add("tally/a", 0);
    let last = site.add("tally/a", 1);
    let retired = "t.events.Ticked = {evolve: it => ({total: it.total + 1})};
        t.events.Added = {schema: t.events.Added.schema, replace: data => Array(data.amount).fill({type: 'Ticked'})};
        t.commands.Tick = {decide: () => [{type: 'Ticked'}]};
        view.version = 2;
        view.on.tally = {Ticked: (_, {id}, rows) => rows.put({id, total: (rows.get(id)?.total ?? 0) + 100})};
        feed.on.tally = {Ticked: () => ({type: 'added', data: {amount: 1}})};";
    site.deploy("tally", &tally("tally", retired));
    assert_eq!(
        site.run("tally/a", "Tick?state=true", json!({}))["state"],
        json!({"total": 4})
    );
    let history = site.history("tally/a");
    assert_eq!(each(&history, "type"), Value::from(["Ticked"; 4]));
    assert_eq!(history[2]["position"], last["position"]);
    site.wait_for("/v1/views/tally_totals/a", "/total", json!(400));
    site.ok(&subscribe("all", "tally_feed"));
    let mut ids = each(&site.pull("all", 4), "id").as_array().unwrap().clone();
    ids.dedup();
    assert_eq!(ids.len(), 4);
    let stale = site.answer(&command("tally/a", "Add", json!({"amount": 1})));
    assert_problem(&stale, 500, "module-failed");
    assert!(stale.text().contains("retired"), "{}", stale.text());
}

#[test]
fn no_snapshot_or_cached_state_of_another_state_version_is_used() {
    let mut site = Fixture::with(|setup| {
        two_shards(setup)
            .set("ACTORS__SNAPSHOT_EVERY_EVENTS", 2)
            .set("ACTORS__SNAPSHOT_ON_PASSIVATION_EVENTS", 1)
            .set("ACTORS__MAX_RESIDENT", 2)
            .set("ACTORS__MAX_CONCURRENT_ACTIVATIONS", 2)
    });
    let times = |factor: i64, state_version: u32| {
        let evolve = format!("(it, data) => ({{total: it.total + {factor} * data.amount}})");
        tally(
            "tally",
            &format!("t.stateVersion = {state_version}; t.events.Added.evolve = {evolve};"),
        )
    };
    let ids = ["tally/a", "tally/b", "tally/c", "tally/d"];
    let mut count = 0;
    let mut add_and_check = |site: &Fixture, factor: i64| {
        let total = |events: i64| json!({"total": events * factor});
        // Start with the latest aggregates, which are still in memory.
        for id in ids.iter().rev().filter(|_| count > 0) {
            assert_eq!(site.state(id), total(count), "{id}");
            assert_eq!(
                site.get(&format!("/v1/aggregates/{id}?at_sequence={}", count - 1))["state"],
                total(count - 1)
            );
        }
        for id in ids {
            for more in 1..=9 {
                assert_eq!(
                    site.run(id, "Add?state=true", json!({"amount": 1}))["state"],
                    total(count + more)
                );
            }
            assert_eq!(site.state(id), total(count + 9));
        }
        count += 9;
    };
    site.deploy("tally", &times(1, 1));
    add_and_check(&site, 1);
    site.deploy("tally", &times(10, 2));
    add_and_check(&site, 10);
    site.ok(&activate("tally", 1));
    add_and_check(&site, 1);
    site.ok(&activate("tally", 2));
    site.stop_and_restart();
    add_and_check(&site, 10);
    site.ok(&activate("tally", 1));
    site.kill_and_restart();
    add_and_check(&site, 1);
}

#[test]
fn a_replay_that_fails_quarantines_until_the_next_version() {
    let site = Fixture::with(|setup| two_shards(setup).set("MODULES__VERIFY_SAMPLE", 0));
    site.deploy("tally", &fixture("tally"));
    site.add("tally/unlucky", 13);
    site.add("tally/other", 1);
    let superstitious = "t.stateVersion = 2;
        const evolve = t.events.Added.evolve;
        t.events.Added.evolve = (it, data) => { if (data.amount === 13) throw new Error('not that'); return evolve(it, data); };";
    site.deploy("tally", &tally("tally", superstitious));
    let add = command("tally/unlucky", "Add?state=true", json!({"amount": 1}));
    assert_problem(&site.answer(&add), 500, "aggregate-quarantined");
    let history: Value = site.ok(&Request::get("/v1/aggregates/tally/unlucky/events"));
    assert_eq!(each(&history, "data"), json!([{"amount": 13}]));
    site.add("tally/other", 1);
    site.ok(&activate("tally", 1));
    assert_eq!(site.ok(&add)["state"], json!({"total": 14}));
}
