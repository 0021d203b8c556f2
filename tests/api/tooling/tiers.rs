//! `make test` and `make test-more` together run each test of the fast tier once.

use std::process::Command;

use harness::backup::Ran;
use harness::temp_dir;

use super::{run, source, write, write_script};

const LIST: &str = "# api reads\napi commands::\napi views::one$\nphalanx_domain .\n";
const TESTS: &str = "commands::a modules::commands::b reads::c views::one views::one_more";

/// Runs a stand-in for the test binary `suite` through the runner. It prints the arguments that it is run with.
fn split(list: &str, part: &str, suite: &str) -> Ran {
    let directory = temp_dir();
    let root = directory.path();
    run(Command::new("cp")
        .arg("-R")
        .arg(source("scripts"))
        .arg(root));
    write(&root.join("tests/short-tier.txt"), list);
    let binary = root.join(format!("{suite}-0123abcd"));
    let script = format!(r#"[ "$1" = --list ] && printf '%s: test\n' {TESTS} || echo "$*""#);
    write_script(&binary, &script);
    let mut runner = Command::new(root.join("scripts/test-tier"));
    runner.arg(part).arg(binary).args(["--skip", "slow"]);
    Ran::of(runner)
}

#[test]
fn each_test_is_in_one_part() {
    let ran = |part, suite| split(LIST, part, suite).ok();
    let exactly = |tests| format!("--skip slow --exact {tests}\n");
    assert_eq!(ran("short", "api"), exactly("commands::a views::one"));
    assert_eq!(
        ran("rest", "api"),
        exactly("modules::commands::b reads::c views::one_more")
    );
    assert_eq!(ran("short", "phalanx_domain"), exactly(TESTS));
    assert_eq!(ran("rest", "phalanx_domain"), "");
    assert_eq!(ran("rest", "faults"), "--skip slow\n");
}

#[test]
fn a_line_that_matches_no_test_fails_the_short_tier() {
    let ran = split("api commands::\napi renamed::\n", "short", "api");
    ran.fails(1, "api has no test that matches ^renamed::");
}
