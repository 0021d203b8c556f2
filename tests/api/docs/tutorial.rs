//! `docs/tutorial.md`, and the Dockerfile of a new project. The checks are in `tests/deploy/tutorial.py`.
//!
//! Only the last test runs the compiler. In the fast tier, `tests/library/tutorial.rs` compiles the final code.

use std::process::Command;

use harness::backup::Ran;
use harness::node::binary;
use harness::{ports, repository, skipped, tools};

use crate::deploy::has_programs;
use crate::docs::history_page::has_curl_with_json;

/// Runs one check of the script, which has its own deadlines.
fn check(test: &str, arguments: &[&str]) {
    let Some(python) = tools::python(test) else {
        return;
    };
    let script = repository().join("tests/deploy/tutorial.py");
    let mut command = Command::new(python.join("python"));
    command.arg("-B").arg(script).args(arguments);
    let ran = Ran::of(command);
    assert_eq!(ran.code, Some(0), "{}{}", ran.out, ran.err);
}

fn free_address() -> String {
    ports::free_address().to_string()
}

#[test]
fn the_edits_lead_to_the_finished_code() {
    check("the tutorial's edits", &["edits"]);
}

#[test]
fn the_dockerfile_finds_phalanx_leaves_out_secrets_and_keeps_the_data() {
    let test = "the Dockerfile of a new project";
    if has_programs(test, &["curl", "strip"]) {
        check(test, &["image", binary(), &free_address(), &free_address()]);
    }
}

#[test]
fn every_step_does_what_the_page_shows() {
    let test = "the tutorial";
    if !has_curl_with_json() {
        return skipped(test, "no curl of 7.82 or newer");
    }
    let (http, cluster, hook) = (free_address(), free_address(), free_address());
    // A persistent target directory, so that later runs reuse compiled dependencies.
    let target = concat!(env!("CARGO_TARGET_TMPDIR"), "/tutorial");
    check(test, &["follow", binary(), &http, &cluster, &hook, target]);
}
