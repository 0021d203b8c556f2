// The server, with the whole command line of Phalanx: `serve`, `check-config`, `verify` and more.

use std::process::ExitCode;

use guest_list::app;

fn main() -> ExitCode {
    phalanx::cli::run(std::env::args_os(), app)
}
