//! Large states, which an engine caches between commands, stay consistent with their events.

use harness::backup::Ran;
use harness::node::{NodeSetup, binary};
use harness::{number_from_env, seeded};
use rand::RngExt as _;
use serde_json::{Value, json};

use super::engines::kill_engines;
use super::{Modules as _, command, each, fixture, item, tally, transaction, two_shards};
use crate::cases::{Fixture, assert_problem};

/// Each shelf's initial item count: about 12 kB, 100 kB, and a tiny state.
const SIZES: [u64; 3] = [100, 800, 1];

/// Runs random operations on three shelves, and compares each with a model.
fn shelves_hold_what_was_stored(test: &str, settings: fn(NodeSetup) -> NodeSetup) {
    let mut random = seeded(test);
    let mut site =
        Fixture::with(|setup| settings(two_shards(setup)).set("MODULES__CPU_LIMIT_MS", 2000));
    let mut source = fixture("shelf");
    site.deploy("shelf", &source);
    let mut shelves = SIZES.map(|size| (0..size).collect::<Vec<u64>>());
    for (index, numbers) in shelves.iter().enumerate() {
        site.run(
            &format!("shelf/{index}"),
            "Put",
            json!({"numbers": numbers}),
        );
    }
    for step in 0..number_from_env("PHALANX_SHELF_STEPS", 600) {
        let index = random.random_range(0..shelves.len());
        let (id, shelf) = (format!("shelf/{index}"), &mut shelves[index]);
        let count = if random.random_ratio(1, 8) { 60 } else { 1 };
        let numbers: Vec<u64> = (0..count).map(|it| 1000 * (step + 1) + it).collect();
        let body = json!({"numbers": numbers});
        let put = item(&id, "Put", body.clone());
        let numbers_of = |reply: Value| each(&reply["state"]["items"], "number");
        // Cycle through the kinds of step, so that a short run covers all.
        let kind = step % 24;
        match kind {
            1 | 13 => drop(site.run(&id, "Put?dry_run=true", body)),
            3 | 15 => assert_problem(
                &site.answer(&command(&id, "PutAndFail", body)),
                500,
                "module-failed",
            ),
            5 => {
                let refused = site.answer(&transaction(&[put, item(&id, "List", json!({}))]));
                assert_eq!(
                    refused.json()["numbers"],
                    json!([&shelf[..], &numbers].concat()),
                    "step {step}"
                );
            }
            7 => {
                site.ok(&transaction(&[put.clone(), put]));
                shelf.extend(numbers.repeat(2));
            }
            9 => {
                shelf.extend(numbers);
                assert_eq!(
                    numbers_of(site.run(&id, "Put?state=true", body)),
                    json!(shelf),
                    "step {step}"
                );
            }
            11 => {
                shelf.truncate(usize::try_from(SIZES[index]).unwrap());
                site.run(&id, "Keep", json!({"count": shelf.len()}));
            }
            14 => assert_eq!(
                each(&site.state(&id)["items"], "number"),
                json!(shelf),
                "step {step}"
            ),
            17 => kill_engines(&site.node),
            20 => {
                source.push('\n');
                site.deploy("shelf", &source);
            }
            23 if step % 96 == 23 => site.kill_and_restart(),
            23 if step % 96 == 47 => site.stop_and_restart(),
            _ => {
                site.run(&id, "Put", body);
                shelf.extend(numbers);
            }
        }
        let listed = site.answer(&command(&id, "List", json!({}))).json();
        assert!(
            listed["numbers"] == json!(shelf),
            "step {step} of kind {kind}: {listed}, not {shelf:?}"
        );
    }
    for (index, shelf) in shelves.iter().enumerate() {
        let past = site.get(&format!(
            "/v1/aggregates/shelf/{index}?as_of=2200-01-01T00:00:00Z"
        ));
        assert_eq!(each(&past["state"]["items"], "number"), json!(shelf));
    }
    site.node.stop();
    let mut verify = std::process::Command::new(binary());
    verify
        .args(["verify", "--json", "--data-dir"])
        .arg(&site.setup.data_dir);
    let report: Value = serde_json::from_str(&Ran::of(verify).ok()).unwrap();
    assert!(report["states_compared"].as_u64() > Some(0), "{report}");
}

#[test]
fn in_memory() {
    shelves_hold_what_was_stored("large states in memory", |setup| setup);
}

#[test]
fn passivated_into_the_cache() {
    shelves_hold_what_was_stored("large states in the cache", |setup| {
        (setup.set("ACTORS__MAX_RESIDENT", 1)).set("ACTORS__MAX_CONCURRENT_ACTIVATIONS", 1)
    });
}

#[test]
fn passivated_into_snapshots() {
    shelves_hold_what_was_stored("large states in snapshots", |setup| {
        setup
            .set("ACTORS__MAX_RESIDENT_BYTES", 110_000)
            .set("ACTORS__STATE_CACHE_BYTES", 0)
            .set("ACTORS__SNAPSHOT_EVERY_EVENTS", 5)
            .set("ACTORS__SNAPSHOT_ON_PASSIVATION_EVENTS", 2)
    });
}

#[test]
fn a_large_state_with_many_events_blocks_no_deployment() {
    let site = Fixture::with(|setup| two_shards(setup).set("MODULES__CPU_LIMIT_MS", 2000));
    let source = fixture("shelf");
    site.deploy("shelf", &source);
    site.run(
        "shelf/a",
        "Put",
        json!({"numbers": Vec::from_iter(0..7000)}),
    );
    for _ in 0..255 {
        site.run("shelf/a", "Put", json!({"numbers": []}));
    }
    assert_eq!(site.deploy("shelf", &format!("{source}\n"))["sampled"], 1);
}

#[test]
fn a_slow_evolve_blocks_no_deployment() {
    let site = Fixture::with(|setup| setup.set("MODULES__CPU_LIMIT_MS", 2000));
    site.deploy("tally", &tally("tally", ""));
    for _ in 0..256 {
        site.add("tally/a", 1);
    }
    let slow = "const {evolve} = t.events.Added;
        t.events.Added.evolve = (...all) => { for (let i = 0; i < 3e6; i++); return evolve(...all); };";
    let reply = site.deploy("tally?dry_run=true", &tally("tally", slow));
    assert_eq!(reply["sampled"], 1);
}
