//! The child processes in which modules run.

use std::fs;
use std::process::Command;

use harness::node::{Node, binary};
use harness::{temp_dir, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::{Modules as _, SOON, fixture, two_shards};
use crate::cases::Fixture;

/// The parent of a process that has not ended.
fn parent_of(process: i32) -> Option<u32> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // `pid (name) state parent ...`
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    fields.next().filter(|state| *state != "Z")?;
    fields.next()?.parse().ok()
}

/// The running children of a node.
pub(super) fn engines(node: &Node) -> Vec<i32> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let processes = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    processes
        .filter(|it| parent_of(*it) == Some(node.process()))
        .collect()
}

fn wait_ended(engines: &[i32]) {
    wait::until("the engines end", SOON, || {
        engines
            .iter()
            .all(|it| parent_of(*it).is_none())
            .then_some(())
    });
}

/// Kills the children of a node, which has at least one.
pub(super) fn kill_engines(node: &Node) {
    let engines = engines(node);
    assert!(!engines.is_empty(), "the node has no engine");
    for engine in &engines {
        kill_process(Pid::from_raw(*engine).unwrap(), Signal::KILL).unwrap();
    }
    wait_ended(&engines);
}

#[test]
fn engines_start_on_demand_are_replaced_unnoticed_and_end_with_their_node() {
    const CLIENTS: usize = 4;
    const COMMANDS: usize = 10;
    const KILLS: usize = 5;
    // As after a package upgrade, the node's file is gone.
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
            .set("MODULES__ENGINES", 2)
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
    // A call survives the death of one engine, so each round of commands and their rows meets one kill.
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
        assert!(engines(&site.node).len() <= 2);
    }

    site.add("tally/last", 1);
    let orphans = engines(&site.node);
    assert!(!orphans.is_empty());
    site.node.kill();
    wait_ended(&orphans);
}
