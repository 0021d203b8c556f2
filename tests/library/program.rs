//! Runs this test binary as an application's program. An ignored test that calls [`run`] stands for its `main`.

use std::process::{Command, ExitCode};

use harness::node::NodeSetup;
use phalanx::node::NodeBuilder;

/// The test runner takes the command line, so the program's arguments go through this variable, one to a line.
const ARGUMENTS: &str = "PROGRAM_ARGUMENTS";

/// Whether a test has started this process as a program.
pub(crate) fn is_this_process() -> bool {
    std::env::var_os(ARGUMENTS).is_some()
}

/// Ends the process with the program's exit code. Returns at once if no test has started this process.
pub(crate) fn run(name: &str, node: fn() -> NodeBuilder) {
    let Ok(arguments) = std::env::var(ARGUMENTS) else {
        return;
    };
    let code = phalanx::cli::run([name].into_iter().chain(arguments.lines()), node);
    let number = (0..=u8::MAX).find(|number| ExitCode::from(*number) == code);
    std::process::exit(number.unwrap().into());
}

/// The same node, run by the test whose full name is `main`.
pub(crate) fn node(setup: NodeSetup, main: &str) -> NodeSetup {
    let setup = setup.built_as(&this_binary());
    setup.wrapped_by(&["sh", "-c", &script(main)])
}

/// That program, for a subcommand which takes no settings.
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
