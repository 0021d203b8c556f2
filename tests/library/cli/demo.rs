//! `phalanx demo` in a program that lacks samples.

use std::process::{Command, ExitCode};

use phalanx::domain::Account;
use phalanx::node::Node;

/// Runs itself again as a user's program, to read that program's standard error.
#[test]
fn the_demo_names_the_samples_that_a_program_lacks() {
    const IS_PROGRAM: &str = "DEMO_TEST_IS_PROGRAM";
    if std::env::var_os(IS_PROGRAM).is_some() {
        let code = phalanx::cli::run(["shop", "demo"], || Node::builder().aggregate::<Account>());
        assert_eq!(code, ExitCode::from(2));
        return;
    }
    let output = Command::new(std::env::current_exe().expect("the test has a path"))
        .arg("the_demo_names_the_samples_that_a_program_lacks")
        .env(IS_PROGRAM, "1")
        .output()
        .expect("the test can be started");
    assert!(output.status.success(), "{output:?}");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("lacks customer, order,"), "{said}");
    assert!(said.contains("`.samples()`"), "{said}");
}
