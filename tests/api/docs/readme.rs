//! The README's commands, run in a copy of the checkout's `config` with free ports and default timers.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use harness::backup::Ran;
use harness::node::binary;
use harness::{ports, repository, skipped, temp_dir};

use super::history_page::has_curl_with_json;
use super::modules_page::shows;

const README: &str = include_str!("../../../README.md");
const PORTS: [u16; 8] = [8080, 8081, 8082, 8083, 7080, 7081, 7082, 7083];
const AWAIT_READY: &str = "curl --fail --silent --retry 60 --retry-delay 1 --retry-all-errors http://127.0.0.1:8080/readyz";

/// The first code block that contains `text`.
fn block(text: &str) -> &'static str {
    let mut blocks = README.split("\n```").skip(1).step_by(2);
    let block = blocks.find(|block| block.contains(text)).expect(text);
    block.split_once('\n').unwrap().1
}

/// Runs `start` and then the example against the node at `port`, and returns what they printed.
fn follow(start: &str, port: u16) -> String {
    let free = PORTS.map(|port| (format!("127.0.0.1:{port}"), ports::free_address()));
    let moved = |text: &str| {
        let replace = |text: String, (from, to): &(String, _)| text.replace(from, &format!("{to}"));
        free.iter().fold(text.to_owned(), replace)
    };
    let directory = temp_dir();
    let root = directory.path();
    fs::create_dir_all(root.join("target/quick")).unwrap();
    symlink(binary(), root.join("target/quick/phalanx")).unwrap();
    fs::create_dir(root.join("config")).unwrap();
    for name in ["node", "node-1", "node-2", "node-3"] {
        let file = format!("config/{name}.toml");
        let settings = fs::read_to_string(repository().join(&file)).unwrap();
        // Spell out the default addresses, so that they are moved too.
        let settings = settings.replace("\n#listen = ", "\nlisten = ");
        fs::write(root.join(file), moved(&settings)).unwrap();
    }
    fs::write(root.join("counter.js"), block("// counter.js")).unwrap();

    let example = format!("{AWAIT_READY}\n{}", block("deploy counter.js"));
    let example = example.replace(":8080", &format!(":{port}"));
    let script = format!(
        r#"trap 'kill $(jobs -p); wait' EXIT
        curl() {{ command curl --silent --show-error --max-time 60 "$@" && echo; }}
        export PHALANX_URL=http://127.0.0.1:{port}
        {start}
        {example}"#
    );
    let mut shell = Command::new("bash");
    shell.args(["-eu", "-c", &moved(&script)]).current_dir(root);
    Ran::of(shell).ok()
}

#[test]
fn the_example_prints_what_it_shows() {
    if !has_curl_with_json() {
        return skipped("the README's example", "no curl of 7.82 or newer");
    }
    let serve = "target/quick/phalanx serve --config config/node.toml &";
    let (printed, shown) = (follow(serve, 8080), block("is active"));
    assert!(shows(&printed, shown), "{shown}\nis not in\n{printed}");
}

#[test]
fn three_nodes_start_from_their_files_and_serve_the_example() {
    if !has_curl_with_json() {
        return skipped("the README's three nodes", "no curl of 7.82 or newer");
    }
    let printed = follow(block("config/node-$n.toml"), 8082);
    let shown = "SHARD  LEADER\nis active\n\"state\":{\"count\":1}\n\"id\":\"c-1\",\"count\":1";
    assert!(shows(&printed, shown), "{shown}\nis not in\n{printed}");
}
