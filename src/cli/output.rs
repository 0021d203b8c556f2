//! Writes results and messages without panicking on I/O errors.
//!
//! Invariant: a closed pipe ends the command quietly, as in `phalanx check-config | head -1`.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

use super::EXIT_UNUSABLE;

/// Writes a result to standard output.
pub(crate) fn result(bytes: &[u8]) -> ExitCode {
    let mut out = io::stdout().lock();
    finish(out.write_all(bytes).and_then(|()| out.flush()))
}

/// Reports arguments or settings that cannot be used.
pub(crate) fn unusable(error: &dyn Display) -> ExitCode {
    message(error);
    ExitCode::from(EXIT_UNUSABLE)
}

/// Reports a failure that is not about arguments or settings.
pub(crate) fn failed(error: &dyn Display) -> ExitCode {
    message(error);
    ExitCode::FAILURE
}

/// Prints the help, the version or a usage error.
pub(crate) fn answer(answer: &clap::Error) -> ExitCode {
    match answer.print() {
        Ok(()) => ExitCode::from(u8::try_from(answer.exit_code()).unwrap_or(EXIT_UNUSABLE)),
        Err(error) => finish(Err(error)),
    }
}

/// Escapes control characters, so that untrusted text cannot control the terminal.
pub(crate) fn printable(text: &str) -> String {
    let escaped = |character: char| -> Vec<char> {
        if character.is_control() {
            character.escape_default().collect()
        } else {
            vec![character]
        }
    };
    text.chars().flat_map(escaped).collect()
}

/// The exit code after a write to standard output.
pub(crate) fn finish(written: io::Result<()>) -> ExitCode {
    match written {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => failed(&format_args!("standard output cannot be written: {error}")),
    }
}

pub(crate) fn message(text: &dyn Display) {
    // If standard error is closed too, only the exit code reports the failure.
    writeln!(io::stderr().lock(), "phalanx: {text}").ok();
}
