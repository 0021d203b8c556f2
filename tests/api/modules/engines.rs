//! The child processes in which modules run.

use std::fs;
use std::process::Command;

use harness::engines::parent_of;
use harness::node::{Node, binary};
use harness::{temp_dir, wait};
use serde_json::json;

use super::{Modules as _, SOON, fixture, two_shards};
use crate::cases::Fixture;

/// The running children of a node.
pub(super) fn engines(node: &Node) -> Vec<i32> {
    harness::engines::of(node.process())
}

fn wait_ended(engines: &[i32]) {
    wait::until("the engines end", SOON, || {
        engines
            .iter()
            .all(|it| parent_of(*it).is_none())
            .then_some(())
    });
}

/// Kills the node's engine processes. Panics if there are none.
pub(super) fn kill_engines(node: &Node) {
    let engines = harness::engines::kill(node.process());
    assert!(!engines.is_empty(), "the node has no engine");
    wait_ended(&engines);
}

#[test]
fn engines_start_on_demand_are_replaced_unnoticed_and_end_with_their_node() {
    const CLIENTS: usize = 4;
    const COMMANDS: usize = 10;
    const KILLS: usize = 5;
    // The node's binary will be deleted, as in a package upgrade.
    let directory = temp_dir();
    let program = directory.path().join("phalanx");
    if fs::hard_link(binary(), &program).is_err() {
        assert!(
            Command::new("cp")
                .arg(binary())
                .arg(&program)
                .status()
                .unwrap()
                .success()
        );
    }
    let mut site = Fixture::with(|setup| {
        two_shards(setup)
            .set("MODULES__ENGINES", 1)
            .built_as(program.to_str().unwrap())
    });
    fs::remove_file(&program).unwrap();
    assert_eq!(engines(&site.node), [0; 0]);

    site.deploy("tally", &fixture("tally"));
    for engine in engines(&site.node) {
        let environment = fs::read_to_string(format!("/proc/{engine}/environ")).unwrap();
        assert!(
            !environment.contains("PHALANX"),
            "the engine has the node's settings"
        );
    }
    // A call survives only one engine crash, so kill once per round, and wait for the rows.
    for round in 1..=KILLS {
        std::thread::scope(|scope| {
            for id in 0..CLIENTS {
                let site = &site;
                scope.spawn(move || {
                    let replies = [(); COMMANDS].map(|()| site.add(&format!("tally/{id}"), 1));
                    let row = site.row(&format!("tally_totals/{id}"), &replies[COMMANDS - 1]);
                    assert_eq!(row["total"], round * COMMANDS);
                });
            }
            site.add("tally/other", 1);
            kill_engines(&site.node);
        });
        assert_eq!(site.state("tally/0"), json!({"total": round * COMMANDS}));
        // Make the node notice this kill now, or the next round would see two crashes.
        site.add("tally/other", 1);
        assert_eq!(engines(&site.node).len(), 1);
    }

    site.add("tally/last", 1);
    let orphans = engines(&site.node);
    assert!(!orphans.is_empty());
    site.node.kill();
    wait_ended(&orphans);
}
