//! Runs this test binary as an application. An ignored test that calls [`run`] acts as its `main`.

use std::process::{Command, ExitCode};

use harness::node::NodeSetup;
use phalanx::node::NodeBuilder;

/// Passes the application's arguments, one per line, because the test runner consumes the command line.
const ARGUMENTS: &str = "PROGRAM_ARGUMENTS";

/// Whether a test spawned this process as an application.
pub(crate) fn is_this_process() -> bool {
    std::env::var_os(ARGUMENTS).is_some()
}

/// Runs the application and exits with its code. Does nothing unless a test spawned this process.
pub(crate) fn run(name: &str, node: fn() -> NodeBuilder) {
    let Ok(arguments) = std::env::var(ARGUMENTS) else {
        return;
    };
    let code = phalanx::cli::run([name].into_iter().chain(arguments.lines()), node);
    let number = (0..=u8::MAX).find(|number| ExitCode::from(*number) == code);
    std::process::exit(number.unwrap().into());
}

/// Makes `setup` run this binary, with the test named `main` as its entry point.
pub(crate) fn node(setup: NodeSetup, main: &str) -> NodeSetup {
    let setup = setup.built_as(&this_binary());
    setup.wrapped_by(&["sh", "-c", &script(main)])
}

/// A command that runs the test `main` as an application, without node settings.
pub(crate) fn command(main: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", &script(main), &this_binary()]);
    command
}

fn script(main: &str) -> String {
    format!(r#"{ARGUMENTS}=$(printf '%s\n' "$@") exec "$0" --exact {main} --ignored --nocapture"#)
}

fn this_binary() -> String {
    std::env::current_exe().unwrap().display().to_string()
}
