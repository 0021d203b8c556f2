//! The scripts that build and check Phalanx, run on tiny projects and with stand-ins for the slow programs.

mod dependencies;
mod dist;
pub(crate) mod npm;
mod rocksdb;
mod shapes;
mod skips;
mod tiers;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::repository;
use harness::tools::run;

/// A file of the repository.
fn source(path: &str) -> PathBuf {
    repository().join(path)
}

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Writes a shell script.
///
/// Uses a child process, since another test's fork could inherit our open file and make executing it fail.
fn write_script(path: &Path, body: &str) {
    let text = path.with_extension("text");
    write(&text, &format!("#!/bin/sh\n{body}\n"));
    run(Command::new("install").arg(text).arg(path));
}
