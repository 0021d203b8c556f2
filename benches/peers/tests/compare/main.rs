//! End-to-end tests with real servers. They print SKIPPED if a contestant is not installed, or
//! `phalanx` is not built.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod interrupted;
mod scenarios;
mod transfers;
mod variants;

use std::io::Write as _;
use std::path::Path;
use std::process::Command;

/// A tiny comparison that keeps its files in `scratch`; `None` without `phalanx`.
fn comparison(scratch: &Path) -> Option<Command> {
    let program = Path::new(env!("CARGO_BIN_EXE_phalanx-peers"));
    let phalanx = Some(program.with_file_name("phalanx")).filter(|file| file.is_file())?;
    let mut command = Command::new(program);
    command
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
        .args(["compare", "--seconds", "1", "--warmup-seconds", "0"])
        .args(["--jit-seconds", "1", "--aggregates", "100", "--phalanx"])
        .arg(phalanx)
        .arg("--pekko")
        .arg(program.parent()?.with_file_name("pekko"))
        .arg("--fastify")
        .arg(program.parent()?.with_file_name("fastify"))
        .arg("--sdk")
        .arg(program.parent()?.with_file_name("tmp").join("sdk"))
        .arg("--scratch-dir")
        .arg(scratch)
        .arg("--json")
        .arg(scratch.join("samples.json"));
    Some(command)
}

/// The samples of one round that must succeed; `None` if some of it was skipped.
fn samples(what: &str, arguments: &str) -> Option<serde_json::Value> {
    let scratch = open_directory();
    let Some(mut command) = comparison(scratch.path()) else {
        skipped(what, "phalanx is not built");
        return None;
    };
    command.args(["--rounds", "1"]).args(arguments.split(' '));
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let json = std::fs::read(scratch.path().join("samples.json")).unwrap();
    let json: serde_json::Value = serde_json::from_slice(&json).unwrap();
    if let Some(why) = json["skipped"][0].as_str() {
        skipped(what, why);
        return None;
    }
    Some(json)
}

/// A directory that PostgreSQL's user may enter, too.
fn open_directory() -> tempfile::TempDir {
    use std::os::unix::fs::PermissionsExt as _;
    tempfile::Builder::new()
        .prefix("phalanx-interrupted-")
        .permissions(std::fs::Permissions::from_mode(0o755))
        .tempdir_in("/var/tmp")
        .unwrap()
}

/// Not `eprintln!`, which the test runner captures.
fn skipped(what: &str, why: &str) {
    let line = format!("SKIPPED: {what}: {why}\n");
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}
