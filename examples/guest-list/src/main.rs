// The server, with the whole command line of Phalanx: `serve`, `check-config`, `verify` and more.

use std::process::ExitCode;

use phalanx::prelude::*;

use guest_list::{GuestList, Guests, Lists};

fn main() -> ExitCode {
    phalanx::cli::run(std::env::args_os(), || {
        Node::builder()
            .aggregate::<GuestList>()
            .projection::<Lists>()
            .projection::<Guests>()
            .validate_commands()
    })
}
