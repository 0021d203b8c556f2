//! `make shapes` measures real shapes, and marks one that outgrows its declaration or whose request fails.

use std::process::Command;

use harness::backup::Ran;
use harness::{node, temp_dir};

use super::source;

/// Runs a real shape, beside one that stores `size` events but claims constant work, and one that is rejected.
const PROGRAM: &str = r#"
from shapes.accounts import history
from shapes.shape import CONSTANT
from shapes.table import main

@history.shape(CONSTANT)
def outgrows(run):
    with run.measured():
        run.batch("account", "Deposit", [("a", {"amount_cents": 1})] * run.size * 10, clients=32)

@history.shape(CONSTANT)
def rejected(run):
    run.repeat(lambda _: run.send("account/a", "CloseAccount"))

main([history])
"#;

#[test]
fn the_table_marks_growth_and_failed_requests() {
    let directory = temp_dir();
    let mut command = Command::new("python3");
    command
        .args(["-B", "-c", PROGRAM, node::binary(), "--scale=0.01"])
        .arg("--only=(what_if|outgrows|rejected)/rust")
        .arg("--scratch-dir")
        .arg(directory.path())
        .env("PYTHONPATH", source("benches"));
    let Ran { code, out, err } = Ran::of(command);
    let row = |name: &str| {
        let row = out.lines().find(|line| line.starts_with(name));
        row.unwrap_or_else(|| panic!("no {name} in {out}{err}"))
    };
    assert!(!row("history/what_if").contains("FAILED"), "{out}");
    assert!(row("history/outgrows").contains('!'), "{out}");
    assert!(row("history/rejected").contains("FAILED"), "{out}");
    assert!(row("FAILED").contains("balance-not-zero"), "{out}");
    assert_eq!(code, Some(1), "{err}");
}
