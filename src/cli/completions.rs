//! `phalanx completions SHELL`: prints a shell completion script to standard output.

use std::process::ExitCode;

use clap::{Args, CommandFactory};
use clap_complete::Shell;

use super::output;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Shell to generate the script for
    shell: Shell,
}

impl Arguments {
    pub(super) fn run<C: CommandFactory>(self) -> ExitCode {
        let mut command = C::command();
        let name = command.get_name().to_owned();
        // Generate into a buffer, because `clap_complete` panics if its output is closed.
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut command, name, &mut script);
        output::result(&script)
    }
}
