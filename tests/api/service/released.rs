//! The last release's settings file and exit codes keep their meaning.

use std::fs;
use std::net::TcpListener;

use harness::backup::Ran;
use harness::cluster::SOON;
use harness::node::NodeSetup;
use harness::temp_dir;
use rustix::process::Signal;

use super::{check_config, unit_values};

/// The file that the last release shipped, which sets every key to its default.
const FILE: &str = include_str!("../../fixtures/settings-0.6.0.toml");

#[test]
fn every_released_key_keeps_its_value() {
    let printed = check_config(FILE, &[]).ok();
    let mut section = "";
    for line in FILE.lines().skip(1) {
        match line.strip_prefix('[') {
            Some(name) => section = name.trim_end_matches(']'),
            None => {
                // This path starts at the file, and is printed in full.
                if line.starts_with("data_dir") {
                    assert!(printed.contains("/data/node-1\" "), "{printed}");
                    continue;
                }
                let setting = format!("{section}.{line} ");
                let is_kept = printed.lines().any(|it| it.starts_with(&setting));
                assert!(is_kept, "{setting} is not in\n{printed}");
            }
        }
    }
}

#[test]
fn a_released_file_serves_and_ends_with_the_released_codes() {
    for signal in [Signal::TERM, Signal::INT] {
        let directory = temp_dir();
        let setup = NodeSetup::new(directory.path());
        fs::write(directory.path().join("node.toml"), FILE).unwrap();
        let refused = |setup: NodeSetup, code, words| {
            let mut node = setup.spawn();
            let status = node.wait_end(SOON).and_then(|status| status.code());
            let log = node.log();
            assert!(
                status == Some(code) && log.contains(words),
                "{status:?}\n{log}"
            );
        };

        let mut node = setup.start();
        refused(setup.clone(), 1, "failed to open the data directory");
        node.signal(signal);
        assert_eq!(node.wait_end(SOON).and_then(|it| it.code()), Some(0));

        refused(setup.clone().set("NODE__ID", 2), 1, "node.id");
        refused(setup.clone().set("NODE__ID", 0), 2, "node.id");
        Ran::of(setup.subcommand(&["serve", "--no-such-flag"])).fails(2, "--no-such-flag");
        let _taken = TcpListener::bind(setup.address).unwrap();
        refused(setup, 1, "failed to listen on http.listen");
    }
    assert_eq!(unit_values("RestartPreventExitStatus"), ["1 2 70"]);
}
