//! SIGHUP, as the unit's `ExecReload`, a certificate hook or logrotate sends it.

use std::fs;
use std::process::Command;

use harness::backup::Ran;
use harness::node::{NodeSetup, binary};
use harness::{client, temp_dir};
use rustix::process::Signal;

use super::{unit_values, wait_log};

#[test]
fn sighup_applies_the_log_level_names_what_needs_a_restart_and_survives_a_bad_file() {
    let directory = temp_dir();
    let file = directory.path().join("node.toml");
    let setup = NodeSetup::new(directory.path()).with_config("[log]\nlevel = \"error\"\n");
    let mut node = setup.start();
    let mut http = node.client();
    client::expect_success(&mut http, &client::open("a"));
    let reload = |process: u32| {
        let lines = unit_values("ExecReload").join(" && ");
        let lines = lines.replace("/usr/local/bin/phalanx", r#""$0""#);
        let lines = lines.replace("/etc/phalanx/node.toml", r#""$1""#);
        let mut shell = Command::new("sh");
        shell.args(["-c", &lines, binary()]).arg(&file);
        shell.env("MAINPID", process.to_string());
        Ran::of(shell)
    };

    fs::write(&file, "[log]\nlevle = \"info\"\n").unwrap();
    node.signal(Signal::HUP);
    wait_log(&mut node, "failed to reload the settings");
    reload(node.process()).fails(2, "log.levle");

    fs::write(
        &file,
        "[http]\nmax_connections = 7\n[log]\nlevel = \"info\"\n",
    )
    .unwrap();
    assert_eq!(reload(node.process()).ok(), "");
    wait_log(&mut node, "reloaded the settings");
    wait_log(
        &mut node,
        r#"only after a restart","keys":"http.max_connections""#,
    );

    client::expect_success(&mut http, &client::deposit("a", 1));
    node.stop();
    assert!(node.log().contains("shutting down"), "{}", node.log());
}
