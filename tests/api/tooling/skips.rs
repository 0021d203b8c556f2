//! `.ci/run` fails on an unlisted skipped test, while `scripts/test` only counts skips.

use std::process::Command;

use harness::backup::Ran;
use harness::temp_dir;

use super::{run, source, write, write_script};

/// Runs a script in a fake checkout. The shell commands `tests` and `check` replace the real steps.
fn ci(script: &str, tests: &str, check: &str) -> Ran {
    let directory = temp_dir();
    let root = directory.path();
    let folders = [source(".ci"), source("scripts")];
    run(Command::new("cp").arg("-R").args(folders).arg(root));
    write(&root.join(".cargo/rocksdb.toml"), "");
    write(
        &root.join("Makefile"),
        &format!("test:\n\t@scripts/test\ntest-more:\ncheck:\n\t@{check}\n"),
    );
    write_script(&root.join("scripts/setup"), "");
    let cargo = format!("case $* in test*--no-fail-fast) ;; *) exit 0 ;; esac\n{tests}");
    write_script(&root.join("bin/cargo"), &cargo);
    let mut command = Command::new(root.join(script));
    command
        .env_clear()
        .env(
            "PATH",
            format!("{}/bin:{}", root.display(), std::env::var("PATH").unwrap()),
        )
        .env("CARGO_TARGET_DIR", root.join("target"));
    Ran::of(command)
}

const REFUSAL: &str = "allowed-skips does not allow that:\n";

#[test]
fn a_run_passes_with_no_skips_or_listed_ones() {
    ci(".ci/run", "true", "true").ok();
    ci(
        ".ci/run",
        "echo 'SKIPPED: failovers: the machine stood still' >&2",
        "true",
    )
    .ok();
}

#[test]
fn a_run_fails_on_an_unlisted_skip_of_a_test_or_a_check() {
    let skip = "SKIPPED: the proxy: no nginx";
    let expected = format!("{REFUSAL}{skip}\n");
    ci(".ci/run", &format!("echo '{skip}' >&2"), "true").fails(1, &expected);
    ci(
        ".ci/run",
        &format!("printf 'test \\377 ... {skip}\\nok\\n'"),
        "true",
    )
    .fails(1, &expected);
    ci(".ci/run", "true", &format!("echo '{skip}' >&2")).fails(1, &expected);
    ci(
        ".ci/run",
        "echo 'SKIPPED: a: the machine stood still, and has no nginx'",
        "true",
    )
    .fails(1, REFUSAL);
}

#[test]
fn a_run_fails_when_a_step_fails() {
    ci(".ci/run", "exit 101", "true").fails(2, "Error 101");
    ci(".ci/run", "true", "exit 7").fails(2, "Error 7");
}

#[test]
fn the_tests_alone_pass_and_count_their_skips() {
    let tests = "echo 'SKIPPED: a: no nginx' >&2; echo 'test b ... SKIPPED: b: no root'
        echo 'test result: ok. 4 passed; 0 failed'; echo 'test result: ok. 3 passed; 0 failed'";
    let summary = "SKIPPED: a: no nginx\nSKIPPED: b: no root\n5 passed, 0 failed, 2 skipped\n";
    let printed = ci("scripts/test", tests, "true").ok();
    assert!(printed.ends_with(summary), "{printed}");
}

#[test]
fn a_suite_that_reports_no_counts_is_counted_as_failed() {
    let ran = ci("scripts/test", "exit 101", "true");
    ran.fails(101, "");
    let counts = "0 passed, 1 failed, 0 skipped\n";
    assert!(ran.out.ends_with(counts), "{ran:?}");
}
