//! `examples/teams`, installed from the tarballs on a machine without Rust. The scenarios are in `tests/teams`,
//! and start their own nodes.

use std::process::Command;

use harness::backup::Ran;
use harness::{ports, repository, skipped, temp_dir, tools};

use super::{Machine, install_server, program};

/// The exit code of `scripts/clients` when it cannot get its tools.
const NO_TOOLS: i32 = 3;

fn play(scenario: &str) {
    let test = format!("examples/teams: {scenario}");
    let directory = temp_dir();
    let (Some(machine), Some(chromium)) = (Machine::new(directory.path()), program("chromium"))
    else {
        return skipped(&test, "no node, npm or chromium");
    };
    let mut clients = Command::new(repository().join("scripts/clients"));
    let clients = clients.arg("install").output().unwrap();
    let complaints = String::from_utf8_lossy(&clients.stderr).replace('\n', " ");
    if clients.status.code() == Some(NO_TOOLS) {
        return skipped(&test, &complaints);
    }
    assert!(clients.status.success(), "{complaints}");
    install_server(&machine);

    let copy = r#"tar -c -C examples --exclude-from=examples/teams/.gitignore teams | tar -x -C "$0"
        cp -R tests/teams "$0/teams/scenarios""#;
    let mut shell = Command::new("sh");
    shell
        .args(["-ec", copy])
        .arg(&machine.home)
        .current_dir(repository());
    Ran::of(shell).ok();

    let script = r#"npm install --no-audit --no-fund --prefer-offline ../packages/phalanx-sdk-*.tgz "$CLIENTS_HOME"/packages/*.tgz
        exec node --import tsx "scenarios/$0.mjs""#;
    let free_ports = [(); 8].map(|()| ports::free_address().port().to_string());
    tools::run(
        Command::new(machine.home.join("bin/sh"))
            .args(["-ec", script, scenario])
            .current_dir(machine.home.join("teams"))
            .env("PATH", &machine.path)
            .env("FREE_PORTS", free_ports.join(","))
            .env("CHROMIUM", chromium)
            .env(
                "CLIENTS_HOME",
                String::from_utf8_lossy(&clients.stdout).trim(),
            ),
    );
}

#[test]
fn one_command_runs_it_and_its_types_and_tests_pass() {
    play("start");
}

#[test]
fn every_charge_is_made_once_under_kills_and_a_deployment() {
    play("billing");
}

#[test]
fn a_removed_member_is_served_by_no_node() {
    play("removal");
}

#[test]
fn two_windows_never_go_back_or_show_a_foreign_row() {
    play("screens");
}
